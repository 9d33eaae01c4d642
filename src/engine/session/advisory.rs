//! Advisories: messages from the node to a tenant about the tenant's own sessions
//! (`T.<tenant>.ctrl.advisory.<event>[.<region>.<agent>]`).
//!
//! The node publishes each advisory as INTERNAL, through the same policy and routing as all messages. Their rate is
//! limited per tenant. The next advisory reports how many were left out.

use std::sync::Arc;

use glocal_core::access::identity::Principal;
use glocal_core::count::Drop as DropReason;
use glocal_core::deny::Deny;
use glocal_core::keys::TenantKey;
use glocal_core::limits::ADVISORIES_PER_SECOND;
use glocal_core::name::{Class, Label};
use glocal_core::queue::session::Dialect;
use glocal_core::quota::rate::LineLimit;
use glocal_core::tenant::Tenant;
use glocal_core::time::Time;
use hashbrown::HashMap;
use parking_lot::Mutex;

use crate::driver::Command;
use crate::session::client::{Client, Effects, Identity, Outgoing, Unpublished};
use crate::session::event::Event;
use crate::shared::Shared;

/// Publisher of advisories.
#[derive(Debug)]
pub struct Advisor {
    shared: Arc<Shared>,
    /// Publishing session for each tenant. Each has its own lock, so that no tenant waits for another one.
    voices: Mutex<HashMap<TenantKey, Arc<Mutex<Voice>>>>,
}

#[derive(Debug)]
struct Voice {
    identity: Identity,
    client: Client,
    limiter: LineLimit,
}

impl Advisor {
    /// Returns an advisor that has not sent anything yet.
    #[must_use]
    pub fn new(shared: Arc<Shared>) -> Self {
        Self { shared, voices: Mutex::default() }
    }

    /// Sends the tenant of `principal` an advisory about one of its sessions, unless the tenant has no subscribers.
    /// Returns commands for the control half, which end subscriptions after their last delivery.
    #[must_use]
    pub fn report(&self, principal: &Principal, session: u64, event: &Event, now: Time) -> Vec<Command> {
        let id = principal.tenant();
        let Some(tenant) = self.shared.tenant(id.as_str()) else { return Vec::new() };
        let table = tenant.table();
        if table.filters() == 0 && table.unsynced().is_empty() {
            return Vec::new();
        }
        drop(table);
        let voice = self.voice(&tenant, now);
        let mut voice = voice.lock();
        let voice = &mut *voice;
        if !voice.limiter.allow(now) {
            return Vec::new();
        }
        let name = name(principal, event);
        let payload = payload(&self.shared, principal, session, event, voice.limiter.take_left_out()).to_string();
        let outgoing = Outgoing { name: name.as_bytes(), payload: payload.as_bytes(), ..Outgoing::default() };
        self.say(voice, &tenant, &outgoing, now)
    }

    /// Publishes an advisory of a tenant's home. Returns commands for the control half.
    #[must_use]
    pub fn publish(&self, tenant: &Arc<Tenant>, name: &str, payload: &[u8], now: Time) -> Vec<Command> {
        let outgoing = Outgoing { name: name.as_bytes(), payload, ..Outgoing::default() };
        self.say(&mut self.voice(tenant, now).lock(), tenant, &outgoing, now)
    }

    /// Publishes a message that a stream has stored, in the class `bulk`. Returns commands for the control half.
    #[must_use]
    pub fn republish(
        &self,
        tenant: &Arc<Tenant>,
        name: &str,
        headers: &[u8],
        payload: &[u8],
        now: Time,
    ) -> Vec<Command> {
        // A raw name could be one that tenants share.
        let name = format!("T.{}.bulk.{name}", tenant.id());
        let outgoing =
            Outgoing { name: name.as_bytes(), headers, payload, class: Some(Class::Bulk), ..Outgoing::default() };
        self.say(&mut self.voice(tenant, now).lock(), tenant, &outgoing, now)
    }

    fn say(&self, voice: &mut Voice, tenant: &Tenant, outgoing: &Outgoing<'_>, now: Time) -> Vec<Command> {
        let mut effects = Effects::default();
        let published = loop {
            // The caller has no later turn for this message, so it is published completely in this call.
            effects.batch.work.begin();
            let published = voice.client.publish(&voice.identity, outgoing, false, now, &mut effects);
            if published.as_ref().err() != Some(&Unpublished::Later) {
                break published;
            }
        };
        voice.client.abandon();
        if let Err(unpublished) = published {
            let reason = match unpublished {
                // The node never waits for room.
                Unpublished::Wait(_) | Unpublished::Denied(_, Deny::Congested) => DropReason::Congested,
                Unpublished::Denied(_, Deny::PayloadTooLarge) => DropReason::TooLarge,
                _ => DropReason::Malformed,
            };
            tenant.counters().class(outgoing.class.unwrap_or(Class::Ctrl)).dropped(reason, 1);
        }
        effects.flush(&self.shared, now);
        effects.commands
    }

    fn voice(&self, tenant: &Arc<Tenant>, now: Time) -> Arc<Mutex<Voice>> {
        let make = || {
            let internal = Arc::new(Principal::internal(tenant.id().clone()));
            let identity = Identity::new(Arc::clone(&self.shared), internal, None);
            let client = Client::open(&identity, Arc::clone(tenant), Dialect::Native, Class::Ctrl, true, now);
            let limiter = LineLimit::new(ADVISORIES_PER_SECOND);
            Arc::new(Mutex::new(Voice { identity, client, limiter }))
        };
        Arc::clone(self.voices.lock().entry(tenant.key()).or_insert_with(make))
    }
}

fn name(principal: &Principal, event: &Event) -> String {
    let head = format!("T.{}.ctrl.advisory.{}", principal.tenant(), event.token());
    match principal.named() {
        Some((region, agent)) => format!("{head}.{region}.{agent}"),
        None => head,
    }
}

fn payload(shared: &Shared, principal: &Principal, session: u64, event: &Event, left_out: u64) -> serde_json::Value {
    let mut body = serde_json::json!({
        "event": event.token(),
        "node": shared.node.to_string(),
        "session": session,
        "region": principal.region().map(Label::as_str),
        "agent": principal.agent().map(Label::as_str),
        "uid": principal.uid(),
    });
    let more = match event {
        Event::Connect => serde_json::json!({}),
        Event::Disconnect { reason } => serde_json::json!({ "reason": reason }),
        Event::Denied { access, subject, code } => {
            serde_json::json!({ "access": access, "subject": subject, "code": code })
        }
        Event::SlowConsumer { dropped } => serde_json::json!({ "dropped": dropped }),
    };
    if let (Some(body), serde_json::Value::Object(more)) = (body.as_object_mut(), more) {
        body.extend(more);
        if left_out > 0 {
            body.insert("left_out".to_owned(), left_out.into());
        }
    }
    body
}

#[cfg(test)]
mod tests;
