//! Tests of the origin on a slow path: probes, the limit for bytes in flight, and the turns of publishers.

use super::super::outgoing::Due;
use super::*;

const TARGET: BrokerIndex = BrokerIndex(0);

struct Origin {
    outgoing: Outgoing<u64, u64>,
    budget: Budget,
    now: Time,
}

impl Origin {
    /// Returns an origin that has accepted `messages` for [`TARGET`].
    fn with(messages: usize) -> Self {
        let mut origin = Self { outgoing: Outgoing::default(), budget: budget(), now: Time(5) };
        (0..messages).for_each(|_| drop(origin.publish(&[0])));
        origin
    }

    fn publish(&mut self, targets: &[u32]) -> Accepted<u64> {
        let wanted: Vec<_> = targets.iter().map(|target| wanted(*target, 0)).collect();
        self.outgoing.accept(0, BYTES, &wanted, Receipt::default(), &self.budget, self.now)
    }

    fn after(&mut self, millis: u64) -> Due<u64> {
        self.now = self.now.plus_millis(millis);
        self.outgoing.due(self.now, &self.budget, |_| route(0))
    }

    fn sent_after(&mut self, millis: u64) -> Vec<u64> {
        self.after(millis).sendings.iter().map(|sending| sending.seq).collect()
    }

    /// Returns the probe that must be due after `millis`.
    fn probe_after(&mut self, millis: u64) -> Time {
        let due = self.after(millis);
        assert_eq!((due.probes, due.sendings.len()), (vec![TARGET], 0));
        self.now
    }

    fn echo(&mut self, probe: Time) {
        self.now = self.now.plus_millis(1);
        self.outgoing.echoed(TARGET, probe, self.now);
    }

    fn acknowledge(&mut self, through: u64) {
        let ack = ReceivedAck { incarnation: 1, through, gap: false };
        self.outgoing.acknowledged(TARGET, ack, &self.budget, self.now, &mut Vec::new()).unwrap();
    }

    fn in_flight_bytes(&self) -> usize {
        self.outgoing.snapshots(self.now).next().unwrap().in_flight_bytes
    }
}

#[test]
fn a_message_that_is_minutes_late_costs_only_a_few_probes() {
    let mut origin = Origin::with(3);
    let mut probes = 0;
    for _ in 0..5_000 {
        let due = origin.after(100);
        assert!(due.sendings.is_empty() && due.orphans.is_empty());
        probes += due.probes.len();
    }
    assert!((10..40).contains(&probes), "{probes}");
}

#[test]
fn two_round_trips_of_probes_resend_the_first_message_and_its_acknowledgement_decides_about_the_rest() {
    for (through, missing) in [(1, vec![2, 3]), (3, vec![])] {
        let mut origin = Origin::with(3);
        let piled_up = [(); 3].map(|()| origin.probe_after(RELIABLE_TIMEOUT_MS_FIRST));
        piled_up.into_iter().for_each(|probe| origin.echo(probe));
        // All of them may have overtaken the message in one batch.
        let second = origin.probe_after(0);
        origin.echo(second);
        assert_eq!(origin.sent_after(0), [1]);
        origin.acknowledge(through);
        assert_eq!(origin.sent_after(0), missing);
    }
}

#[test]
fn echoes_of_probes_that_were_not_sent_change_nothing() {
    let mut origin = Origin::with(1);
    for _ in 0..10 {
        origin.echo(origin.now);
        origin.echo(Time(u64::MAX));
        let due = origin.after(1);
        assert!(due.sendings.is_empty() && due.probes.is_empty());
    }
    assert_eq!(origin.in_flight_bytes(), BYTES);
}

#[test]
fn fruitless_retransmissions_end_after_half_a_minute_unless_the_target_or_a_full_lane_responds() {
    type Response = fn(&mut Origin);
    let cases: [(Response, bool); 3] = [
        (|_| {}, true),
        (|origin| origin.acknowledge(0), false),
        (|origin| origin.outgoing.dropped(1, origin.now), false),
    ];
    for (respond, is_given_up) in cases {
        let mut origin = Origin::with(2);
        while origin.now < Time::from_millis(RELIABLE_GIVE_UP_MS + 5_000) {
            let due = origin.after(RELIABLE_TICK_MS);
            assert!(due.orphans.is_empty() || origin.now > Time::from_millis(RELIABLE_GIVE_UP_MS));
            due.probes.iter().for_each(|_| origin.echo(origin.now));
            due.sendings.iter().for_each(|_| respond(&mut origin));
        }
        assert_eq!(origin.outgoing.is_idle(), is_given_up);
    }
}

#[test]
fn the_bytes_in_flight_follow_the_rate_of_the_path() {
    let mut origin = Origin::with(250);
    // The path delivers 8 messages a second, and then 80.
    let mut through = 0;
    for (pause_ms, expected) in [(125, 12..18), (12, 120..135)] {
        for _ in 0..1_000 {
            origin.after(pause_ms);
            through += 1;
            origin.acknowledge(through);
            origin.publish(&[0]);
        }
        let in_flight = origin.in_flight_bytes() / BYTES;
        assert!(expected.contains(&in_flight), "{in_flight} messages with a pause of {pause_ms} ms");
    }
}

#[test]
fn copies_for_targets_behind_one_edge_leave_together() {
    let mut origin = Origin::with(100);
    let held_back = 100 - origin.in_flight_bytes() / BYTES;
    let accepted = origin.publish(&[0, 1]);
    assert!(held_back > 0 && accepted.steps.iter().all(Option::is_some));
    assert_eq!(accepted.earlier.len(), held_back, "the backlog of the slower target goes first");

    (0..100).for_each(|_| drop(origin.publish(&[0, 1])));
    origin.acknowledge(120);
    let sent = origin.sent_after(0);
    assert!(!sent.is_empty() && sent.chunk_by(PartialEq::eq).all(|copies| copies.len() == 2), "{sent:?}");
}

#[test]
fn publishers_get_a_full_window_in_turn_and_lose_their_place_when_they_stop_asking() {
    let mut origin = Origin::with(RELIABLE_WINDOW_BYTES_FIRST / BYTES);
    let mut served = Vec::new();
    let mut through = 0;
    for publishers in [&[1, 2, 3][..], &[1]] {
        for _ in 0..7 {
            for publisher in publishers {
                while origin.outgoing.take_turn(*publisher, [TARGET], BYTES, origin.now) {
                    origin.publish(&[0]);
                    served.push(*publisher);
                }
            }
            origin.after(200);
            through += 1;
            origin.acknowledge(through);
        }
    }
    assert_eq!(served, [1, 2, 3, 1, 2, 3, 1, 1, 1, 1, 1, 1, 1]);
}
