//! The types of the JSON bodies in HTTP requests and responses. Their comments are the descriptions in the OpenAPI
//! document.

pub(crate) mod jetstream;

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use glocal_client::{Acknowledgement, BucketConfig, BucketInfo, ObjectInfo, Publish, Source};
use glocal_core::name::SiteName;
use glocal_core::text::hex;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use utoipa::ToSchema;

use crate::failure::Failure;
use crate::{headers, names};

/// Body of every error.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Refusal {
    pub(crate) error: Failure,
}

/// Message to store. It has `data` or `text`, or an empty payload.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct NewMessage {
    #[schema(example = "jobs.new")]
    subject: String,
    /// Payload in base64.
    data: Option<String>,
    /// Payload as text.
    text: Option<String>,
    /// Headers, such as `Nats-Msg-Id` or `Glocal-Acks`. The case of a name matters, except in `Nats-*` and
    /// `Glocal-Acks`.
    #[serde(default)]
    headers: BTreeMap<String, String>,
}

/// Confirmation that a message is on stable storage.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Stored {
    stream: String,
    seq: u64,
    /// True if the stream already had a message with this `Nats-Msg-Id`.
    duplicate: bool,
    /// Site that has stored the message. The home is not named.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    site: Option<String>,
    /// New value of the counter, in a stream of counters.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    val: Option<String>,
}

/// Result for one message of a list.
#[derive(Debug, Serialize, ToSchema)]
#[serde(untagged)]
pub(crate) enum PublishResult {
    Stored(Stored),
    Refused(Refusal),
}

/// One delivery of a stored message.
#[derive(Serialize, ToSchema)]
pub(crate) struct Delivery {
    pub(crate) subject: String,
    pub(crate) seq: u64,
    /// Number of deliveries of the message, including this one.
    pub(crate) deliveries: u32,
    pub(crate) headers: BTreeMap<String, String>,
    /// Payload in base64.
    pub(crate) data: String,
    /// Name of this delivery, for `/v1/acks` and `Glocal-Acks`.
    pub(crate) ack: String,
    pub(crate) origin: Origin,
}

/// Place and time at which a message was first stored. They stay the same in its copies.
#[derive(Serialize, ToSchema)]
pub(crate) struct Origin {
    /// Identity of the message, also after a restore. It consists of time, sequence, stream and subject.
    id: String,
    stream: String,
    subject: String,
    seq: u64,
    /// Time in the form of RFC 3339, with nanoseconds.
    time: String,
    /// Name of the site, or `home`.
    site: String,
}

/// Message in a stream.
#[derive(Serialize, ToSchema)]
pub(crate) struct StoredMessage {
    pub(crate) subject: String,
    pub(crate) seq: u64,
    /// Time at which the home stored it, in the form of RFC 3339.
    pub(crate) time: String,
    pub(crate) headers: BTreeMap<String, String>,
    /// Payload in base64.
    pub(crate) data: String,
    pub(crate) origin: Origin,
}

/// Data of an event of a subscription.
#[derive(Serialize, ToSchema)]
pub(crate) struct Event<'m> {
    pub(crate) subject: &'m str,
    /// Subject for an answer through `/v1/send`.
    pub(crate) reply: Option<&'m str>,
    /// Sender, as its broker has verified it.
    pub(crate) sender: Option<&'m str>,
    pub(crate) headers: BTreeMap<String, String>,
    /// Payload in base64.
    pub(crate) data: String,
}

/// Answer of a worker to a delivery.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Ack {
    /// Text that the delivery has under this key.
    #[schema(example = "$JS.ACK.jobs.workers.1.1.1.1.0")]
    ack: String,
    #[serde(default, rename = "do")]
    action: AckAction,
    /// With `nak`: time until the next delivery.
    delay_ms: Option<u64>,
    /// With `term`: text for the dead letter.
    reason: Option<String>,
}

/// Done; failed; still working; never deliver it again.
#[derive(Clone, Copy, Debug, Default, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum AckAction {
    #[default]
    Ack,
    Nak,
    Progress,
    Term,
}

/// Stored; or without effect, because the message was delivered again or is gone.
#[derive(Clone, Copy, Debug, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum AckResult {
    Ok,
    Stale,
}

/// Messages to delete. Without any key, these are all.
#[derive(Debug, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Purge {
    /// Only those whose subjects match.
    #[serde(default, deserialize_with = "not_null")]
    #[schema(nullable = false)]
    pub(crate) filter: Option<String>,
    /// Only those before this sequence.
    #[serde(default, deserialize_with = "not_null")]
    #[schema(minimum = 1, nullable = false)]
    pub(crate) seq: Option<u64>,
    /// All except this number of the latest ones.
    #[serde(default, deserialize_with = "not_null")]
    #[schema(nullable = false)]
    pub(crate) keep: Option<u64>,
}

/// New position of a consumer.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Seek {
    /// Sequence of the next message. The default is the first one that is not acknowledged.
    #[serde(default)]
    pub(crate) seq: u64,
}

/// Pause of a consumer. Without any key, it lasts until it is ended.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Pause {
    /// End of the pause, in the form of RFC 3339.
    #[serde(default, deserialize_with = "not_null")]
    #[schema(nullable = false)]
    pub(crate) until: Option<String>,
    /// Ends the pause.
    #[serde(default)]
    pub(crate) resume: bool,
}

/// Settings of a bucket. Without a value or with 0, there is no limit.
#[derive(Debug, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct BucketSettings {
    description: Option<String>,
    /// Age at which a value or an object is deleted.
    ttl_ms: Option<u64>,
    /// Size at which the bucket refuses changes.
    max_bytes: Option<u64>,
    /// Key-value only: number of revisions that each key keeps, from 1 to 64. The default is 1.
    history: Option<u64>,
    /// Key-value only: largest value with its headers.
    max_value_bytes: Option<u64>,
    /// Key-value only: lifetime of the marker that tells watchers of an expired key.
    marker_ttl_ms: Option<u64>,
    /// Bucket to mirror, as `NAME@SITE`. The mirror answers reads, and sends changes to this origin.
    #[serde(skip_serializing_if = "Option::is_none")]
    mirror: Option<String>,
}

/// Settings and size of a bucket.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Bucket {
    name: String,
    /// Name of its stream.
    stream: String,
    config: BucketSettings,
    bytes: u64,
    /// Revision of the latest change.
    revision: u64,
    /// State of the mirror, if the bucket is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    mirror: Option<Mirror>,
}

/// State of a bucket that is a mirror.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Mirror {
    /// Such as `current`, `copying` or `unreachable`.
    state: String,
    /// Reason why nothing is copied.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    cause: Option<String>,
    /// Number of messages that waited at the origin at the last contact.
    lag: u64,
    /// False before the first contact, and while the mirror is known to lack contents.
    complete: bool,
    /// True if the mirror is new, and the origin has not told its history and its time to live.
    lacks_origin_settings: bool,
}

/// Result of a change of a key.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Revision {
    pub(crate) revision: u64,
    /// Seconds for which the value lives, if the request has `ttl_s`. The settings of the bucket can raise or lower
    /// them.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub(crate) ttl_s: Option<f64>,
}

/// Description of a stored object.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct StoredObject {
    name: String,
    size: u64,
    /// SHA-256 of the contents in hexadecimal digits. It is also the `ETag`.
    pub(crate) sha256: String,
}

/// A key, or the name of an object.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Name(pub(crate) String);

impl NewMessage {
    pub(crate) fn into_publish(self) -> Result<Publish, Failure> {
        names::subject(&self.subject)?;
        let payload = match (self.data, self.text) {
            (Some(_), Some(_)) => return Err(Failure::invalid("a message has 'data' or 'text', not both")),
            (Some(data), None) => {
                STANDARD.decode(data).map_err(|_| Failure::invalid("'data' is not base64; 'text' takes plain text"))?
            }
            (None, text) => text.unwrap_or_default().into_bytes(),
        };
        Ok(Publish { headers: headers::of_json(&self.headers)?, ..Publish::new(self.subject, payload) })
    }
}

impl Ack {
    /// Validates the acknowledgement, and returns its subject and its action.
    pub(crate) fn checked(&self) -> Result<(&str, Acknowledgement<'_>), Failure> {
        let how = match (self.action, self.delay_ms, self.reason.as_deref()) {
            (AckAction::Ack, None, None) => Acknowledgement::Done,
            (AckAction::Nak, delay_ms, None) => Acknowledgement::Retry(Duration::from_millis(delay_ms.unwrap_or(0))),
            (AckAction::Progress, None, None) => Acknowledgement::InProgress,
            (AckAction::Term, None, reason) => Acknowledgement::Terminate(reason.unwrap_or_default()),
            _ => return Err(Failure::invalid(r#"'delay_ms' needs "do": "nak", and 'reason' needs "do": "term""#)),
        };
        Ok((names::ack(&self.ack)?, how))
    }
}

impl BucketSettings {
    /// Returns the bucket to mirror.
    pub(crate) fn origin(&self) -> Result<Option<Source>, Failure> {
        self.mirror
            .as_deref()
            .map(str::parse)
            .transpose()
            .map_err(|error| Failure::invalid(format!("'mirror' is wrong: {error}")))
    }
}

impl From<glocal_client::Stored> for Stored {
    fn from(stored: glocal_client::Stored) -> Self {
        Self {
            stream: stored.stream,
            seq: stored.seq,
            duplicate: stored.duplicate,
            site: stored.site,
            val: stored.total,
        }
    }
}

impl From<glocal_client::StoredMessage> for StoredMessage {
    fn from(message: glocal_client::StoredMessage) -> Self {
        Self {
            seq: message.seq,
            time: time_text(message.time),
            headers: headers::to_json(&message.headers),
            data: base64(&message.payload),
            subject: message.subject,
            origin: message.origin.into(),
        }
    }
}

impl From<glocal_client::Origin> for Origin {
    fn from(origin: glocal_client::Origin) -> Self {
        Self {
            id: origin.id(),
            time: time_text(origin.time()),
            stream: origin.stream,
            subject: origin.subject,
            seq: origin.seq,
            site: origin.site.unwrap_or_else(|| SiteName::HOME.to_owned()),
        }
    }
}

impl From<BucketSettings> for BucketConfig {
    fn from(settings: BucketSettings) -> Self {
        Self {
            description: settings.description,
            ttl: settings.ttl_ms.map(Duration::from_millis),
            max_bytes: settings.max_bytes,
            history: settings.history,
            max_value_bytes: settings.max_value_bytes,
            marker_ttl: settings.marker_ttl_ms.map(Duration::from_millis),
        }
    }
}

impl From<BucketInfo> for Bucket {
    fn from(info: BucketInfo) -> Self {
        let millis = |time: Option<Duration>| time.and_then(|time| u64::try_from(time.as_millis()).ok());
        let BucketConfig { description, ttl, max_bytes, history, max_value_bytes, marker_ttl } = info.config;
        let ttl_ms = millis(ttl);
        let marker_ttl_ms = millis(marker_ttl);
        let mirror = info.origin.map(|origin| origin.to_string());
        let config = BucketSettings { description, ttl_ms, max_bytes, history, max_value_bytes, marker_ttl_ms, mirror };
        let mirror = info.mirror.map(|copy| Mirror {
            state: copy.state,
            cause: copy.cause,
            lag: copy.lag,
            complete: copy.is_complete,
            lacks_origin_settings: info.lacks_origin_settings,
        });
        Self { name: info.name, stream: info.stream, config, bytes: info.bytes, revision: info.revision, mirror }
    }
}

impl From<&ObjectInfo> for StoredObject {
    fn from(info: &ObjectInfo) -> Self {
        let sha256 = info.sha256.map(|digest| hex(&digest)).unwrap_or_default();
        Self { name: info.meta.name.clone(), size: info.size, sha256 }
    }
}

/// Deserialises an optional field that narrows a request, and refuses null. A null usually comes from an unset variable
/// in the client, and must not widen the request.
fn not_null<'de, D: Deserializer<'de>, T: Deserialize<'de>>(value: D) -> Result<Option<T>, D::Error> {
    match Option::<T>::deserialize(value)? {
        Some(value) => Ok(Some(value)),
        None => Err(D::Error::custom("null would widen the request; give a value, or leave the key out")),
    }
}

pub(crate) fn base64(payload: &[u8]) -> String {
    STANDARD.encode(payload)
}

pub(crate) fn time_text(time: SystemTime) -> String {
    OffsetDateTime::from(time).format(&Rfc3339).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mistake_in_an_acknowledgement_never_finishes_its_job() {
        let how = |rest: &str| {
            let ack: Ack = serde_json::from_str(&format!(r#"{{"ack":"$JS.ACK.s.c.1.2.3.4.0"{rest}}}"#)).ok()?;
            ack.checked().ok().map(|(_, how)| format!("{how:?}"))
        };
        assert_eq!(how("").unwrap(), "Done");
        assert_eq!(how(r#","do":"nak","delay_ms":5"#).unwrap(), "Retry(5ms)");
        for rest in [r#","action":"nak""#, r#","do":"nack""#, r#","delay_ms":5"#, r#","reason":"broken""#] {
            assert_eq!(how(rest), None, "{rest}");
        }
    }
}
