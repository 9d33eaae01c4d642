//! Lets a command wait while its broker or the tenant's stream store (*home*) is unreachable. Each change of the state
//! is reported to the user once.

use std::cell::Cell;
use std::time::Duration;

use glocal_client::StreamError;

use super::{Home, NO_HOME, NO_SITE};
use crate::shared::terminal::output::complain;

/// Pause before a request is retried during an outage.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// State of a command that waits for the end of an outage.
#[derive(Default)]
pub(super) struct Outage {
    /// Cause that was last reported to the user; `None` while the home responds.
    cause: Cell<Option<Cause>>,
    has_responded: Cell<bool>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Cause {
    OwnBroker,
    Home,
}

impl Outage {
    /// Pauses before a retry and returns true if the error is an outage and the client is still open.
    pub(super) async fn outlasts(&self, home: &Home, error: &StreamError) -> bool {
        if !error.is_outage() || home.client.is_closed() {
            return false;
        }
        self.note(home);
        tokio::time::sleep(RETRY_PAUSE).await;
        true
    }

    /// Records a failed request, and reports its cause to the user if the cause has changed.
    pub(super) fn note(&self, home: &Home) {
        let cause = if home.client.is_connected() { Cause::Home } else { Cause::OwnBroker };
        if self.cause.replace(Some(cause)) != Some(cause) {
            self.announce(home, cause);
        }
    }

    /// Records a response from the home, and reports the end of the outage if there was one.
    pub(super) fn end(&self, home: &Home) {
        self.has_responded.set(true);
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
        complain("note", &format!("{}; waiting for it", home.no_response_text()));
        if let Some(partition) = client.take_cut_of_last_request() {
            complain("note", &partition.cause());
        } else if !self.has_responded.get() {
            complain("hint", if home.site().is_some() { NO_SITE } else { NO_HOME });
        }
    }
}
