//! Tests of interest: counting, streams over a channel that loses, repeats and reorders messages, and presence.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proptest::prelude::*;

use super::presence::{Freshness, Presence, Subject, View};
use super::pulled::RemoteInterest;
use super::stream::{Pull, Start, Streams, Update};
use super::*;
use crate::fixtures::filter;
use crate::keys::TenantKey;
use crate::limits::{
    INTEREST_LEASE_MS, INTEREST_LOG_MAX, INTEREST_RENEW_MS, INTEREST_RETRY_MS, INTEREST_UPDATES_AT_ONCE,
};
use crate::mesh::routes::BrokerIndex;
use crate::quota::memory::{MemoryLimits, Pool};
use crate::time::Time;

mod slow;

const PULLER: BrokerIndex = BrokerIndex(1);
const FILTERS_MAX: usize = 10_000;

/// Returns an entry. It has a queue group if its filter begins with `f1`.
fn interest(text: &str) -> Interest {
    Interest {
        filter: filter(text),
        classes: ClassSet::ALL,
        queue: text.starts_with("f1").then(|| QueueGroup::parse("crew").unwrap()),
        observer: false,
    }
}

fn added(filter: &str) -> Change {
    Change { add: true, interest: interest(filter), members: Members::ONE }
}

#[test]
fn group_member_counts_are_sent_in_steps() {
    let mut local = LocalInterest::default();
    let presence = |change: Option<Change>| change.map(|change| (change.add, change.members.count()));
    let added: Vec<_> = (0..12).filter_map(|_| presence(local.add(interest("f1")))).collect();
    assert_eq!(added, [1, 2, 3, 4, 5, 6, 7, 8, 10, 12].map(|members| (true, members)));
    assert!(local.has_large_groups());
    let removed: Vec<_> = (0..12).filter_map(|_| presence(local.remove(interest("f1")))).collect();
    assert_eq!(removed.last(), Some(&(false, 1)));
    assert!(removed.len() == 10 && !local.has_large_groups());
}

#[test]
fn equal_subscriptions_are_one_change() {
    let mut local = LocalInterest::default();
    assert!(local.add(interest("a")).is_some());
    for _ in 0..10_000 {
        assert!(local.add(interest("a")).is_none());
    }
    assert_eq!(local.sum().count, 1);
    for _ in 0..10_000 {
        assert!(local.remove(interest("a")).is_none());
    }
    assert!(matches!(local.remove(interest("a")), Some(Change { add: false, .. })));
    assert!(local.remove(interest("a")).is_none(), "what was never added cannot go");
    assert_eq!(local.sum(), Sum::default());
}

#[test]
fn sums_distinguish_lists() {
    let sum = |interests: &[Interest]| {
        let mut list = List::default();
        interests.iter().for_each(|i| assert_eq!(list.insert(i.clone(), Members::ONE), None));
        list.sum()
    };
    let a = interest("a");
    let b = interest("b");
    assert_eq!(sum(&[a.clone(), b.clone()]), sum(&[b.clone(), a.clone()]), "whatever the order");
    let queue = |name: &str| Interest { queue: Some(QueueGroup::parse(name).unwrap()), ..a.clone() };
    let observer = Interest { observer: true, ..a.clone() };
    let live = Interest { classes: ClassSet::one(crate::name::Class::Live), ..a.clone() };
    let all = [a.clone(), b, queue("q"), queue("r"), observer, live];
    for (i, one) in all.iter().enumerate() {
        for other in all.iter().skip(i + 1) {
            assert_ne!(sum(std::slice::from_ref(one)), sum(std::slice::from_ref(other)));
        }
    }
}

#[test]
fn the_newest_record_of_a_broker_wins() {
    let mut view = View::default();
    let subscribers = Subject::Subscribers(PULLER);
    let at = |incarnation, seq, present| Presence { incarnation, seq, present };
    let update = |view: &mut View, presence| view.update(subscribers.clone(), presence);
    assert_eq!(update(&mut view, at(2, 5, true)), Freshness::New);
    assert_eq!(update(&mut view, at(2, 5, true)), Freshness::Repeat);
    assert_eq!(update(&mut view, at(2, 4, false)), Freshness::Stale(at(2, 5, true)));
    assert_eq!(update(&mut view, at(1, 9, false)), Freshness::Stale(at(2, 5, true)), "an older incarnation");
    assert_eq!(view.present().count(), 1);
    assert_eq!(view.begin_incarnation(PULLER, 2), [], "the same incarnation");
    assert_eq!(view.begin_incarnation(PULLER, 3), std::slice::from_ref(&subscribers));
    assert_eq!(view.of(&subscribers), Some(at(3, 0, false)), "a new incarnation has nobody until it says so");
    assert_eq!(update(&mut view, at(2, 6, true)), Freshness::Stale(at(3, 0, false)));
    assert_eq!(update(&mut view, at(3, 1, true)), Freshness::New);
    let mut forget = || view.forget(|subject, _| subject.broker() == PULLER).len();
    assert_eq!((forget(), forget()), (1, 0));
}

/// An origin, a broker that pulls from it, and the messages between them.
#[derive(Default)]
struct Pair {
    local: LocalInterest,
    streams: Streams,
    pulled: RemoteInterest,
    next: u64,
    now: Time,
    pulls: Vec<Pull>,
    updates: Vec<Update>,
    /// Entries that a routing table would have, by list.
    held: BTreeMap<u8, BTreeSet<(Interest, Members)>>,
    sent: usize,
}

impl Pair {
    fn change(&mut self, add: bool, filter: &str) {
        let change = if add { self.local.add(interest(filter)) } else { self.local.remove(interest(filter)) };
        change.into_iter().for_each(|change| self.streams.changed(change));
        self.send();
    }

    fn send(&mut self) {
        let update = self.streams.send(&self.local, self.now);
        self.sent += update.len();
        self.updates.extend(update.into_iter().map(|(_, update)| update));
    }

    fn pass(&mut self, millis: u64) {
        self.now = self.now.plus_millis(millis);
        self.streams.tick(self.now);
        self.send();
        if self.pulled.is_due(self.now) {
            self.next += 1;
            self.pulls.push(self.pulled.begin_stream(self.next, self.now));
        } else {
            self.pulls.extend(self.pulled.tick(self.now));
        }
    }

    fn ask(&mut self, pull: Pull) {
        assert!(self.streams.pull(PULLER, pull, &self.local, self.now, 10));
        self.send();
    }

    fn tell(&mut self, update: Update) {
        let told = update.changes.len();
        let taken = self.pulled.on_update(update, self.now, FILTERS_MAX);
        assert!(taken.changes.len() <= 2 * told, "a message is as much work as its own changes, not as the whole list");
        for Change { add, interest, members } in taken.changes {
            let list = self.held.entry(taken.list).or_default();
            let entry = (interest, members);
            assert!(if add { list.insert(entry) } else { list.remove(&entry) }, "every change is one");
        }
        self.pulls.extend(taken.acknowledgement);
        for mut ended in self.pulled.take_ended() {
            let list = self.held.remove(&ended.number()).unwrap_or_default();
            assert!(std::iter::from_fn(|| ended.pop()).eq(list), "and all of them can be undone");
        }
    }

    /// Returns the filters that are in use.
    fn in_use(&self) -> Vec<&str> {
        let list = self.held.get(&self.pulled.list().number());
        list.into_iter().flatten().map(|(interest, _)| interest.filter.as_str()).collect()
    }

    fn deliver(&mut self) {
        while !(self.pulls.is_empty() && self.updates.is_empty()) {
            for pull in std::mem::take(&mut self.pulls) {
                self.ask(pull);
            }
            for update in std::mem::take(&mut self.updates) {
                self.tell(update);
            }
        }
    }

    /// Delivers all messages from now on, and checks that the lists soon agree.
    fn run_until_idle(&mut self) {
        for _ in 0..400 {
            self.pass(100);
            self.deliver();
            if self.pulled.is_quiet() && self.streams.is_quiet() {
                break;
            }
        }
        self.check();
    }

    fn check(&self) {
        assert!(self.pulled.is_complete(), "the list is complete");
        let truth: BTreeSet<_> =
            self.local.entries_after(None).map(|(interest, members)| (interest.clone(), members)).collect();
        assert!(self.pulled.list().entries.keys().eq(truth.iter().map(|(interest, _)| interest)));
        let held = self.held.values().filter(|list| !list.is_empty());
        assert!(held.eq([&truth].into_iter().filter(|list| !list.is_empty())), "and the table holds it alone");
        assert_eq!(self.in_use().len(), truth.len());
    }
}

#[test]
fn a_list_is_pulled_and_then_followed() {
    let mut pair = Pair::default();
    ["a", "b.*", "c.>"].iter().for_each(|filter| pair.change(true, filter));
    assert!(pair.updates.is_empty(), "nobody has asked");
    pair.run_until_idle();
    let before = pair.sent;
    assert_eq!(before, 1, "one message holds the list");
    pair.change(false, "a");
    pair.change(true, "d");
    pair.deliver();
    pair.check();
    assert_eq!(pair.sent, before + 2, "a change is one message");
}

#[test]
fn a_correct_list_is_confirmed_and_not_sent_again() {
    let mut pair = Pair::default();
    (0..100).for_each(|n| pair.change(true, &format!("f{n}")));
    pair.run_until_idle();
    pair.pulled.mark_incomplete();
    pair.pass(10_000);
    assert_eq!(pair.pulls.len(), 1);
    for pull in std::mem::take(&mut pair.pulls) {
        pair.ask(pull);
    }
    let update = pair.updates.last().unwrap();
    assert!(update.start == Some(Start::Kept) && update.changes.is_empty() && update.complete.is_some(), "{update:?}");
    pair.deliver();
    pair.check();
}

#[test]
fn a_long_list_comes_in_parts_within_a_window() {
    let mut pair = Pair::default();
    let long = |n: usize| format!("{}.n{n}", "x".repeat(900));
    (0..900).for_each(|n| pair.change(true, &long(n)));
    pair.pass(0);
    let pull = pair.pulls.pop().unwrap();
    pair.ask(pull);
    assert_eq!(pair.updates.len(), INTEREST_UPDATES_AT_ONCE, "no more before it was taken");
    assert!(pair.updates.iter().all(|update| update.changes.len() < 60 && update.complete.is_none()));
    // Concurrent changes are sent between entries of the list, before and after their own positions.
    pair.change(false, &long(0));
    pair.change(false, &long(899));
    pair.change(true, "a");
    pair.change(true, "z");
    pair.run_until_idle();
    assert_eq!(pair.in_use().len(), 900);
}

#[test]
fn a_list_that_is_told_anew_replaces_the_old_one_at_once_when_it_is_complete() {
    let mut pair = Pair::default();
    (0..4_000).for_each(|n| pair.change(true, &format!("old{n}")));
    pair.run_until_idle();
    // The origin has another list, as after a restart, and does not know the stream.
    pair.local = LocalInterest::default();
    pair.streams = Streams::default();
    (0..5_000).for_each(|n| pair.change(true, &format!("new{n}")));
    pair.pulled.mark_incomplete();
    pair.pass(INTEREST_RETRY_MS);
    let mut messages = 0;
    while !pair.pulled.is_complete() {
        assert!(pair.in_use().len() == 4_000 && pair.in_use().iter().all(|filter| filter.starts_with("old")));
        std::mem::take(&mut pair.pulls).into_iter().for_each(|pull| pair.ask(pull));
        if !pair.updates.is_empty() {
            let update = pair.updates.remove(0);
            pair.tell(update);
            messages += 1;
        }
    }
    assert!(messages > 50 && pair.in_use().iter().all(|filter| filter.starts_with("new")));
    pair.check();
}

#[test]
fn a_list_stays_in_use_however_often_a_new_one_is_begun() {
    let mut pair = Pair::default();
    pair.change(true, "a");
    pair.run_until_idle();
    for n in 0..1_000 {
        let stream = pair.pulled.begin_stream(n + 2, pair.now).stream;
        pair.tell(Update { stream, number: 0, start: Some(Start::Anew), changes: vec![added("b")], complete: None });
        assert_eq!(pair.in_use(), ["a"], "after {n} lists");
    }
    pair.run_until_idle();
}

#[test]
fn a_confirmed_list_with_large_groups_is_told_anew() {
    // The sum of the list does not contain the number of members, so a confirmation would leave a wrong one.
    let mut pair = Pair::default();
    (0..3).for_each(|_| pair.change(true, "f1"));
    pair.run_until_idle();
    (0..2).for_each(|_| drop(pair.local.remove(interest("f1"))));
    pair.streams = Streams::default();
    pair.pass(INTEREST_RENEW_MS);
    pair.run_until_idle();
}

#[test]
fn entries_added_and_removed_in_one_message_do_not_remain() {
    let mut pair = Pair::default();
    pair.run_until_idle();
    // Nothing is sent between the two changes, so that they share a message.
    for add in [true, false] {
        let change = if add { pair.local.add(interest("a")) } else { pair.local.remove(interest("a")) };
        pair.streams.changed(change.unwrap());
    }
    pair.send();
    pair.deliver();
    pair.check();
}

#[test]
fn lost_updates_are_sent_again() {
    let mut pair = Pair::default();
    pair.change(true, "a");
    pair.run_until_idle();
    pair.change(true, "b");
    pair.updates.clear();
    pair.run_until_idle();
    pair.change(true, "c");
    pair.updates.clear();
    pair.change(true, "d");
    pair.run_until_idle();
}

#[test]
fn nothing_is_said_of_a_stream_that_is_over() {
    // A message was received and not yet acknowledged when a gap, or a wrong checksum, ended the stream.
    let now = Time::default();
    let update = |number, complete| Update { stream: 1, number, start: None, changes: Vec::new(), complete };
    for (number, complete) in [(5, None), (1, Some(Sum { digest: 7, count: 1 }))] {
        let mut pulled = RemoteInterest::default();
        assert_eq!(pulled.begin_stream(1, now).stream, 1);
        assert!(!pulled.on_update(update(0, None), now, 10).is_broken);
        assert!(pulled.on_update(update(number, complete), now, 10).is_broken);
        for millis in 0..1_000 {
            assert_eq!(pulled.tick(now.plus_millis(millis)), None, "after {millis} ms");
        }
        assert!(pulled.is_due(now.plus_millis(1_000)), "it is asked anew");
    }
}

#[test]
fn streams_end_with_their_lease_or_on_request() {
    let mut pair = Pair::default();
    pair.change(true, "a");
    pair.run_until_idle();
    assert!(!pair.streams.is_empty());
    pair.now = pair.now.plus_millis(INTEREST_LEASE_MS);
    pair.streams.tick(pair.now);
    assert!(pair.streams.is_empty(), "the lease has ended");
    pair.change(true, "b");
    assert!(pair.updates.is_empty());
    pair.run_until_idle();
    pair.ask(pair.pulled.end().unwrap());
    assert!(pair.streams.is_empty(), "who wants no more says so");
}

#[test]
fn an_origin_that_has_forgotten_is_found_out() {
    let mut pair = Pair::default();
    pair.change(true, "a");
    pair.run_until_idle();
    pair.streams = Streams::default();
    pair.change(true, "b");
    pair.pass(INTEREST_RENEW_MS);
    pair.deliver();
    pair.check();
    pair.run_until_idle();
    // The list of an origin that does not answer at all counts as incomplete.
    pair.pass(INTEREST_RENEW_MS);
    pair.pulls.clear();
    pair.pass(INTEREST_LEASE_MS - INTEREST_RENEW_MS);
    assert!(!pair.pulled.is_complete());
    pair.run_until_idle();
}

#[test]
fn renewals_of_a_lease_cost_few_messages() {
    let mut pair = Pair::default();
    (0..1_000).for_each(|n| pair.change(true, &format!("f{n}")));
    pair.run_until_idle();
    let before = pair.sent;
    for _ in 0..600 {
        pair.pass(100);
        pair.deliver();
        assert!(pair.pulled.is_complete());
    }
    let presence = pair.sent - before;
    assert!((4..=7).contains(&presence), "{presence} messages in a minute");
}

#[test]
fn too_many_pullers_are_turned_away_and_the_old_ones_stay() {
    let mut streams = Streams::default();
    let local = LocalInterest::default();
    let pull = Pull { stream: 1, received: 0, have: Sum::default(), end: false };
    let mut ask =
        |puller: u32, stream| streams.pull(BrokerIndex(puller), Pull { stream, ..pull }, &local, Time::default(), 2);
    assert_eq!([ask(1, 1), ask(2, 1), ask(3, 1)], [true, true, false]);
    assert!(ask(2, 2), "one that is there may begin anew");
}

#[test]
fn streams_that_lag_too_far_get_the_whole_list() {
    let mut pair = Pair::default();
    pair.run_until_idle();
    for n in 0..=INTEREST_LOG_MAX + 20 {
        pair.change(n % 2 == 0, "a");
        pair.updates.clear();
    }
    assert!(pair.streams.log.len() <= INTEREST_LOG_MAX);
    pair.run_until_idle();
}

#[test]
fn endless_lists_are_truncated() {
    let mut pulled = RemoteInterest::default();
    pulled.begin_stream(1, Time::default());
    let mut overfull = false;
    for number in 0..100u64 {
        let changes = (0..10).map(|n| added(&format!("n{number}.{n}"))).collect();
        let start = (number == 0).then_some(Start::Anew);
        let taken =
            pulled.on_update(Update { stream: 1, number, start, changes, complete: None }, Time::default(), 100);
        overfull |= taken.is_overfull;
        assert!(pulled.list().len() <= 100);
    }
    assert!(overfull && !pulled.is_complete());
}

#[test]
fn a_list_takes_no_more_than_its_tenants_memory() {
    let pool = Arc::new(Pool::new(MemoryLimits::of_node(8 << 20)));
    let mut pulled = RemoteInterest::new(0, Some(pool.open(TenantKey(0))));
    pulled.begin_stream(1, Time::default());
    let mut number = 0;
    let mut overfull = false;
    while !overfull {
        let change = |n| added(&format!("{number:0>900}.{n}"));
        let start = (number == 0).then_some(Start::Anew);
        let update = Update { stream: 1, number, start, changes: (0..30).map(change).collect(), complete: None };
        overfull = pulled.on_update(update, Time::default(), usize::MAX).is_overfull;
        number += 1;
        assert!(number < 1_000 && pool.reserved() <= 4 << 20);
    }
    assert!(pulled.list().len() > 1_000, "{} filters", pulled.list().len());
    drop(pulled);
    assert_eq!(pool.reserved(), 0);
}

#[test]
fn unrequested_updates_change_nothing() {
    let mut pulled = RemoteInterest::default();
    let complete = Some(Sum { digest: interest("a").digest(), count: 1 });
    let update =
        |stream, number| Update { stream, number, start: Some(Start::Anew), changes: vec![added("a")], complete };
    assert_eq!(pulled.on_update(update(0, 0), Time::default(), 10).changes.len(), 0, "before anything was asked");
    pulled.begin_stream(7, Time::default());
    assert_eq!(pulled.on_update(update(6, 0), Time::default(), 10).changes.len(), 0);
    assert_eq!(pulled.on_update(update(7, 0), Time::default(), 10).changes.len(), 1);
    assert_eq!(pulled.on_update(update(7, 0), Time::default(), 10).changes.len(), 0, "a repeat");
    let lie = Update { complete: Some(Sum::default()), ..update(7, 1) };
    assert!(pulled.on_update(lie, Time::default(), 10).is_broken, "a sum that is not the list's");
    assert!(!pulled.is_complete());
}

#[derive(Clone, Debug)]
enum Step {
    Change(bool, u8),
    Pass(u16),
    /// One message in flight arrives. If the flag is set, it stays in flight and can arrive again.
    Arrive(u8, bool),
    Lose(u8),
    Doubt,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => (any::<bool>(), 0..12u8).prop_map(|(add, n)| Step::Change(add, n)),
        2 => (0..2_500u16).prop_map(Step::Pass),
        6 => (any::<u8>(), any::<bool>()).prop_map(|(n, again)| Step::Arrive(n, again)),
        1 => any::<u8>().prop_map(Step::Lose),
        1 => Just(Step::Doubt),
    ]
}

proptest! {
    #[test]
    fn lists_converge_despite_lost_repeated_and_late_messages(steps in prop::collection::vec(step(), 0..120)) {
        let mut pair = Pair::default();
        for step in steps {
            let on_their_way = pair.pulls.len() + pair.updates.len();
            match step {
                Step::Change(add, n) => pair.change(add, &format!("f{n}")),
                Step::Pass(millis) => pair.pass(u64::from(millis)),
                Step::Doubt => pair.pulled.mark_incomplete(),
                Step::Arrive(n, again) if on_their_way > 0 => {
                    let n = usize::from(n) % on_their_way;
                    if let Some(pull) = pair.pulls.get(n).copied() {
                        if !again {
                            pair.pulls.remove(n);
                        }
                        pair.ask(pull);
                    } else {
                        let n = n - pair.pulls.len();
                        let update = pair.updates[n].clone();
                        if !again {
                            pair.updates.remove(n);
                        }
                        pair.tell(update);
                    }
                }
                Step::Lose(n) if on_their_way > 0 => {
                    let n = usize::from(n) % on_their_way;
                    match n.checked_sub(pair.pulls.len()) {
                        Some(n) => drop(pair.updates.remove(n)),
                        None => _ = pair.pulls.remove(n),
                    }
                }
                Step::Arrive(..) | Step::Lose(_) => {}
            }
        }
        pair.run_until_idle();
    }
}

#[test]
fn a_confined_broker_gets_only_its_view_of_a_list() {
    use std::sync::Arc;

    use crate::access::bundle::{AgentRule, Fleet, Section, Site, StreamTerms};
    use crate::mesh::routes::{BrokerIndex, Brokers, Confined};
    use crate::name::{ClassSet, NodeId, RawFilter, SiteName, TenantId};
    use crate::time::Time;

    let names = ["hq/hub", "plant/b"].map(|name| NodeId::parse(name).unwrap());
    let parse = |text: &str| RawFilter::parse(text.as_bytes()).unwrap();
    let confined = |writable: &str| {
        let mut section = Section::new(TenantId::parse("acme").unwrap(), [0; 32]);
        section.streams = Some(StreamTerms::new(names[0].clone()));
        section.set_sites(vec![Site::new(SiteName::parse("plant").unwrap(), names[1].clone())]);
        let filter = parse(writable);
        section.rules.push(AgentRule {
            region: None,
            agent: None,
            deny: false,
            write: true,
            filter,
            fleet: Fleet::default(),
        });
        section.confine_sites();
        Arc::new(Confined::new(section.confinement().unwrap(), &Brokers::new(names.clone(), &names[0]), BrokerIndex(0)))
    };
    let entry = |text: &str| Interest { filter: parse(text), classes: ClassSet::ALL, queue: None, observer: false };
    let sum_of = |texts: &[&str]| Sum {
        digest: texts.iter().fold(0, |sum: u64, text| sum.wrapping_add(entry(text).digest())),
        count: texts.len() as u64,
    };
    let sent = |streams: &mut stream::Streams, local: &LocalInterest| -> Vec<(Vec<String>, Option<Sum>)> {
        let filters = |changes: Vec<Change>| changes.iter().map(|change| change.interest.filter.to_string()).collect();
        streams.send(local, Time(0)).into_iter().map(|(_, update)| (filters(update.changes), update.complete)).collect()
    };

    let (mut local, mut streams) = (LocalInterest::default(), stream::Streams::default());
    ["a.1", "b.1"].into_iter().for_each(|text| drop(local.add(entry(text))));
    streams.set_visibility(Visibility { confined: Some(confined("a.>")), ..Visibility::default() }, &local);
    let pull = stream::Pull { stream: 1, received: 0, have: Sum::default(), end: false };
    streams.pull(BrokerIndex(1), pull, &local, Time(0), 9);
    assert_eq!(sent(&mut streams, &local), [(vec!["a.1".to_owned()], Some(sum_of(&["a.1"])))]);

    for (text, updates) in [("b.2", vec![]), ("a.2", vec![(vec!["a.2".to_owned()], Some(sum_of(&["a.1", "a.2"])))])] {
        let change = local.add(entry(text)).unwrap();
        streams.count_entry(&change);
        streams.changed(change);
        assert_eq!(sent(&mut streams, &local), updates);
    }
    assert!(streams.set_visibility(Visibility { confined: Some(confined("b.>")), ..Visibility::default() }, &local));
    assert_eq!(sent(&mut streams, &local), [(vec!["b.1".to_owned(), "b.2".to_owned()], Some(sum_of(&["b.1", "b.2"])))]);
}
