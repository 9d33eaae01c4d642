//! Write-ahead log in `state_dir/streams.log`: the commits since the last checkpoint. It sees only encrypted values.
//!
//! ```text
//! record   checksum u64 · id u64 · number u32 · length u32 · edits · zeros to the end of the block
//! ```
//!
//! The file is filled with zeros when it is created and never grows, so a sync writes no metadata. It is a ring, and
//! its last block has a [`Stamp`].
//!
//! The records of one memtable form a *generation*: they share one id, and are numbered from 0. Each checkpoint stores
//! the id of the generation that follows it. A generation can begin before the previous checkpoint has finished, so its
//! id is derived from the previous generation's id and record count. Records with other ids are ignored.
//!
//! A record is synced before the next one is written. So a crash can tear only the last record, which was not
//! acknowledged. If a valid record follows an invalid one, the invalid one was acknowledged and has been damaged since.

use std::collections::BTreeMap;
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
/// Size of a record's checksum, id, number and length.
const HEADER_BYTES: usize = CHECKSUM_BYTES + size_of::<u64>() + size_of::<u32>() + size_of::<u32>();

/// The open log, positioned for its next record.
#[derive(Debug)]
pub(crate) struct Log {
    file: DataFile,
    path: PathBuf,
    file_bytes: usize,
    /// Id of the current generation.
    id: u64,
    /// Number of records with this id.
    records: u32,
    /// Start of the first record that no checkpoint has stored. Positions only grow; the file offset is the position
    /// modulo the size of the ring.
    tail: u64,
    /// Start of the current generation.
    start: u64,
    /// End of the last record.
    end: u64,
    buffer: Vec<u8>,
}

impl Log {
    /// Creates an empty log, unless the file exists.
    pub(crate) fn create(disk: &Disk, file_bytes: usize) -> Result<(), StoreError> {
        let path = disk.log();
        let fill = |file| {
            let file = disk.wrap(file, &path);
            // The file is written block by block. After larger writes, the kernel would cache it in larger units, and
            // each record would dirty a whole unit.
            for offset in (0..file_bytes).step_by(BLOCK_BYTES) {
                file.write(offset as u64, &[0; BLOCK_BYTES])?;
            }
            file.sync()
        };
        let created =
            if path.exists() { disk::sync_parent_directory(&path) } else { disk::create_atomically(&path, fill) };
        created.map_err(|error| StoreError::file(&path, error))
    }

    /// Opens the log, and returns the changes since the checkpoint with one of these ids. No record can be appended
    /// before [`Self::restart`].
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
        let log = Self {
            file,
            path,
            file_bytes,
            id: 0,
            records: 0,
            tail: 0,
            start: 0,
            // The ring counts as full until `restart`.
            end: file_bytes as u64,
            buffer: Vec::new(),
        };
        Ok((log, edits))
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

    /// Discards all records, and begins a generation. Records may be appended once a checkpoint has stored this id.
    pub(crate) const fn restart(&mut self, id: u64) {
        self.id = id;
        self.records = 0;
        self.tail = 0;
        self.start = 0;
        self.end = 0;
    }

    /// Begins the next generation, and returns its id. The previous one keeps its space until [`Self::release`].
    pub(crate) fn begin_generation(&mut self) -> u64 {
        self.id = successor(self.id, self.records);
        self.records = 0;
        self.start = self.end;
        self.id
    }

    /// Frees the space of the previous generation. The checkpoint with this stamp must be on stable storage. The next
    /// sync stores the stamp.
    pub(crate) fn release(&mut self, stamp: Stamp) -> Result<(), StoreError> {
        self.tail = self.start;
        let written = self.file.write((self.file_bytes - BLOCK_BYTES) as u64, &stamp.encode());
        written.map_err(|error| StoreError::file(&self.path, error))
    }

    pub(crate) fn sync(&self) -> Result<(), StoreError> {
        self.file.sync().map_err(|error| StoreError::file(&self.path, error))
    }

    /// Returns true if the generation should be closed, so that the next one has capacity while a checkpoint runs.
    pub(crate) const fn is_half_full(&self) -> bool {
        self.end - self.start >= self.ring_bytes() / 2
    }

    /// Returns true if the generation uses half of the space that the previous generation has left free.
    pub(crate) const fn is_crowded(&self) -> bool {
        self.end - self.start >= self.ring_bytes().saturating_sub(self.start - self.tail) / 2
    }

    pub(crate) fn has_capacity(&self, edits: &[(u64, Edit)]) -> bool {
        let bytes = (HEADER_BYTES + edit::encoded_bytes(edits)) as u64;
        self.next_position(bytes) + bytes - self.tail <= self.ring_bytes()
    }

    /// Returns the position for the next record, which must not wrap.
    const fn next_position(&self, bytes: u64) -> u64 {
        let ring_bytes = self.ring_bytes();
        if self.end % ring_bytes + bytes <= ring_bytes { self.end } else { self.end.next_multiple_of(ring_bytes) }
    }

    const fn ring_bytes(&self) -> u64 {
        (self.file_bytes - BLOCK_BYTES) as u64
    }

    /// Stores one commit durably. The caller must check [`Self::has_capacity`] first. After an error, the record may or
    /// may not be stored.
    pub(crate) fn append(&mut self, edits: &[(u64, Edit)]) -> Result<(), StoreError> {
        write_record(&mut self.buffer, self.id, self.records, edit::encoded_bytes(edits), |body| {
            edit::encode(edits, body);
        });
        let bytes = self.buffer.len() as u64;
        let position = self.next_position(bytes);
        let written = self.file.write(position % self.ring_bytes(), &self.buffer).and_then(|()| self.file.sync());
        written.map_err(|error| StoreError::file(&self.path, error))?;
        self.records += 1;
        self.end = position + bytes;
        Ok(())
    }
}

/// Returns the id of the generation that follows one with this id and record count. Because the id depends on the
/// count, a replay detects damage to the last record of the earlier generation.
fn successor(id: u64, records: u32) -> u64 {
    edit::checksum(&id.to_be_bytes()).wrapping_add(records.into())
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
    record.extend_from_slice(&edit::encode_length(body_bytes));
    append_body(record);
    let (checksum, covered) = record.split_at_mut(CHECKSUM_BYTES);
    checksum.copy_from_slice(&edit::checksum(covered).to_be_bytes());
    record.resize(record.len().next_multiple_of(BLOCK_BYTES), 0);
}

/// Returns the changes of the generation with one of these ids and of the next one, in their order. Returns `None` if a
/// record before the last is damaged.
pub(crate) fn replay(content: &Bytes, ids: [u64; 2]) -> Option<Edits> {
    let first = Generation::find(content, |id| ids.contains(&id))?;
    let blocks = content.len().div_ceil(BLOCK_BYTES) as u64;
    // The second generation's id is an origin plus the record count of the first, which cannot exceed `blocks`.
    let origins = ids.map(|id| successor(id, 0));
    let second = Generation::find(content, |id| origins.iter().any(|origin| id.wrapping_sub(*origin) <= blocks))?;

    let records = u32::try_from(first.bodies.len()).ok()?;
    if second.id.is_some_and(|found| !ids.map(|id| successor(id, records)).contains(&found)) {
        return None;
    }
    if first.has_torn || second.has_torn {
        tracing::warn!("the last commit in streams.log is incomplete or damaged, and is dropped");
    }
    let bodies = first.bodies.into_values().chain(second.bodies.into_values());
    Some(bodies.map(edit::decode).collect::<Option<Vec<_>>>()?.concat())
}

/// Records of one generation, as they were found in the file.
#[derive(Default)]
struct Generation {
    id: Option<u64>,
    bodies: BTreeMap<u32, Bytes>,
    /// True if a record with a wanted id is invalid.
    has_torn: bool,
}

impl Generation {
    /// Collects the valid records with a wanted id. Returns `None` if their numbers have a gap, or if their ids differ.
    fn find(content: &Bytes, is_wanted: impl Fn(u64) -> bool) -> Option<Self> {
        let mut found = Self::default();
        let mut next = 0;
        while next < content.len() {
            let rest = content.slice(next..);
            next += BLOCK_BYTES;
            let id = rest.get(CHECKSUM_BYTES..).and_then(|mut header| header.try_get_u64().ok());
            let Some(id) = id.filter(|id| is_wanted(*id)) else { continue };
            let Some((number, body)) = parse_record(rest) else {
                found.has_torn = true;
                continue;
            };
            next += (HEADER_BYTES + body.len()).next_multiple_of(BLOCK_BYTES) - BLOCK_BYTES;
            if *found.id.get_or_insert(id) != id || found.bodies.insert(number, body).is_some() {
                return None;
            }
        }
        let is_complete = found.bodies.keys().zip(0..).all(|(number, expected)| *number == expected);
        if is_complete { Some(found) } else { None }
    }
}

/// Returns the number and the body of the record at the start of `bytes`, or `None` if the record is invalid.
fn parse_record(mut bytes: Bytes) -> Option<(u32, Bytes)> {
    let checksum = bytes.try_get_u64().ok()?;
    // Skip the id, which the caller has already read.
    let mut header = bytes.get(size_of::<u64>()..)?;
    let number = header.try_get_u32().ok()?;
    let length = header.try_get_u32().ok()? as usize;
    let body_at = HEADER_BYTES - CHECKSUM_BYTES;
    let covered = bytes.get(..body_at.checked_add(length)?)?;
    if edit::checksum(covered) != checksum {
        return None;
    }
    Some((number, bytes.slice(body_at..covered.len())))
}

fn unusable(path: &Path, reason: &str, file_bytes: usize) -> StoreError {
    StoreError::Corrupted(format!(
        "{} {reason}; put the file back, or replace it with {file_bytes} zero bytes to give up the changes of the last \
         20 minutes before the broker ended",
        path.display()
    ))
}
