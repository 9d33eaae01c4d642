//! Exports a bucket of objects. Each object becomes one file. A second file holds its metadata, such as its
//! name and digest.
//!
//! The bucket's messages are exported too, so that an import can restore their sequences and times. The line of a chunk
//! holds no payload, only the chunk's location in the object's file.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::os::unix::fs::FileExt as _;

use glocal_client::{BucketError, ObjectStore, StoredMessage};
use serde_json::Value;

use super::messages;
use crate::error::{ArchiveError, Result};
use crate::layout::{Files, List, MetadataDirectory, Values};
use crate::line::Chunk;
use crate::names::Kind;
use crate::records::{Chunks, Description, ObjectMetadata, Tally};
use crate::store::Store;

/// Name of an object, and the offset of its next chunk in bytes.
type Cursor = (String, u64);

/// Exports the bucket, and returns the number of objects in the directory.
pub(super) async fn export(
    store: &Store<'_>,
    files: &Files,
    stream: &str,
    description: &mut Description,
) -> Result<u64> {
    // The lines of an earlier attempt may refer to files that this one replaces.
    files.remove(List::Messages)?;
    let (values, metadata_directory) = (files.make_values()?, files.make_metadata()?);
    if has_objects(&description.config) {
        download_all(store, stream, &values, &metadata_directory).await?;
    }

    let (mut tally, mut cursors) = (Tally::default(), BTreeMap::new());
    for metadata in metadata_directory.all()? {
        let metadata = metadata?;
        tally.add(&metadata);
        if metadata.link.is_none() {
            cursors.insert(metadata.id, (metadata.name, 0));
        }
    }
    let find = |message: &StoredMessage| find_chunk(&values, &mut cursors, message);
    let messages = messages::export(store, files, stream, description, find).await?;
    description.chunks = Some(Chunks { messages, facts_digest: tally.digest() });
    Ok(tally.count)
}

/// Returns false for an ordinary stream that has the name of a bucket.
fn has_objects(config: &Value) -> bool {
    let mut subjects = config.get("subjects").and_then(Value::as_array).into_iter().flatten().filter_map(Value::as_str);
    config.get("mirror").is_some() || subjects.any(|subject| subject.starts_with("$O."))
}

async fn download_all(
    store: &Store<'_>,
    stream: &str,
    values: &Values,
    metadata_directory: &MetadataDirectory,
) -> Result<()> {
    let bucket = store.streams.object_store(Kind::of(stream).1).await?;
    let total_bytes = store.with_retries(stream, || store.streams.stream_info(stream)).await?.state.bytes;
    let mut done_bytes = 0;
    let mut names = bucket.names();
    while let Some(name) = names.next().await? {
        let progress = move |bytes| store.host.progress(stream, done_bytes + bytes, total_bytes);
        match download(&bucket, &name, values, metadata_directory, progress).await {
            Ok(bytes) => done_bytes += bytes,
            Err(ArchiveError::Bucket(error)) if affects_one_object(&error) => {
                store.warn(&format!("{stream}: {error}; so it has no file, and only its messages are exported"));
            }
            Err(error) => return Err(error),
        }
        store.host.progress(stream, done_bytes, total_bytes);
    }
    Ok(())
}

/// Returns true if the error affects only one object, so that the export can continue.
const fn affects_one_object(error: &BucketError) -> bool {
    matches!(error, BucketError::NoObject(_) | BucketError::Changed(_) | BucketError::Damaged { .. })
}

/// Writes an object, unless an earlier run has done so. Returns its size. `progress` gets the bytes so far.
async fn download(
    bucket: &ObjectStore,
    name: &str,
    values: &Values,
    metadata_directory: &MetadataDirectory,
    progress: impl Fn(u64),
) -> Result<u64> {
    let info = bucket.info(name).await?;
    let mut metadata = ObjectMetadata::from(&info);
    if metadata_directory.of(name)?.as_ref() == Some(&metadata) {
        return Ok(info.size);
    }
    if info.link.is_none() {
        let mut download = bucket.get(name).await?;
        let mut draft = values.draft(name)?;
        let mut written_bytes = 0;
        progress(0);
        while let Some(chunk) = download.next().await? {
            draft.file.write_all(&chunk).map_err(ArchiveError::writing(&draft.path))?;
            written_bytes += chunk.len() as u64;
            progress(written_bytes);
        }
        values.finish(&draft, name)?;
        metadata = ObjectMetadata::from(download.info());
    }
    metadata_directory.write(&metadata)?;
    Ok(info.size)
}

/// Returns the location of a message's payload, if the payload is the next part of an exported object.
fn find_chunk(
    values: &Values,
    cursors: &mut BTreeMap<String, Cursor>,
    message: &StoredMessage,
) -> Result<Option<Chunk>> {
    let cursor = message.subject.rsplit_once(".C.").and_then(|(_, id)| cursors.get_mut(id));
    let (Some((name, offset)), Ok(bytes)) = (cursor, u32::try_from(message.payload.len())) else { return Ok(None) };
    let mut part = vec![0; message.payload.len()];
    if values.read(name)?.file.read_exact_at(&mut part, *offset).is_err() || part != message.payload {
        return Ok(None);
    }
    let chunk = Chunk { object: name.clone(), offset: *offset, bytes };
    *offset += u64::from(bytes);
    Ok(Some(chunk))
}
