//! Runs the checkpoints in PostgreSQL, which move the changes from the memtable into the table of rows.
//!
//! A *move* is a background checkpoint: it stores the frozen memtable concurrently with the commits, using the
//! functions of `moving.sql`. A move consumes no commit number, so no [`FencingToken`] would reveal that the database
//! has lost it. Readers therefore keep the frozen memtable until the next commit has confirmed that the move is stored.
//!
//! A commit is itself a checkpoint only if it changes the catalog or the master key, or if the memtables have no
//! capacity for it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio_postgres::types::Type;

use super::catalog::RowChanges;
use super::failure::column;
use super::lease::FencingToken;
use super::pool::{Parameters, RetryPolicy};
use super::statement::{self, Call};
use super::vacuum::Group;
use super::{Changes, Logged, Postgres, StatementLength, View};
use crate::StoreError;
use crate::limits::{LOG_ROWS_MAX, TUPLE_BYTES};

const CHECKPOINT: Call = Call::to("glocal_checkpoint");
const MOVE: Call = Call::to("glocal_move");

/// Interval at which a checkpoint checks whether the readers of a replaced head have finished.
const READERS_POLL_INTERVAL: Duration = Duration::from_millis(1);
const FUNCTIONS: &str = include_str!("moving.sql");
const HAS_FUNCTIONS: &str = "SELECT EXISTS (SELECT FROM pg_catalog.pg_proc \
     WHERE proname = 'glocal_move' AND pronamespace = $1::pg_catalog.regnamespace)";

/// State of the background checkpoint. The number in a variant is that of the first commit after the frozen memtable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Move {
    Idle,
    /// The move is waiting to start, or is running.
    Due(u64),
    /// The move has finished, and the next commit must confirm it.
    Done(u64),
    /// The move has failed. The first commit that finds the memtables full makes the checkpoint itself, and gets the
    /// error if it persists.
    Failed,
    /// The database lacks the functions.
    Unavailable,
}

impl Postgres {
    /// Creates the functions for moves if they are missing. Returns the initial state.
    pub(super) fn prepare_moves(&self, policy: &RetryPolicy<'_>) -> Move {
        let Err(error) = self.create_functions(policy) else { return Move::Idle };
        let reason = error.report();
        tracing::warn!(
            "cell: commits will wait for checkpoints, because the function glocal_move cannot be created: {reason}"
        );
        Move::Unavailable
    }

    fn create_functions(&self, policy: &RetryPolicy<'_>) -> Result<(), StoreError> {
        let schema = self.pool.schema(policy)?;
        let found = self.pool.query(HAS_FUNCTIONS, &[(&schema, Type::TEXT)], policy)?;
        let has_functions: bool = match found.first() {
            Some(row) => column(row, 0)?,
            None => false,
        };
        if !has_functions {
            let functions = FUNCTIONS.replace("CREATE FUNCTION ", &format!("CREATE FUNCTION {schema}."));
            let path = statement::search_path(&schema);
            self.pool.script(&format!("SET LOCAL search_path = {path}; {functions}"), policy)?;
        }
        Ok(())
    }

    /// Freezes the memtable if it is full or old, and no move is under way.
    pub(super) fn freeze_if_due(&self, view: &mut View) {
        let is_full = view.memtable.is_full(&self.limits)
            || view.logged.rows >= LOG_ROWS_MAX
            || view.logged.bytes >= self.limits.log_bytes;
        if view.background_checkpoint == Move::Idle && (is_full || self.is_old(view)) {
            view.memtable.freeze();
            view.logged = Logged::default();
            view.background_checkpoint = Move::Due(view.token.number);
            self.lag.set(true, false);
        } else {
            self.lag.set(matches!(view.background_checkpoint, Move::Due(_)), is_full);
        }
    }

    fn is_old(&self, view: &View) -> bool {
        view.logged.since.is_some_and(|since| since.elapsed() >= self.log_age_max)
    }

    /// Causes a checkpoint if the log has an old commit.
    pub(crate) fn checkpoint_if_due(&self) -> Result<(), StoreError> {
        let view = self.snapshot()?.view;
        let is_old = self.is_old(&view);
        match view.background_checkpoint {
            // An empty commit confirms a finished move, and freezes the old memtable for the next one.
            Move::Idle | Move::Done(_) if is_old => self.append_to_log(view, Vec::new()),
            Move::Unavailable if !is_old => Ok(()),
            // No move will store the memtable, so the checkpoint runs in the foreground.
            Move::Failed | Move::Unavailable => {
                let _moving = self.checkpoint_lock.lock();
                self.checkpoint(view, Changes::default())
            }
            Move::Idle | Move::Done(_) | Move::Due(_) => Ok(()),
        }
    }

    /// Runs the move that is due, if there is one.
    pub(crate) fn run_due_checkpoint(&self) {
        let _moving = self.checkpoint_lock.lock();
        let Ok(View { token, background_checkpoint: Move::Due(end), memtable, .. }) =
            self.snapshot().map(|snapshot| snapshot.view)
        else {
            return;
        };
        let batch = RowChanges::of(memtable.into_frozen().to_edits());
        let token = FencingToken { number: end, ..token };
        let moved = self.with_rows(&batch, |rows| self.call(token, MOVE, rows, StatementLength::Long));
        if let Err(failure) = &moved {
            tracing::warn!("cell: a checkpoint has failed: {}", failure.text);
        }
        // The view cannot have been replaced, because reopening needs the `moving` lock.
        if let Some(view) = &mut self.state.lock().view {
            view.background_checkpoint = if moved.is_ok() { Move::Done(end) } else { Move::Failed };
            self.lag.set(false, false);
        }
    }

    /// Stores both memtables and then `changes`, as one commit. The caller must be the writer, and must hold the
    /// `moving` lock.
    pub(super) fn checkpoint(&self, mut view: View, changes: Changes<'_>) -> Result<(), StoreError> {
        let mut memtable = Arc::unwrap_or_clone(std::mem::take(&mut view.memtable).freeze());
        memtable.apply(changes.edits);
        let mut batch = RowChanges::of(memtable.to_edits());
        let replaces_head = changes.heads.iter().any(|(tenant, _)| view.catalog.heads.contains_key(tenant.as_str()));
        for (tenant, head) in changes.heads {
            view.catalog.put(tenant.as_str(), head, &mut batch);
        }
        if let Some((space, is_garbage)) = changes.mark {
            view.catalog.mark(space, is_garbage, &mut batch);
        }
        if let Some(id) = changes.master_id {
            view.master_id = Bytes::copy_from_slice(id);
        }

        let master_id = &view.master_id[..];
        view.token = self.with_rows(&batch, |rows| {
            let first: &Parameters<'_> = &[(&master_id, Type::BYTEA)];
            self.submit(view.token, CHECKPOINT, &[first, rows].concat(), StatementLength::Long)
        })?;
        if view.background_checkpoint != Move::Unavailable {
            view.background_checkpoint = Move::Idle;
        }
        self.lag.set(false, false);
        view.logged = Logged::default();

        let old_readers = if replaces_head { Some(std::mem::take(&mut view.readers)) } else { None };
        let old_view = self.state.lock().view.as_mut().map(|current| std::mem::replace(current, view));
        drop(old_view);
        // Wait for the readers that have the old head. Later commits may use a new key or sweep the old space, which
        // those readers would mistake for damage.
        while old_readers.as_ref().is_some_and(|readers| Arc::strong_count(readers) > 1) {
            std::thread::sleep(READERS_POLL_INTERVAL);
        }
        Ok(())
    }

    /// Runs a statement with the deleted ranges and the written rows of a batch, and counts them for the next vacuum.
    fn with_rows<T, E>(&self, batch: &RowChanges, run: impl FnOnce(&Parameters<'_>) -> Result<T, E>) -> Result<T, E> {
        let (keys, values): (Vec<_>, Vec<_>) = batch.written.iter().map(|(key, value)| (&key[..], &value[..])).unzip();
        let result = run(&[
            (&batch.starts, Type::BYTEA_ARRAY),
            (&batch.ends, Type::BYTEA_ARRAY),
            (&keys, Type::BYTEA_ARRAY),
            (&values, Type::BYTEA_ARRAY),
        ])?;
        let bytes = batch.written.iter().map(|(key, value)| key.len() + value.len() + TUPLE_BYTES).sum();
        self.note_written(&mut self.state.lock(), Group::Rows, bytes);
        Ok(result)
    }
}
