//! Schedules retries for tenants whose outgoing messages from the stream store could not all be sent yet.

use std::collections::BTreeSet;

use glocal_core::keys::TenantKey;
use glocal_core::time::Time;
use glocal_engine::session::home_port::Port;

/// Interval at which a home retries responses that wait for queue space, in milliseconds.
const HOME_RETRY_MS: u64 = 2;

/// Tenants that have unsent messages, and the schedule of their retries.
#[derive(Default)]
pub(crate) struct Retries {
    /// Tenants with messages that wait for queue space, or for the tenant's own turns.
    waiting: BTreeSet<TenantKey>,
    /// Time of the next retry for the tenants in `waiting`.
    retries_at: Time,
    /// Tenants with responses that wait only for this task. Each turn serves one of them, round-robin.
    behind: BTreeSet<TenantKey>,
    /// Tenant that was served last.
    last: Option<TenantKey>,
}

impl Retries {
    /// Schedules the next retry of a tenant. `is_publishing` is true while it has unsent advisories or republished
    /// messages.
    pub(crate) fn note(&mut self, tenant: TenantKey, port: &Port, is_publishing: bool) {
        if port.is_behind() {
            self.behind.insert(tenant);
        } else if port.is_waiting() || is_publishing {
            self.waiting.insert(tenant);
        }
    }

    /// Removes and returns the tenants that are retried in this turn.
    pub(crate) fn take_due(&mut self, now: Time) -> BTreeSet<TenantKey> {
        let mut due = BTreeSet::new();
        if now >= self.retries_at {
            self.retries_at = now.plus_millis(HOME_RETRY_MS);
            due = std::mem::take(&mut self.waiting);
        }
        let later = self.behind.iter().find(|tenant| Some(**tenant) > self.last);
        if let Some(&tenant) = later.or_else(|| self.behind.first()) {
            self.behind.remove(&tenant);
            self.last = Some(tenant);
            due.insert(tenant);
        }
        due
    }

    /// Returns the time of the next call of [`Self::take_due`].
    pub(crate) fn wakes_at(&self) -> Option<Time> {
        if !self.behind.is_empty() {
            Some(Time::IMMEDIATELY)
        } else if !self.waiting.is_empty() {
            Some(self.retries_at)
        } else {
            None
        }
    }
}
