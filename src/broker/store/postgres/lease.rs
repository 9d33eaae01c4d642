//! Elects the active broker among those that share a PostgreSQL database, by a lease that a standby takes over when it
//! has expired. This module has no I/O and no clock.
//!
//! Each write of the active broker increments the *beat* in the owner row. The broker may respond to clients for
//! [`LEASE_MS`] after it *sent* its last successful write. A standby takes over if it has seen the same beat for
//! [`TAKEOVER_MS`], and only if the row still has that beat. The standby first saw the beat after the write was sent,
//! so the lease has expired by then. The clocks need not agree, and their speeds may differ by a sixth.
//!
//! Writes need no lease, because the database refuses writes of an earlier term.
//!
//! A *spare* is a broker that no tenant names as its home. It takes an idle store only for the commands of operators,
//! and never responds to clients. So any other broker may take the store from it at once.

use glocal_core::time::Time;

use crate::limits::{LEASE_MS, POLL_INTERVAL_MS, RENEW_MS, TAKEOVER_MS};

/// Owner row, as a standby sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Owner {
    pub(crate) term: u64,
    /// Counter that each write of the active broker increments.
    pub(crate) beat: u64,
    /// True if the last active broker has released the lease.
    pub(crate) is_free: bool,
    pub(crate) is_spare: bool,
}

/// Term and commit number of the active broker. The database accepts a write only with both values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FencingToken {
    pub(crate) term: u64,
    /// Number of the next commit. If the database has a lower number, it has lost commits.
    pub(crate) number: u64,
}

/// Attempt to take over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Claim {
    pub(crate) seen: Owner,
    pub(crate) term_min: u64,
    pub(crate) is_spare: bool,
}

/// Next action that the broker must perform for its lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Wait(Time),
    /// Read the owner row.
    Look,
    /// Begin a term, if the row is unchanged.
    Take(Claim),
    Renew(FencingToken),
    /// End this term, and mark the row as free.
    Release(u64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LeaseState {
    /// Standby. Holds the last owner row that was read, and the time since which that row has been unchanged.
    Watching(Option<(Owner, Time)>),
    /// Standby that may take over this owner row, which has been unchanged since this time.
    Taking(Owner, Time),
    /// Owner, with the time at which it sent its last successful write.
    Holding(FencingToken, Time),
    /// Former owner that has yet to release this term.
    Leaving(u64),
}

/// State of one broker.
#[derive(Clone, Debug)]
pub(crate) struct Lease {
    state: LeaseState,
    /// Time before which no statement is sent.
    paused_until: Time,
    /// Highest term that this broker has seen. A database that was restored from a backup may have a lower term.
    highest_term: u64,
    /// Term of the free row that this broker has left. Other brokers get the first chance to take it.
    left_term: Option<u64>,
    is_spare: bool,
    is_retired: bool,
}

impl Lease {
    pub(crate) const fn new() -> Self {
        Self {
            state: LeaseState::Watching(None),
            paused_until: Time(0),
            highest_term: 0,
            left_term: None,
            is_spare: false,
            is_retired: false,
        }
    }

    /// Returns the token of this broker, if the broker believes that it holds the lease.
    pub(crate) const fn fencing_token(&self) -> Option<FencingToken> {
        if let LeaseState::Holding(token, _) = self.state { Some(token) } else { None }
    }

    /// Returns the time at which the lease expires, or time 0 if this broker does not hold it.
    pub(crate) fn ends_at(&self) -> Time {
        if let LeaseState::Holding(_, sent) = self.state { sent.plus_millis(LEASE_MS) } else { Time(0) }
    }

    /// Returns the term in which this broker may respond to clients until [`Self::ends_at`].
    pub(crate) fn answering_term(&self) -> Option<u64> {
        if self.is_spare {
            return None;
        }
        self.fencing_token().map(|token| token.term)
    }

    pub(crate) const fn is_spare(&self) -> bool {
        self.is_spare
    }

    pub(crate) const fn is_leaving(&self) -> bool {
        matches!(self.state, LeaseState::Leaving(_))
    }

    pub(crate) fn step(&self, now: Time) -> Step {
        match self.state {
            LeaseState::Leaving(term) => Step::Release(term),
            _ if now < self.paused_until => Step::Wait(self.paused_until),
            LeaseState::Watching(_) => Step::Look,
            LeaseState::Taking(seen, _) => {
                Step::Take(Claim { seen, term_min: self.highest_term + 1, is_spare: self.is_spare })
            }
            LeaseState::Holding(_, sent) if now < sent.plus_millis(RENEW_MS) => Step::Wait(sent.plus_millis(RENEW_MS)),
            LeaseState::Holding(token, _) => Step::Renew(token),
        }
    }

    /// Handles the result of [`Step::Look`]. `can_serve` is false if this broker could not serve the store.
    pub(crate) fn on_seen(&mut self, owner: Owner, can_serve: bool, now: Time) {
        let LeaseState::Watching(last) = self.state else { return };
        self.highest_term = self.highest_term.max(owner.term);
        let since = match last {
            Some((last_owner, since)) if last_owner == owner => since,
            _ => now,
        };
        // A row that another broker has released, or that a spare holds, can be taken without waiting.
        let is_offered = if owner.is_free { self.left_term != Some(owner.term) } else { owner.is_spare };
        let due_at = if is_offered && !self.is_spare { now } else { since.plus_millis(TAKEOVER_MS) };
        let may_take = can_serve && !self.is_retired;
        if may_take && due_at <= now {
            self.state = LeaseState::Taking(owner, since);
        } else {
            self.state = LeaseState::Watching(Some((owner, since)));
            let next_poll = now.plus_millis(POLL_INTERVAL_MS);
            self.paused_until = if may_take { next_poll.min(due_at) } else { next_poll };
        }
    }

    /// Handles the result of [`Step::Take`], which is `None` if the row had changed.
    pub(crate) fn on_taken(&mut self, claim: Claim, taken: Option<FencingToken>, sent: Time) {
        let Some(token) = taken else {
            self.state = LeaseState::Watching(None);
            return;
        };
        self.highest_term = self.highest_term.max(token.term);
        self.state = LeaseState::Holding(token, sent);
        if self.is_retired || claim.is_spare != self.is_spare {
            self.leave();
        }
    }

    /// Handles a successful renewal or commit. `token` has the number of the next commit.
    pub(crate) fn on_written(&mut self, token: FencingToken, sent: Time) {
        if let LeaseState::Holding(held, last_sent) = &mut self.state
            && held.term == token.term
        {
            // A renewal and a commit can overtake each other.
            held.number = held.number.max(token.number);
            *last_sent = sent.max(*last_sent);
        }
    }

    /// Handles the response that the database has another term, or has lost commits of this term.
    pub(crate) fn on_deposed(&mut self, term: u64) {
        if self.fencing_token().is_some_and(|token| token.term == term) {
            self.state = LeaseState::Watching(None);
        }
    }

    /// Handles the completion of [`Step::Release`]. If the release failed, the other brokers wait for the lease to
    /// expire.
    pub(crate) const fn on_released(&mut self) {
        self.state = LeaseState::Watching(None);
    }

    /// Handles the failure of any step except a release. The step may still have taken effect.
    pub(crate) fn on_failure(&mut self, now: Time) {
        self.paused_until = now.plus_millis(POLL_INTERVAL_MS);
        match self.state {
            // After an outage of the database, the active broker gets time to connect again.
            LeaseState::Watching(_) => self.state = LeaseState::Watching(None),
            LeaseState::Taking(owner, since) => self.state = LeaseState::Watching(Some((owner, since))),
            LeaseState::Holding(..) | LeaseState::Leaving(_) => {}
        }
    }

    /// Ends the lease at once, and offers the store to the other brokers.
    pub(crate) const fn leave(&mut self) {
        if let Some(FencingToken { term, .. }) = self.fencing_token() {
            self.state = LeaseState::Leaving(term);
            // The release ends the term, so the free row has the next one.
            self.left_term = Some(term + 1);
        }
    }

    /// Makes this broker a spare, or an ordinary broker. A change ends the term, because the owner row has the old
    /// value.
    pub(crate) const fn set_spare(&mut self, is_spare: bool) {
        if self.is_spare != is_spare {
            self.is_spare = is_spare;
            self.leave();
            self.left_term = None;
        }
    }

    /// Leaves, and never takes over again.
    pub(crate) const fn retire(&mut self) {
        self.is_retired = true;
        self.leave();
    }
}
