//! Tests with many topologies that exchange records over links. A broken link loses all messages on it.

use std::collections::VecDeque;

use proptest::prelude::*;

use super::*;
use crate::fake_link_crypto::{FakeLinkCrypto, RevokedCertificates};
use crate::fixtures::{head, label, node};
use crate::mesh::cost::PathReport;

mod costs;
mod home;
mod hub;
mod review;
mod silence;

/// Brokers and the edges between them. Each edge has a queue in both directions while it is up.
struct Mesh {
    head: Head,
    brokers: Arc<Brokers>,
    edges: Vec<[usize; 2]>,
    nodes: Vec<Option<Topology>>,
    incarnations: Vec<u64>,
    /// Serial number of each broker's certificate.
    serials: Vec<u8>,
    /// Certificates that each broker knows to be revoked.
    revoked: Vec<RevokedCertificates>,
    up: Vec<bool>,
    queues: Vec<[VecDeque<LinkMessage>; 2]>,
    records: u64,
}

impl Mesh {
    fn new(count: usize, edges: &[[usize; 2]]) -> Self {
        let names: Vec<_> = (0..count).map(|n| format!("r/n{n:04}")).collect();
        let named = edges.iter().enumerate().map(|(i, [a, b])| (format!("e{i}"), *a.min(b), *a.max(b)));
        let head = head(&names, &named.collect::<Vec<_>>());
        let brokers = Arc::new(Brokers::new(head.nodes.iter().map(|n| n.node.clone()), &node(&names[0])));
        let mut mesh = Self {
            head,
            brokers,
            edges: edges.iter().map(|[a, b]| [*a.min(b), *a.max(b)]).collect(),
            nodes: (0..count).map(|_| None).collect(),
            incarnations: vec![0; count],
            serials: vec![1; count],
            revoked: (0..count).map(|_| RevokedCertificates::default()).collect(),
            up: vec![false; edges.len()],
            queues: edges.iter().map(|_| Default::default()).collect(),
            records: 0,
        };
        (0..count).for_each(|n| mesh.start(n));
        mesh
    }

    fn start(&mut self, n: usize) {
        self.incarnations[n] += 10;
        let index = BrokerIndex(u32::try_from(n).unwrap());
        let serial = self.serials[n];
        let revoked = Arc::clone(&self.revoked[n]);
        let crypto = FakeLinkCrypto::new(&self.head.nodes[n].node, self.incarnations[n]);
        let crypto = Box::new(FakeLinkCrypto { serial, revoked, ..crypto });
        let mut node = Topology::new(&self.head, index, self.incarnations[n], Arc::clone(&self.brokers), crypto);
        for (i, edge) in self.edges.iter().enumerate().filter(|(_, edge)| edge.contains(&n)) {
            assert!(node.add_own(key(i), &label(&format!("e{i}")), StatedCost::default()), "{edge:?}");
        }
        self.nodes[n] = Some(node);
    }

    fn set(&mut self, edge: usize, up: bool) {
        let alive = self.edges[edge].iter().all(|n| self.nodes[*n].is_some());
        if self.up[edge] == up || (up && !alive) {
            return;
        }
        self.up[edge] = up;
        self.queues[edge] = Default::default();
        for end in self.edges[edge] {
            if let Some(node) = &mut self.nodes[end] {
                if up { node.edge_up(key(edge)) } else { node.edge_down(key(edge)) }
            }
        }
    }

    fn kill(&mut self, n: usize) {
        self.nodes[n] = None;
        for edge in 0..self.edges.len() {
            if self.edges[edge].contains(&n) {
                self.set(edge, false);
            }
        }
    }

    /// Moves one message over one edge in one direction. Returns true if there was any.
    fn step(&mut self, edge: usize, end: usize) -> bool {
        if !self.up[edge] {
            return false;
        }
        let [from, to] = [self.edges[edge][end], self.edges[edge][1 - end]];
        let sent = self.nodes[from].as_mut().map_or_else(Vec::new, |node| node.take_messages(key(edge), 2));
        self.records +=
            sent.iter().filter(|m| matches!(m, LinkMessage::Record(LinkRecord::State { .. }))).count() as u64;
        self.queues[edge][end].extend(sent);
        let Some(message) = self.queues[edge][end].pop_front() else { return false };
        if let Some(node) = &mut self.nodes[to] {
            match node.on_message(key(edge), message.clone()) {
                // The receiver may not know yet about a new incarnation or a revocation.
                Ok(()) | Err(LinkError::NoKey | LinkError::NotAdmitted) => {}
                Err(error) => panic!("an honest message is refused: {error}: {message:?}"),
            }
        }
        true
    }

    fn run_until_idle(&mut self) {
        while (0..self.edges.len()).fold(false, |any, edge| self.step(edge, 0) | self.step(edge, 1) | any) {}
    }

    /// Delivers all messages, and checks the result.
    fn converge(&mut self) {
        self.run_until_idle();
        self.check();
    }

    fn node(&mut self, n: usize) -> &mut Topology {
        self.nodes[n].as_mut().unwrap()
    }

    /// Lets time pass, and delivers all messages.
    fn pass(&mut self, millis: u64) {
        self.tick(millis);
        self.run_until_idle();
    }

    fn tick(&mut self, millis: u64) {
        for node in self.nodes.iter_mut().flatten() {
            node.tick(Time::from_millis(millis), millis);
        }
    }

    /// Returns the brokers that are reachable from one over edges that are up.
    fn reach(&self, from: usize) -> Vec<usize> {
        let mut seen = vec![from];
        let mut next = 0;
        while next < seen.len() {
            for (edge, ends) in self.edges.iter().enumerate().filter(|(edge, _)| self.up[*edge]) {
                let [a, b] = *ends;
                for (x, y) in [(a, b), (b, a)] {
                    if x == seen[next] && !seen.contains(&y) {
                        assert!(self.up[edge]);
                        seen.push(y);
                    }
                }
            }
            next += 1;
        }
        seen
    }

    /// Checks that each broker knows the true state of all edges of brokers in reach.
    fn check(&self) {
        for (n, node) in self.nodes.iter().enumerate() {
            let Some(node) = node else { continue };
            let reach = self.reach(n);
            for ((name, _, cost), (edge, ends)) in node.edges().zip(self.edges.iter().enumerate()) {
                let of_reach = ends.iter().any(|end| reach.contains(end));
                let own_view = ends.contains(&n) && !node.own_edges.values().any(|own| own.is_up && own.index == edge);
                if of_reach || own_view {
                    assert_eq!(cost.is_some(), self.up[edge], "n{n} of {name}: {ends:?} {:?}", node.edges[edge].state);
                }
            }
        }
    }
}

fn key(edge: usize) -> EdgeKey {
    EdgeKey(u32::try_from(edge).unwrap())
}

fn ring(count: usize) -> Vec<[usize; 2]> {
    (0..count).map(|n| [n, (n + 1) % count]).collect()
}

fn full(count: usize) -> Vec<[usize; 2]> {
    (0..count).flat_map(|a| (a + 1..count).map(move |b| [a, b])).collect()
}

fn all_up(count: usize, edges: &[[usize; 2]]) -> Mesh {
    let mut mesh = Mesh::new(count, edges);
    (0..edges.len()).for_each(|edge| mesh.set(edge, true));
    mesh.converge();
    mesh
}

#[test]
fn every_broker_learns_every_edge() {
    for (count, edges) in [(2, vec![[0, 1]]), (5, ring(5)), (6, full(6)), (3, vec![[0, 1], [0, 1], [1, 2]])] {
        let mesh = all_up(count, &edges);
        for node in mesh.nodes.iter().flatten() {
            assert!(node.edges().all(|(_, _, cost)| cost == Some(1)));
            assert!(node.incarnations().all(|(_, incarnation)| incarnation == 10));
        }
    }
}

#[test]
fn an_edge_costs_two_records_per_edge_and_a_broker_that_for_each_of_its_edges() {
    type Change = fn(&mut Mesh);
    for (count, edges) in [(5, ring(5)), (12, ring(12)), (6, full(6)), (8, full(8))] {
        let mut mesh = all_up(count, &edges);
        let bound = 2 * edges.len() as u64;
        let degree = edges.iter().filter(|edge| edge.contains(&1)).count() as u64;
        let changes: [(_, Change, _); 3] = [
            ("down", |mesh| mesh.set(0, false), bound),
            ("up", |mesh| mesh.set(0, true), bound),
            ("death", |mesh| mesh.kill(1), degree * bound),
        ];
        for (name, change, bound) in changes {
            let before = mesh.records;
            change(&mut mesh);
            mesh.converge();
            assert!(mesh.records - before <= bound, "{name}: {} of {bound}", mesh.records - before);
        }
    }
}

#[test]
fn brokers_that_die_together_and_come_back_say_that_their_edge_is_down() {
    let mut mesh = all_up(6, &ring(6));
    mesh.kill(1);
    mesh.kill(2);
    mesh.run_until_idle();
    mesh.start(1);
    mesh.set(0, true);
    mesh.run_until_idle();
    mesh.pass(20_000);
    mesh.check();
}

#[test]
fn lost_records_are_sent_when_digests_differ() {
    let mut mesh = all_up(5, &ring(5));
    let lost = mesh.node(3);
    lost.edges[0].state = None;
    lost.edges[1].state = None;
    mesh.pass(20_000);
    mesh.check();
    let before = mesh.records;
    mesh.pass(40_000);
    assert_eq!(mesh.records, before, "nothing is told when nothing differs");
}

#[test]
fn costs_follow_measurements_but_not_jitter() {
    let mut mesh = all_up(3, &ring(3));
    let cost = |mesh: &Mesh, n: usize| mesh.nodes[n].as_ref().unwrap().edges().next().unwrap().2;
    let once = |mesh: &mut Mesh, rtt_millis: u64| {
        for end in mesh.edges[0] {
            mesh.node(end).measured(key(0), round_trip(rtt_millis * 1000));
        }
    };
    let measure = |mesh: &mut Mesh, rtt_millis: u64, at: u64| {
        (0..crate::limits::LINK_RTTS).for_each(|_| once(mesh, rtt_millis));
        mesh.pass(at);
    };
    // The first round trips of a busy machine take long.
    once(&mut mesh, 40);
    mesh.pass(100);
    assert_eq!(cost(&mesh, 2), Some(1), "measured once");
    measure(&mut mesh, 4, 500);
    assert_eq!(cost(&mesh, 2), Some(1), "one site");
    measure(&mut mesh, 40, 1_000);
    assert_eq!([0, 1, 2].map(|n| cost(&mesh, n)), [Some(9); 3]);
    measure(&mut mesh, 80, 2_000);
    assert_eq!(cost(&mesh, 2), Some(9), "told a moment ago");
    measure(&mut mesh, 46, 12_000);
    assert_eq!(cost(&mesh, 2), Some(9), "jitter");
    once(&mut mesh, 500);
    mesh.pass(12_500);
    assert_eq!(cost(&mesh, 2), Some(9), "a moment's delay");
    measure(&mut mesh, 80, 13_000);
    assert_eq!(cost(&mesh, 2), Some(17));
    mesh.check();
}

#[test]
fn metrics_of_both_sides_count() {
    let mut mesh = Mesh::new(2, &[[0, 1]]);
    for (n, metric) in [(0, 3), (1, 9)] {
        mesh.node(n).add_own(key(0), &label("e0"), StatedCost::of_metric(metric));
    }
    mesh.set(0, true);
    mesh.run_until_idle();
    assert_eq!(mesh.nodes[0].as_ref().unwrap().edges().next().unwrap().2, Some(10));
}

#[test]
fn a_changed_metric_of_either_side_counts_without_a_new_epoch() {
    let mut mesh = Mesh::new(3, &[[0, 1], [1, 2]]);
    (0..2).for_each(|edge| mesh.set(edge, true));
    mesh.converge();
    (0..crate::limits::LINK_RTTS).for_each(|_| mesh.node(0).measured(key(0), round_trip(100)));
    let epoch = mesh.node(0).own_edges[&key(0)].epoch;
    for (step, (end, metric, cost)) in (1..).zip([(0, 1, 2), (1, 100, 101), (1, 99, 100), (1, 0, 2), (0, 0, 1)]) {
        mesh.node(end).add_own(key(0), &label("e0"), StatedCost::of_metric(metric));
        mesh.run_until_idle();
        mesh.pass(step * crate::limits::LINK_COST_HOLD_MS);
        assert_eq!(mesh.node(2).edges().next().unwrap().2, Some(cost), "metric {metric} at end {end}");
    }
    assert_eq!(mesh.node(0).own_edges[&key(0)].epoch, epoch);
    mesh.check();
}

fn round_trip(rtt_micros: u64) -> PathReport {
    PathReport { rtt_micros, ..PathReport::default() }
}

/// Returns the signature of a broker in its first incarnation.
fn consent(signer: &str, bytes: &[u8]) -> Consent {
    Consent { incarnation: 10, signature: FakeLinkCrypto::new(&node(signer), 10).sign(bytes) }
}

/// Sends n0 a forged or unfit record of edge e2, between n2 and n3, from its neighbour.
fn lie(mesh: &mut Mesh, state: LinkState) -> Result<(), LinkError> {
    mesh.node(0).on_message(key(0), LinkMessage::Record(LinkRecord::State { edge: label("e2"), state }))
}

#[test]
fn only_the_ends_of_an_edge_sign_its_state() {
    let mut mesh = all_up(5, &ring(5));
    let signed = |n: usize, epoch: u64, statement: LinkStatement| {
        consent(&format!("r/n{n:04}"), &statement.signed_bytes(&label("demo"), &label("e2"), epoch, 10))
    };
    let refused = [
        // The neighbour in the middle signs for an end.
        LinkState::Down { epoch: 10, by: 0, end: signed(1, 10, LinkStatement::Down) },
        // An end says "up" where it should say "down".
        LinkState::Down { epoch: 10, by: 0, end: signed(2, 10, LinkStatement::Up) },
        // The signature is for another epoch.
        LinkState::Down { epoch: 11, by: 0, end: signed(2, 10, LinkStatement::Down) },
        // One end has signed for both.
        LinkState::Up {
            epoch: 11,
            revision: 0,
            cost: 1,
            ends: [signed(2, 11, LinkStatement::Cost { revision: 0, cost: 1 }), signed(2, 11, LinkStatement::Up)],
        },
        // The signature is for another cost.
        LinkState::Up {
            epoch: 11,
            revision: 0,
            cost: 2,
            ends: [signed(2, 11, LinkStatement::Cost { revision: 0, cost: 1 }), signed(3, 11, LinkStatement::Up)],
        },
    ];
    for state in refused {
        assert_eq!(lie(&mut mesh, state.clone()), Err(LinkError::Signature), "{state:?}");
    }
    let free = LinkState::Up {
        epoch: 11,
        revision: 0,
        cost: 0,
        ends: [signed(2, 11, LinkStatement::Cost { revision: 0, cost: 0 }), signed(3, 11, LinkStatement::Up)],
    };
    assert_eq!(lie(&mut mesh, free), Err(LinkError::Range), "a free edge would make circles");
    let of_later = Consent { incarnation: 99, ..signed(2, 10, LinkStatement::Down) };
    assert_eq!(lie(&mut mesh, LinkState::Down { epoch: 10, by: 0, end: of_later }), Err(LinkError::NoKey));
    let of_no_end = LinkState::Down { epoch: 10, by: 7, end: signed(2, 10, LinkStatement::Down) };
    assert_eq!(lie(&mut mesh, of_no_end), Err(LinkError::Range));
    mesh.converge();
    // An end may announce that its own edge is down.
    assert_eq!(lie(&mut mesh, LinkState::Down { epoch: 10, by: 0, end: signed(2, 10, LinkStatement::Down) }), Ok(()));
    assert_eq!(mesh.nodes[0].as_ref().unwrap().edges().nth(2).unwrap().2, None);
    // While its bridge is up, both ends agree on a later epoch.
    mesh.run_until_idle();
    mesh.pass(1_000);
    mesh.check();
}

#[test]
fn a_repeated_old_state_changes_nothing() {
    let mut mesh = all_up(4, &ring(4));
    let old = mesh.nodes[0].as_ref().unwrap().edges[2].state.clone().unwrap();
    mesh.set(2, false);
    mesh.run_until_idle();
    assert_eq!(lie(&mut mesh, old.clone()), Ok(()));
    mesh.converge();
    mesh.set(2, true);
    mesh.run_until_idle();
    assert_eq!(lie(&mut mesh, old), Ok(()));
    mesh.check();
}

#[test]
fn an_end_cannot_end_all_epochs_of_its_edge() {
    let mut mesh = all_up(4, &ring(4));
    let bytes = LinkStatement::Down.signed_bytes(&label("demo"), &label("e2"), u64::MAX, 10);
    let state = LinkState::Down { epoch: u64::MAX, by: 0, end: consent("r/n0002", &bytes) };
    assert_eq!(lie(&mut mesh, state), Err(LinkError::Ahead(u64::MAX)));
    mesh.set(2, false);
    mesh.run_until_idle();
    mesh.set(2, true);
    mesh.converge();
}

#[test]
fn keys_are_taken_from_brokers_of_the_fabric_alone() {
    let mut mesh = all_up(3, &ring(3));
    let key_of = |name: &str, incarnation| FakeLinkCrypto::new(&node(name), incarnation).own_key();
    let tell = |mesh: &mut Mesh, link_key: LinkKey| {
        mesh.node(0).on_message(key(0), LinkMessage::Record(LinkRecord::Key(link_key)))
    };
    assert_eq!(tell(&mut mesh, key_of("r/stranger", 11)), Err(LinkError::Unknown));
    assert_eq!(tell(&mut mesh, LinkKey { signature: vec![0], ..key_of("r/n0002", 11) }), Err(LinkError::Signature));
    assert_eq!(tell(&mut mesh, key_of("r/n0000", 11)), Err(LinkError::LaterIncarnation(11)), "by its own leaf");
    let other_leaf = LinkKey { chain: vec![vec![2]], ..key_of("r/n0000", 11) };
    assert_eq!(tell(&mut mesh, other_leaf), Err(LinkError::OwnName));
    let forged = LinkKey { signature: vec![0], ..key_of("r/n0000", 12) };
    assert_eq!(tell(&mut mesh, forged), Err(LinkError::Signature), "nobody else moves it");
    assert_eq!(tell(&mut mesh, key_of("r/n0002", u64::MAX)), Err(LinkError::Ahead(u64::MAX)));
    assert_eq!(tell(&mut mesh, key_of("r/n0002", 9)), Ok(()), "an older incarnation changes nothing");
    mesh.converge();
    let far = NeighbourMessage::Propose { epoch: u64::MAX, metric: 0 };
    assert_eq!(mesh.node(0).on_message(key(0), LinkMessage::Neighbour(far)), Err(LinkError::Ahead(u64::MAX)));
}

#[test]
fn only_a_broker_itself_announces_observers_and_a_new_incarnation_has_none() {
    let mut mesh = all_up(4, &ring(4));
    mesh.node(2).announce_observer(true);
    mesh.run_until_idle();
    let observing = |mesh: &Mesh, node: usize| mesh.nodes[node].as_ref().unwrap().observing().collect::<Vec<_>>();
    assert_eq!(observing(&mesh, 0), [BrokerIndex(2)]);
    assert!(observing(&mesh, 2).is_empty(), "of others alone");
    let signed = |name: &str, seq, signer: &str| {
        let node = node(name);
        let end = consent(signer, &ObserverRecord::signed_bytes(&label("demo"), &node, 10, seq, true));
        LinkMessage::Record(LinkRecord::Observer(ObserverRecord { node, seq, present: true, end }))
    };
    let forged = [
        (signed("r/n0001", 1, "r/n0003"), Err(LinkError::Signature)),
        (signed("r/stranger", 1, "r/n0003"), Err(LinkError::Unknown)),
        (signed("r/n0000", 1, "r/n0000"), Ok(())),
        (signed("r/n0002", 1, "r/n0003"), Ok(())),
    ];
    for (message, expected) in forged {
        assert_eq!(mesh.node(0).on_message(key(0), message.clone()), expected, "{message:?}");
        assert_eq!(observing(&mesh, 0), [BrokerIndex(2)], "nothing has changed");
    }
    mesh.node(2).announce_observer(false);
    mesh.run_until_idle();
    assert!(observing(&mesh, 0).is_empty());
    mesh.node(2).announce_observer(true);
    mesh.run_until_idle();
    let restarted = FakeLinkCrypto::new(&node("r/n0002"), 11).own_key();
    let told = LinkMessage::Record(LinkRecord::Key(restarted));
    assert_eq!(mesh.node(0).on_message(key(0), told), Ok(()));
    assert!(observing(&mesh, 0).is_empty(), "a new incarnation has not said so yet");
}

#[test]
fn a_newer_bundle_keeps_the_state_of_remaining_edges() {
    let mut mesh = all_up(4, &ring(4));
    let mut head = mesh.head.clone();
    head.edges.remove(1);
    let brokers = Arc::clone(&mesh.brokers);
    let node = mesh.node(0);
    node.renew(&head, brokers);
    let known: Vec<_> = node.edges().map(|(name, _, cost)| (name.to_string(), cost)).collect();
    assert_eq!(known, ["e0", "e2", "e3"].map(|name| (name.to_owned(), Some(1))));
    assert_eq!(
        lie(&mut mesh, LinkState::Down { epoch: 9, by: 0, end: Consent { incarnation: 1, signature: [0; 64] } }),
        Ok(())
    );
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

    #[test]
    fn all_brokers_converge_on_the_true_state(
        count in 2usize..8,
        chords in proptest::collection::vec((0usize..8, 0usize..8), 0..8),
        events in proptest::collection::vec((0u8..6, any::<prop::sample::Index>(), 0usize..40), 1..60),
    ) {
        let mut edges: Vec<[usize; 2]> = (1..count).map(|n| [n - 1, n]).collect();
        edges.extend(chords.into_iter().map(|(a, b)| [a % count, b % count]).filter(|[a, b]| a != b));
        let mut mesh = Mesh::new(count, &edges);
        let mut millis = 0;
        for (what, which, steps) in events {
            match what {
                0..=1 => mesh.set(which.index(edges.len()), true),
                2 => mesh.set(which.index(edges.len()), false),
                3 => mesh.kill(which.index(count)),
                4 => {
                    let node = which.index(count);
                    if mesh.nodes[node].is_none() {
                        mesh.start(node);
                    }
                }
                _ => {
                    millis += 1_000;
                    mesh.tick(millis);
                }
            }
            for step in 0..steps {
                mesh.step((step * 7 + which.index(97)) % edges.len(), step % 2);
            }
        }
        for _ in 0..3 {
            mesh.run_until_idle();
            millis += 20_000;
            mesh.tick(millis);
        }
        mesh.converge();
    }
}
