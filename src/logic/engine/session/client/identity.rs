//! The authenticated identity of a client session. It also counts and logs the operations that the access policy
//! refuses, and can log those that it allows.

use core::net::SocketAddr;
use std::sync::Arc;

use glocal_core::access::identity::Principal;
use glocal_core::deny::{Access, Deny, Escaped};
use glocal_core::policy::{DenyLine, Rule};
use glocal_core::tenant::Tenant;
use glocal_core::time::Time;

use super::Effects;
use crate::session::event::Event;
use crate::shared::Shared;

/// Principal and connection of a session.
#[derive(Clone, Debug)]
pub(crate) struct Identity {
    /// Shared state of the node.
    pub(crate) shared: Arc<Shared>,
    /// Principal of the session.
    pub(crate) principal: Arc<Principal>,
    /// Number of the session.
    pub(crate) id: u64,
    /// Address of the client, for log lines.
    pub(super) remote: Option<SocketAddr>,
}

impl Identity {
    /// Returns the identity of a new session of `principal`. `remote` is the client's address.
    pub(crate) fn new(shared: Arc<Shared>, principal: Arc<Principal>, remote: Option<SocketAddr>) -> Self {
        let id = shared.numbers.next_session(principal.tenant());
        Self { shared, principal, id, remote }
    }

    /// Returns the tenant, or `None` if it is not in the fabric.
    pub(crate) fn tenant(&self) -> Option<Arc<Tenant>> {
        self.shared.tenant(self.principal.tenant().as_str())
    }

    /// Returns the prefix of the session's reply subjects. It has the session's own name if only owners may read
    /// replies, or if the rules keep this client to its own ones. Otherwise it has `random`.
    pub(crate) fn inbox_prefix(&self, random: u64) -> String {
        let section = self.tenant().map(|tenant| tenant.section());
        let owner_only =
            section.is_some_and(|section| section.owner_only_replies || section.has_own_mark(&self.principal));
        match self.principal.named() {
            Some((region, agent)) if owner_only => format!("_INBOX.{region}.{agent}."),
            _ => format!("_INBOX.{random:016x}."),
        }
    }

    /// Counts and logs a refusal, and returns its text for the client.
    pub(crate) fn refuse(&self, access: Access, name: &[u8], reason: Deny, now: Time, effects: &mut Effects) -> String {
        let tenant = self.shared.tenants().by_id_with_removed(self.principal.tenant().as_str()).cloned();
        if let Some(tenant) = &tenant {
            tenant.counters().deny(access, reason);
            let client = &self.principal;
            if access == Access::Write && client.named().is_some() {
                let publishers = &tenant.lines().publishers;
                let epoch = self.shared.policy_epoch();
                publishers.note_refused(client.owner_hash(), || client.short_name(), name, reason, epoch, now);
            }
        }

        let line = DenyLine { access, destination: name, principal: &self.principal, reason };
        if let Some(line) = tenant.as_ref().and_then(|tenant| line.record(tenant, now)) {
            effects.denials.push(line);
            let access = if access == Access::Read { "read" } else { "write" };
            effects.events.push(Event::Denied { access, subject: Escaped(name).to_string(), code: reason.code() });
        }

        let text = reason.text(self.principal.tenant().as_str());
        if reason == Deny::NotInAllowList
            && let Some(tenant) = tenant
            && let Some(explanation) = tenant.section().explain_refusal(&self.principal, access == Access::Write, name)
        {
            return format!("{text}; {explanation}");
        }
        text
    }

    pub(super) fn log_allowance(&self, access: Access, name: &[u8], rule: &Rule, effects: &mut Effects) {
        // Access across tenants is always logged, all other access only if the operator wants it.
        if self.shared.log_allow() || rule.is_observer() {
            let access = access.as_str();
            let name = Escaped(name);
            effects.allowances.push(format!("ALLOW {access} '{name}' for {} : {rule}", self.principal));
        }
    }
}
