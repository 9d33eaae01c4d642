//! Counts a tenant's outgoing bytes that are not sent yet, for backpressure.
//!
//! A republished message or an advisory is cheap for the keeper, but can go to thousands of subscribers. It is counted
//! from the step that creates it, rather than from its commit. Each message that is sent therefore frees capacity for
//! one more step, and a throttled tenant still makes steady progress.

use glocal_core::limits::HOME_MESSAGE_OVERHEAD_BYTES;

use crate::keeper::{Answer, Target};

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Unsent {
    /// Bytes of the published messages that wait for a commit.
    awaiting_commit: u64,
    /// Bytes of the messages that the home's caller has not sent yet.
    at_caller: u64,
}

impl Unsent {
    pub(super) const fn bytes(self) -> u64 {
        self.awaiting_commit + self.at_caller
    }

    /// Counts the messages that a step has produced.
    pub(super) fn add(&mut self, answers: &[Answer]) {
        self.awaiting_commit += published_bytes(answers);
    }

    /// Subtracts messages that are passed to the caller.
    pub(super) fn remove(&mut self, answers: &[Answer]) {
        if self.awaiting_commit > 0 {
            self.awaiting_commit = self.awaiting_commit.saturating_sub(published_bytes(answers));
        }
    }

    /// Resets the count after the keeper has discarded its pending messages.
    pub(super) const fn clear_awaiting_commit(&mut self) {
        self.awaiting_commit = 0;
    }

    /// Updates the caller's count. Returns true if it has decreased.
    pub(super) const fn set_at_caller(&mut self, bytes: u64) -> bool {
        std::mem::replace(&mut self.at_caller, bytes) > bytes
    }
}

fn published_bytes(answers: &[Answer]) -> u64 {
    let published =
        answers.iter().filter(|answer| matches!(answer.target, Target::Subject(_) | Target::Republished(_)));
    published.map(|answer| (answer.headers.len() + answer.payload.len() + HOME_MESSAGE_OVERHEAD_BYTES) as u64).sum()
}
