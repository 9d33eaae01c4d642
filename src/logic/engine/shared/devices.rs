//! Table of this broker's MQTT sessions by client id. It holds the connected sessions and the *parked* sessions, which
//! wait for their client to reconnect.
//!
//! A session's key consists of its tenant, agent and client id, so no agent can take over another agent's session. A
//! new connection that finds its key in use claims the key, and retries until the session is parked or has ended.

use std::sync::Arc;

use bytes::Bytes;
use glocal_core::access::identity::Principal;
use glocal_core::mqtt::REPLY_PREFIX;
use glocal_core::mqtt::stored::{Attachment, Enqueued, Event};
use glocal_core::name::TenantId;
use glocal_core::queue::notes::Note;
use glocal_core::queue::session::SessionHandle;
use glocal_core::quota::memory::Trim as _;
use glocal_core::tenant::Tenant;
use hashbrown::HashMap;
use parking_lot::Mutex;

use super::commits::{Commits, Outcome};
use super::recent_wills::RecentWills;
use crate::message::asked::PendingRequest;

/// Tenant, agent and client id of a session.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct SessionKey(Arc<str>);

impl SessionKey {
    /// Returns the key for a client id. If the certificate has no region and agent, its uid replaces them.
    pub(crate) fn new(principal: &Principal, client_id: &str) -> Self {
        let tenant = principal.tenant();
        Self(Arc::from(match principal.named() {
            Some((region, agent)) => format!("{tenant}/{region}/{agent} {client_id}"),
            None => format!("{tenant}/{} {client_id}", principal.uid()),
        }))
    }

    /// Returns the key under which a session store has the session.
    pub(crate) fn text(&self) -> Arc<str> {
        Arc::clone(&self.0)
    }
}

/// Splits the text of a [`SessionKey`] into agent and client id. The agent is `None` for a certificate without region
/// and agent.
#[must_use]
pub fn split_session_key(key: &str) -> (Option<&str>, &str) {
    let (owner, client_id) = key.split_once(' ').unwrap_or((key, ""));
    let agent = match owner.split_once('/') {
        // A named agent has the form `<region>/<agent>`.
        Some((_tenant, agent)) if agent.contains('/') => Some(agent),
        _ => None,
    };
    (agent, client_id)
}

/// Request of a new connection for a client id that is in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TakeoverRequest {
    /// The connection resumes the existing session.
    Resume,
    /// The connection discards the existing session.
    Clean,
}

/// Table of client ids.
#[derive(Debug, Default)]
pub(crate) struct Devices {
    table: Mutex<Table>,
    pub(crate) commits: Commits,
    pub(crate) recent_wills: RecentWills,
}

#[derive(Debug, Default)]
struct Table {
    entries: HashMap<SessionKey, Entry>,
    /// Sessions by number, for routing the responses of stores.
    sessions: HashMap<u64, Arc<SessionHandle>>,
}

#[derive(Debug)]
struct Entry {
    session: Arc<SessionHandle>,
    /// Index under which the state of the session is parked.
    parked_index: u64,
    claim: Option<TakeoverRequest>,
}

impl Devices {
    /// Registers `session` under a free key.
    ///
    /// # Errors
    /// The `parked_index` of the session that holds the key. That session is notified of the claim.
    pub(crate) fn enter(
        &self,
        key: &SessionKey,
        claim: TakeoverRequest,
        session: &Arc<SessionHandle>,
        parked_index: u64,
    ) -> Result<(), u64> {
        let mut table = self.table.lock();
        if let Some(entry) = table.entries.get_mut(key) {
            if entry.claim < Some(claim) {
                entry.claim = Some(claim);
                entry.session.push_note(Note::Claimed);
            }
            return Err(entry.parked_index);
        }
        table.sessions.insert(session.id(), Arc::clone(session));
        table.entries.insert(key.clone(), Entry { session: Arc::clone(session), parked_index, claim: None });
        Ok(())
    }

    /// Returns the claim on a key. The result overrides a `Note::Claimed`, which may be older than the connection that
    /// has resumed the session.
    pub(crate) fn claim(&self, key: &SessionKey) -> Option<TakeoverRequest> {
        self.table.lock().entries.get(key)?.claim
    }

    /// Records that a connection has resumed a session, and will park it under `parked_index`.
    pub(crate) fn resume(&self, key: &SessionKey, parked_index: u64) {
        if let Some(entry) = self.table.lock().entries.get_mut(key) {
            entry.parked_index = parked_index;
            entry.claim = None;
        }
    }

    /// Frees a key.
    pub(crate) fn leave(&self, key: &SessionKey) {
        let mut table = self.table.lock();
        let Some(entry) = table.entries.remove(key) else { return };
        table.sessions.remove(&entry.session.id());
        table.entries.trim();
        table.sessions.trim();
    }

    /// Passes a store's response to its MQTT session. Returns false if `inbox` is not a reply subject for such
    /// responses. A response for a closed session is dropped, which is safe because that session never acknowledged the
    /// publish.
    #[inline]
    pub(crate) fn answer(&self, session: u64, tenant: &Tenant, inbox: &str, payload: &[u8]) -> bool {
        let Some(key) = inbox.strip_prefix(REPLY_PREFIX) else { return false };
        if let Some(PendingRequest::Ticket(ticket)) = PendingRequest::parse(key) {
            let outcome = if payload.is_empty() { Outcome::NoStore } else { Outcome::Refused };
            self.commits.answer(session, ticket, outcome);
            return true;
        }
        if let Some(session) = self.session(session)
            && session.principal().tenant() == tenant.id()
        {
            session.push_note(Note::Answer { key: key.into(), payload: Bytes::copy_from_slice(payload) });
        }
        true
    }

    /// Notifies a session that its publish is committed, unless the session has ended.
    pub(crate) fn notify_queued(&self, session: u64, inbox: &str, queued: Enqueued) {
        let Some(key) = inbox.strip_prefix(REPLY_PREFIX) else { return };
        if let Some(PendingRequest::Ticket(ticket)) = PendingRequest::parse(key) {
            return self.commits.answer(session, ticket, Outcome::Queued);
        }
        if let Some(session) = self.session(session) {
            session.push_note(Note::Queued { key: key.into(), queued });
        }
    }

    /// Passes an event of a session store to its session, unless the session has ended.
    pub(crate) fn notify(&self, attachment: Attachment, event: Event) {
        if let Some(session) = self.session(attachment.session) {
            session.push_note(Note::Store(attachment.attempt, event));
        }
    }

    /// Returns a session without holding the table's lock.
    fn session(&self, id: u64) -> Option<Arc<SessionHandle>> {
        self.table.lock().sessions.get(&id).cloned()
    }

    /// Wakes the sessions of the matching tenants, so that they check the state of their session store.
    pub(crate) fn wake(&self, is_of_tenants: impl Fn(&TenantId) -> bool) {
        let table = self.table.lock();
        let woken: Vec<_> =
            table.sessions.values().filter(|session| is_of_tenants(session.principal().tenant())).cloned().collect();
        drop(table);
        for session in &woken {
            session.retry();
        }
    }
}
