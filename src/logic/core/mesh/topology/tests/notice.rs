//! Notices of silent edges.

use super::*;
use crate::limits::LINK_RETURN_HOLD_MS;

fn silenced(mesh: &mut Mesh) -> Option<Vec<u32>> {
    mesh.run_until_idle();
    Some(mesh.node(0).take_silenced()?.into_iter().map(|broker| broker.0).collect())
}

#[test]
fn far_brokers_learn_of_a_silence_and_of_its_end_even_if_that_is_lost() {
    let mut mesh = all_up(4, &[[0, 1], [1, 2], [2, 3]]);
    mesh.node(1).set_silent(key(1), true);
    assert_eq!(silenced(&mut mesh), Some(vec![2, 3]));
    mesh.node(1).set_silent(key(1), false);
    assert_eq!(silenced(&mut mesh), Some(vec![]));
    mesh.node(1).set_silent(key(1), true);
    assert_eq!(silenced(&mut mesh), None, "a link that flaps floods nothing");
    mesh.node(1).set_silent(key(1), false);

    mesh.tick(2 * LINK_RETURN_HOLD_MS);
    mesh.node(1).set_silent(key(1), true);
    assert_eq!(silenced(&mut mesh), Some(vec![2, 3]));
    mesh.tick(20 * LINK_RETURN_HOLD_MS);
    assert_eq!(silenced(&mut mesh), Some(vec![]));
}

#[test]
fn only_an_end_of_an_edge_says_that_it_is_silent() {
    let mut mesh = all_up(4, &[[0, 1], [1, 2], [2, 3]]);
    let edge = label("e2");
    let epoch = mesh.node(0).order_of(&edge).unwrap().0;
    for (signer, epoch, expected, behind) in [
        ("r/n0001", epoch, Err(LinkError::Signature), None),
        ("r/n0002", epoch - 1, Ok(()), None),
        ("r/n0002", epoch, Ok(()), Some(vec![3])),
        ("r/n0002", epoch, Ok(()), None),
    ] {
        let end = consent(signer, &SilenceNotice::signed_bytes(&label("demo"), &edge, epoch, 10, 1));
        let notice = SilenceNotice { edge: edge.clone(), epoch, by: 0, number: 1, end };
        assert_eq!(mesh.node(0).on_message(key(0), LinkMessage::Record(LinkRecord::Silence(notice))), expected);
        assert_eq!(silenced(&mut mesh), behind, "{signer} {epoch}");
    }
}
