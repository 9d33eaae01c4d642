//! Hands the store over to another broker of its *cell*, the brokers that share one PostgreSQL database. After a
//! takeover, it discards the state in memory.

use std::sync::atomic::Ordering;
use std::time::Duration;

use glocal_core::limits::COMMIT_DELAY_MS_MAX;

use super::{EncryptedStore, Writer};
use crate::StoreError;
use crate::limits::{HANDOVER_PAUSE_MS, RELEASE_MS_MAX};

impl EncryptedStore {
    /// Lets another broker of the cell take over, and returns that broker's name.
    ///
    /// # Errors
    /// This broker is not the active one of a cell, or no other broker has taken over.
    pub fn hand_over(&self) -> Result<String, StoreError> {
        let no_cell = || StoreError::Command("this broker belongs to no cell: it has no stream_store".to_owned());
        let cell = self.tables.cell().ok_or_else(no_cell)?;
        cell.fencing_token()?;
        self.between_commits(|| cell.leave());
        cell.await_successor()
    }

    /// Hands over, and never takes over again.
    pub(crate) fn retire(&self) {
        if let Some(cell) = self.tables.cell() {
            self.between_commits(|| cell.retire());
        }
    }

    /// Runs `leave` after the last commit is acknowledged, so that few clients are left unsure whether their message
    /// was stored.
    fn between_commits(&self, leave: impl FnOnce()) {
        let pause = |ms| {
            if !self.is_standby() {
                std::thread::sleep(Duration::from_millis(ms));
            }
        };
        self.leavings.fetch_add(1, Ordering::SeqCst);
        // The home delays changes that need no acknowledgement. This pause lets it commit them.
        pause(2 * COMMIT_DELAY_MS_MAX);
        let _writer = self.writer.try_lock_for(Duration::from_millis(RELEASE_MS_MAX));
        pause(HANDOVER_PAUSE_MS);
        leave();
        self.leavings.fetch_sub(1, Ordering::SeqCst);
    }

    pub(crate) fn is_leaving(&self) -> bool {
        self.leavings.load(Ordering::SeqCst) > 0
    }

    pub(super) fn is_standby(&self) -> bool {
        self.tables.cell().is_some_and(|cell| cell.fencing_token().is_err())
    }

    /// Ends all terms and imports after a takeover. Another broker may have changed any row, and swept or reused any
    /// space.
    pub(super) fn end_all_terms(&self, writer: &mut Writer) {
        writer.imports.clear();
        for tenant in self.tenants.lock().all.values_mut() {
            tenant.is_owned = false;
        }
    }
}
