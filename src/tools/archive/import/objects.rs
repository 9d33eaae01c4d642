//! Imports a bucket of objects. An unchanged export fills a new bucket with its messages, which keep their sequences
//! and times.
//!
//! Otherwise each object is uploaded separately. This happens if the bucket already exists, if the client is not an
//! administrator, if the export has version 1, or if the files were edited.

use std::io::Read as _;

use aws_lc_rs::digest::{Context as Digest, SHA256};
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE;
use glocal_client::{
    BucketError, ErrorKind, Headers, ObjectMeta, ObjectStore, Publish, RequestError, StreamError, Upload,
};
use glocal_core::text::hex;
use glocal_migrate::MigrateError;
use serde_json::{Value, json};

use super::{Job, messages};
use crate::error::{ArchiveError, Result};
use crate::folder::OpenFile;
use crate::layout::{MetadataDirectory, missing};
use crate::names::Kind;
use crate::records::{ObjectMetadata, Tally};

/// Size of the buffer for reading an object's file, in bytes.
const READ_BYTES: usize = 128 * 1024;
/// Number of digest bytes in the id of a link. They give 22 hexadecimal digits, the length of a NATS id.
const LINK_ID_BYTES: usize = 11;
/// Error text for an object whose file was edited.
const OBJECT_EDITED: &str = "it differs from the exported object; to keep the change, remove sha256 from its facts";

/// Verifies the files of a bucket, and imports it.
pub(super) async fn import(job: &Job<'_>) -> Result<()> {
    let metadata_directory = job.files.metadata()?;
    let tally = check(job, metadata_directory.as_ref()).await?;
    if let Some(chunks) = job.description.chunks.as_ref().filter(|chunks| chunks.facts_digest == tally.digest()) {
        match messages::import(job, chunks.messages).await {
            Ok(true) => return Ok(()),
            // An ordinary stream with the name of a bucket has no objects to compare.
            Ok(false) if tally.count == 0 => return Ok(()),
            // An earlier run has imported the bucket. The uploads compare each object, and add the missing ones.
            Ok(false) => {}
            Err(ArchiveError::Import(error)) if allows_uploads(&error) && (tally.count > 0 || chunks.messages == 0) => {
                // Fall back to uploads, which cannot restore a stream that has messages but no objects.
            }
            Err(error) => return Err(error),
        }
    }
    upload_all(job, metadata_directory.as_ref()).await
}

/// Checks the number of the objects, and their contents.
async fn check(job: &Job<'_>, metadata_directory: Option<&MetadataDirectory>) -> Result<Tally> {
    let mut tally = Tally::default();
    for metadata in metadata_directory.map(MetadataDirectory::all).transpose()?.into_iter().flatten() {
        let metadata = metadata?;
        if metadata.link.is_none() && metadata.sha256.is_some() {
            copy(open(job, &metadata)?, &metadata, None).await?;
        }
        tally.add(&metadata);
    }
    let count = job.description.count.unwrap_or(0);
    if tally.count != count {
        let flaw = format!("it has {} objects, but the export has written {count}", tally.count);
        return Err(ArchiveError::damaged(&job.files.path(".facts"), flaw));
    }
    Ok(tally)
}

/// Opens the file of an object. Fails early if the file's size shows that it has changed.
fn open(job: &Job<'_>, metadata: &ObjectMetadata) -> Result<OpenFile> {
    let file = job.files.values()?.ok_or_else(|| missing(&job.files.path("")))?.read(&metadata.name)?;
    // An export of version 1 has only the size of the bucket.
    let bytes_max = metadata.size.or_else(|| job.description.state.get("bytes")?.as_u64()).unwrap_or(u64::MAX);
    if metadata.sha256.is_some() && file.bytes > bytes_max {
        return Err(ArchiveError::damaged(&file.path, OBJECT_EDITED));
    }
    Ok(file)
}

/// Reads the file of an object, writes it to `upload` if there is one, and verifies its digest.
async fn copy(mut object: OpenFile, metadata: &ObjectMetadata, mut upload: Option<&mut Upload>) -> Result<()> {
    let (mut digest, mut buffer) = (Digest::new(&SHA256), vec![0; READ_BYTES]);
    while let bytes @ 1.. = object.file.read(&mut buffer).map_err(ArchiveError::reading(&object.path))? {
        let part = buffer.get(..bytes).unwrap_or_default();
        digest.update(part);
        if let Some(upload) = &mut upload {
            upload.write(part).await?;
        }
    }
    let is_same = metadata.sha256.as_ref().is_none_or(|sha256| *sha256 == hex(digest.finish().as_ref()));
    if is_same { Ok(()) } else { Err(ArchiveError::damaged(&object.path, OBJECT_EDITED)) }
}

/// Returns true if the store refused the migration API for a reason that does not prevent ordinary uploads.
fn allows_uploads(error: &MigrateError) -> bool {
    let MigrateError::Store { source, .. } = error else { return false };
    matches!(**source, StreamError::Request(RequestError::Denied(_)))
        || matches!(source.kind(), Some(ErrorKind::StreamExists | ErrorKind::NotPermitted))
}

/// Creates the bucket if it is missing, and uploads the objects that it lacks. A sealed bucket is sealed last.
async fn upload_all(job: &Job<'_>, metadata_directory: Option<&MetadataDirectory>) -> Result<()> {
    let Job { store, name: stream, description, .. } = job;
    let name = Kind::of(stream).1;
    let mut config = job.config_to_import();
    let is_sealed = config.as_object_mut().and_then(|fields| fields.remove("sealed")) == Some(Value::Bool(true));
    if store.streams.stream_info(stream).await.is_ok() {
        let advice = format!(
            "after an interruption, 'glocal object prune {name} --idle 1s' frees the room of an unfinished one"
        );
        store.note(&format!("{name} exists, and gets the objects that it lacks; {advice}"));
    } else {
        store.api_request(stream, &format!("STREAM.CREATE.{stream}"), config).await?;
        let consumers = if description.consumers.is_empty() { "" } else { ", and its consumers are left out" };
        store.note(&format!("the objects of {name} are uploaded, so they get the present time{consumers}"));
    }

    let bucket = store.streams.object_store(name).await?;
    store.host.progress(stream, 0, description.count.unwrap_or(0));
    for (done, metadata) in (1..).zip(metadata_directory.map(MetadataDirectory::all).transpose()?.into_iter().flatten())
    {
        add(job, &bucket, metadata?).await?;
        store.host.progress(stream, done, description.count.unwrap_or(0));
    }
    if is_sealed {
        let request = format!("STREAM.UPDATE.{stream}");
        store.with_retries(stream, || store.streams.merge(&request, json!({ "sealed": true }))).await?;
    }
    Ok(())
}

/// Stores an object or a link, unless the bucket has it.
async fn add(job: &Job<'_>, bucket: &ObjectStore, metadata: ObjectMetadata) -> Result<()> {
    let known = match bucket.info(&metadata.name).await {
        Ok(known) => ObjectMetadata::from(&known),
        Err(BucketError::NoObject { .. }) if metadata.link.is_some() => return link(job, metadata).await,
        Err(BucketError::NoObject { .. }) => return upload(bucket, open(job, &metadata)?, &metadata).await,
        Err(error) => return Err(error.into()),
    };
    if (known.sha256, known.link) == (metadata.sha256, metadata.link) {
        return Ok(());
    }
    Err(ArchiveError::Conflict(format!(
        "the bucket has another object '{}'; delete it to get the exported one",
        metadata.name
    )))
}

async fn upload(bucket: &ObjectStore, object: OpenFile, metadata: &ObjectMetadata) -> Result<()> {
    let mut meta = ObjectMeta::new(&metadata.name);
    meta.description.clone_from(&metadata.description);
    meta.headers.clone_from(&metadata.headers);
    meta.metadata.clone_from(&metadata.metadata);
    let mut upload = bucket.upload(meta)?;
    if let Err(error) = copy(object, metadata, Some(&mut upload)).await {
        upload.abort().await;
        return Err(error);
    }
    Ok(upload.finish().await.map(drop)?)
}

/// Stores a link in the format that NATS clients use.
async fn link(job: &Job<'_>, object: ObjectMetadata) -> Result<()> {
    let ObjectMetadata { name, description, headers, metadata, time, link, .. } = object;
    let bucket = Kind::of(job.name).1;
    let link = link.map(|(bucket, name)| json!({ "bucket": bucket, "name": name.unwrap_or_default() }));
    let subject = format!("$O.{bucket}.M.{}", BASE64_URL_SAFE.encode(&name));
    // A link has no chunks, so its id only has to differ from those of the objects.
    let id = hex(glocal_pki::sha256(name.as_bytes()).get(..LINK_ID_BYTES).unwrap_or_default());
    let info = json!({
        "name": name, "description": description, "headers": headers, "metadata": metadata, "bucket": bucket, "mtime": time,
        "nuid": id, "size": 0, "chunks": 0, "options": { "link": link },
    });
    let headers = Headers::decode(b"NATS/1.0\r\nNats-Rollup: sub\r\n\r\n");
    let publish = || Publish { headers: headers.clone(), ..Publish::new(subject.clone(), info.to_string()) };
    job.store.with_retries(&name, || job.store.streams.publish(publish())).await.map(drop)
}
