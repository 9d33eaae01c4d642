//! Search for damage: beside each read of the home, and in a whole store for an operator.

use glocal_core::limits::{DAMAGED_ROWS_MAX, STORE_STEP_BYTES};
use glocal_core::name::TenantId;
use glocal_stream::check::{Checker, Finding};
use glocal_stream::key::{Key, Kind};
use glocal_stream::store::{KeyRange, Rows};

use super::{EncryptedStore, associated_data, open_row};
use crate::backend::Snapshot;
use crate::heads::{Entry, TenantHead};
use crate::segment::Pointer;
use crate::snapshot::{ADDRESS_BYTES, Neighbour, key_in};
use crate::{Keys, StoreError};

/// Result of a check or an export.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Inspection {
    /// Number of tenants with rows.
    pub tenants: u64,
    /// Number of rows that were read.
    pub rows: u64,
    /// Number of damaged places.
    pub damaged: u64,
    /// The first of them, each with the stored name of its tenant.
    pub findings: Vec<(String, Finding)>,
}

impl Inspection {
    pub(super) fn note(&mut self, tenant: &str, finding: Finding) {
        self.damaged += 1;
        if self.findings.len() < DAMAGED_ROWS_MAX {
            self.findings.push((tenant.to_owned(), finding));
        }
    }

    /// Notes damage that belongs to no single row.
    pub(super) fn note_part(&mut self, tenant: &str, kind: &'static str) {
        self.note(tenant, Finding { kind, stream: None, sequence: None });
    }
}

impl EncryptedStore {
    /// Reads and decrypts all rows of one tenant or of all, while the home runs. It changes nothing. `progress` gets the number of rows
    /// so far, and ends the check with its error.
    ///
    /// # Errors
    /// The tenant has no rows here, or the master key or the database is not usable.
    pub fn check(
        &self,
        only: Option<&TenantId>,
        progress: &mut dyn FnMut(u64) -> Result<(), StoreError>,
    ) -> Result<Inspection, StoreError> {
        let mut entries = self.snapshot()?.named_entries()?;
        self.master.check(&self.tables)?;
        entries.retain(|name, entry| only.is_none_or(|tenant| tenant.as_str() == name) && entry.may_have_rows());
        if let Some(tenant) = only
            && entries.is_empty()
        {
            return Err(super::not_stored(tenant));
        }

        let mut inspection = Inspection::default();
        for (name, entry) in entries {
            inspection.tenants += 1;
            match (TenantId::parse_namespace(&name), entry) {
                (Ok(tenant), Entry::Sound(head)) => {
                    self.check_tenant(&tenant, head.space, &mut inspection, progress)?;
                }
                _ => inspection.note_part(&name, "head"),
            }
        }
        Ok(inspection)
    }

    fn check_tenant(
        &self,
        tenant: &TenantId,
        space: u64,
        inspection: &mut Inspection,
        progress: &mut dyn FnMut(u64) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let mut checker = Checker::default();
        let mut next = Some(KeyRange::ALL);
        // Each step has its own snapshot, because the file grows while one is held.
        while let Some(range) = next {
            let snapshot = self.snapshot()?;
            // An erasure or an import has left nothing of these rows to check.
            let Some(head) = snapshot.head(tenant)?.filter(|head| head.space == space) else { break };
            let keys = self.master.open(tenant, &head)?;
            match check_step(&snapshot, &Space { tenant, head: &head, keys: &keys }, range, &mut checker, inspection) {
                Ok(rest) => next = rest,
                Err(StoreError::Corrupted(_)) => {
                    inspection.note_part(tenant.as_str(), "page");
                    break;
                }
                Err(error) => return Err(error),
            }
            drop(snapshot);
            progress(inspection.rows)?;
        }
        Ok(())
    }
}

/// Checks the first rows of a range, and returns its rest.
fn check_step(
    snapshot: &Snapshot<'_>,
    space: &Space<'_>,
    range: KeyRange,
    checker: &mut Checker,
    inspection: &mut Inspection,
) -> Result<Option<KeyRange>, StoreError> {
    let name = space.tenant.as_str();
    let scan = snapshot.scan(space.head.space, &[range], 16 * STORE_STEP_BYTES)?;
    space.check_bounds(snapshot, range, &scan.rows)?;
    for _ in 0..scan.misplaced {
        inspection.note_part(name, "key");
    }
    for row in &scan.rows.rows {
        inspection.rows += 1;
        // A scan walks along the rows, but the home searches for them. A damaged key can mislead only the search.
        let is_found = match snapshot {
            Snapshot::Embedded(files) => files.stored_value(space.head.space, row.key)?.is_some(),
            Snapshot::Postgres(_) => true,
        };
        let value = match open_row(space.keys, space.tenant, row) {
            Ok(row) if is_found => Some(row.value),
            _ => None,
        };
        if let Some(finding) = checker.check(row.key, value.as_ref()) {
            inspection.note(name, finding);
        }
    }
    Ok(scan.rows.rest.first().copied())
}

/// Rows of one tenant.
pub(super) struct Space<'a> {
    pub(super) tenant: &'a TenantId,
    pub(super) head: &'a TenantHead,
    pub(super) keys: &'a Keys,
}

impl Space<'_> {
    /// Checks that no damaged key hides rows at the ends of a range, from which `read` was read.
    ///
    /// Ranges of messages need no check, because the index shows which ones must exist. PostgreSQL verifies its pages itself,
    /// if it has data checksums.
    pub(super) fn check_bounds(&self, snapshot: &Snapshot<'_>, range: KeyRange, read: &Rows) -> Result<(), StoreError> {
        let Snapshot::Embedded(snapshot) = snapshot else { return Ok(()) };
        if range.start >= range.end || (range.start.kind == Kind::Message && range.end.kind == Kind::Message) {
            return Ok(());
        }
        let space = self.head.space;
        let memtable = &snapshot.view.memtable;
        if memtable.hides_all(space, range) {
            return Ok(());
        }
        let has_stored = |is_wanted: &dyn Fn(Key) -> bool| {
            read.rows.iter().any(|row| is_wanted(row.key) && !memtable.hides(space, row.key))
        };
        // A key that has jumped beyond the range ends the read of the tables early. Their last row in the range is then missing.
        let is_due = |key: Key| range.contains(&key) && !read.rest.iter().any(|rest| rest.contains(&key));
        let is_missed = |key: Key| is_due(key) && !memtable.hides(space, key) && !has_stored(&|found| found == key);
        let is_stray = |neighbour: &Neighbour<'_>| {
            key_in(space, &neighbour.address).is_some_and(is_missed) || self.belongs_into(range, neighbour)
        };

        // A row exactly at an end of the range shows that the search has found this end.
        if !has_stored(&|key| key == range.start) {
            snapshot.check_around(space, range.start, is_stray)?;
        }
        match read.rest.first() {
            None if !has_stored(&|key| key.next() == range.end) => snapshot.check_around(space, range.end, is_stray),
            // Rows of the memtable can carry a read beyond such an early end.
            Some(rest) if memtable.rows(space, range).next().is_some() => {
                snapshot.check_around(space, if rest.is_backward { rest.end } else { rest.start }, is_stray)
            }
            _ => Ok(()),
        }
    }

    /// Returns true if a flipped bit has moved a row out of a range: its value or pointer is sound under a key in the range.
    fn belongs_into(&self, range: KeyRange, neighbour: &Neighbour<'_>) -> bool {
        let own_key = key_in(self.head.space, &neighbour.address);
        let is_pointer = Pointer::is_meant(neighbour.value);
        if !(is_pointer || self.keys.knows(neighbour.value)) || own_key.is_some_and(|key| range.contains(&key)) {
            return false;
        }
        let flipped = |bit: usize| {
            let mut address = neighbour.address;
            *address.get_mut(bit / 8)? ^= 1 << (bit % 8);
            key_in(self.head.space, &address).filter(|key| range.contains(key))
        };
        let is_sound = |key: Key| {
            Pointer::of_row(self.head.space, key, neighbour.value).is_some()
                || self.keys.open(&associated_data(self.tenant, key), neighbour.value).is_some()
        };
        let candidates: Vec<_> = (0..8 * ADDRESS_BYTES).filter_map(flipped).collect();
        // A sound neighbour costs at most one decryption.
        !candidates.is_empty() && !own_key.is_some_and(is_sound) && candidates.into_iter().any(is_sound)
    }
}
