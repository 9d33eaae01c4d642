//! Hashes the contents of a `PUBLISH`, to distinguish its retransmission from a new message with the same packet id.
//!
//! Stores keep the hash on disk, so it must be the same in every release. It is not cryptographic: a collision affects
//! only the client's own messages.

use glocal_core::hash::xxh64;

use super::packet::Publish;
use super::properties::{Value, id};

impl Publish<'_> {
    /// Returns a hash of QoS, retain flag, topic, properties and payload that is never 0. The caller must resolve a
    /// topic alias.
    ///
    /// It leaves out two properties that may change in a retransmission: the topic alias, and the Message Expiry
    /// Interval.
    #[must_use]
    pub fn fingerprint(&self) -> u64 {
        let mut hash = xxh64(self.topic.as_bytes(), (self.qos as u64) << 1 | u64::from(self.retain));
        for (id, value) in self.properties.iter().filter(|(id, _)| !matches!(*id, id::TOPIC_ALIAS | id::MESSAGE_EXPIRY))
        {
            let seed = xxh64(&[id], hash);
            hash = match value {
                Value::Number(number) => xxh64(&number.to_be_bytes(), seed),
                Value::Text(text) => xxh64(text.as_bytes(), seed),
                Value::Binary(bytes) => xxh64(bytes, seed),
                Value::Pair(name, text) => xxh64(text.as_bytes(), xxh64(name.as_bytes(), seed)),
            };
        }
        xxh64(self.payload, hash).max(1)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::super::reader::Reader;
    use super::super::{Properties, Qos};
    use super::*;

    fn with(properties: &[u8]) -> Publish<'_> {
        let allowed = [
            id::PAYLOAD_FORMAT,
            id::MESSAGE_EXPIRY,
            id::CONTENT_TYPE,
            id::RESPONSE_TOPIC,
            id::CORRELATION_DATA,
            id::TOPIC_ALIAS,
        ];
        let properties = Properties::read(&mut Reader(properties), &allowed).unwrap();
        Publish { topic: "a/b", qos: Qos::Two, id: 1, properties, payload: b"42", ..Publish::default() }
    }

    #[test]
    fn stored_fingerprints_stay_valid() {
        let all = b"\x11\x01\x01\x03\0\x01t\x09\0\x01c\x26\0\x01k\0\x01v";
        assert_eq!(
            [with(b"\0").fingerprint(), with(all).fingerprint()],
            [0x026a_d2a1_fec9_4eca, 0x6b77_5386_1264_0235]
        );
    }

    #[test]
    fn every_part_of_the_contents_counts_and_nothing_else() {
        let plain = with(b"\0");
        for same in [Publish { id: 2, is_duplicate: true, ..plain }, with(b"\x08\x02\0\0\0\x09\x23\0\x01")] {
            assert_eq!(same.fingerprint(), plain.fingerprint());
        }
        let payloads = Vec::from_iter((0..1000).map(|at| Vec::from_iter((0..1000).map(|place| u8::from(place == at)))));
        let mut all = vec![
            plain,
            Publish { topic: "a/b4", payload: b"2", ..plain },
            Publish { qos: Qos::One, ..plain },
            Publish { retain: true, ..plain },
            with(b"\x02\x01\x01"),
            with(b"\x04\x03\0\x01x"),
            with(b"\x04\x08\0\x01x"),
            with(b"\x04\x09\0\x01x"),
            with(b"\x06\x26\0\x01x\0\0"),
            with(b"\x06\x26\0\0\0\x01x"),
        ];
        all.extend(payloads.iter().map(|payload| Publish { payload, ..plain }));
        assert_eq!(all.iter().map(Publish::fingerprint).collect::<BTreeSet<_>>().len(), all.len());
    }
}
