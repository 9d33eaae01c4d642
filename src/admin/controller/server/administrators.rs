//! Handles the HTTP requests of a tenant's administrators, such as those to create enrolment tokens or list clients.
//! The tenant comes from the caller's certificate.
//!
//! Each administrator has one request in progress at a time, and the requests of a tenant's administrators are
//! serialised. No shared queue is held while waiting for a peer, so an administrator that sends or reads slowly cannot
//! prevent another one from revoking it.

use std::time::Duration;

use glocal_core::access::identity::leaf_name;
use glocal_core::limits::{TENANT_PART_BYTES_MAX, TENANT_REQUEST_BYTES_MAX, TENANT_REQUEST_PAUSE_MS};
use glocal_core::name::{NodeId, TenantId};
use glocal_core::usage::{Day, GroupBy};
use glocal_enroll::api::{Extras, NewToken, Purpose, Reach};
use glocal_fabric::plan::NodePlan;
use glocal_node::reload::answer_administrator;
use glocal_os::clock::unix_now;
use glocal_protocol::ConfinementEffects;
use glocal_wire::bundle::encode_answer;

use super::call::{Call, Response, json, respond};
use super::queues::Queue;
use crate::Directory;
use crate::directory::reports;
use crate::directory::tokens::Creator;
use crate::issuer::{Issuer, Refusal};
use crate::limits::ENROLL_REQUEST_BYTES_MAX;

/// The sender of a request.
struct Administrator {
    tenant: TenantId,
    place: NodeId,
    creator: Creator,
}

impl Administrator {
    /// Authenticates the sender, and waits until its request may run. The caller must have read the body.
    async fn admit(call: &Call) -> Result<Self, Refusal> {
        let Self { tenant, place, .. } = Self::identify(call)?;
        let queues = &call.controller.queues;
        // A waiting request keeps its slot in the pool of handshakes, so a flood of requests only evicts connections
        // from the same network.
        let own_turn = queues.wait_for_head(Queue::Administrator(tenant.clone(), place)).await?;
        call.peer.queue_head.get_or_init(|| own_turn);
        call.peer.authenticated.cancel();
        // A request may list all tokens, so each tenant's requests are rate-limited.
        let _turn = queues.wait_for_head(Queue::Pauses(tenant)).await?;
        tokio::time::sleep(Duration::from_millis(TENANT_REQUEST_PAUSE_MS)).await;
        // The administrator may have lost its permissions while it waited.
        Self::identify(call)
    }

    /// Returns the directory that records changes under this administrator's name.
    fn directory(&self, call: &Call) -> Directory {
        let by = format!("administrator {}/{} at {}", self.tenant, self.place, call.peer.remote.ip());
        call.controller.directory.on_behalf_of(by)
    }

    /// Authenticates the sender by its certificate, and checks that the bundle lists it as an administrator.
    fn identify(call: &Call) -> Result<Self, Refusal> {
        let trust = call.controller.context.trust();
        let principal = trust.identify_client(&call.peer.chain, unix_now()).map_err(Refusal::of_certificate)?;
        let tenant = principal.tenant().clone();
        let place = principal.named().map(|(region, agent)| NodeId::new(region.clone(), agent.clone()));
        let listed = trust.bundle().section(tenant.as_str()).map_or(&[][..], |section| &section.administrators.agents);
        let leaf = call.peer.chain.first().and_then(|der| leaf_name(der).ok());
        let (Some(place), Some(leaf), Some(issuer)) =
            (place.filter(|place| listed.contains(place)), leaf, principal.issuer())
        else {
            let text = format!("this client is no administrator of '{tenant}'; the operator names them in the plan");
            return Err(Refusal::Forbidden(text));
        };
        let creator = Creator {
            name: place.to_string(),
            issuer: issuer.0,
            serial: leaf.serial,
            not_before: leaf.not_before.0,
            not_after: Some(leaf.not_after.0),
        };
        Ok(Self { tenant, place, creator })
    }
}

pub(super) async fn list_tokens(call: Call) -> Result<Response, Refusal> {
    let tenant = Administrator::admit(&call).await?.tenant;
    let list = call.controller.decide_in(Queue::Tokens(tenant.clone()), move |issuer| issuer.tokens(Some(&tenant)));
    Ok(json(&list.await?))
}

pub(super) async fn list_clients(call: Call) -> Result<Response, Refusal> {
    let tenant = Administrator::admit(&call).await?.tenant;
    // The response can be megabytes long, so it is encoded on a blocking thread, not on the server's thread.
    let queue = Queue::Tokens(tenant.clone());
    call.controller.decide_in(queue, move |issuer| Ok(json(&issuer.clients(Some(&tenant))?))).await
}

/// Responds with the clients that the administrator in the query has enrolled.
pub(super) async fn enrolled(call: Call) -> Result<Response, Refusal> {
    let tenant = Administrator::admit(&call).await?.tenant;
    let by = match (call.parameter("region"), call.parameter("name")) {
        (None, None) => None,
        (region, name) => {
            let place = format!("{}/{}", region.unwrap_or_default(), name.unwrap_or_default());
            let invalid = |_| Refusal::Invalid("the query needs region=<region>&name=<name>".to_owned());
            Some(NodeId::parse(&place).map_err(invalid)?)
        }
    };
    let queue = Queue::Tokens(tenant.clone());
    call.controller.decide_in(queue, move |issuer| Ok(json(&issuer.enrolled(&tenant, by.as_ref())?))).await
}

pub(super) async fn create_token(mut call: Call) -> Result<Response, Refusal> {
    let body = call.body(ENROLL_REQUEST_BYTES_MAX).await?;
    let administrator = Administrator::admit(&call).await?;
    let directory = administrator.directory(&call);
    let Administrator { tenant, creator, .. } = administrator;
    let NewToken { agent, uses, ttl_s, days, chosen_names } =
        serde_json::from_slice(&body).map_err(|error| Refusal::Invalid(error.to_string()))?;
    // This check comes first, so that the response reveals nothing about other tenants.
    if !agent.starts_with(&format!("{tenant}/")) {
        return Err(Refusal::Forbidden(format!("you can make tokens only for clients of '{tenant}'")));
    }
    call.controller.require_settled()?;
    let purpose = Purpose { broker: false, name: agent };
    let extras = Extras { days, chosen_names };
    let queue = Queue::Tokens(tenant);
    let leaf = call.peer.chain.first().cloned();
    let create = call.controller.decide_in(queue, move |issuer| {
        // An attacker with a retired CA could otherwise enrol keys under the new CA.
        if let Some(leaf) = leaf {
            issuer.check_provenance(&leaf)?;
        }
        Issuer { directory: &directory, ..issuer }.create_token(purpose, uses, ttl_s, extras, Some(creator))
    });
    Ok(json(&create.await?))
}

pub(super) async fn delete_token(call: Call, id: String) -> Result<Response, Refusal> {
    let administrator = Administrator::admit(&call).await?;
    let directory = administrator.directory(&call);
    let tenant = administrator.tenant;
    let delete = call.controller.decide_in(Queue::Tokens(tenant.clone()), move |issuer| {
        Issuer { directory: &directory, ..issuer }.delete_token(Some(&tenant), &id)
    });
    Ok(json(&delete.await?))
}

/// Responds with the tenant's regions, and with the tenant's brokers that may lack the requested `version` of the
/// bundle.
pub(super) async fn reach(call: Call) -> Result<Response, Refusal> {
    let id = Administrator::admit(&call).await?.tenant;
    let version = call.parameter("version").and_then(|version| version.parse().ok());
    let version = version.ok_or_else(|| Refusal::Invalid("the query needs version=<number>".to_owned()))?;
    let reach = call.controller.decide_in(Queue::Tokens(id.clone()), move |issuer| reach_of(issuer, &id, version));
    Ok(json(&reach.await?))
}

/// Builds the response of [`reach`].
fn reach_of(issuer: Issuer<'_>, id: &TenantId, version: u64) -> Result<Reach, Refusal> {
    let tenant = issuer
        .plan
        .tenant(id.as_str())
        .ok_or_else(|| Refusal::NotReady(format!("the controller's plan lacks '{id}'")))?;
    let section = issuer.bundle.section(id.as_str());
    let acting = section.map(|section| issuer.directory.protection(issuer.bundle, section).acting);
    let distant_sites = section.iter().flat_map(|section| section.distant_sites());
    let site_regions: std::collections::BTreeSet<_> = distant_sites.map(|(_, region)| region.to_string()).collect();
    let sites = section.iter().flat_map(|section| section.sites());
    let mut reach = Reach {
        regions: tenant.regions.iter().map(ToString::to_string).collect(),
        pending: Vec::new(),
        revoked: Vec::new(),
        administrators: acting.iter().flatten().map(ToString::to_string).collect(),
        site_regions: site_regions.into_iter().collect(),
        sites: sites.filter_map(|site| Some((site.name.to_string(), site.broker()?.region().to_string()))).collect(),
    };

    let serves_tenant = |node: &&NodePlan| !node.is_controller() && issuer.plan.serves(node, tenant);
    for node in issuer.plan.nodes.iter().filter(serves_tenant) {
        match reports::membership(issuer.directory, issuer.plan, issuer.bundle, node) {
            reports::Membership::Revoked => reach.revoked.push(node.id.to_string()),
            state if state.may_lack(version) => reach.pending.push(node.id.to_string()),
            _ => {}
        }
    }
    Ok(reach)
}

/// Responds with the effects that `confine_sites` has, or would have, on the tenant's brokers.
pub(super) async fn confinement(call: Call) -> Result<Response, Refusal> {
    let id = Administrator::admit(&call).await?.tenant;
    let effects = call.controller.decide_in(Queue::Tokens(id.clone()), move |issuer| {
        let section = issuer.bundle.section(id.as_str());
        let section = section.ok_or_else(|| Refusal::NotReady(format!("the controller's bundle lacks '{id}'")))?;
        Ok(ConfinementEffects::of(issuer.bundle.head(), section))
    });
    Ok(json(&effects.await?))
}

/// Serves `glocal tenant`, also for tenants whose edges do not reach the controller.
pub(super) async fn tenant_request(mut call: Call) -> Result<Response, Refusal> {
    // Authenticate first, so that the controller buffers no large body from an unknown peer.
    Administrator::identify(&call)?;
    let body = call.body(TENANT_REQUEST_BYTES_MAX).await?;
    let tenant = Administrator::admit(&call).await?.tenant;
    let answer = answer_administrator(&call.controller.context, &tenant, &body, TENANT_PART_BYTES_MAX).await;
    let bytes = encode_answer(&answer).map_err(|error| Refusal::NotReady(error.to_string()))?;
    Ok(respond("application/octet-stream", bytes))
}

/// Reports the usage of the administrator's tenant.
pub(super) async fn usage(call: Call) -> Result<Response, Refusal> {
    let tenant = Administrator::admit(&call).await?.tenant;
    let day = |name| call.parameter(name).and_then(Day::parse);
    let days = day("from").zip(day("to"));
    let days =
        days.ok_or_else(|| Refusal::Invalid("the query needs 'from' and 'to', such as 2026-11-01".to_owned()))?;
    let by = match call.parameter("by") {
        None | Some("tenant") => GroupBy::Tenant,
        Some("broker") => GroupBy::Broker,
        Some("day") => GroupBy::Day,
        Some("edge") => GroupBy::Edge,
        Some(_) => return Err(Refusal::Invalid("'by' is tenant, broker, day or edge".to_owned())),
    };
    let state_dir = call.controller.context.config().state_dir.clone();
    let queue = Queue::Tokens(tenant.clone());
    let reached = call.controller.context.control.reached().await;
    let is_silent = move |broker: &NodeId| !reached.contains_key(broker);
    call.controller
        .decide_in(queue, move |issuer| Ok(json(&issuer.usage(&state_dir, days, by, Some(&tenant), is_silent)?)))
        .await
}
