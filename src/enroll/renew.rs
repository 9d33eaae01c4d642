//! Renews a certificate at the controller. The key and the names stay the same, so only the certificate file changes.
//! After a *rekey*, a replacement of the fabric's CAs, the file of trusted roots may change too.

use std::path::Path;
use std::time::Duration;

use glocal_client::{ConnectOptions, Event, PemSource};
use glocal_core::backoff::Backoff;
use glocal_core::limits::CERTIFICATE_AHEAD_SECONDS_MAX;
use glocal_core::name::HostPort;
use glocal_core::time::UnixTime;
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::RecvError;

use crate::join::certify;
use crate::{Authorities, Chain, Controller, EnrollError, Waiting, est, file, roots_parameter};

/// Maximum pause between two renewal attempts, in seconds. A client has about a month to renew.
const RENEWAL_PAUSE_SECONDS_MAX: i64 = 3_600;
/// Maximum pause between two attempts after the certificate has expired, in seconds. It is short because the client is
/// out of service.
const EXPIRED_PAUSE_SECONDS_MAX: i64 = 15;

/// Interval at which a waiting task reads the clock. Timers do not run while a machine sleeps.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Pauses of a client whose certificate is still valid.
const USUAL_PAUSES_S: Backoff<i64> = Backoff { first: 1, longest: RENEWAL_PAUSE_SECONDS_MAX };
/// Pauses of a client that cannot connect until its certificate is renewed.
const URGENT_PAUSES_S: Backoff<i64> = Backoff { first: 1, longest: EXPIRED_PAUSE_SECONDS_MAX };

/// Result of [`renew_if_due`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Renewal {
    /// The certificate names no controller, or is not in a file.
    NotRenewable,
    /// The certificate is not due for renewal yet.
    NotDue(Chain),
    /// The certificate was renewed, and its file now contains this chain.
    Renewed(Chain),
    /// This new certificate is not valid yet by this machine's clock. The old one stays in the file until a call after
    /// the new one has become valid.
    Waiting(Chain),
}

/// Keeps a client's certificate renewed for as long as the future runs. Failed attempts are logged as warnings, and
/// retried. Once an hour, the future also checks for a rekey or a new controller address. Returns at once if the
/// certificate names no controller, or is not in a file.
pub async fn keep_renewed(options: ConnectOptions) {
    let mut pause_s = 1;
    loop {
        let next = match renew_if_needed(&options).await {
            Ok(Renewal::NotRenewable) => return,
            Ok(Renewal::NotDue(chain)) => {
                pause_s = 1;
                // Check again within an hour, because another process may replace the file meanwhile.
                chain.due().min(in_seconds(RENEWAL_PAUSE_SECONDS_MAX))
            }
            Ok(Renewal::Waiting(next)) => next.name().not_before,
            // The pause also grows here, because a wrong clock makes every new certificate look due.
            Ok(Renewal::Renewed(_)) => in_seconds(pause_s),
            Err(error) => {
                tracing::warn!("the certificate was not renewed: {error}");
                in_seconds(pause_s)
            }
        };
        let is_valid = Chain::of(&options).is_ok_and(|chain| crate::now() <= chain.ends());
        pause_s = if is_valid { USUAL_PAUSES_S.after(pause_s) } else { URGENT_PAUSES_S.after(pause_s) };
        sleep_until(next).await;
    }
}

/// Renews a client's certificate immediately when its broker refuses it after a rekey. `events` is the client's event
/// receiver. The future completes when that channel closes.
pub async fn renew_when_refused(options: ConnectOptions, mut events: Receiver<Event>) {
    let mut pause_s = 1;
    let mut needs_retry = false;
    loop {
        let event = tokio::select! {
                    event = events.recv() => Some(event),
        () = sleep_until(in_seconds(pause_s)), if needs_retry => None,
                };
        match event {
            Some(Err(RecvError::Closed)) => return,
            Some(Ok(Event::Connected { .. })) => needs_retry = false,
            // `None` means that the pause before a retry is over.
            Some(Ok(Event::Refused { .. })) | None => {
                let failure = follow_rekey(&options).await.err();
                needs_retry = failure.as_ref().is_some_and(EnrollError::is_transient);
                pause_s = if needs_retry { URGENT_PAUSES_S.after(pause_s) } else { 1 };
                if let Some(error @ EnrollError::Refused(_)) = failure {
                    tracing::warn!("the certificate was not renewed: {error}");
                }
            }
            Some(_) => {}
        }
    }
}

fn in_seconds(seconds: i64) -> UnixTime {
    UnixTime(crate::now().0.saturating_add(seconds))
}

/// Waits until the system clock reaches `end`. Also returns if the clock is set back.
async fn sleep_until(end: UnixTime) {
    let start = crate::now();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        if !(start..end).contains(&crate::now()) {
            return;
        }
    }
}

/// Renews a client's certificate if two thirds of its lifetime have passed. This works until 90 days after its expiry.
///
/// # Errors
/// [`EnrollError`]. The file is then unchanged.
pub async fn renew_if_due(options: &ConnectOptions) -> Result<Renewal, EnrollError> {
    let chain = match Chain::of(options) {
        Err(EnrollError::NotRenewable(_)) => return Ok(Renewal::NotRenewable),
        other => other?,
    };
    let Some(path) = certificate_file(options) else { return Ok(Renewal::NotRenewable) };
    if chain.controller().is_none() {
        return Ok(Renewal::NotRenewable);
    }
    let now = crate::now();
    if !chain.is_due(now) {
        return Ok(Renewal::NotDue(chain));
    }
    let waiting = Waiting::beside(path);
    match waiting.successor_of(&chain, now) {
        Some(next) if next.name().not_before <= now => return install(path, next).map(Renewal::Renewed),
        // Wait only for a successor that starts soon. A much later start may come from a wrong clock at the controller,
        // which may have been corrected since, so request a new certificate then.
        Some(next) if !next.is_ahead(now) && can_wait_for(&chain, &next) => return Ok(Renewal::Waiting(next)),
        _ => {}
    }

    renew_due_chain(options, path, &chain, &waiting).await
}

/// Requests a successor of `chain`, and installs it at `path`. A successor that is not valid yet goes to `waiting`
/// instead, if that is possible.
async fn renew_due_chain(
    options: &ConnectOptions,
    path: &Path,
    chain: &Chain,
    waiting: &Waiting,
) -> Result<Renewal, EnrollError> {
    check_writable(path)?;
    let new = match request_certificate(&Controller::of(options)?, options).await {
        Err(error @ EnrollError::Untrusted { .. }) => {
            return follow_rekey(options).await?.map(Renewal::Renewed).ok_or(error);
        }
        result => result?,
    };
    let now = crate::now();
    let checked = check_start(chain, &new, now);
    if now < new.name().not_before && (checked.is_err() || can_wait_for(chain, &new)) {
        // If the successor cannot be stored, for example in a read-only directory, waiting is impossible. The code
        // below then either fails or installs it now.
        let kept = waiting.keep(chain, &new, now);
        if checked.is_ok()
            && let Ok(next) = kept
        {
            return Ok(Renewal::Waiting(next));
        }
    }
    checked?;
    let new = install(path, new)?;
    Ok(Renewal::Renewed(follow_changed_issuer(options, chain, new).await))
}

/// Returns true if brokers will accept `old` until `new` becomes valid, even if this machine's clock is the wrong one.
/// A broker with the same clock would refuse `new` until then.
fn can_wait_for(old: &Chain, new: &Chain) -> bool {
    let (begins, margin) = (new.name().not_before, CERTIFICATE_AHEAD_SECONDS_MAX);
    old.issuer() == new.issuer() && old.name().not_before < begins && begins.0.saturating_add(margin) < old.ends().0
}

/// Like [`renew_if_due`], but also checks whether the controller has been rekeyed or has a new address. In either case
/// the certificate is renewed early, and after a rekey the file of trusted roots is updated. An unreachable controller
/// is not an error while the certificate is not due.
///
/// # Errors
/// [`EnrollError`].
pub async fn renew_if_needed(options: &ConnectOptions) -> Result<Renewal, EnrollError> {
    renew_or_check(options, |_| ()).await
}

/// Like [`renew_if_needed`]. If the certificate is not due and the controller is unreachable, calls `on_obstacle` with
/// the reason.
///
/// # Errors
/// [`EnrollError`].
pub async fn renew_or_check(
    options: &ConnectOptions,
    on_obstacle: impl FnOnce(EnrollError),
) -> Result<Renewal, EnrollError> {
    let mut renewal = renew_if_due(options).await?;
    let is_not_due = match renewal {
        Renewal::NotDue(_) => true,
        Renewal::Renewed(_) => false,
        Renewal::NotRenewable | Renewal::Waiting(_) => return Ok(renewal),
    };
    let authorities = match Authorities::fetch(&Controller::of(options)?, options).await {
        Ok(authorities) => authorities,
        Err(busy @ EnrollError::NotReady(_)) if is_not_due => return Err(busy),
        Err(obstacle) => {
            if is_not_due {
                on_obstacle(obstacle);
            }
            return Ok(renewal);
        }
    };
    if is_not_due && let Some(chain) = adopt_authorities(options, &authorities).await? {
        renewal = Renewal::Renewed(chain);
    }
    if let Some(address) = authorities.moved_to {
        // The certificate names the new address only after a successful renewal there, so a mistyped address cannot
        // lock the client out.
        match renew_at(address, options).await {
            Ok(chain) => renewal = Renewal::Renewed(chain),
            Err(error) => tracing::warn!("the certificate keeps the controller's earlier address: {error}"),
        }
    }
    Ok(renewal)
}

/// Renews a client's certificate now, at another address of its controller. The new certificate names the controller's
/// current address.
///
/// # Errors
/// [`EnrollError`]. The file of the certificate is then unchanged.
pub async fn renew_at(address: HostPort, options: &ConnectOptions) -> Result<Chain, EnrollError> {
    // A client that has missed the move may have missed a rekey, too.
    let authorities = Authorities::fetch(&Controller::at(address.clone(), options)?, options).await?;
    authorities.store_roots(options)?;
    replace_certificate(&Controller::at(address, options)?, options).await
}

/// Renews a client's certificate now, and replaces its file.
///
/// # Errors
/// [`EnrollError`]. The file is then unchanged.
pub async fn renew(options: &ConnectOptions) -> Result<Chain, EnrollError> {
    let old = Chain::of(options)?;
    match replace_certificate(&Controller::of(options)?, options).await {
        Ok(new) => Ok(follow_changed_issuer(options, &old, new).await),
        Err(error @ EnrollError::Untrusted { .. }) => follow_rekey(options).await?.ok_or(error),
        result => result,
    }
}

/// Updates the roots if a changed issuer reveals a rekey. Returns the certificate that is in the file afterwards.
async fn follow_changed_issuer(options: &ConnectOptions, old: &Chain, new: Chain) -> Chain {
    if new.issuer() == old.issuer() {
        return new;
    }
    // The renewal has worked, so a failure to update the roots is left to the next check.
    follow_rekey(options).await.ok().flatten().unwrap_or(new)
}

/// Updates the roots after a rekey, and renews the certificate if necessary. Returns the new certificate, if any.
async fn follow_rekey(options: &ConnectOptions) -> Result<Option<Chain>, EnrollError> {
    adopt_authorities(options, &Authorities::fetch(&Controller::of(options)?, options).await?).await
}

/// Like [`follow_rekey`], with CA certificates that were already fetched.
async fn adopt_authorities(options: &ConnectOptions, authorities: &Authorities) -> Result<Option<Chain>, EnrollError> {
    // Defer an error in storing the roots, and renew anyway. Brokers still serve a client that has only the previous
    // root.
    let stored = authorities.store_roots(options);
    let chain = Chain::of(options)?;
    // Also renew after adding a root, because the request reports the client's roots to the controller.
    let is_needed = matches!(stored, Ok(true)) || !authorities.has_issued(&chain) || chain.has_duplicate_ca();
    let renewed = if is_needed { Some(replace_certificate(&Controller::of(options)?, options).await) } else { None };
    stored?;
    renewed.transpose()
}

async fn replace_certificate(controller: &Controller, options: &ConnectOptions) -> Result<Chain, EnrollError> {
    let path = certificate_file(options).ok_or(EnrollError::NotRenewable("it is not in a file"))?;
    check_writable(path)?;
    install(path, request_usable(controller, options).await?)
}

/// Checks that the file can be written before a renewal, so that the controller does not issue a certificate that would
/// be discarded.
fn check_writable(path: &Path) -> Result<(), EnrollError> {
    file::check_writable(path).map_err(|cause| EnrollError::File { path: path.to_owned(), cause })
}

fn install(path: &Path, chain: Chain) -> Result<Chain, EnrollError> {
    file::store(path, &chain.to_pem()).map_err(|cause| EnrollError::File { path: path.to_owned(), cause })?;
    Waiting::beside(path).discard();
    tracing::info!("the certificate in {} was renewed until {}", path.display(), chain.ends());
    Ok(chain)
}

/// Returns a new certificate for a client's key. Writes no file.
///
/// # Errors
/// [`EnrollError`].
pub async fn request_renewal(options: &ConnectOptions) -> Result<Chain, EnrollError> {
    request_usable(&Controller::of(options)?, options).await
}

async fn request_usable(controller: &Controller, options: &ConnectOptions) -> Result<Chain, EnrollError> {
    let new = request_certificate(controller, options).await?;
    check_start(&Chain::of(options)?, &new, crate::now())?;
    Ok(new)
}

/// Like [`request_renewal`], but also accepts a certificate whose validity starts in the future.
///
/// # Errors
/// [`EnrollError`].
pub async fn request_certificate(controller: &Controller, options: &ConnectOptions) -> Result<Chain, EnrollError> {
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
    let path = format!("{}?{}", est::path(region, est::RENEW), roots_parameter(&options.root_certificates()?));
    certify(controller, &path, &key).await
}

/// Refuses a new certificate that starts too far in the future while the old one is still valid. Otherwise a controller
/// whose clock is ahead could replace a working certificate with an unusable one.
fn check_start(old: &Chain, new: &Chain, here: UnixTime) -> Result<(), EnrollError> {
    if new.is_ahead(here) && here <= old.ends() {
        return Err(EnrollError::NotValidYet { here, begins: new.name().not_before });
    }
    Ok(())
}

fn certificate_file(options: &ConnectOptions) -> Option<&Path> {
    match &options.identity.as_ref()?.certificate {
        PemSource::File(path) => Some(path),
        PemSource::Text(_) => None,
    }
}
