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
    inside: u64,
    /// Bytes of the messages that the home's caller has not sent yet.
    outside: u64,
}

impl Unsent {
    pub(super) const fn bytes(self) -> u64 {
        self.inside + self.outside
    }

    /// Counts the messages that a step has produced.
    pub(super) fn add(&mut self, answers: &[Answer]) {
        self.inside += published_bytes(answers);
    }

    /// Subtracts messages that are passed to the caller.
    pub(super) fn remove(&mut self, answers: &[Answer]) {
        if self.inside > 0 {
            self.inside = self.inside.saturating_sub(published_bytes(answers));
        }
    }

    /// Resets the count after the keeper has discarded its pending messages.
    pub(super) const fn forget(&mut self) {
        self.inside = 0;
    }

    /// Updates the caller's count. Returns true if it has decreased.
    pub(super) const fn set_outside(&mut self, bytes: u64) -> bool {
        std::mem::replace(&mut self.outside, bytes) > bytes
    }
}

fn published_bytes(answers: &[Answer]) -> u64 {
    let published =
        answers.iter().filter(|answer| matches!(answer.target, Target::Subject(_) | Target::Republished(_)));
    published.map(|answer| (answer.headers.len() + answer.payload.len() + HOME_MESSAGE_OVERHEAD_BYTES) as u64).sum()
}
