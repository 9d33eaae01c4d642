//! A client of MQTT for the brokers of a sample. `openssl` carries its packets, because a client in this process would
//! find the certificates expired.

use std::io::{Read as _, Write as _};
use std::process::{Child, Command, Stdio};

use super::running::Running;
use crate::support::eventually_blocking;

/// First bytes of packets. That of `PUBLISH` also has the flags `DUP` and `RETAIN`, and the QoS.
const CONNECT: u8 = 0x10;
const CONNACK: u8 = 0x20;
const PUBLISH: u8 = 0x30;
const PUBACK: u8 = 0x40;
const PUBREC: u8 = 0x50;
const PUBREL: u8 = 0x62;
const PUBCOMP: u8 = 0x70;
const SUBSCRIBE: u8 = 0x82;
const SUBACK: u8 = 0x90;
const DUP: u8 = 0x08;

/// The broker ends a silent connection after 1.5 times this number of seconds, and so the wait of a failing test.
const KEEP_ALIVE_S: u8 = 60;

/// The MQTT port of a broker, and the client of `acme` that connects to it.
#[derive(Clone, Copy)]
pub(super) struct Port<'r> {
    pub(super) mesh: &'r Running,
    pub(super) number: u16,
    pub(super) agent: &'r str,
}

/// A connection, which ends with this value.
pub(super) struct Device {
    tls: Child,
    /// Packet ids that the broker has released.
    pub(super) released: Vec<u16>,
}

/// A message from the broker.
#[derive(Debug)]
pub(super) struct Delivery {
    pub(super) topic: String,
    pub(super) qos: u8,
    pub(super) id: u16,
    pub(super) is_repeat: bool,
    /// With MQTT 5, the properties precede the payload.
    pub(super) rest: Vec<u8>,
}

impl Port<'_> {
    /// Begins a clean session of MQTT 3.1.1.
    pub(super) fn connect(self) -> Device {
        self.open(&[4, 2, 0, KEEP_ALIVE_S], "").0
    }

    /// Resumes a stored session with MQTT 3.1.1.
    pub(super) fn resume(self, client_id: &str) -> Device {
        self.resume_with(&[4, 0, 0, KEEP_ALIVE_S], client_id)
    }

    /// Resumes a stored session with MQTT 5.
    pub(super) fn resume_with_properties(self, client_id: &str) -> Device {
        self.resume_with(&[5, 0, 0, KEEP_ALIVE_S, 0], client_id)
    }

    fn resume_with(self, head: &[u8], client_id: &str) -> Device {
        let (device, has_session) = self.open(head, client_id);
        assert!(has_session, "the session of {client_id} at port {} is lost", self.number);
        device
    }

    /// Also returns the flag Session Present. A broker refuses clients until it has opened its store.
    fn open(self, head: &[u8], client_id: &str) -> (Device, bool) {
        eventually_blocking("an accepted CONNECT", || {
            let mut device = Device { tls: self.tls(), released: Vec::new() };
            device.try_send(CONNECT, &[&sized("MQTT")[..], head, &sized(client_id)].concat())?;
            let (first, body) = device.try_read()?;
            (first == CONNACK && body[1] == 0).then_some((device, body[0] == 1))
        })
    }

    /// `openssl` sends only the first certificate of the file, so the broker needs the region's CA from the tenant's
    /// section.
    fn tls(self) -> Child {
        let [certificate, key] = ["pem", "key"].map(|kind| format!("agents/acme/{}@east.{kind}", self.agent));
        let mut tls = Command::new("openssl");
        tls.args(["s_client", "-quiet", "-connect", &format!("127.0.0.1:{}", self.number)]);
        tls.args(["-cert", &certificate, "-key", &key]).current_dir(self.mesh.sample.dir());
        tls.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap()
    }
}

impl Device {
    /// Subscribes with QoS 1.
    pub(super) fn subscribe(&mut self, filter: &str) {
        self.send(SUBSCRIBE, &[&[0, 1], &sized(filter)[..], &[1]].concat());
        assert_eq!(self.read(), (SUBACK, vec![0, 1, 1]));
    }

    /// Publishes with QoS 2, and completes the exchange.
    pub(super) fn publish(&mut self, topic: &str, payload: &str, id: u16) {
        self.exchange(0, topic, payload, id);
    }

    /// Works as [`Self::publish`], with the flag `DUP`.
    pub(super) fn repeat(&mut self, topic: &str, payload: &str, id: u16) {
        self.exchange(DUP, topic, payload, id);
    }

    fn exchange(&mut self, flags: u8, topic: &str, payload: &str, id: u16) {
        let id = id.to_be_bytes();
        self.send(PUBLISH | flags | (2 << 1), &[&sized(topic)[..], &id, payload.as_bytes()].concat());
        assert_eq!(self.read(), (PUBREC, id.to_vec()));
        self.send(PUBREL, &id);
        assert_eq!(self.read(), (PUBCOMP, id.to_vec()));
    }

    /// Returns the next message, which must have QoS 1 or 2. Answers it, and each release before it.
    pub(super) fn receive(&mut self) -> Delivery {
        let (mut first, mut body) = self.read();
        while first == PUBREL {
            self.released.push(number(&body));
            self.send(PUBCOMP, &body[..2]);
            (first, body) = self.read();
        }
        assert_eq!(first & 0xf0, PUBLISH, "{body:?}");
        let (topic, rest) = body[2..].split_at(number(&body).into());
        let qos = (first >> 1) & 3;
        self.send(if qos == 1 { PUBACK } else { PUBREC }, &rest[..2]);
        let topic = String::from_utf8(topic.to_vec()).unwrap();
        Delivery { topic, qos, id: number(rest), is_repeat: first & DUP != 0, rest: rest[2..].to_vec() }
    }

    /// Asserts that the next messages have this topic, and these payloads and levels of QoS.
    pub(super) fn gets(&mut self, topic: &str, messages: &[(&str, u8)]) {
        for (payload, qos) in messages {
            let delivery = self.receive();
            let text = String::from_utf8_lossy(&delivery.rest);
            assert_eq!((delivery.topic.as_str(), &*text, delivery.qos), (topic, *payload, *qos));
        }
    }

    fn send(&mut self, first: u8, body: &[u8]) {
        self.try_send(first, body).expect("an open connection");
    }

    fn try_send(&mut self, first: u8, body: &[u8]) -> Option<()> {
        let length = i8::try_from(body.len()).expect("a length of one byte").unsigned_abs();
        self.tls.stdin.as_mut()?.write_all(&[&[first, length], body].concat()).ok()
    }

    fn read(&mut self) -> (u8, Vec<u8>) {
        self.try_read().expect("a packet before the end of the connection")
    }

    /// Returns the first byte of a packet, and its body.
    fn try_read(&mut self) -> Option<(u8, Vec<u8>)> {
        let first = self.take(1)?[0];
        let mut length = 0;
        for shift in [0, 7, 14, 21] {
            let byte = self.take(1)?[0];
            length |= usize::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                break;
            }
        }
        Some((first, self.take(length)?))
    }

    fn take(&mut self, count: usize) -> Option<Vec<u8>> {
        let mut bytes = vec![0; count];
        self.tls.stdout.as_mut()?.read_exact(&mut bytes).ok()?;
        Some(bytes)
    }
}

impl Drop for Device {
    fn drop(&mut self) {
        let _ = self.tls.kill();
        let _ = self.tls.wait();
    }
}

fn sized(text: &str) -> Vec<u8> {
    [&u16::try_from(text.len()).unwrap().to_be_bytes(), text.as_bytes()].concat()
}

fn number(bytes: &[u8]) -> u16 {
    u16::from_be_bytes([bytes[0], bytes[1]])
}
