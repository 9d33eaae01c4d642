//! Search for damage: beside each read of the home, and in a whole store for an operator.

use std::collections::BTreeMap;

use glocal_core::limits::{DAMAGED_ROWS_MAX, STORE_STEP_BYTES};
use glocal_core::name::TenantId;
use glocal_stream::check::{Census, Checker, Doubt, Finding, Gap};
use glocal_stream::key::{Key, Kind};
use glocal_stream::store::{KeyRange, Rows};

use super::{EncryptedStore, ORPHANS_HINT, associated_data, open_row};
use crate::backend::Snapshot;
use crate::heads::{Entry, TenantHead};
use crate::segment::Pointer;
use crate::snapshot::{self, ADDRESS_BYTES, Neighbour, Scan, key_in};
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
    /// The first of them, each with the stored name of its tenant. The name is empty for a missing head.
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
        self.note(tenant, Finding { kind, stream: None, sequence: None, missing: 0 });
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
        // Rows without a head may be those of any tenant.
        let orphans = self.orphans(&*self.writer()?)?;
        if let Some(tenant) = only
            && entries.is_empty()
            && orphans.is_empty()
        {
            return Err(super::not_stored(tenant));
        }

        let mut inspection = Inspection::default();
        for _ in orphans {
            inspection.note("", Finding { kind: "head", stream: None, sequence: None, missing: 1 });
        }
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

    /// See [`crate::Local::warnings`].
    pub(crate) fn warnings(&self) -> Vec<String> {
        let mut lines = Vec::new();
        if self.has_orphans() {
            lines.push(format!(
                "the store has rows whose head is missing, so a tenant lacks its streams; {ORPHANS_HINT}"
            ));
        }
        let Some(files) = self.tables.embedded() else { return lines };
        let like =
            |others: &[u64]| if others.is_empty() { String::new() } else { format!(", like {} more", others.len()) };
        if let [first, others @ ..] = files.incomplete_segments().as_slice() {
            lines.push(format!(
                "the segment {first} in streams.values is missing or cut off{}; put the files back that belong to \
                 streams.redb; 'glocal stream check' names the messages",
                like(others)
            ));
        }
        if let [first, others @ ..] = files.unknown_segments().as_slice() {
            lines.push(format!(
                "streams.redb does not know the segment {first} in streams.values{}, so it may be older than the other files; \
                 if messages are missing, restore the whole store or import a backup; otherwise move the segment away, and \
                 put it back if 'glocal stream check' then finds damage",
                like(others)
            ));
        }
        lines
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
            let Some(head) = snapshot.head(tenant)?.filter(|head| head.space == space) else { return Ok(()) };
            let keys = self.master.open(tenant, &head)?;
            match check_step(&snapshot, &Space { tenant, head: &head, keys: &keys }, range, &mut checker, inspection) {
                Ok(rest) => next = rest,
                Err(StoreError::Corrupted(_)) => {
                    inspection.note_part(tenant.as_str(), "page");
                    return Ok(());
                }
                Err(error) => return Err(error),
            }
            drop(snapshot);
            progress(inspection.rows)?;
        }
        self.note_gaps(tenant, space, &mut checker, inspection)
    }

    /// Notes the missing rows of a space, after `checker` has seen all others.
    pub(super) fn note_gaps(
        &self,
        tenant: &TenantId,
        space: u64,
        checker: &mut Checker,
        inspection: &mut Inspection,
    ) -> Result<(), StoreError> {
        let settle = |snapshot: Snapshot<'_>, doubt: &Doubt| {
            let Some(head) = snapshot.head(tenant)?.filter(|head| head.space == space) else { return Ok(Vec::new()) };
            Space { tenant, head: &head, keys: &self.master.open(tenant, &head)? }.settle(&snapshot, doubt)
        };
        let confirm = |doubt: &Doubt| {
            if settle(self.snapshot()?, doubt)?.is_empty() {
                return Ok(Vec::new());
            }
            // In a cell, only the writer sees all rows at one moment.
            let _writer = self.writer()?;
            settle(self.tables.snapshot()?, doubt)
        };
        for doubt in checker.doubts() {
            match confirm(&doubt) {
                Ok(gaps) => gaps.into_iter().for_each(|gap| inspection.note(tenant.as_str(), checker.name(gap))),
                Err(StoreError::Corrupted(_)) => inspection.note_part(tenant.as_str(), "page"),
                Err(error) => return Err(error),
            }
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
    let scan = space.scan(snapshot, &[range], 16 * STORE_STEP_BYTES)?;
    for _ in 0..scan.misplaced {
        inspection.note_part(name, "key");
    }
    for row in &scan.rows.rows {
        inspection.rows += 1;
        // A scan walks along the rows, but the home searches for them. A damaged key can mislead only the search.
        let is_found = match snapshot {
            Snapshot::Embedded(files) => {
                let by_detour = || space.scan(snapshot, &[KeyRange::new(row.key, row.key.next())], 1);
                files.stored_value(space.head.space, row.key)?.is_some()
                    || by_detour().is_ok_and(|scan| !scan.rows.rows.is_empty())
            }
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
#[derive(Clone, Copy)]
pub(super) struct Space<'a> {
    pub(super) tenant: &'a TenantId,
    pub(super) head: &'a TenantHead,
    pub(super) keys: &'a Keys,
}

impl Space<'_> {
    /// Reads encrypted rows. Fails if a damaged key may hide some, unless that key belongs to another tenant and can be avoided.
    pub(super) fn scan(
        &self,
        snapshot: &Snapshot<'_>,
        ranges: &[KeyRange],
        bytes_max: usize,
    ) -> Result<Scan, StoreError> {
        let read = |snapshot: &Snapshot<'_>| -> Result<Scan, StoreError> {
            let scan = snapshot.scan(self.head.space, ranges, bytes_max)?;
            ranges.iter().try_for_each(|range| self.check_bounds(snapshot, *range, &scan.rows))?;
            Ok(scan)
        };
        let direct = read(snapshot);
        let Snapshot::Embedded(files) = snapshot else { return direct };
        let is_suspect = match &direct {
            Ok(scan) => self.may_be_misled(files, ranges, scan),
            Err(error) => matches!(error, StoreError::Corrupted(_)),
        };
        match is_suspect.then(|| files.detour(self.head.space, self.keys)).flatten() {
            Some(detour) => read(&Snapshot::Embedded(detour)),
            None => direct,
        }
    }

    /// Returns true if a read without an error has met a damaged key, or may lack messages because of one.
    fn may_be_misled(&self, files: &snapshot::Snapshot<'_>, ranges: &[KeyRange], scan: &Scan) -> bool {
        let Rows { rows, rest } = &scan.rows;
        if scan.misplaced > 0 || rows.iter().any(|row| !self.keys.knows(&row.value)) {
            return true;
        }
        let is_disordered = |key| files.check_around(self.head.space, key, |_| false).is_err();
        let is_last = |key: Key, end: Key| key.next() == end || Key { a: key.a.saturating_add(1), ..key } == end;
        ranges.iter().filter(|range| is_of_messages(**range) && !rest.contains(range)).any(|range| {
            let has_start = rows.iter().any(|row| row.key == range.start);
            let has_end = || rows.iter().rev().any(|row| is_last(row.key, range.end));
            (!has_start && is_disordered(range.start)) || (rest.is_empty() && !has_end() && is_disordered(range.end))
        })
    }

    /// Reads the rows that decide a doubt, and returns the missing ones.
    pub(super) fn settle(&self, snapshot: &Snapshot<'_>, doubt: &Doubt) -> Result<Vec<Gap>, StoreError> {
        let mut ranges = doubt.ranges();
        let mut found = BTreeMap::new();
        while !ranges.is_empty() {
            let Rows { rows, rest } = self.scan(snapshot, &ranges, STORE_STEP_BYTES)?.rows;
            for row in rows {
                let opened = Census::reads(row.key.kind).then(|| open_row(self.keys, self.tenant, &row).ok());
                found.insert(row.key, opened.flatten().map(|row| row.value));
            }
            ranges = rest;
        }
        Ok(doubt.settle(&found))
    }

    /// Checks that no damaged key hides rows at the ends of a range, from which `read` was read.
    ///
    /// Ranges of messages need no check, because the index shows which ones must exist. PostgreSQL verifies its pages itself,
    /// if it has data checksums.
    fn check_bounds(&self, snapshot: &Snapshot<'_>, range: KeyRange, read: &Rows) -> Result<(), StoreError> {
        let Snapshot::Embedded(snapshot) = snapshot else { return Ok(()) };
        if range.start >= range.end || is_of_messages(range) {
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

fn is_of_messages(range: KeyRange) -> bool {
    range.start.kind == Kind::Message && range.end.kind == Kind::Message
}
