//! Finds damaged and missing rows among a tenant's stored streams, for an operator's check of a whole store.

mod outline;
mod row_counter;
mod salvage;

use std::collections::BTreeMap;

use bytes::Bytes;
use glocal_core::time::Time;
use serde::Serialize;

pub use self::outline::Outline;
pub(crate) use self::outline::TENANT_KEY;
pub use self::row_counter::{Discrepancy, Gap, RowCounter};
pub use self::salvage::Salvage;
use crate::clock::Clock;
use crate::key::{Key, Kind};
use crate::rows::{
    ConsumerRow, INDEX_BLOCK, PositionRow, SourceRow, StateRow, Stored, StreamRow, SubjectRow, TenantRow,
    decode_block_at, decode_open, decode_pending,
};
use crate::store::KeyRange;
use crate::summary::{SPAN, Summary};

/// Value that no row decoder accepts. An export writes it in place of a damaged value, so that the damage stays
/// visible.
pub const UNREADABLE: &[u8] = &[0xff];

/// Damaged or missing row, described by the stream name and sequence that its tenant knows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// Kind of the row, see [`Kind::gap_finding`].
    pub kind: &'static str,
    /// Name of its stream, if that is known.
    pub stream: Option<String>,
    /// Sequence of the message, or the first one of a block or span.
    pub sequence: Option<u64>,
    /// Number of rows that are missing. It is 0 for a row that exists.
    pub missing: u64,
}

/// Checks all rows of one tenant, which must be passed in key order.
#[derive(Debug, Default)]
pub struct Checker {
    names: BTreeMap<u32, String>,
    row_counter: RowCounter,
}

impl Checker {
    /// Returns a finding if a row is damaged. `value` is `None` if it does not decrypt.
    pub fn check(&mut self, key: Key, value: Option<&Bytes>) -> Option<Finding> {
        self.row_counter.note(key, value);
        let is_sound = value.is_some_and(|value| self.try_decode(key, value));
        if is_sound { None } else { Some(self.finding(key)) }
    }

    /// Returns the finding for the key range of a damaged page. It names a stream only if all rows belong to that
    /// stream.
    pub fn damaged_page_finding(&self, KeyRange { start, end, .. }: KeyRange) -> Finding {
        let is_single_stream = (start.kind, start.stream) == (end.kind, end.stream);
        let stream = if is_single_stream { self.names.get(&start.stream).cloned() } else { None };
        Finding { kind: "page", stream, sequence: None, missing: 0 }
    }

    /// Returns the discrepancies that suggest missing rows. Must be called after the last row.
    pub fn discrepancies(&mut self) -> Vec<Discrepancy> {
        std::mem::take(&mut self.row_counter).discrepancies()
    }

    /// Returns the finding for missing rows.
    pub fn gap_finding(&self, gap: Gap) -> Finding {
        match gap {
            Gap::Row(key) => Finding { missing: 1, ..self.finding(key) },
            Gap::Count { kind, stream, rows } => {
                Finding { sequence: None, missing: rows, ..self.finding(Key::new(kind, stream, 0, 0)) }
            }
        }
    }

    fn finding(&self, key: Key) -> Finding {
        let sequence = match key.kind {
            Kind::Message => Some(key.a),
            Kind::Index | Kind::Ids => Some(key.a.saturating_mul(INDEX_BLOCK).max(1)),
            Kind::Schedule => Some(key.b),
            Kind::Summary => Some(key.a.saturating_mul(SPAN)),
            _ => None,
        };
        // The kinds from `Session` on do not belong to a stream.
        let stream = if key.kind < Kind::Session { self.names.get(&key.stream).cloned() } else { None };
        Finding { kind: key.kind.name(), stream, sequence, missing: 0 }
    }

    /// Returns true if the value decodes as a row of its kind. Records the name of a stream as a side effect.
    fn try_decode(&mut self, key: Key, value: &Bytes) -> bool {
        match key.kind {
            Kind::Tenant => TenantRow::decode(value).is_some(),
            Kind::Stream => {
                let Ok(row) = serde_json::from_slice::<StreamRow>(value) else { return false };
                // A stream's row sorts before all rows that belong to the stream, so their findings can use its name.
                self.names.insert(key.stream, row.config.name);
                true
            }
            Kind::Consumer => serde_json::from_slice::<ConsumerRow>(value).is_ok(),
            Kind::State => StateRow::decode(value).is_some(),
            Kind::Position => PositionRow::decode(value).is_some(),
            Kind::Open => decode_open(value, &Clock::default(), |_| Time::default()).is_some(),
            Kind::Index => decode_block_at(key, value).is_some(),
            Kind::Subject => SubjectRow::decode(value).is_some(),
            Kind::Message => Stored::decode(value).is_some(),
            Kind::Pending => decode_pending(value).is_some(),
            Kind::Summary => Summary::decode(value).is_some(),
            Kind::Source => SourceRow::decode(value).is_some(),
            // These values have no decoder here. They count as damaged only if an export has marked them.
            Kind::Keys | Kind::Ids | Kind::Schedule | Kind::Session | Kind::Queued => *value != UNREADABLE,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_kind_of_row_accepts_the_unreadable_value() {
        for kind in Kind::ALL {
            let finding = Checker::default().check(Key::new(kind, 1, 2, 3), Some(&Bytes::from_static(UNREADABLE)));
            assert_eq!(finding.map(|finding| finding.kind), Some(kind.name()));
        }
    }
}
