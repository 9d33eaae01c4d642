//! One simulated broker of the scale test, whose sessions make thousands of subscriptions.

use std::sync::Arc;

use glocal_core::access::bundle::{Head, Section};
use glocal_core::access::identity::Role;
use glocal_core::mesh::edge::EdgeKey;
use glocal_core::name::{Filter, Label, NodeId, QueueGroup, TenantId};
use glocal_core::policy::{Permit, Read};
use glocal_core::queue::inbox::Inbox;
use glocal_core::queue::sched::{Drops, HdwrrConfig, SessionLanes};
use glocal_core::queue::session::SessionHandle;
use glocal_core::tenant::{Tenant, Tenants};
use glocal_core::time::Time;
use glocal_engine::driver::{Command, Driver};
use glocal_engine::shared::Shared;

use super::filter;
use crate::broker::client_principal;
use crate::fabric;
use crate::graph::Ends;
use crate::oracle::{Violation, ensure};

/// Number of commands between two commits. A node's control task processes as many subscriptions with deep filters in
/// one round.
pub(crate) const COMMANDS_PER_COMMIT: usize = 128;

/// Returns `nodes` brokers joined by `edges`, which carry all tenants.
pub(crate) fn sites(nodes: usize, edges: &[Ends], tenants: usize) -> Result<Vec<Site>, Violation> {
    let built = || -> Option<Vec<Site>> {
        let head = fabric::large_head("filters", nodes, edges)?;
        let labels: Vec<Label> = head.edges.iter().map(|edge| edge.name.clone()).collect();
        let section = |tenant: usize| {
            let id = TenantId::parse(&format!("tenant{tenant:06}")).ok()?;
            Some(Arc::new(Section { edges: labels.clone(), ..Section::new(id, [0; 32]) }))
        };
        let sections: Vec<Arc<Section>> = (0..tenants).filter_map(section).collect();
        head.nodes.iter().map(|entry| Site::new(&head, &entry.node, &sections)).collect()
    };
    built().ok_or_else(|| Violation("the brokers cannot be built".to_owned()))
}

/// One broker.
#[derive(Debug)]
pub(crate) struct Site {
    /// State that the control plane and the data plane share.
    pub(crate) shared: Arc<Shared>,
    /// Control plane.
    pub(crate) driver: Driver,
    /// Indexes of its edges in the fabric, in the order of their keys.
    pub(crate) edges: Vec<usize>,
    handles: Vec<Arc<SessionHandle>>,
    /// Work since the last commit, counted in subscription commands.
    uncommitted: usize,
    /// Sessions with responses to drain at the next commit.
    touched: Vec<Arc<SessionHandle>>,
}

impl Site {
    fn new(head: &Head, name: &NodeId, sections: &[Arc<Section>]) -> Option<Self> {
        let tenants = Arc::new(Tenants::new(sections.iter().cloned()));
        let (edges, own) = fabric::edges_of(head, name);
        let (shared, driver) = fabric::start(head, name, 1, &tenants, own, &HdwrrConfig::default())?;
        Some(Self { shared, driver, edges, handles: Vec::new(), uncommitted: 0, touched: Vec::new() })
    }

    /// Returns a tenant by its number.
    pub(crate) fn tenant(&self, number: usize) -> Option<Arc<Tenant>> {
        self.shared.tenant(&format!("tenant{number:06}"))
    }

    /// Returns the key of an edge of the fabric.
    pub(crate) fn key(&self, edge: usize) -> Option<EdgeKey> {
        fabric::key_of(&self.edges, edge)
    }

    /// Opens a session of a tenant.
    pub(crate) fn open_session(&mut self, tenant: usize) -> Option<Arc<SessionHandle>> {
        let number = u32::try_from(self.handles.len()).ok()?;
        let id = TenantId::parse(&format!("tenant{tenant:06}")).ok()?;
        let principal = client_principal(&id, &self.shared.node, number, Role::Tenant)?;
        let inbox = Inbox::new(SessionLanes::default());
        let handle = Arc::new(SessionHandle::new(self.shared.numbers.next_session(&id), principal, false, inbox));
        self.handles.push(Arc::clone(&handle));
        Some(handle)
    }

    /// Subscribes a session to filter `number` as subscription `sid`. Commits if enough commands have accumulated.
    /// Fails if policy refuses the subscription.
    pub(crate) fn subscribe(
        &mut self,
        handle: &Arc<SessionHandle>,
        sid: u32,
        number: u64,
        now: Time,
    ) -> Result<(), Violation> {
        let (permit, queue) = permit(&self.shared, handle, number)?;
        let handle = Arc::clone(handle);
        self.touched.push(Arc::clone(&handle));
        let command =
            Command::Subscribe { session: handle, sid, tag: Box::default(), permit, queue, local_only: false };
        self.driver.apply(command);
        self.count_and_commit_if_due(now);
        Ok(())
    }

    /// Removes one subscription. Commits if enough commands have accumulated.
    pub(crate) fn unsubscribe(&mut self, handle: &SessionHandle, sid: u32, now: Time) {
        self.driver.apply(Command::Unsubscribe { session: handle.id(), sid, max: None });
        self.count_and_commit_if_due(now);
    }

    fn count_and_commit_if_due(&mut self, now: Time) {
        if self.add_work(1) {
            self.commit(now);
        }
    }

    /// Counts a command that costs as much as `subscriptions` subscription commands. Returns true if a commit is due.
    pub(crate) const fn add_work(&mut self, subscriptions: usize) -> bool {
        self.uncommitted += subscriptions;
        self.uncommitted >= COMMANDS_PER_COMMIT
    }

    /// Publishes the changed routing tables, and drains the responses that are queued for the clients.
    pub(crate) fn commit(&mut self, now: Time) {
        self.uncommitted = 0;
        self.driver.commit(now);
        let mut parts = Vec::new();
        for handle in self.touched.drain(..) {
            handle.inbox().with(|lanes| lanes.fill(usize::MAX, now, &mut parts, &mut Drops::new()));
            parts.clear();
        }
    }

    /// Returns true if there is nothing to do or to send.
    pub(crate) fn is_quiet(&self) -> bool {
        self.driver.control().is_quiet() && !self.driver.is_waiting()
    }

    /// Returns the number of filters in the table of a tenant.
    pub(crate) fn filter_count(&self, tenant: usize) -> usize {
        self.tenant(tenant).map_or(0, |tenant| tenant.table().filters())
    }

    /// Checks that each tenant holds `filters` filters.
    pub(crate) fn check_held(&self, tenants: usize, filters: usize) -> Result<(), Violation> {
        for tenant in 0..tenants {
            let held = self.filter_count(tenant);
            ensure!(held == filters, "tenant {tenant} holds {held} filters, not {filters}");
        }
        Ok(())
    }
}

/// Authorises a session's subscription to filter `number`. Returns the permit and the filter's queue group.
fn permit(
    shared: &Shared,
    handle: &SessionHandle,
    number: u64,
) -> Result<(Permit<Read>, Option<QueueGroup>), Violation> {
    let (text, queue) = filter(number);
    let bad = |what: String| Violation(format!("filter {text}: {what}"));
    let principal = handle.principal();
    let parsed = Filter::qualify(principal.tenant(), text.as_bytes()).map_err(|error| bad(error.to_string()))?;
    let permit = shared.policy().authorize(principal, Read(parsed)).map_err(|reason| bad(format!("{reason:?}")))?;
    let queue = queue.map(|queue| QueueGroup::parse(&queue)).transpose().map_err(|error| bad(error.to_string()))?;
    Ok((permit, queue))
}
