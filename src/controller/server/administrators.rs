//! Requests of a tenant's administrators. The tenant comes from the certificate, and has one request at a time.

use std::sync::Arc;
use std::time::Duration;

use glocal_core::access::identity::leaf_name;
use glocal_core::limits::{ENROLL_REQUEST_BYTES_MAX, TENANT_REQUEST_BYTES_MAX, TENANT_REQUEST_PAUSE_MS};
use glocal_core::name::{NodeId, TenantId};
use glocal_enroll::api::{NewToken, Purpose};
use glocal_node::reload::answer_administrator;
use glocal_node::trust::unix_now;
use glocal_wire::bundle::encode_answer;

use super::call::{Call, Response, Turn, json, respond};
use crate::directory::tokens::Creator;
use crate::issuer::Refusal;

/// An administrator during its tenant's turn. Work that outlasts the connection keeps this value, and so the turn.
struct Administrator {
    turn: Arc<Turn>,
    creator: Creator,
}

impl Administrator {
    async fn of(call: &Call) -> Result<Self, Refusal> {
        let trust = call.controller.context.trust();
        let principal = trust.identify_client(&call.peer.chain, unix_now()).map_err(Refusal::of_certificate)?;
        let tenant = principal.tenant().clone();
        let place = principal.named().map(|(region, agent)| NodeId::new(region.clone(), agent.clone()));
        let listed = trust.bundle().section(tenant.as_str()).map_or(&[][..], |section| &section.administrators.agents);
        let leaf = call.peer.chain.first().and_then(|der| leaf_name(der).ok());
        let (Some(place), Some(leaf), Some(issuer)) =
            (place.filter(|place| listed.contains(place)), leaf, principal.issuer())
        else {
            let text = format!("this agent is no administrator of '{tenant}'; the operator names them in the plan");
            return Err(Refusal::Forbidden(text));
        };

        // Requests wait as unknown peers, so a tenant with many of them displaces only its own network.
        let pause = Duration::from_millis(TENANT_REQUEST_PAUSE_MS);
        let turn = loop {
            match Turn::take(&call.controller, &tenant) {
                Some(turn) => break Arc::new(turn),
                None => tokio::time::sleep(pause).await,
            }
        };
        let turn = Arc::clone(call.peer.turn.get_or_init(|| turn));
        let creator =
            Creator { name: place.to_string(), issuer: issuer.0, serial: leaf.serial, not_before: leaf.not_before.0 };
        let administrator = Self { turn, creator };
        call.peer.known.cancel();
        // A request can cost a list of all tokens, so each takes some time.
        tokio::time::sleep(pause).await;
        Ok(administrator)
    }

    fn tenant(&self) -> &TenantId {
        self.turn.tenant()
    }

    fn creator(&self) -> Creator {
        self.creator.clone()
    }
}

pub(super) async fn list_tokens(call: Call) -> Result<Response, Refusal> {
    let administrator = Administrator::of(&call).await?;
    let list = call.controller.decide(move |issuer| issuer.tokens(Some(administrator.tenant())));
    Ok(json(&list.await?))
}

pub(super) async fn create_token(mut call: Call) -> Result<Response, Refusal> {
    let body = call.body(ENROLL_REQUEST_BYTES_MAX).await?;
    let administrator = Administrator::of(&call).await?;
    let NewToken { agent, uses, ttl_s } =
        serde_json::from_slice(&body).map_err(|error| Refusal::Invalid(error.to_string()))?;
    // This comes before any other check, so that the answer says nothing about other tenants.
    if !agent.starts_with(&format!("{}/", administrator.tenant())) {
        return Err(Refusal::Forbidden(format!("you can make tokens only for agents of '{}'", administrator.tenant())));
    }
    call.controller.require_settled()?;
    let purpose = Purpose { broker: false, name: agent };
    let create =
        call.controller.decide(move |issuer| issuer.create_token(purpose, uses, ttl_s, Some(administrator.creator())));
    let created = create.await?;
    let info = &created.info;
    tracing::info!(token = info.id, by = info.by, "an administrator has made a token for {}", info.purpose.name);
    Ok(json(&created))
}

pub(super) async fn delete_token(call: Call, id: String) -> Result<Response, Refusal> {
    let administrator = Administrator::of(&call).await?;
    let delete = call.controller.decide(move |issuer| issuer.delete_token(Some(administrator.tenant()), &id));
    Ok(json(&delete.await?))
}

/// Serves `glocal tenant`, also for tenants whose edges do not reach the controller.
pub(super) async fn tenant_request(mut call: Call) -> Result<Response, Refusal> {
    let administrator = Administrator::of(&call).await?;
    let body = call.body(TENANT_REQUEST_BYTES_MAX).await?;
    let answer = answer_administrator(&call.controller.context, administrator.tenant(), &body).await;
    let bytes = encode_answer(&answer).map_err(|error| Refusal::NotReady(error.to_string()))?;
    Ok(respond("application/octet-stream", bytes))
}
