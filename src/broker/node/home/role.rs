//! Failover in a *cell*, a group of brokers that serve streams from one PostgreSQL database. This broker follows its
//! store between active and standby, announces its *term* (the number of its takeover), and responds only while it
//! holds the lease.
//!
//! Another broker may take over the database as soon as the lease has expired. A response from this broker's memory
//! could then be stale. The lease is therefore checked *after* the *home*, the state machine of streams, has decided,
//! and the actions wait until the lease is renewed in the same term. With the embedded store, the role never changes
//! and the lease never expires.

use std::time::Duration;

use futures_util::future::join_all;
use glocal_core::keys::TenantKey;
use glocal_engine::driver::Command;
use glocal_store::Role;
use glocal_stream::Now;
use glocal_stream::home::Action;

use super::{JobResult, Task};
use crate::context::home::store_mismatch;
use crate::limits::CELL_LINGER_MS;

impl Task {
    /// Returns true if no other broker can have changed the rows that the home has read.
    pub(super) fn may_answer(&self) -> bool {
        // Check the lease before the role, because the lease may already be that of a later term.
        self.context.streams.store().may_answer() && *self.roles.borrow() == self.role
    }

    /// Lets the home decide, and returns the actions that may be carried out.
    pub(super) fn allowed_actions(&mut self, now: Now) -> Vec<Action> {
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
    pub(super) fn follow_role(&mut self) {
        let role = *self.roles.borrow();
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
    pub(super) fn announce_term(&mut self) {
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
        let control = self.context.control.clone();
        self.jobs.spawn(async move {
            control.apply(vec![Command::Term(term)]).await;
            JobResult::TermAnnounced
        });
    }

    /// Applies the commands that close the ports of tenants. On a standby, they first wait for [`CELL_LINGER_MS`].
    pub(super) fn close_ports(&mut self, closings: Vec<(TenantKey, Command)>) {
        if closings.is_empty() {
            return;
        }
        let linger = Duration::from_millis(if self.role == Role::Standby { CELL_LINGER_MS } else { 0 });
        let control = self.context.control.clone();
        let stop = self.context.stop.clone();
        self.jobs.spawn(async move {
            if !linger.is_zero() && stop.run_until_cancelled(tokio::time::sleep(linger)).await.is_none() {
                return JobResult::Nothing;
            }
            join_all(closings.into_iter().map(|(tenant, close)| control.apply_for(tenant, vec![close]))).await;
            JobResult::Nothing
        });
    }

    /// Compares the homes and sites that name this broker with its kind of store.
    pub(super) fn review_homes(&mut self) {
        let shared = &self.context.shared;
        let has_database = self.role != Role::Embedded;
        let mut unfit = Vec::new();
        let mut cell = None;
        for tenant in shared.tenants().iter() {
            let section = tenant.section();
            let Some(store) = section.store_at(&shared.node) else { continue };
            if cell.is_none() && store.terms.home.is_cell() {
                cell = Some(store.terms.home.clone());
            }
            if let Some(reason) = store_mismatch(&store, has_database) {
                unfit.push((tenant.key(), reason));
            }
        }
        // A broker that no cell lists must not take the database over, because it would get no messages.
        self.context.streams.store().set_candidate(cell.is_some());
        self.cell = cell;
        if unfit != self.mismatched
            && let Some(&(tenant, reason)) = unfit.first()
            && let Some(first) = self.id(tenant)
        {
            tracing::warn!(tenants = unfit.len(), "streams of '{first}': {reason}");
        }
        self.mismatched = unfit;
    }

    /// Returns a warning if a broker outside this broker's cell holds the database. In that case, no broker serves this
    /// cell's tenants.
    pub(super) fn foreign_holder(&self) -> Option<String> {
        let cell = self.cell.as_ref()?;
        let active = self.context.streams.store().cell_status()?.active?;
        if cell.brokers().iter().any(|broker| broker.to_string() == active) {
            return None;
        }
        Some(format!("'{active}' holds the database, but is not in {cell}; give each cell a database of its own"))
    }

    /// Returns the tenants whose home or site names this broker but does not fit its store, with the reason.
    pub(super) fn mismatches(&self) -> impl Iterator<Item = (TenantKey, &str)> {
        self.mismatched.iter().map(|(tenant, reason)| (*tenant, *reason))
    }
}
