//! Loads the root certificates and the certificate with which a broker calls the controller. It replaces them after a
//! *rekey*, a replacement of the fabric's CAs.

use glocal_client::{ConnectOptions, PemSource};
use glocal_config::{Config, RENEWED_CERTIFICATE};
use glocal_core::name::HostPort;
use glocal_enroll::{
    Authorities, Chain, Controller, EnrollError, Waiting, replace_file, request_certificate, with_proxy,
};
use glocal_fabric::key_files::{read_certificates, read_roots};
use glocal_fabric::{FileError, pki};
use glocal_node::context::Context;
use glocal_node::start::signers;
use glocal_node::state_dir::with_reserve;
use glocal_node::trust::{Roots, successors};
use glocal_os::clock::unix_now;
use glocal_pki::succession::is_self_signed;

use crate::directory::write;

/// Returns connection options that trust only `roots`. The owner of another root in `fabric_root` could otherwise
/// impersonate the controller.
pub(super) fn credentials(config: &Config, roots: &Roots) -> Result<ConnectOptions, EnrollError> {
    let key = config.node_key.read().map_err(|error| EnrollError::Key(error.to_string()))?;
    let mut trusted = read_certificates(&config.fabric_root).map_err(file_error)?;
    trusted.extend(successors::read(&config.state_dir).into_iter().filter(is_self_signed));
    trusted.retain(|root| roots.keys().any(|key| glocal_pki::key_of(root) == Some(key)));
    let options = ConnectOptions::new(Vec::new(), PemSource::Text(pki::all_to_pem(&trusted)));
    let options =
        options.identity(PemSource::File(config.certificate_file()), PemSource::Text(key.reveal().to_owned()));
    Ok(with_proxy(options, config.proxy.as_ref()))
}

/// Returns the options for the calls of a running broker.
pub(super) fn running_options(context: &Context) -> Result<ConnectOptions, EnrollError> {
    credentials(&context.config(), &context.trust().signers())
}

/// Returns the controller at the configured address, or else at the one in the broker's certificate.
pub(super) fn controller(config: &Config, options: &ConnectOptions) -> Result<Controller, EnrollError> {
    match config.hub_address.clone() {
        Some(address) => Controller::at(address, options),
        None => Controller::of(options),
    }
}

/// Returns a client for the controller at `address` that accepts only the bundle's re-signer as its peer. Other calls
/// accept any broker whose certificate names the host, because their responses are signed. That is not enough for a new
/// address, or for sending the broker's log.
pub(super) fn resigner_at(context: &Context, address: HostPort) -> Result<Controller, EnrollError> {
    let resigner = context.trust().bundle().head().resigner.clone();
    let resigner = resigner.ok_or_else(|| EnrollError::BadAnswer("the bundle names no controller".to_owned()))?;
    Controller::expecting(Some(&resigner), address, &running_options(context)?)
}

/// Waits until the running broker has another certificate.
pub(super) async fn await_new_certificate(context: &Context) {
    let mut changes = context.changes.subscribe();
    let first = context.trust().identity().chain().to_vec();
    while context.trust().identity().chain() == first {
        // The context keeps the sender alive.
        let _ = changes.changed().await;
    }
}

/// Returns the roots of a broker that does not run yet, or `None` if their file cannot be read.
pub(super) fn roots_before_start(config: &Config) -> Option<Roots> {
    let configured = read_roots(&config.fabric_root).ok()?.with_successors(&successors::read(&config.state_dir));
    Some(signers(config, &configured, unix_now()))
}

/// Stores the controller's new roots, and renews the broker's certificate if its CA has changed.
pub(super) async fn follow_rekey(context: &Context) -> Result<(), EnrollError> {
    let options = running_options(context)?;
    let authorities = Authorities::fetch(&controller(&context.config(), &options)?, &options).await?;
    if store_successors(&context.config(), &options, &authorities)? {
        context.reloader.reload(context).await;
    }
    if authorities.are_those_of(&Chain::of(&options)?) { Ok(()) } else { renew(context).await }
}

/// Stores the link certificates and roots that succeed the roots of `options`. Returns true if any of them is new.
pub(super) fn store_successors(
    config: &Config,
    options: &ConnectOptions,
    authorities: &Authorities,
) -> Result<bool, EnrollError> {
    let known = successors::read(&config.state_dir);
    let mut new = authorities.succession(&options.root_certificates()?);
    new.retain(|certificate| !known.contains(certificate));
    if new.is_empty() {
        return Ok(false);
    }
    let pem = pki::all_to_pem(&[known, new].concat());
    let file = config.state_dir.join(successors::FILE);
    with_reserve(&config.state_dir, || write(&file, pem.as_bytes()).map_err(file_error))?;
    tracing::info!("the fabric has a new root, which its predecessor has signed");
    Ok(true)
}

/// Renews the running broker's certificate at its usual controller.
pub(super) async fn renew(context: &Context) -> Result<(), EnrollError> {
    renew_at(context, &controller(&context.config(), &running_options(context)?)?).await
}

/// Renews the running broker's certificate at `controller`.
pub(super) async fn renew_at(context: &Context, controller: &Controller) -> Result<(), EnrollError> {
    let chain = new_certificate(&context.config(), controller, &running_options(context)?).await?;
    put_into_force(context, &chain).await;
    Ok(())
}

/// Puts a pending certificate into force, if its validity has started.
pub(super) async fn follow_waiting(context: &Context, current: &Chain) -> Result<(), EnrollError> {
    if let Some(chain) = take_waiting(&context.config(), current)? {
        put_into_force(context, &chain).await;
    }
    Ok(())
}

async fn put_into_force(context: &Context, chain: &Chain) {
    context.reloader.reload(context).await;
    tracing::info!("the certificate was renewed until {}", chain.ends());
}

/// Replaces `current` with a pending certificate, if its validity has started. This needs no call to the controller.
pub(super) fn take_waiting(config: &Config, current: &Chain) -> Result<Option<Chain>, EnrollError> {
    let now = unix_now();
    let Some(next) = waiting(config).successor_of(current, now).filter(|next| next.name().not_before <= now) else {
        return Ok(None);
    };
    with_reserve(&config.state_dir, || store_certificate(config, &next))?;
    Ok(Some(next))
}

fn waiting(config: &Config) -> Waiting {
    Waiting::beside(&config.state_dir.join(RENEWED_CERTIFICATE))
}

/// Fetches and stores a certificate. A certificate that is not valid yet is an error, because the broker could not
/// start with it. That certificate is kept as pending for [`take_waiting`].
pub(super) async fn new_certificate(
    config: &Config,
    controller: &Controller,
    options: &ConnectOptions,
) -> Result<Chain, EnrollError> {
    let chain = request_certificate(controller, options).await?;
    let now = unix_now();
    if now < chain.name().not_before {
        let (waiting, current) = (waiting(config), Chain::of(options)?);
        let write_error = |cause| EnrollError::File { path: waiting.path().to_owned(), cause };
        let kept = with_reserve(&config.state_dir, || waiting.keep(&current, &chain, now).map_err(write_error))?;
        return Err(EnrollError::NotValidYet { here: now, begins: kept.name().not_before });
    }
    with_reserve(&config.state_dir, || store_certificate(config, &chain))?;
    Ok(chain)
}

/// Replaces the configured certificate. A service cannot write to its configuration, so it uses `state_dir` instead.
fn store_certificate(config: &Config, chain: &Chain) -> Result<(), EnrollError> {
    let pem = chain.to_pem();
    if replace_file(&config.node_certificate, pem.as_bytes()).is_err() {
        write(&config.state_dir.join(RENEWED_CERTIFICATE), pem.as_bytes()).map_err(file_error)?;
    }
    waiting(config).discard();
    Ok(())
}

pub(super) fn file_error(error: FileError) -> EnrollError {
    EnrollError::File { path: error.path, cause: std::io::Error::other(error.text) }
}
