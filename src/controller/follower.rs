//! A broker's calls to the controller that its certificate names: for its bundle, its addresses and its next certificate.
//!
//! A failed call stops nothing. A broker never fetches configuration, so its site can always narrow the rules.

mod health;

use std::cell::RefCell;
use std::fmt;
use std::path::Path;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use glocal_client::{ConnectOptions, PemSource};
use glocal_core::access::bundle::KNOWN_EXTENSIONS;
use glocal_core::time::Time;
use glocal_enroll::api::{self, NodeFiles};
use glocal_enroll::{Chain, Controller, EnrollError, replace_file, request_renewal, with_proxy};
use glocal_fabric::diff::join;
use glocal_fabric::issue::{read_certificates, read_roots};
use glocal_fabric::plan::Away;
use glocal_fabric::{FileError, pki};
use glocal_node::config::{Config, RENEWED_CERTIFICATE};
use glocal_node::context::{Context, missing_streams};
use glocal_node::os::state::with_reserve;
use glocal_node::start::signers;
use glocal_node::trust::{
    BundleFileError, Roots, head_signed_under, load_roots, read_bundle, read_bundle_file, unix_now,
};
use rustls_pki_types::ServerName;

use crate::directory::{write, write_addresses};

/// Interval at which a broker compares its certificate with the clock, and first pause after a failed call.
const LOOK: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(glocal_core::limits::FETCH_PAUSE_SECONDS_MAX);
/// Longest wait of a first start for the controller.
const FIRST_CALL: Duration = Duration::from_secs(5);

/// Reason why a broker waits for its controller before its start.
#[derive(Debug, Default)]
pub struct Wait {
    /// Defect of the file that the controller must replace.
    cause: String,
    /// Error of the last call.
    failure: Option<String>,
}

impl Wait {
    fn begin(&mut self, cause: String) {
        tracing::warn!("{cause}: asking the controller for a new one");
        self.cause = cause;
    }
}

impl fmt::Display for Wait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "it has not started, and waits for its controller, because {}", self.cause)?;
        self.failure.as_ref().map_or(Ok(()), |failure| write!(f, "; the last call has failed: {failure}"))
    }
}

/// Returns the bundle file in an answer.
///
/// # Errors
/// [`EnrollError::BadAnswer`].
pub fn bundle_of(files: &NodeFiles) -> Result<Vec<u8>, EnrollError> {
    BASE64_STANDARD.decode(&files.bundle).map_err(|error| EnrollError::BadAnswer(error.to_string()))
}

/// Renews and fetches while the certificate is not valid or all bundles have expired. Returns true if that was so.
pub(crate) async fn catch_up(config: &Config, wait: &RefCell<Wait>) -> Result<bool, EnrollError> {
    let mut pause = LOOK;
    let mut has_waited = false;
    loop {
        // Each attempt reads the clock again. The files may be right, and the clock not yet set.
        let failure = match replace_invalid_files(config, wait).await {
            Ok(Files::Valid) => return Ok(has_waited),
            Ok(Files::Replaced) => return Ok(true),
            Ok(Files::Expired) => {
                format!(
                    "the controller's files have expired, too, by this machine's clock of {}: correct the wrong clock",
                    unix_now()
                )
            }
            Err(error) if error.is_transient() || may_pass(&error) => error.to_string(),
            Err(error) => return Err(error),
        };
        tracing::warn!("{failure}; trying again in {} s", pause.as_secs());
        wait.borrow_mut().failure = Some(failure);
        has_waited = true;
        tokio::time::sleep(pause).await;
        pause = PAUSE_MAX.min(pause * 2);
    }
}

/// Asks the controller if a home or site with an unused `state_dir` has run before. Its files may have come from a backup, without
/// a join. A site must start in a cut, so there is only one attempt before the start.
pub(crate) async fn ask_for_earlier_run(config: &Config, wait: &RefCell<Wait>) {
    if !missing_streams::is_unused(&config.state_dir) {
        return;
    }
    let Some(controller) = controller_of_store(config) else { return };
    wait.replace(Wait { cause: "it asks if it has stored streams before".to_owned(), failure: None });
    let failure = match tokio::time::timeout(FIRST_CALL, controller.get::<NodeFiles>(api::NODE)).await {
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

/// Repeats the question of a first start that got no answer. It must precede the first report, which makes the answer yes.
async fn ask_again(context: &Context, controller: &Controller) -> Result<(), EnrollError> {
    let state_dir = context.config().state_dir.clone();
    if !missing_streams::is_unasked(&state_dir) {
        return Ok(());
    }
    let files: NodeFiles = controller.get(api::NODE).await?;
    missing_streams::take_answer(context, files.has_run)
        .await
        .map_err(|cause| EnrollError::File { path: state_dir, cause })
}

/// Returns the controller of a broker that its bundle file names as a home or a site. The start itself reports bad files.
fn controller_of_store(config: &Config) -> Option<Controller> {
    let now = unix_now();
    let roots = signers(config, &read_roots(&config.fabric_root).ok()?, now);
    let file = read_bundle_file(&config.bundle, &roots, 0, now).ok()?;
    file.pieces.iter().find_map(|piece| piece.section.store_at(&config.node))?;
    Controller::of(&credentials(config, &roots).ok()?).ok()
}

/// The controller may be renewing its own certificate, a clock may be set, and a copy of this broker may be stopped.
const fn may_pass(error: &EnrollError) -> bool {
    matches!(error, EnrollError::Untrusted { .. } | EnrollError::NotValidYet { .. } | EnrollError::Duplicate(_))
}

/// State of a broker's certificate and bundle after [`replace_invalid_files`].
enum Files {
    /// They needed no call, or the start will report their defect.
    Valid,
    Replaced,
    /// The new ones have expired, too.
    Expired,
}

async fn replace_invalid_files(config: &Config, wait: &RefCell<Wait>) -> Result<Files, EnrollError> {
    // The start itself reports files that cannot be read.
    let Ok(configured) = read_roots(&config.fabric_root) else { return Ok(Files::Valid) };
    let roots = signers(config, &configured, unix_now());
    let Ok(mut options) = credentials(config, &roots) else { return Ok(Files::Valid) };
    let Some(chain) = Chain::of(&options).ok().filter(|chain| chain.controller().is_some()) else {
        return Ok(Files::Valid);
    };
    let (begins, ends) = (chain.name().not_before, chain.ends());
    let needs_certificate = !(begins..=ends).contains(&unix_now());
    let needs_bundle = has_only_expired_bundles(config, &roots);
    if needs_certificate {
        wait.borrow_mut().begin(format!("the certificate is valid only from {begins} to {ends}"));
        let chain = new_certificate(config, &options).await?;
        if chain.ends() < unix_now() {
            return Ok(Files::Expired);
        }
        if let Some(identity) = &mut options.identity {
            identity.certificate = PemSource::Text(chain.to_pem());
        }
    }
    if needs_bundle {
        wait.borrow_mut().begin("the bundle has expired".to_owned());
        let files: NodeFiles = Controller::of(&options)?.get(api::NODE).await?;
        let bundle = bundle_of(&files)?;
        if head_signed_under(&roots, &bundle, unix_now()).is_none() {
            return Err(EnrollError::BadAnswer("its bundle is not signed under a root of this fabric".to_owned()));
        }
        with_reserve(&config.state_dir, || {
            write(&config.state_dir.join("bundle.glocal"), &bundle).map_err(of_file)?;
            store_files(config, &files, &bundle)
        })?;
        if has_only_expired_bundles(config, &roots) {
            return Ok(Files::Expired);
        }
    }
    Ok(if needs_certificate || needs_bundle { Files::Replaced } else { Files::Valid })
}

fn has_only_expired_bundles(config: &Config, roots: &Roots) -> bool {
    let now = unix_now();
    if load_roots(&config.fabric_root, now).is_err() {
        return false;
    }
    let read = |path: &Path| read_bundle_file(path, roots, 0, now).map_err(|error| error.source);
    let has_expired = |path: &Path| matches!(read(path), Err(BundleFileError::Expired(_) | BundleFileError::Head(_)));
    let stored = config.state_dir.join("bundle.glocal");
    has_expired(&config.bundle) && (has_expired(&stored) || !stored.exists())
}

/// Starts the calls of a running broker. They wait until its certificate names a controller.
pub(crate) fn start(context: &Context) {
    let own = context.clone();
    context.tasks.spawn(async move {
        let calls = async {
            let mut changes = own.changes.subscribe();
            while own_chain(&own).and_then(|chain| chain.controller()).is_none() {
                let _ = changes.changed().await;
            }
            tracing::info!(node = %own.shared.node, "Installed region-CA-signed identity");
            tokio::join!(keep_fetching(&own), keep_renewing(&own), health::keep_reporting(&own));
        };
        own.stop.run_until_cancelled(Box::pin(calls)).await;
    });
}

fn own_chain(context: &Context) -> Option<Chain> {
    Chain::new(context.trust().identity().chain().to_vec())
}

/// The last answer that is in force.
#[derive(Default)]
struct Fetched {
    tag: String,
    version: u64,
}

async fn keep_fetching(context: &Context) {
    let mut fetched = Fetched::default();
    let mut pause = LOOK;
    loop {
        let mut changes = context.changes.subscribe();
        let mut failure = fetch(context, &mut fetched).await.err();
        let has_failed = failure.is_some();
        if let Some(duplicate) = failure.take_if(|error| matches!(error, EnrollError::Duplicate(_))) {
            context.counters.duplicate_nodes.add(1);
            context.duplicates.note(&context.shared.node, &duplicate.to_string(), context.clock.now());
        }
        if failure.is_some() {
            // Without a tag, the controller answers at once. The warning would otherwise last until the end of a long poll.
            fetched.tag.clear();
        }
        context
            .enrolment
            .set_warning("fetch", failure.map(|error| format!("this broker misses changes of the fabric: {error}")));
        if !has_failed {
            pause = LOOK;
            continue;
        }
        // A new head or a new certificate is a reason to try again sooner.
        tokio::time::sleep(LOOK).await;
        let _ = tokio::time::timeout(pause - LOOK, changes.changed()).await;
        pause = PAUSE_MAX.min(pause * 2);
    }
}

/// Reports the last answer, waits for the next one, and puts it into force.
async fn fetch(context: &Context, fetched: &mut Fetched) -> Result<(), EnrollError> {
    let options = credentials(&context.config(), context.trust().roots())?;
    let controller = Controller::of(&options)?;
    ask_again(context, &controller).await?;
    let Fetched { tag, version } = &*fetched;
    let path = format!(
        "{}?tag={tag}&version={version}&health=1&extensions={}",
        api::NODE,
        join(KNOWN_EXTENSIONS.iter()).replace(' ', "")
    );
    let answer = controller.poll::<NodeFiles>(&path).await;
    health::note_answer(context, &answer);
    let Some(files) = answer? else { return Ok(()) };

    let config = context.config();
    let bytes = bundle_of(&files)?;
    let refused = |error: &dyn fmt::Display| EnrollError::BadAnswer(format!("its bundle is refused: {error}"));
    let file = read_bundle(&bytes, context.trust().configured_roots(), config.bundle_min_version, unix_now());
    let file = file.map_err(|error| refused(&error))?;
    let version = file.signed.head.version;
    let is_complete = file.node == Some(config.node.to_string());
    let offered = context.reloader.offer(context, file.signed, file.pieces, is_complete, "the controller").await;
    offered.map_err(|error| refused(&error))?;
    // A controller from a backup has old addresses and hosts, too.
    if version == context.trust().bundle().head().version {
        if store_files(&config, &files, &bytes)? {
            context.reloader.reload(context).await;
        }
        if lacks_host(context, &files.hosts) || is_short_lived(context, files.away_days) {
            renew(context).await?;
        }
    }
    *fetched = Fetched { tag: files.tag, version };
    Ok(())
}

/// Returns true if the certificate is from a time when the fabric allowed only shorter cuts.
fn is_short_lived(context: &Context, away_days: Option<u32>) -> bool {
    let Some((away, chain)) = away_days.and_then(Away::new).zip(own_chain(context)) else { return false };
    away.outlasts(chain.name().not_before, chain.name().not_after)
}

fn lacks_host(context: &Context, hosts: &[String]) -> bool {
    let trust = context.trust();
    let Some(leaf) = trust.identity().chain().first() else { return false };
    hosts
        .iter()
        .filter_map(|host| ServerName::try_from(host.as_str()).ok())
        .any(|host| !glocal_pki::names_host(leaf, &host))
}

/// Stores the addresses, and the configured bundle if it is the broker's own file. Returns true if the addresses have changed.
fn store_files(config: &Config, files: &NodeFiles, bundle: &[u8]) -> Result<bool, EnrollError> {
    // A file elsewhere belongs to the operator. The node stores the bundle in force anyway.
    let is_own =
        config.bundle.parent().and_then(|parent| parent.canonicalize().ok()) == config.state_dir.canonicalize().ok();
    if is_own {
        write(&config.bundle, bundle).map_err(of_file)?;
    }
    write_addresses(&config.state_dir, &files.addresses, &files.tunnels).map_err(of_file)
}

async fn keep_renewing(context: &Context) {
    let mut pause = LOOK;
    let mut not_before = Time::IMMEDIATELY;
    loop {
        let now = unix_now();
        let is_due = own_chain(context).is_some_and(|chain| now >= chain.due() || now < chain.name().not_before);
        if !is_due {
            context.enrolment.set_warning("renewal", None);
            pause = LOOK;
        } else if context.clock.now() >= not_before {
            let failure = renew(context).await.err();
            context
                .enrolment
                .set_warning("renewal", failure.map(|error| format!("the certificate was not renewed: {error}")));
            not_before = context.clock.now().plus_millis(pause.as_secs() * 1000);
            pause = PAUSE_MAX.min(pause * 2);
        }
        tokio::time::sleep(LOOK).await;
    }
}

async fn renew(context: &Context) -> Result<(), EnrollError> {
    let config = context.config();
    let options = credentials(&config, context.trust().roots())?;
    let chain = new_certificate(&config, &options).await?;
    context.reloader.reload(context).await;
    tracing::info!("the certificate was renewed until {}", chain.ends());
    Ok(())
}

/// Fetches and stores a certificate, unless the broker could not start with it.
async fn new_certificate(config: &Config, options: &ConnectOptions) -> Result<Chain, EnrollError> {
    let chain = request_renewal(options).await?;
    let (here, begins) = (unix_now(), chain.name().not_before);
    if here < begins {
        return Err(EnrollError::NotValidYet { here, begins });
    }
    with_reserve(&config.state_dir, || store_certificate(config, &chain))?;
    Ok(chain)
}

/// Replaces the configured certificate. A service cannot write to its configuration, so it uses `state_dir` instead.
fn store_certificate(config: &Config, chain: &Chain) -> Result<(), EnrollError> {
    let pem = chain.to_pem();
    if replace_file(&config.node_certificate, pem.as_bytes()).is_ok() {
        return Ok(());
    }
    write(&config.state_dir.join(RENEWED_CERTIFICATE), pem.as_bytes()).map_err(of_file)
}

/// Returns the options for calls that trust only `roots`. A further root in `fabric_root` could otherwise play the controller.
fn credentials(config: &Config, roots: &Roots) -> Result<ConnectOptions, EnrollError> {
    let key = config.node_key.read().map_err(|error| EnrollError::Key(error.to_string()))?;
    let mut trusted = read_certificates(&config.fabric_root).map_err(of_file)?;
    trusted.retain(|root| roots.keys().any(|key| glocal_pki::key_of(root) == Some(key)));
    let options =
        ConnectOptions::new(Vec::new(), PemSource::Text(trusted.iter().map(|root| pki::to_pem(root)).collect()));
    let options =
        options.identity(PemSource::File(config.node_certificate.clone()), PemSource::Text(key.reveal().to_owned()));
    Ok(with_proxy(options, config.proxy.as_ref()))
}

fn of_file(error: FileError) -> EnrollError {
    EnrollError::File { path: error.path, cause: std::io::Error::other(error.text) }
}
