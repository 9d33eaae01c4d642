//! Callbacks that the application provides to a forward: saved settings, hints for errors, and the output of events.

use std::error::Error;
use std::pin::Pin;

use glocal_client::{ConnectError, ConnectOptions, Denied, StreamError};
use serde_json::Value;

/// Callbacks of the application that runs a forward.
pub trait Host {
    /// Reads the saved settings of a connection (*context*). It is called again for each new connection.
    ///
    /// # Errors
    /// The context is missing or damaged.
    fn options(&self, context: &str) -> Result<ConnectOptions, Problem>;

    /// Renews the certificate of a context for as long as the runtime lasts.
    fn keep_renewed(&self, options: ConnectOptions);

    /// Explains why a context cannot connect. It may also start a repair, from which a later attempt benefits.
    fn after_refusal<'h>(
        &'h self,
        context: &'h str,
        options: &'h ConnectOptions,
        error: ConnectError,
    ) -> Pin<Box<dyn Future<Output = Problem> + 'h>>;

    /// Returns a hint for an error of the source's store.
    fn advice_on_store(&self, error: &StreamError) -> Option<&'static str>;

    /// Returns a hint for a refused publish under a grant.
    fn advice_on_grant(&self, subject: &str, denied: &Denied) -> Option<String>;

    /// Shows an event, either as `line` with a `kind` such as `warning`, or as JSON. Both forms can contain untrusted
    /// text from the receiver.
    fn tell(&self, kind: &str, line: &str, event: &Value);
}

/// Reason why a forward fails or waits, as a message for the user.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{cause}")]
pub struct Problem {
    /// The error message, followed by its causes.
    pub cause: String,
    /// Suggested next step for the user.
    pub hint: Option<String>,
    /// True if the options of the forward are wrong.
    pub is_usage: bool,
}

impl Problem {
    pub(crate) fn new(cause: impl Into<String>, hint: impl Into<String>) -> Self {
        Self { cause: cause.into(), hint: Some(hint.into()), is_usage: false }
    }

    pub(crate) fn usage(cause: impl Into<String>, hint: impl Into<String>) -> Self {
        Self { is_usage: true, ..Self::new(cause, hint) }
    }

    /// Returns a problem without a hint.
    pub(crate) fn plain(cause: impl Into<String>) -> Self {
        Self { cause: cause.into(), hint: None, is_usage: false }
    }

    /// Returns an error with its sources.
    pub(crate) fn of(error: &dyn Error) -> Self {
        let chain = std::iter::successors(Some(error), |error| (*error).source());
        Self::plain(chain.map(ToString::to_string).collect::<Vec<_>>().join(": "))
    }
}
