//! Keys of key-value buckets. The `ETag` of a key is its revision.

use std::time::Duration;

use glocal_client::KeyValue;
use hyper::StatusCode;
use hyper::header::{ETAG, IF_NONE_MATCH};

use crate::answer::{self, Answer, BYTES, Outcome};
use crate::call::Call;
use crate::failure::{Failure, NO_MESSAGE};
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
    let _gate = call.collect();
    let entry = open(&call).await?.get(call.name("key")).await?;
    let entry = entry.ok_or_else(|| Failure { err_code: NO_MESSAGE, ..Failure::new(404, "the key has no value") })?;
    let known = call.headers.get(IF_NONE_MATCH).and_then(|tag| headers::revision(tag.as_bytes()));
    let answer = if known == Some(entry.revision) {
        answer::empty(StatusCode::NOT_MODIFIED)
    } else {
        answer::whole(&call.link.memory, BYTES, entry.value)
    };
    Ok(tagged(answer, entry.revision))
}

pub(crate) async fn put_key(call: Call) -> Outcome {
    let condition = headers::condition(&call.headers)?;
    let ttl = Some(Duration::from_secs(call.target.number(&TTL))).filter(|ttl| !ttl.is_zero());
    if ttl.is_some() {
        // The bucket's history decides whether a value may expire, and may have changed.
        call.link.last_bucket.lock().take();
    }
    let revision = open(&call).await?.put_with(call.name("key"), call.body.clone(), condition, ttl).await?;
    Ok(tagged(call.json(&Revision { revision })?, revision))
}

pub(crate) async fn delete_key(call: Call) -> Outcome {
    let condition = headers::condition(&call.headers)?;
    let bucket = open(&call).await?;
    let revision = if call.target.text(PURGE.name) == Some("true") {
        bucket.purge(call.name("key"), condition, None).await?
    } else {
        bucket.delete(call.name("key"), condition).await?
    };
    call.json(&Revision { revision })
}

/// Opens the bucket, unless the connection's last request has done so.
async fn open(call: &Call) -> Result<KeyValue, Failure> {
    let name = call.name("bucket");
    let last = call.link.last_bucket.lock().clone();
    if let Some((_, _, bucket)) = last.filter(|(known, timeout, _)| known == name && *timeout == call.timeout) {
        return Ok(bucket);
    }
    let bucket = call.streams().key_value(name).await?;
    *call.link.last_bucket.lock() = Some((name.to_owned(), call.timeout, bucket.clone()));
    Ok(bucket)
}

fn tagged(answer: Answer, revision: u64) -> Answer {
    answer::with(answer, ETAG, &format!("\"{revision}\""))
}
