//! Invariants of the replay of the log for arbitrary input.
//!
//! The fuzzer would rarely find a checksum. So each part of an input becomes one record, and its first byte says how.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{Model, apply, parts};
use crate::edit::{self, Edits};
use crate::limits::BLOCK_BYTES;
use crate::log::{replay, write_record};
use crate::memtable::Memtable;
use crate::stamp::Stamp;

const ID: u64 = 0x0123_4567_89ab_cdef;
const RECORDS_MAX: usize = 16;

/// Checks one input as a log and as a list of records. Returns the number of replayed edits.
pub fn check(data: &[u8]) -> usize {
    drop(replay(&Bytes::copy_from_slice(data), [ID; 2]));
    assert!(Stamp::decode(data).is_none_or(|stamp| Stamp::decode(&stamp.encode()) == Some(stamp)));

    let (log, expected) = log_of(data);
    let replayed = replay(&log, [ID; 2]);
    assert_eq!(replayed, expected);
    let Some(edits) = replayed else { return 0 };
    let mut encoded = Vec::new();
    edit::encode(&edits, &mut encoded);
    assert_eq!(encoded.len(), edit::encoded_bytes(&edits));
    assert_eq!(edit::decode(encoded.into()).as_ref(), Some(&edits));
    check_memtable(&edits);
    edits.len()
}

/// Returns a log, and its edits unless it must be refused.
fn log_of(data: &[u8]) -> (Bytes, Option<Edits>) {
    let mut log = Vec::new();
    let mut expected = Some(Edits::new());
    let mut number = 0;
    let mut has_damage = false;
    for (how, body) in parts(data).into_iter().take(RECORDS_MAX).filter_map(<[u8]>::split_first) {
        // A body that reaches the next block could look like a record there.
        let body = if how % 4 < 2 { body } else { &body[..body.len().min(BLOCK_BYTES / 2)] };
        let is_stale = how % 4 == 2;
        let is_damaged = how % 4 == 3;
        let mut record = Vec::new();
        let id = if is_stale { !ID } else { ID };
        write_record(&mut record, id, number, body.len(), |out| out.extend_from_slice(body));
        if is_damaged {
            // The first 24 bytes are the header.
            record[usize::from(how / 4) % (24 + body.len())] ^= 1;
            has_damage = true;
        } else if !is_stale {
            let edits = edit::decode(Bytes::copy_from_slice(body)).filter(|_| !has_damage);
            expected = expected.zip(edits).map(|(before, edits)| [before, edits].concat());
        }
        number += u32::from(!is_stale);
        log.extend(record);
    }
    (log.into(), expected)
}

/// Checks that the checkpoint after a replay stores what the edits would have stored one by one.
fn check_memtable(edits: &Edits) {
    // Each key that the edits mention exists before them, so that a wrong range shows.
    let mut before = BTreeMap::<u64, Model>::new();
    for (space, edit) in edits {
        let ends = edit.deleted.iter().flat_map(|range| [range.start, range.end]);
        let keys = ends.chain(edit.written.iter().map(|row| row.key));
        before.entry(*space).or_default().extend(keys.map(|key| (key, Bytes::from_static(b"stored"))));
    }
    let after = |edits: &Edits| {
        let mut spaces = before.clone();
        for (space, edit) in edits {
            apply(spaces.entry(*space).or_default(), &edit.deleted, &edit.written);
        }
        spaces
    };
    assert_eq!(after(&Memtable::of(edits.clone()).to_edits()), after(edits));
}
