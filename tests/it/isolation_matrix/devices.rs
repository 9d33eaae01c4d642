//! The matrix for MQTT: each role uses each text of the tables as a topic and as a filter, in each naming mode.
//!
//! A topic is always a raw name of the client's own tenant. So grants, sinks, shared names and superusers' rights must
//! not apply.

use std::collections::BTreeSet;

use bytes::Buf as _;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};

use super::oracle::{NAMES, ROLES, Role, WILDCARDS, is_allowed, is_in_flat_rules, matches};
use super::stage::{NODES, Stage, samples};
use crate::support::fabric::{Credential, Fabric, Shape};
use crate::support::node::{GLOBAL, Mode, Process, REGION_B};
use crate::support::peer::{NATIVE, Stream, server_name, tls_of};
use crate::support::soon;

/// First bytes of packets, without the flags of `PUBLISH`.
const CONNECT: u8 = 0x10;
const CONNACK: u8 = 0x20;
const PUBLISH: u8 = 0x30;
const PUBACK: u8 = 0x40;
const SUBSCRIBE: u8 = 0x82;
const SUBACK: u8 = 0x90;
const SUBSCRIPTION_ID: u8 = 0x0b;
/// Subscription id of the last message, above those of all filters.
const END_ID: u8 = 127;
/// Lowest reason code of a refusal.
const REFUSED: u8 = 0x80;

/// Client of MQTT 5. It subscribes with QoS 0, so it needs to acknowledge nothing.
pub(crate) struct Device {
    stream: BufReader<Box<dyn Stream>>,
    /// Subscription ids and payloads of its messages.
    heard: BTreeSet<(u8, String)>,
}

impl Device {
    pub(crate) async fn open(fabric: &Fabric, at: std::net::SocketAddr, credential: Option<&Credential>) -> Self {
        let (device, code) = Self::connect(fabric, at, credential).await;
        assert_eq!(code, 0);
        device
    }

    /// Also returns the reason code of `CONNACK`.
    async fn connect(fabric: &Fabric, at: std::net::SocketAddr, credential: Option<&Credential>) -> (Self, u8) {
        let tls = tokio_rustls::TlsConnector::from(std::sync::Arc::new(tls_of(fabric, credential, NATIVE)));
        let tcp = tokio::net::TcpStream::connect(at).await.unwrap();
        tcp.set_nodelay(true).unwrap();
        let stream: Box<dyn Stream> = Box::new(tls.connect(server_name(), tcp).await.unwrap());
        let mut device = Self { stream: BufReader::new(stream), heard: BTreeSet::new() };
        device.send(CONNECT, &[&sized("MQTT"), &[5, 2, 0, 0, 0], &sized("")]).await;
        let code = device.answer(CONNACK).await[1];
        (device, code)
    }

    /// Publishes with QoS 1. Returns the answer as text if the broker refuses it.
    pub(crate) async fn publish(&mut self, topic: &str, payload: &str) -> Result<(), String> {
        self.send(PUBLISH | 2, &[&sized(topic), &[0, 1, 0], payload.as_bytes()]).await;
        let answer = self.answer(PUBACK).await;
        let is_refused = answer.get(2).is_some_and(|code| *code >= REFUSED);
        if is_refused { Err(answer.escape_ascii().to_string()) } else { Ok(()) }
    }

    async fn subscribe(&mut self, id: u8, filter: &str) {
        self.send(SUBSCRIBE, &[&[0, 1, 2, SUBSCRIPTION_ID, id], &sized(filter), &[0]]).await;
        self.answer(SUBACK).await;
    }

    async fn send(&mut self, first: u8, parts: &[&[u8]]) {
        let body = parts.concat();
        let length = u8::try_from(body.len()).ok().filter(|length| *length < 128).expect("a short packet");
        self.stream.write_all(&[&[first, length], &body[..]].concat()).await.unwrap();
        self.stream.flush().await.unwrap();
    }

    /// Returns the body of the next packet that is no message.
    async fn answer(&mut self, expected: u8) -> Vec<u8> {
        loop {
            if let Some((first, body)) = self.read().await {
                assert_eq!(first, expected, "{}", String::from_utf8_lossy(&body));
                return body;
            }
        }
    }

    /// Reads a packet. Keeps a message, and returns any other one.
    async fn read(&mut self) -> Option<(u8, Vec<u8>)> {
        let first = soon("a packet for a device", self.stream.read_u8()).await.unwrap();
        let mut length = usize::from(self.stream.read_u8().await.unwrap());
        if length >= 128 {
            length = length - 128 + 128 * usize::from(self.stream.read_u8().await.unwrap());
        }
        let mut body = vec![0; length];
        self.stream.read_exact(&mut body).await.unwrap();
        if first != PUBLISH {
            return Some((first, body));
        }
        let mut rest = &body[..];
        let topic_bytes = rest.get_u16();
        rest.advance(topic_bytes.into());
        let property_bytes = rest.get_u8();
        let (properties, payload) = rest.split_at(property_bytes.into());
        for property in properties.chunks(2) {
            assert_eq!(property[0], SUBSCRIPTION_ID);
            self.heard.insert((property[1], String::from_utf8_lossy(payload).into_owned()));
        }
        None
    }
}

fn sized(text: &str) -> Vec<u8> {
    [&u16::try_from(text.len()).unwrap().to_be_bytes(), text.as_bytes()].concat()
}

fn topic_of(text: &str) -> String {
    text.replace('.', "/").replace('*', "+").replace('>', "#")
}

/// Returns the raw name of [`topic_of`] a text.
fn name_of(text: &str) -> String {
    let name = match text.split_once('.') {
        Some(("T", rest)) => format!("%54.{rest}"),
        Some(("inbox", rest)) => format!("%69nbox.{rest}"),
        _ => text.to_owned(),
    };
    name.replace("..", "./.")
}

/// Returns true if the naming mode lets a role use a raw name or filter.
fn fits_mode(mode: Mode, role: &Role, writes: bool, name: &str) -> bool {
    mode != Mode::Flat || is_in_flat_rules(role, writes, name)
}

/// Publishes to each text. Returns the expected canary messages: their numbers and qualified names.
async fn publish_all(device: &mut Device, mode: Mode, role: &Role, first: usize) -> Vec<(u32, String)> {
    let mut expected = Vec::new();
    for (at, (text, _)) in NAMES.iter().enumerate() {
        let name = name_of(text);
        let may_write = is_allowed(role, true, role.tenant, &name) && fits_mode(mode, role, true, &name);
        for hops in [0, NODES.len() - 1] {
            let number = u32::try_from((first + at) * NODES.len() + hops).unwrap();
            let answer = device.publish(&topic_of(text), &format!("canary {hops} {number}")).await;
            assert_eq!(answer.is_ok(), may_write, "{mode:?}: {} publishes to '{text}': {answer:?}", role.name);
            expected.extend(may_write.then(|| (number, format!("T.{}.ctrl.{name}", role.tenant))));
        }
    }
    expected
}

/// Returns the texts that are filters in MQTT, with their subscription ids.
fn filters() -> impl Iterator<Item = (u8, &'static str)> {
    (1..).zip(NAMES.iter().chain(WILDCARDS).map(|(text, _)| *text).filter(|text| !text.contains(">.")))
}

/// Returns the samples that the subscriptions of a role must get from this distance.
fn expected_samples(mode: Mode, role: &Role, hops: usize) -> BTreeSet<(u8, String)> {
    let mut expected = BTreeSet::new();
    for sample in samples() {
        let [_, tenant, _, raw] = sample.splitn(4, '.').collect::<Vec<_>>()[..] else { panic!("{sample}") };
        let has_topic = !raw.starts_with("_INBOX") && !raw.starts_with("inbox");
        if tenant == role.tenant && is_allowed(role, false, tenant, raw) && has_topic {
            let allowed = filters().filter(|(_, text)| fits_mode(mode, role, false, &name_of(text)));
            let matching =
                allowed.filter(|(_, text)| matches(&name_of(text), raw) || text.strip_suffix(".>") == Some(raw));
            expected.extend(matching.map(|(id, _)| (id, format!("sample {hops} {sample}"))));
        }
    }
    expected
}

#[tokio::test(flavor = "multi_thread")]
async fn no_topic_leaves_its_tenant_and_none_is_refused_without_reason() {
    let hops = NODES.len() - 1;
    let mut stage = Stage::start("").await;
    for mode in Mode::ALL {
        stage.enter(mode).await;
        let mut devices = Vec::new();
        let mut canaries = BTreeSet::new();
        for (at, role) in ROLES.iter().enumerate() {
            let credential = stage.leaf(role.tenant, role.agent);
            let mut device = Device::open(&stage.fabric, stage.first().mqtt.unwrap(), credential.as_ref()).await;
            canaries.extend(publish_all(&mut device, mode, role, at * NAMES.len()).await);
            devices.push(device);
            stage.answer_pings().await;
        }
        assert_eq!(stage.await_marks().await, canaries, "{mode:?}");

        for device in &mut devices {
            for (id, text) in filters() {
                device.subscribe(id, &topic_of(text)).await;
            }
            stage.answer_pings().await;
        }
        stage.send_samples(&BTreeSet::from([hops])).await;
        for (role, mut device) in ROLES.iter().zip(devices) {
            let expected = expected_samples(mode, role, hops);
            // A sample of another tenant would come before the client's own later message.
            let end = format!("end of {}", role.name);
            let topic = format!("{}/end", role.tenant);
            device.subscribe(END_ID, &topic).await;
            device.publish(&topic, &end).await.unwrap();
            while !expected.is_subset(&device.heard) || !device.heard.iter().any(|(_, payload)| *payload == end) {
                assert_eq!(device.read().await, None);
            }
            device.heard.retain(|(_, payload)| payload.starts_with("sample"));
            assert_eq!(device.heard, expected, "{mode:?}: {}", role.name);
            stage.answer_pings().await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_device_of_another_region_is_refused_where_no_edge_leads_to_its_streams() {
    const SERVER_UNAVAILABLE: u8 = 0x88;
    let fabric = Fabric::shaped(&Shape { edge_tenants: ["\"*\"", "\"tenantB\""], ..Shape::default() });
    let with_home = |plan: String, id: &str| plan.replace(id, &format!("{id}\nhome = \"{GLOBAL}\""));
    fabric.edit_plan(|plan| ["id = \"tenantA\"", "id = \"tenantB\""].into_iter().fold(plan, with_home));
    let name = format!("name = \"{REGION_B}\"");
    fabric.edit_plan(|plan| plan.replace(&name, &format!("{name}\nmqtt_port = 8883")));
    let broker = Process::start_with(&fabric, REGION_B, &[("mqtt_port", "0")], &[]);
    // The edge of tenantB is only down, and anna is at the broker of her own region.
    for (agent, expected) in [("alice", SERVER_UNAVAILABLE), ("bob", 0), ("anna", 0)] {
        let (_, code) = Device::connect(&fabric, broker.at.mqtt.unwrap(), Some(&fabric.agent(agent))).await;
        assert_eq!(code, expected, "{agent}");
    }
}
