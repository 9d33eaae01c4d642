//! Invariants of an import for arbitrary input. An export may come from another organisation, with a key that it has
//! chosen.
//!
//! The fuzzer cannot encrypt. So each part of an input is also taken as the plain text of one record.

use bytes::Bytes;
use glocal_core::name::TenantId;
use glocal_stream::check::{Checker, Outline};

use super::{Model, apply, home, parts};
use crate::archive::{Archive, ImportTarget};
use crate::edit::Edit;
use crate::{Keys, StoreError};

/// Checks one input as a file and as a list of records. Returns the number of messages that a home delivers from its
/// rows.
pub fn check(data: &[u8]) -> usize {
    let key = Keys::parse(&"07".repeat(32)).unwrap();
    assert!(read(data, &key).is_err(), "the file is not encrypted");

    let edits = parts(data).into_iter().map_while(|part| Edit::decode(Bytes::copy_from_slice(part)));
    let edits: Vec<_> = edits.collect();
    let mut file = write(&edits, &key);
    assert_eq!(read(&file, &key).unwrap(), edits);
    let at = data.iter().map(|byte| usize::from(*byte)).sum::<usize>() % file.len();
    assert!(read(&file[..at], &key).is_err(), "the file ends after {at} bytes");
    file[at] ^= 1;
    assert!(read(&file, &key).is_err(), "byte {at} is changed");

    let mut rows = Model::new();
    let mut outline = Outline::default();
    for edit in &edits {
        apply(&mut rows, &edit.deleted, &edit.written);
        outline.apply(&edit.deleted, &edit.written);
    }
    if outline.missing().is_some() {
        return 0;
    }
    check_rows(&rows);
    home::exercise(rows)
}

fn tenant() -> TenantId {
    TenantId::parse("acme").unwrap()
}

fn write(edits: &[Edit], key: &Keys) -> Vec<u8> {
    let mut file = Vec::new();
    let mut archive = Archive::create(&mut file, key, &tenant(), "home", 1).unwrap();
    for edit in edits {
        archive.write(edit).unwrap();
    }
    archive.finish().unwrap();
    file
}

fn read(file: &[u8], key: &Keys) -> Result<Vec<Edit>, StoreError> {
    let mut archive = Archive::open(file, key, &tenant(), ImportTarget::home(1))?;
    std::iter::from_fn(|| archive.read().transpose()).collect()
}

/// Reads the rows as `glocal stream check` does.
fn check_rows(rows: &Model) {
    let mut checker = Checker::default();
    for (key, value) in rows {
        checker.check(*key, Some(value));
    }
    for discrepancy in checker.discrepancies() {
        let ranges = discrepancy.ranges();
        let wanted = rows.iter().filter(|(key, _)| ranges.iter().any(|range| range.contains(key)));
        for gap in discrepancy.confirm(&wanted.map(|(key, value)| (*key, Some(value.clone()))).collect()) {
            checker.gap_finding(gap);
        }
    }
}
