//! Tests that only the ratio of the weights matters, for weights of any size.

use proptest::prelude::*;

use super::*;
use crate::access::bundle::EdgeTerms;
use crate::limits::{PACKET_BYTES_DEFAULT, TENANT_WEIGHT_MAX};

fn weight() -> impl Strategy<Value = u32> {
    prop_oneof![1u32..=4, 1u32..=100, 1..=TENANT_WEIGHT_MAX]
}

/// Returns a scheduler whose tenants have these weights, and slices of one packet.
fn with_weights(weights: &[u32]) -> Hdwrr {
    let mut hdwrr = Hdwrr::default();
    hdwrr.set_rate(1);
    for (key, weight) in (0..).map(TenantKey).zip(weights) {
        hdwrr.set_weight(key, *weight);
    }
    hdwrr
}

/// Takes slices while the first `tenants` are backlogged, and returns the tenant of each slice.
fn order(hdwrr: &mut Hdwrr, tenants: u32, slices: usize) -> Vec<u32> {
    let mut next = || {
        for key in (0..tenants).map(TenantKey) {
            if hdwrr.tenant_backlog(key) < 20_000 {
                push(hdwrr, key, Class::Bulk, 60_000);
            }
        }
        slice_of(hdwrr).unwrap().tenant.0
    };
    (0..slices).map(|_| next()).collect()
}

fn longest_run(order: &[u32]) -> usize {
    order.chunk_by(PartialEq::eq).map(<[u32]>::len).max().unwrap()
}

proptest! {
    /// Over every interval, the bytes per weight of two backlogged tenants differ by at most two slices of each. The
    /// other tenants come and go.
    #[test]
    fn backlogged_tenants_are_never_far_apart(weights in prop::collection::vec(weight(), 2..=6), rate in 1u64..40_000_000, seed: u64) {
        let mut random = Random(seed);
        let mut hdwrr = with_weights(&weights);
        let slice_bytes = hdwrr.set_rate(rate).clamp(PACKET_BYTES_DEFAULT, 16_384);
        let [first, second] = [weights[0], weights[1]].map(i128::from);
        // The lead of the first tenant in bytes per weight, times both weights.
        let (mut lead, mut least, mut greatest) = (0, 0, 0);
        for _ in 0..3_000 {
            for key in (0..).map(TenantKey).take(weights.len()) {
                let is_due = if key.0 < 2 { hdwrr.tenant_backlog(key) < 20_000 } else { random.next().is_multiple_of(9) };
                if is_due && hdwrr.tenant_backlog(key) < 100_000 {
                    push(&mut hdwrr, key, Class::Bulk, if key.0 < 2 { 60_000 } else { random.frame_bytes() });
                }
            }
            let slice = slice_of(&mut hdwrr).unwrap();
            lead += slice.bytes as i128 * [second, -first].get(slice.tenant.0 as usize).unwrap_or(&0);
            (least, greatest) = (lead.min(least), lead.max(greatest));
        }
        prop_assert!(greatest - least <= 2 * slice_bytes as i128 * (first + second));
    }
}

#[test]
fn a_factor_changes_neither_the_shares_nor_the_length_of_a_turn() {
    for factor in [1, 25, 1_000, 333_333] {
        let order = order(&mut with_weights(&[3 * factor, factor]), 2, 4_000);
        assert!(order.iter().filter(|tenant| **tenant == 1).count().abs_diff(1_000) <= 1, "{factor}");
        assert!(longest_run(&order) <= 4, "{factor}");
    }
}

#[test]
fn a_factor_changes_nothing_for_classes() {
    for class_weights in [[3, 1, 1, 1], [75, 25, 25, 25]] {
        let mut hdwrr = with_weights(&[]);
        hdwrr.set_terms(A, EdgeTerms { class_weights, ..EdgeTerms::DEFAULT }, ZERO);
        for _ in 0..10 {
            push(&mut hdwrr, A, Class::Live, 60_000);
            push(&mut hdwrr, A, Class::Bulk, 60_000);
        }
        let order: Vec<_> = (0..400).map(|_| slice_of(&mut hdwrr).unwrap().class.code().into()).collect();
        assert!(order.iter().filter(|class| **class == 3).count().abs_diff(100) <= 1, "{class_weights:?}");
        assert!(longest_run(&order) <= 4, "{class_weights:?}");
    }
}

#[test]
fn a_light_tenant_that_sends_one_packet_at_a_time_gets_only_its_share() {
    let mut hdwrr = with_weights(&[100, 1]);
    let light = TenantKey(1);
    let mut slices = 0;
    for turn in 0..10_100 {
        // The pause lets the tenant's queue stay empty for several rounds.
        if hdwrr.tenant_backlog(light) == 0 && turn % 4 == 0 {
            push(&mut hdwrr, light, Class::Live, PACKET_BYTES_DEFAULT);
        }
        slices += order(&mut hdwrr, 1, 1)[0];
    }
    assert!((95..=101).contains(&slices), "{slices}");
}

#[test]
fn a_debt_does_not_outlast_a_change_of_the_scale() {
    let mut hdwrr = with_weights(&[3, 1]);
    order(&mut hdwrr, 2, 2);
    hdwrr.set_weight(TenantKey(0), 750_000);
    hdwrr.set_weight(TenantKey(1), 250_000);
    assert!(longest_run(&order(&mut hdwrr, 2, 100)) <= 4);
}

#[test]
fn tiny_frames_pay_for_their_packet_headers_on_a_shaped_edge() {
    let mut hdwrr = with_weights(&[1, 1]);
    hdwrr.set_shaper(Some(crate::quota::rate::TokenBucket::new(1 << 40, 1 << 40, ZERO)));
    let mut wire_bytes = [0usize; 2];
    for _ in 0..10_000 {
        for (tenant, bytes) in [(TenantKey(0), 60_000), (TenantKey(1), 40)] {
            if hdwrr.tenant_backlog(tenant) < bytes {
                push(&mut hdwrr, tenant, Class::Ctrl, bytes);
            }
        }
        let slice = slice_of(&mut hdwrr).unwrap();
        wire_bytes[slice.tenant.0 as usize] += slice.bytes + hdwrr.header_bytes(slice.bytes);
    }
    assert!(wire_bytes[1] <= wire_bytes[0] + 2_400, "{wire_bytes:?}");
}
