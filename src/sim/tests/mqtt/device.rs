//! An MQTT client that follows the standard: it keeps its state across connections, and retransmits in order.

use std::collections::BTreeSet;

use bytes::{BufMut as _, BytesMut};
use glocal_core::time::Time;
use glocal_wire::mqtt::{Code, Limits, Next, Packet, Publish, Qos, Step, Version, encode, id, next_packet};

use super::guarantees::{Delivery, Fate, Published};
use crate::oracle::{Violation, ensure};

const CONNECT: u8 = 0x10;
const CONNACK: u8 = 0x20;
const SUBSCRIBE: u8 = 0x82;
const SUBACK: u8 = 0x90;
/// Lowest reason code of a failure.
const FAILURE: u8 = 0x80;
/// Number of publishes that a device sends without an acknowledgement.
const WINDOW: usize = 8;
/// Packet id of `SUBSCRIBE`, which no publish has.
const SUBSCRIBE_ID: u16 = u16::MAX;

pub(super) struct Device {
    pub(super) number: u32,
    pub(super) node: usize,
    pub(super) version: Version,
    pub(super) is_clean: bool,
    /// Filter and QoS of the subscription.
    pub(super) subscription: Option<(&'static str, Qos)>,
    /// Time since which all stores must know the subscription.
    pub(super) known_since: Option<Time>,
    pub(super) is_subscribed: bool,
    pub(super) is_connected: bool,
    /// The messages by their number. Each has its number plus one as its packet id.
    pub(super) published: Vec<Published>,
    pub(super) received: Vec<Delivery>,
    /// Bytes for the connection.
    pub(super) output: BytesMut,
    /// Unfinished publishes in the order of their retransmission, each with true after its `PUBREC`.
    unfinished: Vec<(u16, bool)>,
    /// Packet ids of received messages with QoS 2 that the broker has not released.
    unreleased: BTreeSet<u16>,
}

impl Device {
    pub(super) fn new(number: u32, node: usize, version: Version) -> Self {
        Self {
            number,
            node,
            version,
            is_clean: false,
            subscription: None,
            known_since: None,
            is_subscribed: false,
            is_connected: false,
            published: Vec::new(),
            received: Vec::new(),
            output: BytesMut::new(),
            unfinished: Vec::new(),
            unreleased: BTreeSet::new(),
        }
    }

    pub(super) const fn can_publish(&self) -> bool {
        self.is_connected && self.unfinished.len() < WINDOW
    }

    pub(super) const fn is_idle(&self) -> bool {
        self.is_connected && self.unfinished.is_empty() && self.is_subscribed == self.subscription.is_some()
    }

    pub(super) fn connect(&mut self) {
        self.is_connected = false;
        self.output.clear();
        let level = if self.version == Version::V5 { 5 } else { 4 };
        let head = [level, u8::from(self.is_clean) << 1, 0, 0];
        let never_expires = [id::SESSION_EXPIRY, 0xff, 0xff, 0xff, 0xff];
        let properties = self.properties(if self.is_clean { &[] } else { &never_expires });
        self.write(CONNECT, &[&text("MQTT"), &head, &properties, &text("device")]);
    }

    pub(super) fn publish(&mut self, message: Published) {
        self.published.push(message);
        let id = u16::try_from(self.published.len()).unwrap();
        self.unfinished.push((id, false));
        self.send(id, false);
    }

    /// Processes whole packets of the broker.
    pub(super) fn read(&mut self, mut packets: &[u8], now: Time) -> Result<(), Violation> {
        let limits = Limits { version: Some(self.version), is_v31: false, payload_bytes_max: u32::MAX };
        while let [first, length, body @ ..] = packets {
            // Only these two kinds are not also packets of a client. Both are short.
            let bytes = match *first {
                CONNACK if body[1] != 0 => 2 + usize::from(*length),
                CONNACK => self.on_connected(body[0] == 1).map(|()| 2 + usize::from(*length))?,
                SUBACK => {
                    self.is_subscribed = body[usize::from(*length) - 1] < FAILURE;
                    2 + usize::from(*length)
                }
                _ => {
                    let Ok(Next::Packet { packet, bytes }) = next_packet(packets, &limits) else {
                        return Err(Violation(format!("device {} cannot read {packets:?}", self.number)));
                    };
                    match packet {
                        Packet::Publish(publish) => self.on_message(&publish, now),
                        Packet::Step { step, id, code } => self.on_step(step, id, code, now),
                        _ => {}
                    }
                    bytes
                }
            };
            packets = &packets[bytes..];
        }
        Ok(())
    }

    fn on_connected(&mut self, is_present: bool) -> Result<(), Violation> {
        ensure!(is_present || self.is_clean || !self.is_subscribed, "device {} has lost its session", self.number);
        self.is_connected = true;
        if !is_present {
            self.is_subscribed = false;
            self.unreleased.clear();
        }
        if let Some((filter, qos)) = self.subscription.filter(|_| !self.is_subscribed) {
            self.write(SUBSCRIBE, &[&SUBSCRIBE_ID.to_be_bytes(), &self.properties(&[]), &text(filter), &[qos as u8]]);
        }
        for (id, is_received) in self.unfinished.clone() {
            if is_received { self.step(Step::Release, id) } else { self.send(id, true) }
        }
        Ok(())
    }

    fn on_message(&mut self, publish: &Publish<'_>, now: Time) {
        match publish.qos {
            Qos::Zero => {}
            Qos::One => self.step(Step::Ack, publish.id),
            Qos::Two => self.step(Step::Received, publish.id),
        }
        if publish.qos != Qos::Two || self.unreleased.insert(publish.id) {
            let (publisher, number) = std::str::from_utf8(publish.payload).unwrap().split_once(' ').unwrap();
            let message = (publisher.parse().unwrap(), number.parse().unwrap());
            let is_repeated_value = publish.is_duplicate
                && self.received.iter().any(|earlier| earlier.is_value && earlier.message == message);
            self.received.push(Delivery {
                message,
                qos: publish.qos,
                is_value: publish.retain,
                is_repeated_value,
                at: now,
            });
        }
    }

    fn on_step(&mut self, step: Step, id: u16, code: u8, now: Time) {
        if step == Step::Release {
            self.unreleased.remove(&id);
            return self.step(Step::Complete, id);
        }
        if step != Step::Complete {
            self.published[usize::from(id - 1)].fate =
                if code < FAILURE { Fate::Acknowledged(now) } else { Fate::Refused };
        }
        if step == Step::Received && code < FAILURE {
            self.unfinished.iter_mut().for_each(|(other, is_received)| *is_received |= *other == id);
            self.step(Step::Release, id);
        } else {
            self.unfinished.retain(|(other, _)| *other != id);
        }
    }

    fn send(&mut self, id: u16, is_duplicate: bool) {
        let Published { topic, qos, is_retained, expiry_seconds, .. } = self.published[usize::from(id - 1)];
        let expiry = expiry_seconds.map(|seconds| [&[id::MESSAGE_EXPIRY][..], &seconds.to_be_bytes()].concat());
        let payload = format!("{} {}", self.number, id - 1);
        encode::Delivery {
            version: self.version,
            topic: topic.as_bytes(),
            qos,
            retain: is_retained,
            is_duplicate,
            id,
            properties: &expiry.unwrap_or_default(),
            payload: payload.as_bytes(),
        }
        .encode_into(&mut self.output);
    }

    fn step(&mut self, step: Step, id: u16) {
        encode::step(&mut self.output, self.version, step, id, Code::Success, &[]);
    }

    /// Writes a packet that is shorter than 128 bytes.
    fn write(&mut self, first: u8, parts: &[&[u8]]) {
        let body = parts.concat();
        self.output.put_slice(&[first, u8::try_from(body.len()).unwrap()]);
        self.output.put_slice(&body);
    }

    fn properties(&self, properties: &[u8]) -> Vec<u8> {
        match self.version {
            Version::V3 => Vec::new(),
            Version::V5 => [&[u8::try_from(properties.len()).unwrap()], properties].concat(),
        }
    }
}

fn text(text: &str) -> Vec<u8> {
    [&u16::try_from(text.len()).unwrap().to_be_bytes(), text.as_bytes()].concat()
}
