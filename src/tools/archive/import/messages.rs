//! Imports the messages of one stream with their original sequences and times, using the store's migration API.

use std::os::unix::fs::FileExt as _;

use bytes::Bytes;
use glocal_core::limits::MIGRATION_READ_BYTES;
use glocal_migrate::Import;
use serde_json::json;

use super::senders::Senders;
use super::{Job, consumers};
use crate::error::{ArchiveError, Result};
use crate::layout::{Files, List, missing};
use crate::line::{Chunk, Lines};

/// Imports a stream whose file must have `count` messages. Returns false if an earlier run has already imported it.
pub(super) async fn import(job: &Job<'_>, count: u64) -> Result<bool> {
    let Job { store, description, .. } = job;
    // Verify the file first: a later run resumes after the last stored message, so it could not fill a gap.
    Lines::new(job.files.read(List::Messages)?).check(count)?;
    consumers::check(job)?;

    let info = json!({ "config": job.config_to_import(), "created": description.created, "state": description.state });
    let foreign_seq = description.foreign_seq.unwrap_or(u64::MAX);
    let begun = Import::begin(store.client, store.streams.clone(), store.timeout, &info, foreign_seq).await?;
    let Some(mut import) = begun else { return Ok(false) };
    store_all(job, &mut import, count).await?;
    consumers::import(job, &import).await?;
    import.open().await?;
    Ok(true)
}

/// Stores the messages that an earlier run has not stored, in batches. Fails unless the file has `count` messages.
async fn store_all(job: &Job<'_>, import: &mut Import, count: u64) -> Result<()> {
    let list = job.files.read(List::Messages)?;
    let total_bytes = list.bytes;
    let mut lines = Lines::new(list);
    let mut senders = Senders::new(job.tenant, &job.store.client.whoami().tenant);
    job.store.host.progress(job.name, 0, total_bytes);
    let (mut batch, mut batch_bytes) = (Vec::new(), 0);
    while let Some((mut message, chunk)) = lines.next_message()? {
        if message.seq <= import.last_seq() {
            continue;
        }
        if let Some(chunk) = chunk {
            message.payload = read_chunk(&job.files, &chunk)?;
        }
        senders.rewrite(&mut message.headers);
        batch_bytes += (size_of_val(&message) + message.bytes()) as u64;
        batch.push(message);
        if batch_bytes >= MIGRATION_READ_BYTES {
            import.store(std::mem::take(&mut batch)).await?;
            batch_bytes = 0;
            job.store.host.progress(job.name, lines.last_message_end, total_bytes);
        }
    }
    if lines.count != count {
        return Err(ArchiveError::damaged(&lines.path, "it has changed during the import; delete the stream"));
    }
    import.store(batch).await?;
    senders.report(job);
    Ok(())
}

/// Reads the payload of a message from the file of its object.
fn read_chunk(files: &Files, chunk: &Chunk) -> Result<Bytes> {
    let object = files.values()?.ok_or_else(|| missing(&files.path("")))?.read(&chunk.object)?;
    let mut payload = vec![0; chunk.bytes as usize];
    object.file.read_exact_at(&mut payload, chunk.offset).map_err(ArchiveError::reading(&object.path))?;
    Ok(payload.into())
}
