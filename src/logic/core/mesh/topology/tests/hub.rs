//! What the restart of a hub costs each of its neighbours.

use super::*;

const SITES: usize = 20;

fn star() -> Mesh {
    all_up(SITES + 1, &(1..=SITES).map(|site| [0, site]).collect::<Vec<_>>())
}

/// Delivers all messages, but the hub reads those of the first site only when nothing else is left. Returns the records
/// on that edge.
fn records_of_a_late_site(mesh: &mut Mesh) -> Vec<LinkRecord> {
    let mut seen = Vec::new();
    let mut step = |mesh: &mut Mesh, end: usize| {
        let from = mesh.edges[0][end];
        let sent = mesh.node(from).take_messages(key(0), usize::MAX);
        seen.extend(sent.iter().filter_map(|message| match message {
            LinkMessage::Record(record) => Some(record.clone()),
            LinkMessage::Neighbour(_) => None,
        }));
        mesh.queues[0][end].extend(sent);
        mesh.step(0, end)
    };
    while (1..SITES).fold(step(mesh, 0), |any, edge| mesh.step(edge, 0) | mesh.step(edge, 1) | any) || step(mesh, 1) {}
    seen
}

#[test]
fn a_site_gets_one_state_for_each_edge_and_no_key_that_it_has() {
    let mut mesh = star();
    mesh.kill(0);
    mesh.start(0);
    (0..SITES).for_each(|edge| mesh.set(edge, true));
    let records = records_of_a_late_site(&mut mesh);
    mesh.check();

    let keys = records.iter().filter(|record| matches!(record, LinkRecord::Key(_))).count();
    // The keys are those of both ends.
    assert_eq!((keys, records.len() - keys), (2, SITES));
}

#[test]
fn no_site_hears_of_the_bridges_that_ended_with_the_hub() {
    let mut mesh = star();
    mesh.kill(0);
    mesh.start(0);
    (0..SITES).for_each(|edge| mesh.set(edge, true));
    // The hub is so busy that it proposes again before it reads the answers.
    while (0..SITES).fold(false, |any, edge| mesh.step(edge, 0) | any) {}
    for second in 1..=u64::from(crate::limits::LINK_TIMEOUT_TICKS) {
        mesh.node(0).tick(Time::from_millis(second * 1_000), second * 1_000);
    }
    while (0..SITES).fold(false, |any, edge| mesh.step(edge, 1) | any) {}
    assert!(!mesh.node(0).edges.iter().any(|edge| matches!(edge.state, Some(LinkState::Down { .. }))));
    mesh.converge();
}

#[test]
fn a_metered_edge_compares_digests_when_they_rest_or_are_overdue() {
    let mut mesh = star();
    mesh.node(1).set_pace(key(0), Pace::Metered);
    let mut compares_at = |millis: u64, flaps: bool| {
        if flaps {
            mesh.set(1, false);
            mesh.set(1, true);
            mesh.converge();
        }
        mesh.tick(millis);
        !mesh.node(1).take_messages(key(0), usize::MAX).is_empty()
    };
    let period = crate::limits::LINK_DIGEST_MS;
    let overdue = 3 * period + crate::limits::METERED_REFRESH_MS;
    let rounds = [(period, true), (2 * period, true), (3 * period, false), (4 * period, false), (overdue, true)];
    assert_eq!(rounds.map(|(millis, flaps)| compares_at(millis, flaps)), [false, false, true, false, true]);
}

#[test]
fn a_calm_edge_comes_up_although_each_answer_takes_five_seconds() {
    let mut mesh = Mesh::new(2, &[[0, 1]]);
    (0..2).for_each(|end| mesh.node(end).set_pace(key(0), Pace::Calm));
    mesh.set(0, true);
    comes_up_with_late_answers(mesh);
}

#[test]
fn a_saturated_edge_comes_up_although_its_round_trip_takes_five_seconds() {
    let mut mesh = Mesh::new(2, &[[0, 1]]);
    mesh.set(0, true);
    (0..2).for_each(|end| mesh.node(end).measured(key(0), round_trip(5_000_000)));
    comes_up_with_late_answers(mesh);
}

fn comes_up_with_late_answers(mut mesh: Mesh) {
    let mut late = VecDeque::from(vec![Vec::new(); 5]);
    for second in 1..=30 {
        late.push_back(mesh.node(1).take_messages(key(0), usize::MAX));
        for message in late.pop_front().unwrap() {
            mesh.node(0).on_message(key(0), message).unwrap();
        }
        while mesh.step(0, 0) {}
        mesh.tick(second * 1_000);
        // The first answer counts, so routes change only once.
        assert_eq!(mesh.node(0).order_of(&label("e0")), (second > 6).then_some((10, false, 0)), "{second} s");
    }
}
