//! False reports of peers about messages of this broker and of other brokers. They have no effect.

use glocal_wire::control::Delivered;

use super::*;

fn delivered(class: Class, incarnation: u64, through: u64) -> Control {
    Delivered { class: class.code(), incarnation, through, gap: true }.into()
}

#[test]
fn forged_acknowledgements_free_nothing() {
    let (mut line, mut alice, _far) = Line::subscribed();
    line.cut = true;
    line.publish(&mut alice, Class::Ctrl, 1, b"m");
    let kept = line.nodes[A].shared.reliable.kept_bytes();
    // From a broker that is no target, about a message that was never sent, for another incarnation of this broker, and
    // for the wrong class.
    line.routed((G, 7), delivered(Class::Ctrl, 7, 1));
    line.routed((B, 7), delivered(Class::Ctrl, 7, 2));
    line.routed((B, 7), delivered(Class::Ctrl, 7, u64::MAX));
    assert_eq!(line.drops(A, Class::Ctrl, DropReason::BadTarget), 3, "each is counted");
    line.routed((B, 7), delivered(Class::Ctrl, 6, 1));
    line.routed((B, 7), delivered(Class::Bulk, 7, 1));
    line.routed((B, 3), delivered(Class::Ctrl, 7, 1));
    let none = |seq, group: &str| Memberless { class: 1, incarnation: 7, seq, group: group.into() }.into();
    line.routed((B, 7), none(1, "w"));
    line.routed((G, 7), none(1, "w"));
    line.routed((B, 7), none(u64::MAX, "no name at all \u{7f}"));
    line.routed((G, 7), Overflowed { class: 1, incarnation: 7, seq: u64::MAX }.into());
    // From an incarnation that region-b has not signed. If it were accepted, no message would reach region-b any more.
    line.routed((B, u64::MAX), delivered(Class::Ctrl, 7, 1));
    assert_eq!(line.drops(A, Class::Ctrl, DropReason::TargetGone), 0);
    assert_eq!(line.nodes[A].shared.reliable.kept_bytes(), kept);
    assert!(acks(&alice.read()).is_empty());
    line.routed((B, 7), delivered(Class::Ctrl, 7, 1));
    assert_eq!(acks(&alice.read()), [(1, 1)], "the true one");
}

#[test]
fn control_frames_create_no_flows() {
    let line = Line::new();
    for seq in 0..100 {
        line.routed((B, 7), delivered(Class::Ctrl, 7, seq));
    }
    let known = line.nodes[A].shared.reliable.tenants.read().len();
    assert!(known <= 1 && line.is_idle());
}
