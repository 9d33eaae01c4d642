//! The store of an export or an import, and their needs from the program that runs them.

use std::pin::Pin;
use std::time::Duration;

use glocal_client::{Client, StreamError, Streams};
use serde_json::Value;

use crate::error::{ArchiveError, Result};

/// Services of the program that runs an export or an import.
pub trait Host {
    /// Pauses and returns true if a request is to be repeated after this error.
    fn outlasts<'h>(&'h self, error: &'h StreamError) -> Pin<Box<dyn Future<Output = bool> + 'h>>;

    /// Learns that the store has answered.
    fn note_answer(&self);

    /// Shows a line of this `kind`: `note` or `warning`.
    fn tell(&self, kind: &str, line: &str);

    /// Shows how far the work on a stream has come.
    fn progress(&self, stream: &str, done: u64, total: u64);
}

/// The home of a tenant, or one of its sites.
pub struct Store<'s> {
    /// The connection.
    pub client: &'s Client,
    /// Access to the store.
    pub streams: &'s Streams,
    /// Longest wait for an answer.
    pub timeout: Duration,
    /// The calling program.
    pub host: &'s dyn Host,
}

impl Store<'_> {
    /// Sends a request, again and again while the host waits for the end of an outage.
    pub(crate) async fn repeat<T, F>(&self, about: &str, request: impl Fn() -> F) -> Result<T>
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
    pub(crate) async fn ask(&self, about: &str, request: &str, body: Value) -> Result<Value> {
        self.repeat(about, || self.streams.api(request, body.clone())).await
    }

    pub(crate) fn note(&self, line: &str) {
        self.host.tell("note", line);
    }

    pub(crate) fn warn(&self, line: &str) {
        self.host.tell("warning", line);
    }
}
