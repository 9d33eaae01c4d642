//! Rights of the agent that sent a message to the home.

use std::sync::Arc;

use glocal_core::deny::{Access, Deny, Escaped};
use glocal_core::name::{Class, Destination, RawFilter, RawName};
use glocal_core::policy::{DenyLine, Rule, Write};
use glocal_core::tenant::Tenant;
use glocal_core::time::Time;

use crate::message::sender::Sender;
use crate::shared::Shared;

/// Sender of a message for the home, as its own broker has identified it. All checks use the policy in force.
#[derive(Clone, Debug)]
pub struct Caller {
    pub(super) sender: Arc<Sender>,
    /// Tenant of the message.
    pub(super) tenant: Arc<Tenant>,
}

impl Caller {
    /// Checks that the sender belongs to the tenant of the message.
    ///
    /// # Errors
    /// [`Deny::CrossTenant`].
    pub fn check_own(&self) -> Result<(), Deny> {
        let is_own = !self.tenant.key().is_granted() && self.sender.info.tenant == self.tenant.id().as_str();
        if is_own { Ok(()) } else { Err(Deny::CrossTenant) }
    }

    /// Checks that the sender may read all stored messages that a filter matches.
    ///
    /// # Errors
    /// The reason for refusing.
    pub fn check_read(&self, filter: &RawFilter) -> Result<(), Deny> {
        self.check_own()?;
        self.tenant.section().check_stored(self.sender.principal()?, filter)
    }

    /// Checks that the sender may publish to a name.
    ///
    /// # Errors
    /// The reason for refusing.
    pub fn check_write(&self, shared: &Shared, name: RawName<'_>) -> Result<(), Deny> {
        let destination = Destination::of(self.tenant.id(), Class::Bulk, name);
        shared.policy().authorize(self.sender.principal()?, Write(destination)).map(drop)
    }

    /// Checks that the sender may name a subject as the reply subject of a request.
    ///
    /// # Errors
    /// The reason for refusing.
    pub fn check_reply(&self, shared: &Shared, name: RawName<'_>) -> Result<(), Deny> {
        self.check_own()?;
        let reply = name.as_str().as_bytes();
        shared.policy().check_reply(self.sender.principal()?, &self.tenant, &Rule::Own, Class::Bulk, reply)
    }

    /// Counts a refusal. Returns its log line, unless the tenant has caused too many.
    #[must_use]
    pub fn refuse(&self, access: Access, name: &str, reason: Deny, now: Time) -> Option<String> {
        self.tenant.counters().deny(access, reason);
        let principal = self.sender.principal().ok()?;
        let line =
            DenyLine { access, destination: name.as_bytes(), principal, reason }.within_limit(&self.tenant, now)?;
        Some(format!("{line} (streams of '{}', uid {})", self.tenant.id(), Escaped(self.sender.info.uid.as_bytes())))
    }
}
