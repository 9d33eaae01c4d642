//! Carries out a key rotation in small steps: it encrypts a tenant's rows again with the newest data key, and then
//! deletes the old keys.
//!
//! An unreadable row may become readable again, for example when an operator puts back a file with large values. So the
//! old keys are kept if any row is unreadable or missing.

use glocal_core::limits::STORE_STEP_BYTES;
use glocal_core::name::TenantId;
use glocal_stream::check::{Discrepancy, RowCounter};
use glocal_stream::store::{KeyRange, Row, Rows};

use super::check::Space;
use super::{EncryptedStore, Writer, open_row, seal_rows, with_keys};
use crate::StoreError;
use crate::edit::Edit;
use crate::limits::DISCREPANCIES_STEP_MAX;

/// Progress of a rotation.
#[derive(Debug)]
pub(super) struct Rotation {
    pub(super) tenant: TenantId,
    /// Rows that may still have an old key.
    rest: Option<KeyRange>,
    row_counter: RowCounter,
    discrepancies: Vec<Discrepancy>,
    /// Number of rows that may need an old key, and are unreadable or missing.
    unread: u64,
}

impl Rotation {
    pub(super) fn new(tenant: TenantId) -> Box<Self> {
        Box::new(Self {
            tenant,
            rest: Some(KeyRange::ALL),
            row_counter: RowCounter::default(),
            discrepancies: Vec::new(),
            unread: 0,
        })
    }
}

impl EncryptedStore {
    /// Runs one step of a rotation. Returns true if more steps must follow. After an error, the step can be retried.
    pub(super) fn continue_rotation(&self, writer: &mut Writer, rotation: &mut Rotation) -> Result<bool, StoreError> {
        if self.tables.is_full() {
            return Err(StoreError::Full);
        }
        let tenant = &rotation.tenant.clone();
        let head = self.tables.snapshot()?.head(tenant)?;
        let Some(head) = head.filter(|head| head.is_rotating) else { return Ok(false) };
        self.master.check(&self.tables)?;
        let keys = self.master.open(tenant, &head)?;
        let space = Space { tenant, head: &head, keys: &keys };

        if let Some(range) = rotation.rest {
            self.reseal(&space, range, rotation)?;
            return Ok(true);
        }
        for _ in 0..DISCREPANCIES_STEP_MAX {
            let Some(discrepancy) = rotation.discrepancies.last() else { break };
            let gaps = space.find_gaps(&self.tables.snapshot()?, discrepancy)?;
            rotation.unread += gaps.iter().map(|gap| gap.rows()).sum::<u64>();
            rotation.discrepancies.pop();
        }
        if !rotation.discrepancies.is_empty() {
            return Ok(true);
        }

        if rotation.unread > 0 {
            tracing::warn!("{}", stalled_rotation_text(tenant, rotation.unread));
            writer.stalled.insert(tenant.clone(), rotation.unread);
            return Ok(false);
        }
        let head = with_keys(head, tenant, &keys.without_old()?, &*self.master.durable(&self.tables)?)?;
        self.tables.write(&[(tenant.clone(), head)], Vec::new())?;
        tracing::info!("the streams of '{tenant}' are encrypted with a new key, and the old key is deleted");
        Ok(false)
    }

    /// Encrypts the first rows of a range with the newest key.
    fn reseal(&self, space: &Space<'_>, range: KeyRange, rotation: &mut Rotation) -> Result<(), StoreError> {
        let Space { tenant, head, keys } = *space;
        let (Rows { rows, rest }, lost) = space.read_step(&self.tables.snapshot()?, &[range], STORE_STEP_BYTES)?;
        let mut plain = Vec::new();
        let mut unreadable_rows = u64::from(lost.is_some());
        let mut seen = Vec::new();
        for row in &rows {
            let is_old = !row.value.starts_with(&keys.label());
            let is_needed = is_old || RowCounter::needs_value(row.key.kind);
            let value = if is_needed { open_row(keys, tenant, row).ok().map(|row| row.value) } else { None };
            match &value {
                Some(value) if is_old => plain.push(Row { key: row.key, value: value.clone() }),
                None if is_old => unreadable_rows += 1,
                _ => {}
            }
            seen.push((row.key, value));
        }
        if !plain.is_empty() {
            self.tables.check_writable(head.space, &plain)?;
            let edit = Edit { deleted: Vec::new(), written: seal_rows(keys, tenant, &plain)? };
            self.tables.write(&[], vec![(head.space, edit)])?;
        }

        // The progress changes only after the write, so that a failed step can be retried.
        rotation.unread += unreadable_rows;
        for (key, value) in seen {
            rotation.row_counter.note(key, value.as_ref());
        }
        rotation.rest = rest.first().copied();
        if rotation.rest.is_none() {
            rotation.discrepancies = std::mem::take(&mut rotation.row_counter).discrepancies();
        }
        Ok(())
    }
}

/// Returns the reason why a rotation has ended without deleting the old key.
pub(super) fn stalled_rotation_text(tenant: &TenantId, rows: u64) -> String {
    format!(
        "the old key of '{tenant}' is kept, because {rows} of its rows cannot be read; 'glocal stream check' names them; put \
         missing files back, delete these messages or import a backup, and then rotate again"
    )
}
