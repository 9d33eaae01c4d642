//! Reads and decrypts all rows of a running store, to report damaged and missing ones to an operator.

use std::collections::BTreeMap;

use glocal_core::limits::{DAMAGED_ROWS_MAX, STORE_STEP_BYTES};
use glocal_core::name::TenantId;
use glocal_stream::check::{Checker, Discrepancy, Finding, Gap, RowCounter};
use glocal_stream::key::Kind;
use glocal_stream::store::{KeyRange, Rows};

use super::{EncryptedStore, ORPHANS_HINT, open_row};
use crate::backend::Snapshot;
use crate::heads::{Entry, TenantHead};
use crate::{Keys, StoreError};

/// Number of bytes that one step of a check or an export reads.
pub(super) const SCAN_STEP_BYTES: usize = 16 * STORE_STEP_BYTES;

/// Result of a check or an export.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Inspection {
    /// Number of tenants with rows.
    pub tenants: u64,
    /// Number of rows that were read.
    pub rows: u64,
    /// Number of damaged places.
    pub damaged: u64,
    /// Details of the first damaged places, each with the stored name of its tenant. The name is empty for a missing
    /// head and for a repaired page.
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
    fn note_part(&mut self, tenant: &str, kind: &'static str) {
        self.note(tenant, Finding { kind, stream: None, sequence: None, missing: 0 });
    }
}

impl EncryptedStore {
    /// Reads and decrypts all rows of one tenant or of all tenants, while the home runs. No row is changed. `progress`
    /// is called with the number of rows read so far, and can abort the check by returning an error.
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
        // Rows without a head may belong to any tenant.
        let orphans = self.orphans(&*self.writer()?)?;
        if let Some(tenant) = only
            && entries.is_empty()
            && orphans.is_empty()
        {
            return Err(super::not_stored(tenant));
        }

        if let Some(files) = self.tables.embedded() {
            files.verify_shared_pages();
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
        for _ in 0..self.tables.embedded().map_or(0, |files| files.copies.take_repairs()) {
            inspection.note_part("", "repair");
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
        if files.copies.repairs() > 0 {
            lines.push(
                "the home has repaired damaged pages of streams.redb, so the disk may be failing; run 'glocal stream check'"
                    .to_owned(),
            );
        }
        let and_more =
            |others: &[u64]| if others.is_empty() { String::new() } else { format!(", like {} more", others.len()) };
        if let [first, others @ ..] = files.incomplete_segments().as_slice() {
            lines.push(format!(
                "the segment {first} in streams.values is missing or cut off{}; put the files back that belong to \
                 streams.redb; 'glocal stream check' names the messages",
                and_more(others)
            ));
        }
        if let [first, others @ ..] = files.unknown_segments().as_slice() {
            lines.push(format!(
                "streams.redb does not know the segment {first} in streams.values{}, so it may be older than the other files; \
                 if messages are missing, restore the whole store or import a backup; otherwise move the segment away, and \
                 put it back if 'glocal stream check' then finds damage",
and_more(others)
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
        // Each step takes a new snapshot, because the file grows while a snapshot is held.
        while let Some(range) = next {
            let snapshot = self.snapshot()?.without_cache();
            // If the space has changed, an erasure or an import has removed the rows that were being checked.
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

    /// Records the missing rows of a space, after `checker` has seen all existing rows.
    pub(super) fn note_gaps(
        &self,
        tenant: &TenantId,
        space: u64,
        checker: &mut Checker,
        inspection: &mut Inspection,
    ) -> Result<(), StoreError> {
        for discrepancy in checker.discrepancies() {
            match self.confirmed_gaps(tenant, space, &discrepancy) {
                Ok(gaps) => gaps.into_iter().for_each(|gap| inspection.note(tenant.as_str(), checker.gap_finding(gap))),
                Err(StoreError::Corrupted(_)) => inspection.note_part(tenant.as_str(), "page"),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Returns the missing rows behind a discrepancy. Any gaps are confirmed under the writer's lock, because in a
    /// cell only the writer has a consistent view.
    fn confirmed_gaps(&self, tenant: &TenantId, space: u64, discrepancy: &Discrepancy) -> Result<Vec<Gap>, StoreError> {
        if self.gaps_in(self.snapshot()?, tenant, space, discrepancy)?.is_empty() {
            return Ok(Vec::new());
        }
        let _writer = self.writer()?;
        self.gaps_in(self.tables.snapshot()?, tenant, space, discrepancy)
    }

    /// Returns the rows that `snapshot` lacks. There are none if the tenant has another space by now.
    fn gaps_in(
        &self,
        snapshot: Snapshot<'_>,
        tenant: &TenantId,
        space: u64,
        discrepancy: &Discrepancy,
    ) -> Result<Vec<Gap>, StoreError> {
        let Some(head) = snapshot.head(tenant)?.filter(|head| head.space == space) else { return Ok(Vec::new()) };
        let keys = self.master.open(tenant, &head)?;
        Space { tenant, head: &head, keys: &keys }.find_gaps(&snapshot.without_cache(), discrepancy)
    }
}

/// Checks the first rows of a range, and returns the unchecked rest of the range.
fn check_step(
    snapshot: &Snapshot<'_>,
    space: &Space<'_>,
    range: KeyRange,
    checker: &mut Checker,
    inspection: &mut Inspection,
) -> Result<Option<KeyRange>, StoreError> {
    let name = space.tenant.as_str();
    let (Rows { rows, rest }, lost) = space.read_step(snapshot, &[range], SCAN_STEP_BYTES)?;
    if let Some(lost) = lost {
        inspection.note(name, checker.damaged_page_finding(lost));
    }
    for row in &rows {
        inspection.rows += 1;
        let value = open_row(space.keys, space.tenant, row).ok().map(|row| row.value);
        if let Some(finding) = checker.check(row.key, value.as_ref()) {
            inspection.note(name, finding);
        }
    }
    Ok(rest.first().copied())
}

/// Rows of one tenant.
#[derive(Clone, Copy)]
pub(super) struct Space<'a> {
    pub(super) tenant: &'a TenantId,
    pub(super) head: &'a TenantHead,
    pub(super) keys: &'a Keys,
}

impl Space<'_> {
    /// Reads the first encrypted rows of `ranges`. If the ranges begin with the keys of a damaged page, skips these
    /// keys and returns them instead of rows.
    pub(super) fn read_step(
        &self,
        snapshot: &Snapshot<'_>,
        ranges: &[KeyRange],
        bytes_max: usize,
    ) -> Result<(Rows, Option<KeyRange>), StoreError> {
        match (snapshot.rows(self.head.space, ranges, bytes_max), ranges) {
            (Err(StoreError::Lost(lost)), [first, others @ ..]) => {
                let rest = [&[KeyRange::new(lost.end, first.end)], others].concat();
                Ok((Rows { rows: Vec::new(), rest }, Some(lost)))
            }
            (read, _) => Ok((read?, None)),
        }
    }

    /// Reads the rows that decide a discrepancy, and returns the missing ones.
    pub(super) fn find_gaps(&self, snapshot: &Snapshot<'_>, discrepancy: &Discrepancy) -> Result<Vec<Gap>, StoreError> {
        let mut ranges = discrepancy.ranges();
        let mut found = BTreeMap::new();
        while !ranges.is_empty() {
            let (Rows { rows, rest }, lost) = self.read_step(snapshot, &ranges, STORE_STEP_BYTES)?;
            // Messages on a damaged page are reported individually. The page's other rows count as unreadable.
            if let Some(lost) = lost
                && lost.start.kind != Kind::Message
            {
                found.insert(lost.start, None);
            }
            for row in rows {
                let opened = if RowCounter::needs_value(row.key.kind) {
                    open_row(self.keys, self.tenant, &row).ok()
                } else {
                    None
                };
                found.insert(row.key, opened.map(|row| row.value));
            }
            ranges = rest;
        }
        Ok(discrepancy.confirm(&found))
    }
}
