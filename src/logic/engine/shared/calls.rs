//! Table of the open [calls](glocal_core::call) of this broker's sessions: requests to another tenant that wait for
//! their reply. Their memory is charged to the callers' tenants.
//!
//! A tenant can have hundreds of thousands that expire together. An expired call is never answered, so it can be freed
//! later, in small pieces: a few with each new call of its tenant, and the rest between the rounds of the control task.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use glocal_core::call::Ticket;
use glocal_core::deny::Deny;
use glocal_core::guard::{Guard, off};
use glocal_core::keys::TenantKey;
use glocal_core::limits::SWEPT_ENTRIES_MAX;
use glocal_core::name::OwnedName;
use glocal_core::quota::memory::Reserved;
use glocal_core::tenant::Tenant;
use glocal_core::time::Time;
use parking_lot::Mutex;

use crate::limits::{CALL_MS, CALLS_FREED_PER_CALL, SESSION_CALLS_MAX};

/// Memory reserved for one open call beside its subject and its reply subject, in bytes.
const CALL_RESERVED_BYTES: usize = 320;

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
    /// Tenants that have calls, or had some since the last [`Calls::expired`].
    callers: BTreeMap<TenantKey, Account>,
}

/// Calls of one tenant.
#[derive(Debug)]
struct Account {
    ends: BTreeSet<(Time, Ticket)>,
    bytes: usize,
    reserved: Reserved,
}

impl Account {
    fn first_expired(&self, now: Time) -> Option<Ticket> {
        self.ends.first().filter(|(end, _)| *end <= now).map(|(_, ticket)| *ticket)
    }
}

impl Calls {
    /// Remembers a call for [`CALL_MS`].
    ///
    /// # Errors
    /// [`Deny::OpenRequests`] or [`Deny::Memory`].
    pub(crate) fn open(&self, ticket: Ticket, call: Call, now: Time) -> Result<(), Deny> {
        let mut table = self.0.lock();
        let tenant = call.tenant.key();
        table.expire(tenant, CALLS_FREED_PER_CALL, now);
        // The session itself has one reference.
        if Arc::strong_count(&call.of_session) - 1 > SESSION_CALLS_MAX {
            return Err(Deny::OpenRequests);
        }
        let memory = call.tenant.memory();
        let first = || Account { ends: BTreeSet::new(), bytes: 0, reserved: Reserved::new(Arc::clone(memory)) };
        let Account { ends, bytes, reserved } = table.callers.entry(tenant).or_insert_with(first);
        let wanted = *bytes + call.bytes();
        // The other half stays free for the tenant's sessions and subscriptions.
        if wanted > reserved.half_of_limit() || !reserved.cover(wanted) {
            return Err(Deny::Memory);
        }
        *bytes = wanted;
        let end = now.plus_millis(CALL_MS);
        ends.insert((end, ticket));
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

    /// Returns the tenants with expired calls.
    pub(crate) fn expired(&self, now: Time) -> Vec<TenantKey> {
        let mut table = self.0.lock();
        table.callers.retain(|_, account| !account.ends.is_empty());
        let expired = table.callers.iter().filter(|(_, account)| account.first_expired(now).is_some());
        expired.map(|(tenant, _)| *tenant).collect()
    }

    /// Frees at most [`SWEPT_ENTRIES_MAX`] expired calls of a tenant. Returns true if more may be left.
    pub(crate) fn sweep(&self, tenant: TenantKey, now: Time) -> bool {
        self.0.lock().expire(tenant, SWEPT_ENTRIES_MAX, now)
    }
}

impl Table {
    /// Frees expired calls of a tenant. Returns true if it has found `count` of them.
    fn expire(&mut self, tenant: TenantKey, count: usize, now: Time) -> bool {
        for _ in 0..count {
            let ticket = self.callers.get(&tenant).and_then(|account| account.first_expired(now));
            if ticket.and_then(|ticket| self.remove(ticket)).is_none() {
                return false;
            }
        }
        true
    }

    fn remove(&mut self, ticket: Ticket) -> Option<Call> {
        let (end, call) = self.calls.remove(&ticket)?;
        if let Some(Account { ends, bytes, reserved }) = self.callers.get_mut(&call.tenant.key()) {
            ends.remove(&(end, ticket));
            *bytes -= call.bytes();
            // A smaller reservation always fits.
            let _ = reserved.cover(*bytes);
        }
        Some(call)
    }
}
