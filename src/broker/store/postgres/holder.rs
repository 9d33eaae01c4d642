//! Runs the thread that acquires and renews the [lease](super::lease). Among the brokers that share a PostgreSQL
//! database, the holder of the lease is the active one. This module also reports the cell's state to operators.
//!
//! The thread has a dedicated connection, so neither a long statement nor the loading of the store delays a renewal.

use std::fmt;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use glocal_core::time::Time;
use glocal_stream::store::Role;
use tokio_postgres::Row;
use tokio_postgres::types::Type;

use super::failure::{Failure, number};
use super::lease::{Claim, FencingToken, Step};
use super::pool::{Parameters, Pool, RetryPolicy};
use super::setup::{OwnerRow, READ_OWNER, cell_keys};
use super::statement::Call;
use super::vacuum::Group;
use super::{CellState, Postgres, now};
use crate::StoreError;
use crate::limits::{HANDOVER_MS_MAX, RELEASE_MS_MAX, RESPONSE_TIMEOUT_MS, TUPLE_BYTES};

const TAKE: Call = Call { function: "glocal_take", columns: "term, number" };
const RENEW: Call = Call::to("glocal_renew");
const RELEASE: Call = Call::to("glocal_release");

/// State of a cell, as one broker knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CellStatus {
    /// Role of this broker.
    pub role: Role,
    /// Broker that the database names as active.
    pub active: Option<String>,
    /// True if this broker is active and its lease holds.
    pub may_answer: bool,
    /// True if no tenant names this broker as its home.
    pub is_spare: bool,
    /// Number of times that this broker has become active.
    pub takeovers: u64,
    /// Number of calls of the database that have failed.
    pub errors: u64,
    /// Reason why this broker cannot serve the streams, or could not take them over.
    pub problem: Option<String>,
}

/// Describes the role, without the problem.
impl fmt::Display for CellStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.role, &self.active) {
            (Role::Active { .. }, _) if self.may_answer => write!(f, "active"),
            (Role::Active { .. }, _) => write!(f, "not answering, and no successor is known"),
            _ if self.is_spare => write!(f, "standby, and no tenant names this broker as its home"),
            (_, Some(active)) => write!(f, "standby, {active} is active"),
            (_, None) => write!(f, "standby, no active broker is known"),
        }
    }
}

impl Postgres {
    pub(crate) fn status(&self) -> CellStatus {
        let state = self.state.lock();
        let role = *self.role.borrow();
        let may_answer = self.may_answer();
        let has_expired = role != Role::Standby && !may_answer;
        let expiry_problem = if has_expired {
            Some("the lease is over, because the database is slow or does not answer".to_owned())
        } else {
            None
        };
        CellStatus {
            role,
            active: state.active.clone(),
            may_answer,
            is_spare: state.lease.is_spare(),
            takeovers: state.takeovers,
            errors: self.errors.load(Ordering::Relaxed),
            problem: state.problem.clone().or_else(|| state.load_problem.clone()).or(expiry_problem),
        }
    }

    /// Waits after [`Self::leave`] until another broker has taken over. Returns its name.
    pub(crate) fn await_successor(&self) -> Result<String, StoreError> {
        let deadline = Instant::now() + Duration::from_millis(HANDOVER_MS_MAX);
        let mut state = self.state.lock();
        loop {
            if state.lease.fencing_token().is_some() {
                let reason = "no standby took over, so this broker is active again; see 'glocal status' of the others";
                return Err(StoreError::Command(reason.to_owned()));
            }
            if let Some(successor) = &state.active {
                return Ok(successor.clone());
            }
            if self.changed.wait_until(&mut state, deadline).timed_out() {
                let cause = state.problem.as_deref().unwrap_or("see 'glocal status' of the others");
                return Err(StoreError::Command(format!(
                    "this broker stands by, but no other has taken over; {cause}"
                )));
            }
        }
    }

    /// Stops serving clients, and offers the store to the other brokers.
    pub(crate) fn leave(&self) {
        self.update(|state| state.lease.leave());
    }

    pub(crate) fn set_spare(&self, is_spare: bool) {
        self.update(|state| state.lease.set_spare(is_spare));
    }

    /// Gives up the lease permanently, and waits briefly until the database has recorded the release.
    pub(crate) fn retire(&self) {
        self.update(|state| state.lease.retire());
        let limit = Duration::from_millis(RELEASE_MS_MAX);
        self.changed.wait_while_for(&mut self.state.lock(), |state| state.lease.is_leaving(), limit);
    }

    /// Stops [`Self::hold`], and abandons all statements.
    pub(crate) fn stop(&self) {
        self.update(|state| state.is_stopped = true);
    }

    /// Polls the owner row, and acquires and renews the lease, until [`Self::stop`]. `on_taken` must cause another
    /// thread to open the store.
    pub(crate) fn hold(&self, on_taken: impl Fn()) {
        let pool = self.pool.sibling();
        while let Some(step) = self.next_step() {
            let result = match step {
                Step::Wait(_) => continue,
                Step::Look => self.poll_owner(&pool),
                Step::Take(claim) => self.take_lease(&pool, claim).map(|()| on_taken()),
                Step::Renew(token) => self.renew(&pool, token),
                Step::Release(term) => self.release(&pool, term),
            };
            if let Err(error) = result {
                self.update(|state| {
                    state.lease.on_failure(now());
                    // Without the database, a standby cannot know which broker is active.
                    state.active = None;
                    state.set_problem(Some(&error));
                });
            }
        }
    }

    /// Waits until a statement is due. Returns `None` after the stop.
    fn next_step(&self) -> Option<Step> {
        let mut state = self.state.lock();
        while !state.is_stopped {
            let now = now();
            let step = state.lease.step(now);
            let Step::Wait(Time(until)) = step else { return Some(step) };
            self.changed.wait_for(&mut state, Duration::from_micros(until.saturating_sub(now.0)));
        }
        None
    }

    /// Runs a statement of the lease, without retries.
    fn call_once(&self, pool: &Pool, call: Call, values: &Parameters<'_>) -> Result<Vec<Row>, Failure> {
        let waits = |age| age < Duration::from_millis(RESPONSE_TIMEOUT_MS) && !self.state.lock().is_stopped;
        let result = pool.call(call, values, &RetryPolicy { retry_for: Duration::ZERO, should_wait: &waits });
        result.inspect_err(|failure| self.count_failure(failure))
    }

    /// Reads the owner row. A broker that lacks the cell's master key must not take over.
    fn poll_owner(&self, pool: &Pool) -> Result<(), StoreError> {
        let row = OwnerRow::parse(&self.call_once(pool, READ_OWNER, &[])?)?;
        let obstacle = cell_keys(&self.key_file, &row.master_id).err();
        self.update(|state| {
            state.lease.on_seen(row.owner, obstacle.is_none(), now());
            // If the row names this broker, it refers to an earlier process or term, which serves no clients.
            state.active = row.broker.filter(|broker| *broker != self.broker);
            if state.active.is_some() {
                state.load_problem = None;
            }
            // A refused takeover stays a problem until it succeeds, or until it is not due any more.
            if !matches!(state.lease.step(now()), Step::Take(_)) {
                state.set_problem(obstacle.as_ref());
            }
        });
        Ok(())
    }

    fn take_lease(&self, pool: &Pool, claim: Claim) -> Result<(), StoreError> {
        let [term, beat, term_min] = [claim.seen.term, claim.seen.beat, claim.term_min].map(u64::cast_signed);
        let values: &Parameters<'_> = &[
            (&term, Type::INT8),
            (&beat, Type::INT8),
            (&term_min, Type::INT8),
            (&self.broker, Type::TEXT),
            (&claim.is_spare, Type::BOOL),
        ];
        let sent = now();
        let rows = self.call_once(pool, TAKE, values)?;
        let taken = match rows.first() {
            Some(row) => Some(FencingToken { term: number(row, 0)?, number: number(row, 1)? }),
            None => None,
        };
        self.update(|state| {
            state.lease.on_taken(claim, taken, sent);
            state.set_problem(None);
        });
        Ok(())
    }

    fn renew(&self, pool: &Pool, token: FencingToken) -> Result<(), StoreError> {
        let [term, number] = [token.term, token.number].map(u64::cast_signed);
        let sent = now();
        match self.call_once(pool, RENEW, &[(&term, Type::INT8), (&number, Type::INT8)]) {
            Ok(_) => self.update(|state| {
                state.confirm(token, sent);
                self.note_written(state, Group::Log, TUPLE_BYTES);
            }),
            Err(failure) if failure.is_deposed() => self.update(|state| state.depose(token.term)),
            Err(failure) => return Err(failure.into()),
        }
        Ok(())
    }

    fn release(&self, pool: &Pool, term: u64) -> Result<(), StoreError> {
        let result = self.call_once(pool, RELEASE, &[(&term.cast_signed(), Type::INT8)]);
        self.update(|state| state.lease.on_released());
        match result {
            Err(failure) if !failure.is_deposed() => Err(failure.into()),
            _ => Ok(()),
        }
    }
}

impl CellState {
    pub(super) fn confirm(&mut self, token: FencingToken, sent: Time) {
        self.lease.on_written(token, sent);
        self.set_problem(None);
    }

    pub(super) fn depose(&mut self, term: u64) {
        if self.lease.fencing_token().is_some_and(|token| token.term == term) {
            tracing::warn!(term, "cell: another broker has taken over, or the database has lost commits");
        }
        self.lease.on_deposed(term);
    }

    /// Stores the current problem, and logs it if it has changed.
    fn set_problem(&mut self, problem: Option<&StoreError>) {
        let problem = problem.map(StoreError::report);
        if problem == self.problem {
            return;
        }
        match &problem {
            Some(text) => tracing::warn!("cell: {text}"),
            None => tracing::info!("cell: the database is usable"),
        }
        self.problem = problem;
    }
}
