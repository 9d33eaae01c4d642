//! Messages with many subscribers on the target broker.

use std::collections::BTreeMap;

use super::*;

const MANY: usize = 20_000;

/// Returns the number of copies of each payload, and the payloads in the order of their first copy.
fn copies(got: &[Got]) -> (BTreeMap<Vec<u8>, usize>, Vec<Vec<u8>>) {
    let mut copies = BTreeMap::new();
    let mut order = Vec::new();
    for got in got {
        if let Got::Message { payload, sids, .. } = got {
            let count = copies.entry(payload.clone()).or_default();
            if *count == 0 {
                order.push(payload.clone());
            }
            *count += sids.len();
        }
    }
    (copies, order)
}

// tier: complete
#[test]
fn a_message_for_many_subscriptions_reaches_each_once_in_several_turns_and_in_order() {
    for class in [Class::Ctrl, Class::Bulk] {
        // One reader delivers everything. The other one ends after each turn, and the periodic task continues.
        for flushes_max in [usize::MAX, 1] {
            let mut line = Line::new();
            let mut alice = line.publisher("alice");
            let mut far = line.client(B, "far");
            line.nodes[B].subscribe_many(&far, (0..MANY).map(|_| "x.*".to_owned()));
            line.carry();
            line.nodes[B].flushes_max = flushes_max;
            for number in 1..=3u64 {
                let payload = number.to_string();
                alice.send(&mut line.nodes[A], &publish(Some(class), Some(number), "x.y", "", payload.as_bytes()));
            }
            line.carry();
            let mut ticks = 0;
            let mut got = far.read();
            while copies(&got).0.get(&b"3"[..]) != Some(&MANY) {
                if flushes_max == 1 {
                    assert!(acks(&alice.read()).len() < 3, "tick {ticks}: acknowledged before it is delivered");
                }
                line.pass(RELIABLE_TICK_MS);
                got.extend(far.read());
                ticks += 1;
                assert!(ticks < 1_000);
            }
            let (copies, order) = copies(&got);
            assert!(copies.values().all(|count| *count == MANY), "{copies:?}");
            assert_eq!(order, [b"1", b"2", b"3"]);
            assert!(if flushes_max == 1 { ticks > 5 } else { ticks == 0 }, "{ticks} ticks");
            line.pass(RELIABLE_TIMEOUT_MS_FIRST);
            line.pass(RELIABLE_TIMEOUT_MS_FIRST);
            assert!(line.is_idle());
            let flows = line.nodes[B].shared.reliable.flows(line.nodes[B].tenant("tenantA").key());
            assert!(flows.of(class).deliveries.lock().is_empty(), "its memory is free again");
        }
    }
}

// tier: complete
#[test]
fn without_memory_no_subscribers_are_kept_while_a_lane_is_full() {
    let mut line = Line::new();
    let mut alice = line.publisher("alice");
    let mut slow = line.client(B, "slow");
    let far = line.client(B, "far");
    line.say(B, &mut slow, subscribe(1, ">"));
    line.nodes[B].subscribe_many(&far, (0..MANY).map(|_| "x.*".to_owned()));
    line.carry();
    let big = vec![b'm'; 60 * 1024];
    let mut bob = line.client(B, "bob");
    let mut number = 0;
    while !bob.effects.waits {
        number += 1;
        bob.send(&mut line.nodes[B], &publish(Some(Class::Ctrl), Some(number), "fill", "", &big));
    }
    let mut carol = line.client(B, "carol");
    let tenant = line.nodes[B].tenant("tenantA");
    while tenant.memory().reserve(100) {}
    let reserved = tenant.memory().reserved();
    line.publish(&mut alice, Class::Ctrl, 1, &big);
    line.carry();
    let flows = line.nodes[B].shared.reliable.flows(tenant.key());
    for _ in 0..10 {
        line.pass(RELIABLE_TICK_MS);
        let deliveries = flows.ctrl.deliveries.lock();
        assert!(deliveries.len() == 1 && deliveries.values().all(|one| one.matches.entries.last().is_none()));
    }
    let handle = Arc::clone(far.session.handle().unwrap());
    let unlisted = Arc::strong_count(&handle);
    carol.send(&mut line.nodes[B], &publish(Some(Class::Ctrl), Some(1), "x.y", "", &big));
    assert!(carol.effects.waits && Arc::strong_count(&handle) == unlisted, "nor while a publisher here waits for it");
    assert_eq!(tenant.memory().reserved(), reserved);
    assert!(!slow.read().is_empty());
    line.pass(RELIABLE_TIMEOUT_MS_FIRST);
    assert_eq!(messages(&slow.read()).len(), 1, "delivered when there is room");
}

#[test]
fn the_copies_for_a_lost_broker_are_given_up_in_several_turns() {
    const MESSAGES: u64 = 800;
    let (mut line, mut alice, _far) = Line::subscribed();
    line.cut = true;
    (0..MESSAGES).for_each(|_| _ = alice.send(&mut line.nodes[A], &publish(Some(Class::Bulk), None, "x.y", "", b"")));
    let edge = line.nodes[A].key(0);
    line.nodes[A].driver.apply(Command::EdgeDown { edge });
    line.nodes[A].driver.commit(line.now);
    line.pass(RELIABLE_TICK_MS);

    let later = line.now.plus_millis(RELIABLE_GIVE_UP_MS);
    let lost = || line.drops(A, Class::Bulk, DropReason::TargetGone);
    assert!(tick(&line.nodes[A].shared, later, &mut Batch::default()) && (1..MESSAGES).contains(&lost()), "{}", lost());
    while tick(&line.nodes[A].shared, later, &mut Batch::default()) {}
    assert_eq!(lost(), MESSAGES);
}
