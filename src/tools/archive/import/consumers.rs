//! Recreates the consumers of an imported stream at their exported positions.

use std::collections::{BTreeMap, BTreeSet};

use glocal_core::limits::MIGRATION_UNFINISHED_MAX;
use glocal_migrate::Import;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::Job;
use crate::error::{ArchiveError, Result};
use crate::layout::List;
use crate::line::Lines;
use crate::records::{Consumer, ExactPosition, is_replication_consumer};

/// One line of the file of unfinished messages.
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

/// Checks that the file of unfinished messages is complete. A consumer would treat a missing message as acknowledged.
pub(super) fn check(job: &Job<'_>) -> Result<()> {
    // For each consumer, the number of its lines that have not been read yet.
    let mut missing = BTreeMap::from_iter(exact_positions(job).map(|(name, place)| (name, place.unfinished)));
    if missing.values().all(|count| *count == 0) {
        return Ok(());
    }
    let mut lines = Lines::new(job.files.read(List::Unfinished)?);
    while let Some(message) = lines.next_item::<Unfinished>()? {
        if let Some(count) = missing.get_mut(message.consumer.as_str()) {
            *count = count.checked_sub(1).ok_or_else(|| lines.damaged("the export has not written this line"))?;
        }
    }
    match missing.iter().find(|(_, count)| **count > 0) {
        Some((name, count)) => {
            Err(ArchiveError::damaged(&lines.path, format!("it lacks {count} of the lines of {name}")))
        }
        None => Ok(()),
    }
}

/// Creates the consumers, and restores their unfinished messages.
pub(super) async fn import(job: &Job<'_>, import: &Import) -> Result<()> {
    for consumer in job.description.consumers.iter().filter(|consumer| !is_replication_consumer(&consumer.config)) {
        let position = exact_position(consumer).map(|place| &place.position);
        import.add_consumer(&consumer.config, resume_seq(consumer), position).await?;
    }
    let with_unfinished =
        BTreeSet::from_iter(exact_positions(job).filter(|(_, place)| place.unfinished > 0).map(|(name, _)| name));
    if with_unfinished.is_empty() {
        return Ok(());
    }
    import_unfinished(job, import, &with_unfinished).await
}

/// Sends the unfinished messages of `consumers` to the store, in batches.
async fn import_unfinished(job: &Job<'_>, import: &Import, consumers: &BTreeSet<&str>) -> Result<()> {
    let mut lines = Lines::new(job.files.read(List::Unfinished)?);
    let (mut owner, mut batch) = (String::new(), Vec::new());
    loop {
        let next = lines.next_item::<Unfinished>()?;
        // A batch holds the messages of one consumer, up to the limit of one request.
        let is_complete =
            batch.len() == MIGRATION_UNFINISHED_MAX || next.as_ref().is_none_or(|message| message.consumer != owner);
        if is_complete && !batch.is_empty() {
            import.add_unfinished(&owner, &std::mem::take(&mut batch)).await?;
        }
        let Some(message) = next else { return Ok(()) };
        if consumers.contains(message.consumer.as_str()) {
            batch.push(json!(message));
        }
        owner = message.consumer;
    }
}

fn exact_positions<'j>(job: &'j Job<'_>) -> impl Iterator<Item = (&'j str, &'j ExactPosition)> {
    job.description.consumers.iter().filter_map(|consumer| Some((consumer.name(), exact_position(consumer)?)))
}

/// Returns a consumer's exact position, unless the user has moved the consumer by editing its `next_seq`.
fn exact_position(consumer: &Consumer) -> Option<&ExactPosition> {
    consumer.place.as_ref().filter(|place| place.next_seq == consumer.next_seq)
}

/// Returns the sequence at which a consumer resumes. An export of version 1 has 1 for a consumer without
/// deliveries, regardless of its start sequence.
fn resume_seq(consumer: &Consumer) -> u64 {
    consumer.next_seq.max(consumer.config.get("opt_start_seq").and_then(Value::as_u64).unwrap_or(0))
}
