//! Retries a command's calls to a controller that is unreachable or not ready. The callback `on_retry` receives each
//! new reason for a retry.

use std::time::{Duration, Instant};

use glocal_client::dial::DialError;

use crate::EnrollError;

/// Time for which calls to an unreachable controller are retried.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Time for which calls are retried while the controller is not ready. That can take up to a minute after its start.
const NOT_READY_TIMEOUT: Duration = Duration::from_secs(90);
/// Pause between two attempts.
const PAUSE: Duration = Duration::from_millis(500);

/// Retries a call while the controller is unreachable or not ready.
pub fn patiently<T, F: Future<Output = Result<T, EnrollError>>>(
    call: impl Fn() -> F,
    on_retry: fn(&str),
) -> impl Future<Output = Result<T, EnrollError>> {
    retry(call, UNREACHABLE_TIMEOUT, on_retry)
}

/// Retries a call while the controller responds that it is not ready. Fails at once if the controller is unreachable.
pub fn when_ready<T, F: Future<Output = Result<T, EnrollError>>>(
    call: impl Fn() -> F,
    on_retry: fn(&str),
) -> impl Future<Output = Result<T, EnrollError>> {
    retry(call, Duration::ZERO, on_retry)
}

async fn retry<T, F: Future<Output = Result<T, EnrollError>>>(
    call: impl Fn() -> F,
    unreachable_timeout: Duration,
    on_retry: fn(&str),
) -> Result<T, EnrollError> {
    let began = Instant::now();
    let mut last_reason = String::new();
    loop {
        let error = match call().await {
            Ok(value) => return Ok(value),
            Err(error) => error,
        };
        let timeout = if matches!(error, EnrollError::NotReady(_)) { NOT_READY_TIMEOUT } else { unreachable_timeout };
        let is_permanent = !error.is_transient() || error.obstacle().is_some_and(DialError::is_lasting);
        if is_permanent || began.elapsed() > timeout {
            return Err(error);
        }

        if last_reason != error.to_string() {
            last_reason = error.to_string();
            on_retry(&format!("{last_reason}; trying for {} s", timeout.as_secs()));
        }
        tokio::time::sleep(PAUSE).await;
    }
}
