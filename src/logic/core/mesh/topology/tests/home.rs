//! Home records.

use super::*;
use crate::limits::LINK_DIGEST_MS;

fn terms(mesh: &mut Mesh, node: usize) -> Vec<(u32, u64)> {
    mesh.node(node).terms().map(|(broker, term)| (broker.0, term)).collect()
}

#[test]
fn only_a_broker_itself_announces_its_term_and_a_new_incarnation_has_none() {
    let mut mesh = all_up(4, &ring(4));
    mesh.node(2).announce_term(5);
    mesh.run_until_idle();
    assert_eq!((terms(&mut mesh, 0), terms(&mut mesh, 2)), (vec![(2, 5)], vec![(2, 5)]));

    let signed = |name: &str, signed_term, signer: &str| {
        let node = node(name);
        let end = consent(signer, &HomeRecord::signed_bytes(&label("demo"), &node, 10, 9, signed_term));
        LinkMessage::Record(LinkRecord::Home(HomeRecord { node, seq: 9, term: 99, end }))
    };
    for (message, expected) in [
        (signed("r/n0001", 99, "r/n0003"), Err(LinkError::Signature)),
        (signed("r/n0001", 6, "r/n0001"), Err(LinkError::Signature)),
        (signed("r/stranger", 99, "r/n0003"), Err(LinkError::Unknown)),
        (signed("r/n0000", 99, "r/n0000"), Ok(())),
    ] {
        assert_eq!(mesh.node(0).on_message(key(0), message.clone()), expected, "{message:?}");
        assert_eq!(terms(&mut mesh, 0), [(2, 5)]);
    }

    mesh.node(2).announce_term(0);
    mesh.run_until_idle();
    assert_eq!(terms(&mut mesh, 0), []);
    mesh.node(2).announce_term(7);
    mesh.run_until_idle();
    let restarted = FakeLinkCrypto::new(&node("r/n0002"), 11).own_key();
    assert_eq!(mesh.node(0).on_message(key(0), LinkMessage::Record(LinkRecord::Key(restarted))), Ok(()));
    assert_eq!(terms(&mut mesh, 0), []);
}

#[test]
fn terms_are_in_no_digest_and_still_reach_a_broker_that_has_missed_them() {
    let mut mesh = all_up(3, &[[0, 1], [1, 2]]);
    let before = mesh.node(0).digest(true);
    mesh.node(0).announce_term(5);
    assert_eq!(mesh.node(0).digest(true), before, "a broker that skips the record has the same digest");
    mesh.node(0).take_messages(key(0), usize::MAX);
    mesh.run_until_idle();
    assert_eq!(terms(&mut mesh, 2), []);
    mesh.pass(LINK_DIGEST_MS);
    assert_eq!(terms(&mut mesh, 2), [(0, 5)]);

    mesh.kill(2);
    mesh.start(2);
    mesh.set(1, true);
    mesh.run_until_idle();
    assert_eq!(terms(&mut mesh, 2), [(0, 5)], "a new neighbour needs no repetition");
}
