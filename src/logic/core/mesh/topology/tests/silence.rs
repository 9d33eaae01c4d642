//! Notices of silent edges.

use super::*;
use crate::limits::LINK_RETURN_HOLD_MS;

/// Returns the edges that the first broker knows as silent.
fn silent(mesh: &mut Mesh) -> Vec<&'static str> {
    mesh.run_until_idle();
    ["e0", "e1", "e2"].into_iter().filter(|edge| mesh.node(0).is_silent(&label(edge), None)).collect()
}

#[test]
fn far_brokers_learn_of_a_silence_for_as_long_as_it_lasts() {
    let mut mesh = all_up(4, &[[0, 1], [1, 2], [2, 3]]);
    mesh.node(1).set_silent(key(1), true);
    assert_eq!(silent(&mut mesh), ["e1"]);
    mesh.node(1).set_silent(key(1), false);
    assert!(silent(&mut mesh).is_empty());
    mesh.node(1).set_silent(key(1), true);
    assert!(silent(&mut mesh).is_empty(), "a link that flaps floods nothing");

    for millis in (1..=10).map(|holds| holds * LINK_RETURN_HOLD_MS) {
        mesh.tick(millis);
        assert_eq!(silent(&mut mesh), ["e1"]);
    }
}

#[test]
fn a_silence_whose_end_is_lost_expires() {
    let mut mesh = all_up(4, &[[0, 1], [1, 2], [2, 3]]);
    mesh.node(1).set_silent(key(1), true);
    assert_eq!(silent(&mut mesh), ["e1"]);
    mesh.node(0).tick(Time::from_millis(3 * LINK_RETURN_HOLD_MS), 1);
    assert!(silent(&mut mesh).is_empty());
}

#[test]
fn only_an_end_of_an_edge_says_that_it_is_silent() {
    let mut mesh = all_up(4, &[[0, 1], [1, 2], [2, 3]]);
    let edge = label("e2");
    let epoch = mesh.node(0).order_of(&edge).unwrap().0;
    for (signer, epoch, expected, is_silent) in [
        ("r/n0001", epoch, Err(LinkError::Signature), false),
        ("r/n0002", epoch - 1, Ok(()), false),
        ("r/n0002", epoch, Ok(()), true),
    ] {
        let end = consent(signer, &SilenceNotice::signed_bytes(&label("demo"), &edge, epoch, 10, 1));
        let notice = SilenceNotice { edge: edge.clone(), epoch, by: 0, number: 1, end };
        assert_eq!(mesh.node(0).on_message(key(0), LinkMessage::Record(LinkRecord::Silence(notice))), expected);
        assert_eq!(silent(&mut mesh) == ["e2"], is_silent, "{signer} {epoch}");
    }
}
