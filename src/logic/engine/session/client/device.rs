//! Methods of the protocol-independent `Client` that only MQTT sessions use, such as resuming a session on a new
//! connection.

use std::sync::Arc;

use glocal_core::deny::Deny;
use glocal_core::mqtt::session_group;
use glocal_core::mqtt::stored::Interest;
use glocal_core::name::{Class, Destination, Filter};
use glocal_core::policy::{Read, Write};
use glocal_core::tenant::Tenant;

use super::publishing::copies;
use super::{Client, Copies, Effects, Identity, Outgoing};
use crate::deliver::device::Device;
use crate::driver::Command;
use crate::message::sender::Sender;
use crate::shared::caller::Caller;

impl Client {
    /// Returns the session's own tenant.
    pub(crate) const fn tenant(&self) -> &Arc<Tenant> {
        &self.quota.tenant
    }

    /// Returns the session as the sender of the broker's own messages.
    pub(crate) fn device<'d>(&'d self, identity: &'d Identity) -> Device<'d> {
        Device { shared: &identity.shared, tenant: self.tenant(), session: &self.session, sender: &self.sender }
    }

    /// Returns the session as the sender of requests to its session store.
    pub(crate) fn caller(&self) -> Caller {
        Caller::new(Arc::clone(&self.sender), Arc::clone(self.tenant()))
    }

    /// Returns true if the cached decision about a name says that the session store has no interest in it.
    pub(crate) fn bypasses_session_store(&mut self, name: &[u8]) -> bool {
        self.cache.interest_in(Class::Live, name) == Some(Interest::NONE)
    }

    /// Returns true if the session has ever published in a class.
    pub(crate) fn has_published(&self, class: Class) -> bool {
        *class.of(&self.publishes.seqs) > 0
    }

    /// Returns the copies that stores have of a publish that waits.
    pub(crate) fn begun_copies(&self) -> Copies {
        let begun = self.cache.entries.last().zip(self.begun.as_ref());
        begun.map(|(resolution, progress)| copies(resolution, progress)).unwrap_or_default()
    }

    /// Goes on with the session on a new connection of the same agent. `identity` gets the session's number.
    pub(crate) fn resume(&mut self, identity: &mut Identity) {
        let Identity { shared, principal, id, remote } = identity;
        *id = self.session.id();
        self.session.resume_as(principal);
        self.session.reconnect_from(*remote);
        if self.sender.uid() != principal.uid() {
            self.sender = Sender::local(shared.numbers.next_sender(), shared.own, *id, principal);
            // Prepared copies have the old sender.
            while self.cache.clear(&mut Default::default()) {}
        }
    }

    /// Adds the command after which this broker knows the interest of other brokers, as before a first publish.
    pub(crate) fn announce(&mut self, effects: &mut Effects) {
        let tenant = self.tenant().key();
        if self.publishes.announced.insert(tenant) {
            effects.commands.push(Command::PublishFrom { session: self.session.id(), tenant });
        }
    }

    /// Adds the command that subscribes the session to the `name` for its takeover messages, with the number 0.
    ///
    /// # Errors
    /// The reason for the refusal.
    pub(crate) fn subscribe_to_takeovers(
        &self,
        identity: &Identity,
        name: &str,
        effects: &mut Effects,
    ) -> Result<(), Deny> {
        let filter = Filter::qualify(identity.principal.tenant(), name.as_bytes())?;
        let permit = identity.shared.policy().authorize(&identity.principal, Read(filter))?;
        let session = Arc::clone(&self.session);
        let queue = Some(session_group().clone());
        effects.commands.push(Command::Subscribe {
            session,
            sid: 0,
            tag: Box::default(),
            permit,
            queue,
            local_only: false,
        });
        Ok(())
    }
}

impl Identity {
    /// Checks that policy would let the session publish a message with a raw name now.
    ///
    /// # Errors
    /// The reason for the refusal, which is not counted or logged yet.
    pub(crate) fn check_publish(&self, outgoing: &Outgoing<'_>) -> Result<(), Deny> {
        let policy = self.shared.policy();
        let class = outgoing.class.unwrap_or(Class::Live);
        let destination = Destination::qualify(self.principal.tenant(), class, outgoing.name)?;
        let permit = policy.authorize(&self.principal, Write(destination))?;
        if outgoing.reply.is_empty() {
            return Ok(());
        }
        let Some(tenant) = permit.tenant() else { return Ok(()) };
        policy.check_reply(&self.principal, tenant, permit.rule(), class, outgoing.reply)
    }
}
