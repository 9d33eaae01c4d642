//! Renewal of a certificate. Key and names stay, so only one file changes.

use std::path::Path;
use std::time::Duration;

use glocal_client::{ConnectOptions, PemSource};
use glocal_core::limits::{EXPIRED_PAUSE_SECONDS_MAX, RENEWAL_PAUSE_SECONDS_MAX};
use glocal_core::time::UnixTime;

use crate::join::certify;
use crate::{Chain, Controller, EnrollError, est, file};

/// Interval at which a waiting task reads the clock. Timers do not run while a machine sleeps.
const LOOK: Duration = Duration::from_secs(1);

/// Result of [`renew_if_due`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Renewal {
    /// The certificate names no controller, or is not in a file.
    NotRenewable,
    /// The certificate is still young.
    NotDue(Chain),
    /// The file has this new certificate.
    Renewed(Chain),
}

/// Renews a client's certificate for as long as the future runs. Failed attempts are logged as warnings, and repeated.
/// Returns at once if the certificate names no controller, or is not in a file.
pub async fn keep_renewed(options: ConnectOptions) {
    let mut pause_s = 1;
    loop {
        let next = match renew_if_due(&options).await {
            Ok(Renewal::NotRenewable) => return,
            Ok(Renewal::NotDue(chain)) => {
                pause_s = 1;
                // Somebody may replace the file meanwhile.
                chain.due().min(in_seconds(RENEWAL_PAUSE_SECONDS_MAX))
            }
            // The pause also grows here, because a wrong clock makes every new certificate look due.
            Ok(Renewal::Renewed(_)) => in_seconds(pause_s),
            Err(error) => {
                tracing::warn!("the certificate was not renewed: {error}");
                in_seconds(pause_s)
            }
        };
        let is_valid = Chain::of(&options).is_ok_and(|chain| crate::now() <= chain.ends());
        pause_s = (pause_s * 2).min(if is_valid { RENEWAL_PAUSE_SECONDS_MAX } else { EXPIRED_PAUSE_SECONDS_MAX });
        sleep_until(next).await;
    }
}

fn in_seconds(seconds: i64) -> UnixTime {
    UnixTime(crate::now().0.saturating_add(seconds))
}

/// Waits for a time of the system's clock. Also returns if the clock is set back.
async fn sleep_until(end: UnixTime) {
    let start = crate::now();
    loop {
        tokio::time::sleep(LOOK).await;
        if !(start..end).contains(&crate::now()) {
            return;
        }
    }
}

/// Renews a client's certificate if two thirds of its lifetime have passed. This works until 90 days after its end.
///
/// # Errors
/// [`EnrollError`]. The file is then unchanged.
pub async fn renew_if_due(options: &ConnectOptions) -> Result<Renewal, EnrollError> {
    let chain = match Chain::of(options) {
        Err(EnrollError::NotRenewable(_)) => return Ok(Renewal::NotRenewable),
        other => other?,
    };
    if chain.controller().is_none() || certificate_file(options).is_none() {
        return Ok(Renewal::NotRenewable);
    }
    if !chain.is_due(crate::now()) {
        return Ok(Renewal::NotDue(chain));
    }
    renew(options).await.map(Renewal::Renewed)
}

/// Renews a client's certificate now, and replaces its file.
///
/// # Errors
/// [`EnrollError`]. The file is then unchanged.
pub async fn renew(options: &ConnectOptions) -> Result<Chain, EnrollError> {
    let path = certificate_file(options).ok_or(EnrollError::NotRenewable("it is not in a file"))?;
    let of_file = |cause| EnrollError::File { path: path.to_owned(), cause };
    // The controller must not issue certificates that are thrown away.
    file::check_writable(path).map_err(of_file)?;
    let chain = request_renewal(options).await?;
    file::store(path, &chain.to_pem()).map_err(of_file)?;
    tracing::info!("the certificate in {} was renewed until {}", path.display(), chain.ends());
    Ok(chain)
}

/// Returns a new certificate for a client's key. Writes no file.
///
/// # Errors
/// [`EnrollError`].
pub async fn request_renewal(options: &ConnectOptions) -> Result<Chain, EnrollError> {
    let controller = Controller::of(options)?;
    let old = Chain::of(options)?;
    let region = old.name().region.as_ref().ok_or(EnrollError::NotRenewable("it names no region"))?;
    let identity = options.identity.as_ref().ok_or(EnrollError::NotRenewable("there is none"))?;
    let key = match &identity.key {
        PemSource::Text(text) => text.clone().into_bytes(),
        PemSource::File(path) => {
            // The key would be lost when the file is replaced.
            if certificate_file(options).is_some_and(|file| file.canonicalize().ok() == path.canonicalize().ok()) {
                return Err(EnrollError::NotRenewable("its file also contains the key; use two files"));
            }
            std::fs::read(path).map_err(|cause| EnrollError::File { path: path.clone(), cause })?
        }
    };
    let new = certify(&controller, &est::path(region, est::RENEW), &key).await?;
    let here = crate::now();
    // A controller whose clock is ahead must not end a certificate that works.
    if new.is_ahead(here) && here <= old.ends() {
        return Err(EnrollError::NotValidYet { here, begins: new.name().not_before });
    }
    Ok(new)
}

fn certificate_file(options: &ConnectOptions) -> Option<&Path> {
    match &options.identity.as_ref()?.certificate {
        PemSource::File(path) => Some(path),
        PemSource::Text(_) => None,
    }
}
