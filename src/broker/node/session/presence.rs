//! Guards that count a session against the broker's limits for sessions and memory, and list it in reports.

use std::sync::Arc;

use glocal_core::access::identity::Principal;
use glocal_core::deny::{Access, Deny};
use glocal_core::keys::TenantKey;
use glocal_core::limits::SESSION_BUFFER_BYTES;
use glocal_core::queue::session::SessionHandle;
use glocal_core::quota::memory::{IdentityClaim, Reserved, SetAside};
use glocal_core::tenant::Tenant;
use glocal_engine::driver::Command;
use glocal_os::clock::unix_now;

use crate::context::Context;
use crate::context::clients::connections::Name;
use crate::turns;

/// Entry of one session in the count of sessions. It is removed even if the session's task panics.
pub(super) struct Presence {
    context: Context,
    pub(super) tenant: Arc<Tenant>,
    name: Name,
    _memory: Reserved,
    _claim: IdentityClaim,
    _buffers: SetAside,
}

impl Presence {
    /// Registers a session that uses `bytes` of memory. Refuses it if the tenant is sealed elsewhere, has too many
    /// sessions or too little memory, if the client's name holds too much of it, or if the last slots of the node are
    /// reserved for other tenants.
    pub(super) fn new(context: &Context, principal: &Principal, bytes: usize) -> Result<Self, Deny> {
        let tenant = context.shared.tenant(principal.tenant().as_str()).ok_or(Deny::UnknownTenant)?;
        let name = (tenant.key(), principal.name_hash());
        // A refusal is *within the client's share* if the client has hit no limit of its own, and has no other
        // connection.
        let refused = |reason, is_own_limit: bool| {
            let is_within_share = !is_own_limit && !context.clients.connections.is_connected(name);
            tenant.counters().deny(Access::Read, reason);
            tenant.note_refused(principal, reason, is_within_share, context.clock.now());
            reason
        };

        if let Err(reason) = check_served_here(context, &tenant, principal) {
            tenant.counters().deny(Access::Read, reason);
            return Err(reason);
        }

        // The claim and the reservation are guards, so a later refusal releases them.
        let claim = IdentityClaim::new(tenant.memory(), principal.name_hash(), bytes);
        let claim = claim.ok_or_else(|| refused(Deny::Memory, true))?;
        let mut memory = Reserved::new(Arc::clone(tenant.memory()));
        if !memory.resize(bytes) {
            return Err(refused(Deny::Memory, false));
        }
        if !tenant.enter(context.places(), context.counters.sessions.value(), &context.shared.tenants()) {
            // A `sessions_max` of 0 means that the tenant has no limit of its own.
            let is_at_sessions_max = (1..=tenant.session_count()).contains(&tenant.section().sessions_max);
            return Err(refused(Deny::Limit, is_at_sessions_max));
        }

        context.clients.connections.enter(name);
        context.counters.sessions.add();
        let buffers = context.shared.tenants().memory().set_aside(SESSION_BUFFER_BYTES);
        Ok(Self { context: context.clone(), tenant, name, _memory: memory, _claim: claim, _buffers: buffers })
    }

    /// Remembers and logs a client whose certificate expires soon.
    pub(super) fn note_certificate(&self, principal: &Principal) {
        let context = &self.context;
        let ending = context.trust().ending().note(principal, unix_now());
        if let Some(ends) = ending
            && context.may_log_connection(principal)
        {
            tracing::warn!("a client's certificate ends soon, at {ends}: {principal}");
        }
    }
}

impl Drop for Presence {
    fn drop(&mut self) {
        self.context.counters.sessions.subtract();
        self.context.clients.connections.leave(self.name);
        self.tenant.leave();
    }
}

/// Checks the tenant's seal, its pause and the client's region, any of which can keep a client from this broker.
fn check_served_here(context: &Context, tenant: &Tenant, principal: &Principal) -> Result<(), Deny> {
    tenant.seal().check_read()?;
    context.trust().check_pause(principal.tenant())?;
    context.trust().check_region(principal)?;
    Ok(())
}

/// Lists a session in reports, once its handshake is complete. Its connection has reserved `bytes`. Its [`Listing`]
/// ends the entry.
pub(super) fn list(context: &Context, handle: &Arc<SessionHandle>, bytes: usize) {
    turns::meter(handle.meter());
    handle.meter().reserve(bytes);
    if let Some(tenant) = context.shared.tenants().by_id_with_removed(handle.principal().tenant().as_str()) {
        context.shared.session_registry.register(tenant.key(), handle, context.clock.now());
    }
}

/// Guard that removes a session from reports. If the session's task panics, it also ends the session's subscriptions.
pub(super) struct Listing {
    context: Context,
    tenant: TenantKey,
    session: u64,
}

impl Listing {
    pub(super) fn new(context: &Context, tenant: TenantKey, session: u64) -> Self {
        Self { context: context.clone(), tenant, session }
    }
}

impl Drop for Listing {
    fn drop(&mut self) {
        self.context.shared.session_registry.unregister(self.tenant, self.session, self.context.clock.now());
        if std::thread::panicking() {
            let control = self.context.control.clone();
            let Self { tenant, session, .. } = *self;
            tracing::error!(session, "a session has failed");
            tokio::spawn(async move { control.apply_for(tenant, vec![Command::CloseSession { session }]).await });
        }
    }
}
