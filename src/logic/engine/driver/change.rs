//! Applies changes to a running broker: a newer bundle, another configuration, or other tenants on a link to another
//! broker.
//!
//! Unaffected tenants keep their lanes, queues and order. When a permission is removed, new messages are refused and
//! queued ones are purged and counted in the same step.

use std::sync::Arc;

use glocal_core::access::bundle::Bundle;
use glocal_core::control::{Narrowed, RefusedSubscription};
use glocal_core::deny::Access;
use glocal_core::mesh::edge::{EdgeKey, TenantSet};
use glocal_core::mesh::routes::Brokers;
use glocal_core::mesh::topology::{LinkCertifier, LinkCrypto};
use glocal_core::policy::{DenyLine, Policy};
use glocal_core::queue::session::SessionHandle;
use glocal_core::time::Time;

use super::{Command, Driver};
use crate::deliver::{loss_report, reliable};
use crate::shared::link::Link;

/// Change of a running node.
#[derive(Debug)]
pub enum Change {
    /// The bundle or this node's edges have changed.
    Renewal(Box<Renewal>),
    /// Both ends of a live bridge have agreed on its tenants.
    Edge {
        /// Edge.
        edge: EdgeKey,
        /// Tenants that the peer is known to accept.
        sends: TenantSet,
        /// Tenants that both ends allow.
        accepts: TenantSet,
        /// Current time.
        now: Time,
    },
    /// This node begins another incarnation, because the mesh has a record of a later one.
    NewIncarnation(Box<NewIncarnation>),
    /// This node has a new certificate, and keeps its incarnation.
    Certificate(Box<dyn LinkCertifier>),
    /// The peer of an edge now has the same bundle as this node.
    PeerHasBundle {
        /// Edge.
        edge: EdgeKey,
    },
}

/// New incarnation of this node, already stored.
#[derive(Debug)]
pub struct NewIncarnation {
    /// Number of the incarnation.
    pub incarnation: u64,
    /// Signer for the node's edges in this incarnation.
    pub crypto: Box<dyn LinkCrypto>,
    /// Current time.
    pub now: Time,
}

/// Newer bundle, or the same one with other edges.
#[derive(Debug)]
pub struct Renewal {
    /// Bundle.
    pub bundle: Arc<Bundle>,
    /// Policy for the bundle's tenants, with a later epoch.
    pub policy: Arc<Policy>,
    /// The bundle's brokers.
    pub brokers: Arc<Brokers>,
    /// All links since the node's start, indexed by edge key. Links of removed edges are retired.
    pub links: Vec<Arc<Link>>,
    /// Current time.
    pub now: Time,
}

impl Driver {
    /// Returns the escaped log lines for the subscriptions that a change has removed, each with its session.
    pub fn take_denials(&mut self) -> Vec<(Arc<SessionHandle>, String)> {
        std::mem::take(&mut self.denials)
    }

    pub(super) fn change(&mut self, change: Change) {
        match change {
            Change::Renewal(renewal) => self.renew(*renewal),
            Change::Edge { edge, sends, accepts, now } => {
                let narrowed = self.control.edge_change(edge, sends, accepts, now);
                self.purge(&narrowed);
            }
            Change::PeerHasBundle { edge } => self.control.peer_has_bundle(edge),
            Change::Certificate(certifier) => self.control.certify(&*certifier),
            Change::NewIncarnation(incarnation) => self.begin_incarnation(*incarnation),
        }
    }

    fn begin_incarnation(&mut self, incarnation: NewIncarnation) {
        let links = Arc::clone(&self.shared.links());
        for link in links.iter().filter(|link| link.edge().is_up()) {
            self.apply(Command::EdgeDown { edge: link.edge().key() });
        }
        self.shared.set_incarnation(incarnation.incarnation);
        self.control.begin_incarnation(incarnation.incarnation, incarnation.crypto);
        reliable::begin_incarnation(&self.shared, incarnation.incarnation, incarnation.now);
        loss_report::begin_incarnation(&self.shared);
    }

    fn renew(&mut self, renewal: Renewal) {
        let Renewal { bundle, policy, brokers, links, now } = renewal;
        let head = bundle.head();
        let edges = links.iter().map(|link| link.edge()).filter(|edge| !edge.is_retired()).cloned().collect();
        self.shared.renew((head.epoch, head.version), Arc::clone(&policy), Arc::clone(&brokers), links);
        let (refused, narrowed) = self.control.renew(head, brokers, edges, &policy, now);
        self.purge(&narrowed);
        self.shared.lines.forgive_debts();
        for link in self.shared.links().iter() {
            link.inbox().with(|lanes| lanes.apply_terms(policy.tenants(), now));
            // A tenant that was above its cap may have something to send now.
            link.inbox().wake();
        }
        for subscription in refused {
            self.revoke_subscription(subscription, now);
        }
    }

    /// Removes and counts the queued messages of tenants that an edge no longer carries.
    fn purge(&mut self, narrowed: &[Narrowed]) {
        let tenants = self.shared.tenants();
        for Narrowed { edge, tenant } in narrowed {
            self.pending.remove(&(*edge, *tenant));
            if let Some(link) = self.shared.link(*edge) {
                link.inbox().with(|lanes| lanes.purge(*tenant, &tenants));
            }
        }
    }

    fn revoke_subscription(&mut self, refused: RefusedSubscription, now: Time) {
        let RefusedSubscription { session, sid, filter, reason } = refused;
        let tenants = self.shared.tenants();
        let principal = session.principal();
        // The tenant may have left the bundle with this change.
        let tenant = tenants.by_id_with_removed(principal.tenant().as_str());
        let line = DenyLine { access: Access::Read, destination: filter.as_bytes(), principal, reason };
        if let Some(line) = tenant.and_then(|tenant| line.record(tenant, now)) {
            self.denials.push((Arc::clone(&session), line));
        }
        self.refuse_subscription(session, sid, filter, reason);
    }
}

#[cfg(test)]
mod tests;
