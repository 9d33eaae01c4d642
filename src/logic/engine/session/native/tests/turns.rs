//! Publishes that need more than one turn.

use std::collections::BTreeMap;

use glocal_core::limits::{TURN_WORK, UNCHARGED_LISTS_MAX};
use glocal_core::quota::work::Work;

use super::*;
use crate::limits::{DELIVERY_SUBS_MAX, WORK_SESSION_COPY};

/// Processes bytes turn by turn and returns the number of turns. `between` may change the mesh after each turn.
fn turns(node: &mut Node, client: &mut Client, mut bytes: &[u8], mut between: impl FnMut(&mut Node, usize)) -> usize {
    for turn in 1..100_000 {
        let used = client.session.on_bytes(bytes, NOW, &mut client.effects).unwrap();
        bytes = &bytes[used..];
        let units = client.effects.batch.work.units();
        let most = TURN_WORK + u32::try_from(DELIVERY_SUBS_MAX).unwrap() * WORK_SESSION_COPY;
        assert!(units <= most, "{units} units in turn {turn}");
        client.effects.flush(&node.shared, NOW);
        if !client.effects.more {
            assert!(bytes.is_empty());
            return turn;
        }
        between(node, turn);
    }
    panic!("it does not come to an end");
}

/// Returns the subscriptions that received each payload, with the number of deliveries.
fn given(got: &[Got]) -> BTreeMap<Vec<u8>, BTreeMap<u32, usize>> {
    let mut given: BTreeMap<_, BTreeMap<u32, usize>> = BTreeMap::new();
    for got in got {
        if let Got::Message { payload, sids, .. } = got {
            let of = given.entry(payload.clone()).or_default();
            sids.iter().for_each(|sid| *of.entry(*sid).or_default() += 1);
        }
    }
    given
}

#[test]
fn a_message_for_many_subscriptions_reaches_each_once_in_several_turns() {
    const MANY: u32 = 20_000;
    let (mut node, [mut a, mut b, mut c]) = clients(["alice", "bob", "carol"]);
    node.subscribe_many(&b, (0..MANY).map(|_| "x".to_owned()));
    a.publish(&mut node, "other", b"");
    let bytes = [publish(None, None, "x", "", b"1"), publish(None, None, "x", "", b"2")].concat();
    let taken = turns(&mut node, &mut a, &bytes, |node, turn| {
        // A client keeps changing its subscriptions, so that the table never stays the same for long.
        c.say(node, subscribe(u32::try_from(turn).unwrap(), "x"));
    });
    assert!((10..100).contains(&taken), "{taken} turns");
    let given = given(&b.read());
    assert_eq!(given.len(), 2);
    for (payload, sids) in given {
        assert!(sids.len() == MANY as usize && sids.values().all(|times| *times == 1), "{payload:?}: {}", sids.len());
    }
}

#[test]
fn a_search_among_many_wildcards_takes_several_turns() {
    const TOKENS: u32 = 14;
    let (mut node, [mut a, mut b]) = clients(["alice", "bob"]);
    let filter = |bits: u32| (0..TOKENS).map(|at| if bits >> at & 1 == 0 { "a." } else { "*." }).collect::<String>();
    node.subscribe_many(&b, (0..1 << TOKENS).map(|bits| filter(bits) + "z"));
    a.publish(&mut node, "other", b"");
    let start = "a.".repeat(TOKENS as usize);
    let names: Vec<String> = (0..5).map(|n| format!("{start}{n}")).chain([format!("{start}z")]).collect();
    let bytes: Vec<u8> = names.iter().flat_map(|name| publish(None, None, name, "", b"p")).collect();
    let taken = turns(&mut node, &mut a, &bytes, |_, _| ());
    assert!(taken > names.len(), "{taken} turns");
    let given = given(&b.read());
    assert!(given.len() == 1 && given[&b"p"[..]].len() == 1 << TOKENS, "only the last one is wanted");
}

#[test]
fn a_message_for_many_queue_groups_reaches_a_member_of_each_once_in_several_turns() {
    const GROUPS: u32 = 3_000;
    let (mut node, [mut a, mut b]) = clients(["alice", "bob"]);
    for group in 0..GROUPS {
        b.say(&mut node, in_group(group, "x", &format!("g{group}")));
    }
    a.publish(&mut node, "other", b"");
    let taken = turns(&mut node, &mut a, &publish(None, None, "x", "", b"1"), |_, _| ());
    assert!((4..20).contains(&taken), "{taken} turns");
    let given = given(&b.read());
    let sids = &given[&b"1"[..]];
    assert!(sids.len() == GROUPS as usize && sids.values().all(|times| *times == 1), "{} groups", sids.len());
}

#[test]
fn names_that_are_new_are_more_work_than_known_ones() {
    let (mut node, [mut a]) = clients(["alice"]);
    a.publish(&mut node, "other", b"");
    let mut taken = |name: fn(u32) -> String| {
        let bytes: Vec<u8> = (0..1_000).flat_map(|n| publish(None, None, &name(n), "", b"")).collect();
        turns(&mut node, &mut a, &bytes, |_, _| ())
    };
    let known = taken(|_| "known".to_owned());
    let new = taken(|n| format!("new.{n}"));
    assert!(known <= 2 && new >= 5, "{known} and {new} turns");
}

#[test]
fn every_subscription_that_a_prepared_copy_names_is_counted() {
    let (mut node, [mut a, b]) = clients(["alice", "bob"]);
    node.subscribe_many(&b, (0..4_000).map(|_| "x".to_owned()));
    a.publish(&mut node, "x", b"");
    let bytes: Vec<u8> = (0..50).flat_map(|_| publish(None, None, "x", "", b"")).collect();
    let taken = turns(&mut node, &mut a, &bytes, |_, _| ());
    assert!(taken > 10, "{taken} turns");
}

// tier: complete
#[test]
fn without_memory_one_list_of_subscribers_exists_at_a_time_and_all_sessions_have_their_turn() {
    const MANY: u32 = 10_000;
    const PUBLISHERS: usize = 20;
    let (mut node, [mut reader]) = clients(["reader"]);
    node.subscribe_many(&reader, (0..MANY).map(|_| "x".to_owned()));
    let mut publishers: Vec<_> = (0..PUBLISHERS).map(|n| node.client("tenantA", &format!("p{n}"))).collect();
    publishers.iter_mut().for_each(|publisher| drop(publisher.publish(&mut node, "other", b"")));
    let tenant = node.tenant("tenantA");
    while tenant.memory().reserve(100) {}
    let reserved = tenant.memory().reserved();
    let handle = Arc::clone(reader.session.handle().unwrap());
    let unlisted = Arc::strong_count(&handle);
    let input = |n: usize| (0..2).flat_map(|at| publish(None, None, "x", "", format!("{n} {at}").as_bytes())).collect();
    let mut left: Vec<Vec<u8>> = (0..PUBLISHERS).map(input).collect();
    let mut got = Vec::new();
    let mut most = 0;
    let mut rounds = 0;
    while left.iter().any(|left| !left.is_empty()) {
        for (publisher, left) in publishers.iter_mut().zip(&mut left) {
            let is_awake = !publisher.effects.waits || publisher.session.handle().unwrap().take_retry();
            if is_awake && (publisher.effects.more || !left.is_empty()) {
                let used = publisher.session.on_bytes(left, NOW, &mut publisher.effects).unwrap();
                left.drain(..used);
                publisher.effects.flush(&node.shared, NOW);
                most = most.max(Arc::strong_count(&handle) - unlisted);
            }
        }
        got.extend(reader.read());
        rounds += 1;
        assert!(rounds < 10_000, "it does not come to an end: {left:?}");
    }
    assert_eq!(most, UNCHARGED_LISTS_MAX, "lists at once");
    let given = given(&got);
    assert_eq!(given.len(), 2 * PUBLISHERS);
    assert!(given.values().all(|sids| sids.len() == MANY as usize && sids.values().all(|times| *times == 1)));
    publishers.iter_mut().for_each(|publisher| while publisher.session.forget(&mut Work::default()) {});
    assert!(tenant.memory().reserved() == reserved && Arc::strong_count(&handle) == unlisted, "nothing stays");
}
