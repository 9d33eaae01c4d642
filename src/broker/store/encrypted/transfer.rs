//! Exports and imports the streams of one tenant while the broker runs.
//!
//! An export holds no long snapshot, because the file would grow with every commit meanwhile. It copies the rows in
//! steps, and after each step the changes that were committed since the step before. Applied in this order, they give
//! the state at the export's end.
//!
//! An import fills a new space in steps. Its last commit gives this space to the tenant.

use std::io::{Read, Write};

use bytes::Bytes;
use glocal_core::limits::{EXPORT_BACKLOG_BYTES_MAX, STORE_STEP_BYTES};
use glocal_core::name::{SiteName, TenantId};
use glocal_stream::check::{Checker, Outline, Salvage, UNREADABLE};
use glocal_stream::store::{KeyRange, Row, Rows, TenantChanges};

use super::check::Space;
use super::{
    EncryptedStore, Generation, Inspection, MaintenanceJob, Writer, check_generation, open_row, seal_rows, with_keys,
};
use crate::archive::{Archive, FORMER_STORE, ImportTarget};
use crate::backend::Snapshot;
use crate::edit::Edit;
use crate::heads::{Entry, TenantHead};
use crate::{Keys, StoreError};

/// Settings of an import.
#[derive(Clone, Copy, Debug)]
pub struct Import<'a> {
    /// Store of the tenant at this broker.
    pub place: ImportTarget<'a>,
    /// True if stored rows of the tenant may be replaced.
    pub replaces: bool,
    /// Key of the export, or `None` for the master key.
    pub key: Option<&'a Keys>,
}

/// Committed changes that an export has not written yet.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    edits: Vec<Edit>,
    bytes: usize,
    /// True if changes were discarded, so that the export must fail.
    has_gap: bool,
}

impl Backlog {
    pub(super) fn push(&mut self, changes: &TenantChanges) {
        let edit = Edit { deleted: changes.deleted.clone(), written: changes.written.clone() };
        self.bytes += memory_bytes(&edit);
        self.edits.push(edit);
        if self.has_gap || self.bytes > EXPORT_BACKLOG_BYTES_MAX {
            self.abandon();
        }
    }

    pub(super) fn abandon(&mut self) {
        *self = Self { has_gap: true, ..Self::default() };
    }
}

/// Progress of an export.
#[derive(Default)]
struct ExportProgress {
    rest: Option<KeyRange>,
    checker: Checker,
    salvage: Salvage,
    inspection: Inspection,
}

impl ExportProgress {
    /// Returns the next decrypted rows. A damaged one gets a value that stays damaged after an import.
    fn step(&mut self, snapshot: &Snapshot<'_>, space: &Space<'_>) -> Result<Vec<Row>, StoreError> {
        let Some(range) = self.rest else { return Ok(Vec::new()) };
        // The export must outpace the publishers, so a step is larger than the commits that it waits for.
        let (Rows { mut rows, rest }, lost) = space.read_step(snapshot, &[range], super::check::SCAN_STEP_BYTES)?;
        self.rest = rest.first().copied();
        if let Some(lost) = lost {
            if !self.salvage.record_lost_page(lost) {
                return Err(StoreError::Lost(lost));
            }
            self.inspection.note(space.tenant.as_str(), self.checker.damaged_page_finding(lost));
        }
        for row in &mut rows {
            row.value = match open_row(space.keys, space.tenant, row) {
                Ok(opened) => opened.value,
                // Without this catalog row, no home could open the tenant after an import.
                Err(error) if row.key.kind.is_catalog() => return Err(error),
                Err(_) => Bytes::from_static(UNREADABLE),
            };
            if let Some(finding) = self.checker.check(row.key, Some(&row.value)) {
                self.inspection.note(space.tenant.as_str(), finding);
            }
        }
        rows.extend(self.salvage.placeholders(&rows));
        Ok(rows)
    }
}

impl EncryptedStore {
    /// Ends the term of a tenant for a move. This store refuses the tenant from now on, but can still export it.
    ///
    /// `generation` is `None` if this broker is not the tenant's home. A home also closes a tenant that has no rows
    /// yet.
    ///
    /// # Errors
    /// The tenant has no rows here, or the master key or the database is not usable.
    pub fn close(&self, tenant: &TenantId, generation: Option<u32>) -> Result<(), StoreError> {
        let mut writer = self.writer()?;
        let stored = self.tables.snapshot()?.head(tenant)?;
        let head = match generation {
            Some(generation)
                if matches!(check_generation(tenant, stored, Generation::of_streams(generation)), Ok(None)) =>
            {
                let master = self.master.durable(&self.tables)?;
                writer.new_head(tenant, generation, &master)?
            }
            _ => self.stored_head(tenant)?,
        };

        // A tenant whose keys do not decrypt could not be exported afterwards, so it stays open.
        self.master.durable(&self.tables)?;
        self.master.open(tenant, &head)?;
        self.end_term(&mut writer, tenant, TenantHead { is_closed: true, ..head })?;
        self.finish_command(writer);
        Ok(())
    }

    /// Writes a consistent copy of a tenant's rows, encrypted with `key` or else with the master key. Returns the
    /// damaged and missing rows.
    ///
    /// # Errors
    /// As for [`Self::close`]; the catalog is damaged or incomplete; `out` fails or is too slow. No import accepts the
    /// bytes written so far.
    pub fn export(&self, tenant: &TenantId, key: Option<&Keys>, out: &mut dyn Write) -> Result<Inspection, StoreError> {
        self.export_of(tenant, |_| Some(SiteName::HOME), key, out)
    }

    /// Same as [`Self::export`], but for any store instead of a home. `store_of` maps the generation of the rows to the
    /// name of their store, or to `None` if the name is unknown.
    ///
    /// # Errors
    /// As for [`Self::export`].
    pub fn export_of<'n>(
        &self,
        tenant: &TenantId,
        store_of: impl FnOnce(u32) -> Option<&'n str>,
        key: Option<&Keys>,
        out: &mut dyn Write,
    ) -> Result<Inspection, StoreError> {
        let mut writer = self.writer()?;
        let head = self.stored_head(tenant)?;
        let store = store_of(head.generation).unwrap_or(FORMER_STORE);
        let master = self.master.durable(&self.tables)?;
        if writer.exports.contains_key(&head.space) {
            return Err(StoreError::Command(format!("another export of '{tenant}' is running; wait for its end")));
        }
        writer.exports.insert(head.space, Backlog::default());
        drop(writer);

        // The home commits meanwhile. The backlog must be removed after a failure, too.
        let archive = Archive::create(out, key.unwrap_or(&master), tenant, store, head.generation);
        let result = archive.and_then(|archive| self.copy_out(tenant, head.space, archive));
        self.writer.lock().exports.remove(&head.space);
        result
    }

    /// Writes the rows of a space to the archive, and after each step the changes that were committed meanwhile.
    fn copy_out(
        &self,
        tenant: &TenantId,
        space: u64,
        mut archive: Archive<&mut dyn Write>,
    ) -> Result<Inspection, StoreError> {
        let overtaken = |reason| StoreError::Command(format!("the export of '{tenant}' {reason}; repeat it"));
        let mut reading = ExportProgress { rest: Some(KeyRange::ALL), ..ExportProgress::default() };
        let mut outline = Outline::default();
        while reading.rest.is_some() {
            let snapshot = self.tables.snapshot()?;
            let head = snapshot.head(tenant)?.filter(|head| head.space == space);
            let head = head.ok_or_else(|| overtaken("met an erasure or an import"))?;
            let keys = self.master.open(tenant, &head)?;
            let rows = reading.step(&snapshot, &Space { tenant, head: &head, keys: &keys })?;
            drop(snapshot);

            // The backlog is taken after the read, so it has every commit that the rows lack.
            let backlog = self.writer()?.exports.insert(space, Backlog::default()).filter(|backlog| !backlog.has_gap);
            let backlog = backlog.ok_or_else(|| overtaken("was slower than the publishers, or the store failed"))?;
            outline.apply(&[], &rows);
            reading.salvage.apply(&[], &rows);
            write_in_steps(&mut archive, rows)?;
            for edit in backlog.edits {
                outline.apply(&edit.deleted, &edit.written);
                reading.salvage.apply(&edit.deleted, &edit.written);
                archive.write(&edit)?;
            }
        }
        if let Some(key) = outline.missing() {
            return Err(StoreError::Command(format!(
                "the row {key} of '{tenant}' is missing, so no home could open an export; put the row back, or import a backup"
            )));
        }
        let (deleted, written) = reading.salvage.recount();
        if !deleted.is_empty() {
            archive.write(&Edit { deleted, written })?;
        }
        self.note_gaps(tenant, space, &mut reading.checker, &mut reading.inspection)?;
        archive.finish()?;
        Ok(reading.inspection)
    }

    /// Atomically stores all rows of an export under a new data key, and ends the tenant's term.
    ///
    /// # Errors
    /// The export is incomplete, damaged, or belongs to another tenant, store, key or a later generation; the tenant
    /// has rows; the master key or the database is not usable.
    pub fn import(&self, tenant: &TenantId, import: Import, input: &mut dyn Read) -> Result<(), StoreError> {
        let mut writer = self.writer()?;
        self.space_to_replace(&writer, tenant, import)?;
        let master = self.master.durable(&self.tables)?;
        let space = writer.new_space();
        // The tenant's rows must not be replaced with ones that belong on a damaged page.
        self.tables.snapshot()?.stored_rows(space, &[KeyRange::ALL], 1)?;
        writer.imports.insert(space);
        drop(writer);
        let archive = Archive::open(input, import.key.unwrap_or(&master), tenant, import.place);
        let filled = archive.and_then(|archive| self.copy_in(tenant, space, archive));
        // The lock is held from here on. If the last commit fails, reopening the database decides which space is
        // garbage.
        let mut writer = self.writer.lock();
        if !writer.imports.remove(&space) {
            return Err(interrupted(tenant));
        }
        let result = filled.and_then(|keys| {
            // Rows of the tenant may have been written while the lock was released.
            let old = self.space_to_replace(&writer, tenant, import)?;
            let head = TenantHead { space, generation: import.place.generation, ..TenantHead::default() };
            let head = with_keys(head, tenant, &keys, &*self.master.durable(&self.tables)?)?;
            self.end_term(&mut writer, tenant, head).map(|()| old)
        });
        let garbage = match &result {
            Ok(replaced) => *replaced,
            Err(_) => space,
        };
        writer.maintenance.push_back(MaintenanceJob::Sweep(garbage));
        self.finish_command(writer);
        result.map(drop)
    }

    /// Returns the space that an import replaces, or an error if the import may not replace it.
    fn space_to_replace(&self, _writer: &Writer, tenant: &TenantId, import: Import) -> Result<u64, StoreError> {
        let entry = self.tables.snapshot()?.entry(tenant)?;
        let is_damaged = entry == Entry::Damaged;
        let head = entry.sound().unwrap_or_default();
        if import.replaces {
            return Ok(head.space);
        }
        let obstacle = if head.is_closed && head.generation >= import.place.generation {
            "has closed the"
        } else if head.has_rows() || is_damaged {
            "already stores"
        } else {
            return Ok(head.space);
        };
        Err(StoreError::Command(format!("this broker {obstacle} streams of '{tenant}'; add --replace to replace them")))
    }

    /// Fills a space with the rows of an archive. Returns the new data keys with which they are encrypted.
    fn copy_in(&self, tenant: &TenantId, space: u64, mut archive: Archive<&mut dyn Read>) -> Result<Keys, StoreError> {
        let keys = Keys::random()?;
        let mut outline = Outline::default();
        loop {
            let mut edits = Vec::new();
            let mut bytes = 0;
            while bytes < STORE_STEP_BYTES
                && let Some(edit) = archive.read()?
            {
                bytes += memory_bytes(&edit);
                outline.apply(&edit.deleted, &edit.written);
                edits.push((space, Edit { written: seal_rows(&keys, tenant, &edit.written)?, ..edit }));
            }

            // The lock is taken only now, so that a slow input does not stop the home.
            let writer = self.writer()?;
            if !writer.imports.contains(&space) {
                return Err(interrupted(tenant));
            }
            if self.tables.is_full() {
                return Err(StoreError::Full);
            }
            // The space is garbage until a head names it.
            self.tables.write_marked(space, edits, true)?;
            self.finish_command(writer);
            if bytes < STORE_STEP_BYTES {
                break;
            }
        }
        check_outline(tenant, &outline)?;
        Ok(keys)
    }
}

/// Writes rows as records of about [`STORE_STEP_BYTES`] each.
fn write_in_steps(archive: &mut Archive<&mut dyn Write>, rows: Vec<Row>) -> Result<(), StoreError> {
    let mut step = Edit::default();
    let mut bytes = 0;
    for row in rows {
        if bytes >= STORE_STEP_BYTES {
            archive.write(&std::mem::take(&mut step))?;
            bytes = 0;
        }
        bytes += size_of::<Row>() + row.value.len();
        step.written.push(row);
    }
    archive.write(&step)
}

/// Refuses an export that lacks a row which a home needs to open the tenant. Earlier releases wrote such exports.
pub(super) fn check_outline(tenant: &TenantId, outline: &Outline) -> Result<(), StoreError> {
    let Some(key) = outline.missing() else { return Ok(()) };
    Err(StoreError::Command(format!(
        "the export lacks the row {key}, so the home could not open '{tenant}'; nothing was replaced; import an earlier export"
    )))
}

fn interrupted(tenant: &TenantId) -> StoreError {
    StoreError::Command(format!("a takeover has interrupted the import of '{tenant}'; repeat it at the active broker"))
}

/// Returns the memory that changes take, in bytes.
fn memory_bytes(edit: &Edit) -> usize {
    let values: usize = edit.written.iter().map(|row| row.value.len()).sum();
    size_of::<Edit>() + size_of_val(edit.deleted.as_slice()) + size_of_val(edit.written.as_slice()) + values
}
