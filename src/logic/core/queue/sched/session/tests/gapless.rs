//! Tests of the gapless `live` lane.

use super::*;
use crate::limits::{LIVE_AGE_MS_MAX, LIVE_BURST_FACTOR};

const LATE: Time = NOW.plus_millis(100 * LIVE_AGE_MS_MAX);

/// Returns gapless lanes whose `live` lane holds 64 frames of [`frame`].
fn small() -> SessionLanes {
    SessionLanes::new(ClassConfig::new(64 * KIB / LIVE_BURST_FACTOR)).for_tenant(TenantKey(0)).gapless()
}

fn large(payload: &Bytes) -> QueuedFrame {
    QueuedFrame { tail: Some(payload.clone()), ..frame(0) }
}

/// Pushes a batch of one frame.
fn deliver(lanes: &mut SessionLanes, frame: QueuedFrame) -> Pushed {
    lanes.refresh_limits();
    let pushed = lanes.push(Class::Live, frame, NOW);
    lanes.charge_memory();
    pushed
}

#[test]
fn messages_expire_only_by_their_own_time_to_live_unless_the_lane_is_lossy() {
    for (mut lanes, kept) in [(small(), 2), (SessionLanes::default(), 0)] {
        for frame in [frame(0), frame(1).with_ttl_ms(Some(5)), frame(2)] {
            assert_eq!(lanes.push(Class::Live, frame, NOW), Pushed::Queued);
        }
        let (mut parts, mut drops) = (Vec::new(), Drops::new());
        lanes.fill(usize::MAX, LATE, &mut parts, &mut drops);
        assert_eq!((parts.len() as u64, drops.frames(), lanes.is_cut()), (kept, 3 - kept, false));
    }
}

#[test]
fn a_full_lane_is_cut_and_nothing_follows_the_gap() {
    let mut lanes = small();
    assert_eq!(fill_up(&mut lanes, Class::Live, 63), 63);
    lanes.push_response(Class::Live, Bytes::from_static(b"PONG"), NOW).unwrap();
    let (mut parts, mut drops) = (Vec::new(), Drops::new());
    lanes.fill(10, NOW, &mut parts, &mut drops);
    assert!(!lanes.is_cut());

    assert_eq!(fill_up(&mut lanes, Class::Live, 3), 0);
    lanes.push_response(Class::Live, Bytes::from_static(b"PONG"), NOW).unwrap();
    assert!(lanes.is_cut() && !lanes.slows_publishers(NOW));
    lanes.fill(usize::MAX, NOW, &mut parts, &mut drops);
    assert_eq!(parts.concat(), frame(0).bytes, "only the message that had begun is finished");
    assert_eq!((drops.frames(), lanes.last_drop_reason()), (62, DropReason::LaneFull));
    assert_eq!(fill_up(&mut lanes, Class::Live, 1), 0);
}

#[test]
fn expired_messages_and_those_of_observed_tenants_never_cut_the_lane() {
    let mut lanes = small();
    for number in 0..1_000 {
        let now = NOW.plus_millis(number.into());
        assert_eq!(lanes.push(Class::Live, frame(number).with_ttl_ms(Some(20)), now), Pushed::Queued);
    }

    let (_, account) = account(256);
    let mut lanes = session(&account).for_tenant(TenantKey(0)).gapless();
    for number in 0..1_000 {
        lanes.refresh_limits();
        let _ = lanes.push_for_tenant(TenantKey(1), Class::Live, frame(number), NOW);
        lanes.charge_memory();
    }
    assert_eq!(fill_up(&mut lanes, Class::Live, 200), 200);
    assert!(!lanes.is_cut() && !account.is_overdraft_low());
}

#[test]
fn a_broadcast_to_ten_thousand_sessions_cuts_none_and_stays_within_the_memory() {
    const TENANT_KIB: usize = 512 * KIB;
    let (pool, account) = account(TENANT_KIB);
    let mut sessions: Vec<_> = (0..10_000).map(|_| session(&account).gapless()).collect();
    for number in 0..3 {
        let payload = Bytes::from(vec![number; KIB * KIB]);
        let message = large(&payload);
        assert!(sessions.iter_mut().all(|lanes| deliver(lanes, message.clone()) == Pushed::Queued));
    }
    assert!(pool.used() <= (TENANT_KIB + 2 * KIB) * KIB, "{}", pool.used());
    assert!(sessions.iter().all(|lanes| lanes.slows_publishers(NOW.plus_millis(1_000))));
    assert!(!sessions.iter().any(|lanes| lanes.slows_publishers(NOW.plus_millis(SLOW_CONSUMER_MS_MAX))));

    for lanes in &mut sessions {
        let mut parts = Vec::new();
        lanes.fill(usize::MAX, NOW, &mut parts, &mut Drops::new());
        assert!(parts.iter().skip(1).step_by(2).map(|payload| payload[0]).eq(0..3));
    }
    assert_eq!(pool.taken(), 0);
}

#[test]
fn stalled_sessions_with_a_large_message_each_exceed_their_tenants_memory_only_by_the_overdraft() {
    let (_, account) = account(16 * KIB);
    let mut sessions: Vec<_> = (0..200).map(|_| session(&account).gapless()).collect();
    for lanes in &mut sessions {
        let _ = deliver(lanes, large(&Bytes::from(vec![0; KIB * KIB])));
    }
    assert_eq!(
        sessions.iter().filter(|lanes| !lanes.is_cut()).count(),
        16 + 1 + 1,
        "the last to be charged, and one on credit"
    );
    assert_eq!(sessions[199].last_drop_reason(), DropReason::Memory);
}
