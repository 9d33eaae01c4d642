//! Counts a tenant's outgoing bytes that are not sent yet, for backpressure.
//!
//! A republished message or an advisory is cheap for the keeper, but can go to thousands of subscribers. It counts from
//! the step that makes it, and not only after its commit. So each message that leaves makes room for one step, and a
//! tenant that waits still makes steady progress.

use glocal_core::limits::HOME_MESSAGE_OVERHEAD_BYTES;

use crate::keeper::{Answer, Target};

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Unsent {
    /// Messages for all subscribers that wait for a commit, in bytes.
    inside: u64,
    /// Messages that wait at the caller, in bytes.
    outside: u64,
}

impl Unsent {
    pub(super) const fn bytes(self) -> u64 {
        self.inside + self.outside
    }

    /// Counts the answers of a step.
    pub(super) fn add(&mut self, answers: &[Answer]) {
        self.inside += published_bytes(answers);
    }

    /// Notes that answers go to the caller.
    pub(super) fn remove(&mut self, answers: &[Answer]) {
        if self.inside > 0 {
            self.inside = self.inside.saturating_sub(published_bytes(answers));
        }
    }

    /// Notes that the keeper has forgotten its answers.
    pub(super) const fn forget(&mut self) {
        self.inside = 0;
    }

    /// Takes the caller's count. Returns true if it has fallen.
    pub(super) const fn set_outside(&mut self, bytes: u64) -> bool {
        std::mem::replace(&mut self.outside, bytes) > bytes
    }
}

fn published_bytes(answers: &[Answer]) -> u64 {
    let published =
        answers.iter().filter(|answer| matches!(answer.target, Target::Subject(_) | Target::Republished(_)));
    published.map(|answer| (answer.headers.len() + answer.payload.len() + HOME_MESSAGE_OVERHEAD_BYTES) as u64).sum()
}
