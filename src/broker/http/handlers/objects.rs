//! HTTP handlers that upload, download and delete the objects in a bucket. Contents are streamed in chunks in both
//! directions.
//!
//! A handler is dropped when its client disconnects. The last steps of a change therefore run in a separate task, which
//! keeps the session open until all unused chunks are deleted.

use bytes::Bytes;
use futures_util::stream::{StreamExt as _, iter, try_unfold};
use glocal_client::{BucketError, Download, ObjectInfo, ObjectMeta, ObjectStore, Part, Upload};
use glocal_core::deny::Access;
use glocal_core::limits::{CLIENT_OUTBOX_BYTES_MAX, OBJECT_CHUNK_BYTES, OBJECT_CHUNKS_IN_FLIGHT_MAX};
use serde_json::{Value, json};

use super::stored::{Plan, Stored, tagged};
use crate::answer::{self, BYTES, Outcome};
use crate::call::Call;
use crate::conditions::{Conditions, ResourceState};
use crate::failure::Failure;
use crate::headers;
use crate::memory::{Reservation, reserve};
use crate::pace::Input;
use crate::shapes::StoredObject;

/// Memory of an upload of any size: its unconfirmed chunks, and the two send buffers of the client.
const UPLOAD_BYTES: usize = OBJECT_CHUNKS_IN_FLIGHT_MAX * OBJECT_CHUNK_BYTES + 2 * CLIENT_OUTBOX_BYTES_MAX;

pub(crate) async fn put_object(mut call: Call) -> Outcome {
    let mut input = call.contents.take().ok_or_else(|| Failure::invalid("the request has no body"))?;
    let size = input.announced_bytes();
    let mut meta = ObjectMeta::new(call.path_parameter("name"));
    if let Some(encoding) = headers::encoding_of_request(&call.headers)? {
        meta.headers.insert(headers::ENCODING.to_owned(), vec![encoding]);
    }
    let bucket = call.streams().object_store(call.path_parameter("bucket")).await?.origin().await?;
    let mut upload = bucket.upload(meta)?;
    check_conditions(&call, &bucket).await?;
    if let Some(size) = size.filter(|size| *size > OBJECT_CHUNK_BYTES as u64) {
        check_size(&bucket, size).await?;
    }
    // Reserve twice the announced size, for the chunks and their copies in the send buffers, up to the maximum.
    let mut reserved = call.session.memory.reservation(Access::Write);
    let bytes = size.and_then(|size| usize::try_from(size).ok()).unwrap_or(usize::MAX);
    reserve(&mut reserved, bytes.saturating_mul(2).min(UPLOAD_BYTES))?;

    let written = tokio::select! {
        biased;
        // The session lives long enough to delete the chunks.
        () = call.session.host.shutdown.cancelled() => Err(Failure::shutting_down()),
        written = copy(&mut input, &mut upload) => written,
    };
    let conditions = call.conditions.clone();
    let stored = run_detached(async move {
        let _reserved = reserved;
        if let Err(failure) = written {
            upload.abort().await;
            return Err(failure);
        }
        Ok(StoredObject::from(&upload.finish_if(|old| may_change(&conditions, old)).await?))
    })
    .await?;
    Ok(tagged(call.json(&stored)?, &stored.sha256))
}

/// Refuses an upload before its first byte if its condition already fails. The condition is tested again at the end of
/// the upload.
async fn check_conditions(call: &Call, bucket: &ObjectStore) -> Result<(), BucketError> {
    if call.conditions.is_empty() {
        return Ok(());
    }
    let name = call.path_parameter("name");
    let old = match bucket.info(name).await {
        Ok(old) => Some(old),
        Err(BucketError::NoObject(_)) => None,
        Err(error) => return Err(error),
    };
    if may_change(&call.conditions, old.as_ref()) { Ok(()) } else { Err(BucketError::Unexpected(name.to_owned())) }
}

/// Refuses an object that can never fit, before its first byte.
async fn check_size(bucket: &ObjectStore, size: u64) -> Result<(), Failure> {
    let (bucket, usage) = tokio::join!(bucket.bucket_info(), bucket.streams().api("USAGE", Value::Null));
    // The tenant's rules may deny this client access to the usage. The home enforces the quota regardless.
    let quota = usage.ok().and_then(|usage| usage.pointer("/limits/bytes")?.as_u64());
    match [bucket?.config.max_bytes, quota].into_iter().flatten().min() {
        Some(bytes_max) if size > bytes_max => Err(Failure::too_large(bytes_max)),
        _ => Ok(()),
    }
}

async fn copy(input: &mut Input, upload: &mut Upload) -> Result<(), Failure> {
    while let Some(part) = input.next().await? {
        upload.write(&part).await?;
    }
    Ok(())
}

pub(crate) async fn get_object(mut call: Call) -> Outcome {
    let download =
        call.streams().object_store(call.path_parameter("bucket")).await?.get(call.path_parameter("name")).await?;
    let stored = describe(download.info());
    let range = match stored.plan(&call)? {
        Plan::Ready(answer) => return Ok(answer),
        Plan::Send(range) => range,
    };
    let pull_bytes = call.session.client.options().buffering.bytes_max / 2;
    reserve(&mut call.reserved, usize::try_from(stored.size).unwrap_or(usize::MAX).min(pull_bytes))?;

    let source = match range.clone().filter(|range| *range != (0..stored.size)) {
        Some(range) => ObjectReader::Part(Box::new(download.into_part(range))),
        None => ObjectReader::Whole { download: Box::new(download), left_bytes: stored.size },
    };
    let mut sending = OutgoingObject { source, _reserved: call.reserved };
    // Fetch the first chunk before sending the head, so that an early error can still become an HTTP status.
    let first = sending.next().await?;
    let rest = try_unfold(sending, |mut sending| async move {
        Ok::<_, Failure>(sending.next().await?.map(|chunk| (chunk, sending)))
    });
    Ok(stored.describe(answer::streamed(&call.session.memory, BYTES, iter(first.map(Ok)).chain(rest)), range))
}

fn describe(object: &ObjectInfo) -> Stored {
    let pairs = object.meta.headers.iter().filter_map(|(name, values)| Some((name.as_str(), values.first()?.as_str())));
    Stored { tag: StoredObject::from(object).sha256, size: object.size, encoding: headers::encoding(pairs) }
}

/// An object that is being sent to the client.
struct OutgoingObject {
    source: ObjectReader,
    _reserved: Reservation,
}

enum ObjectReader {
    Whole { download: Box<Download>, left_bytes: u64 },
    Part(Box<Part>),
}

impl OutgoingObject {
    async fn next(&mut self) -> Result<Option<Bytes>, BucketError> {
        let (download, left_bytes) = match &mut self.source {
            ObjectReader::Whole { download, left_bytes } => (download, left_bytes),
            ObjectReader::Part(part) => return part.next().await,
        };
        let Some(chunk) = download.next().await? else { return Ok(None) };
        *left_bytes = left_bytes.saturating_sub(chunk.len() as u64);
        if *left_bytes == 0 {
            // Poll once more, because the download deletes its consumer only at its end, and nothing polls the body
            // after the announced length.
            download.next().await?;
        }
        Ok(Some(chunk))
    }
}

pub(crate) async fn delete_object(call: Call) -> Outcome {
    let bucket = call.streams().object_store(call.path_parameter("bucket")).await?;
    let name = call.path_parameter("name").to_owned();
    let conditions = call.conditions.clone();
    let is_expected = move |old: Option<&ObjectInfo>| match old {
        Some(_) => may_change(&conditions, old),
        // The object exists, with a malformed description.
        None => conditions.are_met(ResourceState::Untagged),
    };
    run_detached(async move { Ok(bucket.delete_if(&name, is_expected).await?) }).await?;
    call.json(&json!({ "success": true }))
}

/// Returns true if an object may be changed. A link has no tag of its own.
fn may_change(conditions: &Conditions, object: Option<&ObjectInfo>) -> bool {
    match object {
        None => conditions.are_met(ResourceState::Absent),
        Some(object) if object.sha256.is_none() => conditions.are_met(ResourceState::Untagged),
        Some(object) => conditions.are_met(ResourceState::Tagged(&StoredObject::from(object).sha256)),
    }
}

/// Completes a change even if the handler is dropped.
async fn run_detached<T: Send + 'static>(
    change: impl Future<Output = Result<T, Failure>> + Send + 'static,
) -> Result<T, Failure> {
    tokio::spawn(change).await.map_err(|_| Failure::new(500, "the change has failed inside the broker"))?
}
