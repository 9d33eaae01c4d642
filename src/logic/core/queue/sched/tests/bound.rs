//! Tests of the limit for all lanes, of shaping and of purging.

use super::*;
use crate::limits::QUEUED_FRAME_OVERHEAD_BYTES;
use crate::quota::rate::TokenBucket;

const FRAME: usize = 1000 - QUEUED_FRAME_OVERHEAD_BYTES;

/// Returns a scheduler with room for a hundred frames of [`FRAME`] bytes in all lanes.
fn hundred() -> Hdwrr {
    Hdwrr::new(HdwrrConfig { held_bytes_max: 100_000, ..HdwrrConfig::default() })
}

fn fill(hdwrr: &mut Hdwrr, tenant: TenantKey, class: Class, frames: usize) {
    for _ in 0..frames {
        push(hdwrr, tenant, class, FRAME);
    }
}

fn try_push(hdwrr: &mut Hdwrr, tenant: TenantKey, class: Class) -> (Pushed, Vec<DropRecord>) {
    let mut drops = Drops::new();
    let pushed = hdwrr.push(tenant, class, frame(FRAME), ZERO, &mut drops);
    hdwrr.check();
    (pushed, drops.drain().collect())
}

/// Pushes until a frame is not simply queued. Returns the number of queued frames.
fn flood(hdwrr: &mut Hdwrr, tenant: TenantKey, class: Class) -> usize {
    (0..1_000).take_while(|_| try_push(hdwrr, tenant, class) == (Pushed::Queued, vec![])).count()
}

fn large(bytes: usize) -> QueuedFrame {
    QueuedFrame { tail: Some(Bytes::from(vec![0; bytes - 1])), ..frame(1) }
}

#[test]
fn a_full_edge_admits_each_tenant_up_to_its_part_and_drops_nothing_for_it() {
    let mut hdwrr = hundred();
    hdwrr.set_weight(B, 3);
    assert_eq!(flood(&mut hdwrr, A, Class::Bulk), 100);
    assert_eq!(flood(&mut hdwrr, B, Class::Tele), 75);
    assert_eq!(flood(&mut hdwrr, C, Class::Bulk), 20);
    assert_eq!(hdwrr.tenant_backlog(A), 100 * FRAME);
}

#[test]
fn a_lane_that_is_nearly_empty_admits_a_frame_of_a_tenant_above_its_part() {
    let mut hdwrr = hundred();
    assert_eq!(flood(&mut hdwrr, A, Class::Tele), 100);
    assert_eq!(flood(&mut hdwrr, A, Class::Ctrl), 17);
}

#[test]
fn a_frame_above_every_limit_enters_a_full_edge_with_any_weights() {
    for flood_weight in [1, 1_000_000] {
        let mut hdwrr = hundred();
        hdwrr.set_weight(A, flood_weight);
        flood(&mut hdwrr, A, Class::Tele);
        assert_eq!(hdwrr.push(B, Class::Bulk, large(8 << 20), ZERO, &mut Drops::new()), Pushed::Queued);
        assert_eq!(try_push(&mut hdwrr, B, Class::Bulk).0, Pushed::DroppedNewest);
    }
}

#[test]
fn small_frames_keep_no_large_one_out_of_their_reliable_lane() {
    let mut hdwrr = Hdwrr::default();
    hdwrr.set_limits(65_536, 1 << 20);
    assert_eq!(flood(&mut hdwrr, A, Class::Bulk), 65);
    assert_eq!(hdwrr.push(A, Class::Bulk, large(100_000), ZERO, &mut Drops::new()), Pushed::Queued);
    assert_eq!(hdwrr.push(A, Class::Bulk, large(100_000), ZERO, &mut Drops::new()), Pushed::DroppedNewest);
}

#[test]
fn unfinished_frames_stay_within_the_memory_of_the_peer_and_floods_leave_room_for_reliable_ones() {
    let mut hdwrr = Hdwrr::default();
    let message = large(8 << 20);
    let mut keys = (0..).map(TenantKey);
    let mut admitted = |hdwrr: &mut Hdwrr, class| {
        let is_queued =
            |key: &TenantKey| hdwrr.push(*key, class, message.clone(), ZERO, &mut Drops::new()) == Pushed::Queued;
        keys.by_ref().take(20).filter(is_queued).count()
    };
    assert_eq!([admitted(&mut hdwrr, Class::Tele), admitted(&mut hdwrr, Class::Bulk)], [4, 5]);
    // The peer holds the sent halves of the frames.
    while hdwrr.backlog_bytes() > 36 << 20 {
        slice_of(&mut hdwrr).unwrap();
    }
    assert_eq!(admitted(&mut hdwrr, Class::Bulk), 0);
}

#[test]
fn a_shaped_edge_keeps_its_rate_and_says_when() {
    let mut hdwrr = Hdwrr::default();
    hdwrr.set_shaper(Some(TokenBucket::new(1_000_000, 2_000, ZERO)));
    assert_eq!(hdwrr.ready_at(ZERO), None);
    for _ in 0..40 {
        push(&mut hdwrr, A, Class::Bulk, 50_000);
    }
    let mut now = ZERO;
    let mut sent = 0;
    while now < Time::from_millis(1000) {
        while let Some(slice) = hdwrr.next_slice(now, &mut Vec::new(), &mut Drops::new()) {
            sent += slice.bytes;
        }
        let ready = hdwrr.ready_at(now).unwrap();
        assert!(ready > now);
        now = ready;
    }
    assert!((1_000_000..1_020_000).contains(&sent), "{sent}");
    hdwrr.set_shaper(None);
    assert_eq!(hdwrr.ready_at(now), None);
    assert!(hdwrr.next_slice(now, &mut Vec::new(), &mut Drops::new()).is_some());
}

#[test]
fn a_shaped_edge_comes_back_every_half_millisecond_and_not_for_each_packet() {
    let mut hdwrr = Hdwrr::default();
    hdwrr.set_shaper(Some(TokenBucket::new(12_500_000, 12_500, ZERO)));
    hdwrr.set_rate(12_500_000);
    for tenant in 1..=10 {
        fill(&mut hdwrr, TenantKey(tenant), Class::Bulk, 200);
    }
    let mut now = ZERO;
    let mut rests = 0;
    while now < Time::from_millis(10) {
        while hdwrr.next_slice(now, &mut Vec::new(), &mut Drops::new()).is_some() {}
        now = hdwrr.ready_at(now).unwrap();
        rests += 1;
    }
    assert!((17..=20).contains(&rests), "{rests} rests in 10 ms");
}

#[test]
fn reported_traffic_lowers_a_shaped_rate_but_leaves_a_quarter() {
    for (other_bytes_per_s, expected) in [(0, 100_000), (30_000, 70_000), (500_000, 25_000)] {
        let mut hdwrr = Hdwrr::default();
        hdwrr.set_shaper(Some(TokenBucket::new(100_000, 2_400, ZERO)));
        hdwrr.set_rate(100_000);
        fill(&mut hdwrr, A, Class::Bulk, 3_000);
        let mut unreported = 0;
        let mut sent = 0;
        for millis in 0..20_000 {
            let now = Time::from_millis(millis);
            let bytes = hdwrr.next_slice(now, &mut Vec::new(), &mut Drops::new()).map_or(0, |slice| slice.bytes as u64);
            unreported += bytes;
            sent += if millis >= 10_000 { bytes } else { 0 };
            if millis % 100 == 0 {
                hdwrr.report(std::mem::take(&mut unreported) + other_bytes_per_s / 10, now);
            }
        }
        assert!((sent / 10).abs_diff(expected) < 1_000, "{sent} beside {other_bytes_per_s}");
    }
}

#[test]
fn purging_reports_all_and_even_partly_sent_frames() {
    let mut hdwrr = Hdwrr::default();
    fill(&mut hdwrr, A, Class::Bulk, 20);
    fill(&mut hdwrr, A, Class::Live, 1);
    fill(&mut hdwrr, B, Class::Tele, 1);
    let mut drops = Drops::new();
    let mut sent = 0;
    while sent % FRAME == 0 {
        let slice = slice_of(&mut hdwrr).unwrap();
        sent += if slice.tenant == A { slice.bytes } else { 0 };
    }
    hdwrr.purge(A, &mut drops);
    assert_eq!(usize::try_from(drops.bytes()).unwrap() + sent, 21 * FRAME);
    assert!(drops.iter().all(|record| (record.tenant, record.reason) == (Some(A), DropReason::Gone)));
    assert_eq!(hdwrr.tenant_backlog(A), 0);
    while slice_of(&mut hdwrr).is_some() {}
    hdwrr.purge(C, &mut drops);
    assert_eq!(hdwrr.flow_count(), 0);
}

#[test]
fn limits_may_change_while_frames_wait_and_those_stay() {
    let mut hdwrr = hundred();
    fill(&mut hdwrr, A, Class::Bulk, 20);
    hdwrr.set_limits(10_000, 100_000);
    assert_eq!(hdwrr.held_bytes(), 20_000);
    assert_eq!(try_push(&mut hdwrr, A, Class::Bulk), (Pushed::DroppedNewest, vec![]));
    assert_eq!(try_push(&mut hdwrr, B, Class::Bulk), (Pushed::Queued, vec![]));
    hdwrr.set_limits(100_000, 21_000);
    assert_eq!(try_push(&mut hdwrr, C, Class::Ctrl), (Pushed::Queued, vec![]));
    assert_eq!(try_push(&mut hdwrr, A, Class::Bulk), (Pushed::DroppedNewest, vec![]));
    hdwrr.set_limits(100_000, 100_000);
    assert_eq!(try_push(&mut hdwrr, A, Class::Bulk), (Pushed::Queued, vec![]));
}

#[test]
fn an_edge_that_is_half_full_keeps_no_more_memory_than_its_frames() {
    // If the edge has little room left, even a nearly empty lane must not keep a large shared buffer in memory.
    let chunk = Bytes::from(vec![0; 64 * 1024]);
    let part = || QueuedFrame::new(chunk.slice(..1_000));
    for class in Class::ALL {
        let mut hdwrr = Hdwrr::new(HdwrrConfig { held_bytes_max: 20_000, ..HdwrrConfig::default() });
        let stands_alone = |hdwrr: &mut Hdwrr, tenant: TenantKey| {
            let mut drops = Drops::new();
            assert_eq!(hdwrr.push(tenant, class, part(), ZERO, &mut drops), Pushed::Queued);
            let mut out = Vec::new();
            while hdwrr.next_slice(ZERO, &mut out, &mut drops).unwrap().tenant != tenant {
                out.clear();
            }
            out.last().unwrap().is_unique()
        };
        assert!(!stands_alone(&mut hdwrr, A), "{class}: with room, frames share what they came in");
        push(&mut hdwrr, B, Class::Bulk, 12_000);
        assert!(stands_alone(&mut hdwrr, A), "{class}: without, they do not");
    }
}
