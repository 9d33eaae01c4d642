//! Retries calls to the *controller*, the broker that enrols machines and renews certificates, and adds advice to their errors.

use std::time::{Duration, Instant};

use glocal_client::dial::DialError;
use glocal_enroll::EnrollError;

use super::failure::with_hint;
use super::output::complain;

/// Time for which a controller may be out of reach.
const PATIENCE: Duration = Duration::from_secs(60);
/// The same for one that answers, but is not ready. It waits up to a minute after its start.
const NOT_READY_PATIENCE: Duration = Duration::from_secs(90);
const PAUSE: Duration = Duration::from_millis(500);

/// Repeats a call while the controller is out of reach, and says so.
pub(super) async fn patiently<T, F: Future<Output = Result<T, EnrollError>>>(
    call: impl Fn() -> F,
) -> anyhow::Result<T> {
    repeat(call, PATIENCE).await
}

/// Repeats a call while the controller answers that it is not ready. One that is out of reach is an error at once.
pub(super) async fn when_ready<T, F: Future<Output = Result<T, EnrollError>>>(
    call: impl Fn() -> F,
) -> anyhow::Result<T> {
    repeat(call, Duration::ZERO).await
}

async fn repeat<T, F: Future<Output = Result<T, EnrollError>>>(
    call: impl Fn() -> F,
    out_of_reach: Duration,
) -> anyhow::Result<T> {
    let began = Instant::now();
    let mut told = String::new();
    loop {
        let error = match call().await {
            Ok(value) => return Ok(value),
            Err(error) => error,
        };
        let patience = if matches!(error, EnrollError::NotReady(_)) { NOT_READY_PATIENCE } else { out_of_reach };
        let is_permanent = !error.is_transient() || error.obstacle().is_some_and(DialError::is_lasting);
        if is_permanent || began.elapsed() > patience {
            return Err(advised(error));
        }
        if told != error.to_string() {
            told = error.to_string();
            complain("note", &format!("{told}; trying for {} s", patience.as_secs()));
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Adds the next step to an error of a call to the controller.
fn advised(error: EnrollError) -> anyhow::Error {
    let hint = match &error {
        _ if error.obstacle().is_some_and(DialError::is_of_proxy) => {
            "a join takes --proxy http://USER@HOST:PORT with --proxy-password-file FILE, or --proxy none; other commands use the \
             proxy in 'glocal context show'"
        }
        EnrollError::Unreachable { address, .. } if glocal_fabric::plan::loopback(address.host()).is_some() => {
            "check that the controller runs; with a loopback address, it must be on this machine"
        }
        EnrollError::Unreachable { .. } => {
            "check that the controller runs, that this is its address, and that a firewall lets TCP pass to this port; behind a \
             proxy, join with --proxy URL"
        }
        EnrollError::NoAnswer { .. } | EnrollError::NotReady(_) => "run the same command again",
        EnrollError::Untrusted { .. } => {
            "another server or fabric may be at this address, or a proxy that ends TLS; a token from before a rekey fails like this, too"
        }
        _ => return error.into(),
    };
    with_hint(error.into(), hint)
}
