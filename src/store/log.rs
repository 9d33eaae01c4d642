//! Write-ahead log in `state_dir/streams.log`: the commits since the last checkpoint. It sees only encrypted values.
//!
//! ```text
//! record   checksum u64 · id u64 · number u32 · length u32 · edits · zeros to the end of the block
//! ```
//!
//! The file is filled with zeros when it is created and never grows, so a sync writes no metadata. Each checkpoint stores a new
//! random id, and the log starts again at its first byte. Records with other ids mean nothing. The last block has a [`Stamp`].
//!
//! A record is synced before the next one is written. So a crash can tear only the last one, which was not answered. A sound record
//! behind a bad one shows that the bad one was answered, and is damaged.

use std::io::ErrorKind;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bytes::{Buf, Bytes};

use crate::StoreError;
use crate::disk::{self, DataFile, Disk};
use crate::edit::{self, Edit, Edits};
use crate::limits::BLOCK_BYTES;
use crate::stamp::{STAMP_BYTES, Stamp};

const CHECKSUM_BYTES: usize = 8;
const HEADER_BYTES: usize = CHECKSUM_BYTES + 8 + 4 + 4;

#[derive(Debug)]
pub(crate) struct Log {
    file: DataFile,
    path: PathBuf,
    file_bytes: usize,
    /// Id of the last checkpoint.
    id: u64,
    /// Number of records with this id.
    records: u32,
    /// Offset of the next record.
    end: usize,
    buffer: Vec<u8>,
}

impl Log {
    /// Creates an empty log, unless the file exists.
    pub(crate) fn create(disk: &Disk, file_bytes: usize) -> Result<(), StoreError> {
        let path = disk.log();
        let fill = |file| {
            let file = disk.wrap(file, &path);
            // After larger writes, the kernel would cache the file in larger units, and each record would make a whole one dirty.
            for offset in (0..file_bytes).step_by(BLOCK_BYTES) {
                file.write(offset as u64, &[0; BLOCK_BYTES])?;
            }
            file.sync()
        };
        let created = if path.exists() { disk::sync_name(&path) } else { disk::create_whole(&path, fill) };
        created.map_err(|error| StoreError::file(&path, error))
    }

    /// Opens the log, and returns the changes since the checkpoint with one of these ids. It takes no record before [`Self::restart`].
    pub(crate) fn open(disk: &Disk, file_bytes: usize, ids: [u64; 2]) -> Result<(Self, Edits), StoreError> {
        let path = disk.log();
        let failed = |error| StoreError::file(&path, error);
        let file = match disk::options().open(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Err(unusable(&path, "is missing", file_bytes)),
            opened => disk.wrap(opened.map_err(failed)?, &path),
        };
        if file.len().map_err(failed)? != file_bytes as u64 {
            return Err(unusable(&path, "has a wrong length", file_bytes));
        }
        let mut content = vec![0; file_bytes];
        file.read(0, &mut content).map_err(failed)?;
        file.evict();

        let edits = replay(&content.into(), ids).ok_or_else(|| unusable(&path, "is damaged", file_bytes))?;
        Ok((Self { file, path, file_bytes, id: 0, records: 0, end: file_bytes, buffer: Vec::new() }, edits))
    }

    /// Returns the stamp of the log. A log that is missing or too short has none, and [`Self::open`] refuses it.
    pub(crate) fn read_stamp(disk: &Disk, file_bytes: usize) -> Result<Option<Stamp>, StoreError> {
        let path = disk.log();
        let mut bytes = [0; STAMP_BYTES];
        let offset = (file_bytes - BLOCK_BYTES) as u64;
        match std::fs::File::open(&path).and_then(|file| file.read_exact_at(&mut bytes, offset)) {
            Ok(()) => Ok(Stamp::decode(&bytes)),
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof) => Ok(None),
            Err(error) => Err(StoreError::file(&path, error)),
        }
    }

    /// Forgets all records. The checkpoint with this id and stamp must be on stable storage. The next sync stores the stamp.
    pub(crate) fn restart(&mut self, id: u64, stamp: Stamp) -> Result<(), StoreError> {
        self.id = id;
        self.records = 0;
        self.end = 0;
        let written = self.file.write((self.file_bytes - BLOCK_BYTES) as u64, &stamp.encode());
        written.map_err(|error| StoreError::file(&self.path, error))
    }

    pub(crate) fn sync(&self) -> Result<(), StoreError> {
        self.file.sync().map_err(|error| StoreError::file(&self.path, error))
    }

    pub(crate) fn has_room(&self, edits: &[(u64, Edit)]) -> bool {
        self.end + HEADER_BYTES + edit::encoded_bytes(edits) <= self.file_bytes - BLOCK_BYTES
    }

    /// Stores one commit durably. It must have room. After an error, the record may be stored or not.
    pub(crate) fn append(&mut self, edits: &[(u64, Edit)]) -> Result<(), StoreError> {
        let record = &mut self.buffer;
        write_record(record, self.id, self.records, edit::encoded_bytes(edits), |body| edit::encode(edits, body));
        let written = self.file.write(self.end as u64, record).and_then(|()| self.file.sync());
        written.map_err(|error| StoreError::file(&self.path, error))?;
        self.records += 1;
        self.end += record.len();
        Ok(())
    }
}

/// Replaces the contents of `record`. `append_body` must append `body_bytes` bytes.
pub(crate) fn write_record(
    record: &mut Vec<u8>,
    id: u64,
    number: u32,
    body_bytes: usize,
    append_body: impl FnOnce(&mut Vec<u8>),
) {
    record.clear();
    record.resize(CHECKSUM_BYTES, 0);
    record.extend_from_slice(&id.to_be_bytes());
    record.extend_from_slice(&number.to_be_bytes());
    record.extend_from_slice(&edit::length(body_bytes));
    append_body(record);
    let (checksum, covered) = record.split_at_mut(CHECKSUM_BYTES);
    checksum.copy_from_slice(&edit::checksum(covered).to_be_bytes());
    record.resize(record.len().next_multiple_of(BLOCK_BYTES), 0);
}

/// Returns the changes of all records in their order, or `None` if one before the last is damaged.
pub(crate) fn replay(content: &Bytes, ids: [u64; 2]) -> Option<Edits> {
    let mut edits = Vec::new();
    let mut expected = 0;
    let mut offset = 0;
    let mut end = 0;
    while offset < content.len() {
        let Some((number, body)) = record(content.slice(offset..), ids) else {
            offset += BLOCK_BYTES;
            continue;
        };
        if number != expected {
            return None;
        }
        expected += 1;
        offset += (HEADER_BYTES + body.len()).next_multiple_of(BLOCK_BYTES);
        end = offset;
        edits.extend(edit::decode(body)?);
    }
    let next_id = content.get(end + CHECKSUM_BYTES..).and_then(|mut next| next.try_get_u64().ok());
    if next_id.is_some_and(|id| ids.contains(&id)) {
        tracing::warn!("the last commit in streams.log is incomplete or damaged, and is dropped");
    }
    Some(edits)
}

/// Returns the number and the body of a sound record at the start of `bytes`.
fn record(mut bytes: Bytes, ids: [u64; 2]) -> Option<(u32, Bytes)> {
    let checksum = bytes.try_get_u64().ok()?;
    let mut header = bytes.as_ref();
    header.try_get_u64().ok().filter(|id| ids.contains(id))?;
    let number = header.try_get_u32().ok()?;
    let length = header.try_get_u32().ok()? as usize;
    let body_at = HEADER_BYTES - CHECKSUM_BYTES;
    let covered = bytes.get(..body_at.checked_add(length)?)?;
    (edit::checksum(covered) == checksum).then(|| (number, bytes.slice(body_at..covered.len())))
}

fn unusable(path: &Path, reason: &str, file_bytes: usize) -> StoreError {
    StoreError::Corrupted(format!(
        "{} {reason}; put the file back, or replace it with {file_bytes} zero bytes to give up the changes of the last \
         30 seconds before the broker ended",
        path.display()
    ))
}
