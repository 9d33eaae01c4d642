//! Types for the JSON files of an export, other than the messages.

use std::collections::BTreeMap;

use glocal_client::ObjectInfo;
use glocal_core::jetstream::AT_SITES_KEY;
use glocal_core::text::hex;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::json::time_text;

/// The file `export.json`.
#[derive(Serialize, Deserialize)]
pub(crate) struct Contents {
    pub(crate) format: u64,
    /// Tenant and store.
    pub(crate) source: String,
    pub(crate) streams: Vec<String>,
    /// See [`crate::names::Names`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) ignores_case: bool,
}

/// The description file of one stream.
#[derive(Serialize, Deserialize)]
pub(crate) struct Description {
    pub(crate) config: Value,
    pub(crate) created: String,
    pub(crate) state: Value,
    pub(crate) consumers: Vec<Consumer>,
    /// Number of its messages or objects; `None` until all are exported.
    pub(crate) count: Option<u64>,
    /// Last sequence that was migrated from a nats-server; `None` if the store did not report it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) foreign_seq: Option<u64>,
    /// `None` unless a bucket of objects was also exported as a stream.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) chunks: Option<Chunks>,
    /// Human-readable descriptions of the parts of this stream that an import cannot restore.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) left_behind: Vec<String>,
}

/// The messages of a bucket of objects.
#[derive(Serialize, Deserialize)]
pub(crate) struct Chunks {
    pub(crate) messages: u64,
    /// Digest of all objects' metadata. An import uses it to detect that an object was edited.
    pub(crate) facts_digest: String,
}

/// A durable consumer in a stream's description.
#[derive(Serialize, Deserialize)]
pub(crate) struct Consumer {
    pub(crate) config: Value,
    /// Sequence of its first message that was not acknowledged.
    pub(crate) next_seq: u64,
    /// Exact position; `None` if the store did not report it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) place: Option<ExactPosition>,
}

/// Exact position of a consumer.
#[derive(Serialize, Deserialize)]
pub(crate) struct ExactPosition {
    /// The consumer's `next_seq` at the time of the export. If a user edits [`Consumer::next_seq`], the two differ, and
    /// the import ignores this position.
    pub(crate) next_seq: u64,
    pub(crate) position: Value,
    /// Number of the consumer's lines in the file of unfinished messages.
    pub(crate) unfinished: u64,
}

/// The metadata file of one object.
#[derive(PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ObjectMetadata {
    pub(crate) name: String,
    pub(crate) description: String,
    pub(crate) headers: BTreeMap<String, Vec<String>>,
    pub(crate) metadata: BTreeMap<String, String>,
    pub(crate) time: String,
    pub(crate) sha256: Option<String>,
    /// Bucket and name of a link's target.
    pub(crate) link: Option<(String, Option<String>)>,
    /// Last token of the subject of its chunks.
    #[serde(default)]
    pub(crate) id: String,
    pub(crate) size: Option<u64>,
}

/// Count and digest of the metadata of a bucket's objects. The digest does not depend on their order.
#[derive(Default)]
pub(crate) struct Tally {
    pub(crate) count: u64,
    digest: [u8; 32],
}

/// Returns true if a stream's configuration marks it to exist at every site.
pub(crate) fn is_at_sites(config: &Value) -> bool {
    config.get("metadata").and_then(|metadata| metadata.get(AT_SITES_KEY)).is_some()
}

/// Returns true for the configuration of a consumer through which a source or a mirror replicates. In another fabric,
/// this consumer would retain messages that nothing reads. Exports of version 1 have these consumers.
pub(crate) fn is_replication_consumer(config: &Value) -> bool {
    config.pointer("/metadata/glocal.copy").is_some()
}

impl Consumer {
    pub(crate) fn name(&self) -> &str {
        self.config.get("durable_name").and_then(Value::as_str).unwrap_or_default()
    }
}

impl From<&ObjectInfo> for ObjectMetadata {
    fn from(info: &ObjectInfo) -> Self {
        Self {
            name: info.meta.name.clone(),
            description: info.meta.description.clone(),
            headers: info.meta.headers.clone(),
            metadata: info.meta.metadata.clone(),
            time: time_text(info.time),
            sha256: info.sha256.map(|digest| hex(&digest)),
            link: info.link.as_ref().map(|link| (link.bucket.clone(), link.name.clone())),
            id: info.id.clone(),
            size: Some(info.size),
        }
    }
}

impl Tally {
    pub(crate) fn add(&mut self, metadata: &ObjectMetadata) {
        let digest = glocal_pki::sha256(&serde_json::to_vec(metadata).unwrap_or_default());
        for (combined, byte) in self.digest.iter_mut().zip(digest) {
            *combined ^= byte;
        }
        self.count += 1;
    }

    pub(crate) fn digest(&self) -> String {
        hex(&self.digest)
    }
}
