//! Failover in a *cell*, a group of brokers that serve streams from one PostgreSQL database. This broker follows its
//! store between active and standby, announces its *term* (the number of its takeover), and responds only while it
//! holds the lease.
//!
//! Another broker may take over the database as soon as the lease has expired. A response from this broker's memory
//! could then be stale. The lease is therefore checked *after* the *home*, the state machine of streams, has decided,
//! and the actions wait until the lease is renewed in the same term. With the embedded store, the role never changes
//! and the lease never expires.

use glocal_core::keys::TenantKey;
use glocal_engine::driver::Command;
use glocal_stream::Now;
use glocal_stream::home::Action;
use glocal_stream::store::Role;

use crate::placement::store_mismatch;
use crate::{Effect, Environment, Host, Job, JobResult};

/// Time for which a standby broker keeps the subscriptions of its last term, in milliseconds. Another broker that saw
/// them removed before the end of the term would report "no responders" to its publishers.
const CELL_LINGER_MS: u64 = 2_000;

impl<E: Environment> Host<E> {
    /// Returns true if no other broker can have changed the rows that the home has read.
    pub(crate) fn may_answer(&self) -> bool {
        self.environment.may_answer(self.role)
    }

    /// Lets the home decide, and returns the actions that may be carried out.
    pub(crate) fn allowed_actions(&mut self, now: Now) -> Vec<Action> {
        let mut allowed = self.home.take_settled();
        // The home is not polled while actions are withheld, so their list needs no limit.
        if self.withheld.is_empty() {
            self.withheld = self.home.poll(now);
        }
        if self.may_answer() {
            allowed.append(&mut self.withheld);
        } else if self.role == Role::Standby {
            // A standby sends nothing. The other actions still run, because the home waits for their results. The store
            // refuses them.
            allowed.extend(self.withheld.drain(..).filter(|action| !matches!(action, Action::Send(..))));
        }
        allowed
    }

    /// Adopts a new role of the store: forgets all tenants, and begins again if this broker is active.
    pub fn follow_role(&mut self, role: Role) {
        if role == self.role {
            return;
        }
        self.role = Role::Standby;
        self.follow_bundle();
        if role != Role::Standby {
            self.role = role;
            self.follow_bundle();
        }
    }

    /// Announces a new term to the mesh, once this broker's routing tables accept the messages of all stored tenants.
    /// Also announces the end of the term.
    pub(crate) fn announce_term(&mut self) {
        let term = match self.role {
            Role::Active { term } if self.listings == 0 || term == self.announced_term => term,
            Role::Active { .. } | Role::Standby | Role::Embedded => 0,
        };
        // Only one announcement runs at a time, because two jobs could overtake each other.
        if term == self.announced_term || self.is_announcing_term {
            return;
        }
        self.announced_term = term;
        self.is_announcing_term = true;
        let commands = vec![Command::Term(term)];
        self.environment.start(Job::Apply { tenant: None, commands, done: JobResult::TermAnnounced });
    }

    /// Applies the commands that close the ports of tenants. On a standby, they first wait for [`CELL_LINGER_MS`].
    pub(crate) fn close_ports(&mut self, closings: Vec<(TenantKey, Command)>) {
        if closings.is_empty() {
            return;
        }
        let linger_ms = if self.role == Role::Standby { CELL_LINGER_MS } else { 0 };
        self.environment.start(Job::ClosePorts { closings, linger_ms });
    }

    /// Compares the homes and sites that name this broker with its kind of store.
    pub(crate) fn review_homes(&mut self) {
        let shared = &self.shared;
        let has_database = self.role != Role::Embedded;
        let mut unfit = Vec::new();
        let mut cell = None;
        for tenant in shared.tenants().iter() {
            let section = tenant.section();
            let Some(store) = section.any_store_at(&shared.node) else { continue };
            if cell.is_none() && store.terms.home.is_cell() {
                cell = Some(store.terms.home.clone());
            }
            if let Some(reason) = store_mismatch(&store, has_database) {
                unfit.push((tenant.key(), reason));
            }
        }
        // A broker that no cell lists must not take the database over, because it would get no messages.
        self.environment.apply(Effect::Candidate(cell.is_some()));
        self.cell = cell;
        if unfit != self.mismatched
            && let Some(&(tenant, reason)) = unfit.first()
            && let Some(first) = self.id(tenant)
        {
            self.environment.apply(Effect::Mismatched { tenants: unfit.len(), first, reason });
        }
        self.mismatched = unfit;
    }

    /// Returns a warning if a broker outside this broker's cell holds the database. In that case, no broker serves this
    /// cell's tenants.
    pub(crate) fn foreign_holder(&self, active: &str) -> Option<String> {
        let cell = self.cell.as_ref()?;
        if cell.brokers().iter().any(|broker| broker.to_string() == active) {
            return None;
        }
        Some(format!("'{active}' holds the database, but is not in {cell}; give each cell a database of its own"))
    }

    /// Returns the tenants whose home or site names this broker but does not fit its store, with the reason.
    pub(crate) fn mismatches(&self) -> impl Iterator<Item = (TenantKey, &str)> {
        self.mismatched.iter().map(|(tenant, reason)| (*tenant, *reason))
    }
}
