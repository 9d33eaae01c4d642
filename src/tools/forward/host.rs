//! The needs of a forward from the program that runs it: saved settings, advice, and a place for events.

use std::error::Error;
use std::pin::Pin;

use glocal_client::{ConnectError, ConnectOptions, Denied, StreamError};
use serde_json::Value;

/// Services of the program that runs a forward.
pub trait Host {
    /// Reads the saved settings of a connection (*context*). Each new connection asks again.
    ///
    /// # Errors
    /// The context is missing or damaged.
    fn options(&self, context: &str) -> Result<ConnectOptions, Problem>;

    /// Renews the certificate of a context for as long as the runtime lasts.
    fn keep_renewed(&self, options: ConnectOptions);

    /// Explains why a context cannot connect. It may begin a repair, which a later attempt then finds.
    fn after_refusal<'h>(
        &'h self,
        context: &'h str,
        options: &'h ConnectOptions,
        error: ConnectError,
    ) -> Pin<Box<dyn Future<Output = Problem> + 'h>>;

    /// Returns the next step after an error of the source's store.
    fn advice_on_store(&self, error: &StreamError) -> Option<&'static str>;

    /// Returns the next step after the refusal of a publish under a grant.
    fn advice_on_grant(&self, subject: &str, denied: &Denied) -> Option<String>;

    /// Shows an event, either as its `line` of this `kind`, such as `warning`, or as JSON. Both can have text of the
    /// receiver.
    fn tell(&self, kind: &str, line: &str, event: &Value);
}

/// Reason why a forward ends or waits, in words for its user.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{cause}")]
pub struct Problem {
    /// The cause, with all that has led to it.
    pub cause: String,
    /// The next step.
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

    /// Returns a problem without a next step.
    pub(crate) fn plain(cause: impl Into<String>) -> Self {
        Self { cause: cause.into(), hint: None, is_usage: false }
    }

    /// Returns an error with its sources.
    pub(crate) fn of(error: &dyn Error) -> Self {
        let chain = std::iter::successors(Some(error), |error| (*error).source());
        Self::plain(chain.map(ToString::to_string).collect::<Vec<_>>().join(": "))
    }
}
