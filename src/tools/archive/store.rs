//! Access to the store of an export or an import, and the callbacks that the calling application provides.

use std::pin::Pin;
use std::time::Duration;

use glocal_client::{Client, StreamError, Streams};
use serde_json::Value;

use crate::error::{ArchiveError, Result};

/// Callbacks of the application that runs an export or an import.
pub trait Host {
    /// Returns true, after a pause, if the request should be retried after this error.
    fn outlasts<'h>(&'h self, error: &'h StreamError) -> Pin<Box<dyn Future<Output = bool> + 'h>>;

    /// Records that the store has responded.
    fn note_answer(&self);

    /// Shows a line of this `kind`: `note` or `warning`.
    fn tell(&self, kind: &str, line: &str);

    /// Shows the progress of a stream.
    fn progress(&self, stream: &str, done: u64, total: u64);
}

/// The home of a tenant, or one of its sites.
pub struct Store<'s> {
    /// The connection.
    pub client: &'s Client,
    /// Access to the store.
    pub streams: &'s Streams,
    /// Timeout for a response.
    pub timeout: Duration,
    /// Callbacks of the calling application.
    pub host: &'s dyn Host,
}

impl Store<'_> {
    /// Sends a request, and retries it for as long as the host chooses to wait out an outage. An error names `about`,
    /// the stream or object of the request.
    pub(crate) async fn with_retries<T, F>(&self, about: &str, request: impl Fn() -> F) -> Result<T>
    where
        F: Future<Output = std::result::Result<T, StreamError>>,
    {
        loop {
            match request().await {
                Ok(answer) => {
                    self.host.note_answer();
                    return Ok(answer);
                }
                Err(error) if self.host.outlasts(&error).await => {}
                Err(error) => return Err(ArchiveError::Store { about: about.to_owned(), source: Box::new(error) }),
            }
        }
    }

    /// Sends a request of the JetStream API.
    pub(crate) async fn api_request(&self, about: &str, request: &str, body: Value) -> Result<Value> {
        self.with_retries(about, || self.streams.api(request, body.clone())).await
    }

    pub(crate) fn note(&self, line: &str) {
        self.host.tell("note", line);
    }

    pub(crate) fn warn(&self, line: &str) {
        self.host.tell("warning", line);
    }
}
