//! Retries calls to the *controller*, the broker that enrols machines and renews certificates, and adds advice to their
//! errors.

use glocal_client::dial::DialError;
use glocal_enroll::{EnrollError, retry};

use crate::shared::terminal::failure::with_hint;
use crate::shared::terminal::output::complain;

/// Retries a call while the controller is unreachable, and prints the reason.
pub(crate) async fn patiently<T, F: Future<Output = Result<T, EnrollError>>>(
    call: impl Fn() -> F,
) -> anyhow::Result<T> {
    retry::patiently(call, print_reason).await.map_err(advised)
}

/// Retries a call while the controller responds that it is not ready. Fails at once if the controller is unreachable.
pub(crate) async fn when_ready<T, F: Future<Output = Result<T, EnrollError>>>(
    call: impl Fn() -> F,
) -> anyhow::Result<T> {
    retry::when_ready(call, print_reason).await.map_err(advised)
}

/// Prints the reason for a retry.
pub(crate) fn print_reason(reason: &str) {
    complain("note", reason);
}

/// Adds a hint to the error of a call to the controller.
pub(crate) fn advised(error: EnrollError) -> anyhow::Error {
    let hint = match &error {
        _ if error.obstacle().is_some_and(DialError::is_of_proxy) => {
            "a join takes --proxy http://USER@HOST:PORT with --proxy-password-file FILE, or --proxy none; other \
             commands use the proxy in 'glocal context show'. A site's enrolment proxy allows only the hub, and \
             allows a new hub address only after the site has reached it"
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
            "another server or fabric may be at this address, or a proxy that terminates TLS; a token from before a \
             rekey fails like this, too"
        }
        _ => return error.into(),
    };
    with_hint(error.into(), hint)
}
