//! Simulates requests from one tenant to another under a *grant*, the other tenant's permission, and checks their
//! responses. Each tenant, the *owner*, lets the next one send requests to its subjects `b.>`.
//!
//! Every subscriber of the owner responds, and sets a reply subject on its response. These invariants always hold:
//!
//! - The owner never sees the caller's reply subject, and the caller never sees that of a response.
//! - A response reaches only its caller, under the reply subject of the matching request.
//! - A request gets at most one response, and none that was sent after the grant was revoked.
//!
//! Without changes and faults, every request with a responder gets a response.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use glocal_core::access::bundle::GrantAccess;
use glocal_core::access::bundle::Section;
use glocal_core::name::Class;

use crate::client::Publish;
use crate::oracle::{Delivered, MessageId, Violation, ensure};
use crate::world::World;

/// Number of steps in which brokers must read all requests, before the grants are revoked.
const STEPS_TO_READ: usize = 200;

/// Requests and responses that may be in transit.
#[derive(Debug, Default)]
pub(crate) struct Calls {
    requests: BTreeMap<MessageId, Request>,
    responses: BTreeMap<MessageId, Response>,
    /// True if the grants have been revoked.
    are_grants_revoked: bool,
}

#[derive(Debug)]
struct Request {
    inbox: String,
    has_responder: bool,
    response: Option<MessageId>,
    /// Subscriptions of the caller that have received the response.
    answered: BTreeSet<u32>,
}

#[derive(Debug)]
struct Response {
    request: MessageId,
    is_granted: bool,
}

impl World {
    /// Sends a request to the tenant that has granted it.
    pub(crate) fn call(&mut self, number: u32) {
        let Some(view) = self.oracle.clients.get(&number).filter(|view| !view.superuser) else { return };
        let Some(client) = self.clients.get(&number).filter(|client| !client.inbox.is_empty()) else { return };
        let owner = self.plan.grantor(view.tenant);
        if self.calls.are_grants_revoked {
            return;
        }
        let id = &self.plan.tenants[owner];
        let inbox = format!("{}{:x}", client.inbox, self.random.bits());
        let class = self.random.pick(&Class::ALL).copied().unwrap_or(Class::Live);
        let raw = self.random.pick(&["b.a", "b.b", "b.c.a"]).copied().unwrap_or_default();
        let name = format!("T.{id}.{}.{raw}", class.as_str());
        let publish = Publish { name: &name, class, reply: &inbox, payload_bytes: 30, numbered: true };
        let Some(request) = self.publish_without_notice(number, &publish, owner, raw) else { return };
        self.calls
            .requests
            .insert(request, Request { inbox, has_responder: false, response: None, answered: BTreeSet::new() });
    }

    /// Publishes a message for which the publisher expects no no-responders notice.
    fn publish_without_notice(
        &mut self,
        number: u32,
        publish: &Publish<'_>,
        tenant: usize,
        raw: &str,
    ) -> Option<MessageId> {
        let id = self.publish(number, publish, tenant, raw, false)?;
        self.clients.get_mut(&number)?.requests.retain(|(_, other)| *other != id);
        Some(id)
    }

    /// Responds to a delivery if it is a call. Returns false for any other message.
    pub(crate) fn respond_to_call(&mut self, number: u32, id: MessageId, got: &Delivered) -> Result<bool, Violation> {
        let Some(request) = self.calls.requests.get_mut(&id) else { return Ok(false) };
        ensure!(got.reply != request.inbox, "isolation: client {number} has seen the reply subject of call {id:?}");
        request.has_responder = true;
        let Some(tenant) = self.oracle.messages.get(&id).map(|message| message.tenant) else { return Ok(true) };
        let class = self.random.pick(&Class::ALL).copied().unwrap_or(Class::Live);
        let publish = Publish { name: &got.reply, class, reply: "_INBOX.trap", payload_bytes: 20, numbered: false };
        let Some(answer) = self.publish_without_notice(number, &publish, tenant, &got.reply) else { return Ok(true) };
        self.calls.responses.insert(answer, Response { request: id, is_granted: !self.calls.are_grants_revoked });
        Ok(true)
    }

    /// Checks a delivery if it is a response to a caller outside the owner's tenant. Returns false for other
    /// deliveries.
    pub(crate) fn receive_response(&mut self, number: u32, id: MessageId, got: &Delivered) -> Result<bool, Violation> {
        let Some(view) = self.oracle.clients.get(&number).filter(|view| !view.superuser) else { return Ok(false) };
        let is_foreign = self.oracle.messages.get(&id).is_some_and(|message| message.tenant != view.tenant);
        if !is_foreign {
            return Ok(false);
        }
        let Some(answer) = self.calls.responses.get(&id) else { return Ok(false) };
        let call = answer.request;
        let Some(request) = self.calls.requests.get_mut(&call) else { return Ok(false) };
        let raw = got.name.strip_prefix("T.").and_then(|rest| rest.splitn(3, '.').nth(2)).unwrap_or(&got.name);
        ensure!(call.0 == number && raw == request.inbox, "isolation: client {number} got the answer to {call:?}");
        ensure!(got.reply.is_empty(), "isolation: the answer to {call:?} has the reply subject '{}'", got.reply);
        ensure!(answer.is_granted, "isolation: call {call:?} was answered after the end of its grant");
        let is_first =
            *request.response.get_or_insert(id) == id && got.sids.iter().all(|sid| request.answered.insert(*sid));
        ensure!(is_first, "isolation: call {call:?} got a second answer");
        self.stats.answered += 1;
        *self.received.entry((view.tenant, got.class.code())).or_default() += 1;
        Ok(true)
    }

    /// Sends a call from every client, and revokes the grants as soon as the brokers have read these requests.
    pub(crate) fn end_calls(&mut self) -> Result<(), Violation> {
        for number in self.clients.keys().copied().collect::<Vec<_>>() {
            self.call(number);
        }
        for _ in 0..STEPS_TO_READ {
            let mut unread = self.clients.values().flat_map(|client| &client.unread);
            if !unread.any(|(_, id)| self.calls.requests.contains_key(id)) {
                return self.revoke_grants();
            }
            self.pump(false)?;
        }
        Ok(())
    }

    fn revoke_grants(&mut self) -> Result<(), Violation> {
        self.calls.are_grants_revoked = true;
        let mut sections = self.plan.sections();
        for section in &mut sections {
            Arc::<Section>::make_mut(section).grants.retain(|grant| grant.access != GrantAccess::Request);
        }
        for broker in self.brokers.iter().flatten() {
            ensure!(broker.tenants.renew(sections.clone()).is_ok(), "a broker refuses the bundle");
        }
        Ok(())
    }
}

impl Calls {
    /// Checks that each request with a responder has its response, after a phase without changes and faults.
    pub(crate) fn check_answered(&self) -> Result<(), Violation> {
        let unanswered = self.requests.iter().find(|(_, request)| request.has_responder && request.response.is_none());
        ensure!(unanswered.is_none(), "a call has a responder, but no answer: {unanswered:?}");
        Ok(())
    }

    /// Forgets all calls when the simulation is at rest.
    pub(crate) fn rest(&mut self) {
        self.requests.clear();
        self.responses.clear();
    }
}
