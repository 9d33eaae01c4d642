//! Turns deliveries into the values of an insert, with one array for each column. It does no I/O.
//!
//! No message can make these values invalid: headers and payload are bytes, names have no NUL, and every number maps to
//! a valid value of its column.

use std::time::{Duration, SystemTime};

use glocal_client::{Origin, Pulled};
use glocal_core::name::SiteName;
use glocal_core::sender::SENDER_HEADER;
use glocal_pki::sha256;
use tokio_postgres::types::{ToSql, Type};

/// Names of the columns, in the order of [`Rows::values`].
pub(super) const COLUMNS: &str = r#""time", id, time_ns, stream, seq, site, sender, subject, headers, payload"#;

/// Length of an id, in bytes.
const ID_BYTES: usize = 16;

/// Columns of a batch.
#[derive(Default)]
pub(super) struct Rows<'m> {
    time: Vec<SystemTime>,
    id: Vec<Vec<u8>>,
    time_ns: Vec<i64>,
    stream: Vec<String>,
    seq: Vec<i64>,
    site: Vec<String>,
    sender: Vec<Option<String>>,
    subject: Vec<&'m str>,
    headers: Vec<Option<&'m [u8]>>,
    payload: Vec<&'m [u8]>,
}

impl<'m> Rows<'m> {
    /// Builds the columns of a batch. Returns `None` if a delivery has no timestamp; the source never queues one.
    pub(super) fn of(batch: &'m [Pulled]) -> Option<Self> {
        let mut rows = Self::default();
        for pulled in batch {
            let (message, origin) = (&pulled.message, pulled.origin()?);
            rows.time.push(time_of(origin.time_ns));
            rows.id.push(id_of(&origin));
            rows.time_ns.push(origin.time_ns.cast_signed());
            rows.stream.push(origin.stream);
            rows.seq.push(origin.seq.cast_signed());
            rows.site.push(origin.site.unwrap_or_else(|| SiteName::HOME.to_owned()));
            rows.sender.push(sender_in(message.header_block()));
            rows.subject.push(message.subject());
            let block = message.header_block();
            rows.headers.push(if block.is_empty() { None } else { Some(block) });
            rows.payload.push(message.payload());
        }
        Some(rows)
    }

    /// Returns the latest time of a row, in nanoseconds.
    pub(super) fn newest_ns(&self) -> u64 {
        self.time_ns.iter().max().map_or(0, |time_ns| time_ns.cast_unsigned())
    }

    /// Returns the parameters of the insert, in the order of [`COLUMNS`].
    pub(super) fn values(&self) -> [(&(dyn ToSql + Sync), Type); 10] {
        [
            (&self.time, Type::TIMESTAMPTZ_ARRAY),
            (&self.id, Type::BYTEA_ARRAY),
            (&self.time_ns, Type::INT8_ARRAY),
            (&self.stream, Type::TEXT_ARRAY),
            (&self.seq, Type::INT8_ARRAY),
            (&self.site, Type::TEXT_ARRAY),
            (&self.sender, Type::TEXT_ARRAY),
            (&self.subject, Type::TEXT_ARRAY),
            (&self.headers, Type::BYTEA_ARRAY),
            (&self.payload, Type::BYTEA_ARRAY),
        ]
    }
}

/// Returns the time in whole microseconds, as PostgreSQL keeps it.
fn time_of(time_ns: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_micros(time_ns / 1000)
}

/// Returns a hash of the message's identity, so that the key is short for any subject. `docs/internals/formats.md`
/// specifies the hash, so it must not change.
fn id_of(origin: &Origin) -> Vec<u8> {
    sha256(origin.id().as_bytes()).into_iter().take(ID_BYTES).collect()
}

/// Returns the sender that a store has recorded, unless it is not valid as PostgreSQL text.
fn sender_in(block: &[u8]) -> Option<String> {
    let mut lines = block.split(|byte| *byte == b'\n');
    let value = lines.find_map(|line| line.strip_prefix(SENDER_HEADER.as_bytes())?.strip_prefix(b":"))?;
    let sender = std::str::from_utf8(value).ok()?.trim();
    if sender.contains('\0') { None } else { Some(sender.to_owned()) }
}

#[cfg(test)]
mod tests {
    use glocal_core::text::hex;

    use super::*;

    #[test]
    fn an_id_is_the_same_in_every_release_and_at_a_renamed_site() {
        let id = |subject, seq, time_ns, site| hex(&id_of(&Origin::new("readings", subject, seq, time_ns, site)));
        assert_eq!(id("readings.a", 7, 5, Some("plant")), "fc646e88637e27dfac5a3a2e1c76f4e4");
        assert_eq!(id("readings.a", 7, 5, Some("north")), id("readings.a", 7, 5, Some("plant")));
        for other in [id("readings.b", 7, 5, None), id("readings.a", 8, 5, None), id("readings.a", 7, 6, None)] {
            assert_ne!(other, id("readings.a", 7, 5, None));
        }
    }

    #[test]
    fn a_sender_is_text_or_missing() {
        let sender = |line: &[u8]| sender_in(&[b"NATS/1.0\r\nA: \xff\r\n", line, b"\r\n\r\n"].concat());
        assert_eq!(sender(b"Glocal-Sender: acme/plant/press-7").as_deref(), Some("acme/plant/press-7"));
        for line in [&b"Glocal-Sender: a\0b"[..], b"Glocal-Sender: \xff", b"B: Glocal-Sender: a", b"Glocal-Senders: a"]
        {
            assert_eq!(sender(line), None);
        }
    }
}
