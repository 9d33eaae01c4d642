//! Measures failover in simulated time. It breaks the path in use between a publisher and a subscriber, and times the
//! first message that arrives over another path. The goal is less than two seconds.

use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::name::Class;

use crate::act::subscription;
use crate::client::Publish;
use crate::graph;
use crate::oracle::{MessageId, Violation, ensure};
use crate::world::World;

/// Maximum failover time, if both paths have a round-trip time of at most `ROUND_TRIP_MICROS`.
pub(crate) const FAILOVER_MS: u64 = 2_000;
/// Maximum round-trip time for which [`FAILOVER_MS`] holds.
const ROUND_TRIP_MICROS: u64 = 250_000;
/// Maximum failover time over longer paths.
const FAR_FAILOVER_MS: u64 = 5_000;
/// Maximum time between two messages.
const MESSAGE_INTERVAL_MICROS_MAX: usize = 10_000;
/// Number of attempts to draw a case.
const DRAWS: usize = 8;
/// Subject of the test messages.
const SUBJECT: &str = "failover";

/// Fault on the path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// Broken bridge. Both ends notice it.
    Cut(usize),
    /// Silent edge: nothing arrives at these ends any more.
    Silence(usize, [bool; 2]),
    /// Crashed broker.
    Death(usize),
    /// Frozen broker.
    Standstill(usize),
}

#[derive(Clone, Copy, Debug)]
struct Case {
    tenant: usize,
    from: usize,
    to: usize,
    fault: Fault,
    round_trip_micros: u64,
}

impl World {
    /// Breaks the path between two brokers that have another one. Returns the time until a message arrived again, in
    /// microseconds; `None` if there was no such path, or no limit applies. Fails if no message arrived in time.
    pub(crate) fn fail_over(&mut self) -> Result<Option<u64>, Violation> {
        let Some(case) = (0..DRAWS).find_map(|_| self.draw_case()) else { return Ok(None) };
        let Some((publisher, subscriber)) = self.connect_test_clients(case)? else { return Ok(None) };
        self.active_faults.pace_micros = MESSAGE_INTERVAL_MICROS_MAX;
        let begun = self.now;
        self.inject_fault(case.fault);
        self.log_event(|| format!("failover: {case:?}"));
        let mut sent: Vec<(u64, MessageId)> = Vec::new();
        let passed = loop {
            let passed = self.now.micros_since(begun);
            let has_arrived =
                |id: &MessageId| self.oracle.messages.get(id).is_some_and(|message| !message.deliveries.is_empty());
            // The fault blocks all later messages on the old path, so this one took another path.
            if let Some((sent_at, _)) = sent.iter().find(|(_, id)| has_arrived(id)) {
                let has_limit = case.round_trip_micros.max(2 * (passed - sent_at)) <= ROUND_TRIP_MICROS;
                break if has_limit { Some(passed) } else { None };
            }
            ensure!(passed < FAR_FAILOVER_MS * 1000, "failover: nothing came for {passed} us: {case:?}");
            sent.extend(self.publish_test_message(publisher, case.tenant).map(|id| (passed, id)));
            self.pump(true)?;
        };
        let late = passed.filter(|passed| *passed > FAILOVER_MS * 1000);
        ensure!(late.is_none(), "failover: it took {late:?} us: {case:?}");
        self.disconnect(publisher);
        self.disconnect(subscriber);
        Ok(passed)
    }

    /// Draws a tenant, two brokers, and a fault on their path that leaves another path.
    fn draw_case(&mut self) -> Option<Case> {
        let nodes = self.brokers.len();
        let tenant = self.random.below(self.plan.root());
        let from = self.random.below(nodes);
        let to = self.random.below(nodes);
        let route = self.current_route(tenant, from, to)?;
        let (edge, near) = *self.random.pick(&route)?;
        // At least the far end must receive nothing, so that the messages are blocked.
        let far = usize::from(self.plan.edges.get(edge)?.ends.first() == Some(&near));
        let silence = [self.random.chance(50) || far == 0, self.random.chance(50) || far == 1];
        let fault = match self.random.below(4) {
            // The publisher's own broker must survive.
            _ if near == from => Fault::Silence(edge, silence),
            0 => Fault::Death(near),
            1 => Fault::Standstill(near),
            2 => Fault::Silence(edge, silence),
            _ => Fault::Cut(edge),
        };
        let fault = if self.random.chance(30) { Fault::Cut(edge) } else { fault };
        let remaining = self.plan.edges.iter().enumerate().filter(|(number, planned)| {
            let gone = match fault {
                Fault::Cut(edge) | Fault::Silence(edge, _) => *number == edge,
                Fault::Death(node) | Fault::Standstill(node) => planned.ends.contains(&node),
            };
            !gone && planned.effective().contains(&tenant)
        });
        let costs = graph::path_costs(nodes, from, remaining.map(|(_, planned)| (planned.ends, planned.cost())));
        // The case is usable only if the target is still reachable after the fault.
        costs.get(to).copied().flatten()?;

        let one_way: u64 =
            route.iter().filter_map(|(edge, _)| self.plan.edges.get(*edge)).map(|e| e.delay_micros).sum();
        Some(Case { tenant, from, to, fault, round_trip_micros: 2 * one_way })
    }

    /// Returns the current route as a list of edges, each with the broker that sends on it.
    fn current_route(&self, tenant: usize, from: usize, to: usize) -> Option<Vec<(usize, usize)>> {
        let mut way = Vec::new();
        let mut node = from;
        while node != to && way.len() < self.brokers.len() {
            let broker = self.brokers[node].as_ref()?;
            let table = broker.tenants.by_id(self.plan.tenants.get(tenant)?.as_str())?.table();
            let hop = table.routes().hop(BrokerIndex(u32::try_from(to).ok()?))?;
            let edge = *broker.edges.get(usize::try_from(hop.edge.key().0).ok()?)?;
            way.push((edge, node));
            node = self.plan.edges.get(edge)?.ends.iter().copied().find(|end| *end != node)?;
        }
        Some(way)
    }

    /// Connects a publisher and a subscriber, and checks that a message arrives. Returns their numbers, or `None` if
    /// the message was not sent, or was lost for lack of capacity.
    fn connect_test_clients(&mut self, case: Case) -> Result<Option<(u32, u32)>, Violation> {
        let publisher = self.next_client;
        let subscriber = publisher + 1;
        let is_superuser = false;
        self.connect_to(case.from, case.tenant, is_superuser);
        self.connect_to(case.to, case.tenant, is_superuser);
        self.subscribe_to(subscriber, SUBJECT, subscription(SUBJECT.to_owned(), Some(case.tenant)));
        self.drain()?;

        let Some(id) = self.publish_test_message(publisher, case.tenant) else { return Ok(None) };
        self.drain()?;
        let has_arrived = self.oracle.messages.get(&id).is_some_and(|message| !message.deliveries.is_empty());
        ensure!(has_arrived || !self.plan.has_large_lanes(), "failover: nothing came before the fault: {case:?}");
        if has_arrived { Ok(Some((publisher, subscriber))) } else { Ok(None) }
    }

    /// Publishes one test message.
    fn publish_test_message(&mut self, publisher: u32, tenant: usize) -> Option<MessageId> {
        let publish = Publish { name: SUBJECT, class: Class::Live, reply: "", payload_bytes: 30, numbered: false };
        self.publish(publisher, &publish, tenant, SUBJECT, false)
    }

    /// Injects the fault.
    fn inject_fault(&mut self, fault: Fault) {
        match fault {
            Fault::Cut(edge) => self.cut(edge),
            Fault::Silence(edge, sides) => self.silence_edge(edge, sides),
            Fault::Death(node) => self.kill(node),
            Fault::Standstill(node) => self.freeze(node, self.now.plus_millis(2 * FAR_FAILOVER_MS)),
        }
    }
}
