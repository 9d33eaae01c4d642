//! Keeps the rows of all tenants' streams in PostgreSQL. The brokers that share this database for failover are a
//! *cell*. This module sees only encrypted values.
//!
//! One broker of the cell is active, and the others stand by: see [`lease`]. A commit is one statement, which adds a
//! row to the log. Readers merge the [memtable](crate::memtable) with the table of rows, and a [checkpoint] moves it
//! there. `schema.sql` has the layout.
//!
//! **Each statement carries a [`FencingToken`].** The database refuses the statement in another term, or if the
//! database has lost commits. It stores each commit number only once, so a commit without a response can be resent. If
//! the outcome stays unknown, the state in memory is discarded. Reopening then consumes the commit's number, so that
//! the commit cannot arrive later, and reloads the store.

mod address;
mod catalog;
mod checkpoint;
mod connection;
mod failure;
mod guest;
mod holder;
pub(crate) mod lease;
mod pool;
mod reading;
mod schema;
mod session;
mod setup;
mod statement;
mod vacuum;
mod wording;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};
use glocal_core::name::TenantId;
use glocal_core::time::Time;
use glocal_stream::store::Role;
use parking_lot::{Condvar, Mutex};
use tokio::sync::watch;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::Type;

pub use self::address::{Database, DatabaseUrl, TlsSource, UrlError};
use self::catalog::Catalog;
use self::checkpoint::Move;
use self::failure::{Failure, column, number};
pub use self::guest::GuestUrl;
pub use self::holder::CellStatus;
use self::lease::{FencingToken, Lease};
use self::pool::{Parameters, Pool, RetryPolicy};
use self::reading::Bounds;
pub(crate) use self::reading::Snapshot;
pub use self::session::{Session, SessionError};
pub use self::setup::Setup;
pub(crate) use self::setup::cell_keys;
use self::setup::{OwnerRow, READ_OWNER, VERSION};
use self::statement::Call;
use self::vacuum::{Churn, Group};
pub use self::wording::SettingNames;
use crate::StoreError;
use crate::edit::{self, Edits};
use crate::heads::TenantHead;
use crate::lag::Lag;
use crate::limits::{
    LOG_ROWS_MAX, Limits, MEMTABLE_MS_MAX, MEMTABLE_OVERFILL, RESPONSE_TIMEOUT_MS, RETRIES_MS_MAX, STATEMENT_MS_MAX,
    TUPLE_BYTES,
};
use crate::memtable::Memtable;
use crate::memtables::Memtables;

/// Size of the checksum with which each row of the log begins.
const ENTRY_CHECKSUM_BYTES: usize = size_of::<u64>();
const MICROSECONDS_PER_SECOND: u64 = 1_000_000;

const COMMIT: Call = Call::to("glocal_commit");
const COMMIT_AFTER: Call = Call::to("glocal_commit_after");
const REPLAY: Call = Call { function: "glocal_replay", columns: "number, value" };

/// Store of encrypted rows. A caller of `open` or `write` is the store's *writer*, and there must be only one writer at
/// a time.
#[derive(Debug)]
pub(crate) struct Postgres {
    /// Name of this broker.
    broker: String,
    key_file: PathBuf,
    pub(crate) limits: Limits,
    /// Time for which a failed statement is retried, in milliseconds. Tests change it, so that their results do not
    /// depend on timing.
    pub(crate) retries_ms: AtomicU64,
    /// Age of the log that causes a checkpoint.
    pub(crate) log_age_max: Duration,
    pub(crate) pool: Pool,
    pub(crate) lag: Lag,
    /// A checkpoint holds this lock from its start to its end, and so does an opening.
    checkpoint_lock: Mutex<()>,
    /// This lock is never held during a statement.
    state: Mutex<CellState>,
    changed: Condvar,
    role: watch::Sender<Role>,
    /// Expiry time of the lease on the clock of [`now`], or 0 unless this broker is active.
    answers_until: AtomicU64,
    errors: AtomicU64,
}

#[derive(Debug)]
struct CellState {
    lease: Lease,
    /// `None` if the store must be opened.
    view: Option<View>,
    /// Term in which the store was last opened.
    opened_term: u64,
    /// Term in which the store was last made ready for the home.
    served_term: u64,
    active: Option<String>,
    takeovers: u64,
    /// Last failure of the lease's thread, until a statement succeeds.
    problem: Option<String>,
    /// Last failure to open the store, until this or another broker opens it.
    load_problem: Option<String>,
    churn: Churn,
    is_stopped: bool,
}

/// State of the store after one commit.
#[derive(Clone, Debug)]
pub(crate) struct View {
    token: FencingToken,
    pub(crate) catalog: Catalog,
    memtable: Memtables,
    background_checkpoint: Move,
    logged: Logged,
    /// Label of the master key that encrypts all data keys.
    pub(crate) master_id: Bytes,
    /// Highest space that had rows when the store was opened.
    pub(crate) last_space: u64,
    /// Reference count that all clones of the view share since a head was last replaced.
    readers: Arc<()>,
}

/// Commits in the active memtable.
#[derive(Clone, Copy, Debug, Default)]
struct Logged {
    rows: u64,
    bytes: usize,
    /// Time of the first commit.
    since: Option<Instant>,
}

impl Logged {
    fn add(&mut self, bytes: usize) {
        self.rows += 1;
        self.bytes += bytes;
        self.since.get_or_insert_with(Instant::now);
    }
}

/// Contents of one commit. Every field except `edits` requires a checkpoint.
#[derive(Debug, Default)]
pub(crate) struct Changes<'a> {
    pub(crate) heads: &'a [(TenantId, TenantHead)],
    pub(crate) edits: Edits,
    /// A space, and whether it is garbage after the commit.
    pub(crate) mark: Option<(u64, bool)>,
    pub(crate) master_id: Option<&'a [u8]>,
}

/// Expected duration of a statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StatementLength {
    Short,
    /// The statement may run for as long as renewals of the lease show that the database works.
    Long,
}

impl Postgres {
    pub(crate) fn new(database: Database, broker: String, key_file: PathBuf, role: watch::Sender<Role>) -> Self {
        let state = CellState {
            lease: Lease::new(),
            view: None,
            opened_term: 0,
            served_term: 0,
            active: None,
            takeovers: 0,
            problem: Some("the database has not answered yet".to_owned()),
            load_problem: None,
            churn: Churn::default(),
            is_stopped: false,
        };
        Self {
            pool: Pool::new(database),
            broker,
            key_file,
            limits: Limits::DEFAULT,
            retries_ms: AtomicU64::new(RETRIES_MS_MAX),
            log_age_max: Duration::from_millis(MEMTABLE_MS_MAX),
            lag: Lag::default(),
            checkpoint_lock: Mutex::default(),
            state: Mutex::new(state),
            changed: Condvar::new(),
            role,
            answers_until: AtomicU64::new(0),
            errors: AtomicU64::new(0),
        }
    }

    pub(crate) fn may_answer(&self) -> bool {
        now().0 < self.answers_until.load(Ordering::SeqCst)
    }

    /// Returns the state after the last commit, or an error if the store must be opened. The next change of a head
    /// waits until the snapshot is dropped.
    pub(crate) fn snapshot(&self) -> Result<Snapshot<'_>, StoreError> {
        let state = self.state.lock();
        match &state.view {
            Some(view) => Ok(Snapshot { store: self, view: view.clone() }),
            None if state.lease.fencing_token().is_some() => Err(StoreError::NotOpen),
            None => Err(StoreError::Standby(state.active.clone())),
        }
    }

    /// Loads the catalog and the log. Returns true if another broker may have used the store since it was last open.
    pub(crate) fn open(&self) -> Result<bool, StoreError> {
        let _moving = self.checkpoint_lock.lock();
        let token = self.fencing_token()?;
        let loaded = self.load(token);
        self.update(|state| {
            if state.lease.fencing_token().is_none_or(|held| held.term != token.term) {
                return Err(StoreError::Standby(state.active.clone()));
            }
            let is_new = state.opened_term != token.term;
            state.load_problem = loaded.as_ref().err().map(StoreError::report);
            if let Some(problem) = &state.load_problem
                && is_new
            {
                tracing::error!("cell: this broker cannot load the store, and offers it to the others: {problem}");
                state.lease.leave();
            }
            state.view = Some(loaded?);
            state.opened_term = token.term;
            Ok(is_new)
        })
    }

    /// Makes this broker active, if it has opened the store in its current term.
    pub(crate) fn activate(&self) {
        self.update(|state| state.served_term = state.opened_term);
    }

    pub(crate) fn fencing_token(&self) -> Result<FencingToken, StoreError> {
        let state = self.state.lock();
        state.lease.fencing_token().ok_or_else(|| StoreError::Standby(state.active.clone()))
    }

    fn load(&self, token: FencingToken) -> Result<View, StoreError> {
        // An empty commit consumes the next number, so that a commit with an unknown outcome cannot arrive later.
        let token = self.submit(token, COMMIT, &[(&None::<&[u8]>, Type::BYTEA)], StatementLength::Short)?;
        let policy = RetryPolicy {
            retry_for: Duration::ZERO,
            should_wait: &|age| self.should_wait(token, StatementLength::Short, age),
        };
        let owner = OwnerRow::parse(&self.pool.call(READ_OWNER, &[], &policy)?)?;
        let (memtable, logged) = self.replay(token)?;
        if logged.rows != owner.log_rows {
            return Err(damaged_log());
        }
        if owner.version < VERSION {
            self.raise_version(token, &policy)?;
        }

        let catalog = self.load_catalog(token)?;
        let last_space = self.last_stored_space(token)?;
        Ok(View {
            token,
            catalog,
            last_space: last_space.into_iter().chain(memtable.spaces()).max().unwrap_or(0),
            memtable: Memtables::of(memtable),
            background_checkpoint: self.prepare_moves(&policy),
            logged,
            master_id: owner.master_id.into(),
            readers: Arc::default(),
        })
    }

    /// Reads the heads and the garbage list, page by page.
    fn load_catalog(&self, token: FencingToken) -> Result<Catalog, StoreError> {
        let mut catalog = Catalog::default();
        let mut next = Some(Vec::new());
        while let Some(start) = next {
            let page =
                self.read_page(token, &[Bounds { start, end: catalog::END.into(), is_backward: false }], usize::MAX)?;
            for (_, key, value) in &page.rows {
                catalog.load(key, value);
            }
            next = match page.rows.last() {
                Some((_, key, _)) if page.is_truncated => Some(catalog::after(key)),
                _ => None,
            };
        }
        Ok(catalog)
    }

    /// Returns the highest space that has a row in the table.
    fn last_stored_space(&self, token: FencingToken) -> Result<Option<u64>, StoreError> {
        let all = Bounds { start: catalog::END.into(), end: u64::MAX.to_be_bytes().into(), is_backward: true };
        let last = self.read_page(token, &[all], 1)?;
        Ok(last.rows.first().and_then(|(_, key, _)| key.first_chunk().copied()).map(u64::from_be_bytes))
    }

    fn replay(&self, token: FencingToken) -> Result<(Memtable, Logged), StoreError> {
        let entries = self.call(token, REPLAY, &[], StatementLength::Long);
        let mut memtable = Memtable::default();
        let mut logged = Logged::default();
        for entry in entries.map_err(|failure| self.store_error(failure))? {
            let value = Bytes::copy_from_slice(column(&entry, 1)?);
            logged.add(value.len());
            memtable.apply(decode_entry(number(&entry, 0)?, value).ok_or_else(damaged_log)?);
        }
        Ok((memtable, logged))
    }

    /// Stores changes durably and atomically.
    pub(crate) fn write(&self, changes: Changes<'_>) -> Result<(), StoreError> {
        let view = self.snapshot()?.view;
        let is_plain = changes.heads.is_empty() && changes.mark.is_none() && changes.master_id.is_none();
        if is_plain && self.has_capacity(&view, &changes.edits) {
            return self.append_to_log(view, changes.edits);
        }
        drop(view);
        let _moving = self.checkpoint_lock.lock();
        let mut view = self.snapshot()?.view;
        if is_plain && matches!(view.background_checkpoint, Move::Done(_)) {
            // An empty commit confirms the background checkpoint that has just finished, and freezes the full memtable.
            // That is far cheaper than a checkpoint in the foreground.
            self.append_to_log(view, Vec::new())?;
            view = self.snapshot()?.view;
            if self.has_capacity(&view, &changes.edits) {
                return self.append_to_log(view, changes.edits);
            }
        }
        self.checkpoint(view, changes)
    }

    fn has_capacity(&self, view: &View, edits: &Edits) -> bool {
        view.memtable.has_capacity(edits, &self.limits)
            && view.logged.rows < MEMTABLE_OVERFILL * LOG_ROWS_MAX
            && (view.logged.bytes + edit::encoded_bytes(edits)) as u64
                <= MEMTABLE_OVERFILL * self.limits.log_bytes as u64
    }

    /// Commits `edits` as one row of the log. The commit also confirms a background checkpoint that has finished.
    fn append_to_log(&self, view: View, edits: Edits) -> Result<(), StoreError> {
        let View { token, background_checkpoint: moving, .. } = view;
        let entry = encode_entry(token.number, &edits);
        let token = match moving {
            Move::Done(end) => {
                let values: &Parameters<'_> = &[(&entry, Type::BYTEA), (&end.cast_signed(), Type::INT8)];
                self.submit(token, COMMIT_AFTER, values, StatementLength::Short)?
            }
            _ => self.submit(token, COMMIT, &[(&entry, Type::BYTEA)], StatementLength::Short)?,
        };
        // Dropping this clone lets `apply` below change the memtable without copying it.
        drop(view.memtable);

        let mut state = self.state.lock();
        // A commit writes two rows: its entry in the log, and the owner row.
        self.note_written(&mut state, Group::Log, entry.len() + 2 * TUPLE_BYTES);
        // Only the writer opens the store, so the view is either unchanged or gone.
        let Some(view) = &mut state.view else { return Ok(()) };
        view.token = token;
        view.logged.add(entry.len());
        view.memtable.apply(edits);
        let moved = if matches!(moving, Move::Done(_)) {
            view.background_checkpoint = Move::Idle;
            Some(view.memtable.release(Memtable::default()))
        } else {
            None
        };
        self.freeze_if_due(view);
        // The old memtable is freed after the lock is released.
        drop(state);
        drop(moved);
        Ok(())
    }

    /// Raises the database's format version, before a commit can write a row that an earlier version lacks. If the
    /// term has changed, this has no effect, and the next statement fails.
    fn raise_version(&self, token: FencingToken, policy: &RetryPolicy<'_>) -> Result<(), StoreError> {
        let raised = self.pool.schema(policy).and_then(|schema| {
            let sql = format!(
                "UPDATE {schema}.glocal_owner SET version = GREATEST(version, {VERSION}) WHERE term = {}",
                token.term
            );
            self.pool.script(&sql, policy)
        });
        raised.map_err(|failure| self.store_error(failure))?;
        Ok(())
    }

    /// Runs a statement that stores the commit with the number of `token`. Returns the token for the next commit.
    fn submit(
        &self,
        token: FencingToken,
        call: Call,
        values: &Parameters<'_>,
        length: StatementLength,
    ) -> Result<FencingToken, StoreError> {
        let sent = now();
        match self.call(token, call, values, length) {
            Ok(_) => {
                let next = FencingToken { number: token.number + 1, ..token };
                let mut state = self.state.lock();
                state.confirm(next, sent);
                // The lease's thread is not woken: it would have nothing to do.
                self.publish(&mut state);
                Ok(next)
            }
            Err(failure) if failure.is_in_doubt => {
                self.update(|state| state.view = None);
                Err(self.store_error(failure).unknown_outcome())
            }
            Err(failure) if failure.code == Some(SqlState::DISK_FULL) => {
                tracing::warn!("cell: the disk of the database is full: {}", failure.text);
                Err(StoreError::Full)
            }
            Err(failure) => Err(self.store_error(failure)),
        }
    }

    /// Runs a statement whose first two values are those of a fencing token.
    fn call(
        &self,
        token: FencingToken,
        call: Call,
        values: &Parameters<'_>,
        length: StatementLength,
    ) -> Result<Vec<tokio_postgres::Row>, Failure> {
        let [term, number] = [token.term, token.number].map(u64::cast_signed);
        let first: &Parameters<'_> = &[(&term, Type::INT8), (&number, Type::INT8)];
        let waits = |age| self.should_wait(token, length, age);
        let policy = RetryPolicy {
            retry_for: Duration::from_millis(self.retries_ms.load(Ordering::Relaxed)),
            should_wait: &waits,
        };
        self.pool.call(call, &[first, values].concat(), &policy).inspect_err(|failure| {
            self.count_failure(failure);
            if failure.is_deposed() {
                self.update(|state| state.depose(token.term));
            }
        })
    }

    /// Returns true if a statement of this age is still worth waiting for.
    fn should_wait(&self, token: FencingToken, length: StatementLength, age: Duration) -> bool {
        let state = self.state.lock();
        let is_held = state.lease.fencing_token().is_some_and(|held| held.term == token.term) && !state.is_stopped;
        let is_long = length == StatementLength::Long && now() < state.lease.ends_at();
        is_held && age < Duration::from_millis(if is_long { STATEMENT_MS_MAX } else { RESPONSE_TIMEOUT_MS })
    }

    fn count_failure(&self, failure: &Failure) {
        if !failure.is_deposed() {
            self.errors.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Converts a failure. If this broker has lost its lease, that is reported instead.
    fn store_error(&self, failure: Failure) -> StoreError {
        self.fencing_token().err().unwrap_or_else(|| failure.into())
    }

    /// Changes the state, publishes the result, and wakes the threads that wait for a change.
    fn update<T>(&self, change: impl FnOnce(&mut CellState) -> T) -> T {
        let mut state = self.state.lock();
        let result = change(&mut state);
        self.publish(&mut state);
        self.changed.notify_all();
        result
    }

    /// Updates the view, the role and `answers_until` to match the lease.
    fn publish(&self, state: &mut CellState) {
        let term = state.lease.fencing_token().map(|token| token.term);
        state.view.take_if(|view| Some(view.token.term) != term);
        if state.view.is_none() {
            self.lag.set(false, false);
        }
        if term.is_none() {
            state.active.take_if(|active| *active == self.broker);
        } else if state.active.as_ref() != Some(&self.broker) {
            state.active = Some(self.broker.clone());
        }

        let role = match state.lease.answering_term() {
            Some(term) if term == state.served_term => Role::Active { term },
            _ => Role::Standby,
        };
        if *self.role.borrow() != role {
            // The lease of one term must never be mistaken for the lease of another.
            self.answers_until.store(0, Ordering::SeqCst);
            self.role.send_replace(role);
            if let Role::Active { term } = role {
                state.takeovers += 1;
                tracing::info!(term, "cell: this broker is active");
            } else {
                tracing::info!("cell: this broker stands by");
            }
        }
        if role != Role::Standby {
            self.answers_until.store(state.lease.ends_at().0, Ordering::SeqCst);
        }
    }
}

/// Returns the time since the machine's start. Unlike [`Instant`], it includes the time in which the machine was
/// suspended.
fn now() -> Time {
    #[cfg(target_os = "linux")]
    let clock = rustix::time::ClockId::Boottime;
    #[cfg(not(target_os = "linux"))]
    let clock = rustix::time::ClockId::Monotonic;
    let time = rustix::time::clock_gettime(clock);
    let fraction_us = u64::try_from(time.tv_nsec / 1000).unwrap_or(0);
    Time(time.tv_sec.cast_unsigned() * MICROSECONDS_PER_SECOND + fraction_us)
}

/// Returns a row of the log: the sum of number and checksum as `u64`, and the [edits](crate::edit).
fn encode_entry(number: u64, edits: &Edits) -> Vec<u8> {
    let mut entry = Vec::with_capacity(ENTRY_CHECKSUM_BYTES + edit::encoded_bytes(edits));
    entry.extend_from_slice(&[0; ENTRY_CHECKSUM_BYTES]);
    edit::encode(edits, &mut entry);
    let (checksum, encoded) = entry.split_at_mut(ENTRY_CHECKSUM_BYTES);
    checksum.copy_from_slice(&edit::checksum(encoded).wrapping_add(number).to_be_bytes());
    entry
}

fn decode_entry(number: u64, mut entry: Bytes) -> Option<Edits> {
    let checksum = entry.try_get_u64().ok()?;
    if checksum == edit::checksum(&entry).wrapping_add(number) { edit::decode(entry) } else { None }
}

fn damaged_log() -> StoreError {
    StoreError::Corrupted("the table glocal_log is damaged or incomplete; restore the database".to_owned())
}

#[cfg(test)]
mod tests {
    use glocal_stream::store::{KeyRange, Row};

    use super::*;
    use crate::edit::Edit;

    #[test]
    fn no_changed_shortened_or_moved_entry_is_replayed() {
        let written = vec![Row { key: KeyRange::ALL.start, value: "value".into() }];
        let edits = vec![(1, Edit { deleted: vec![KeyRange::ALL], written })];
        let entry = Bytes::from(encode_entry(5, &edits));
        assert_eq!(decode_entry(5, entry.clone()), Some(edits));
        assert_eq!(decode_entry(6, entry.clone()), None);
        for position in 0..entry.len() {
            let mut changed = entry.to_vec();
            changed[position] ^= 1;
            assert_eq!(decode_entry(5, changed.into()), None);
            assert_eq!(decode_entry(5, entry.slice(..position)), None);
        }
    }
}
