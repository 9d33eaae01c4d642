//! Runs the brokers of a layout, with a client of each tenant at each broker.
//!
//! The simulator's own oracle knows neither rules nor confinement, so these clients are driven here.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use glocal_core::access::bundle::{Bundle, Head};
use glocal_core::access::identity::{Principal, Role};
use glocal_core::limits::RELIABLE_GIVE_UP_MS;
use glocal_core::name::Class;
use glocal_core::policy::Policy;
use glocal_core::time::UnixTime;
use glocal_engine::driver::{Change, Command, Renewal};
use glocal_engine::inquiry::InquiryRequester;
use glocal_engine::inquiry::reach::Edges;
use glocal_engine::inquiry::trace::{Probe, Tracer};
use glocal_engine::session::machine::Machine as _;
use glocal_engine::session::native::{NativeSession, take_replies};
use glocal_wire::control::Control;

use super::layout::{Layout, OWNER, SUPERUSERS, TENANTS};
use crate::act::subscription;
use crate::broker::{Broker, QueuedCommand, client_principal};
use crate::client::{Client, Publish, ReceivedFrame};
use crate::oracle::{Violation, ensure};
use crate::plan::Plan;
use crate::random::Random;
use crate::world::World;

/// Maximum number of turns in which the sessions must consume their input.
const TURNS_MAX: usize = 20;

/// Identifies a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place {
    pub(super) broker: usize,
    pub(super) tenant: usize,
}

#[derive(Debug)]
pub(super) struct Sent {
    pub(super) from: Place,
    pub(super) is_accepted: bool,
    pub(super) receivers: BTreeSet<Place>,
}

/// Result of one publish by each client.
pub(super) struct Round {
    /// Clients whose subscription is in force.
    pub(super) subscribers: BTreeSet<Place>,
    pub(super) publishes: Vec<Sent>,
}

#[derive(Debug, Default)]
pub(super) struct Trace {
    pub(super) is_refused: bool,
    pub(super) delivers_at: BTreeSet<usize>,
    pub(super) blames_outage_or_configuration: bool,
}

pub(super) struct Mesh {
    world: World,
    clients: BTreeMap<Place, Client>,
    /// Subjects by client and subscription number. They outlast changes, unless the broker ends them.
    subscriptions: BTreeMap<(Place, u64), &'static str>,
}

impl Mesh {
    pub(super) fn start(layout: &Layout, seed: u64) -> Result<Self, Violation> {
        let mut random = Random::new(seed);
        let mut plan = Plan::fixed(&layout.edges, &[1, 1]);
        plan.nodes.clone_from(&layout.brokers);
        for edge in &mut plan.edges {
            edge.metrics = [*random.pick(&[0, 0, 9]).unwrap(); 2];
        }
        let mut mesh =
            Self { world: World::of(plan, random)?, clients: BTreeMap::new(), subscriptions: BTreeMap::new() };
        for (number, place) in (1..).zip(mesh.places()) {
            let shared = Arc::clone(&mesh.broker(place.broker).shared);
            let session = NativeSession::new(shared, mesh.principal(place), u64::from(number), None);
            mesh.clients.insert(place, Client::new(number, place.broker, session, true, false));
        }
        Ok(mesh)
    }

    pub(super) fn places(&self) -> Vec<Place> {
        let at = |broker| (0..TENANTS.len()).map(move |tenant| Place { broker, tenant });
        (0..self.world.brokers.len()).flat_map(at).collect()
    }

    /// Gives a bundle to all running brokers. Only the edges whose tenants change get new bridges.
    pub(super) fn renew(&mut self, layout: &Layout, bundle: &Arc<Bundle>) -> Result<(), Violation> {
        let world = &mut self.world;
        for edge in 0..layout.edges.len() {
            let allowed = &mut world.plan.edges[edge].bundle;
            let has_changed =
                if layout.closed.contains(&edge) { allowed.remove(&OWNER) } else { allowed.insert(OWNER) };
            if has_changed {
                world.cut(edge);
            }
        }
        for broker in world.brokers.iter_mut().flatten() {
            let shared = &broker.shared;
            let tenants = Arc::new(shared.tenants().renew(bundle.sections().cloned()).unwrap());
            let policy = Policy::new(shared.policy().epoch() + 1, tenants).in_region(shared.node.region().clone());
            let renewal = Renewal {
                bundle: Arc::clone(bundle),
                policy: Arc::new(policy),
                brokers: Arc::new(shared.brokers().renew(layout.brokers.clone()).unwrap()),
                links: shared.links().to_vec(),
                now: world.now,
            };
            broker.commands.push_back(QueuedCommand::Reader(Command::Change(Change::Renewal(Box::new(renewal)))));
            for link in shared.links().iter() {
                broker.commands.push_back(QueuedCommand::Reader(Command::Change(Change::PeerHasBundle {
                    edge: link.edge().key(),
                })));
            }
        }
        world.rest()?;
        // Until then, messages are kept for the brokers that have lost their path.
        world.sleep(world.now.plus_millis(RELIABLE_GIVE_UP_MS));
        self.settle().map(drop)
    }

    /// Lets each client subscribe to a subject of the owner, and then publish to it.
    pub(super) fn exchange(&mut self, subject: &'static str, class: Class) -> Result<Round, Violation> {
        let subscribed = self.subscribers(subject);
        for (place, client) in self.clients.iter_mut().filter(|(place, _)| !subscribed.contains(place)) {
            let filter = format!("T.{}.*.{subject}", TENANTS[OWNER]);
            let sid = client.subscribe(&filter, &subscription(String::new(), None), false);
            self.subscriptions.insert((*place, u64::from(sid)), subject);
        }
        self.settle()?;

        let name = qualified(subject, class);
        let publish = Publish { name: &name, class, reply: "", payload_bytes: 0, numbered: true };
        let mut publishes = BTreeMap::new();
        for (place, client) in &mut self.clients {
            client.publish(&publish, false);
            publishes.insert(client.number, Sent { from: *place, is_accepted: true, receivers: BTreeSet::new() });
        }
        for (place, got) in self.settle()? {
            match got {
                ReceivedFrame::Message(message) => {
                    let sent = publishes.get_mut(&message.id.unwrap().0).unwrap();
                    ensure!(sent.receivers.insert(place), "{place:?} got {sent:?} twice");
                }
                ReceivedFrame::Control(Control::Denied(_)) => {
                    publishes.get_mut(&self.clients[&place].number).unwrap().is_accepted = false;
                }
                ReceivedFrame::Control(_) => {}
            }
        }
        Ok(Round { subscribers: self.subscribers(subject), publishes: publishes.into_values().collect() })
    }

    /// Asks one broker after the other, as `glocal trace` does.
    pub(super) fn trace(&self, head: &Head, from: Place, subject: &str, class: Class) -> Trace {
        let up = head.edges.iter().map(|edge| edge.name.to_string()).collect();
        let principal = self.principal(from);
        let role = principal.role();
        let mut trace = Trace::default();
        let mut next = vec![(from.broker, None)];
        while let Some((broker, targets)) = next.pop() {
            let shared = &self.broker(broker).shared;
            let tenant = &shared.tenant(TENANTS[from.tenant]).unwrap();
            let asker = &InquiryRequester::of(tenant, &principal, role).unwrap();
            let edges = Edges { head, up: &up };
            let tracer = Tracer { shared, tenant, asker, role, edges, now: self.world.now, date: UnixTime(0) };
            let step = tracer.step(&Probe { subject: qualified(subject, class), targets, ..Probe::default() }).unwrap();
            if step.subscriber_count > 0 {
                trace.delivers_at.insert(broker);
            }
            for stop in &step.stops {
                trace.is_refused |= matches!(stop.cause.as_str(), "refused" | "rule");
                trace.blames_outage_or_configuration |=
                    stop.cause == "edge-down" || stop.text.contains("configuration");
            }
            for onward in step.onward {
                let to = self.world.plan.nodes.iter().position(|node| node.to_string() == onward.to).unwrap();
                next.push((to, Some(onward.targets)));
            }
        }
        trace
    }

    /// Runs sessions and brokers until all is delivered. Returns what the clients have received.
    fn settle(&mut self) -> Result<Vec<(Place, ReceivedFrame)>, Violation> {
        let mut received = Vec::new();
        for _ in 0..TURNS_MAX {
            self.serve_sessions();
            self.world.drain()?;
            for (place, client) in &mut self.clients {
                for got in client.read(usize::MAX, self.world.now)?.0 {
                    match got {
                        ReceivedFrame::Control(Control::Denied(denied)) if denied.access == 0 => {
                            self.subscriptions.remove(&(*place, denied.id));
                        }
                        got => received.push((*place, got)),
                    }
                }
            }
            if self.clients.values().all(Client::is_quiet) {
                return Ok(received);
            }
        }
        Err(Violation("a session does not consume its input".to_owned()))
    }

    fn serve_sessions(&mut self) {
        let now = self.world.now;
        for client in self.clients.values_mut() {
            let broker = self.world.brokers[client.node].as_mut().unwrap();
            let used = client.session.on_bytes(&client.written, now, &mut client.effects).unwrap();
            let _ = client.written.split_to(used);
            if let (Some(replies), Some(handle)) = (take_replies(&mut client.effects), client.session.handle()) {
                let _ = handle.inbox().push_batch(|lanes| lanes.push_control(replies));
            }
            broker.commands.extend(client.effects.commands.drain(..).map(QueuedCommand::Reader));
            client.effects.flush(&broker.shared, now);
        }
    }

    fn subscribers(&self, subject: &str) -> BTreeSet<Place> {
        self.subscriptions.iter().filter(|(_, of)| **of == subject).map(|((place, _), _)| *place).collect()
    }

    fn broker(&self, number: usize) -> &Broker {
        self.world.brokers[number].as_ref().unwrap()
    }

    fn principal(&self, Place { broker, tenant }: Place) -> Arc<Principal> {
        let plan = &self.world.plan;
        let role = if tenant == SUPERUSERS { Role::Superuser } else { Role::Tenant };
        let number = u32::try_from(broker * TENANTS.len() + tenant).unwrap();
        client_principal(&plan.tenants[tenant], &plan.nodes[broker], number, role).unwrap()
    }
}

fn qualified(subject: &str, class: Class) -> String {
    format!("T.{}.{}.{subject}", TENANTS[OWNER], class.as_str())
}
