//! Tests of the control half: brokers in a line or a ring, records passed by hand.

use crate::fixtures::{head, label, node, principal, section};
use crate::table::{Health, Match, Member, Table, choose};
use std::collections::VecDeque;

use super::*;
use crate::access::bundle::Section;
use crate::access::identity::Role;
use crate::fake_link_crypto::FakeLinkCrypto;
use crate::limits::INTEREST_RETRY_MS;
use crate::mesh::topology::LinkError;
use crate::name::{Filter, RawName};
use crate::policy::Policy;
use crate::queue::inbox::Inbox;
use crate::queue::sched::{ClassConfig, SessionLanes};

mod change;
mod compare;
mod edge_exclusions;
mod interest;
mod limits;
mod metered;
mod missed;
mod silence;

const NODES: [&str; 4] = ["global/g", "region-a/a", "region-b/b", "region-c/c"];
const EDGES: [(&str, usize, usize); 2] = [("a-global", 0, 1), ("b-global", 0, 2)];

/// Four brokers in a ring, two of them joined twice.
const RING: [(&str, usize, usize); 5] =
    [("a-global", 0, 1), ("a-global-2", 0, 1), ("b-global", 0, 2), ("a-c", 1, 3), ("b-c", 2, 3)];

#[derive(Default)]
struct World {
    layout: &'static [(&'static str, usize, usize)],
    nodes: Vec<Control>,
    tenants: Vec<Arc<Tenants>>,
    edges: Vec<Vec<Arc<Edge>>>,
    sessions: u64,
    crossed: Vec<(usize, String)>,
    routed: usize,
    now: Time,
    /// Pairs of brokers between which messages are lost.
    cut: Vec<(usize, usize)>,
}

/// A broker with a publisher of every tenant.
fn followed(mut control: Control) -> Control {
    (0..3).for_each(|tenant| control.publish_from(7, TenantKey(tenant)));
    control
}

impl World {
    /// Global in the middle; tenantA on both edges, tenantB on b-global only.
    fn new() -> Self {
        Self::of(&EDGES)
    }

    /// The same brokers with both edges up.
    fn joined() -> Self {
        let mut world = Self::new();
        (0..EDGES.len()).for_each(|edge| world.up(edge));
        world
    }

    /// Brokers in a ring, with all edges up.
    fn ring() -> Self {
        let mut world = Self::of(&RING);
        (0..RING.len()).for_each(|edge| world.up(edge));
        world
    }

    fn of(layout: &'static [(&'static str, usize, usize)]) -> Self {
        Self::with_metered_edges(layout, &[])
    }

    /// The section of tenantA calls these edges metered.
    fn with_metered_edges(layout: &'static [(&'static str, usize, usize)], metered: &[&str]) -> Self {
        let metered: Vec<_> = metered.iter().map(|name| label(name)).collect();
        let mut first = section("tenantA", &["a-global", "a-global-2", "b-global", "a-c", "b-c"]);
        first.set_metered_edges(&metered.iter().collect());
        let mut world = Self { layout, ..Self::default() };
        for (i, name) in NODES.iter().enumerate() {
            let tenants = Arc::new(Tenants::new(
                [first.clone(), section("tenantB", &["b-global"]), section("cresco-system", &[])].map(Arc::new),
            ));
            let edges: Vec<_> = layout
                .iter()
                .zip(0u32..)
                .filter(|((_, a, b), _)| *a == i || *b == i)
                .map(|((edge, a, b), key)| {
                    let peer = node(NODES[if *a == i { *b } else { *a }]);
                    Arc::new(Edge::new(EdgeKey(key), label(edge), peer))
                })
                .collect();
            let own = node(name);
            let control = Control::new(
                &own,
                1,
                &head(&NODES, layout),
                Arc::clone(&tenants),
                edges.clone(),
                FakeLinkCrypto::boxed(&own, 1),
            )
            .unwrap();
            world.nodes.push(followed(control));
            world.tenants.push(tenants);
            world.edges.push(edges);
        }
        world
    }

    fn allowed(&self, edge: usize) -> TenantSet {
        let sections =
            self.tenants[0].iter().filter(|t| t.section().edges.iter().any(|e| e.as_str() == self.layout[edge].0));
        sections.map(|t| t.key()).collect()
    }

    fn up(&mut self, edge: usize) {
        let (_, a, b) = self.layout[edge];
        let key = EdgeKey(u32::try_from(edge).unwrap());
        let set = self.allowed(edge);
        let incarnation = |w: &Self, n: usize| w.nodes[n].topology().incarnation();
        let ia = incarnation(self, a);
        let ib = incarnation(self, b);
        let from_a = self.nodes[a].edge_up(key, set.clone(), ib);
        let from_b = self.nodes[b].edge_up(key, set, ia);
        self.nodes[a].edge_ready(key, from_b);
        self.nodes[b].edge_ready(key, from_a);
        self.run();
    }

    fn down(&mut self, edge: usize) {
        let (_, a, b) = self.layout[edge];
        let key = EdgeKey(u32::try_from(edge).unwrap());
        self.nodes[a].edge_down(key);
        self.nodes[b].edge_down(key);
        self.run();
    }

    fn run(&mut self) {
        let mut queue: VecDeque<(usize, Outgoing)> = VecDeque::new();
        let mut routed: VecDeque<(usize, RoutedControl)> = VecDeque::new();
        loop {
            self.tell_link_state();
            for (i, node) in self.nodes.iter_mut().enumerate() {
                queue.extend(node.commit().into_iter().map(|out| (i, out)));
                routed.extend(node.take_routed().into_iter().map(|routed| (i, routed)));
            }
            let Some((from, out)) = queue.pop_front() else {
                match routed.pop_front() {
                    Some((from, routed)) => self.carry(from, routed),
                    None => return,
                }
                continue;
            };
            let (_, a, b) = self.layout[out.edge.0 as usize];
            let to = if a == from { b } else { a };
            let tenant = self.tenants[from].by_key(out.tenant).unwrap().id().to_string();
            self.crossed.push((out.edge.0 as usize, tenant));
            self.nodes[to].on_record(out.edge, out.tenant, out.origin, out.incarnation, out.record).unwrap();
        }
    }

    /// Exchanges link state between neighbours until there is nothing more to send.
    fn tell_link_state(&mut self) {
        let mut told = true;
        while std::mem::take(&mut told) {
            for (key, (_, a, b)) in (0u32..).map(EdgeKey).zip(self.layout) {
                for (from, to) in [(*a, *b), (*b, *a)] {
                    for message in self.nodes[from].topology_mut().take_messages(key, 100) {
                        told = true;
                        let taken = self.nodes[to].on_link_message(key, message);
                        // A signature of an earlier incarnation proves nothing once its key is forgotten.
                        assert!(matches!(taken, Ok(()) | Err(LinkError::NoKey)), "{taken:?}");
                    }
                }
            }
        }
    }

    /// Delivers a message to another broker if there is a route.
    fn carry(&mut self, from: usize, routed: RoutedControl) {
        let tenant = self.tenants[from].by_key(routed.tenant).unwrap();
        let to = routed.target.0 as usize;
        if tenant.table().routes().hop(routed.target).is_none() || self.cut.contains(&(from, to)) {
            return;
        }
        self.routed += 1;
        let origin = self.nodes[from].topology().own();
        let incarnation = self.nodes[from].topology().incarnation();
        match routed.message {
            Message::Pull(pull) => self.nodes[to].pull(routed.tenant, origin, incarnation, pull).unwrap(),
            Message::Update(update) => self.nodes[to].update(routed.tenant, origin, incarnation, update),
        }
    }

    /// Lets time pass.
    fn pass(&mut self, millis: u64) {
        self.now = self.now.plus_millis(millis);
        for node in &mut self.nodes {
            node.tick(self.now);
        }
        self.run();
    }

    /// Restarts a broker in a new incarnation. Its bridges must be down.
    fn restart(&mut self, index: usize, incarnation: u64) {
        let own = node(NODES[index]);
        let edges = self.edges[index].clone();
        let tenants = Arc::clone(&self.tenants[index]);
        tenants.iter().for_each(|tenant| tenant.publish(Table::default()));
        self.nodes[index] = followed(
            Control::new(
                &own,
                incarnation,
                &head(&NODES, self.layout),
                tenants,
                edges,
                FakeLinkCrypto::boxed(&own, incarnation),
            )
            .unwrap(),
        );
    }

    fn key(&self, tenant: &str) -> TenantKey {
        self.tenants[0].by_id(tenant).unwrap().key()
    }

    fn session(&mut self, tenant: &str, role: Role) -> Arc<SessionHandle> {
        self.sessions += 1;
        let principal = principal(tenant, "r", &format!("agent{}", self.sessions), role);
        let inbox = Inbox::new(SessionLanes::new(ClassConfig::new(1 << 20)));
        Arc::new(SessionHandle::new(self.sessions, principal, true, inbox))
    }

    fn subscribe(&mut self, node: usize, session: &Arc<SessionHandle>, sid: u32, filter: &str, queue: Option<&str>) {
        self.try_subscribe(node, session, sid, filter, queue).unwrap();
        self.run();
    }

    /// Adds a subscription, and sends nothing to other brokers yet.
    fn try_subscribe(
        &mut self,
        node: usize,
        session: &Arc<SessionHandle>,
        sid: u32,
        filter: &str,
        queue: Option<&str>,
    ) -> Result<(), Deny> {
        let policy = Policy::new(1, Arc::clone(&self.tenants[node]));
        let filter = Filter::qualify(session.principal().tenant(), filter.as_bytes()).unwrap();
        let permit = policy.authorize(session.principal(), Read(filter)).unwrap();
        let queue = queue.map(|q| QueueGroup::parse(q).unwrap());
        self.nodes[node].subscribe(session, sid, Box::default(), permit, queue, false)
    }

    /// Returns a new session with one subscription.
    fn subscriber(&mut self, node: usize, tenant: &str, filter: &str) -> Arc<SessionHandle> {
        let session = self.session(tenant, Role::Tenant);
        self.subscribe(node, &session, 1, filter, None);
        session
    }

    fn find(&self, node: usize, tenant: &str, name: &str) -> Match {
        self.find_in(Class::Live, node, tenant, name)
    }

    fn find_in(&self, class: Class, node: usize, tenant: &str, name: &str) -> Match {
        let tenant = self.tenants[node].by_id(tenant).unwrap();
        tenant.table().find(class, RawName::parse(name.as_bytes()).unwrap(), &tenant.section())
    }

    fn remote_targets(&self, node: usize, tenant: &str, name: &str) -> Vec<(String, Vec<String>)> {
        let brokers = self.nodes[node].brokers();
        let names = |list: &[BrokerIndex]| list.iter().map(|b| brokers.name(*b).unwrap().to_string()).collect();
        let found = self.find(node, tenant, name);
        found.edges.iter().map(|e| (e.edge.name().to_string(), names(&e.brokers))).collect()
    }
}

#[test]
fn interest_crosses_two_hops_and_dies_with_the_last_subscriber() {
    let mut world = World::joined();
    let s1 = world.session("tenantA", Role::Tenant);
    let s2 = world.session("tenantA", Role::Tenant);
    world.subscribe(2, &s1, 1, "orders.*", None);
    world.subscribe(2, &s2, 1, "orders.*", None);
    let expected = vec![("a-global".to_owned(), vec!["region-b/b".to_owned()])];
    assert_eq!(world.remote_targets(1, "tenantA", "orders.new"), expected);
    assert_eq!(world.remote_targets(1, "tenantA", "other"), vec![]);
    assert!(world.find(1, "tenantA", "orders.new").responders);
    assert!(world.nodes[2].close_session(s1.id()));
    world.run();
    assert_eq!(world.remote_targets(1, "tenantA", "orders.new"), expected);
    assert!(world.nodes[2].close_session(s2.id()));
    world.run();
    assert_eq!(world.remote_targets(1, "tenantA", "orders.new"), vec![]);
}

#[test]
fn an_edge_carries_no_record_of_a_tenant_it_forbids() {
    let mut world = World::joined();
    world.subscriber(2, "tenantB", ">");
    assert_eq!(world.remote_targets(0, "tenantB", "x").len(), 1, "the global may know");
    assert!(world.remote_targets(1, "tenantB", "x").is_empty(), "region-a may not");
    assert!(world.crossed.iter().all(|(edge, tenant)| *edge == 1 || tenant != "tenantB"));
}

#[test]
fn subscriptions_made_before_the_edge_are_synced_and_the_view_knows_when() {
    let mut world = World::new();
    let b = world.subscriber(2, "tenantA", "x");
    assert!(!world.find(1, "tenantA", "x").in_sync, "no edge has had its time yet");
    world.up(1);
    world.up(0);
    assert_eq!(world.remote_targets(1, "tenantA", "x").len(), 1);
    assert!(world.find(1, "tenantA", "x").in_sync);
    world.down(0);
    assert!(world.remote_targets(1, "tenantA", "x").is_empty(), "no next hop without the edge");
    assert!(!world.find(1, "tenantA", "x").responders);
    assert!(!world.find(1, "tenantA", "x").in_sync, "unsettled");
    world.nodes[1].end_startup();
    world.run();
    assert!(world.find(1, "tenantA", "x").in_sync, "an edge that stays down does not hold the view for ever");
    world.nodes[2].unsubscribe(b.id(), 1, None);
    world.run();
    world.up(0);
    assert!(world.remote_targets(1, "tenantA", "x").is_empty(), "what went while the edge was down is gone");
}

#[test]
fn records_from_where_an_origin_cannot_be_are_refused() {
    let mut world = World::joined();
    let key = |t: &str| world.tenants[0].by_id(t).unwrap().key();
    let a = key("tenantA");
    let b = key("tenantB");
    let record = || Record::Presence { seq: 1, present: true };
    let own = world.nodes[1].brokers().own().unwrap();
    let far = world.nodes[1].brokers().index(&node(NODES[2])).unwrap();
    let at = &mut world.nodes[1];
    assert_eq!(at.on_record(EdgeKey(0), a, own, 1, record()), Err(RecordError::Origin), "one's own name");
    assert_eq!(at.on_record(EdgeKey(0), b, far, 1, record()), Err(RecordError::Tenant));
    assert_eq!(at.on_record(EdgeKey(9), a, far, 1, record()), Err(RecordError::EdgeDown));
    assert_eq!(at.on_record(EdgeKey(0), a, far, 1, record()), Ok(()));
    let region_a = world.nodes[0].brokers().index(&node(NODES[1])).unwrap();
    let hub = &mut world.nodes[0];
    assert_eq!(hub.on_record(EdgeKey(1), a, region_a, 1, record()), Err(RecordError::Origin), "not behind that edge");
}

#[test]
fn presence_of_a_restarted_neighbour_is_replaced() {
    let mut world = World::joined();
    world.subscriber(2, "tenantA", "x");
    assert_eq!(world.remote_targets(1, "tenantA", "x").len(), 1);
    world.down(1);
    world.restart(2, 2);
    world.up(1);
    assert!(world.remote_targets(0, "tenantA", "x").is_empty(), "the new incarnation has no subscriber");
    assert!(world.remote_targets(1, "tenantA", "x").is_empty(), "and everybody behind learns it");
}

#[test]
fn a_superuser_observes_every_tenant_and_is_no_responder() {
    let mut world = World::joined();
    let root = world.session("cresco-system", Role::Superuser);
    world.subscribe(0, &root, 1, "T.*.>", Some("workers"));
    let found = world.find(1, "tenantA", "x");
    assert_eq!(found.edges.len(), 1, "a copy goes to the observer");
    assert!(!found.responders && found.groups.is_empty());
    assert!(world.remote_targets(1, "tenantB", "x").is_empty(), "narrowed by the edge");
    assert_eq!(world.remote_targets(2, "tenantB", "x").len(), 1);
}

#[test]
fn queue_groups_prefer_members_here_and_go_by_name() {
    let mut world = World::joined();
    let near = world.session("tenantA", Role::Tenant);
    let far = world.session("tenantA", Role::Tenant);
    world.subscribe(2, &far, 1, "o.*", Some("g"));
    let group = |world: &World| world.find(1, "tenantA", "o.x").groups.into_iter().next().unwrap();
    let found = group(&world);
    assert!(matches!(choose(&found, 0, |_| true, |_| Health::Good), Some(Member::Remote(_))));
    world.subscribe(1, &near, 1, "o.>", Some("g"));
    world.subscribe(1, &near, 2, "o.x", Some("g"));
    let found = group(&world);
    assert_eq!((found.locals.len(), found.remotes.len()), (2, 1), "one group over all matching filters");
    for turn in 0..4 {
        assert!(matches!(choose(&found, turn, |_| true, |_| Health::Good), Some(Member::Local(_))));
    }
}

#[test]
fn limits_hold_and_maxima_end_subscriptions() {
    let mut world = World::new();
    let a = world.subscriber(0, "tenantA", "x");
    assert_eq!(world.try_subscribe(0, &a, 1, "y", None), Err(Deny::Limit), "a number in use");
    world.nodes[0].unsubscribe(a.id(), 1, Some(2));
    world.run();
    let found = world.find(0, "tenantA", "x");
    let sub = &found.sessions[0].subs[0];
    assert_eq!([(); 3].map(|()| sub.deliver(1)), [(1, false), (1, true), (0, false)]);
    world.nodes[0].unsubscribe(a.id(), 1, Some(2));
    world.run();
    assert!(world.find(0, "tenantA", "x").sessions.is_empty(), "reached before: ends at once");
    world.nodes[0].unsubscribe(a.id(), 99, None);
}

#[test]
fn in_a_ring_no_broker_is_its_own_target_after_an_edge_returns() {
    let mut world = World::ring();
    for node in 0..NODES.len() {
        let session = world.subscriber(node, "tenantA", &format!("at.{node}"));
        world.subscribe(node, &session, 2, "at.*.x", None);
    }
    for (edge, (name, ..)) in RING.iter().enumerate() {
        world.down(edge);
        world.up(edge);
        for (from, to) in (0..NODES.len()).flat_map(|from| (0..NODES.len()).map(move |to| (from, to))) {
            let targets = world.remote_targets(from, "tenantA", &format!("at.{to}"));
            assert_eq!(targets.len(), usize::from(from != to), "{from} to {to} after {name} came back");
        }
    }
}

#[test]
fn unreachable_brokers_are_announced_and_found_when_they_are_back() {
    let mut world = World::joined();
    world.subscriber(2, "tenantA", "x");
    world.down(1);
    world.down(0);
    // Region-a restarts while region-b cannot be reached.
    world.restart(1, 2);
    world.up(0);
    world.up(1);
    assert_eq!(world.remote_targets(1, "tenantA", "x").len(), 1);
}

#[test]
fn statements_that_a_restarted_neighbour_does_not_repeat_are_forgotten_by_all() {
    let mut world = World::joined();
    world.subscriber(2, "tenantA", "x");
    assert_eq!(world.remote_targets(1, "tenantA", "x").len(), 1);
    world.down(0);
    world.down(1);
    // Both the global and region-b restart; nobody in region-b wants anything now.
    [0, 2].into_iter().for_each(|node| world.restart(node, 2));
    world.up(0);
    world.up(1);
    world.pass(INTEREST_RETRY_MS);
    assert!(world.remote_targets(1, "tenantA", "x").is_empty(), "and not sent there for ever");
    assert!(world.find(1, "tenantA", "x").in_sync);
}

#[test]
fn changes_for_a_lost_bridge_are_not_sent_over_the_next() {
    let mut world = World::new();
    world.up(1);
    let b = world.subscriber(2, "tenantA", "first");
    world.try_subscribe(2, &b, 2, "second", None).unwrap();
    let _lost_with_the_old_bridge = (world.nodes[2].commit(), world.nodes[2].take_routed());
    world.try_subscribe(2, &b, 3, "third", None).unwrap();
    // The third is still to be handed out when a new bridge takes over.
    world.up(1);
    assert_eq!(world.remote_targets(0, "tenantA", "second").len(), 1);
    assert_eq!(world.remote_targets(0, "tenantA", "third").len(), 1);
}
