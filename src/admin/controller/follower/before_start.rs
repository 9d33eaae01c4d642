//! The calls that a broker makes to its controller before it starts. The broker replaces a certificate or a bundle that
//! expired while it was off, and queries whether it has run before.

use std::cell::RefCell;
use std::fmt;
use std::path::Path;
use std::time::Duration;

use glocal_client::ConnectOptions;
use glocal_client::PemSource;
use glocal_config::Config;
use glocal_core::access::bundle::Head;
use glocal_core::backoff::Backoff;
use glocal_enroll::api::{self, NodeFiles};
use glocal_enroll::{Authorities, Chain, Controller, EnrollError};
use glocal_node::context::home::missing_streams;
use glocal_node::state_dir::with_reserve;
use glocal_node::trust::{BundleFileError, Roots, head_signed_under, read_bundle_file};
use glocal_os::clock::unix_now;

use super::credentials::{
    self, credentials, file_error, new_certificate, roots_before_start, store_successors, take_waiting,
};
use super::{PAUSE_MAX, POLL_INTERVAL, bundle_of, store_files};
use crate::directory::write;

/// Timeout of the controller call at a broker's first start.
const FIRST_CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Reason why a broker waits for its controller before its start.
#[derive(Debug, Default)]
pub struct Wait {
    /// Defect of the file that the controller must replace.
    cause: String,
    /// Error of the last call.
    failure: Option<String>,
}

impl Wait {
    /// Returns the reason, without the error of the last call.
    #[must_use]
    pub fn cause(&self) -> &str {
        &self.cause
    }

    /// Returns true if a call has failed.
    #[must_use]
    pub const fn has_failed(&self) -> bool {
        self.failure.is_some()
    }

    fn begin(&mut self, cause: String) {
        tracing::warn!("{cause}: asking the controller for a new one");
        self.cause = cause;
    }
}

impl fmt::Display for Wait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "it has not started, and waits for its controller, because {}", self.cause)?;
        match &self.failure {
            Some(failure) => write!(f, "; the last call has failed: {failure}"),
            None => Ok(()),
        }
    }
}

/// Renews the certificate and fetches the bundle, until both are valid. Returns true if either was invalid at first.
pub(crate) async fn catch_up(config: &Config, wait: &RefCell<Wait>) -> Result<bool, EnrollError> {
    let mut pause = POLL_INTERVAL;
    let mut has_waited = false;
    loop {
        // Each attempt reads the clock again, because the files may be valid while the clock is not set yet.
        let failure = match replace_invalid_files(config, wait).await {
            Ok(Files::Valid) => return Ok(has_waited),
            Ok(Files::Replaced) => return Ok(true),
            Ok(Files::Expired) => {
                format!(
                    "the controller's files have expired, too, by this machine's clock of {}: correct the wrong clock",
                    unix_now()
                )
            }
            Err(error) if error.is_transient() || may_resolve_itself(&error) => error.to_string(),
            Err(error) => return Err(error),
        };
        tracing::warn!("{failure}; trying again in {} s", pause.as_secs());
        wait.borrow_mut().failure = Some(failure);
        has_waited = true;
        tokio::time::sleep(pause).await;
        pause = Backoff { first: POLL_INTERVAL, longest: PAUSE_MAX }.after(pause);
    }
}

/// Queries the controller whether a home or site with an unused `state_dir` has run before. Its files may have been
/// restored from a backup, without a join. A site must be able to start during an outage, so only one attempt is made.
pub(crate) async fn ask_for_earlier_run(config: &Config, wait: &RefCell<Wait>) {
    if !missing_streams::is_unused(&config.state_dir) {
        return;
    }
    let Some(controller) = controller_of_store(config) else { return };
    wait.replace(Wait { cause: "it asks if it has stored streams before".to_owned(), failure: None });
    let failure = match tokio::time::timeout(FIRST_CALL_TIMEOUT, controller.get::<NodeFiles>(api::NODE)).await {
        Ok(Ok(files)) if files.has_run => {
            missing_streams::note_earlier_run(&config.state_dir).err().map(|error| error.to_string())
        }
        Ok(Ok(_)) => None,
        Ok(Err(error)) => Some(error.to_string()),
        Err(_) => Some("the controller does not answer".to_owned()),
    };
    if let Some(failure) = failure {
        tracing::warn!("if this broker has stored streams before, it cannot tell yet that they are missing: {failure}");
        if let Err(error) = missing_streams::note_unasked(&config.state_dir) {
            tracing::warn!("it will not ask its controller again: {error}");
        }
    }
}

/// Returns the controller if the bundle file names this broker as a store. Invalid files yield `None`, because
/// the start reports them later.
fn controller_of_store(config: &Config) -> Option<Controller> {
    let now = unix_now();
    let roots = roots_before_start(config)?;
    let file = read_bundle_file(&config.bundle, &roots, 0, now).ok()?;
    file.pieces.iter().find_map(|piece| piece.section.any_store_at(&config.node))?;
    credentials::controller(config, &credentials(config, &roots).ok()?).ok()
}

/// Returns true for other errors that may resolve themselves: the controller may renew its own certificate, or an
/// operator may set a clock or stop a duplicate of this broker.
const fn may_resolve_itself(error: &EnrollError) -> bool {
    matches!(error, EnrollError::Untrusted { .. } | EnrollError::NotValidYet { .. } | EnrollError::Duplicate(_))
}

/// State of a broker's certificate and bundle after [`replace_invalid_files`].
enum Files {
    /// The files needed no call, or the start will report their defect.
    Valid,
    /// The files were replaced by valid ones.
    Replaced,
    /// The new files have also expired.
    Expired,
}

/// Replaces the certificate and the bundle if they are invalid, and calls the controller only if that is needed.
async fn replace_invalid_files(config: &Config, wait: &RefCell<Wait>) -> Result<Files, EnrollError> {
    // The start itself reports files that cannot be read.
    let Some(roots) = roots_before_start(config) else { return Ok(Files::Valid) };
    let Ok(options) = credentials(config, &roots) else { return Ok(Files::Valid) };
    let Some(chain) = Chain::of(&options).ok().filter(|chain| chain.controller().is_some()) else {
        return Ok(Files::Valid);
    };
    let Some(defect) = certificate_defect(&chain, &roots).or_else(|| bundle_defect(config, &roots, &chain)) else {
        return Ok(Files::Valid);
    };
    let successor = take_waiting(config, &chain)?;
    if successor
        .as_ref()
        .is_some_and(|next| certificate_defect(next, &roots).is_none() && bundle_defect(config, &roots, next).is_none())
    {
        return Ok(Files::Replaced);
    }
    wait.borrow_mut().begin(defect);
    fetch_files(config, &options, roots).await
}

/// Fetches the controller's roots, and then the certificate and the bundle if they need to be replaced.
async fn fetch_files(config: &Config, old_options: &ConnectOptions, old_roots: Roots) -> Result<Files, EnrollError> {
    // There may have been a rekey while the broker was off.
    let authorities = Authorities::fetch(&credentials::controller(config, old_options)?, old_options).await?;
    store_successors(config, old_options, &authorities)?;
    let roots = roots_before_start(config).unwrap_or(old_roots);
    let mut options = credentials(config, &roots)?;
    let mut chain = Chain::of(&options)?;
    if certificate_defect(&chain, &roots).is_some() || !authorities.has_issued(&chain) {
        chain = new_certificate(config, &credentials::controller(config, &options)?, &options).await?;
        if chain.ends() < unix_now() {
            return Ok(Files::Expired);
        }
        if let Some(identity) = &mut options.identity {
            identity.certificate = PemSource::Text(chain.to_pem());
        }
    }
    if bundle_defect(config, &roots, &chain).is_some() {
        replace_bundle(config, &roots, &credentials::controller(config, &options)?).await?;
        if has_only_expired_bundles(config, &roots) {
            return Ok(Files::Expired);
        }
    }
    Ok(Files::Replaced)
}

/// Returns the reason why the broker cannot start with this certificate, if there is one.
fn certificate_defect(chain: &Chain, roots: &Roots) -> Option<String> {
    let now = unix_now();
    let (begins, ends) = (chain.name().not_before, chain.ends());
    if now < begins {
        return Some(format!("this machine's clock shows {now}, but the certificate begins at {begins}"));
    }
    if ends < now {
        return Some(format!("the certificate is valid only from {begins} to {ends}"));
    }
    if roots.dates().all(|(_, ends)| ends < now) {
        return Some("the root has expired".to_owned());
    }
    None
}

/// Returns the reason why the broker cannot start with its bundle, if there is one.
fn bundle_defect(config: &Config, roots: &Roots, chain: &Chain) -> Option<String> {
    if has_only_expired_bundles(config, roots) {
        return Some(format!("the bundle has expired, or is not valid yet, by this machine's clock of {}", unix_now()));
    }
    // After a rekey, the broker may have stopped between its new certificate and its new bundle.
    let head = newest_head(config, roots)?;
    let entry = head.nodes.iter().find(|entry| entry.node == config.node)?;
    let is_trusted = glocal_pki::verify(roots, &chain.certificates(), glocal_pki::Usage::Client, unix_now()).is_ok();
    if is_trusted && !entry.issuers.contains(&chain.issuer()?) {
        return Some("the bundle lacks the certificate's CA".to_owned());
    }
    None
}

async fn replace_bundle(config: &Config, roots: &Roots, controller: &Controller) -> Result<(), EnrollError> {
    let files: NodeFiles = controller.get(api::NODE).await?;
    let bundle = bundle_of(&files)?;
    let bad = |text: &str| EnrollError::BadAnswer(text.to_owned());
    let head = head_signed_under(roots, &bundle, unix_now());
    let head = head.ok_or_else(|| bad("its bundle is not signed under a root of this fabric"))?;
    if newest_head(config, roots).is_some_and(|known| head.epoch < known.epoch) {
        return Err(bad("its bundle is signed with a key that a rekey has retired"));
    }
    with_reserve(&config.state_dir, || {
        write(&config.state_dir.join("bundle.glocal"), &bundle).map_err(file_error)?;
        store_files(config, &files, &bundle).map(drop)
    })
}

/// Returns the newer head of the configured and the stored bundle, however old it is.
fn newest_head(config: &Config, roots: &Roots) -> Option<Head> {
    let head = |path: &Path| {
        let bytes = glocal_fabric::files::read_existing(path, glocal_core::limits::BUNDLE_BYTES_MAX).ok()?;
        head_signed_under(roots, &bytes, unix_now())
    };
    let heads = head(&config.bundle).into_iter().chain(head(&config.state_dir.join("bundle.glocal")));
    heads.max_by_key(|head| (head.epoch, head.version))
}

/// Returns true if neither the configured nor the stored bundle is valid at this time.
fn has_only_expired_bundles(config: &Config, roots: &Roots) -> bool {
    let now = unix_now();
    // Without a valid root, every bundle fails, and a new one would not help.
    if roots.dates().all(|(begins, ends)| !(begins..=ends).contains(&now)) {
        return false;
    }
    let read = |path: &Path| read_bundle_file(path, roots, 0, now).map_err(|error| error.source);
    let has_expired = |path: &Path| matches!(read(path), Err(BundleFileError::Expired(_) | BundleFileError::Head(_)));
    let stored = config.state_dir.join("bundle.glocal");
    has_expired(&config.bundle) && (has_expired(&stored) || !stored.exists())
}
