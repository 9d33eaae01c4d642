//! Packets by their bytes, and damaged ones.

use bytes::BytesMut;
use proptest::prelude::*;

use super::*;

const FIRST: Limits = Limits { version: None, is_v31: false, payload_bytes_max: 100 };
const V3: Limits = Limits { version: Some(Version::V3), ..FIRST };
const V5: Limits = Limits { version: Some(Version::V5), ..FIRST };

/// Valid packets, with the limits under which they are read.
const SAMPLES: [(&[u8], Limits); 9] = [
    (b"\x10\x19\0\x04MQTT\x84\xee\0\x3c\0\x01c\0\x01w\0\x01!\0\x01u\0\x01p", FIRST),
    (b"\x10\x1c\0\x04MQTT\x05\x04\0\0\x03\x21\0\x02\0\0\x05\x18\0\0\0\x09\0\x01w\0\x01!", FIRST),
    (b"\x3b\x09\0\x03a/b\0\x0742", V3),
    (b"\x30\x10\0\x01a\x0a\x23\0\x01\x26\0\x01k\0\x01v42", V5),
    (b"\x82\x0d\0\x01\x02\x0b\x05\0\x01a\x2d\0\x01#\0", V5),
    (b"\xa2\x05\0\x01\0\x01a", V3),
    (b"\x50\x03\0\x07\x80", V5),
    (b"\xe0\x07\x04\x05\x11\0\0\0\x09", V5),
    (b"\xc0\0", V3),
];

fn sample(index: usize) -> Packet<'static> {
    let (bytes, limits) = SAMPLES[index];
    match next_packet(bytes, &limits) {
        Ok(Next::Packet { packet, bytes: used }) if used == bytes.len() => packet,
        other => panic!("sample {index}: {other:?}"),
    }
}

#[test]
fn mqtt_3_1_has_its_own_exceptions() {
    // The flags announce a user name, which is missing.
    let connect = next_packet(b"\x10\x0f\0\x06MQIsdp\x03\x82\0\0\0\x01c", &FIRST);
    let Ok(Next::Packet { packet: Packet::Connect(connect), .. }) = connect else { panic!("{connect:?}") };
    assert_eq!(
        (connect.version, connect.is_v31, connect.is_bridge, connect.client_id),
        (Version::V3, true, false, "c")
    );
    assert!(next_packet(b"\x10\x0d\0\x04MQTT\x04\x82\0\0\0\x01c", &FIRST).is_err());
    for repeat in [&b"\x6a\x02\0\x01"[..], b"\x8a\x06\0\x01\0\x01a\0", b"\xaa\x05\0\x01\0\x01a"] {
        assert!(matches!(next_packet(repeat, &Limits { is_v31: true, ..V3 }), Ok(Next::Packet { .. })));
        assert!(next_packet(repeat, &V3).is_err());
    }
}

#[test]
fn packets_are_read_by_their_bytes() {
    let Packet::Connect(bridge) = sample(0) else { panic!() };
    let will = Publish { topic: "w", qos: Qos::One, retain: true, payload: b"!", ..Publish::default() };
    assert_eq!((bridge.version, bridge.is_bridge, bridge.is_clean), (Version::V3, true, true));
    assert_eq!((bridge.keep_alive, bridge.client_id, bridge.will), (60, "c", Some(will)));
    let Packet::Connect(connect) = sample(1) else { panic!() };
    assert_eq!(connect.properties.number(id::RECEIVE_MAXIMUM), Some(2));
    assert_eq!(connect.will.unwrap().properties.number(id::WILL_DELAY), Some(9));

    assert_eq!(sample(2), Packet::Publish(Publish { topic: "a/b", id: 7, is_duplicate: true, payload: b"42", ..will }));
    let Packet::Publish(aliased) = sample(3) else { panic!() };
    assert_eq!((aliased.properties.number(id::TOPIC_ALIAS), aliased.payload), (Some(1), &b"42"[..]));
    let Packet::Subscribe { id: 1, subscription_id: Some(5), filters } = sample(4) else { panic!() };
    let options = Options { qos: Qos::One, no_local: true, retain_as_published: true, retain_handling: 2 };
    assert_eq!(filters.collect::<Vec<_>>(), [("a", options), ("#", Options::default())]);
    assert_eq!(options.to_byte(), 0x2d);
    assert!(matches!(sample(5), Packet::Unsubscribe { id: 1, filters } if filters.count() == 1));
    assert_eq!(sample(6), Packet::Step { step: Step::Received, id: 7, code: 0x80 });
    assert_eq!(sample(7), Packet::Disconnect { code: 4, session_expiry: Some(9) });
    assert_eq!(sample(8), Packet::Ping);
}

#[test]
fn every_truncation_asks_for_more() {
    for (bytes, limits) in SAMPLES {
        for end in 1..bytes.len() {
            let next = next_packet(&bytes[..end], &limits);
            assert!(matches!(next, Ok(Next::Need(need)) if end < need && need <= bytes.len()), "{bytes:?} at {end}");
        }
    }
}

#[test]
fn broken_packets_are_refused_with_their_reason_and_large_ones_before_their_body() {
    use Code::{MalformedPacket, PacketTooLarge, ProtocolError, UnsupportedVersion};
    let large = [&b"\x30\x68\0\x01a"[..], &[0; 101]].concat();
    let many = [&b"\xa2\x85\x18\0\x01"[..], &b"\0\x01a".repeat(1025)].concat();
    for (bytes, limits, code) in [
        (&b"GET"[..], FIRST, ProtocolError),
        (b"\x10", V3, ProtocolError),
        (b"\x10\x09\0\x06MQIsdp\x04", FIRST, UnsupportedVersion),
        (b"\x10\x0c\0\x04MQTT\x04\x03\0\0\0\0", FIRST, MalformedPacket),
        (b"\x10\x81\x80\x08", FIRST, PacketTooLarge),
        (b"\x30\xff\xff\xff\x7f", V3, PacketTooLarge),
        (&large, V3, PacketTooLarge),
        (b"\x30\xff\xff\xff\xff", V3, MalformedPacket),
        (b"\x36\x05\0\x01a\0\x01", V3, MalformedPacket),
        (b"\x32\x05\0\x01a\0\0", V3, ProtocolError),
        (b"\x30\x03\0\x01\0", V3, MalformedPacket),
        (b"\x30\x08\0\x01a\x04\x01\x01\x01\x01", V5, ProtocolError),
        (b"\x30\x06\0\x01a\x02\x0b\x01", V5, ProtocolError),
        (b"\x82\x02\0\x01", V3, MalformedPacket),
        (b"\x82\x06\0\x01\0\x01a\x04", V3, MalformedPacket),
        (&many, V3, ProtocolError),
        (b"\x60\x02\0\x01", V3, MalformedPacket),
        (b"\x40\x03\0\x01\0", V3, MalformedPacket),
        (b"\x20\x02\0\0", V3, MalformedPacket),
    ] {
        assert_eq!(next_packet(bytes, &limits).map_err(|error| error.code()), Err(code), "{bytes:?}");
    }
    assert_eq!(version_of(b"\x10\x81\x80\x08\0\x04MQTT\x05"), Some(Version::V5));
}

#[test]
fn answers_have_the_form_of_their_version() {
    let written = |version| {
        let mut out = BytesMut::new();
        let reason = encode::reason("r");
        encode::connack(&mut out, version, false, Code::NotAuthorized, &[]);
        encode::step(&mut out, version, Step::Release, 7, Code::PacketIdNotFound, reason.bytes());
        encode::suback(&mut out, version, 7, &[1, 0x87], &[]);
        encode::unsuback(&mut out, version, 7, &[0x11]);
        encode::disconnect(&mut out, version, Code::SessionTakenOver, &[]);
        out
    };
    assert_eq!(written(Version::V3), &b"\x20\x02\0\x05\x62\x02\0\x07\x90\x04\0\x07\x01\x80\xb0\x02\0\x07"[..]);
    let v5 =
        b"\x20\x03\0\x87\0\x62\x08\0\x07\x92\x04\x1f\0\x01r\x90\x05\0\x07\0\x01\x87\xb0\x04\0\x07\0\x11\xe0\x02\x8e\0";
    assert_eq!(written(Version::V5), &v5[..]);
}

proptest! {
    #[test]
    fn a_delivery_has_its_announced_size_and_is_read_again(bytes in prop_oneof![100..140usize, 16_360..16_390usize], is_v5: bool) {
        let version = if is_v5 { Version::V5 } else { Version::V3 };
        let payload = &vec![7; bytes];
        let (qos, retain, id) = (Qos::Two, true, 9);
        let delivery = encode::Delivery { version, topic: b"a", qos, retain, is_duplicate: true, id, properties: &[], payload };
        let mut out = BytesMut::new();
        delivery.encode_into(&mut out);
        let packet = Packet::Publish(Publish { topic: "a", qos, retain, is_duplicate: true, id, payload, ..Publish::default() });
        let limits = Limits { version: Some(version), is_v31: false, payload_bytes_max: 1 << 20 };
        prop_assert_eq!(next_packet(&out, &limits), Ok(Next::Packet { packet, bytes: delivery.bytes() }));
    }

    #[test]
    fn damaged_packets_never_panic(damage in proptest::collection::vec((0..32usize, any::<u8>()), 1..4)) {
        for (bytes, limits) in SAMPLES {
            let mut bytes = bytes.to_vec();
            let length = bytes.len();
            damage.iter().for_each(|(at, byte)| bytes[at % length] = *byte);
            if let Ok(Next::Packet { packet, bytes: used }) = next_packet(&bytes, &limits) {
                prop_assert!(used <= length);
                if let Packet::Publish(publish) = packet {
                    let _ = headers::of_publish(&publish);
                }
            }
        }
    }
}
