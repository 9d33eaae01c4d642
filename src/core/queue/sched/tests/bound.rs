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
    assert!(hdwrr.held_bytes() <= 100_000);
    (pushed, drops.drain().collect())
}

fn lost(tenant: TenantKey, class: Class) -> DropRecord {
    DropRecord { tenant: Some(tenant), class, reason: DropReason::LaneFull, frames: 1, bytes: FRAME as u64 }
}

#[test]
fn when_all_is_full_the_longest_queue_loses_to_tenants_below_their_share() {
    let mut hdwrr = hundred();
    fill(&mut hdwrr, A, Class::Bulk, 60);
    fill(&mut hdwrr, A, Class::Tele, 20);
    fill(&mut hdwrr, B, Class::Bulk, 20);
    assert_eq!(try_push(&mut hdwrr, A, Class::Bulk), (Pushed::DroppedNewest, vec![]));
    assert_eq!(try_push(&mut hdwrr, B, Class::Bulk), (Pushed::Queued, vec![lost(A, Class::Tele)]));
    for _ in 0..19 {
        assert_eq!(try_push(&mut hdwrr, C, Class::Ctrl), (Pushed::Queued, vec![lost(A, Class::Tele)]));
    }
    // The lossy lane is empty now, so the reliable one loses frames.
    assert_eq!(try_push(&mut hdwrr, C, Class::Ctrl), (Pushed::Queued, vec![lost(A, Class::Bulk)]));
}

#[test]
fn above_its_part_live_makes_room_in_its_own_lane() {
    let mut hdwrr = hundred();
    fill(&mut hdwrr, A, Class::Live, 50);
    fill(&mut hdwrr, B, Class::Live, 50);
    let dropped = Pushed::DroppedOldest { frames: 1, bytes: FRAME as u64 };
    assert_eq!(try_push(&mut hdwrr, A, Class::Live), (dropped, vec![]));
    assert_eq!(try_push(&mut hdwrr, A, Class::Tele), (Pushed::DroppedNewest, vec![]));
    assert_eq!(hdwrr.tenant_backlog(A), hdwrr.tenant_backlog(B));
}

#[test]
fn tenants_that_displace_their_own_messages_learn_the_loss() {
    let crowded = |class| {
        let mut hdwrr = hundred();
        fill(&mut hdwrr, A, class, 55);
        // This tenant is below its part, but its queue counts as one of the longest.
        fill(&mut hdwrr, B, class, 45);
        hdwrr
    };
    let dropped = Pushed::DroppedOldest { frames: 1, bytes: FRAME as u64 };
    for class in [Class::Live, Class::Tele] {
        let mut hdwrr = crowded(class);
        for _ in 0..3 {
            assert_eq!(try_push(&mut hdwrr, B, class), (dropped, vec![]), "{class}");
        }
    }
    assert_eq!(try_push(&mut crowded(Class::Live), B, Class::Tele), (Pushed::Queued, vec![lost(B, Class::Live)]));
    // Queued reliable frames are sent again when they are missed. This one was accepted.
    assert_eq!(try_push(&mut crowded(Class::Bulk), B, Class::Bulk), (Pushed::Queued, vec![lost(B, Class::Bulk)]));
}

#[test]
fn parts_follow_the_weights() {
    let mut hdwrr = hundred();
    hdwrr.set_weight(A, 4);
    fill(&mut hdwrr, A, Class::Tele, 60);
    fill(&mut hdwrr, B, Class::Tele, 40);
    for _ in 0..20 {
        assert_eq!(try_push(&mut hdwrr, B, Class::Tele).0, Pushed::DroppedNewest);
        assert_eq!(try_push(&mut hdwrr, A, Class::Tele), (Pushed::Queued, vec![lost(B, Class::Tele)]));
    }
    assert_eq!(try_push(&mut hdwrr, A, Class::Tele).0, Pushed::DroppedNewest);
}

#[test]
fn a_frame_larger_than_the_part_of_a_new_tenant_leaves_no_entry() {
    let mut hdwrr = hundred();
    fill(&mut hdwrr, A, Class::Bulk, 100);
    let pushed = hdwrr.push(B, Class::Live, frame(60_000), ZERO, &mut Drops::new());
    assert_eq!((pushed, hdwrr.entries(), hdwrr.tenant_backlog(A)), (Pushed::DroppedNewest, 1, 100 * FRAME));
}

#[test]
fn many_tenants_under_pressure_converge_to_equal_parts() {
    let mut hdwrr = hundred();
    fill(&mut hdwrr, A, Class::Live, 100);
    for round in 0..400 {
        let tenant = TenantKey(1 + round % 20);
        let _ = try_push(&mut hdwrr, tenant, Class::Live);
    }
    for key in 1..=20 {
        let frames = hdwrr.tenant_backlog(TenantKey(key)) / FRAME;
        assert!((3..=10).contains(&frames), "tenant {key} holds {frames}");
    }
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
    assert_eq!(hdwrr.entries(), 0);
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
    assert_eq!(try_push(&mut hdwrr, C, Class::Ctrl), (Pushed::Queued, vec![lost(A, Class::Bulk)]));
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
