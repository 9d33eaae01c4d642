//! Handles the HTTP requests of EST (Enrollment over Secure Transport, RFC 7030), and the request for the purpose of an
//! enrolment token.

use bytes::Bytes;
use glocal_core::name::Label;
use glocal_core::time::Time;
use glocal_enroll::{api, est};
use glocal_fabric::pki::PublicKey;
use glocal_fabric::plan::label_name;
use hyper::Method;
use hyper::header::HeaderValue;
use rustls_pki_types::CertificateDer;

use super::call::{Call, Response, add_header, json, respond};
use super::queues::Queue;
use crate::issuer::{Issuer, Refusal};
use crate::limits::ENROLL_REQUEST_BYTES_MAX;

/// Time for which the response with all CAs is cached, in milliseconds.
const AUTHORITIES_CACHE_MS: u64 = 2_000;

/// Cache of the response with all CAs. The request needs no authentication, so it must not read each region's file
/// every time.
#[derive(Debug, Default)]
pub(super) struct Authorities(tokio::sync::Mutex<Option<KnownAuthorities>>);

#[derive(Debug)]
struct KnownAuthorities {
    regions: Vec<Label>,
    until: Time,
    body: Bytes,
}

/// Responds with the purpose of a token.
pub(super) async fn purpose(call: Call) -> Result<Response, Refusal> {
    let secret = call.secret()?;
    Ok(json(&call.controller.decide_in(Queue::UnverifiedClients, move |issuer| issuer.purpose(&secret)).await?))
}

/// Handles a request below `/.well-known/est/`.
pub(super) async fn operation(call: Call) -> Result<Response, Refusal> {
    let path = call.request.uri().path().to_owned();
    let route = path.strip_prefix(est::PREFIX).ok_or_else(unknown_route)?;
    match route.split_once('/') {
        Some((region, operation)) => {
            operation_in_region(call, Label::parse(region).map_err(|_| unknown_route())?, operation).await
        }
        None => operation_without_region(call, route).await,
    }
}

fn unknown_route() -> Refusal {
    Refusal::NotFound(format!("no such route; EST is at {}", est::PREFIX))
}

/// Handles an operation whose path names a region. Responds with whole chains, because a client may save the
/// response unchanged.
async fn operation_in_region(call: Call, region: Label, operation: &str) -> Result<Response, Refusal> {
    // An operation can be followed by `/<name>`, with which the holder of a token names the client.
    let chosen = operation.strip_prefix(est::ENROL).and_then(|rest| rest.strip_prefix('/'));
    let renewed = operation.strip_prefix(est::RENEW).and_then(|rest| rest.strip_prefix('/'));
    let named = if operation == est::CA_CERTIFICATES { call.named_controller() } else { None };
    let moved_to = named.and_then(|named| call.controller.plan().moved_controller_address(&named));
    let certificates = match (call.request.method().clone(), operation) {
        (Method::POST, _) if chosen.is_some() => enrol(call, Some(region), chosen).await?,
        (Method::POST, _) if renewed.is_some() => renew_for(call, renewed.unwrap_or_default()).await?,
        (Method::GET, est::CA_CERTIFICATES) => {
            call.controller.decide_in(Queue::UnverifiedClients, move |issuer| issuer.authorities(&region)).await?
        }
        (Method::POST, est::ENROL) => enrol(call, Some(region), None).await?,
        (Method::POST, est::RENEW) => renew(call, Some(region)).await?,
        _ => return Err(unknown_route()),
    };
    let mut response = respond(est::CERTIFICATES_TYPE, est::encode_certificates(&certificates));
    if let Some(address) = moved_to {
        add_header(&mut response, api::MOVED_HEADER, &address.to_string());
    }
    Ok(response)
}

/// Handles an operation without a region. Responds as RFC 7030 requires: with all CAs (section 4.1.3), or with the
/// issued certificate alone (section 4.2.3).
async fn operation_without_region(call: Call, operation: &str) -> Result<Response, Refusal> {
    let leaf =
        |chain: Vec<CertificateDer<'static>>| Bytes::from(est::encode_certificates(chain.get(..1).unwrap_or_default()));
    let body = match (call.request.method().clone(), operation) {
        (Method::GET, est::CA_CERTIFICATES) => all_authorities(&call).await?,
        (Method::POST, est::ENROL) => leaf(enrol(call, None, None).await?),
        (Method::POST, est::RENEW) => leaf(renew(call, None).await?),
        _ => return Err(unknown_route()),
    };
    let mut response = respond(est::CERTIFICATES_TYPE, body);
    // Clients from before RFC 8951 need this header.
    response.headers_mut().insert("content-transfer-encoding", HeaderValue::from_static("base64"));
    Ok(response)
}

async fn all_authorities(call: &Call) -> Result<Bytes, Refusal> {
    let controller = &call.controller;
    let now = controller.context.clock.now();
    let regions = controller.plan().regions.clone();
    let mut known = controller.authorities.0.lock().await;
    if let Some(known) = known.as_ref().filter(|known| now < known.until && known.regions == regions) {
        return Ok(known.body.clone());
    }
    let certificates = controller.decide_in(Queue::UnverifiedClients, |issuer| issuer.all_authorities()).await?;
    let body = Bytes::from(est::encode_certificates(&certificates));
    *known = Some(KnownAuthorities { regions, until: now.plus_millis(AUTHORITIES_CACHE_MS), body: body.clone() });
    Ok(body)
}

/// Enrols a key with a token. `region` defaults to the token's region. `chosen` is the name that the sender requests.
async fn enrol(
    mut call: Call,
    region: Option<Label>,
    chosen: Option<&str>,
) -> Result<Vec<CertificateDer<'static>>, Refusal> {
    // The body is read before any refusal, but a missing token is reported before a malformed request.
    let key = requested_key(&mut call).await;
    let secret = call.secret()?;
    let key = key?;
    let chosen = chosen.map(label_name).transpose();
    let chosen = chosen.map_err(|error| Refusal::Invalid(error.to_string()))?;
    call.controller.require_settled()?;
    let remote = call.peer.remote;
    let from = remote.ip().to_string();
    let roots = call.parameter("roots").map(str::to_owned);
    let screen = move |issuer: Issuer<'_>| Ok((issuer.precheck(&secret, &key)?, key));
    let (owner, key) = call.controller.decide_in(Queue::UnverifiedClients, screen).await?;
    let (name, chain) = call
        .controller
        .decide_in(Queue::Enrolments(owner), move |issuer| {
            let region = match region {
                Some(region) => region,
                None => region_of(&issuer.purpose(&secret)?)?,
            };
            let (name, chain) = issuer.enrol_as(&secret, &region, &key, &from, chosen.as_ref())?;
            issuer.record_rekey_progress(chain.leaf(), roots.as_deref());
            Ok((name, chain))
        })
        .await?;
    call.controller.context.controller.enrolment.enrolled.add(1);
    // The operator needs a log line for each certificate. It is not rate-limited, because only token holders can cause
    // it.
    tracing::info!(parent: None, %remote, token = secret.id(), "enrolled {name} until {}", chain.name().not_after);
    Ok(chain.certificates())
}

fn region_of(purpose: &api::Purpose) -> Result<Label, Refusal> {
    Ok(crate::names::holder_of(purpose)?.place().region().clone())
}

/// Renews the caller's certificate. `region` defaults to the region in that certificate, and its CA verifies the
/// certificate.
async fn renew(mut call: Call, region: Option<Label>) -> Result<Vec<CertificateDer<'static>>, Refusal> {
    let key = requested_key(&mut call).await?;
    let old = call.peer.chain.first().cloned();
    let old =
        old.ok_or_else(|| Refusal::Forbidden("a renewal needs the old certificate as the client's".to_owned()))?;
    let region = region.or_else(|| glocal_core::access::identity::leaf_name(&old).ok()?.region);
    let region = region.ok_or_else(|| Refusal::Forbidden("the certificate names no region".to_owned()))?;
    call.controller.require_settled()?;
    let roots = call.parameter("roots").map(str::to_owned);
    let dialled = call.dialled();
    let renewed = call.controller.decide_in(call.queue_of_renewal(), move |issuer| {
        let (holder, chain) = issuer.renew(&old, &region, &key, dialled.as_ref())?;
        issuer.record_rekey_progress(chain.leaf(), roots.as_deref());
        Ok((holder, chain))
    });
    let (holder, chain) = renewed.await?;
    let context = &call.controller.context;
    context.controller.enrolment.renewed.add(1);
    if context.may_log_unknown_peer() {
        tracing::info!(parent: None, remote = %call.peer.remote, "renewed {holder} until {}", chain.name().not_after);
    }
    Ok(chain.certificates())
}

/// Renews the certificate of another machine, for the holder of a token with chosen names.
async fn renew_for(mut call: Call, name: &str) -> Result<Vec<CertificateDer<'static>>, Refusal> {
    let body = call.body(ENROLL_REQUEST_BYTES_MAX).await?;
    let secret = call.secret()?;
    let name = label_name(name).map_err(|error| Refusal::Invalid(error.to_string()))?;
    let lacks_old = || Refusal::Invalid("the old certificate must follow the request, in PEM form".to_owned());
    let (request, old) = est::split_renewal(&body).ok_or_else(lacks_old)?;
    let key = key_of(request)?;
    call.controller.require_settled()?;
    let roots = call.parameter("roots").map(str::to_owned);
    let screen = move |issuer: Issuer<'_>| Ok((issuer.precheck(&secret, &key)?, key));
    let (owner, key) = call.controller.decide_in(Queue::UnverifiedClients, screen).await?;
    let renewed = call.controller.decide_in(Queue::Enrolments(owner), move |issuer| {
        let (holder, chain) = issuer.renew_for(&secret, &name, &old, &key)?;
        issuer.record_rekey_progress(chain.leaf(), roots.as_deref());
        Ok((holder, chain))
    });
    let (holder, chain) = renewed.await?;
    call.controller.context.controller.enrolment.renewed.add(1);
    let remote = call.peer.remote;
    tracing::info!(parent: None, %remote, token = secret.id(), "renewed {holder} until {}", chain.name().not_after);
    Ok(chain.certificates())
}

/// Reads the whole body, and returns the key in its certificate request. A response that is sent before the body is
/// read could be lost in a connection reset.
async fn requested_key(call: &mut Call) -> Result<PublicKey, Refusal> {
    key_of(&call.body(ENROLL_REQUEST_BYTES_MAX).await?)
}

fn key_of(request: &[u8]) -> Result<PublicKey, Refusal> {
    let key = est::requested_key(request).map_err(|error| Refusal::Invalid(error.to_string()))?;
    PublicKey::from_der(&key).map_err(|_| Refusal::Invalid(est::RequestError::KeyKind.to_string()))
}
