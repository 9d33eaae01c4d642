use proptest::prelude::*;

use super::*;
use crate::limits::MEMORY_STEP_BYTES;
use crate::quota::memory::{MemoryLimits, Pool};

mod gapless;

#[test]
fn a_reliable_lane_that_stays_full_is_stuck() {
    let mut lanes = SessionLanes::new(ClassConfig::new(1024));
    let frame = || QueuedFrame::new(Bytes::from_static(&[0; 512]));
    let start = Time::from_millis(7);
    while lanes.push(Class::Tele, frame(), start) == Pushed::Queued {}
    assert!(!lanes.is_stuck(start.plus_millis(SLOW_CONSUMER_MS_MAX)), "other classes drop, and that is all");
    while lanes.free_capacity(Class::Ctrl, 512, 0, start) >= 512 {
        assert_eq!(lanes.push(Class::Ctrl, frame().with_admitted(true), start), Pushed::Queued);
    }
    assert!(!lanes.is_stuck(start.plus_millis(SLOW_CONSUMER_MS_MAX - 1)));
    assert!(lanes.is_stuck(start.plus_millis(SLOW_CONSUMER_MS_MAX)));
    let late = start.plus_millis(SLOW_CONSUMER_MS_MAX);
    assert_eq!(lanes.free_capacity(Class::Ctrl, 512, 0, late), usize::MAX, "nobody waits for it");
    assert_eq!(lanes.push(Class::Ctrl, frame().with_admitted(true), late), Pushed::DroppedNewest);
    // A session whose client reads again is not stuck.
    lanes.fill(usize::MAX, late, &mut Vec::new(), &mut Drops::new());
    assert!(!lanes.is_stuck(start.plus_millis(2 * SLOW_CONSUMER_MS_MAX)));
}

#[test]
fn unread_messages_of_observers_are_dropped_without_a_time_limit() {
    let frame = || QueuedFrame::new(Bytes::from_static(&[0; 512]));
    let start = Time::from_millis(7);
    let late = start.plus_millis(SLOW_CONSUMER_MS_MAX);
    for class in [Class::Ctrl, Class::Bulk] {
        let mut lanes = SessionLanes::new(ClassConfig::new(1024));
        while lanes.push(class, frame(), start) == Pushed::Queued {}
        assert_eq!(lanes.push(class, frame(), late), Pushed::DroppedNewest, "to be counted");
        assert_eq!(lanes.last_drop_reason(), DropReason::LaneFull);
        assert!(!lanes.is_stuck(late.plus_millis(SLOW_CONSUMER_MS_MAX)), "{class}: nobody promised it anything");
        // Reliable messages for the same session wait, behind the frames that fill its lane.
        assert_eq!(lanes.free_capacity(class, 512, 0, late), 1024 - lanes.classes.lane(class).held());
        assert!(!lanes.is_stuck(late.plus_millis(SLOW_CONSUMER_MS_MAX - 1)));
        assert!(lanes.is_stuck(late.plus_millis(SLOW_CONSUMER_MS_MAX)), "{class}");
    }
}

#[test]
fn room_that_was_asked_for_is_kept_and_a_refusal_starts_the_clock() {
    let mut lanes = SessionLanes::new(ClassConfig::new(1024));
    let frame = || QueuedFrame::new(Bytes::from_static(&[0; 512])).with_admitted(true);
    let start = Time::from_millis(7);
    let all = usize::MAX;
    assert_eq!(lanes.free_capacity(Class::Bulk, 4096, 0, start), all, "an empty lane takes any one");
    assert_eq!(lanes.free_capacity(Class::Bulk, 512, 640, start), 1024 - 640, "not beside what is still to come");
    assert!((0..3).all(|_| lanes.push(Class::Bulk, frame(), start) == Pushed::Queued), "over the limit, as promised");
    assert_eq!(lanes.free_capacity(Class::Bulk, 512, 0, start), 0);
    assert!(lanes.is_stuck(start.plus_millis(SLOW_CONSUMER_MS_MAX)));
}

const KIB: usize = 1024;
const NOW: Time = Time::from_millis(7);

fn account(tenant_kib: usize) -> (Arc<Pool>, Arc<Account>) {
    let bounds = MemoryLimits { node_bytes: 1 << 30, tenant_bytes: tenant_kib * KIB };
    let pool = Arc::new(Pool::new(bounds));
    (Arc::clone(&pool), Arc::new(Account::new(pool)))
}

fn session(account: &Arc<Account>) -> SessionLanes {
    SessionLanes::default().charged_to(Some(Arc::clone(account)))
}

/// Returns a frame of one KiB with its bookkeeping, which begins with a number.
fn frame(number: u32) -> QueuedFrame {
    let mut bytes = vec![0; KIB - QUEUED_FRAME_OVERHEAD_BYTES];
    bytes[..4].copy_from_slice(&number.to_le_bytes());
    QueuedFrame::new(bytes.into())
}

/// Pushes `frames` frames in batches of eight. Returns the number of frames that were queued without any loss.
fn fill_up(lanes: &mut SessionLanes, class: Class, frames: u32) -> u32 {
    let mut queued = 0;
    for batch in (0..frames).step_by(8) {
        lanes.refresh_limits();
        for number in batch..(batch + 8).min(frames) {
            queued += u32::from(lanes.push(class, frame(number), NOW) == Pushed::Queued);
        }
        lanes.charge_memory();
    }
    queued
}

fn read_all(lanes: &mut SessionLanes) -> Vec<u32> {
    let mut parts = Vec::new();
    let mut drops = Drops::new();
    lanes.fill(usize::MAX, NOW, &mut parts, &mut drops);
    parts.iter().map(|part| u32::from_le_bytes(part[..4].try_into().unwrap())).collect()
}

#[test]
fn without_a_tenant_nothing_is_charged_or_limited() {
    let mut lanes = SessionLanes::default();
    assert_eq!(fill_up(&mut lanes, Class::Tele, 4096), 4096);
    assert_eq!(lanes.last_drop_reason(), DropReason::LaneFull);
}

#[test]
fn lanes_are_charged_until_their_messages_are_read_or_dropped() {
    let (pool, account) = account(4096);
    let mut lanes = session(&account);
    assert_eq!(fill_up(&mut lanes, Class::Tele, 100), 100);
    assert_eq!((account.used(), pool.used()), (96 * KIB, 96 * KIB), "whole steps of 16 KiB");
    lanes.push_control(Bytes::from(vec![0; 12 * KIB])).unwrap();
    assert_eq!(account.used(), 112 * KIB, "answers, too");
    read_all(&mut lanes);
    assert_eq!(account.used(), 0);
    fill_up(&mut lanes, Class::Live, 100);
    lanes.clear_classes(&mut Drops::new());
    assert_eq!(account.used(), 0);
    fill_up(&mut lanes, Class::Bulk, 100);
    drop(lanes);
    assert_eq!((account.used(), pool.used()), (0, 0));
}

#[test]
fn short_of_memory_each_class_has_its_rule_and_active_readers_lose_nothing() {
    let (_, account) = account(256);
    let mut live = session(&account);
    let mut tele = session(&account);
    let mut reader = session(&account);
    // Both are far below the limit of a lane, and together above the limit of the tenant.
    fill_up(&mut live, Class::Live, 1000);
    fill_up(&mut tele, Class::Tele, 1000);
    assert_eq!(account.used(), 384 * KIB, "the first took all of it, and the second its part");
    live.shed(NOW, &mut Drops::new());
    assert_eq!(account.used(), 256 * KIB);
    assert_eq!((live.last_drop_reason(), tele.last_drop_reason()), (DropReason::Memory, DropReason::Memory));
    for round in 0..100 {
        for class in [Class::Live, Class::Tele] {
            assert_eq!(fill_up(&mut reader, class, 8), 8, "round {round}");
        }
        assert_eq!(read_all(&mut reader).len(), 16);
    }
    let kept = read_all(&mut live);
    let refused = read_all(&mut tele);
    assert_eq!(kept.last(), Some(&999), "live keeps the newest");
    assert!(kept.len() < 300 && kept.windows(2).all(|two| two[0] + 1 == two[1]), "{kept:?}");
    assert!(refused.iter().copied().eq(0..u32::try_from(refused.len()).unwrap()), "tele keeps the oldest: {refused:?}");
    assert_eq!(fill_up(&mut live, Class::Live, 100), 100, "who reads again is not limited");
}

#[test]
fn short_of_memory_publishers_wait_and_only_silent_readers_are_stuck() {
    let (_, account) = account(64);
    let mut hog = session(&account);
    let mut reader = session(&account);
    while hog.free_capacity(Class::Ctrl, KIB, 0, NOW) >= KIB {
        assert_eq!(hog.push(Class::Ctrl, frame(0).with_admitted(true), NOW), Pushed::Queued);
        hog.charge_memory();
    }
    assert_eq!(account.used(), 80 * KIB, "a step more than it may have");
    assert!(hog.free_capacity(Class::Bulk, KIB, 0, NOW) < KIB, "there is no room in the other lane either");
    // A large message finds no room, but no frame is waiting to be read. So the client is not at fault.
    assert_eq!(reader.free_capacity(Class::Ctrl, 512 * KIB, 0, NOW), 64 * KIB);
    assert!(reader.free_capacity(Class::Ctrl, KIB, 0, NOW) >= KIB, "a small one does");
    let late = NOW.plus_millis(SLOW_CONSUMER_MS_MAX);
    assert!(hog.is_stuck(late) && !reader.is_stuck(late));
    assert_eq!(hog.push(Class::Ctrl, frame(1), NOW), Pushed::DroppedNewest, "an observer's copy is refused");
    assert_eq!(hog.push(Class::Ctrl, frame(1).with_admitted(true), NOW), Pushed::Queued, "what was promised is kept");
    assert_eq!(hog.push(Class::Live, frame(1).pinned(), NOW), Pushed::Queued, "and what others depend on");
    read_all(&mut hog);
    assert!(!hog.is_stuck(late));
    assert_eq!(reader.free_capacity(Class::Ctrl, 512 * KIB, 0, NOW), usize::MAX);
}

#[test]
fn silent_readers_lose_lossy_messages_and_have_five_seconds_for_the_rest() {
    let (pool, account) = account(1024);
    let mut lanes = session(&account);
    for class in [Class::Live, Class::Tele, Class::Ctrl] {
        assert_eq!(fill_up(&mut lanes, class, 300), 300);
    }
    let mut drops = Drops::new();
    lanes.shed(NOW, &mut drops);
    assert!(drops.is_empty(), "while its tenant may hold as much, nothing is given up");
    pool.set(MemoryLimits { node_bytes: 1 << 30, tenant_bytes: 512 * KIB });
    lanes.shed(NOW, &mut drops);
    let shed: Vec<_> = drops.drain().map(|drop| (drop.class, drop.reason, drop.frames)).collect();
    assert_eq!(shed, [(Class::Live, DropReason::Memory, 300), (Class::Tele, DropReason::Memory, 88)]);
    assert_eq!(account.used(), 512 * KIB);
    assert!(!lanes.is_stuck(NOW.plus_millis(SLOW_CONSUMER_MS_MAX)), "that was enough");
    pool.set(MemoryLimits { node_bytes: 1 << 30, tenant_bytes: 128 * KIB });
    lanes.shed(NOW, &mut drops);
    assert_eq!(drops.frames(), 212);
    assert_eq!(account.used(), 288 * KIB, "what was acknowledged is never shed");
    assert!(lanes.is_stuck(NOW.plus_millis(SLOW_CONSUMER_MS_MAX)));
    lanes.fill(KIB, NOW, &mut Vec::new(), &mut Drops::new());
    assert!(!lanes.is_stuck(NOW.plus_millis(SLOW_CONSUMER_MS_MAX)), "it reads after all");
}

#[test]
fn lossy_classes_make_room_for_acknowledged_ones() {
    let (_, account) = account(64);
    let mut lanes = session(&account);
    fill_up(&mut lanes, Class::Tele, 200);
    assert_eq!(account.used(), 80 * KIB, "full");
    for _ in 0..64 {
        assert!(lanes.free_capacity(Class::Ctrl, KIB, 0, NOW) >= KIB);
        assert_eq!(lanes.push(Class::Ctrl, frame(0).with_admitted(true), NOW), Pushed::Queued);
    }
    assert!(lanes.free_capacity(Class::Ctrl, KIB, 0, NOW) < KIB);
    let mut drops = Drops::new();
    lanes.shed(NOW, &mut drops);
    assert_eq!((drops.frames(), account.used()), (80, 64 * KIB));
    assert!(lanes.is_stuck(NOW.plus_millis(SLOW_CONSUMER_MS_MAX)), "and whoever reads nothing of that is cut");
}

#[test]
fn answers_that_are_not_read_count_and_end_a_session_sooner_where_memory_is_short() {
    let (_, account) = account(64);
    let mut lanes = session(&account);
    let answer = || Bytes::from(vec![0; KIB - QUEUED_FRAME_OVERHEAD_BYTES]);
    for _ in 0..256 {
        assert_eq!(lanes.push_control(answer()), Ok(()));
    }
    assert_eq!(account.used(), 256 * KIB);
    assert_eq!(lanes.push_control(answer()), Err(ControlOverflow));
    // Answers behind messages count against the same limit.
    let mut lanes = session(&account);
    fill_up(&mut lanes, Class::Tele, 512);
    lanes.refresh_limits();
    let pinned = (0..1024).filter(|number| lanes.push(Class::Live, frame(*number).pinned(), NOW) == Pushed::Queued);
    assert!((176..=256).contains(&pinned.count()), "up to 256 KiB in all");
    let (_, plenty) = self::account(1 << 20);
    let mut lanes = session(&plenty);
    assert!((0..4096).all(|_| lanes.push_control(answer()).is_ok()));
    assert_eq!(lanes.push_control(answer()), Err(ControlOverflow));
}

#[test]
fn answers_above_a_sessions_part_that_are_not_read_end_it_after_five_seconds() {
    let (_, account) = account(64);
    let mut lanes = session(&account);
    let late = NOW.plus_millis(SLOW_CONSUMER_MS_MAX);
    for _ in 0..128 {
        lanes.push_control(Bytes::from(vec![0; KIB])).unwrap();
    }
    lanes.shed(NOW, &mut Drops::new());
    assert!(!lanes.is_stuck(NOW) && lanes.is_stuck(late));
    lanes.fill(KIB, NOW, &mut Vec::new(), &mut Drops::new());
    assert!(!lanes.is_stuck(late), "it reads");
}

#[test]
fn tiny_frames_are_taken_in_parts_that_are_few_enough() {
    let mut lanes = SessionLanes::default();
    let mut out = Vec::new();
    for _ in 0..3_000 {
        lanes.push_control(Bytes::from_static(b"PONG")).unwrap();
    }
    let taken: Vec<_> = (0..4)
        .map(|_| {
            out.clear();
            lanes.fill_parts(64 * 1024, 1_024, NOW, &mut out, &mut Drops::new())
        })
        .collect();
    assert_eq!(taken, [4 * 1_024, 4 * 1_024, 4 * 952, 0]);
}

#[test]
fn answers_follow_earlier_messages_and_displaced_messages_are_reported() {
    let mut lanes = SessionLanes::new(ClassConfig::new(8 * KIB));
    fill_up(&mut lanes, Class::Live, 8);
    let answer = |number: u32| Bytes::copy_from_slice(&number.to_le_bytes());
    lanes.push_response(Class::Live, answer(100), NOW).unwrap();
    let mut parts = Vec::new();
    let mut drops = Drops::new();
    lanes.fill(usize::MAX, NOW, &mut parts, &mut drops);
    let numbers: Vec<_> = parts.iter().map(|part| u32::from_le_bytes(part[..4].try_into().unwrap())).collect();
    assert_eq!((numbers, drops.frames()), (vec![1, 2, 3, 4, 5, 6, 7, 100], 1));
    // A lane accepts answers only up to its limit. The next one goes ahead.
    for _ in 0..8 * KIB / (KIB + QUEUED_FRAME_OVERHEAD_BYTES) {
        lanes.push_response(Class::Live, Bytes::from(vec![1; KIB]), NOW).unwrap();
    }
    lanes.push_response(Class::Live, Bytes::from(vec![9; 1024]), NOW).unwrap();
    assert_eq!(read_all(&mut lanes).first(), Some(&0x0909_0909));
}

#[test]
fn a_frame_that_was_begun_can_be_finished_where_memory_is_short() {
    let (_, account) = account(64);
    let mut lanes = session(&account);
    let begun = QueuedFrame::new(Bytes::from(vec![7; 300 * KIB])).with_admitted(true);
    assert_eq!(lanes.push(Class::Ctrl, begun, NOW), Pushed::Queued);
    lanes.charge_memory();
    lanes.refresh_limits();
    lanes.fill(KIB, NOW, &mut Vec::new(), &mut Drops::new());
    assert!(lanes.unfinished_bytes() > lanes.capacity_bytes());
    lanes.fill(lanes.unfinished_bytes(), NOW, &mut Vec::new(), &mut Drops::new());
    assert_eq!(lanes.unfinished_bytes(), 0);
}

#[test]
fn short_answers_share_frames_and_keep_their_place_among_messages() {
    let mut lanes = SessionLanes::default();
    let mut expected = Vec::new();
    for number in 0..3_000_u32 {
        if number % 1_000 == 500 {
            let _ = lanes.push(Class::Live, QueuedFrame::new(Bytes::copy_from_slice(&number.to_le_bytes())), NOW);
        } else {
            lanes.push_response(Class::Live, Bytes::copy_from_slice(&number.to_le_bytes()), NOW).unwrap();
        }
        expected.extend(number.to_le_bytes());
    }
    assert!(lanes.held() < 12_000 + 20 * QUEUED_FRAME_OVERHEAD_BYTES, "{} bytes", lanes.held());
    let mut parts = Vec::new();
    let mut drops = Drops::new();
    lanes.fill(usize::MAX, NOW, &mut parts, &mut drops);
    assert!(parts.concat() == expected);
    assert_eq!(lanes.held(), 0);
}

#[test]
fn a_client_that_does_not_read_its_answers_is_not_read_where_memory_is_short() {
    let (_, account) = account(64);
    let mut lanes = session(&account);
    for number in 0..100 {
        lanes.push_response(Class::ALL[number % 4], Bytes::from(vec![0; KIB]), NOW).unwrap();
    }
    let late = NOW.plus_millis(SLOW_CONSUMER_MS_MAX);
    assert!(
        lanes.has_response_backlog(NOW)
            && lanes.has_response_backlog(late)
            && !lanes.is_stuck(NOW)
            && lanes.is_stuck(late)
    );
    lanes.fill(KIB, late, &mut Vec::new(), &mut Drops::new());
    assert!(lanes.has_response_backlog(late) && !lanes.is_stuck(late), "it reads");
    while lanes.fill(KIB, late, &mut Vec::new(), &mut Drops::new()) > 0 {}
    assert!(!lanes.has_response_backlog(late));
    let mut lanes = SessionLanes::default();
    lanes.push_control(Bytes::from(vec![0; 1024 * KIB])).unwrap();
    assert!(!lanes.has_response_backlog(NOW), "there is room for more");
    lanes.push_control(Bytes::from(vec![0; 1024 * KIB])).unwrap();
    assert!(lanes.has_response_backlog(NOW));
}

proptest! {
    /// For any pushes in any class, use exceeds the pool by at most a batch and a step for every session, and all
    /// memory is given back.
    #[test]
    fn the_pool_is_always_bounded(
        steps in prop::collection::vec((0..24usize, 0..4usize, 1..64u32, 0..20u8), 1..400),
    ) {
        let bounds = MemoryLimits { node_bytes: 2048 * KIB, tenant_bytes: 1024 * KIB };
        let pool = Arc::new(Pool::new(bounds));
        let accounts: Vec<_> = (0..4).map(|_| Arc::new(Account::new(Arc::clone(&pool)))).collect();
        let mut sessions: Vec<_> = (0..24).map(|number: usize| session(&accounts[number % 4])).collect();
        let most = bounds.node_bytes + 64 * KIB + sessions.len() * MEMORY_STEP_BYTES;
        for (to, class, frames, what) in steps {
            let lanes = &mut sessions[to];
            match what {
                0 => drop(read_all(lanes)),
                1 => lanes.shed(NOW, &mut Drops::new()),
                _ => {
                    lanes.refresh_limits();
                    for number in 0..frames {
                        let _ = lanes.push(Class::ALL[class], frame(number), NOW);
                    }
                    lanes.charge_memory();
                }
            }
            prop_assert!(pool.used() <= most, "{} of {most}", pool.used());
            prop_assert_eq!(pool.used(), accounts.iter().map(|account| account.used()).sum::<usize>());
        }
        drop(sessions);
        prop_assert_eq!(pool.used(), 0);
    }
}

#[test]
fn answers_that_were_read_leave_no_memory_behind() {
    let mut lanes = SessionLanes::new(ClassConfig::new(1024));
    for _ in 0..10_000 {
        lanes.push_control(Bytes::from_static(b"PONG")).unwrap();
    }
    lanes.fill(usize::MAX, Time(0), &mut Vec::new(), &mut Drops::new());
    assert!(lanes.control.capacity() <= 128, "{}", lanes.control.capacity());
}
