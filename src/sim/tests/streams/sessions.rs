//! Guarantees of stored MQTT sessions, at three stores whose commits fail or arrive late, and whose links lose and
//! repeat messages.
//!
//! Each store has a publisher with several unanswered messages of QoS 2, and two persistent readers. A crash stands for
//! a kill, and for a takeover in a cell: a commit of the old home may still reach the store.

use std::collections::{BTreeSet, VecDeque};

use glocal_core::mqtt::stored::{
    Acknowledgement, Attachment, Delivery, Event, NewSubscription, Open, OpenId, Publish, Request, StoredReceivers,
    Subscription, packet_id,
};

use super::stores::{Stores, TENANT};
use super::*;

const STORES: usize = 3;
/// Unanswered publishes of a client.
const WINDOW: usize = 5;
/// Time after which a client gives up a connection that does not answer.
const TIMEOUT_MS: u64 = 30_000;

/// Publish that its client has not completed.
#[derive(Clone, Copy, Debug)]
struct Order {
    number: u16,
    /// Token and time of its request on this connection.
    sent: Option<(u64, Time)>,
    is_received: bool,
    /// True once it was sent, so that its next packet has the DUP flag.
    is_duplicate: bool,
}

/// A client together with its connection.
#[derive(Debug, Default)]
struct Device {
    store: usize,
    key: Arc<str>,
    attachment: Option<Attachment>,
    attempts: u32,
    /// Time since which it has waited for an answer.
    waits_since: Time,
    is_open: bool,
    orders: VecDeque<Order>,
    published: u16,
    /// Packet ids of deliveries with QoS 2 that are not released.
    held: BTreeSet<u16>,
    /// Numbers that its application has got, by the store of their publisher.
    received: [Vec<u16>; STORES],
}

struct Trial {
    random: Random,
    stores: Stores,
    /// For each store: the publisher, the reader with QoS 1, and the one with QoS 2.
    devices: Vec<Device>,
    /// Requests that each broker has queued, and its home has not taken yet.
    queued: [VecDeque<Operation>; STORES],
}

impl Trial {
    fn new(seed: u64) -> Self {
        let mut stores = Stores::new(seed);
        for world in &mut stores.worlds {
            world.mqtt = Some(MqttTerms::default());
            world.crash();
        }
        let device = |number: usize| Device { store: number / 3, key: number.to_string().into(), ..Device::default() };
        let devices = (0..3 * STORES).map(device).collect();
        let mut trial = Self { random: Random::new(!seed), stores, devices, queued: Default::default() };
        trial.connect_all();
        trial.pass(500);
        for number in (0..3 * STORES).filter(|number| number % 3 > 0) {
            let filters = [RawFilter::parse(b"orders.*").unwrap()].into();
            let options = u8::try_from(number % 3).unwrap();
            let subscription = Subscription { text: "orders/+".into(), filters, options, id: 0, wants_sender: false };
            let attachment = trial.devices[number].attachment.unwrap();
            trial.request(
                number,
                Request::Subscribe(attachment, vec![NewSubscription { subscription, needs_retained: false }]),
            );
        }
        trial.pass(5000);
        trial
    }

    /// Queues a request, and returns its token.
    fn request(&mut self, number: usize, request: Request) -> u64 {
        let store = self.devices[number].store;
        let world = &mut self.stores.worlds[store];
        let operation = world.operation(request.subject(), "", "");
        let reply = operation.reply.clone().filter(|_| matches!(request, Request::Publish(_) | Request::Open(..)));
        self.queued[store].push_back(Operation { reply, mqtt: Some(Arc::new(request)), ..operation });
        world.numbers
    }

    fn connect_all(&mut self) {
        for number in 0..self.devices.len() {
            self.connect(number);
        }
    }

    fn connect(&mut self, number: usize) {
        let device = &mut self.devices[number];
        if device.attachment.is_some() {
            return;
        }
        device.attempts += 1;
        device.waits_since = self.stores.worlds[device.store].time;
        let attachment = Attachment { session: number as u64, attempt: device.attempts };
        device.attachment = Some(attachment);
        let open = Open {
            key: Arc::clone(&device.key),
            credential: Bytes::new(),
            connection: device.attempts,
            is_clean: false,
            expiry_seconds: 86_400,
            will: None,
        };
        self.request(number, Request::Open(attachment, open));
    }

    fn disconnect(&mut self, number: usize) {
        let device = &mut self.devices[number];
        device.is_open = false;
        device.orders.iter_mut().for_each(|order| order.sent = None);
        if let Some(attachment) = device.attachment.take() {
            self.request(number, Request::Close { attachment, expiry_seconds: 86_400 });
        }
    }

    /// Adds an order, if the publisher has room for one. Its packet id is its number.
    fn order(&mut self, store: usize) {
        let device = &mut self.devices[3 * store];
        if device.orders.len() < WINDOW {
            device.published += 1;
            device.orders.push_back(Order {
                number: device.published,
                sent: None,
                is_received: false,
                is_duplicate: false,
            });
        }
    }

    /// Sends the packets that the present connection has not had.
    fn send_orders(&mut self, number: usize) {
        let Device { store, attachment, is_open: true, .. } = self.devices[number] else { return };
        let now = self.stores.worlds[store].time;
        while let Some(position) = self.devices[number].orders.iter().position(|order| order.sent.is_none()) {
            let device = &mut self.devices[number];
            let Order { number: id, is_received, is_duplicate, .. } = device.orders[position];
            device.orders[position].is_duplicate = true;
            let unanswered = device.orders.iter().filter(|order| !order.is_received);
            let follows_since = unanswered.filter_map(|order| order.sent).map(|(_, time)| time).min();
            if device.orders.iter().all(|order| order.sent.is_none()) {
                device.waits_since = now;
            }
            let (name, payload) = (format!("orders.{store}"), id.to_be_bytes());
            let publish = Publish {
                message: Message { qos: 2, name: &name, payload: &payload, ..Message::default() }.encode().into(),
                here: StoredReceivers::Persistent,
                elsewhere: StoredReceivers::All,
                jobs: Box::default(),
                key: Some(Arc::clone(&device.key)),
                packet_id: Some(OpenId { id, fingerprint: id.into(), is_duplicate }),
                sent_at: now,
                follows_since,
            };
            let release = Request::Release { key: Arc::clone(&device.key), packet_id: id, attachment };
            let token = self.request(number, if is_received { release } else { Request::Publish(publish) });
            self.devices[number].orders[position].sent = Some((token, now));
        }
    }

    /// Takes the answers to publishes in their order. A refusal ends the connection, as in MQTT 3.1.1.
    fn take_answers(&mut self, number: usize) {
        let device = &mut self.devices[number];
        let world = &mut self.stores.worlds[device.store];
        for order in device.orders.iter_mut().filter(|order| !order.is_received) {
            let Some(answer) = order.sent.and_then(|(token, _)| world.take(token)) else { break };
            if !matches!(answer.answer.target, Target::Publisher(..)) {
                return self.disconnect(number);
            }
            *order = Order { sent: None, is_received: true, ..*order };
            device.waits_since = world.time;
        }
        let waits = !device.is_open || !device.orders.is_empty();
        if waits && world.time > device.waits_since.plus_millis(TIMEOUT_MS) {
            self.disconnect(number);
        }
    }

    fn on_event(&mut self, attachment: Attachment, event: Event) {
        let Some(number) = self.devices.iter().position(|device| device.attachment == Some(attachment)) else { return };
        let device = &mut self.devices[number];
        let mut completed = Vec::new();
        let mut answers = Vec::new();
        match event {
            Event::Opened(opened) => {
                device.is_open = true;
                completed = opened.releasing;
            }
            Event::Detached => return self.disconnect(number),
            Event::Subscribed(refused) => assert!(refused.is_empty()),
            Event::Delivery(delivery) => answers.push(device.receive(&delivery)),
            Event::Received(id) => completed.push(id),
            Event::Released(id) => device.orders.retain(|order| order.number != id),
        }
        for id in completed {
            device.held.remove(&id);
            answers.push(Acknowledgement::Complete(id));
        }
        if !answers.is_empty() {
            self.request(number, Request::Acknowledge(attachment, answers));
        }
    }

    fn crash(&mut self, store: usize) {
        (3 * store..3 * store + 3).for_each(|number| self.disconnect(number));
        self.queued[store].clear();
        let world = &mut self.stores.worlds[store];
        world.notices.clear();
        world.crash();
    }

    fn pass(&mut self, millis: u64) {
        for _ in 0..millis.div_ceil(10) {
            for store in 0..STORES {
                let taken = self.random.below(4).min(self.queued[store].len());
                for operation in self.queued[store].drain(..taken) {
                    self.stores.worlds[store].home.offer(TENANT, operation);
                }
            }
            self.stores.pass(10);
            for store in 0..STORES {
                for notice in std::mem::take(&mut self.stores.worlds[store].notices) {
                    match notice {
                        Notice::Event(attachment, event) => self.on_event(attachment, event),
                        Notice::Dropped { reason, messages: count, .. } => {
                            panic!("{count} messages are dropped as {reason:?}");
                        }
                        Notice::Loaded(_) | Notice::Interest(..) | Notice::State(_) | Notice::Ended(..) => {}
                    }
                }
                self.send_orders(3 * store);
            }
            (0..self.devices.len()).for_each(|number| self.take_answers(number));
        }
    }

    fn act(&mut self) {
        let store = self.random.below(STORES);
        let device = self.random.below(self.devices.len());
        match self.random.below(100) {
            0..45 => self.order(store),
            45..48 => self.disconnect(device),
            48..62 => self.connect_all(),
            62..65 => self.stores.toggle_cut(store),
            65..67 => self.crash(store),
            _ => {
                let millis = self.random.below(400) as u64;
                self.pass(millis);
            }
        }
    }

    /// Returns the number of orders.
    fn check(&self) -> u64 {
        let mut orders = 0;
        for from in 0..STORES {
            let publisher = &self.devices[3 * from];
            assert!(publisher.orders.is_empty(), "orders are unanswered: {publisher:?}");
            let sent = Vec::from_iter(1..=publisher.published);
            orders += u64::from(publisher.published);
            for to in 0..STORES {
                assert_eq!(self.devices[3 * to + 2].received[from], sent, "QoS 2 from {from} to {to}");
                let mut seen = BTreeSet::new();
                let mut firsts = self.devices[3 * to + 1].received[from].clone();
                firsts.retain(|order| seen.insert(*order));
                assert_eq!(firsts, sent, "QoS 1 from {from} to {to}");
            }
        }
        orders
    }
}

impl Device {
    fn receive(&mut self, Delivery { seq, qos, message, .. }: &Delivery) -> Acknowledgement {
        let message = Message::decode(message).unwrap();
        let from: usize = message.name.strip_prefix("orders.").unwrap().parse().unwrap();
        if *qos < 2 || self.held.insert(packet_id(*seq)) {
            self.received[from].push(u16::from_be_bytes(message.payload.try_into().unwrap()));
        }
        if *qos == 2 { Acknowledgement::Received(*seq) } else { Acknowledgement::Done(*seq) }
    }
}

fn run(seed: u64) -> u64 {
    let mut trial = Trial::new(seed);
    trial.stores.set_faults(trial.random.between(1, 9));
    for _ in 0..600 {
        trial.act();
    }
    trial.stores.heal();
    for _ in 0..40 {
        trial.connect_all();
        trial.pass(5000);
    }
    trial.check()
}

/// `GLOCAL_STREAM_SEEDS=<first>..<end>` chooses other seeds.
// tier: complete
#[test]
fn sessions_keep_their_guarantees_for_many_seeds() {
    let mut orders = 0;
    let mut replays = String::new();
    for seed in seeds_or("0..8") {
        if let Ok(count) = std::panic::catch_unwind(|| run(seed)) {
            orders += count;
        } else {
            replays =
                format!("{replays}\nGLOCAL_STREAM_SEEDS={seed}..{} cargo test -p glocal-sim sessions_keep", seed + 1);
        }
    }
    println!("{orders} orders");
    assert!(replays.is_empty(), "replay:{replays}");
    assert!(orders > 0);
}
