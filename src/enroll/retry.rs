//! Repeats the calls of a command to a controller that is out of reach, or not ready. `tell` gets each new reason for a
//! wait.

use std::time::{Duration, Instant};

use glocal_client::dial::DialError;

use crate::EnrollError;

/// Time for which a controller may be out of reach.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The same for one that answers, but is not ready. It waits up to a minute after its start.
const NOT_READY_TIMEOUT: Duration = Duration::from_secs(90);
const PAUSE: Duration = Duration::from_millis(500);

/// Repeats a call while the controller is out of reach.
pub fn patiently<T, F: Future<Output = Result<T, EnrollError>>>(
    call: impl Fn() -> F,
    tell: fn(&str),
) -> impl Future<Output = Result<T, EnrollError>> {
    repeat(call, TIMEOUT, tell)
}

/// Repeats a call while the controller answers that it is not ready. One that is out of reach is an error at once.
pub fn when_ready<T, F: Future<Output = Result<T, EnrollError>>>(
    call: impl Fn() -> F,
    tell: fn(&str),
) -> impl Future<Output = Result<T, EnrollError>> {
    repeat(call, Duration::ZERO, tell)
}

async fn repeat<T, F: Future<Output = Result<T, EnrollError>>>(
    call: impl Fn() -> F,
    out_of_reach: Duration,
    tell: fn(&str),
) -> Result<T, EnrollError> {
    let began = Instant::now();
    let mut told = String::new();
    loop {
        let error = match call().await {
            Ok(value) => return Ok(value),
            Err(error) => error,
        };
        let patience = if matches!(error, EnrollError::NotReady(_)) { NOT_READY_TIMEOUT } else { out_of_reach };
        let is_permanent = !error.is_transient() || error.obstacle().is_some_and(DialError::is_lasting);
        if is_permanent || began.elapsed() > patience {
            return Err(error);
        }
        if told != error.to_string() {
            told = error.to_string();
            tell(&format!("{told}; trying for {} s", patience.as_secs()));
        }
        tokio::time::sleep(PAUSE).await;
    }
}
