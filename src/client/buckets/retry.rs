//! Time limit for retrying one step of a long bucket operation while the client's broker, or the broker that stores the
//! bucket, is unavailable.

use std::time::Duration;

use tokio::time::Instant;

use super::BucketError;
use crate::Client;
use crate::error::{RequestError, StreamError};
use crate::limits::{BUCKET_OUTAGE_MS_MAX, BUCKET_RETRY_MS};
use crate::streams::Streams;

/// Time for which one step of a long operation is retried. The time starts at the step's first failure.
pub(super) struct RetryBudget {
    client: Client,
    ends_at: Option<Instant>,
}

impl RetryBudget {
    pub(super) fn of(streams: &Streams) -> Self {
        Self { client: streams.client.clone(), ends_at: None }
    }

    /// Pauses if the error may be transient and there is time left. Otherwise returns the error.
    pub(super) async fn pause_before_retry(&mut self, error: BucketError) -> Result<(), BucketError> {
        if !error.is_transient() || self.check().is_err() {
            return Err(error);
        }
        tokio::time::sleep(Duration::from_millis(BUCKET_RETRY_MS)).await;
        Ok(())
    }

    /// Fails if the budget is spent, or if the client is closed. The first call starts the budget.
    pub(super) fn check(&mut self) -> Result<(), StreamError> {
        let now = Instant::now();
        let ends_at = *self.ends_at.get_or_insert(now + Duration::from_millis(BUCKET_OUTAGE_MS_MAX));
        if self.client.is_closed() {
            return Err(RequestError::Disconnected.into());
        }
        if now >= ends_at { Err(RequestError::Timeout.into()) } else { Ok(()) }
    }
}
