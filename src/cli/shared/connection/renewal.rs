//! Renews a command's client certificate before the command connects, if the renewal is due.

use std::time::Duration;

use glocal_client::{ConnectOptions, PemSource};
use glocal_enroll::{Chain, Renewal, check_writable, renew_if_due, renew_if_needed, request_renewal};
use glocal_fabric::apply::now;
use glocal_fabric::inspect::date;

use super::retry::when_ready;
use super::{forms, spare};
use crate::shared::terminal::output::complain;

/// Maximum time that a renewal may delay a command while the certificate is still valid. A call takes four round trips,
/// which is 2.4 s by satellite, and a lost packet adds a second or two.
pub(crate) const RENEWAL_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum time for renewing an expired certificate. A controller may need up to a minute after its start to be ready.
const EXPIRED_RENEWAL_TIMEOUT: Duration = Duration::from_secs(70);

/// Like [`before_use`], but also handles an expired certificate in a read-only file. The returned options then hold the
/// renewed certificate in memory.
pub(crate) async fn with_valid_certificate(mut options: ConnectOptions) -> ConnectOptions {
    let has_expired = Chain::of(&options).is_ok_and(|chain| now() > chain.ends() && chain.controller().is_some());
    let is_read_only = has_expired && spare::file_of(&options).is_some_and(|file| check_writable(file).is_err());
    if !is_read_only {
        before_use(&options).await;
        return options;
    }
    let renewed = when_ready(|| request_renewal(&options)).await;
    match (renewed, &mut options.identity) {
        (Ok(chain), Some(identity)) => {
            let file = &identity.certificate;
            let text = format!(
                "{file} has expired and is read-only, so its renewal lasts for this command only; set GLOCAL_CONFIG_DIR to a writable directory"
            );
            complain("warning", &text);
            identity.certificate = PemSource::Text(chain.to_pem());
        }
        (Ok(_), None) => {}
        (Err(error), _) => complain("warning", &format!("the certificate has expired, and was not renewed: {error}")),
    }
    options
}

/// Renews a command's certificate if it is due. A failure is only a warning, because the old certificate may still be
/// accepted.
pub(crate) async fn before_use(options: &ConnectOptions) {
    let Ok(chain) = Chain::of(options) else { return };
    let (timeout, verb) = if now() > chain.ends() {
        (EXPIRED_RENEWAL_TIMEOUT, "expired at")
    } else {
        (RENEWAL_TIMEOUT, "is valid until")
    };
    let failure = match tokio::time::timeout(timeout, when_ready(|| renew_if_due(options))).await {
        Ok(Ok(renewal)) => {
            let is_renewed = matches!(renewal, Renewal::Renewed(_));
            if is_renewed {
                forms::update_or_warn(options);
            }
            // A renewal keeps the controller's old address, so also check whether the controller has moved.
            if is_renewed || has_several_roots(options) {
                after_rekey(options).await;
            }
            return;
        }
        Ok(Err(error)) => error.to_string(),
        Err(_) => "the controller does not answer".to_owned(),
    };
    complain("warning", &format!("the certificate {verb} {}, and was not renewed: {failure}", date(chain.ends())));
}

/// Follows a rekey or a move of the controller, if there was one. Returns true if the certificate is new.
pub(crate) async fn after_rekey(options: &ConnectOptions) -> bool {
    match tokio::time::timeout(RENEWAL_TIMEOUT, when_ready(|| renew_if_needed(options))).await {
        Ok(Ok(Renewal::Renewed(_))) => {
            forms::update_or_warn(options);
            true
        }
        Ok(Err(error)) => {
            complain("warning", &format!("the certificate was not renewed: {error}"));
            false
        }
        Ok(Ok(_)) | Err(_) => false,
    }
}

/// Keeps a certificate renewed, and its PKCS #12 and DER files updated, until the future is dropped.
pub(crate) async fn keep_renewed(options: ConnectOptions) {
    tokio::join!(glocal_enroll::keep_renewed(options.clone()), forms::keep_updated(&options));
}

/// Returns true while a client trusts both the old and the new root of a rekey. The client must drop the old root soon
/// after the rekey has finished.
fn has_several_roots(options: &ConnectOptions) -> bool {
    /// Length of a chain outside a rekey: the leaf and its CA.
    const USUAL_CHAIN_LENGTH: usize = 2;

    let roots = options.root_certificates().unwrap_or_default();
    let has_cross_signed_ca = Chain::of(options).is_ok_and(|chain| chain.certificates().len() > USUAL_CHAIN_LENGTH);
    roots.len() > 1 && has_cross_signed_ca
}
