//! Test helpers: three brokers in a line, clients that exchange frames, and a peer broker that sends forged traffic.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use glocal_core::access::bundle::{AgentRule, Head, Section};
use glocal_core::access::identity::{Principal, Role};
use glocal_core::access::naming::{Naming, NamingMode};
use glocal_core::control::Control as ControlHalf;
use glocal_core::count::Drop as DropReason;
use glocal_core::mesh::edge::{Edge, EdgeKey, TenantSet};
use glocal_core::mesh::topology::{Consent, LinkCrypto, LinkMessage, LinkRecord, LinkState, LinkStatement};
use glocal_core::name::{Class, Filter};
use glocal_core::policy::{Policy, Read};
use glocal_core::queue::sched::{Drops, HdwrrConfig};
use glocal_core::queue::session::SessionHandle;
use glocal_core::quota::rate::RateLimits;
use glocal_core::tenant::{Tenant, Tenants};
use glocal_core::time::Time;
use glocal_wire::control::{Control, Hello, PROTOCOL_VERSION, Subscribe};
use glocal_wire::data::{DataFrame, DataHead, DataKind};
use glocal_wire::ext::ExtBuilder;
use glocal_wire::frame::{FrameLimits, Next, next_frame};
use glocal_wire::slice::{OpenHeader, SliceHeader, SliceKind};

use crate::bridge::lane_reader::{Arrivals, BridgeFault, Carries, Incoming, LaneReader};
use crate::driver::{Command, Driver, Outcome};
use crate::fake_link_crypto::FakeLinkCrypto;
use crate::fixtures::{self, filter, grant, label, node, section};
use crate::session::machine::Machine;
use crate::session::native::{Effects, NativeSession, take_replies};
use crate::shared::Shared;
use crate::shared::link::Link;

pub(crate) const NOW: Time = Time(1_000_000);
/// Incarnation of every broker.
const INCARNATION: u64 = 7;
pub(crate) const NODES: [&str; 3] = ["global/g", "region-a/a", "region-b/b"];
pub(crate) const EDGES: [(&str, usize, usize); 2] = [("a-global", 0, 1), ("b-global", 0, 2)];

pub(crate) fn head() -> Head {
    Head { max_payload_bytes: 64 * 1024, ..fixtures::head(&NODES, &EDGES) }
}

fn sections() -> Vec<Arc<Section>> {
    let mut private = section("private", &["a-global", "b-global"]);
    private.owner_only_replies = true;
    private.rules.push(AgentRule {
        region: None,
        agent: None,
        deny: true,
        write: true,
        filter: filter("forbidden.>"),
        fleet: Default::default(),
    });
    private.grants.push(grant("intake", "tenantB", "write", "intake.>"));
    [
        section("tenantA", &["a-global", "b-global"]),
        section("tenantB", &["b-global"]),
        section("cresco-system", &["a-global", "b-global"]),
        private,
    ]
    .map(Arc::new)
    .to_vec()
}

pub(crate) fn principal(tenant: &str, agent: &str, role: Role) -> Arc<Principal> {
    fixtures::principal(tenant, "region-a", agent, role)
}

pub(crate) fn node_principal(name: &str) -> Arc<Principal> {
    let node = node(name);
    fixtures::principal("ops", node.region().as_str(), node.agent().as_str(), Role::Node)
}

/// Returns the state of an edge of [`EDGES`], signed by both ends.
pub(crate) fn link_up(number: usize) -> LinkMessage {
    link_with_cost(number, 0, 1)
}

/// Same as [`link_up`], for a revision of the edge's cost.
pub(crate) fn link_with_cost(number: usize, revision: u32, cost: u32) -> LinkMessage {
    let (name, a, b) = EDGES[number];
    let consent = |n: usize, statement: LinkStatement| {
        let bytes = statement.signed_bytes(&head().fabric, &label(name), 1, INCARNATION);
        Consent { incarnation: INCARNATION, signature: FakeLinkCrypto::new(&node(NODES[n]), INCARNATION).sign(&bytes) }
    };
    let ends = [consent(a, LinkStatement::Cost { revision, cost }), consent(b, LinkStatement::Up)];
    let state = LinkState::Up { epoch: 1, revision, cost, ends };
    LinkMessage::Record(LinkRecord::State { edge: label(name), state })
}

pub(crate) fn link_key(number: usize) -> LinkMessage {
    LinkMessage::Record(LinkRecord::Key(FakeLinkCrypto::new(&node(NODES[number]), INCARNATION).own_key()))
}

pub(crate) struct Node {
    pub(crate) shared: Arc<Shared>,
    pub(crate) parked_sessions: Arc<crate::session::mqtt::ParkedSessions>,
    pub(crate) stub_store: parking_lot::Mutex<Option<crate::session::mqtt::testing::StubStore>>,
    pub(crate) driver: Driver,
    /// Numbers of this node's edges, in the order of their keys.
    pub(crate) edges: Vec<usize>,
    /// Time at which data arrives.
    pub(crate) now: Time,
    /// Maximum number of flushes for one chunk. The reader then ends.
    pub(crate) flushes_max: usize,
}

impl Node {
    /// Creates broker `index` of the line with all edges down.
    pub(crate) fn new(index: usize) -> Self {
        Self::with_more_tenants(index, 0)
    }

    /// Like [`Self::new`], with `count` more tenants on the first edge.
    pub(crate) fn with_more_tenants(index: usize, count: usize) -> Self {
        let more = (0..count).map(|number| Arc::new(section(&format!("more{number}"), &[EDGES[0].0])));
        Self::with_sections(index, sections().into_iter().chain(more))
    }

    /// Like [`Self::new`], with these tenants in place of the usual ones.
    pub(crate) fn with_sections(index: usize, sections: impl IntoIterator<Item = Arc<Section>>) -> Self {
        let name = node(NODES[index]);
        let tenants = Arc::new(Tenants::new(sections));
        let mut links = Vec::new();
        let mut numbers = Vec::new();
        for (number, (edge, a, b)) in EDGES.iter().enumerate().filter(|(_, (_, a, b))| *a == index || *b == index) {
            let peer = node(NODES[if *a == index { *b } else { *a }]);
            let key = EdgeKey(u32::try_from(links.len()).unwrap());
            links.push(Arc::new(Link::new(Arc::new(Edge::new(key, label(edge), peer)), HdwrrConfig::default())));
            numbers.push(number);
        }
        let edges = links.iter().map(|link| Arc::clone(link.edge())).collect();
        let control = ControlHalf::new(
            &name,
            INCARNATION,
            &head(),
            Arc::clone(&tenants),
            edges,
            FakeLinkCrypto::boxed(&name, INCARNATION),
        )
        .unwrap();
        let brokers = Arc::clone(control.brokers());
        let own = brokers.own().unwrap();
        let policy = Arc::new(Policy::new(1, tenants));
        let shared = Arc::new(Shared::new(name, own, INCARNATION, &head(), policy, brokers, links, false));
        Self {
            driver: Driver::new(control, Arc::clone(&shared)),
            shared,
            parked_sessions: Arc::default(),
            stub_store: parking_lot::Mutex::default(),
            edges: numbers,
            now: NOW,
            flushes_max: usize::MAX,
        }
    }

    /// Begins a new policy with this naming.
    pub(crate) fn name_as(&self, mode: NamingMode) {
        let tenants = self.shared.tenants();
        let policy = self.shared.policy();
        let regions = NODES.iter().map(|name| node(name).region().clone());
        let next = Policy::new(policy.epoch() + 1, tenants).with_naming(Naming::new(mode, [], regions));
        let brokers = self.shared.brokers();
        let links = self.shared.links();
        self.shared.renew(self.shared.bundle(), Arc::new(next), Arc::clone(&brokers), links.to_vec());
    }

    pub(crate) fn tenant(&self, id: &str) -> Arc<Tenant> {
        Arc::clone(self.shared.tenants().by_id(id).unwrap())
    }

    /// Returns all counters of a tenant's messages, by class. Those of dropped messages are last, by reason.
    pub(crate) fn counted(&self, id: &str) -> Vec<u64> {
        let tenant = self.tenant(id);
        let of = |class: &Class| {
            let c = tenant.counters().class(*class);
            let all = [&c.published, &c.published_bytes, &c.delivered, &c.unmatched, &c.relayed_out, &c.relayed_in];
            let drops = DropReason::ALL.iter().map(|reason| c.drops(*reason));
            all.iter().map(|counter| counter.value()).chain(drops).collect::<Vec<_>>()
        };
        Class::ALL.iter().flat_map(of).collect()
    }

    pub(crate) fn limit(&self, id: &str, limits: RateLimits) {
        self.tenant(id).ingress().set(limits);
    }

    pub(crate) fn limit_messages(&self, id: &str, messages_per_s: u64) {
        self.limit(id, RateLimits { messages_per_s: Some(messages_per_s), ..RateLimits::NONE });
    }

    /// Returns the tenants that the bundle allows on edge `number`.
    pub(crate) fn allowed(&self, number: usize) -> TenantSet {
        let carries = |t: &&Arc<Tenant>| t.section().edges.iter().any(|e| e.as_str() == EDGES[number].0);
        self.shared.tenants().iter().filter(carries).map(|t| t.key()).collect()
    }

    /// Brings up this side of a bridge. The peer sends `lists` full lists.
    pub(crate) fn up(&mut self, number: usize, lists: u32) {
        let edge = self.key(number);
        let effective = self.allowed(number);
        self.driver.apply(Command::EdgeUp { edge, effective, peer_incarnation: INCARNATION });
        self.driver.apply(Command::EdgeReady { edge, lists });
        // The peer announces the rest of the fabric.
        let known = (0..NODES.len()).map(link_key).chain((0..EDGES.len()).map(link_up)).collect::<Vec<_>>();
        for message in known {
            let _ = self.driver.apply(Command::LinkState { edge, message });
        }
        self.driver.commit(NOW);
    }

    /// Ends the time for the edges to come up.
    pub(crate) fn end_startup(&mut self) {
        self.driver.apply(Command::EndStartup);
        self.driver.commit(NOW);
    }

    pub(crate) fn key(&self, number: usize) -> EdgeKey {
        EdgeKey(u32::try_from(self.edges.iter().position(|n| *n == number).unwrap()).unwrap())
    }

    pub(crate) fn link(&self, number: usize) -> Arc<Link> {
        self.shared.link(self.key(number)).unwrap()
    }

    pub(crate) fn reader(&self, number: usize) -> LaneReader {
        LaneReader::new(self.incoming(number))
    }

    pub(crate) fn incoming(&self, number: usize) -> Arc<Incoming> {
        let edge = Arc::clone(self.link(number).edge());
        let peer = node_principal(&edge.peer().to_string());
        Arc::new(Incoming::new(Arc::clone(&self.shared), edge, peer, Carries::All))
    }

    /// Applies the arrivals and returns the outcomes of their commands.
    pub(crate) fn carry_out(&mut self, arrivals: &mut Arrivals) -> Vec<Outcome> {
        let outcomes = arrivals.commands.drain(..).map(|command| self.driver.apply(command)).collect();
        self.driver.commit(self.now);
        for _ in 0..self.flushes_max {
            arrivals.flush(&self.shared, self.now);
            if !arrivals.batch.is_behind() {
                break;
            }
        }
        outcomes
    }

    pub(crate) fn connect(&self, tenant: &str, agent: &str, role: Role) -> Client {
        let principal = principal(tenant, agent, role);
        Client::new(NativeSession::new(Arc::clone(&self.shared), principal, 0xabcd, None))
    }

    /// Subscribes a client to many filters at once, without the limits of a session.
    pub(crate) fn subscribe_many(&mut self, client: &Client, filters: impl Iterator<Item = String>) {
        let handle = client.session.handle().unwrap();
        for (sid, filter) in (0..).zip(filters) {
            let filter = Filter::qualify(handle.principal().tenant(), filter.as_bytes()).unwrap();
            let permit = self.shared.policy().authorize(handle.principal(), Read(filter)).unwrap();
            let handle = Arc::clone(handle);
            let tag = Box::default();
            let queue = None;
            self.driver.apply(Command::Subscribe { session: handle, sid, tag, permit, queue, local_only: false });
        }
        self.driver.commit(NOW);
    }

    /// Returns a client of `tenant` after the handshake.
    pub(crate) fn client(&mut self, tenant: &str, agent: &str) -> Client {
        let role = if tenant == "cresco-system" { Role::Superuser } else { Role::Tenant };
        let mut client = self.connect(tenant, agent, role);
        assert!(matches!(&client.say(self, hello(true))[..], [Got::Control(Control::Welcome(_))]));
        client
    }
}

pub(crate) fn hello(echo: bool) -> Control {
    Hello { versions: vec![PROTOCOL_VERSION], features: 0, client: "t".into(), default_class: 0, echo }.into()
}

pub(crate) fn subscribe(sid: u32, filter: &str) -> Control {
    Subscribe { sid, filter: filter.into(), queue: None, local_only: false }.into()
}

/// Returns the subscription with which a client library waits for replies.
pub(crate) fn inbox(sid: u32, filter: &str) -> Control {
    Subscribe { sid, filter: filter.into(), queue: None, local_only: true }.into()
}

pub(crate) fn in_group(sid: u32, filter: &str, queue: &str) -> Control {
    Subscribe { sid, filter: filter.into(), queue: Some(queue.into()), local_only: false }.into()
}

pub(crate) fn encode(control: &Control) -> BytesMut {
    let mut out = BytesMut::new();
    control.encode_into(&mut out).unwrap();
    out
}

pub(crate) fn publish(class: Option<Class>, seq: Option<u64>, name: &str, reply: &str, payload: &[u8]) -> BytesMut {
    let mut out = BytesMut::new();
    let head = DataHead { seq, ..DataHead::new(DataKind::Publish, class) };
    head.encode_into(&mut out, &[], name.as_bytes(), reply.as_bytes(), &[], payload).unwrap();
    out
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Got {
    Control(Control),
    Message {
        name: String,
        sids: Vec<u32>,
        sender: String,
        reply: String,
        payload: Vec<u8>,
        class: Class,
        redelivered: bool,
    },
}

/// Parses `bytes`, which must contain only complete frames.
pub(crate) fn parse(bytes: &[u8]) -> Vec<Got> {
    let mut out = Vec::new();
    let mut rest = bytes;
    let limits = FrameLimits::open(8 << 20);
    while !rest.is_empty() {
        let used = match next_frame(rest, &limits).unwrap() {
            Next::Need(_) => panic!("an incomplete frame"),
            Next::Control { kind, body, frame_bytes } => {
                out.push(Got::Control(Control::decode(kind, body, 1 << 16).unwrap().unwrap()));
                frame_bytes
            }
            Next::Data { frame, frame_bytes } => {
                out.push(message(&frame));
                frame_bytes
            }
        };
        rest = &rest[used..];
    }
    out
}

fn message(frame: &DataFrame<'_>) -> Got {
    assert_eq!(frame.kind, DataKind::Deliver);
    let fields = frame.ext.fields();
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    Got::Message {
        name: text(frame.name),
        sids: fields.subs.unwrap().iter().collect(),
        sender: fields.sender_text.unwrap().to_owned(),
        reply: text(frame.reply),
        payload: frame.payload.to_vec(),
        class: frame.class.unwrap(),
        redelivered: fields.redelivered,
    }
}

/// Client of one session, which carries out its effects as the node does.
pub(crate) struct Client<M = NativeSession> {
    pub(crate) session: M,
    pub(crate) effects: Effects,
    buffer: BytesMut,
}

impl<M: Machine> Client<M> {
    pub(crate) fn new(session: M) -> Self {
        Self { session, effects: Effects::default(), buffer: BytesMut::new() }
    }

    /// Feeds bytes and applies all effects.
    pub(crate) fn feed(&mut self, node: &mut Node, bytes: &[u8]) -> Result<(), M::End> {
        self.feed_at(node, bytes, NOW)
    }

    /// Like [`Self::feed`], at the given time.
    pub(crate) fn feed_at(&mut self, node: &mut Node, bytes: &[u8], now: Time) -> Result<(), M::End> {
        self.buffer.extend_from_slice(bytes);
        loop {
            let used = self.session.on_bytes(&self.buffer, now, &mut self.effects)?;
            let waiting = !self.effects.commands.is_empty();
            let _ = self.buffer.split_to(used);
            if let Some(handle) = self.session.handle()
                && let Some(replies) = take_replies(&mut self.effects)
            {
                handle.inbox().push_batch(|lanes| lanes.push_control(replies)).unwrap().unwrap();
            }
            for command in self.effects.commands.drain(..) {
                node.driver.apply(command);
            }
            node.driver.commit(now);
            self.session.tend(now, &mut self.effects);
            self.effects.flush(&node.shared, now);
            if !self.effects.more && (!waiting || self.buffer.is_empty()) {
                return Ok(());
            }
        }
    }

    /// Returns all received bytes.
    pub(crate) fn read_bytes(&mut self) -> Vec<u8> {
        let mut bytes = self.effects.replies.split().to_vec();
        if let Some(handle) = self.session.handle() {
            bytes.extend(take(handle));
        }
        bytes
    }
}

impl Client {
    /// Sends a control frame and returns all received frames.
    pub(crate) fn say(&mut self, node: &mut Node, control: Control) -> Vec<Got> {
        self.send(node, &encode(&control))
    }

    /// Sends bytes and returns all received frames.
    pub(crate) fn send(&mut self, node: &mut Node, bytes: &[u8]) -> Vec<Got> {
        self.feed(node, bytes).unwrap();
        self.read()
    }

    /// Publishes and returns all received frames.
    pub(crate) fn publish(&mut self, node: &mut Node, name: &str, payload: &[u8]) -> Vec<Got> {
        self.send(node, &publish(None, None, name, "", payload))
    }

    /// Returns all received frames.
    pub(crate) fn read(&mut self) -> Vec<Got> {
        parse(&self.read_bytes())
    }
}

/// Takes the queued bytes of a session.
pub(crate) fn take(handle: &SessionHandle) -> Vec<u8> {
    let mut parts = Vec::new();
    handle.inbox().with(|lanes| lanes.fill(usize::MAX, NOW, &mut parts, &mut Drops::new()));
    parts.concat()
}

pub(crate) fn denied(got: &[Got]) -> Vec<(u8, u64, String)> {
    got.iter()
        .filter_map(|g| match g {
            Got::Control(Control::Denied(d)) => Some((d.access, d.id, d.code.clone())),
            _ => None,
        })
        .collect()
}

pub(crate) fn messages(got: &[Got]) -> Vec<String> {
    got.iter()
        .filter_map(|g| match g {
            Got::Message { name, payload, .. } => Some(format!("{name}={}", String::from_utf8_lossy(payload))),
            Got::Control(_) => None,
        })
        .collect()
}

/// Encodes a slice of a lane. With `open`, the slice opens the lane.
pub(crate) fn slice(lane: u32, open: Option<(Class, &str)>, data: &[u8]) -> BytesMut {
    let mut out = BytesMut::new();
    let open = open.map(|(class, tenant)| OpenHeader { class, tenant });
    let len = u32::try_from(data.len() + open.map_or(0, |o| o.encoded_bytes())).unwrap();
    let kind = if open.is_some() { SliceKind::Open } else { SliceKind::Data };
    SliceHeader { lane, len, kind }.encode_into(&mut out).unwrap();
    if let Some(open) = open {
        open.encode_into(&mut out).unwrap();
    }
    out.extend_from_slice(data);
    out
}

pub(crate) fn reset(lane: u32) -> BytesMut {
    let mut out = BytesMut::new();
    SliceHeader { lane, len: 0, kind: SliceKind::Reset }.encode_into(&mut out).unwrap();
    out
}

/// A relayed message from a peer.
#[derive(Clone)]
pub(crate) struct Relayed<'r> {
    pub(crate) class: Class,
    pub(crate) hops: u8,
    pub(crate) seq: u64,
    pub(crate) origin: u32,
    pub(crate) sender: u32,
    pub(crate) targets: &'r [(u32, &'r [&'r str])],
    pub(crate) name: &'r str,
    pub(crate) reply: &'r str,
    pub(crate) payload: &'r [u8],
    pub(crate) reply_token: Option<u64>,
    /// True for a redelivery to queue groups.
    pub(crate) is_again: bool,
}

impl Relayed<'_> {
    pub(crate) fn encode(&self) -> BytesMut {
        let mut ext = ExtBuilder::new();
        ext.origin(self.origin).incarnation(INCARNATION).sender(self.sender);
        ext.redelivered(self.is_again).groups_only(self.is_again);
        if let Some(token) = self.reply_token {
            ext.reply_token(token);
        }
        let mut targets = ext.targets();
        for (target, groups) in self.targets {
            targets.target(*target);
            groups.iter().for_each(|g| {
                targets.group(g);
            });
        }
        drop(targets);
        if self.class.is_reliable() {
            // The message is the first one for the incarnation of each target.
            ext.steps(self.targets.iter().map(|_| 0)).incarnations(self.targets.iter().map(|_| INCARNATION));
        }
        let head =
            DataHead { hops: self.hops, seq: Some(self.seq), ..DataHead::new(DataKind::Relay, Some(self.class)) };
        let mut out = BytesMut::new();
        let name = self.name.as_bytes();
        let reply = self.reply.as_bytes();
        head.encode_into(&mut out, ext.bytes().unwrap(), name, reply, &[], self.payload).unwrap();
        out
    }
}

/// Feeds one chunk to a reader and applies the results.
pub(crate) fn arrive(node: &mut Node, reader: &mut LaneReader, bytes: &[u8]) -> Result<Vec<Outcome>, BridgeFault> {
    let mut arrivals = Arrivals::default();
    let mut result = reader.on_chunk(Bytes::copy_from_slice(bytes), node.now, &mut arrivals);
    let mut outcomes = Vec::new();
    while result.is_ok() && reader.is_behind() {
        if arrivals.awaits_commit() {
            outcomes.extend(node.carry_out(&mut arrivals));
        }
        result = reader.catch_up(node.now, &mut arrivals);
    }
    outcomes.extend(node.carry_out(&mut arrivals));
    result.map(|()| outcomes)
}
