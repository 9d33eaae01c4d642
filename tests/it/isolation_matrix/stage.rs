//! Four brokers in a line, and the clients that try the cells of the matrix.
//!
//! Every broker has a watcher, which is a superuser and gets all messages of all tenants, and a responder of each
//! tenant. The clients of the matrix are connected to the first broker.
//!
//! Nothing waits for a time in which a message does not arrive. Instead, markers follow the messages on all paths that
//! they can take: the lanes of each tenant and class, and those of grants. When the markers have arrived, the result is
//! known.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::time::Duration;

use glocal_client::{Client, Scheme, Subscription};
use glocal_fabric::pki::LeafKind;
use glocal_node::Listening;
use tokio::task::{JoinHandle, JoinSet};

use super::actor::{Actor, EVERYBODY, Outcome, Step};
use super::cells::Cell;
use super::entry::{Entry, Protocol, texts};
use super::oracle::{FLEET, NAMES, PLAN, ROLES, SETTINGS, SHARED, TENANTS};
use crate::support::fabric::{Credential, Fabric, NO_PORT};
use crate::support::message;
use crate::support::node::{Mode, NATS_TLS_FIRST, Process};

/// Brokers in their order in the line. The name `a_b_x` could be an inbox in either of the first two regions.
pub(super) const NODES: [&str; 4] = ["a/broker", "a_b/broker", "c/broker", "d/broker"];
/// First pause between messages that are sent until they arrive. Each pause is twice as long as the last one.
const PAUSE: Duration = Duration::from_millis(100);

/// A bridge that closes loses the markers of `live`. On an overloaded machine, a broker can stand still for more than
/// the usual 2 s.
const GRACE: (&str, &str) = ("bridge_grace_ms", "8000");

/// Superuser that gets all messages at one broker.
struct Watcher {
    client: Client,
    all: Subscription,
}

pub(super) struct Stage {
    /// They end before the fabric, because a failure prints the logs in its directory.
    brokers: Vec<Process>,
    pub(super) fabric: Fabric,
    /// Configuration of each broker without the settings of a mode.
    configurations: Vec<String>,
    watchers: Vec<Watcher>,
    actors: Vec<Actor>,
    responders: JoinSet<()>,
    /// Number of the last marker.
    mark: usize,
}

impl Stage {
    /// Starts the brokers and connects all clients. `guards_off` are guards that the first broker does without.
    pub(super) async fn start(guards_off: &str) -> Self {
        Self::start_on(&line(), guards_off).await
    }

    /// Works as [`Self::start`], with a plan that has the brokers [`NODES`] and lacks the tenants of the matrix.
    pub(super) async fn start_on(topology: &str, guards_off: &str) -> Self {
        let fabric = Fabric::planned(format!("{topology}{}", tenants()));
        let (mut brokers, mut configurations): (Vec<Process>, Vec<String>) = (Vec::new(), Vec::new());
        for node in NODES {
            if let Some(before) = brokers.last() {
                fabric.point(node, before.at.bridge);
            }
            let text = format!("{SETTINGS}\n{}", std::fs::read_to_string(fabric.config(node)).unwrap());
            std::fs::write(fabric.config(node), &text).unwrap();
            configurations.push(text);
            let guards = [("GLOCAL_GUARDS_OFF", guards_off)];
            let guards = if brokers.is_empty() && !guards_off.is_empty() { &guards[..] } else { &[] };
            brokers.push(Process::start_with(&fabric, node, &[&NATS_TLS_FIRST[..], &[GRACE]].concat(), guards));
        }
        let watchers = Vec::new();
        let actors = Vec::new();
        let responders = JoinSet::new();
        let mut stage = Self { brokers, fabric, configurations, watchers, actors, responders, mark: 0 };
        stage.connect().await;
        stage
    }

    /// Returns the addresses of the first broker.
    pub(super) fn first(&self) -> &Listening {
        &self.brokers[0].at
    }

    /// Returns a certificate for an agent, unless its tenant is that of anonymous clients.
    pub(super) fn leaf(&self, tenant: &str, agent: &str) -> Option<Credential> {
        (tenant != "guests").then(|| self.fabric.short_lived("a", tenant, agent, LeafKind::Agent, 36_000))
    }

    async fn connect(&mut self) {
        let root = self.leaf("root", "watcher");
        for broker in &self.brokers {
            let client = self.fabric.try_client(&broker.at, Scheme::Tls, root.as_ref()).await.unwrap();
            self.watchers.push(Watcher { all: client.subscribe("T.>", None).await.unwrap(), client });
        }
        for tenant in TENANTS {
            let responder = self.leaf(tenant, "responder");
            for (hops, broker) in self.brokers.iter().enumerate() {
                let client = self.fabric.try_client(&broker.at, Scheme::Tls, responder.as_ref()).await.unwrap();
                let shared = if tenant == "beta" { Some("global.event.>".to_owned()) } else { None };
                for name in [format!("{tenant}.>")].into_iter().chain(shared) {
                    self.responders.spawn(respond(client.subscribe(&name, None).await.unwrap(), hops));
                }
            }
        }
        for role in &ROLES {
            let credential = self.leaf(role.tenant, role.agent);
            for protocol in Protocol::ALL {
                let entry = Entry::open(&self.fabric, &self.brokers[0].at, protocol, credential.as_ref()).await;
                self.actors.push(Actor::new(role, protocol, entry, self.actors.len()).await);
            }
        }
    }

    /// Changes the naming mode of all brokers, and waits until messages of all lanes reach every broker from every
    /// other one.
    pub(super) async fn enter(&mut self, mode: Mode) {
        let (key, value) = mode.define();
        for ((node, broker), text) in NODES.iter().zip(&self.brokers).zip(&self.configurations) {
            std::fs::write(self.fabric.config(node), format!("{key} = {value}\n{text}")).unwrap();
            let report = broker.ask("reload").unwrap();
            let is_empty = |key: &str| report[key].as_array().is_some_and(Vec::is_empty);
            assert!(is_empty("refused") && is_empty("restart"), "{report}");
        }
        let sending = self.keep_sending(lanes());
        let text = format!("again {} ", self.mark);
        for watcher in &mut self.watchers {
            let sources = (0..NODES.len()).map(|hops| format!("{text}{hops}"));
            let mut awaited: BTreeSet<_> =
                sources.flat_map(|text| lanes().into_iter().map(move |n| (n, text.clone()))).collect();
            while !awaited.is_empty() {
                awaited.remove(&texts(&message(&mut watcher.all).await));
            }
        }
        sending.abort();
    }

    /// Publishes to these names from every broker, again and again. The payloads are `again`, the next marker's number,
    /// and the distance.
    fn keep_sending(&mut self, names: Vec<String>) -> JoinHandle<()> {
        self.mark += 1;
        let mark = self.mark;
        let sources: Vec<Client> = self.watchers.iter().map(|watcher| watcher.client.clone()).collect();
        tokio::spawn(async move {
            let mut pause = PAUSE;
            loop {
                for (hops, source) in sources.iter().enumerate() {
                    for name in &names {
                        source.publish(name, format!("again {mark} {hops}")).await.unwrap();
                    }
                }
                tokio::time::sleep(pause).await;
                pause *= 2;
            }
        })
    }

    /// Tries cells of one mode at the same time. Returns the outcome of each.
    pub(super) async fn try_all(&mut self, cells: &[(Cell, Outcome)]) -> BTreeMap<u32, Outcome> {
        for actor in &mut self.actors {
            let own = |cell: &Cell| std::ptr::eq(cell.role, actor.role) && cell.protocol == actor.protocol;
            actor.cells = cells.iter().filter(|(cell, _)| own(cell)).cloned().collect();
        }
        self.all_do(Step::Publish).await;
        let mut arrived = self.await_marks().await;
        self.all_do(Step::Subscribe).await;
        // Other brokers learn of these groups after those of the cells.
        let sending = self.keep_sending(self.actors.iter().filter(|a| a.leads()).map(Actor::group_name).collect());
        self.all_do(Step::AwaitGroup(self.mark)).await;
        sending.abort();
        self.send_samples(&cells.iter().map(|(cell, _)| cell.hops).collect()).await;
        self.all_do(Step::Request).await;
        self.all_do(Step::AskAll).await;
        arrived.extend(self.await_marks().await);
        let mut outcomes = self.all_do(Step::Collect).await;
        for (number, name) in arrived {
            outcomes.entry(number).or_default().arrived.insert(name);
        }
        outcomes
    }

    /// Keeps the sessions of idle clients open.
    pub(super) async fn answer_pings(&mut self) {
        self.all_do(Step::AnswerPings).await;
    }

    /// Lets all clients do a step at the same time.
    async fn all_do(&mut self, step: Step) -> BTreeMap<u32, Outcome> {
        let mut running = JoinSet::new();
        for actor in self.actors.drain(..) {
            running.spawn(actor.perform(step));
        }
        let mut outcomes = BTreeMap::new();
        while let Some(done) = running.join_next().await {
            let (actor, of_actor) = done.unwrap();
            self.actors.push(actor);
            outcomes.extend(of_actor);
        }
        outcomes
    }

    /// Lets clients publish markers to all places where they may write. Returns the canary messages that arrived before
    /// them: cell and name.
    pub(super) async fn await_marks(&mut self) -> BTreeSet<(u32, String)> {
        self.mark += 1;
        self.all_do(Step::Mark(self.mark)).await;
        let expected = self.actors.iter().map(|actor| actor.marks().len()).sum();
        self.watch(expected).await
    }

    /// Reads the messages of all watchers up to the last of the current markers. Returns the canary messages of the
    /// cells with the watcher's distance.
    async fn watch(&mut self, marks: usize) -> BTreeSet<(u32, String)> {
        let end = format!("mark {}", self.mark);
        let mut canaries = BTreeSet::new();
        for (hops, watcher) in self.watchers.iter_mut().enumerate() {
            let mut missing = marks;
            let canary = format!("canary {hops} ");
            while missing > 0 {
                let message = message(&mut watcher.all).await;
                let payload = String::from_utf8_lossy(message.payload());
                missing -= usize::from(payload == end);
                let number = payload.strip_prefix(&canary);
                canaries.extend(number.map(|number| (number.parse().unwrap(), message.subject().to_owned())));
            }
        }
        canaries
    }

    /// Publishes every sample from the brokers at these distances, and waits until all of them have reached the first
    /// broker.
    pub(super) async fn send_samples(&mut self, distances: &BTreeSet<usize>) {
        for hops in distances {
            self.mark += 1;
            let source = self.watchers[*hops].client.clone();
            for name in samples() {
                source.publish(&name, format!("sample {hops} {name}")).await.unwrap();
            }
            for name in lanes() {
                source.publish(&name, format!("mark {}", self.mark)).await.unwrap();
            }
            self.watch(lanes().len()).await;
        }
    }
}

/// Returns a name in the lane of each tenant and class.
fn lanes() -> Vec<String> {
    let lanes = TENANTS.into_iter().flat_map(|tenant| ["live", "ctrl"].map(|class| format!("T.{tenant}.{class}.mark")));
    lanes.chain([format!("T.{SHARED}.live.mark")]).collect()
}

/// Answers the requests of cells with this distance, and those to all responders.
async fn respond(mut subscription: Subscription, hops: usize) {
    let canary = format!("canary {hops} ");
    while let Some(message) = subscription.next().await {
        let payload = String::from_utf8_lossy(message.payload()).into_owned();
        let answer = match payload.strip_prefix(&canary) {
            Some(number) => format!("answer {number}"),
            None if payload == EVERYBODY => format!("answer {EVERYBODY} {hops}"),
            None => continue,
        };
        if message.reply().is_some() {
            message.respond(answer).await.unwrap();
        }
    }
}

/// Returns the qualified names of the messages for subscriptions: every name in the tables, in every tenant.
pub(super) fn samples() -> Vec<String> {
    let of_tables = NAMES.iter().flat_map(|(_, names)| names).filter_map(|name| Some(name.split_once(' ')?.1));
    let names: BTreeSet<&str> = of_tables.chain(["inbox.a.andy", "inbox.a.bob", "global.new"]).collect();
    let live = |tenant: &str| names.iter().map(|name| format!("T.{tenant}.live.{name}")).collect::<Vec<_>>();
    let ctrl = TENANTS.into_iter().flat_map(|tenant| ["new", "acme.new"].map(|name| format!("T.{tenant}.ctrl.{name}")));
    TENANTS.into_iter().chain([SHARED]).flat_map(live).chain(ctrl).collect()
}

fn line() -> String {
    let mut text = "fabric = \"matrix\"\noperator = \"operator\"\nsuperusers = [\"root\"]\n".to_owned();
    for (at, node) in NODES.iter().enumerate() {
        let region = node.split_once('/').unwrap().0;
        let _ = write!(
            text,
            "\n[[region]]\nname = \"{region}\"\n\n[[node]]\nname = \"{node}\"\nrole = \"region\"\nbroker_port = 0\nquic_port = 0\n\
             bridge_port = 0\nnats_port = 0\nnats_ws_port = 0\nmqtt_port = 0\nops_listen = \"127.0.0.1:0\"\n"
        );
        if at > 0 {
            let _ = write!(
                text,
                "\n[[edge]]\nname = \"edge-{at}\"\ndial = \"{node}\"\naccept = \"{}\"\naddress = \"{NO_PORT}\"\n\
                 tenants = [\"*\", \"{SHARED}\"]\n",
                NODES[at - 1]
            );
        }
    }
    text
}

fn tenants() -> String {
    let mut text = String::new();
    for tenant in TENANTS {
        let regions = if tenant == "guests" { "" } else { "\"a\"" };
        let _ = write!(text, "\n[[tenant]]\nid = \"{tenant}\"\nregions = [{regions}]\n");
    }
    let _ = write!(text, "\n[[tenant]]\nid = \"{SHARED}\"\n");
    for (filter, _) in FLEET {
        for access in ["read", "write"] {
            let keys = format!("agent = 'ne*'\neffect = 'allow'\naccess = '{access}'\nfilter = '{filter}'");
            let _ = write!(text, "\n[[rule]]\ntenant = 'acme'\n{keys}\n");
        }
    }
    text + PLAN
}
