//! MQTT clients at a home and two sites. Each behaves as a connection and its client do together.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Mutex;

use glocal_core::count::{Drop as DropReason, Harm};
use glocal_core::hash::fnv1a;
use glocal_core::mqtt::message::{Message, Writer};
use glocal_core::mqtt::share::ShareId;
use glocal_core::mqtt::stored::{
    Acknowledgement, Attachment, Delivery, End, Ended, Enqueued, Event, NewSubscription, Notice, Open, OpenId, Publish,
    Request, StoredReceivers, Subscription, Will, packet_id,
};
use glocal_core::mqtt::{RETAINED_PREFIX, RETAINED_STREAM};
use glocal_core::name::Class;
use glocal_core::time::UnixTime;

use super::stores::Stores;
use super::*;
use crate::keeper::requests::answers::error_json;

/// Rights of a store. A credential is the name of its device.
#[derive(Default)]
pub(super) struct Checks {
    pub(super) revoked: Mutex<BTreeSet<&'static str>>,
    /// Devices that the rules no longer allow to publish.
    pub(super) muted: Mutex<BTreeSet<&'static str>>,
}

impl Permissions for Checks {
    fn is_own(&self) -> bool {
        true
    }

    fn may_read(&self, _: &RawFilter) -> bool {
        true
    }

    fn may_write(&self, _: RawName<'_>) -> bool {
        true
    }

    fn may_have_published(&self, message: &Message<'_>, _: UnixTime) -> bool {
        let is_muted = self.muted.lock().unwrap().iter().any(|name| name.as_bytes() == message.author);
        !is_muted && !self.is_revoked(message.author)
    }

    fn is_from_thief(&self, message: &Message<'_>, _: UnixTime) -> bool {
        self.is_revoked(message.author)
    }

    fn may_receive(&self, _: &[u8], name: &str) -> bool {
        !name.ends_with(".secret")
    }

    fn is_revoked(&self, credential: &[u8]) -> bool {
        self.revoked.lock().unwrap().iter().any(|name| name.as_bytes() == credential)
    }
}

#[derive(Debug, Default)]
pub(super) struct Device {
    pub(super) name: &'static str,
    /// Number that tells the sessions of one name apart, or 0.
    pub(super) client_id: u32,
    /// True if the store has accepted the last connection.
    pub(super) was_accepted: bool,
    /// Number of its subscriptions that the store has refused.
    pub(super) refused: usize,
    pub(super) store: usize,
    pub(super) expiry_seconds: u32,
    /// Name and payload of its retained will.
    pub(super) will: Option<(&'static str, &'static str)>,
    attachment: Option<Attachment>,
    pub(super) attempts: u32,
    pub(super) was_present: bool,
    /// Names and payloads that the client has passed to its application.
    pub(super) received: Vec<(String, String)>,
    /// Packet ids of deliveries with QoS 2 that are not released.
    pub(super) held: BTreeSet<u16>,
    /// Answers that the connection has not sent yet.
    unsent: Vec<Acknowledgement>,
    /// True if answers leave only with [`Devices::acknowledge`].
    pub(super) is_slow: bool,
    /// Packet id of a publish whose release is not confirmed.
    pub(super) unreleased: Option<u16>,
    /// True if its publishes have the DUP flag.
    pub(super) is_repeating: bool,
    /// Time of its next publishes, if these have waited in the broker.
    pub(super) waits_since: Option<Time>,
    /// Shares that get its messages.
    pub(super) jobs: Box<[ShareId]>,
    /// Header block of its messages.
    pub(super) headers: &'static str,
}

/// Publish of a device.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Packet<'p> {
    pub(super) name: &'p str,
    pub(super) payload: &'p str,
    pub(super) qos: u8,
    pub(super) is_retained: bool,
    pub(super) id: Option<u16>,
}

pub(super) struct Devices {
    pub(super) stores: Stores,
    pub(super) all: Vec<Device>,
    pub(super) checks: Arc<Checks>,
    dropped: Vec<(Class, DropReason, u64)>,
    ended: Option<Ended>,
    /// Answer to the last publish.
    answer: Option<Value>,
}

impl Device {
    pub(super) const fn is_connected(&self) -> bool {
        self.attachment.is_some()
    }

    fn key(&self) -> Arc<str> {
        if self.client_id == 0 { self.name.into() } else { format!("{} {}", self.name, self.client_id).into() }
    }

    fn take(&mut self, event: Event) {
        match event {
            Event::Opened(opened) => {
                self.was_accepted = true;
                self.was_present = opened.is_present;
                opened.releasing.into_iter().for_each(|id| self.complete(id));
            }
            Event::Detached => self.lose_connection(),
            Event::Subscribed(refused) => self.refused += refused.len(),
            Event::Delivery(delivery) => self.receive(&delivery),
            Event::Received(id) => self.complete(id),
            Event::Released(id) => _ = self.unreleased.take_if(|own| *own == id),
        }
    }

    fn receive(&mut self, Delivery { seq, qos, message, .. }: &Delivery) {
        let message = Message::decode(message).unwrap();
        if *qos < 2 || self.held.insert(packet_id(*seq)) {
            self.received.push((message.name.to_owned(), String::from_utf8(message.payload.to_vec()).unwrap()));
        }
        self.unsent.push(if *qos == 2 { Acknowledgement::Received(*seq) } else { Acknowledgement::Done(*seq) });
    }

    fn complete(&mut self, id: u16) {
        self.held.remove(&id);
        self.unsent.push(Acknowledgement::Complete(id));
    }

    fn lose_connection(&mut self) {
        self.attachment = None;
        self.unsent.clear();
    }

    fn message<'m>(&'m self, name: &'m str, payload: &'m str, is_retained: bool) -> Message<'m> {
        let writer = is_retained.then_some(Writer { client: 1, connection: self.attempts, age_ms: 0 });
        Message {
            qos: 1,
            writer,
            author: self.name.as_bytes(),
            name,
            headers: self.headers.as_bytes(),
            payload: payload.as_bytes(),
            ..Message::default()
        }
    }

    /// Returns the last payload of each name that is not deleted.
    pub(super) fn view(&self) -> BTreeMap<String, String> {
        let mut view: BTreeMap<_, _> = self.received.iter().cloned().collect();
        view.retain(|_, payload| !payload.is_empty());
        view
    }
}

impl Devices {
    pub(super) fn new(is_cold: bool, terms: MqttTerms) -> Self {
        let mut devices = Self::without_sessions(is_cold);
        (0..devices.stores.homes.len()).for_each(|store| devices.store_sessions(store, terms));
        devices.pass(2000);
        devices
    }

    /// Returns stores without sessions, as release 0.11.0 can run them.
    pub(super) fn without_sessions(is_cold: bool) -> Self {
        let stores = Stores::new(is_cold);
        Self { stores, all: Vec::new(), checks: Arc::default(), dropped: Vec::new(), ended: None, answer: None }
    }

    /// Turns stored sessions on at a store that has not run yet, or that restarts next.
    pub(super) fn store_sessions(&mut self, store: usize, terms: MqttTerms) {
        let home = &mut self.stores.homes[store];
        home.set_mqtt(Some(terms));
        home.keeper.set_permissions(Arc::clone(&self.checks) as Arc<dyn Permissions>);
        home.run(None);
    }

    /// Connects a device with a persistent session, and returns its number.
    pub(super) fn add(&mut self, name: &'static str, store: usize) -> usize {
        self.all.push(Device { name, store, expiry_seconds: 86_400, ..Device::default() });
        self.connect(self.all.len() - 1);
        self.all.len() - 1
    }

    /// Connects a further session of a name, and returns its number.
    pub(super) fn add_session(&mut self, name: &'static str, store: usize) -> usize {
        let client_id = u32::try_from(self.all.len() + 1).unwrap();
        self.all.push(Device { name, client_id, store, expiry_seconds: 86_400, ..Device::default() });
        self.connect(self.all.len() - 1);
        self.all.len() - 1
    }

    /// Same as [`Self::add`], with a subscription.
    pub(super) fn add_subscriber(&mut self, name: &'static str, store: usize, filter: &str, qos: u8) -> usize {
        let number = self.add(name, store);
        self.subscribe(number, filter, qos);
        self.pass(100);
        number
    }

    pub(super) fn connect(&mut self, number: usize) {
        let device = &mut self.all[number];
        device.lose_connection();
        device.attempts += 1;
        device.was_accepted = false;
        let attachment = Attachment { session: number as u64, attempt: device.attempts };
        device.attachment = Some(attachment);
        let will = device.will.map(|(name, payload)| Message { is_will: true, ..device.message(name, payload, true) });
        let open = Open {
            key: device.key(),
            credential: device.name.into(),
            connection: device.attempts,
            is_clean: device.expiry_seconds == 0,
            expiry_seconds: device.expiry_seconds,
            will: will.map(|will| Will { message: will.encode().into(), delay_seconds: 0 }),
        };
        self.request(number, Request::Open(attachment, open));
    }

    pub(super) fn disconnect(&mut self, number: usize) {
        let Some(attachment) = self.all[number].attachment else { return };
        self.all[number].lose_connection();
        self.request(number, Request::Close { attachment, expiry_seconds: self.all[number].expiry_seconds });
    }

    pub(super) fn subscribe(&mut self, number: usize, filter: &str, qos: u8) {
        let Some(attachment) = self.all[number].attachment else { return };
        let filters = [RawFilter::parse(filter.as_bytes()).unwrap()].into();
        let subscription = Subscription { text: filter.into(), filters, options: qos, id: 0, wants_sender: false };
        self.request(
            number,
            Request::Subscribe(attachment, vec![NewSubscription { subscription, needs_retained: true }]),
        );
    }

    pub(super) fn unsubscribe(&mut self, number: usize, filter: &str) {
        let Some(attachment) = self.all[number].attachment else { return };
        self.request(number, Request::Unsubscribe { attachment, texts: vec![filter.into()] });
    }

    /// Returns the answer of the store, or null if there is none yet.
    pub(super) fn send(&mut self, number: usize, Packet { name, payload, qos, is_retained, id }: Packet<'_>) -> Value {
        let device = &self.all[number];
        let message = Message { qos, ..device.message(name, payload, is_retained) }.encode().into();
        let takers = if is_retained { StoredReceivers::All } else { StoredReceivers::Persistent };
        let publish = Publish {
            message,
            here: takers,
            elsewhere: takers,
            jobs: device.jobs.clone(),
            key: Some(device.key()),
            packet_id: id.map(|id| OpenId {
                id,
                fingerprint: fnv1a(payload.bytes()),
                is_duplicate: device.is_repeating,
            }),
            sent_at: device.waits_since.unwrap_or(self.stores.homes[device.store].now().time),
            follows_since: None,
        };
        self.answer = None;
        self.request(number, Request::Publish(publish));
        self.answer.take().unwrap_or_default()
    }

    /// Publishes each word with QoS 1.
    #[track_caller]
    pub(super) fn publish(&mut self, number: usize, name: &str, words: &str) {
        for payload in words.split(' ') {
            assert_eq!(
                self.send(number, Packet { name, payload, qos: 1, ..Packet::default() }),
                json!({ "queued": true })
            );
        }
    }

    #[track_caller]
    pub(super) fn retain(&mut self, number: usize, name: &str, payload: &str) {
        let packet = Packet { name, payload, qos: 1, is_retained: true, id: None };
        assert_eq!(self.send(number, packet), json!({ "queued": true }));
    }

    /// Sends the `PUBREL` that a device owes.
    pub(super) fn release(&mut self, number: usize) {
        let Device { attachment, unreleased, .. } = self.all[number];
        if let Some(id) = unreleased {
            self.request(number, Request::Release { key: self.all[number].key(), packet_id: id, attachment });
        }
    }

    pub(super) fn acknowledge(&mut self, number: usize) {
        let list = std::mem::take(&mut self.all[number].unsent);
        if let Some(attachment) = self.all[number].attachment.filter(|_| !list.is_empty()) {
            self.request(number, Request::Acknowledge(attachment, list));
        }
    }

    pub(super) fn request(&mut self, number: usize, request: Request) {
        let store = self.all[number].store;
        let reply = Address { inbox: "_INBOX.device".into(), origin: BrokerIndex(1), token: 2 };
        let operation = Operation {
            subject: request.subject().into(),
            headers: Bytes::new(),
            payload: Bytes::new(),
            reply: matches!(request, Request::Publish(_)).then_some(reply),
            permissions: Arc::new(All),
            mqtt: Some(Arc::new(request)),
        };
        let answers = self.stores.homes[store].run(Some(&operation));
        self.stores.carry(store, answers);
        self.listen();
    }

    /// Passes the messages of the stores to their devices, and the answers back.
    fn listen(&mut self) {
        for answer in VecDeque::from(std::mem::take(&mut self.stores.others)) {
            match answer.target {
                Target::Broker(Notice::Event(attachment, event)) => {
                    let device = self.all.iter_mut().find(|device| device.attachment == Some(attachment));
                    device.into_iter().for_each(|device| device.take(event.clone()));
                }
                Target::Broker(Notice::Dropped { class, reason, messages }) => {
                    self.dropped.push((class, reason, messages));
                }
                Target::Broker(Notice::Ended(_, ended)) => self.ended = Some(ended),
                Target::Publisher(_, Enqueued { unretained: None }) => self.answer = Some(json!({ "queued": true })),
                Target::Publisher(_, Enqueued { unretained: Some(error) }) => {
                    self.answer = Some(json!({ "queued": true, "error": error_json(&error) }));
                }
                Target::Requester { .. } => self.answer = serde_json::from_slice(&answer.payload).ok(),
                _ => {}
            }
        }
        for number in 0..self.all.len() {
            if !self.all[number].is_slow {
                self.acknowledge(number);
            }
        }
    }

    pub(super) fn pass(&mut self, millis: u64) {
        for _ in 0..millis.div_ceil(100) {
            self.stores.pass(100);
            self.listen();
        }
    }

    /// Kills a broker and starts it again. Its devices stay away.
    pub(super) fn kill(&mut self, store: usize) {
        self.all.iter_mut().filter(|device| device.store == store).for_each(Device::lose_connection);
        self.stores.restart(store, None);
        self.listen();
    }

    pub(super) fn backup(&self, store: usize) -> BTreeMap<Key, Bytes> {
        self.stores.homes[store].rows.clone()
    }

    /// Kills a broker and starts it with the rows of a backup. Its devices stay away.
    pub(super) fn restore(&mut self, store: usize, backup: &BTreeMap<Key, Bytes>) {
        self.all.iter_mut().filter(|device| device.store == store).for_each(Device::lose_connection);
        self.stores.restart(store, Some(backup));
        self.listen();
    }

    /// Cuts a store off, or with `None` repairs all links.
    pub(super) fn cut(&mut self, store: Option<usize>) {
        if let Some(was_cut) = std::mem::replace(&mut self.stores.cut, store) {
            for home in &mut self.stores.homes {
                home.keeper.set_reachable(super::stores::site(was_cut).as_ref(), true);
            }
        }
        self.pass(100);
    }

    pub(super) fn dropped(&self, reason: DropReason) -> u64 {
        self.dropped.iter().filter(|(_, counted, _)| *counted == reason).map(|(.., count)| count).sum()
    }

    /// Returns the number of drops that raise the critical alert.
    pub(super) fn lost(&self) -> u64 {
        let owed = self.dropped.iter().filter(|(class, reason, _)| reason.harm(*class) == Harm::Owed);
        owed.map(|(.., count)| count).sum()
    }

    /// Returns the number of drops in a class.
    pub(super) fn dropped_in(&self, class: Class) -> u64 {
        self.dropped.iter().filter(|(counted, ..)| *counted == class).map(|(.., count)| count).sum()
    }

    /// Ends sessions at the store of the first device. Returns their number, and that of their messages.
    pub(super) fn end(&mut self, owner: &str, client_id: Option<&str>) -> (u64, u64) {
        let end = End { ticket: 1, owner: owner.into(), client_id: client_id.map(Box::from), by: "test".into() };
        self.request(0, Request::End(Arc::new(end)));
        self.ended.take().map(|Ended { sessions, messages }| (sessions, messages)).unwrap()
    }

    /// Returns the payloads that a device has got, with spaces between them.
    pub(super) fn words(&self, number: usize) -> String {
        self.all[number].received.iter().map(|(_, payload)| payload.as_str()).collect::<Vec<_>>().join(" ")
    }

    /// Returns the retained messages in the rows of a store.
    pub(super) fn table(&self, store: usize) -> BTreeMap<String, String> {
        if self.stores.homes[store].keeper.catalog.stream_id(RETAINED_STREAM).is_err() {
            return BTreeMap::new();
        }
        let pair = |(_, stored): (u64, crate::rows::Stored)| {
            (stored.subject[RETAINED_PREFIX.len()..].to_owned(), String::from_utf8(stored.payload.into()).unwrap())
        };
        self.stores.stored(store, RETAINED_STREAM).into_iter().map(pair).collect()
    }

    /// Returns the figures of a store, with the client that has lost most.
    pub(super) fn report(&self, store: usize) -> SessionsReport {
        let home = &self.stores.homes[store];
        home.keeper.survey_sessions(1, true, home.now()).unwrap()
    }

    /// Returns the number of entries in the rows of a store.
    pub(super) fn queued(&self, store: usize) -> usize {
        self.stores.homes[store].rows.keys().filter(|key| key.kind == Kind::Queued).count()
    }
}
