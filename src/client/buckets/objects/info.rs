//! The metadata (*description*) of an object in a bucket, and its JSON. Any client of the tenant can write a
//! description, so it is checked like all input.

use std::collections::BTreeMap;
use std::time::SystemTime;

use base64::Engine as _;
use base64::engine::general_purpose::{URL_SAFE, URL_SAFE_NO_PAD};
use serde::Deserialize;
use serde_json::{Value, json};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::buckets::BucketError;
use crate::stored::StoredMessage;

const DIGEST_PREFIX: &str = "SHA-256=";

/// Metadata that the writer of an object chooses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ObjectMeta {
    /// Name of the object. The name can be any text, so it is not safe to use as a file path.
    pub name: String,
    /// Human-readable description.
    pub description: String,
    /// Headers, each with its values.
    pub headers: BTreeMap<String, Vec<String>>,
    /// Application-defined key-value pairs.
    pub metadata: BTreeMap<String, String>,
}

/// Metadata of a stored object or a link.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ObjectInfo {
    /// Name of the bucket.
    pub bucket: String,
    /// Name of the object, and the other metadata that its writer chose.
    pub meta: ObjectMeta,
    /// Size in bytes.
    pub size: u64,
    /// Number of chunks.
    pub chunks: u64,
    /// SHA-256 of the contents. A link has none.
    pub sha256: Option<[u8; 32]>,
    /// Time at which the object was stored.
    pub time: SystemTime,
    /// Target, if this is a link.
    pub link: Option<ObjectLink>,
    /// Last token of the chunks' subject. Each upload gets a new id.
    pub id: String,
}

/// Target of a link.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct ObjectLink {
    /// Name of a bucket.
    pub bucket: String,
    /// Name of an object, or `None` for the whole bucket.
    pub name: Option<String>,
}

/// JSON of a description. Clients leave out keys, or set them to null.
#[derive(Deserialize)]
struct Description {
    description: Option<String>,
    headers: Option<BTreeMap<String, Values>>,
    metadata: Option<BTreeMap<String, String>>,
    options: Option<Options>,
    nuid: Option<String>,
    size: Option<u64>,
    chunks: Option<u64>,
    digest: Option<String>,
    deleted: Option<bool>,
}

#[derive(Deserialize)]
struct Options {
    link: Option<ObjectLink>,
}

/// Values of a header. nats-py stores a single one without a list.
#[derive(Deserialize)]
#[serde(untagged)]
enum Values {
    One(String),
    Many(Vec<String>),
}

impl ObjectMeta {
    /// Returns metadata that contains only a name.
    pub fn new(name: impl Into<String>) -> Self {
        Self { name: name.into(), ..Self::default() }
    }
}

impl ObjectInfo {
    /// Reads a stored description. Returns `None` if it marks a deleted object.
    pub(in crate::buckets) fn read(bucket: &str, message: &StoredMessage) -> Result<Option<Self>, BucketError> {
        // Take the name from the subject and not from the JSON, because clients look objects up by subject.
        let token = message.subject.rsplit('.').next().unwrap_or_default();
        let name = decode(token).map(name_from_bytes);
        let damaged = |reason: &str| BucketError::Damaged {
            name: name.clone().unwrap_or_else(|| token.to_owned()),
            reason: reason.to_owned(),
        };
        // The home writes a marker with this header when the subject has expired.
        if message.headers.value("Nats-Marker-Reason").is_some() {
            return Ok(None);
        }
        let stored: Description =
            serde_json::from_slice(&message.payload).map_err(|_| damaged("its description is malformed"))?;
        if stored.deleted == Some(true) {
            return Ok(None);
        }

        let link = stored.options.and_then(|options| options.link);
        let link = link.map(|link| ObjectLink { name: link.name.filter(|name| !name.is_empty()), ..link });
        let id = stored.nuid.unwrap_or_default();
        // Only a link may lack an id, because it has no chunks.
        if !(is_id(&id) || id.is_empty() && link.is_some()) {
            return Err(damaged("its description has no usable id of its chunks"));
        }
        let headers = stored.headers.unwrap_or_default().into_iter().map(|(name, values)| match values {
            Values::One(value) => (name, vec![value]),
            Values::Many(values) => (name, values),
        });
        let meta = ObjectMeta {
            name: name.clone().ok_or_else(|| damaged("its name is not in base64"))?,
            description: stored.description.unwrap_or_default(),
            headers: headers.collect(),
            metadata: stored.metadata.unwrap_or_default(),
        };
        Ok(Some(Self {
            bucket: bucket.to_owned(),
            meta,
            size: stored.size.unwrap_or(0),
            chunks: stored.chunks.unwrap_or(0),
            sha256: stored.digest.as_deref().and_then(parse_digest),
            time: message.time,
            link,
            id,
        }))
    }

    /// Returns the JSON for an object with chunks of this size.
    pub(super) fn description(&self, chunk_bytes: usize) -> Value {
        let ObjectMeta { name, description, headers, metadata } = &self.meta;
        let members = [
            ("name", json!(name)),
            ("description", json!(Some(description).filter(|text| !text.is_empty()))),
            ("headers", json!(Some(headers).filter(|map| !map.is_empty()))),
            ("metadata", json!(Some(metadata).filter(|map| !map.is_empty()))),
            ("options", json!({ "max_chunk_size": chunk_bytes })),
            ("bucket", json!(self.bucket)),
            ("nuid", json!(self.id)),
            ("size", json!(self.size)),
            ("chunks", json!(self.chunks)),
            ("digest", json!(self.sha256.map(|digest| format!("{DIGEST_PREFIX}{}", URL_SAFE.encode(digest))))),
            // Most clients use the time of the message instead, but nats-py shows this field.
            ("mtime", json!(OffsetDateTime::from(self.time).format(&Rfc3339).ok())),
        ];
        members.into_iter().filter(|(_, value)| !value.is_null()).collect()
    }
}

/// Returns the description that marks an object as deleted.
pub(super) fn deletion(bucket: &str, name: &str, id: &str) -> Value {
    json!({ "name": name, "bucket": bucket, "nuid": id, "size": 0, "chunks": 0, "deleted": true })
}

/// Returns true if `id` is one literal subject token. An id with a wildcard would match the chunks of all objects.
pub(super) fn is_id(id: &str) -> bool {
    !id.is_empty() && id.bytes().all(|byte| byte.is_ascii_graphic() && !b".*>".contains(&byte))
}

fn parse_digest(digest: &str) -> Option<[u8; 32]> {
    let (prefix, text) = digest.split_at_checked(DIGEST_PREFIX.len())?;
    if !prefix.eq_ignore_ascii_case(DIGEST_PREFIX) {
        return None;
    }
    decode(text)?.try_into().ok()
}

/// Decodes URL-safe base64. The padding is optional, because some clients omit it.
fn decode(text: &str) -> Option<Vec<u8>> {
    URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).ok()
}

/// Returns the name with these bytes. nats.js encodes names in Latin-1, and other clients in UTF-8.
fn name_from_bytes(bytes: Vec<u8>) -> String {
    String::from_utf8(bytes).unwrap_or_else(|error| error.as_bytes().iter().copied().map(char::from).collect())
}

/// Returns `name` in Latin-1, as nats.js stores it. Returns `None` if the name has no Latin-1 encoding, or if that
/// encoding is also valid UTF-8.
pub(super) fn latin_1(name: &str) -> Option<Vec<u8>> {
    let bytes: Vec<u8> = name.chars().map(|letter| u8::try_from(letter).ok()).collect::<Option<_>>()?;
    if str::from_utf8(&bytes).is_ok() { None } else { Some(bytes) }
}

#[cfg(test)]
mod tests {
    use glocal_core::headers::Headers;

    use super::*;

    fn read(description: &str) -> Result<Option<ObjectInfo>, BucketError> {
        let message = StoredMessage {
            seq: 1,
            subject: "$O.b.M.YS9i".to_owned(),
            time: SystemTime::UNIX_EPOCH,
            headers: Headers::new(),
            payload: description.to_owned().into(),
            origin: crate::Origin::new("OBJ_b", "$O.b.M.YS9i", 1, 0, None),
            header_block: bytes::Bytes::new(),
        };
        ObjectInfo::read("b", &message)
    }

    #[test]
    fn a_description_is_read_as_it_was_written() {
        let mut meta = ObjectMeta { description: "text".to_owned(), ..ObjectMeta::new("a/b") };
        meta.headers.insert("Kind".to_owned(), vec!["png".to_owned()]);
        meta.metadata.insert("owner".to_owned(), "anna".to_owned());
        let info = ObjectInfo {
            bucket: "b".to_owned(),
            meta,
            size: 7,
            chunks: 1,
            sha256: Some([0xfb; 32]),
            time: SystemTime::UNIX_EPOCH,
            link: None,
            id: "x".to_owned(),
        };
        assert_eq!(read(&info.description(1024).to_string()).unwrap(), Some(info));
        assert_eq!(read(&deletion("b", "a/b", "x").to_string()).unwrap(), None);
    }

    #[test]
    fn the_forms_of_other_clients_are_read() {
        let digest = "sha-256=IdgP4UYMGt47rgecOqFoLrd24AXukHf5-SVzqQ5Psg8";
        let text = json!({ "name": "other", "nuid": "x", "mtime": "", "metadata": null, "headers": { "A": "1" }, "digest": digest });
        let info = read(&text.to_string()).unwrap().unwrap();
        assert_eq!(info.meta.name, "a/b");
        assert_eq!(info.meta.headers["A"], ["1"]);
        assert_eq!(info.sha256.unwrap()[..2], [0x21, 0xd8]);
        let link = read(r#"{"options":{"link":{"bucket":"c","name":""}}}"#).unwrap().unwrap().link;
        assert_eq!(link, Some(ObjectLink { bucket: "c".to_owned(), name: None }));
    }

    #[test]
    fn an_id_never_selects_the_chunks_of_other_objects() {
        for text in [r#"{"nuid":">"}"#, r#"{"nuid":"*"}"#, r#"{"nuid":"a.b"}"#, "{}", "", r#"{"nuid":"x","size":-1}"#] {
            assert!(matches!(read(text), Err(BucketError::Damaged { name, .. }) if name == "a/b"), "{text}");
        }
    }
}
