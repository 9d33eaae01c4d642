//! Invariants of the MQTT decoder for arbitrary input, and of the mappings of its topics and properties.

use bytes::BytesMut;
use glocal_core::name::{RawFilter, RawName};
use glocal_wire::mqtt::encode::Delivery;
use glocal_wire::mqtt::{Limits, Next, Packet, PropertyWriter, Publish, Version, headers, names, next_packet};

/// This limit is small, so that mutations can reach it.
const PAYLOAD: u32 = 300;

/// Checks one input before `CONNECT`, and after it in both versions. Returns the number of packets.
pub(crate) fn check(data: &[u8]) -> usize {
    [None, Some(Version::V3), Some(Version::V5)].into_iter().map(|version| check_session(data, version)).sum()
}

fn check_session(mut rest: &[u8], version: Option<Version>) -> usize {
    let mut limits = Limits { version, is_v31: version.is_none(), payload_bytes_max: PAYLOAD };
    let mut found = 0;
    loop {
        let (packet, bytes) = match next_packet(rest, &limits) {
            Ok(Next::Packet { packet, bytes }) => (packet, bytes),
            Ok(Next::Need(bytes)) => {
                assert!(rest.is_empty() || bytes > rest.len(), "{bytes} bytes wanted after {}", rest.len());
                assert!(bytes <= limits.publish_bytes_max().max(glocal_core::limits::MQTT_CONTROL_BYTES_MAX));
                return found;
            }
            Err(_) => return found,
        };
        // The packet does not depend on what follows it, and no part of it is taken for a packet or an error.
        assert_eq!(next_packet(&rest[..bytes], &limits), Ok(Next::Packet { packet, bytes }));
        for cut in [1, bytes / 2, bytes - 1] {
            assert!(matches!(next_packet(&rest[..cut], &limits), Ok(Next::Need(need)) if need <= bytes));
        }
        match packet {
            Packet::Connect(connect) => {
                limits.version = Some(connect.version);
                connect.will.iter().for_each(check_message);
            }
            Packet::Publish(publish) => {
                assert!(publish.payload.len() <= PAYLOAD as usize);
                check_message(&publish);
            }
            Packet::Subscribe { filters, .. } | Packet::Unsubscribe { filters, .. } => {
                assert!(filters.inspect(|(filter, _)| check_filter(filter)).count() > 0);
            }
            Packet::Step { .. } | Packet::Ping | Packet::Disconnect { .. } => {}
        }
        found += 1;
        rest = &rest[bytes..];
    }
}

/// Checks that a subscriber gets the same topic and properties, and that the name is neither reserved nor qualified.
fn check_message(publish: &Publish<'_>) {
    let mut name = Vec::new();
    let mut topic = Vec::new();
    let (Ok(()), Ok(block)) = (names::name_into(publish.topic, &mut name), headers::of_publish(publish)) else {
        return;
    };
    assert!(!name.starts_with(b"$") && !name.starts_with(b"T."), "{}", publish.topic);
    if let Ok(raw) = RawName::parse(&name) {
        assert!(raw.tokens().all(|token| token != "*" && token != ">"), "{}", publish.topic);
    }
    assert!(names::topic_into(&name, &mut topic) && topic == publish.topic.as_bytes(), "{}", publish.topic);

    let mut properties = PropertyWriter::default();
    headers::properties_into(&block, &mut properties);
    let Publish { qos, retain, payload, .. } = *publish;
    let (version, properties) = (Version::V5, properties.bytes());
    let delivery = Delivery { version, topic: &topic, qos, retain, is_duplicate: false, id: 1, properties, payload };
    let mut out = BytesMut::new();
    delivery.encode_into(&mut out);
    assert_eq!(out.len(), delivery.bytes());
    let again =
        next_packet(&out, &Limits { version: Some(version), is_v31: false, payload_bytes_max: u32::from(u16::MAX) });
    let Ok(Next::Packet { packet: Packet::Publish(again), .. }) = again else { panic!("{again:?}") };
    assert_eq!((again.topic, again.payload), (publish.topic, payload));
    // The session adds the expiry, because it depends on the time.
    if headers::Facts::read(&block).expiry.is_none() {
        assert_eq!(headers::of_publish(&again), Ok(block));
    }
}

fn check_filter(text: &str) {
    for filter in names::map_filter(text).into_iter().flat_map(|mapped| mapped.filters) {
        assert!(!filter.starts_with(b"$") && !filter.starts_with(b"T."), "{text}");
        if let Ok(raw) = RawFilter::parse(&filter) {
            let wildcards = raw.tokens().filter(|token| *token == "*" || *token == ">").count();
            assert!(wildcards <= text.matches(['+', '#']).count(), "{text}");
        }
    }
}
