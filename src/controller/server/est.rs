//! The operations of EST (RFC 7030), and the description of a token.

use glocal_core::limits::ENROLL_REQUEST_BYTES_MAX;
use glocal_core::name::Label;
use glocal_enroll::est;
use glocal_fabric::pki::PublicKey;
use hyper::Method;
use rustls_pki_types::CertificateDer;

use super::call::{Call, Response, json, respond};
use crate::issuer::Refusal;

/// Says what a token is for.
pub(super) async fn purpose(call: Call) -> Result<Response, Refusal> {
    let secret = call.secret()?;
    Ok(json(&call.controller.decide(move |issuer| issuer.purpose(&secret)).await?))
}

/// Answers a request below `/.well-known/est/<region>/`.
pub(super) async fn operation(call: Call) -> Result<Response, Refusal> {
    let unknown = || Refusal::NotFound(format!("no such route; EST is at {}<region>/", est::PREFIX));
    let path = call.request.uri().path().to_owned();
    let (region, operation) =
        path.strip_prefix(est::PREFIX).and_then(|rest| rest.split_once('/')).ok_or_else(unknown)?;
    let region = Label::parse(region).map_err(|_| unknown())?;
    let certificates = match (call.request.method().clone(), operation) {
        (Method::GET, est::CA_CERTIFICATES) => {
            call.controller.decide(move |issuer| issuer.authorities(&region)).await?
        }
        (Method::POST, est::ENROL) => enrol(call, region).await?,
        (Method::POST, est::RENEW) => renew(call, region).await?,
        _ => return Err(unknown()),
    };
    Ok(respond(est::CERTIFICATES_TYPE, est::encode_certificates(&certificates)))
}

async fn enrol(mut call: Call, region: Label) -> Result<Vec<CertificateDer<'static>>, Refusal> {
    let key = requested_key(&mut call).await;
    let secret = call.secret()?;
    let key = key?;
    call.controller.require_settled()?;
    let remote = call.peer.remote;
    let from = remote.ip().to_string();
    let (name, chain) = call.controller.decide(move |issuer| issuer.enrol(&secret, &region, &key, &from)).await?;
    call.controller.context.enrolment.enrolled.add(1);
    // A line for each certificate is the operator's record. Only holders of a token can cause one.
    tracing::info!(parent: None, %remote, token = secret.id(), "enrolled {name} until {}", chain.name().not_after);
    Ok(chain.certificates())
}

async fn renew(mut call: Call, region: Label) -> Result<Vec<CertificateDer<'static>>, Refusal> {
    let key = requested_key(&mut call).await?;
    let old = call.peer.chain.first().cloned();
    let old =
        old.ok_or_else(|| Refusal::Forbidden("a renewal needs the old certificate as the client's".to_owned()))?;
    call.controller.require_settled()?;
    let (holder, chain) = call.controller.decide(move |issuer| issuer.renew(&old, &region, &key)).await?;
    let context = &call.controller.context;
    context.enrolment.renewed.add(1);
    if context.logs_unknown_peer() {
        tracing::info!(parent: None, remote = %call.peer.remote, "renewed {holder} until {}", chain.name().not_after);
    }
    Ok(chain.certificates())
}

/// Reads the whole body. An answer before that could be lost when the connection is reset.
async fn requested_key(call: &mut Call) -> Result<PublicKey, Refusal> {
    let body = call.body(ENROLL_REQUEST_BYTES_MAX).await?;
    let key = est::requested_key(&body).map_err(|error| Refusal::Invalid(error.to_string()))?;
    PublicKey::from_der(&key).map_err(|_| Refusal::Invalid(est::RequestError::Signature.to_string()))
}
