//! Opens and withdraws the [calls](glocal_core::call) of a session: its requests to another tenant that has granted
//! access. That tenant sees a substitute reply subject.

use std::sync::Arc;

use glocal_core::call::{ReplySubject, Ticket};
use glocal_core::deny::Deny;
use glocal_core::name::{OwnedName, RawName};
use glocal_core::policy::Rule;
use glocal_core::tenant::Tenant;
use glocal_core::time::Time;

use super::cache::Resolution;
use super::{Identity, Outgoing, Unpublished};
use crate::shared::calls::Call;

/// State of a session that has made a call.
#[derive(Debug, Default)]
pub(super) struct Caller {
    /// Token that each open call of the session holds a clone of.
    session_token: Arc<()>,
    /// Ticket of the call that is being published.
    ticket: Option<Ticket>,
    /// Substitute reply subject of that call, in the owner's namespace.
    reply: String,
}

impl Caller {
    /// Opens the call for a request. `tenant` is the session's tenant.
    ///
    /// # Errors
    /// [`Unpublished::Denied`] for a reply subject that the session could not use in its own tenant, and at a limit.
    #[cold]
    pub(super) fn open<'m>(
        &mut self,
        identity: &Identity,
        tenant: &Arc<Tenant>,
        resolution: &Resolution,
        outgoing: &Outgoing<'m>,
        now: Time,
    ) -> Result<(), Unpublished<'m>> {
        let Identity { shared, principal, .. } = identity;
        let refuse_reply = |reason: Deny| Unpublished::Denied(outgoing.reply, reason);
        let checked = shared.policy().check_reply(principal, tenant, &Rule::Own, resolution.class, outgoing.reply);
        checked.map_err(refuse_reply)?;
        let inbox = RawName::parse(outgoing.reply).map_err(|error| refuse_reply(error.into()))?;

        let call = Call {
            owner: resolution.tenant.key().own(),
            name: OwnedName::from(resolution.name.name()),
            tenant: Arc::clone(tenant),
            session: identity.id,
            inbox: OwnedName::from(inbox),
            of_session: Arc::clone(&self.session_token),
        };
        let ticket = shared.numbers.next_ticket(shared.incarnation());
        shared.calls.open(ticket, call, now).map_err(|reason| Unpublished::Denied(outgoing.name, reason))?;
        self.ticket = Some(ticket);
        self.reply = ReplySubject { broker: shared.node.clone(), ticket }.to_string();
        Ok(())
    }

    /// Returns the reply subject that the owner sees.
    pub(super) fn reply(&self) -> &[u8] {
        self.reply.as_bytes()
    }

    /// Withdraws the call of a request that was delivered to no receiver.
    #[cold]
    pub(super) fn withdraw(&mut self, identity: &Identity, resolution: &Resolution, now: Time) {
        if let Some(ticket) = self.ticket.take() {
            identity.shared.calls.take(ticket, resolution.tenant.key().own(), now);
        }
    }
}
