//! Test helper: an MQTT client that drives a session's state machine as the broker does, and shows the broker's packets
//! as text.

use std::fmt::Write as _;
use std::sync::Arc;
use std::task::{Context, Waker};

use bytes::BytesMut;
use glocal_core::access::identity::Role;
use glocal_core::mqtt::stored::StoreState;
use glocal_wire::mqtt::{Qos, Version, encode};

use super::{DisconnectKind, MqttEnd, MqttSession};
use crate::session::client::Effects;
use crate::session::machine::Machine as _;
use crate::testing::{Node, principal};

mod stub_store;

pub(crate) use stub_store::StubStore;

/// Contents of a `CONNECT`.
#[derive(Clone, Copy)]
pub(crate) struct Hello<'h> {
    pub(crate) tenant: &'h str,
    pub(crate) agent: &'h str,
    pub(crate) level: u8,
    pub(crate) id: &'h str,
    pub(crate) is_clean: bool,
    pub(crate) properties: &'h [u8],
    /// Topic and properties of a will with the payload `gone`.
    pub(crate) will: Option<(&'h str, &'h [u8])>,
    /// QoS and retain flag of the will, as in `CONNECT`.
    pub(crate) will_flags: u8,
}

pub(crate) const V3: Hello<'_> = Hello {
    tenant: "tenantA",
    agent: "alice",
    level: 4,
    id: "v3",
    is_clean: true,
    properties: b"",
    will: None,
    will_flags: 0x08,
};
pub(crate) const V5: Hello<'_> = Hello { level: 5, id: "v5", ..V3 };

pub(crate) struct Device {
    pub(crate) session: MqttSession,
    pub(crate) end: Option<MqttEnd>,
    version: Version,
    effects: Effects,
    input: BytesMut,
    output: BytesMut,
}

impl Device {
    /// Sends `CONNECT`. If tenantA has a home, a broker without a session store gets a stub.
    pub(crate) fn open(node: &mut Node, hello: Hello<'_>) -> Self {
        let tenant = node.tenant("tenantA");
        if tenant.section().streams.is_some() && tenant.session_store() == StoreState::Off {
            node.open_stub_store();
        }
        Self::open_without_stub(node, hello)
    }

    pub(crate) fn open_without_stub(node: &mut Node, hello: Hello<'_>) -> Self {
        let principal = principal(hello.tenant, hello.agent, Role::Tenant);
        let mut device = Self {
            session: MqttSession::new(
                Arc::clone(&node.shared),
                Arc::clone(&node.parked_sessions),
                principal,
                0xabcd,
                None,
            ),
            end: None,
            version: if hello.level == 5 { Version::V5 } else { Version::V3 },
            effects: Effects::default(),
            input: BytesMut::new(),
            output: BytesMut::new(),
        };
        let flags = u8::from(hello.is_clean) << 1 | if hello.will.is_some() { 0x04 | hello.will_flags } else { 0 };
        let mut body =
            [text("MQTT"), vec![hello.level, flags, 0, 60], device.properties(hello.properties), text(hello.id)]
                .concat();
        if let Some((topic, properties)) = hello.will {
            body.extend([device.properties(properties), text(topic), text("gone")].concat());
        }
        device.input.extend(packet(0x10, &body));
        device.run(node);
        device
    }

    /// Returns a device with a new session, which has subscribed to some filters with these options.
    pub(crate) fn with(node: &mut Node, hello: Hello<'_>, filters: &[(&str, u8)]) -> Self {
        let mut device = Self::open(node, hello);
        assert_eq!(device.read(node), ["CONNACK 00 00"]);
        for (filter, options) in filters {
            assert_eq!(device.subscribe(node, filter, *options, b""), [format!("SUBACK {:02x}", options & 3)]);
        }
        device
    }

    fn properties(&self, properties: &[u8]) -> Vec<u8> {
        if self.version == Version::V3 {
            Vec::new()
        } else {
            [&[u8::try_from(properties.len()).unwrap()], properties].concat()
        }
    }

    pub(crate) fn subscribe(&mut self, node: &mut Node, filter: &str, options: u8, properties: &[u8]) -> Vec<String> {
        self.send(node, &packet(0x82, &[vec![0, 1], self.properties(properties), text(filter), vec![options]].concat()))
    }

    pub(crate) fn unsubscribe(&mut self, node: &mut Node, filter: &str) -> Vec<String> {
        self.send(node, &packet(0xa2, &[vec![0, 1], self.properties(b""), text(filter)].concat()))
    }

    /// Publishes `topic=payload`. A `!` in front sets the retain flag.
    pub(crate) fn publish(&mut self, node: &mut Node, message: &str, qos: u8, id: u16) -> Vec<String> {
        self.publish_with(node, message, qos, id, b"")
    }

    pub(crate) fn publish_with(
        &mut self,
        node: &mut Node,
        message: &str,
        qos: u8,
        id: u16,
        properties: &[u8],
    ) -> Vec<String> {
        self.send(node, &self.publish_packet(message, qos, id, properties))
    }

    /// Publishes a message again, with the DUP flag.
    pub(crate) fn repeat(&mut self, node: &mut Node, message: &str, qos: u8, id: u16) -> Vec<String> {
        let mut bytes = self.publish_packet(message, qos, id, b"");
        bytes[0] |= 8;
        self.send(node, &bytes)
    }

    fn publish_packet(&self, message: &str, qos: u8, id: u16, properties: &[u8]) -> BytesMut {
        let (topic, payload) = message.trim_start_matches('!').split_once('=').unwrap();
        let (topic, payload, retain) = (topic.as_bytes(), payload.as_bytes(), message.starts_with('!'));
        let (version, qos) = (self.version, Qos::from_bits(qos).unwrap());
        let mut bytes = BytesMut::new();
        encode::Delivery { version, topic, qos, retain, is_duplicate: false, id, properties, payload }
            .encode_into(&mut bytes);
        bytes
    }

    /// Sends bytes, and returns all packets for the device.
    pub(crate) fn send(&mut self, node: &mut Node, bytes: &[u8]) -> Vec<String> {
        self.input.extend_from_slice(bytes);
        self.read(node)
    }

    pub(crate) fn read(&mut self, node: &mut Node) -> Vec<String> {
        self.run(node);
        let output = self.output.split();
        let mut rest = &output[..];
        std::iter::from_fn(|| (!rest.is_empty()).then(|| show(&mut rest, self.version))).collect()
    }

    /// Ends the connection without a word.
    pub(crate) fn part(&mut self, node: &mut Node, disconnect_kind: DisconnectKind) {
        self.end.get_or_insert(MqttEnd::Disconnected);
        self.session.detach(disconnect_kind, node.now);
        self.run(node);
    }

    /// Lets the machine work until it waits. It gets only the calls for which it has asked.
    pub(crate) fn run(&mut self, node: &mut Node) {
        let now = node.now;
        let mut has_input = true;
        for _ in 0..10_000 {
            let is_ready = self.session.poll_work(&Context::from_waker(Waker::noop()), true).is_ready();
            let has_work =
                !self.session.is_over() && (is_ready || self.session.wakes_at().is_some_and(|time| time <= now));
            let result = if has_input && self.end.is_none() {
                let used = self.session.on_bytes(&self.input, now, &mut self.effects);
                has_input = self.effects.more || !self.effects.commands.is_empty();
                used.map(|used| drop(self.input.split_to(used)))
            } else if has_work {
                has_input |= self.effects.waits;
                self.session.work(16 * 1024, now, &mut self.effects)
            } else {
                return;
            };
            self.carry_out(node);
            if let Err(end) = result {
                self.session.write_error(&end, &mut self.output);
                self.session.detach(DisconnectKind::Lost, now);
                self.end = Some(end);
            }
        }
        panic!("the machine never rests");
    }

    fn carry_out(&mut self, node: &mut Node) {
        self.effects.flush(&node.shared, node.now);
        self.output.extend(self.effects.replies.split());
        for command in self.effects.commands.drain(..) {
            node.driver.apply(command);
        }
        node.driver.commit(node.now);
        node.run_stub_store();
    }
}

fn text(text: &str) -> Vec<u8> {
    [&u16::try_from(text.len()).unwrap().to_be_bytes(), text.as_bytes()].concat()
}

fn packet(first: u8, body: &[u8]) -> Vec<u8> {
    let [low, high] = [body.len() % 128, body.len() / 128].map(|digit| u8::try_from(digit).unwrap());
    let head = if high == 0 { vec![first, low] } else { vec![first, low | 0x80, high] };
    [&head, body].concat()
}

/// Takes the bytes after a variable byte integer with their number.
fn counted<'b>(rest: &mut &'b [u8]) -> &'b [u8] {
    let digits = rest.split_off(..=rest.iter().position(|byte| *byte < 0x80).unwrap()).unwrap();
    rest.split_off(..digits.iter().rev().fold(0, |sum, digit| sum << 7 | usize::from(digit & 0x7f))).unwrap()
}

/// Takes one packet. A message is shown as `!topic=payload q1 #7 dup [properties]`, without the parts that it lacks.
fn show(rest: &mut &[u8], version: Version) -> String {
    let first = *rest.split_off_first().unwrap();
    let mut body = counted(rest);
    let number = |body: &mut &[u8]| u16::from_be_bytes(body.split_off(..2).unwrap().try_into().unwrap());
    let properties = |body: &mut &[u8]| if version == Version::V5 { counted(body).to_vec() } else { Vec::new() };
    let hex = |bytes: &[u8]| bytes.iter().fold(String::new(), |text, byte| format!("{text} {byte:02x}"));
    match first >> 4 {
        2 => format!("CONNACK{}", hex(&body[..2])),
        3 => {
            let length = usize::from(number(&mut body));
            let topic = String::from_utf8_lossy(body.split_off(..length).unwrap());
            let mut facts =
                if first & 6 == 0 { String::new() } else { format!(" q{} #{}", first >> 1 & 3, number(&mut body)) };
            facts.push_str(if first & 8 == 0 { "" } else { " dup" });
            let properties = properties(&mut body);
            if !properties.is_empty() {
                write!(facts, " [{}]", properties.escape_ascii()).unwrap();
            }
            format!("{}{topic}={}{facts}", if first & 1 == 0 { "" } else { "!" }, String::from_utf8_lossy(body))
        }
        kind @ 4..=7 => {
            let name = ["PUBACK", "PUBREC", "PUBREL", "PUBCOMP"][usize::from(kind - 4)];
            format!("{name} #{}{}", number(&mut body), hex(&body[..body.len().min(1)]))
        }
        kind @ (9 | 11) => {
            let _ = (number(&mut body), properties(&mut body));
            format!("{}{}", if kind == 9 { "SUBACK" } else { "UNSUBACK" }, hex(body))
        }
        13 => "PINGRESP".to_owned(),
        _ => format!("DISCONNECT{}", hex(&body[..1])),
    }
}
