//! Lets a command wait while its broker or the tenant's stream store (*home*) is unreachable. It tells the user once
//! about each change.

use std::cell::Cell;
use std::time::Duration;

use glocal_client::StreamError;

use super::{Home, NO_HOME, NO_SITE};
use crate::shared::terminal::output::complain;

/// Pause before a request that found no home is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// State of a command that waits for the end of an outage.
#[derive(Default)]
pub(super) struct Outage {
    /// Cause that the user was last told; `None` while the home answers.
    cause: Cell<Option<Cause>>,
    has_answered: Cell<bool>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Cause {
    OwnBroker,
    Home,
}

impl Outage {
    /// Pauses and returns true if the error may pass.
    pub(super) async fn outlasts(&self, home: &Home, error: &StreamError) -> bool {
        if !error.is_outage() || home.client.is_closed() {
            return false;
        }
        self.note(home);
        tokio::time::sleep(RETRY_PAUSE).await;
        true
    }

    /// Records a failed request, and tells the user if its cause is new.
    pub(super) fn note(&self, home: &Home) {
        let cause = if home.client.is_connected() { Cause::Home } else { Cause::OwnBroker };
        if self.cause.replace(Some(cause)) != Some(cause) {
            self.announce(home, cause);
        }
    }

    /// Records an answer of the home.
    pub(super) fn end(&self, home: &Home) {
        self.has_answered.set(true);
        if self.cause.take().is_some() {
            complain("note", &format!("{} answers again", home.store()));
        }
    }

    fn announce(&self, home: &Home, cause: Cause) {
        let client = &home.client;
        if cause == Cause::OwnBroker {
            complain("note", &format!("the connection to the broker {} is lost; reconnecting", client.whoami().node));
            return;
        }
        complain("note", &format!("{}; waiting for it", home.silence()));
        if let Some(cut) = client.take_cut_of_last_request() {
            complain("note", &cut.cause());
        } else if !self.has_answered.get() {
            // A broker before 0.6.0 gives the same answer for a tenant without a home as for one whose home is down.
            complain("hint", if home.site().is_some() { NO_SITE } else { NO_HOME });
        }
    }
}
