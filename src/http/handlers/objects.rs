//! Objects, which pass in chunks in both directions.
//!
//! A handler is dropped when its client disconnects. So the last steps of a change run in a task of their own, which
//! keeps the session open until no unused chunk is left.

use bytes::Bytes;
use futures_util::stream::{StreamExt as _, iter, try_unfold};
use glocal_client::{BucketError, BucketKind, Download, ObjectMeta, Upload};
use glocal_core::limits::{CLIENT_OUTBOX_BYTES_MAX, OBJECT_CHUNK_BYTES, OBJECT_CHUNKS_IN_FLIGHT_MAX};
use glocal_core::quota::memory::Reserved;
use hyper::header::{CONTENT_LENGTH, CONTENT_RANGE, ETAG, IF_MATCH, IF_NONE_MATCH};
use serde_json::{Value, json};

use crate::answer::{self, BYTES, Outcome};
use crate::call::Call;
use crate::failure::Failure;
use crate::memory::reserve;
use crate::pace::Input;
use crate::shapes::StoredObject;

/// Memory of an upload of any size: its unconfirmed chunks, and the two send buffers of the client.
const UPLOAD_BYTES: usize = OBJECT_CHUNKS_IN_FLIGHT_MAX * OBJECT_CHUNK_BYTES + 2 * CLIENT_OUTBOX_BYTES_MAX;

pub(crate) async fn put_object(mut call: Call) -> Outcome {
    refuse_conditions(&call)?;
    let mut input = call.contents.take().ok_or_else(|| Failure::invalid("the request has no body"))?;
    let size = input.announced_bytes();
    let mut upload =
        call.streams().object_store(call.name("bucket")).await?.upload(ObjectMeta::new(call.name("name")))?;
    if let Some(size) = size.filter(|size| *size > OBJECT_CHUNK_BYTES as u64) {
        check_size(&call, size).await?;
    }
    let mut reserved = call.link.memory.reservation();
    let bytes = size.and_then(|size| usize::try_from(size).ok()).unwrap_or(usize::MAX);
    reserve(&mut reserved, bytes.saturating_mul(2).min(UPLOAD_BYTES))?;

    let written = tokio::select! {
        biased;
        // The session lives long enough to delete the chunks.
        () = call.link.host.leaving.cancelled() => Err(Failure::leaving()),
        written = copy(&mut input, &mut upload) => written,
    };
    let stored = to_the_end(async move {
        let _reserved = reserved;
        if let Err(failure) = written {
            upload.abort().await;
            return Err(failure);
        }
        Ok(StoredObject::from(&upload.finish().await?))
    })
    .await?;
    Ok(answer::with(call.json(&stored)?, ETAG, &format!("\"{}\"", stored.sha256)))
}

/// Refuses an object that can never fit, before its first byte.
async fn check_size(call: &Call, size: u64) -> Result<(), Failure> {
    let streams = call.streams();
    let (bucket, usage) =
        tokio::join!(streams.bucket_info(BucketKind::Objects, call.name("bucket")), streams.api("USAGE", Value::Null));
    // The tenant's rules may keep the usage from this agent. The home enforces the quota all the same.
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
    let download = call.streams().object_store(call.name("bucket")).await?.get(call.name("name")).await?;
    let size = download.info().size;
    let tag = format!("\"{}\"", StoredObject::from(download.info()).sha256);
    let pull_bytes = call.link.client.options().buffering.bytes_max / 2;
    reserve(&mut call.reserved, usize::try_from(size).unwrap_or(usize::MAX).min(pull_bytes))?;

    let mut sending = Sending { download, left_bytes: size, _reserved: call.reserved };
    // An error before the first chunk can still become a status.
    let first = sending.next().await?;
    let rest = try_unfold(sending, |mut sending| async move {
        Ok::<_, Failure>(sending.next().await?.map(|chunk| (chunk, sending)))
    });
    let answer = answer::streamed(&call.link.memory, BYTES, iter(first.map(Ok)).chain(rest));
    Ok(answer::with(answer::with(answer, ETAG, &tag), CONTENT_LENGTH, &size.to_string()))
}

/// Object on its way to the client.
struct Sending {
    download: Download,
    left_bytes: u64,
    _reserved: Reserved,
}

impl Sending {
    async fn next(&mut self) -> Result<Option<Bytes>, BucketError> {
        let Some(chunk) = self.download.next().await? else { return Ok(None) };
        self.left_bytes = self.left_bytes.saturating_sub(chunk.len() as u64);
        if self.left_bytes == 0 {
            // The download deletes its consumer at its end, but nothing asks for more after the announced length.
            self.download.next().await?;
        }
        Ok(Some(chunk))
    }
}

pub(crate) async fn delete_object(call: Call) -> Outcome {
    refuse_conditions(&call)?;
    let bucket = call.streams().object_store(call.name("bucket")).await?;
    let name = call.name("name").to_owned();
    to_the_end(async move { Ok(bucket.delete(&name).await?) }).await?;
    call.json(&json!({ "success": true }))
}

fn refuse_conditions(call: &Call) -> Result<(), Failure> {
    match [IF_MATCH, IF_NONE_MATCH, CONTENT_RANGE].iter().find(|name| call.headers.contains_key(*name)) {
        Some(name) => Err(Failure::invalid(format!("a change of an object does not support the header '{name}'"))),
        None => Ok(()),
    }
}

/// Completes a change even if the handler is dropped.
async fn to_the_end<T: Send + 'static>(
    change: impl Future<Output = Result<T, Failure>> + Send + 'static,
) -> Result<T, Failure> {
    tokio::spawn(change).await.map_err(|_| Failure::new(500, "the change has failed inside the broker"))?
}
