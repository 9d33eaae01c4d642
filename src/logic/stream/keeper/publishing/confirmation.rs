//! Encodes JetStream's `PubAck`, the acknowledgement of a publish that was stored.

use bytes::Bytes;
use serde::Serialize;

/// JSON text that precedes the values of `stream`, `domain` and `seq`.
const STREAM_PREFIX: &str = r#"{"stream":""#;
const DOMAIN_PREFIX: &str = r#"","domain":""#;
const SEQ_PREFIX: &str = r#"","seq":"#;

/// Body of a `PubAck`.
#[derive(Debug, Default, Serialize)]
pub(in crate::keeper) struct Confirmation<'s> {
    pub(in crate::keeper) stream: &'s str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::keeper) domain: Option<&'s str>,
    pub(in crate::keeper) seq: u64,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(in crate::keeper) duplicate: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::keeper) val: Option<&'s str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::keeper) batch: Option<&'s str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::keeper) count: Option<u64>,
}

impl Confirmation<'_> {
    /// Returns the JSON. The common form is built by concatenation, because the serializer takes four times as long.
    pub(in crate::keeper) fn encode(&self) -> Bytes {
        let Self { stream, domain, seq, duplicate: false, val: None, batch: None, count: None } = *self else {
            return self.serialize_all();
        };
        if needs_escapes(stream) || domain.is_some_and(needs_escapes) {
            return self.serialize_all();
        }
        let mut digits = itoa::Buffer::new();
        let seq = digits.format(seq);
        let domain_bytes = domain.map_or(0, |domain| DOMAIN_PREFIX.len() + domain.len());
        // A string with spare capacity would need a second allocation to become `Bytes`.
        let mut json =
            String::with_capacity(STREAM_PREFIX.len() + stream.len() + domain_bytes + SEQ_PREFIX.len() + seq.len() + 1);
        json.push_str(STREAM_PREFIX);
        json.push_str(stream);
        if let Some(domain) = domain {
            json.push_str(DOMAIN_PREFIX);
            json.push_str(domain);
        }
        json.push_str(SEQ_PREFIX);
        json.push_str(seq);
        json.push('}');
        json.into()
    }

    fn serialize_all(&self) -> Bytes {
        serde_json::to_vec(self).unwrap_or_default().into()
    }
}

fn needs_escapes(text: &str) -> bool {
    text.bytes().any(|byte| matches!(byte, ..b' ' | b'"' | b'\\'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_joined_form_is_that_of_the_serializer() {
        for byte in 0..=u8::MAX {
            let name = format!("a{}", char::from(byte));
            for (stream, domain) in [(&*name, None), (&*name, Some("plant")), ("ORDERS", Some(&*name))] {
                let confirmation = Confirmation { stream, domain, seq: u64::MAX >> (byte % 64), ..Default::default() };
                assert_eq!(confirmation.encode(), confirmation.serialize_all());
            }
        }
    }
}
