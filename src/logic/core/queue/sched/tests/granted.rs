//! Tests of granted messages: their share, and the waiting time of the tenant's own ones.

use super::*;
use crate::access::bundle::EdgeTerms;

const PACKET: u64 = 1_200;

/// Sends `slices` slices while all `tenants` are backlogged in `bulk`, and returns the bytes of each.
fn backlogged(hdwrr: &mut Hdwrr, tenants: &[TenantKey], slices: usize, frame_bytes: usize) -> Vec<u64> {
    let mut sent = vec![0; tenants.len()];
    for _ in 0..slices {
        for tenant in tenants {
            while hdwrr.lane_backlog(*tenant, Class::Bulk) < 30_000 {
                push(hdwrr, *tenant, Class::Bulk, frame_bytes);
            }
        }
        let slice = slice_of(hdwrr).unwrap();
        hdwrr.check();
        sent[tenants.iter().position(|tenant| *tenant == slice.tenant).unwrap()] += slice.bytes as u64;
    }
    sent
}

#[test]
fn granted_messages_get_a_tenth_of_the_tenants_part_to_the_byte() {
    for (weight, frame_bytes) in [(1, 60), (1, 1_201), (1, 20_000), (7, 500), (100, 20_000)] {
        let mut hdwrr = Hdwrr::default();
        hdwrr.set_weight(A, weight);
        let sent = backlogged(&mut hdwrr, &[A, A.granted(), B], 6_000, frame_bytes);
        // One packet at the start, one slice at the end.
        let slack = PACKET + u64::from(weight) * PACKET / 10;
        assert!(sent[1] <= sent[0] / 10 + slack, "weight {weight}, {frame_bytes} B: {sent:?}");
        assert!(sent[1] + slack >= sent[0] / 10, "weight {weight}, {frame_bytes} B: {sent:?}");
        assert!(sent[2].abs_diff(sent[0] / u64::from(weight)) <= 2 * PACKET, "other tenants get their part: {sent:?}");
    }
}

#[test]
fn granted_messages_that_come_one_at_a_time_get_no_more() {
    for size in [60, 119, 120, 121, 1_199, 1_200, 1_201] {
        let mut hdwrr = Hdwrr::default();
        let mut sent = [0; 2];
        for _ in 0..5_000 {
            // The queue empties with each message, so that it could lose its place and its debt.
            if hdwrr.lane_backlog(A.granted(), Class::Live) == 0 {
                push(&mut hdwrr, A.granted(), Class::Live, size);
            }
            while hdwrr.lane_backlog(A, Class::Live) < 10_000 {
                push(&mut hdwrr, A, Class::Live, 500);
            }
            let slice = slice_of(&mut hdwrr).unwrap();
            sent[usize::from(slice.tenant.is_granted())] += slice.bytes as u64;
        }
        assert!(sent[1] <= sent[0] / 10 + PACKET, "{size} B: {sent:?}");
    }
}

#[test]
fn the_tenants_own_messages_wait_for_one_granted_slice_at_most() {
    let mut hdwrr = Hdwrr::default();
    hdwrr.set_rate(1);
    let fill = |hdwrr: &mut Hdwrr, tenant: TenantKey| {
        while hdwrr.lane_backlog(tenant, Class::Ctrl) < 100_000 {
            push(hdwrr, tenant, Class::Ctrl, 20_000);
        }
    };
    for round in 0..1_000 {
        fill(&mut hdwrr, A.granted());
        fill(&mut hdwrr, B);
        (0..round % 17).for_each(|_| _ = slice_of(&mut hdwrr));
        push(&mut hdwrr, A, Class::Ctrl, 100);
        let mut before = Vec::new();
        while hdwrr.lane_backlog(A, Class::Ctrl) > 0 {
            before.push(slice_of(&mut hdwrr).unwrap());
        }
        let granted: Vec<_> = before.iter().filter(|slice| slice.tenant.is_granted()).collect();
        assert!(granted.len() <= 1 && granted.iter().all(|slice| slice.bytes as u64 <= PACKET), "{before:?}");
    }
}

#[test]
fn a_lone_granted_queue_uses_the_whole_edge() {
    let mut hdwrr = Hdwrr::default();
    for _ in 0..4 {
        push(&mut hdwrr, A.granted(), Class::Bulk, 65_536);
    }
    assert_eq!(slice_of(&mut hdwrr).unwrap().bytes, 16 * 1024 - 65);
    push(&mut hdwrr, A, Class::Bulk, 20_000);
    let next: Vec<_> = (0..3).map(|_| slice_of(&mut hdwrr).unwrap()).map(|slice| (slice.tenant, slice.bytes)).collect();
    assert_eq!(next, [(A, 16_319), (A.granted(), 1_632), (A, 3_681)]);
    while slice_of(&mut hdwrr).is_some() {}
    assert_eq!(hdwrr.flow_count(), 0);
}

#[test]
fn a_cap_holds_for_own_and_granted_messages_together() {
    let mut hdwrr = Hdwrr::default();
    let cap = 100_000;
    hdwrr.set_terms(A, EdgeTerms { bytes_per_s: Some(cap), ..EdgeTerms::DEFAULT }, ZERO);
    let mut sent = [0; 2];
    let mut now = ZERO;
    let end = Time::from_millis(20_000);
    while now < end {
        for tenant in A.both() {
            while hdwrr.lane_backlog(tenant, Class::Bulk) < 30_000 {
                push(&mut hdwrr, tenant, Class::Bulk, 1_000);
            }
        }
        match hdwrr.next_slice(now, &mut Vec::new(), &mut Drops::new()) {
            Some(slice) => sent[usize::from(slice.tenant.is_granted())] += slice.bytes as u64,
            None => now = hdwrr.wakes_at().unwrap(),
        }
    }
    let [own, granted] = sent;
    assert!((own + granted).abs_diff(20 * cap) <= cap / 4, "{sent:?}");
    assert!(granted.abs_diff(2 * cap) <= 16 * 1024, "to one slice: {sent:?}");
}

#[test]
fn one_call_holds_releases_and_purges_both_queues() {
    let mut hdwrr = Hdwrr::default();
    let mut drops = Drops::new();
    hdwrr.gate(true);
    A.both().into_iter().for_each(|tenant| push(&mut hdwrr, tenant, Class::Bulk, 5_000));
    assert_eq!((slice_of(&mut hdwrr), hdwrr.tenant_backlog(A)), (None, 10_000));
    hdwrr.release(A);
    let both: Vec<_> = (0..2).map(|_| slice_of(&mut hdwrr).unwrap().tenant).collect();
    assert_eq!(both, A.both());
    hdwrr.hold(A);
    assert_eq!(slice_of(&mut hdwrr), None);
    hdwrr.purge(A, &mut drops);
    hdwrr.check();
    assert_eq!((hdwrr.backlog_bytes(), hdwrr.flow_count()), (0, 0));
}
