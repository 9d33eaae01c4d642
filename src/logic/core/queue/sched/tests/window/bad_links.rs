//! Tests of the send window on links that lose packets, stall, change their rate, or carry other flows.

use super::link::{Link, Sender};

/// Returns a link whose bridge has left its start behind.
fn settled(rtt_ms: u64, change: impl FnOnce(&mut Link)) -> Link {
    let mut link = Link::new(rtt_ms);
    change(&mut link);
    link.run(10);
    link
}

#[test]
fn random_loss_costs_only_the_lost_packets_and_the_queue_stays_short() {
    for rtt_ms in [40, 100, 600] {
        for (loss, percent) in [(0, 95), (10, 93), (50, 85)] {
            let seen = settled(rtt_ms, |link| link.loss = loss).run(30);
            assert!(seen.percents[0] >= percent, "{rtt_ms} ms, {loss} of 1000 lost: {seen:?}");
            assert!(seen.wait_micros <= rtt_ms * 1_000 / 3, "{rtt_ms} ms, {loss} of 1000 lost: {seen:?}");
        }
    }
}

#[test]
fn the_time_that_full_packets_take_is_no_queue() {
    let mut link = Link::new(40);
    link.send_small_packet();
    let seen = link.run(9);
    assert!(seen.percents[0] >= 95, "{seen:?}");
}

#[test]
fn a_delay_that_varies_is_no_congestion() {
    for (rtt_ms, jitter_ms) in [(40, 10), (40, 40), (40, 80), (100, 25), (100, 100), (600, 150)] {
        let seen = settled(rtt_ms, |link| link.jitter_micros = jitter_ms * 1_000).run(30);
        assert!(seen.percents[0] >= 70, "{rtt_ms} ms and up to {jitter_ms} more: {seen:?}");
    }
}

#[test]
fn a_delay_that_is_too_short_for_congestion_does_not_wear_the_window_down() {
    for (rtt_ms, more_ms) in [(40, 3), (40, 5), (40, 8), (100, 20)] {
        let mut link = Link::new(rtt_ms);
        link.run(3);
        link.rtt_micros += more_ms * 1_000;
        let percents: Vec<u64> = (0..10).map(|_| link.run(2).percents[0]).collect();
        assert!(percents.iter().all(|percent| *percent >= 70), "{rtt_ms} ms and {more_ms} more: {percents:?}");
    }
}

#[test]
fn tcp_keeps_a_third_of_a_full_link_and_the_bridge_does_not_starve() {
    for (buffer_ms, least_percent) in [(10, 25), (40, 10), (333, 6)] {
        let mut link = settled(40, |link| link.buffer_micros = buffer_ms * 1_000);
        link.add(Sender::cubic());
        let seen = link.run(40);
        assert!(seen.percents[1] >= 34 && seen.percents[0] >= least_percent, "{buffer_ms} ms of buffer: {seen:?}");
        link.remove_last();
        link.run(12);
        let seen = link.run(10);
        assert!(seen.percents[0] >= 95 && seen.wait_micros <= 10_000, "alone again, {buffer_ms} ms: {seen:?}");
    }
}

#[test]
fn connections_that_share_a_link_do_not_drive_its_queue_up() {
    let mut link = Link::new(100);
    for _ in 0..3 {
        link.run(3);
        link.add(Sender::bridge());
    }
    link.run(20);
    let seen = link.run(30);
    assert!(seen.percents.iter().all(|percent| *percent >= 10) && seen.wait_micros <= 50_000, "{seen:?}");
}

#[test]
fn a_link_that_drops_instead_of_queueing_is_seldom_overrun() {
    let seen = settled(100, |link| link.buffer_micros = 3_000).run(30);
    assert!(seen.percents[0] >= 85 && seen.dropped_percent <= 4, "{seen:?}");
}

#[test]
fn a_configured_rate_above_that_of_the_link_does_not_fill_its_buffer() {
    let seen = settled(40, |link| link.configure(10 * link.rate)).run(10);
    assert!(seen.percents[0] >= 95 && seen.wait_micros <= 10_000, "{seen:?}");
}

#[test]
fn the_rate_is_back_soon_after_a_stall() {
    let mut link = settled(40, |_| {});
    link.stall(2_000);
    link.run(3);
    assert!(link.run(2).percents[0] >= 95);
}

#[test]
fn a_long_link_whose_rate_changes_is_followed() {
    let mut link = settled(100, |_| {});
    link.rate /= 5;
    link.run(20);
    let seen = link.run(10);
    assert!(seen.percents[0] >= 95 && seen.wait_micros <= 50_000, "{seen:?}");
    link.rate *= 5;
    link.run(3);
    assert!(link.run(2).percents[0] >= 90);
}

#[test]
fn a_very_slow_link_gets_only_the_least_window() {
    let mut link = Link::new(40);
    link.rate = 8_000;
    link.buffer_micros = 60_000_000;
    let seen = link.run(60);
    assert!(seen.percents[0] >= 95 && seen.wait_micros <= 2_500_000, "{seen:?}");
}

#[test]
fn the_least_window_does_not_overrun_a_very_slow_link() {
    let mut link = settled(40, |link| {
        link.rate = 8_000;
        link.buffer_micros = 1_000_000;
    });
    let seen = link.run(120);
    assert!(seen.percents[0] >= 95 && seen.dropped_percent <= 4, "{seen:?}");
}

// tier: complete
#[test]
fn many_bridges_do_not_overrun_the_buffer_of_their_line() {
    for (bridges, kbits, buffer_ms, dropped_percent) in
        [(12, 256, 300, 25), (12, 256, 1_000, 25), (100, 2_000, 100, 45)]
    {
        let mut link = Link::new(40);
        link.rate = kbits * 125;
        link.buffer_micros = buffer_ms * 1_000;
        link.shake_hands();
        for _ in 1..bridges {
            link.add(Sender::bridge());
            link.shake_hands();
        }
        link.run(30);
        let seen = link.run(40);
        assert!(seen.dropped_percent <= dropped_percent && seen.stall_micros < 15_000_000, "{bridges}: {seen:?}");
    }
}

#[test]
fn heavy_random_loss_without_a_queue_sets_no_cap() {
    let seen = settled(40, |link| (link.rate, link.loss) = (250_000, 200)).run(30);
    assert!(seen.percents[0] >= 65, "{seen:?}");
}
