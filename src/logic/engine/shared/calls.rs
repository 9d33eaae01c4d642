//! Table of the open [calls](glocal_core::call) of this broker's sessions: requests to another tenant that wait for
//! their reply. Their memory is charged to the callers' tenants.
//!
//! Hundreds of thousands of a tenant's calls can expire together. An expired call accepts no reply, so it can be freed
//! lazily, in small batches: a few with each new call of its tenant, and the rest between the rounds of the control
//! task.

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

use crate::limits::{CALL_MS, CALL_SHORT_MS, CALLS_FREED_PER_CALL, SESSION_CALLS_MAX};

/// Memory reserved for one open call beside its subject and its reply subject, in bytes.
const CALL_RESERVED_BYTES: usize = 320;

/// Request that awaits its reply.
#[derive(Clone, Debug)]
pub(crate) struct Call {
    /// Tenant that has given the grant.
    pub(crate) owner: TenantKey,
    /// Subject of the request, for the second check of the grant.
    pub(crate) name: OwnedName,
    /// Tenant of the caller.
    pub(crate) tenant: Arc<Tenant>,
    /// Session of the caller.
    pub(crate) session: u64,
    /// Reply subject that the caller has given.
    pub(crate) inbox: OwnedName,
    /// Token that all calls of the session share. Its reference count gives the number of the session's open calls.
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
    /// Each call, with the time at which it was opened.
    calls: BTreeMap<Ticket, (Time, Call)>,
    /// Tenants that have calls, or had some since the last [`Calls::expired`].
    callers: BTreeMap<TenantKey, Account>,
}

/// Calls of one tenant.
#[derive(Debug)]
struct Account {
    /// Tickets in the order in which their calls were opened.
    opened: BTreeSet<(Time, Ticket)>,
    bytes: usize,
    reserved: Reserved,
}

impl Account {
    /// Returns the oldest call if it has expired. Calls expire sooner above half of a limit, so that requests which
    /// nobody answers do not lock out new ones.
    fn first_expired(&self, now: Time) -> Option<Ticket> {
        let (opened_at, ticket) = self.opened.first()?;
        let is_crowded = self.opened.len() > SESSION_CALLS_MAX / 2 || self.bytes > self.reserved.half_of_limit() / 2;
        let lifetime_ms = if is_crowded { CALL_SHORT_MS } else { CALL_MS };
        if opened_at.plus_millis(lifetime_ms) <= now { Some(*ticket) } else { None }
    }
}

impl Calls {
    /// Registers a call, which expires after [`CALL_MS`] at the latest.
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
        let account = table.callers.entry(tenant).or_insert_with(|| Account {
            opened: BTreeSet::new(),
            bytes: 0,
            reserved: Reserved::new(Arc::clone(memory)),
        });
        let wanted = account.bytes + call.bytes();
        // Calls may use only half of the tenant's memory, so that the rest stays free for sessions and subscriptions.
        if wanted > account.reserved.half_of_limit() || !account.reserved.resize_in_steps(wanted) {
            return Err(Deny::Memory);
        }

        account.bytes = wanted;
        account.opened.insert((now, ticket));
        table.calls.insert(ticket, (now, call));
        Ok(())
    }

    /// Removes and returns a call to `owner`, unless it has expired.
    pub(crate) fn take(&self, ticket: Ticket, owner: TenantKey, now: Time) -> Option<Call> {
        let mut table = self.0.lock();
        let (opened_at, call) = table.calls.get(&ticket)?;
        if now >= opened_at.plus_millis(CALL_MS) || call.owner != owner {
            return None;
        }
        if off(Guard::OneAnswer) {
            return Some(call.clone());
        }
        table.remove(ticket)
    }

    /// Returns the tenants with expired calls.
    pub(crate) fn expired(&self, now: Time) -> Vec<TenantKey> {
        let mut table = self.0.lock();
        table.callers.retain(|_, account| !account.opened.is_empty());
        let expired = table.callers.iter().filter(|(_, account)| account.first_expired(now).is_some());
        expired.map(|(tenant, _)| *tenant).collect()
    }

    /// Frees at most [`SWEPT_ENTRIES_MAX`] expired calls of a tenant. Returns true if more may be left.
    pub(crate) fn sweep(&self, tenant: TenantKey, now: Time) -> bool {
        self.0.lock().expire(tenant, SWEPT_ENTRIES_MAX, now)
    }
}

impl Table {
    /// Frees up to `count` expired calls of a tenant. Returns true if that limit was reached.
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
        let (opened_at, call) = self.calls.remove(&ticket)?;
        if let Some(account) = self.callers.get_mut(&call.tenant.key()) {
            account.opened.remove(&(opened_at, ticket));
            account.bytes -= call.bytes();
            // A smaller reservation always fits.
            let _ = account.reserved.resize_in_steps(account.bytes);
        }
        Some(call)
    }
}
