//! Quarantines the replicated messages that a stream permanently refuses, so that replication can continue with the
//! later messages.
//!
//! A *quarantine* is a hidden stream for the messages of one site that one stream has refused. The catalog does not
//! index its name, so no consumer, get, source or mirror can access it. Like any other stream, it is encrypted,
//! checked, backed up and billed. It exists only while it has messages.
//!
//! A message enters the quarantine in the commit that advances its source's position, and leaves in the commit that
//! stores it in its stream. A crash therefore neither loses nor duplicates it. It keeps its subject from the site, and
//! has the headers of a replicated message, including its identity. `requests` lists, releases and discards the
//! messages.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use glocal_core::jetstream::{ApiError, ErrorKind};
use serde_json::{Value, json};

use super::host::{Copies, CopiesView};
use super::source::Outcome;
use crate::config::{StreamConfig, limit};
use crate::keeper::publishing::room::Shape;
use crate::keeper::state::catalog::{Catalog, config_bytes};
use crate::keeper::{SourceId, StepError, StreamId};
use crate::limits::DEAD_LETTER_RESERVE_BYTES;
use crate::rows::{Entry, Quarantine, StateRow, Stored, StreamRow};

mod release;
mod requests;

pub(in crate::keeper) use requests::{Action, QuarantineScan};

/// Percentage of the tenant's quota that one site's quarantines may use in all streams together. A stolen site must
/// leave capacity for the others.
const SITE_QUOTA_PERCENT: u64 = 10;
/// Percentage of the quota that the quarantines of all sites may use together. One wrong rule can affect every site.
const ALL_QUOTA_PERCENT: u64 = 25;

/// Counts of the messages that one stream has quarantined.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QuarantineReport {
    /// Name of the stream.
    pub stream: String,
    /// Number of messages by the name of their site.
    pub sites: BTreeMap<String, u64>,
}

impl QuarantineReport {
    /// Returns the number of messages of all sites.
    #[must_use]
    pub fn messages(&self) -> u64 {
        self.sites.values().sum()
    }
}

impl Copies<'_> {
    /// Puts a message of a source into the quarantine. Fails if the quarantine is full, which stops only this source.
    pub(super) fn quarantine_message(&mut self, id: SourceId, message: Stored) -> Result<Outcome, StepError> {
        let source = self.sources().source(id)?;
        let site = source.store(self.sites());
        let wanted = Quarantine {
            stream: id.stream.0,
            origin: source.row.origin.stream.clone(),
            site: site.to_owned(),
            broker: self.sites().brokers.get(site).map(|broker| broker.as_sender(self.sites().certified_from)),
        };
        // One scan finds the used capacity, and a second one the quarantine.
        self.visit(2 * self.catalog().quarantined.len());
        self.check_quarantine_capacity(&wanted, message.size())?;
        let turn = match self.await_quarantine_turn(id, &message) {
            Ok(turn) => turn,
            Err(stop) => return stop.into_outcome(),
        };
        let quarantine = self.ensure_quarantine(wanted)?;
        self.append_expiring(&turn.admit(quarantine, message), Entry::default(), None)?;
        Ok(Outcome::Quarantined)
    }

    fn check_quarantine_capacity(&self, wanted: &Quarantine, bytes: u64) -> Result<(), ApiError> {
        let stream = self.catalog().stream(StreamId(wanted.stream))?;
        let (mut own_bytes, mut site_bytes, mut all_bytes) = (bytes, bytes, bytes);
        for (_, held, state) in self.catalog().quarantines() {
            all_bytes += state.bytes;
            if held.site == wanted.site {
                site_bytes += state.bytes;
                own_bytes += if held.stream == wanted.stream { state.bytes } else { 0 };
            }
        }
        let quota_bytes = self.quota().bytes;
        let limit_bytes = stream.row.config.quarantine_bytes().unwrap_or(0);
        // A log at its `max_bytes` may keep the quota full for ever, which must not block its quarantine.
        let credit_bytes = if stream.row.config.reserved_bytes() > 0 { DEAD_LETTER_RESERVE_BYTES } else { 0 };
        let limit = if own_bytes > limit_bytes {
            format!("the stream's setting of {limit_bytes} bytes")
        } else if site_bytes > quota_bytes / 100 * SITE_QUOTA_PERCENT {
            format!("{SITE_QUOTA_PERCENT} % of the tenant's quota")
        } else if all_bytes > quota_bytes / 100 * ALL_QUOTA_PERCENT {
            format!("{ALL_QUOTA_PERCENT} % of the tenant's quota for all sites together")
        } else if self.used_bytes() + bytes > quota_bytes.saturating_add(credit_bytes) {
            "the tenant's quota".to_owned()
        } else if self.is_full() {
            "the size of the disk".to_owned()
        } else {
            return Ok(());
        };
        let reason = format!(
            "the quarantine for '{}' is full, at {limit}; release its messages with 'glocal stream redrive \
             STREAM --quarantine', discard them with 'glocal stream purge STREAM --quarantine', or raise that limit",
            wanted.site
        );
        Err(ApiError::new(ErrorKind::NotPermitted, reason))
    }

    fn ensure_quarantine(&mut self, wanted: Quarantine) -> Result<StreamId, ApiError> {
        if let Some((id, ..)) = self.catalog().quarantines().find(|(_, held, _)| **held == wanted) {
            return Ok(id);
        }
        let stream = &self.catalog().stream(StreamId(wanted.stream))?.row.config.name;
        let config = StreamConfig::for_quarantine(stream, &wanted.site);
        self.check_memory(config_bytes(&config))?;
        let row = StreamRow { quarantine: Some(Box::new(wanted)), ..StreamRow::new(config, self.clock().ns) };
        self.put_new_stream(row, Vec::new())
    }

    /// Deletes the quarantines of a stream.
    pub(in crate::keeper) fn discard_quarantines(&mut self, stream: StreamId) -> Result<(), StepError> {
        let own: Vec<_> = self.catalog().quarantines_of(stream).map(|(id, ..)| id).collect();
        for id in own {
            self.discard_stream(id)?;
        }
        Ok(())
    }
}

impl CopiesView<'_> {
    /// Returns true if a stream quarantines the messages that it refuses.
    pub(super) fn has_quarantine(&self, stream: StreamId) -> bool {
        self.catalog.stream(stream).is_ok_and(|stream| stream.row.config.quarantine_bytes().is_some())
    }

    /// Returns true if a message would not even fit into the empty stream.
    pub(super) fn never_fits(&self, stream: StreamId, message: &Shape) -> bool {
        self.catalog.stream(stream).is_ok_and(|stream| {
            let config = &stream.row.config;
            limit(config.max_msg_size).is_some_and(|max| message.content_bytes > max)
                || limit(config.max_bytes).is_some_and(|max| message.bytes > max)
        })
    }

    /// Returns the figures of each site for a stream's info, or `None` if no message is quarantined.
    pub(in crate::keeper) fn quarantine_info(&self, stream: StreamId) -> Option<Value> {
        let mut sites = BTreeMap::<&str, (u64, u64)>::new();
        for (_, held, state) in self.catalog.quarantines_of(stream) {
            let (messages, bytes) = sites.entry(&held.site).or_default();
            *messages += state.messages;
            *bytes += state.bytes;
        }
        if sites.is_empty() {
            return None;
        }
        let items = sites
            .into_iter()
            .map(|(site, (messages, bytes))| json!({ "site": site, "messages": messages, "bytes": bytes }));
        Some(items.collect())
    }

    /// Returns the `max` streams with the most quarantined messages.
    pub(super) fn survey_quarantines(&self, max: usize) -> Vec<QuarantineReport> {
        let mut streams = BTreeMap::<&str, BTreeMap<String, u64>>::new();
        for (_, held, state) in self.catalog.quarantines() {
            let Ok(stream) = self.catalog.stream(StreamId(held.stream)) else { continue };
            let sites = streams.entry(&stream.row.config.name).or_default();
            *sites.entry(held.site.clone()).or_default() += state.messages;
        }
        let mut reports: Vec<_> =
            streams.into_iter().map(|(stream, sites)| QuarantineReport { stream: stream.to_owned(), sites }).collect();
        reports.sort_by_key(|report| Reverse(report.messages()));
        reports.truncate(max);
        reports
    }
}

impl Catalog {
    /// Returns the size of the messages in all quarantines.
    pub(in crate::keeper) fn quarantined_bytes(&self) -> u64 {
        self.quarantines().map(|(.., state)| state.bytes).sum()
    }

    /// Returns all quarantines, oldest first.
    pub(in crate::keeper) fn quarantines(&self) -> impl Iterator<Item = (StreamId, &Quarantine, &StateRow)> {
        self.quarantined.iter().filter_map(|id| {
            let stream = self.streams.get(id)?;
            Some((*id, stream.row.quarantine.as_deref()?, &stream.state))
        })
    }

    fn quarantines_of(&self, stream: StreamId) -> impl Iterator<Item = (StreamId, &Quarantine, &StateRow)> {
        self.quarantines().filter(move |(_, held, _)| held.stream == stream.0)
    }
}
