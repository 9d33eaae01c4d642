//! Costs under load, loss and flapping. Edge 0 is measured once a second, as a bridge does.

use super::*;
use crate::hash::mix;

/// State of the link below edge 0.
#[derive(Clone, Copy)]
struct Weather {
    rtt_ms: u64,
    /// Round trip of the fastest packet, if it differs.
    fastest_ms: Option<u64>,
    packets_per_s: u64,
    loss_percent: u64,
    /// The end at which messages wait, and its edge.
    saturated: Option<(usize, usize)>,
}

const CLEAR: Weather = Weather { rtt_ms: 40, fastest_ms: None, packets_per_s: 10, loss_percent: 0, saturated: None };
/// Cost of the edge in clear weather.
const USUAL: u32 = 9;

struct Run {
    mesh: Mesh,
    second: u64,
    packets: u64,
    /// Number of seconds in which a third broker has learnt of another cost.
    changes: usize,
}

impl Run {
    fn new(edges: &[[usize; 2]]) -> Self {
        let mut run = Self { mesh: all_up(3, edges), second: 0, packets: 0, changes: 0 };
        run.pass(20, CLEAR);
        assert_eq!(run.cost(), Some(USUAL));
        run.changes = 0;
        run
    }

    fn cost(&self) -> Option<u32> {
        self.mesh.nodes[2].as_ref().unwrap().edges().next().unwrap().2
    }

    fn pass(&mut self, seconds: u64, weather: Weather) {
        for _ in 0..seconds {
            let before = self.cost();
            if let Some((end, edge)) = weather.saturated {
                self.mesh.node(end).note_saturation(key(edge));
            }
            for end in 0..2 {
                let packets = self.packets..self.packets + weather.packets_per_s;
                self.packets = packets.end;
                let lost_packets = packets.filter(|packet| mix(*packet) % 100 < weather.loss_percent).count() as u64;
                let report = PathReport {
                    rtt_micros: weather.rtt_ms * 1000,
                    fastest_micros: Some(weather.fastest_ms.unwrap_or(weather.rtt_ms) * 1000),
                    sent_packets: weather.packets_per_s,
                    lost_packets,
                };
                self.mesh.node(end).measured(key(0), report);
            }
            self.second += 1;
            self.mesh.pass(self.second * 1000);
            self.changes += usize::from(self.cost() != before);
        }
    }

    fn cut(&mut self, seconds: u64) {
        for is_silent in [true, false] {
            (0..2).for_each(|end| self.mesh.node(end).set_silent(key(0), is_silent));
            self.pass(if is_silent { seconds } else { 1 }, Weather { loss_percent: 100, ..CLEAR });
        }
    }

    /// Returns the seconds until routes may take the edge at its usual cost.
    fn recover(&mut self) -> u64 {
        let began = self.second;
        while self.cost() != Some(USUAL) {
            assert!(self.second < began + 2_000);
            self.pass(1, CLEAR);
        }
        self.second - began
    }
}

#[test]
fn a_flood_at_either_end_changes_no_cost_but_a_longer_path_does() {
    for end in 0..2 {
        let mut run = Run::new(&ring(3));
        // The queue and its losses begin before the saturation is noticed.
        let flood = Weather { rtt_ms: 900, packets_per_s: 200, loss_percent: 30, ..CLEAR };
        for _ in 0..10 {
            run.pass(2, flood);
            run.pass(40, Weather { saturated: Some((end, 0)), ..flood });
            run.pass(3, Weather { rtt_ms: 300, ..CLEAR });
            run.pass(25, CLEAR);
        }
        assert_eq!(run.changes, 0, "end {end}");
        run.pass(9, Weather { rtt_ms: 200, ..CLEAR });
        assert_eq!(run.cost(), Some(41));
    }
}

#[test]
fn bursts_that_never_fill_the_edge_change_no_cost() {
    let mut run = Run::new(&ring(3));
    run.pass(60, Weather { rtt_ms: 200, fastest_ms: Some(60), ..CLEAR });
    assert_eq!(run.changes, 0);
    run.pass(9, Weather { rtt_ms: 200, fastest_ms: Some(190), ..CLEAR });
    assert_eq!(run.cost(), Some(41));
}

#[test]
fn a_flood_on_another_edge_of_the_same_line_changes_no_cost() {
    let mut run = Run::new(&ring(3));
    let other = run.mesh.edges.iter().position(|ends| *ends == [1, 2]).unwrap();
    run.mesh.node(1).measured(key(other), round_trip(40_000));
    for _ in 0..120 {
        run.mesh.node(1).note_saturation(key(other));
        run.mesh.node(1).measured(key(other), round_trip(900_000));
        run.pass(1, Weather { rtt_ms: 900, ..CLEAR });
    }
    assert_eq!(run.changes, 0);
}

#[test]
fn heavy_loss_is_penalised_within_half_a_minute_and_slight_loss_never() {
    for packets_per_s in [10, 20, 100, 2_000] {
        let mut run = Run::new(&ring(3));
        run.pass(1_800, Weather { packets_per_s, loss_percent: 1, ..CLEAR });
        assert_eq!(run.changes, 0, "{packets_per_s} packets/s");
        run.pass(30, Weather { packets_per_s, loss_percent: 20, ..CLEAR });
        assert!(run.cost() >= Some(USUAL + 50), "{packets_per_s} packets/s");
        run.pass(30, Weather { packets_per_s, loss_percent: 20, ..CLEAR });
        assert_eq!(run.cost(), Some(USUAL + 2_000));
        assert!((30..120).contains(&run.recover()));
    }
}

#[test]
fn heavy_loss_counts_on_a_full_edge_without_a_queue_in_the_network() {
    for (loss_percent, penalty) in [(8, 0), (25, 2_000)] {
        let mut run = Run::new(&ring(3));
        run.pass(30, Weather { packets_per_s: 200, loss_percent, saturated: Some((0, 0)), ..CLEAR });
        assert_eq!(run.cost(), Some(USUAL + penalty));
    }
}

#[test]
fn one_outage_costs_nothing_and_each_relapse_doubles_the_penalty() {
    let mut run = Run::new(&ring(3));
    run.cut(3);
    assert!(run.recover() <= 1);
    for wait_s in [30, 60, 120, 240] {
        run.cut(3);
        run.pass(10, CLEAR);
        assert_eq!(run.cost(), Some(USUAL + 2_000));
        assert!((14 + run.recover()).abs_diff(wait_s) <= 2, "{wait_s} s");
    }
    run.pass(1_000, CLEAR);
    (0..2).for_each(|_| run.cut(3));
    assert!(run.recover() <= 30, "the link has been good for long");
}

#[test]
fn a_penalty_lasts_while_the_edge_flaps_and_survives_a_new_bridge() {
    let mut run = Run::new(&ring(3));
    for round in 0..100 {
        run.cut(3);
        if round % 10 == 9 {
            [false, true].into_iter().for_each(|up| run.mesh.set(0, up));
        }
        run.pass(1, CLEAR);
        assert!(round == 0 || run.cost().is_none_or(|cost| cost > 2_000), "round {round}: {:?}", run.cost());
    }
}

#[test]
fn the_penalty_for_flapping_does_not_wait_for_the_hold_down_of_another_cost() {
    let mut run = Run::new(&ring(3));
    run.cut(3);
    while run.changes == 0 {
        run.pass(1, Weather { rtt_ms: 400, ..CLEAR });
    }
    run.mesh.node(0).set_silent(key(0), true);
    run.mesh.run_until_idle();
    assert!(run.cost().is_some_and(|cost| cost > 2_000), "{:?}", run.cost());
}

#[test]
fn an_edge_without_an_alternative_announces_no_penalty() {
    let mut run = Run::new(&[[0, 1], [0, 2]]);
    let records = run.mesh.records;
    for _ in 0..5 {
        run.cut(3);
        run.pass(30, Weather { packets_per_s: 100, loss_percent: 30, ..CLEAR });
    }
    assert_eq!((run.mesh.records, run.cost()), (records, Some(USUAL)));
    assert!(run.mesh.node(1).cost_parts().values().all(|parts| parts.loss_permille > 200));
}
