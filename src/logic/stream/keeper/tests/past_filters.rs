//! Filters whose subscribers have left never keep a present one out of a store.

use glocal_core::count::Drop as DropReason;
use glocal_core::mqtt::stored::{Attachment, NewSubscription, Request, Subscription};

use super::devices::Devices;
use super::shares::small_stores;
use super::stores::{HOME, MILL, PLANT};
use super::*;
use crate::keeper::bounds::ledger::Resource;

impl Devices {
    /// Connects a clean session with some reply topics.
    fn add_caller(&mut self, name: &'static str, store: usize, filters: usize) -> usize {
        let session = self.add_session(name, store);
        self.all[session].expiry_seconds = 0;
        self.connect(session);
        (0..filters).for_each(|index| self.subscribe(session, &format!("replies.{session}.{index}"), 1));
        session
    }

    fn attachment(&self, number: usize) -> Attachment {
        Attachment { session: number as u64, attempt: self.all[number].attempts }
    }

    /// Subscribes to some reply topics in one request.
    fn subscribe_many(&mut self, number: usize, count: usize) {
        let subscription = |index| {
            let text = format!("replies.{number}.{index}");
            let filters = [RawFilter::parse(text.as_bytes()).unwrap()].into();
            let subscription = Subscription { text: text.into(), filters, options: 1, id: 0, wants_sender: false };
            NewSubscription { subscription, needs_retained: false }
        };
        self.request(number, Request::Subscribe(self.attachment(number), (0..count).map(subscription).collect()));
    }

    /// Ends a clean session. The next request comes before the store's background work.
    fn leave_in_one_step(&mut self, number: usize) {
        let request = Request::Close { attachment: self.attachment(number), expiry_seconds: 0 };
        let operation = Operation {
            subject: request.subject().into(),
            headers: Bytes::new(),
            payload: Bytes::new(),
            reply: None,
            permissions: Arc::new(All),
            mqtt: Some(Arc::new(request)),
        };
        let home = &mut self.stores.homes[self.all[number].store];
        let now = home.now();
        home.keeper.prefers_operations = true;
        assert_eq!(home.keeper.step(Some(&operation), now), Step::Decided);
    }

    /// Checks that an order waits for a device at the plant through a cut and a restart of the home.
    #[track_caller]
    fn assert_order_arrives(&mut self, device: usize, topic: &str) {
        self.pass(1000);
        self.cut(Some(PLANT));
        let office = self.add("office", HOME);
        self.publish(office, topic, "stop");
        self.kill(HOME);
        self.cut(None);
        self.pass(8000);
        assert_eq!(self.words(device), "stop");
    }
}

#[test]
fn a_new_filter_does_not_overtake_the_end_of_past_ones() {
    for at in [HOME, PLANT] {
        let mut devices = Devices::new(false, MqttTerms::default());
        devices.keeper(HOME).memory_bytes_max = 1_000_000;
        let next = devices.add_session("gateway", at);
        let caller = devices.add_caller("gateway", at, 0);
        devices.subscribe_many(caller, 300);
        devices.pass(1000);
        devices.leave_in_one_step(caller);
        devices.subscribe_many(next, 300);
        devices.pass(1000);
        assert_eq!((devices.all[next].refused, devices.dropped(DropReason::Interest)), (0, 0), "at {at}");
    }
}

#[test]
fn past_filters_give_way_after_the_limit_has_fallen() {
    let mut devices = Devices::new(false, MqttTerms::default());
    let press = devices.add("press", HOME);
    let caller = devices.add_caller("caller", PLANT, 0);
    devices.subscribe_many(caller, 600);
    devices.disconnect(caller);
    devices.pass(1000);
    devices.keeper(HOME).memory_bytes_max = 100_000;
    devices.keeper(HOME).prefers_operations = true;
    devices.subscribe(press, "orders", 1);
    assert_eq!(devices.all[press].refused, 0);
}

#[test]
fn a_gateway_gets_the_memory_of_past_filters_beyond_their_shares() {
    let mut devices = Devices::new(false, MqttTerms::default());
    devices.keeper(HOME).memory_bytes_max = 200_000;
    for (name, filters) in [("sleeper", 1), ("one", 40), ("two", 40)] {
        let caller = devices.add_caller(name, MILL, filters);
        devices.disconnect(caller);
    }
    devices.pass(1000);
    devices.add_caller("gateway", PLANT, 60);
    let gateway = devices.add_subscriber("gateway", PLANT, "orders", 1);
    devices.assert_order_arrives(gateway, "orders");
    assert_eq!(devices.dropped(DropReason::Interest), 0);
    assert!(devices.held(HOME, "sleeper", Resource::Memory) > 0, "a name within its share loses nothing");
}

#[test]
fn a_refused_filter_returns_when_the_others_are_past_whoever_was_refused_later() {
    let mut devices = small_stores(MqttTerms::default());
    for store in [PLANT, MILL] {
        devices.keeper(store).memory_bytes_max = u64::MAX;
    }
    let greedy = devices.add_caller("greedy", PLANT, 100);
    devices.pass(1000);
    // Each further name takes its share, until nothing is left.
    let callers: Vec<_> = (0..12).map(|index| devices.add_caller(format!("caller-{index}").leak(), MILL, 30)).collect();
    devices.pass(1000);
    let refused = devices.dropped(DropReason::Interest);
    let topic = "x".repeat(200);
    let press = devices.add_subscriber("press", PLANT, &topic, 1);
    devices.subscribe(greedy, "more", 1);
    devices.pass(1000);
    assert_eq!(devices.dropped(DropReason::Interest), refused + 2);
    for caller in callers {
        devices.disconnect(caller);
    }
    devices.assert_order_arrives(press, &topic);
}

#[test]
fn a_name_gets_its_refused_filter_when_its_own_are_past() {
    let mut devices = small_stores(MqttTerms::default());
    devices.keeper(PLANT).memory_bytes_max = u64::MAX;
    let caller = devices.add_caller("press", PLANT, 100);
    let topic = "x".repeat(200);
    let press = devices.add_subscriber("press", PLANT, &topic, 1);
    devices.pass(1000);
    devices.disconnect(caller);
    devices.assert_order_arrives(press, &topic);
}
