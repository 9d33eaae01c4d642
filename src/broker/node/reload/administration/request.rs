//! Authenticates and serves one request of a tenant's administrator to read or change the tenant's rules. The request
//! is authenticated only by its signature, not by the connection on which it arrived.

use std::sync::Arc;

use glocal_core::access::bundle::{Revocation, TenantAnswer, TenantChange, TenantRequest};
use glocal_core::access::identity::Principal;
use glocal_core::limits::TENANT_PART_BYTES_MAX;
use glocal_core::name::TenantId;
use glocal_core::quota::rate::TokenBucket;
use glocal_os::clock::unix_now;
use glocal_wire::bundle::{SignedRequest, encode_answer};
use rustls_pki_types::CertificateDer;
use tokio::sync::oneshot;

use crate::context::Context;
use crate::context::reloader::resigner::Waiting;
use crate::limits::{TENANT_CHANGE_SECONDS, TENANT_CHANGES_BURST};

const NO_CONTROLLER: &str = "the controller is not running; try again later";

/// Serves a signed request about a tenant's section. Returns when its change has taken effect. The response omits the
/// revocations that do not fit into `bytes_max`.
///
/// # Errors
/// The reason for a refusal, for the administrator. It is already logged.
pub async fn answer_administrator(
    context: &Context,
    tenant: &TenantId,
    payload: &[u8],
    bytes_max: usize,
) -> Result<TenantAnswer, String> {
    let authentic = authenticate(context, payload);
    let answer = match &authentic {
        Ok((sender, request)) => authorise_and_serve(context, tenant, sender, request, bytes_max).await,
        Err(refusal) => Err(refusal.clone()),
    };
    if let Err(refusal) = &answer
        && let Some(known) = context.shared.tenant(tenant.as_str())
        && known.lines().denials.allow(context.clock.now())
    {
        let sender = match authentic {
            Ok((sender, _)) => sender.to_string(),
            Err(_) => "unknown".to_owned(),
        };
        tracing::warn!(%tenant, %sender, "a request for the tenant's rules was refused: {refusal}");
    }
    answer
}

/// Verifies the certificate and signature of a request. Its sender need not be an administrator.
fn authenticate(context: &Context, payload: &[u8]) -> Result<(Principal, TenantRequest), String> {
    let signed = SignedRequest::decode(payload).map_err(|error| error.to_string())?;
    let chain: Vec<_> = signed.chain.iter().map(|der| CertificateDer::from(der.as_slice())).collect();
    let leaf = chain.first().ok_or("the request has no certificate")?;
    let refused = |reason| format!("the certificate is refused: {}", glocal_pki::refusal_text(reason));
    let sender = context.trust().identify_client(&chain, unix_now()).map_err(refused)?;
    if !glocal_pki::has_signed(leaf, &signed.signed_bytes(), &signed.signature) {
        return Err("the signature does not belong to the request and its certificate".to_owned());
    }
    Ok((sender, signed.request().map_err(|error| error.to_string())?))
}

/// Authorises a request, submits its change if it has one, and returns the tenant's current rules.
async fn authorise_and_serve(
    context: &Context,
    tenant: &TenantId,
    sender: &Principal,
    request: &TenantRequest,
    bytes_max: usize,
) -> Result<TenantAnswer, String> {
    let removed = "the tenant has left the fabric";
    let trust = context.trust();
    let section = trust.bundle().section(tenant.as_str()).ok_or(removed)?;
    request.check(section, sender, unix_now()).map_err(|refusal| refusal.to_string())?;
    if let Some(change) = request.change.clone() {
        let until_now = request.revocations_until_now(section);
        submit(context, sender, change, until_now, request.is_costly(section)).await?;
    }
    let bundle = Arc::clone(context.trust().bundle());
    let found = bundle.section(tenant.as_str()).zip(bundle.section_digest(tenant.as_str()));
    let (section, digest) = found.ok_or(removed)?;
    let mut answer = TenantAnswer { version: bundle.head().version, digest, part: section.rules_part() };
    let rules_bytes = encode_answer(&Ok(answer.clone())).map_err(|error| error.to_string())?.len();
    let free_bytes = bytes_max.min(TENANT_PART_BYTES_MAX).saturating_sub(rules_bytes);
    answer.part.revocations = section.revocations_within(free_bytes);
    Ok(answer)
}

/// Returns additional revocations for the known certificates that were issued too late to be covered by `revocations`.
/// Only a controller knows the issued certificates.
async fn missing_revocations(
    context: &Context,
    tenant: &TenantId,
    revocations: Vec<Revocation>,
) -> Result<Vec<Revocation>, String> {
    if revocations.is_empty() || context.config().controller.is_none() {
        return Ok(Vec::new());
    }
    let (context, tenant) = (context.clone(), tenant.clone());
    let work = move || Some(context.controller.enrolment.records.get()?.missed_by(&tenant, &revocations, unix_now()));
    let found = tokio::task::spawn_blocking(work).await.ok().flatten();
    found.ok_or_else(|| NO_CONTROLLER.to_owned())
}

/// Charges a change to the tenant's rate limit, and waits until it is signed. A failed change is refunded unless it
/// `is_costly`.
async fn submit(
    context: &Context,
    sender: &Principal,
    change: TenantChange,
    until_now: Vec<Revocation>,
    is_costly: bool,
) -> Result<(), String> {
    let administration = &context.reloader.resigner().ok_or("this broker does not sign rules")?.administration;
    let now = context.clock.now();
    // The bucket gains one token per second, and a change costs `TENANT_CHANGE_SECONDS` tokens.
    let full = || TokenBucket::new(1, TENANT_CHANGES_BURST * TENANT_CHANGE_SECONDS, now);
    let taken = administration
        .rates
        .lock()
        .entry(sender.tenant().clone())
        .or_insert_with(full)
        .take(TENANT_CHANGE_SECONDS, now);
    taken.map_err(|micros| format!("too many changes: try again in {} s", micros.div_ceil(1_000_000)))?;

    if change.is_dry_run() {
        // A dry run must pass the same rate limit as the real change. It reads no records, so its tokens are refunded,
        // and stay available for that change.
        if let Some(rate) = administration.rates.lock().get_mut(sender.tenant()) {
            rate.refund(TENANT_CHANGE_SECONDS);
        }
        let bundle = Arc::clone(context.trust().bundle());
        let base = bundle.section_digest(sender.tenant().as_str()).unwrap_or_default();
        return super::changed_section(&bundle, sender, &TenantChange { base, ..change }, &[]).map(drop);
    }
    let extra_revocations = missing_revocations(context, sender.tenant(), until_now).await?;
    let (done, result) = oneshot::channel();
    administration.waiting.lock().push(Waiting { administrator: sender.clone(), change, extra_revocations, done });
    let result = tokio::select! {
        () = context.stop.cancelled() => Err("the broker that signs the rules is stopping".to_owned()),
        result = result => result.unwrap_or_else(|_| Err("the request was lost".to_owned())),
    };
    if result.is_err()
        && !is_costly
        && let Some(rate) = administration.rates.lock().get_mut(sender.tenant())
    {
        rate.refund(TENANT_CHANGE_SECONDS);
    }
    result
}
