//! Rate limits for protocols in which one request becomes many messages, such as an object over HTTP.
//!
//! The first message of a request never waits: it is granted or refused at once, and so is the whole request. The later
//! messages of an admitted request wait for their tokens. So a client learns of a refusal before anything has happened,
//! and a request that is larger than a burst still succeeds.

use parking_lot::Mutex;

use super::OverLimit;

/// Decision about the current request of a session. The protocol and the session's rate limiter share it.
#[derive(Debug, Default)]
pub struct Admission(Mutex<State>);

#[derive(Clone, Copy, Debug, Default)]
enum State {
    Undecided,
    #[default]
    Admitted,
    Refused(OverLimit),
}

impl Admission {
    /// Begins a request. The result for its first message applies to the whole request.
    pub fn begin(&self) {
        *self.0.lock() = State::Undecided;
    }

    /// Returns true if the next message is the first of its request.
    ///
    /// # Errors
    /// The refusal of the first message, which holds for all others.
    pub(super) fn is_undecided(&self) -> Result<bool, OverLimit> {
        match *self.0.lock() {
            State::Undecided => Ok(true),
            State::Admitted => Ok(false),
            State::Refused(over) => Err(over),
        }
    }

    /// Notes the result of the first message.
    pub(super) fn decide(&self, result: Result<(), OverLimit>) {
        *self.0.lock() = match result {
            Ok(()) => State::Admitted,
            Err(over) => State::Refused(over),
        };
    }
}
