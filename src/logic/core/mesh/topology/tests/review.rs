//! Tests that records end with the certificate of their signer, and that records dated ahead of the clock are refused.

use super::*;
use crate::limits::{INCARNATION_AHEAD_MS_MAX, LINK_REVIEW_MS};

/// Broker whose key is stolen. Its edges in a ring of five are e1 and e2.
const VICTIM: usize = 2;
/// Latest incarnation that is accepted while the clock shows zero.
const LATEST: u64 = INCARNATION_AHEAD_MS_MAX;

/// Returns a mesh in which the victim is down and a thief with its key and its old certificate has sent neighbours an
/// incarnation, an epoch and an observer record, each as late as possible.
fn robbed() -> Mesh {
    let mut mesh = all_up(5, &ring(5));
    // The clock, and no longer the start incarnation of 10, determines the latest valid date.
    mesh.tick(0);
    mesh.kill(VICTIM);
    mesh.run_until_idle();
    let node = mesh.head.nodes[VICTIM].node.clone();
    let thief = FakeLinkCrypto::new(&node, LATEST);
    let consent = |bytes: &[u8]| Consent { incarnation: LATEST, signature: thief.sign(bytes) };
    let down = LinkStatement::Down.signed_bytes(&label("demo"), &label("e1"), LATEST, LATEST);
    let observes = ObserverRecord::signed_bytes(&label("demo"), &node, LATEST, u64::MAX, true);
    let state = LinkState::Down { epoch: LATEST, by: 1, end: consent(&down) };
    let observer = ObserverRecord { node: node.clone(), seq: u64::MAX, present: true, end: consent(&observes) };
    let said = [
        LinkRecord::Key(thief.own_key()),
        LinkRecord::State { edge: label("e1"), state },
        LinkRecord::Observer(observer),
    ];
    for (n, record) in [0, 1].into_iter().flat_map(|n| said.iter().map(move |record| (n, record.clone()))) {
        assert_eq!(mesh.node(n).on_message(key(0), LinkMessage::Record(record)), Ok(()));
    }
    mesh.run_until_idle();
    let victim = BrokerIndex(u32::try_from(VICTIM).unwrap());
    for node in mesh.nodes.iter().flatten() {
        assert_eq!(node.incarnation_of(victim), LATEST, "the thief is believed everywhere");
        assert_eq!(node.observing().count(), 1);
    }
    mesh
}

impl Mesh {
    /// Informs a broker that the victim's first certificate is revoked.
    fn revoke_at(&mut self, n: usize) {
        self.revoked[n].lock().unwrap().insert((self.head.nodes[VICTIM].node.clone(), 1));
        if let Some(node) = &mut self.nodes[n] {
            node.renew(&self.head, Arc::clone(&self.brokers));
        }
    }

    /// Restarts the victim with another certificate, and with its bridges up.
    fn certify_anew(&mut self) {
        self.serials[VICTIM] = 2;
        self.start(VICTIM);
        [1, 2].into_iter().for_each(|edge| self.set(edge, true));
        self.run_until_idle();
    }

    fn check_incarnations(&self) {
        for node in self.nodes.iter().flatten() {
            assert!(
                node.incarnations().all(|(broker, incarnation)| incarnation == self.incarnations[broker.0 as usize]),
                "{node:?}"
            );
            assert_eq!(node.observing().count(), 0);
        }
    }
}

#[test]
fn nothing_that_a_stolen_key_has_signed_outlives_its_certificate() {
    let mut mesh = robbed();
    (0..5).for_each(|n| mesh.revoke_at(n));
    let known = |mesh: &Mesh| mesh.nodes.iter().flatten().map(|node| node.incarnations().count()).collect::<Vec<_>>();
    assert_eq!(known(&mesh), [4; 4], "at brokers that are no neighbours, too");
    mesh.certify_anew();
    mesh.check_incarnations();
    mesh.check();
}

#[test]
fn brokers_with_a_late_revocation_converge_afterwards() {
    for late in [[0, 1], [1, 3], [3, 4]] {
        let mut mesh = robbed();
        (0..5).filter(|n| !late.contains(n)).for_each(|n| mesh.revoke_at(n));
        mesh.certify_anew();
        late.into_iter().for_each(|n| mesh.revoke_at(n));
        for second in 1..=4 {
            mesh.pass(second * 1_000);
        }
        mesh.check_incarnations();
        mesh.check();
    }
}

#[test]
fn a_certificate_that_expires_takes_its_key_along_without_a_newer_bundle() {
    let mut mesh = robbed();
    let node = mesh.head.nodes[VICTIM].node.clone();
    for revoked in &mesh.revoked {
        revoked.lock().unwrap().insert((node.clone(), 1));
    }
    mesh.pass(LINK_REVIEW_MS);
    assert!(mesh.nodes.iter().flatten().all(|node| node.incarnations().count() == 4));
}

#[test]
fn records_dated_too_far_ahead_are_refused_and_forgotten_when_the_clock_is_corrected() {
    let mut mesh = all_up(3, &ring(3));
    let node = node("r/n0002");
    let tell = |mesh: &mut Mesh, incarnation| {
        let told = LinkMessage::Record(LinkRecord::Key(FakeLinkCrypto::new(&node, incarnation).own_key()));
        mesh.node(0).on_message(key(0), told)
    };
    mesh.tick(1_000);
    let latest = 1_000 + INCARNATION_AHEAD_MS_MAX;
    assert_eq!(tell(&mut mesh, latest + 1), Err(LinkError::Ahead(latest + 1)));
    assert_eq!(tell(&mut mesh, latest), Ok(()), "clocks may differ");
    let at = mesh.node(0);
    at.tick(Time::from_millis(10_000), 999);
    assert_eq!(at.incarnation_of(BrokerIndex(2)), 0);
    assert_eq!(
        LinkError::Ahead(0).to_string(),
        "it is dated 1970-01-01T00:00:00Z, too far ahead of this broker's clock"
    );
}

#[test]
fn an_edge_whose_epoch_began_while_the_clocks_were_ahead_comes_up_when_they_are_corrected() {
    let mut mesh = Mesh::new(2, &[[0, 1]]);
    let ahead = 4 * INCARNATION_AHEAD_MS_MAX;
    let begin = |mesh: &mut Mesh, incarnation| {
        let crypto = FakeLinkCrypto::new(&mesh.head.nodes[1].node, incarnation);
        mesh.set(0, false);
        mesh.node(1).begin_incarnation(incarnation, Box::new(crypto));
        mesh.set(0, true);
        mesh.run_until_idle();
    };
    let is_up = |mesh: &Mesh| mesh.nodes.iter().flatten().all(|node| node.edges().all(|(_, _, cost)| cost.is_some()));
    for node in mesh.nodes.iter_mut().flatten() {
        node.tick(Time::from_millis(0), ahead);
    }
    begin(&mut mesh, ahead);
    assert!(is_up(&mesh));

    mesh.tick(LINK_REVIEW_MS);
    begin(&mut mesh, LINK_REVIEW_MS);
    for review in 2..6 {
        mesh.pass(review * LINK_REVIEW_MS);
    }
    assert!(is_up(&mesh));
}
