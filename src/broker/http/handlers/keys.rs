//! HTTP handlers that read, write and delete the keys of key-value buckets. The `ETag` of a key is its revision with a
//! digest of its value.

use std::time::Duration;

use bytes::Bytes;
use glocal_client::{BucketError, Condition, Entry, ErrorKind, KeyValue};
use tokio::time::Instant;

use super::stored::{Plan, Stored, tagged};
use crate::answer::{self, BYTES, Outcome};
use crate::call::Call;
use crate::conditions::{ResourceState, key_tag};
use crate::failure::Failure;
use crate::headers;
use crate::shapes::Revision;
use crate::target::{Kind, Parameter};

pub(crate) const TTL: Parameter = Parameter {
    name: "ttl_s",
    kind: Kind::Number { min: 0, max: u32::MAX as u64, default: 0 },
    doc: "Seconds after which the value expires; 0 for never.",
};
pub(crate) const PURGE: Parameter =
    Parameter { name: "purge", kind: Kind::Word(&["true", "false"]), doc: "Deletes the history of the key, too." };

pub(crate) async fn get_key(call: Call) -> Outcome {
    let _gate = call.gate_replies();
    let entry = open(&call).await?.get(call.path_parameter("key")).await?;
    let entry = entry.ok_or_else(|| Failure::of_kind(ErrorKind::NoMessage, "the key has no value"))?;
    let size = entry.value.len() as u64;
    let stored = Stored { tag: tag_of(&entry), size, encoding: headers::encoding(entry.headers.iter()) };
    let range = match stored.plan(&call)? {
        Plan::Ready(answer) => return Ok(answer),
        Plan::Send(range) => range,
    };
    let index = |position| usize::try_from(position).unwrap_or(entry.value.len());
    let body = match &range {
        // A slice would keep the whole value in memory, and be charged only for its own length.
        Some(range) => {
            Bytes::copy_from_slice(entry.value.get(index(range.start)..index(range.end)).unwrap_or_default())
        }
        None => entry.value.clone(),
    };
    Ok(stored.describe(answer::buffered(&call.session.memory, BYTES, body), range))
}

pub(crate) async fn put_key(call: Call) -> Outcome {
    let headers = headers::encoding_headers(&call.headers)?;
    let ttl = Duration::from_secs(call.target.number(&TTL));
    let ttl = if ttl.is_zero() { None } else { Some(ttl) };
    if ttl.is_some() {
        // Reopen the bucket, because its history setting determines whether a value may expire, and may have changed.
        call.session.last_bucket.lock().take();
    }
    let bucket = open_origin(&call).await?;
    let put = |condition| {
        bucket.put_with_headers(call.path_parameter("key"), call.body.clone(), headers.clone(), condition, ttl)
    };
    let revision = change_conditionally(&call, &bucket, put).await?;
    let ttl_s = ttl.map(|ttl| bucket.lifetime(ttl).as_secs_f64());
    let tag = key_tag(revision, &call.body, headers::encoding(headers.iter()).as_deref());
    Ok(tagged(call.json(&Revision { revision, ttl_s })?, &tag))
}

pub(crate) async fn delete_key(call: Call) -> Outcome {
    let bucket = open_origin(&call).await?;
    let key = call.path_parameter("key");
    let revision = if call.target.text(PURGE.name) == Some("true") {
        change_conditionally(&call, &bucket, |condition| bucket.purge(key, condition, None)).await?
    } else {
        change_conditionally(&call, &bucket, |condition| bucket.delete(key, condition)).await?
    };
    call.json(&Revision { revision, ttl_s: None })
}

/// Makes a change under the conditions of the request. Conditions that the home cannot check are tested against the
/// current value, and the change then requires that value's revision (compare-and-swap).
async fn change_conditionally<F: Future<Output = Result<u64, BucketError>>>(
    call: &Call,
    bucket: &KeyValue,
    attempt: impl Fn(Condition) -> F,
) -> Result<u64, Failure> {
    if let Some(condition) = call.conditions.of_key() {
        return Ok(attempt(condition).await?);
    }
    let began = Instant::now();
    loop {
        let (revision, tag) = match current_version(call, bucket).await {
            // A client may be allowed to write a key but not to read it. The home then checks the revision alone.
            Err(refusal) if refusal.code == 403 => {
                return Ok(attempt(call.conditions.of_unreadable_key().ok_or(refusal)?).await?);
            }
            current => current?.unzip(),
        };
        call.conditions.require(tag.as_deref().map_or(ResourceState::Absent, ResourceState::Tagged))?;
        match attempt(revision.map_or(Condition::Absent, Condition::Revision)).await {
            // Another client has changed the key since it was read, so read it again.
            Err(BucketError::Conflict(_)) if began.elapsed() < call.timeout => {}
            Err(BucketError::Conflict(_)) => {
                return Err(Failure::new(409, "other clients keep changing the key; repeat the request"));
            }
            result => return Ok(result?),
        }
    }
}

/// Returns the revision and the tag of the key, if it has a value.
async fn current_version(call: &Call, bucket: &KeyValue) -> Result<Option<(u64, String)>, Failure> {
    let _gate = call.gate_replies();
    Ok(bucket.get(call.path_parameter("key")).await?.map(|entry| (entry.revision, tag_of(&entry))))
}

fn tag_of(entry: &Entry) -> String {
    key_tag(entry.revision, &entry.value, headers::encoding(entry.headers.iter()).as_deref())
}

/// Opens the bucket that accepts changes. For a mirror, that is its origin.
async fn open_origin(call: &Call) -> Result<KeyValue, Failure> {
    // A mirror may have been replaced since the last request, and its former origin must not get the change.
    call.session.last_bucket.lock().take_if(|(_, bucket)| bucket.is_mirror());
    Ok(open(call).await?.origin().await?)
}

/// Opens the bucket, or reuses the one that the connection's last request opened.
async fn open(call: &Call) -> Result<KeyValue, Failure> {
    let name = call.path_parameter("bucket");
    let last = call.session.last_bucket.lock().clone();
    let title = match call.streams.site_name() {
        Some(site) => format!("{name}@{site}"),
        None => name.to_owned(),
    };
    // The name in the path is unchecked, so a name with `@` must not match the cached bucket of a site.
    let is_known = |bucket: &KeyValue| !name.contains('@') && bucket.title() == title;
    if let Some((_, bucket)) = last.filter(|(timeout, bucket)| is_known(bucket) && *timeout == call.timeout) {
        return Ok(bucket);
    }
    let bucket = call.streams().key_value(name).await?;
    *call.session.last_bucket.lock() = Some((call.timeout, bucket.clone()));
    Ok(bucket)
}
