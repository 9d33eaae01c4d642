//! Puts the consumers of an imported stream at their places.

use std::collections::{BTreeMap, BTreeSet};

use glocal_core::limits::MIGRATION_UNFINISHED_MAX;
use glocal_migrate::Import;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::Job;
use crate::error::{ArchiveError, Result};
use crate::layout::List;
use crate::line::Lines;
use crate::records::{Consumer, Place, is_of_copy};

/// Line of the file of open messages.
#[derive(Serialize, Deserialize)]
struct Unfinished {
    #[serde(skip_serializing)]
    consumer: String,
    seq: u64,
    deliveries: u32,
    #[serde(default)]
    dead: bool,
    until: Option<String>,
}

/// Checks that the file of open messages is whole. A consumer would take a missing one for acknowledged.
pub(super) fn check(job: &Job<'_>) -> Result<()> {
    let mut lacking = BTreeMap::from_iter(places(job).map(|(name, place)| (name, place.unfinished)));
    if lacking.values().all(|count| *count == 0) {
        return Ok(());
    }
    let mut lines = Lines::new(job.files.read(List::Unfinished)?);
    while let Some(open) = lines.next_item::<Unfinished>()? {
        if let Some(count) = lacking.get_mut(open.consumer.as_str()) {
            *count = count.checked_sub(1).ok_or_else(|| lines.damaged("the export has not written this line"))?;
        }
    }
    match lacking.iter().find(|(_, count)| **count > 0) {
        Some((name, count)) => {
            Err(ArchiveError::damaged(&lines.path, format!("it lacks {count} of the lines of {name}")))
        }
        None => Ok(()),
    }
}

pub(super) async fn import(job: &Job<'_>, import: &Import) -> Result<()> {
    for consumer in job.description.consumers.iter().filter(|consumer| !is_of_copy(&consumer.config)) {
        let position = place_of(consumer).filter(|_| import.is_exact()).map(|place| &place.position);
        import.add_consumer(&consumer.config, start_of(consumer), position).await?;
    }
    let placed = BTreeSet::from_iter(places(job).filter(|(_, place)| place.unfinished > 0).map(|(name, _)| name));
    if placed.is_empty() {
        return Ok(());
    }
    if !import.is_exact() {
        job.store.warn(&format!(
            "{}: a store before 0.9.0 also delivers the finished messages behind an open one",
            job.name
        ));
        return Ok(());
    }

    let mut lines = Lines::new(job.files.read(List::Unfinished)?);
    let (mut owner, mut batch) = (String::new(), Vec::new());
    loop {
        let next = lines.next_item::<Unfinished>()?;
        let is_whole =
            batch.len() == MIGRATION_UNFINISHED_MAX || next.as_ref().is_none_or(|open| open.consumer != owner);
        if is_whole && !batch.is_empty() {
            import.add_unfinished(&owner, &std::mem::take(&mut batch)).await?;
        }
        let Some(open) = next else { return Ok(()) };
        batch.extend(placed.contains(open.consumer.as_str()).then(|| json!(open)));
        owner = open.consumer;
    }
}

fn places<'j>(job: &'j Job<'_>) -> impl Iterator<Item = (&'j str, &'j Place)> {
    job.description.consumers.iter().filter_map(|consumer| Some((consumer.name(), place_of(consumer)?)))
}

fn place_of(consumer: &Consumer) -> Option<&Place> {
    consumer.place.as_ref().filter(|place| place.next_seq == consumer.next_seq)
}

/// Release 0.8.0 has exported the sequence 1 for a consumer without deliveries, whatever its start.
fn start_of(consumer: &Consumer) -> u64 {
    consumer.next_seq.max(consumer.config.get("opt_start_seq").and_then(Value::as_u64).unwrap_or(0))
}
