//! Tests of the send window on lines that combine several faults, as mobile and satellite lines do.

use super::super::Random;
use super::link::Link;

/// Returns a link whose bridge has left its start behind. `loss` is in thousandths.
fn settled(kbits: u64, rtt_ms: u64, loss: u64) -> Link {
    let mut link = Link::new(rtt_ms);
    (link.rate, link.loss) = (kbits * 125, loss);
    link.shake_hands();
    link.run(10);
    link
}

#[test]
fn a_lossy_path_that_becomes_longer_keeps_its_rate() {
    for (kbits, before_ms, after_ms) in [(500, 20, 60), (1_000, 40, 55), (4_000, 20, 60), (4_000, 10, 200)] {
        let mut link = settled(kbits, before_ms, 50);
        link.rtt_micros = after_ms * 1_000;
        link.run(5);
        let percents: Vec<u64> = (0..4).map(|_| link.run(15).percents[0]).collect();
        assert!(percents.iter().all(|percent| *percent >= 80), "{kbits} kbit/s, {after_ms} ms: {percents:?}");
    }
}

#[test]
fn a_handover_to_a_longer_and_lossy_path_is_forgotten() {
    for kbits in [1_000, 4_000] {
        let mut link = settled(kbits, 20, 0);
        link.lose_all();
        (link.rtt_micros, link.loss) = (60_000, 50);
        link.run(25);
        let seen = link.run(30);
        assert!(seen.percents[0] >= 80, "{kbits} kbit/s: {seen:?}");
    }
}

#[test]
fn reordering_is_no_loss() {
    for (late_percent, late_ms) in [(33, 20), (25, 10), (50, 25)] {
        let mut link = settled(4_000, 40, 0);
        (link.late_percent, link.late_micros) = (late_percent, late_ms * 1_000);
        let seen = link.run(20);
        assert!(seen.percents[0] >= 90, "{late_percent} % are {late_ms} ms late: {seen:?}");
    }
}

#[test]
fn the_pauses_of_a_busy_host_are_no_queue_on_a_lossy_link() {
    for (run_ms, pause_ms) in [(5, 10), (1, 10), (20, 30)] {
        let mut link = settled(1_000, 5, 50);
        (link.host_run_micros, link.host_pause_micros) = (run_ms * 1_000, pause_ms * 1_000);
        let seen = link.run(40);
        assert!(seen.percents[0] >= 80, "{pause_ms} ms after each {run_ms} ms: {seen:?}");
    }
}

#[test]
fn heavy_random_loss_is_no_overrun() {
    for (loss, percent) in [(50, 92), (100, 80)] {
        let seen = settled(10_000, 40, loss).run(20);
        assert!(seen.percents[0] >= percent, "{loss} of 1000 lost: {seen:?}");
    }
}

#[test]
fn the_drops_of_a_policer_do_not_count_as_the_loss_of_its_link() {
    for rtt_ms in [40, 200] {
        let mut link = settled(4_000, rtt_ms, 0);
        link.is_policed = true;
        link.run(10);
        let seen = link.run(40);
        assert!(seen.percents[0] >= 85 && seen.dropped_percent <= 10, "{rtt_ms} ms: {seen:?}");
    }
}

#[test]
fn a_line_whose_rate_and_round_trip_wander_stays_busy() {
    for seed in 0..6 {
        let mut random = Random(seed);
        let mut link = settled(500 << (random.next() % 4), 20 + random.next() % 60, random.next() % 51);
        let (rate, rtt_micros) = (link.rate, link.rtt_micros);
        let mut percents = Vec::new();
        for _ in 0..60 {
            link.rate = (link.rate * (85 + random.next() % 33) / 100).clamp(rate / 2, 2 * rate);
            link.rtt_micros = (link.rtt_micros * (85 + random.next() % 33) / 100).clamp(rtt_micros / 2, 3 * rtt_micros);
            percents.push(link.run(1).percents[0]);
        }
        assert!(percents.iter().sum::<u64>() >= 60 * 70, "seed {seed}: {percents:?}");
    }
}
