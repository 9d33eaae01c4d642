//! HTTP handlers that create and delete key-value and object buckets, and list their contents.

use bytes::Bytes;
use futures_util::stream::{empty, try_unfold};
use glocal_client::{BucketKind, Names};
use glocal_core::limits::HTTP_FREE_BYTES;
use serde_json::json;

use crate::answer::{self, JSON, Outcome};
use crate::call::Call;
use crate::failure::Failure;
use crate::memory::reserve;
use crate::shapes::{Bucket, BucketSettings, Name};
use crate::target::{Kind, Parameter};

pub(crate) const FILTER: Parameter =
    Parameter { name: "filter", kind: Kind::Text, doc: "Filter for the keys, such as `log.*`. The default is all." };

pub(crate) async fn create_key_bucket(call: Call) -> Outcome {
    create(call, BucketKind::KeyValue).await
}

pub(crate) async fn create_object_bucket(call: Call) -> Outcome {
    create(call, BucketKind::Objects).await
}

async fn create(call: Call, kind: BucketKind) -> Outcome {
    let settings = call.read_object::<BucketSettings>()?;
    let origin = settings.origin()?;
    let config = settings.into();
    call.check_creation(call.streams().bucket_info(kind, call.path_parameter("bucket"))).await?;
    let created = match origin {
        None => call.streams.create_bucket(kind, call.path_parameter("bucket"), &config).await?,
        Some(origin) => {
            call.streams.create_bucket_mirror(kind, call.path_parameter("bucket"), &origin, &config).await?
        }
    };
    // Clear the connection's cached bucket, which may have had this name with another origin.
    call.session.last_bucket.lock().take();
    call.json(&Bucket::from(created))
}

pub(crate) async fn delete_key_bucket(call: Call) -> Outcome {
    delete(call, BucketKind::KeyValue).await
}

pub(crate) async fn delete_object_bucket(call: Call) -> Outcome {
    delete(call, BucketKind::Objects).await
}

async fn delete(call: Call, kind: BucketKind) -> Outcome {
    call.streams().delete_bucket(kind, call.path_parameter("bucket")).await?;
    call.json(&json!({ "success": true }))
}

pub(crate) async fn list_keys(call: Call) -> Outcome {
    let bucket = call.streams().key_value(call.path_parameter("bucket")).await?;
    let names = bucket.names(call.target.text(FILTER.name).unwrap_or(">"))?;
    list(call, names).await
}

pub(crate) async fn list_objects(call: Call) -> Outcome {
    let names = call.streams().object_store(call.path_parameter("bucket")).await?.names();
    list(call, names).await
}

/// Responds with a JSON array of any length, which is streamed in parts.
async fn list(mut call: Call, mut names: Names) -> Outcome {
    if call.is_head {
        // Do not start the listing, because an abandoned listing would leave its consumer behind.
        return Ok(answer::streamed(&call.session.memory, JSON, empty()));
    }
    reserve(&mut call.reserved, call.session.client.options().buffering.bytes_max / 2)?;
    // Fetch the first name before sending the head, so that an early error can still become an HTTP status.
    let Some(first) = names.next().await? else { return call.json(&json!([])) };
    let start = format!("[{}", answer::json_text(&Name(first)));
    // The state holds the remaining names, the start of the next part, and the reservation, which must last as long as
    // the listing. It is `None` after the closing bracket.
    let parts = try_unfold(Some((names, start, call.reserved)), |state| async move {
        let Some((mut names, mut part, reserved)) = state else { return Ok::<_, Failure>(None) };
        // Parts stay near half of the size from which their memory would be charged.
        while part.len() < HTTP_FREE_BYTES / 2 {
            let Some(name) = names.next().await? else { return Ok(Some((Bytes::from(part + "]\n"), None))) };
            part.extend([",", &answer::json_text(&Name(name))]);
        }
        Ok(Some((part.into(), Some((names, String::new(), reserved)))))
    });
    Ok(answer::streamed(&call.session.memory, JSON, parts))
}
