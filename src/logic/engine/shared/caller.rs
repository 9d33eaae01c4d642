//! Authorisation checks for the sender of a request to a tenant's store.

use std::sync::Arc;

use glocal_core::access::bundle::Extent;
use glocal_core::access::identity::{Principal, Role};
use glocal_core::deny::{Access, Deny, Escaped};
use glocal_core::mqtt::message::Message;
use glocal_core::name::{
    Class, Destination, Filter, Label, NodeId, REPLY_TOKEN, RawFilter, RawName, SiteName, TenantId,
};
use glocal_core::policy::{DenyLine, Read, Rule, Write};
use glocal_core::sender;
use glocal_core::tenant::Tenant;
use glocal_core::time::Time;

use crate::message::sender::Sender;
use crate::shared::Shared;

/// Sender of a message for the home, as identified by the sender's broker. All checks use the current policy.
#[derive(Clone, Debug)]
pub struct Caller {
    pub(super) sender: Arc<Sender>,
    /// Tenant of the message.
    pub(super) tenant: Arc<Tenant>,
}

impl Caller {
    /// Returns a session of this broker as a caller.
    pub(crate) const fn new(sender: Arc<Sender>, tenant: Arc<Tenant>) -> Self {
        Self { sender, tenant }
    }

    /// Checks that the sender belongs to the tenant of the message.
    ///
    /// # Errors
    /// [`Deny::CrossTenant`] if the sender belongs to another tenant.
    pub fn check_own(&self) -> Result<(), Deny> {
        let is_own = !self.tenant.key().is_granted() && self.sender.info.tenant == self.tenant.id().as_str();
        if is_own { Ok(()) } else { Err(Deny::CrossTenant) }
    }

    /// Checks that the sender is a store of the tenant: a session without a client identity or certificate, at a broker
    /// that the bundle names as home or site. That broker refuses the subjects of stream replication to clients.
    ///
    /// # Errors
    /// The reason for refusing.
    pub fn check_store(&self, shared: &Shared) -> Result<(), Deny> {
        self.check_own()?;
        let section = self.tenant.section();
        let is_store = shared.brokers().name(self.sender.origin()).is_some_and(|node| section.store_at(node).is_some());
        if self.sender.is_nameless() && is_store { Ok(()) } else { Err(Deny::NotAStore) }
    }

    /// Returns true if the sender is a store of the tenant that has only MQTT sessions.
    #[must_use]
    pub fn is_session_store(&self, shared: &Shared) -> bool {
        let section = self.tenant.section();
        let has_store = |node: &NodeId| section.session_store_at(node).is_some();
        self.check_own().is_ok()
            && self.sender.is_nameless()
            && shared.brokers().name(self.sender.origin()).is_some_and(has_store)
    }

    /// Returns true if the sender is the tenant's home.
    #[must_use]
    pub fn is_home(&self, shared: &Shared) -> bool {
        let section = self.tenant.section();
        let store = shared.brokers().name(self.sender.origin()).and_then(|node| section.store_at(node));
        self.check_store(shared).is_ok() && store.is_some_and(|store| store.site.is_none())
    }

    /// Returns the site or session store on the broker at which the message entered the mesh.
    #[must_use]
    pub fn site(&self, shared: &Shared) -> Option<SiteName> {
        self.tenant.section().any_store_at(shared.brokers().name(self.sender.origin())?)?.site.cloned()
    }

    /// Returns the tenant of the message.
    #[must_use]
    pub fn tenant(&self) -> &Tenant {
        &self.tenant
    }

    /// Checks that the sender is an administrator of the tenant.
    ///
    /// # Errors
    /// The reason for refusing.
    pub fn check_administrator(&self) -> Result<(), Deny> {
        self.check_own()?;
        let is_administrator = self.tenant.section().is_administrator(self.sender.principal()?);
        if is_administrator { Ok(()) } else { Err(Deny::NotAdministrator) }
    }

    /// Returns a caller for the tenant's agent `name`, located at the sender's broker. `name` has the form that
    /// [`Self::name`] returns.
    #[must_use]
    pub fn as_agent(&self, shared: &Shared, name: &str) -> Option<Self> {
        let tenant = self.tenant.id();
        let (region, agent) = match name.split_once('/') {
            Some((region, agent)) => (Some(Label::parse(region).ok()?), Some(Label::parse(agent).ok()?)),
            None if name == tenant.as_str() => (None, None),
            None => return None,
        };
        let principal = Principal::announced(tenant.clone(), region, agent);
        // The agent sends nothing, so it needs neither a handle nor a session.
        let sender = Sender::local(0, self.sender.origin(), 0, &principal);
        // The sender may use a grant, but this agent does not.
        let tenant = shared.tenants().by_key(self.tenant.key().own()).cloned()?;
        Some(Self { sender, tenant })
    }

    /// Returns `<region>/<agent>` for an agent of the message's tenant. Returns the name of its tenant for any other
    /// sender.
    #[must_use]
    pub fn name(&self) -> &str {
        self.sender.text(self.tenant.id().as_str())
    }

    /// Returns the sender's encoded credential. It is empty for the sessions of a broker itself.
    #[must_use]
    pub fn credential(&self) -> &[u8] {
        self.sender.credential()
    }

    /// Returns the value of the header `Glocal-Sender`, or `None` if the sender's broker has announced malformed names.
    #[must_use]
    pub fn full_name(&self) -> Option<String> {
        self.sender.principal().ok().map(|principal| sender::value_of(principal))
    }

    /// Returns the last known subjects of the streams at the tenant's home.
    #[must_use]
    pub fn subjects_of_home(&self) -> Arc<[RawFilter]> {
        Arc::clone(self.tenant.table().far_subjects())
    }

    /// Returns how much of a filter the tenant's rules let the sender use. A sender of another tenant may use nothing.
    #[must_use]
    pub fn extent(&self, access: Access, filter: &RawFilter) -> Extent {
        if self.check_own().is_err() {
            return Extent::Nothing;
        }
        let Ok(principal) = self.sender.principal() else { return Extent::Nothing };
        self.tenant.section().extent(principal, access == Access::Write, filter)
    }

    /// Returns true if the tenant's rules restrict the sender to its own consumers.
    #[must_use]
    pub fn is_restricted_to_own(&self) -> bool {
        self.sender.principal().is_ok_and(|principal| self.tenant.section().has_own_mark(principal))
    }

    /// Returns true if the sender belongs to another tenant, and may subscribe to a filter. `role_of` gives the role of
    /// its tenant.
    #[must_use]
    pub fn observes(&self, shared: &Shared, filter: &RawFilter, role_of: impl FnOnce(&TenantId) -> Role) -> bool {
        let (Err(_), Ok(principal)) = (self.check_own(), self.sender.principal()) else { return false };
        let principal = Arc::new(principal.as_ref().clone().with_role(role_of(principal.tenant())));
        let text = format!("T.{}.*.{filter}", self.tenant.id());
        let Ok(filter) = Filter::qualify(principal.tenant(), text.as_bytes()) else { return false };
        shared.policy().authorize_in_mesh(&principal, Read(filter)).is_ok_and(|permit| permit.rule().is_observer())
    }

    /// Checks that the sender may read all stored messages that a filter matches.
    ///
    /// # Errors
    /// The reason for refusing.
    pub fn check_read(&self, filter: &RawFilter) -> Result<(), Deny> {
        self.check_own()?;
        self.tenant.section().check_stored(self.sender.principal()?, filter)
    }

    /// Checks that the sender may publish to a subject.
    ///
    /// # Errors
    /// The reason for refusing.
    pub fn check_write(&self, shared: &Shared, name: RawName<'_>) -> Result<(), Deny> {
        let destination = Destination::of(self.tenant.id(), Class::Bulk, name);
        shared.policy().authorize_in_mesh(self.sender.principal()?, Write(destination)).map(drop)
    }

    /// Checks that the author of a queued message may publish it now.
    ///
    /// # Errors
    /// The reason for refusing.
    pub fn check_author(&self, shared: &Shared, author: Principal, message: &Message<'_>) -> Result<(), Deny> {
        let author = Arc::new(author);
        let destination = Destination::of(self.tenant.id(), Class::Ctrl, RawName::parse(message.name.as_bytes())?);
        let policy = shared.policy();
        let permit = policy.authorize_in_mesh(&author, Write(destination))?;
        // An author of another tenant did not choose the reply subject. The author's broker generated it for a call.
        if message.reply.is_empty() || author.tenant() != self.tenant.id() {
            return Ok(());
        }
        policy.check_reply(&author, &self.tenant, permit.rule(), Class::Ctrl, message.reply)
    }

    /// Returns true if the rules let a client of the tenant read a subject. Otherwise the message is counted as
    /// withheld.
    #[must_use]
    pub fn may_deliver(&self, reader: &Principal, name: &str) -> bool {
        let Ok(name) = RawName::parse(name.as_bytes()) else { return false };
        let checked = self.tenant.section().check_delivery(reader, name);
        checked.inspect_err(|reason| self.tenant.counters().withhold(*reason, 1)).is_ok()
    }

    /// Checks that the sender may have a consumer deliver to a subject. The rules for reply subjects apply.
    ///
    /// # Errors
    /// The reason for refusing.
    pub fn check_deliver_subject(&self, shared: &Shared, name: RawName<'_>) -> Result<(), Deny> {
        self.check_own()?;
        // The check for reply subjects would read some subjects as shared or flat names. The home delivers under the
        // raw name, so that name must be writable too.
        if name.tokens().next() != Some(REPLY_TOKEN) {
            self.check_write(shared, name)?;
        }
        let reply = name.as_str().as_bytes();
        shared.policy().check_reply(self.sender.principal()?, &self.tenant, &Rule::Own, Class::Bulk, reply)
    }

    /// Counts a refusal. Returns its log line, or `None` if the tenant has exceeded its log rate limit.
    #[must_use]
    pub fn refuse(&self, access: Access, name: &str, reason: Deny, now: Time) -> Option<String> {
        self.tenant.counters().deny(access, reason);
        let principal = self.sender.principal().ok()?;
        let line = DenyLine { access, destination: name.as_bytes(), principal, reason }.record(&self.tenant, now)?;
        Some(format!("{line} (streams of '{}', uid {})", self.tenant.id(), Escaped(self.sender.uid().as_bytes())))
    }
}
