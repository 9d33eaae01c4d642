//! Checks that the keeper's memory matches what a restart would load: the same streams, consumers, sources and message
//! ids.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::{Findings, rows_of_kind};
use crate::check::TENANT_KEY;
use crate::keeper::{Ids, Keeper};
use crate::key::{Key, Kind};
use crate::rows::{SourceRow, StateRow, TenantRow};

impl Keeper {
    pub(super) fn audit_catalog(&self, rows: &BTreeMap<Key, Bytes>, findings: &mut Findings) {
        let tenant = rows.get(&TENANT_KEY).and_then(|value| TenantRow::decode(value)).unwrap_or_default();
        let usage = |row: TenantRow| (row.messages, row.bytes);
        findings.compare("messages and bytes of the tenant in memory", usage(self.catalog.tenant), usage(tenant));

        let streams = || self.catalog.streams.iter();
        let configs = streams().map(|(id, stream)| (id.key(Kind::Stream, 0, 0), &stream.row));
        compare_rows(Kind::Stream, configs, rows, |value| serde_json::from_slice(value).ok(), findings);
        let states = streams().map(|(id, stream)| (id.key(Kind::State, 0, 0), &stream.state));
        compare_rows(Kind::State, states, rows, StateRow::decode, findings);
        let consumers = self.catalog.consumers.values().filter(|consumer| !consumer.is_transient);
        let consumers = consumers.map(|consumer| (consumer.key(Kind::Consumer, 0), &consumer.row));
        compare_rows(Kind::Consumer, consumers, rows, |value| serde_json::from_slice(value).ok(), findings);
        let sources = self.sources.all.iter().map(|(id, source)| (id.key(), &source.row));
        compare_rows(Kind::Source, sources, rows, SourceRow::decode, findings);

        for (key, _) in rows_of_kind(rows, Kind::Pending) {
            findings.require(format_args!("the row {key} has a consumer"), self.catalog.encode_pending(key).is_some());
        }
        self.audit_ids(rows, findings);
    }

    fn audit_ids(&self, rows: &BTreeMap<Key, Bytes>, findings: &mut Findings) {
        let mut loaded = Ids::default();
        for (key, value) in rows_of_kind(rows, Kind::Ids) {
            findings.decoded(key, loaded.load(key, value));
            findings.compare(format_args!("message ids in {key}"), self.ids.encode(key), loaded.encode(key));
        }
        findings.compare("memory of all message ids", self.ids.bytes(), loaded.bytes());
    }
}

/// Compares the values in memory with all rows of their kind.
fn compare_rows<'k, T: PartialEq + std::fmt::Debug + 'k>(
    kind: Kind,
    kept: impl Iterator<Item = (Key, &'k T)>,
    rows: &BTreeMap<Key, Bytes>,
    decode: impl Fn(&[u8]) -> Option<T>,
    findings: &mut Findings,
) {
    let mut keys = BTreeSet::new();
    for (key, value) in kept {
        keys.insert(key);
        let stored = rows.get(&key).and_then(|value| decode(value));
        findings.compare(format_args!("value of {key}"), Some(value), stored.as_ref());
    }
    for (key, _) in rows_of_kind(rows, kind) {
        findings.require(format_args!("the row {key} is in memory"), keys.contains(&key));
    }
}
