//! Open [calls](glocal_core::call) of the sessions on this broker. Their memory is charged to the callers' tenants.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use glocal_core::call::Ticket;
use glocal_core::deny::Deny;
use glocal_core::guard::{Guard, off};
use glocal_core::keys::TenantKey;
use glocal_core::limits::{CALL_MS, CALL_RESERVED_BYTES, SESSION_CALLS_MAX};
use glocal_core::name::OwnedName;
use glocal_core::quota::memory::Reserved;
use glocal_core::tenant::Tenant;
use glocal_core::time::Time;
use parking_lot::Mutex;

/// Request that waits for its answer.
#[derive(Clone, Debug)]
pub(crate) struct Call {
    /// Tenant that has given the grant.
    pub(crate) owner: TenantKey,
    /// Name of the request, for the second check of the grant.
    pub(crate) name: OwnedName,
    /// Tenant of the caller.
    pub(crate) tenant: Arc<Tenant>,
    /// Session of the caller.
    pub(crate) session: u64,
    /// Reply subject that the caller has given.
    pub(crate) inbox: OwnedName,
    /// Token that all calls of the session share, so that their number is known without a search.
    pub(crate) of_session: Arc<()>,
}

impl Call {
    fn bytes(&self) -> usize {
        self.name.name().as_str().len() + self.inbox.name().as_str().len() + CALL_RESERVED_BYTES
    }
}

/// All open calls.
#[derive(Debug, Default)]
pub(crate) struct Calls(Mutex<Table>);

#[derive(Debug, Default)]
struct Table {
    calls: BTreeMap<Ticket, (Time, Call)>,
    ends: BTreeSet<(Time, Ticket)>,
    /// Size of each tenant's calls in bytes, and their reservation.
    memory: BTreeMap<TenantKey, (usize, Reserved)>,
}

impl Calls {
    /// Remembers a call for [`CALL_MS`].
    ///
    /// # Errors
    /// [`Deny::OpenRequests`] or [`Deny::Memory`].
    pub(crate) fn open(&self, ticket: Ticket, call: Call, now: Time) -> Result<(), Deny> {
        let mut table = self.0.lock();
        table.expire(now);
        // The session itself has one reference.
        if Arc::strong_count(&call.of_session) - 1 > SESSION_CALLS_MAX {
            return Err(Deny::OpenRequests);
        }
        let first = || (0, Reserved::new(Arc::clone(call.tenant.memory())));
        let (bytes, reserved) = table.memory.entry(call.tenant.key()).or_insert_with(first);
        let wanted = *bytes + call.bytes();
        // The other half stays free for the tenant's sessions and subscriptions.
        if wanted > reserved.half_of_limit() || !reserved.cover(wanted) {
            return Err(Deny::Memory);
        }
        *bytes = wanted;
        let end = now.plus_millis(CALL_MS);
        table.ends.insert((end, ticket));
        table.calls.insert(ticket, (end, call));
        Ok(())
    }

    /// Ends a call to `owner` and returns it, if it is still open.
    pub(crate) fn take(&self, ticket: Ticket, owner: TenantKey, now: Time) -> Option<Call> {
        let mut table = self.0.lock();
        let (_, call) = table.calls.get(&ticket).filter(|(end, call)| now < *end && call.owner == owner)?;
        if off(Guard::OneAnswer) {
            return Some(call.clone());
        }
        table.remove(ticket)
    }

    /// Frees the calls whose time is over.
    pub(crate) fn sweep(&self, now: Time) {
        self.0.lock().expire(now);
    }
}

impl Table {
    fn expire(&mut self, now: Time) {
        while let Some(&(end, ticket)) = self.ends.first()
            && end <= now
        {
            self.ends.pop_first();
            self.remove(ticket);
        }
    }

    fn remove(&mut self, ticket: Ticket) -> Option<Call> {
        let (end, call) = self.calls.remove(&ticket)?;
        self.ends.remove(&(end, ticket));
        if let Some((bytes, reserved)) = self.memory.get_mut(&call.tenant.key()) {
            *bytes -= call.bytes();
            // A smaller reservation always fits.
            let _ = reserved.cover(*bytes);
        }
        Some(call)
    }
}
