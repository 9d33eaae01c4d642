//! Reads and writes *segments*: the files in `state_dir/streams.values` that hold the large values of messages outside
//! the database. This module sees only encrypted values.
//!
//! The database would write a large value more than twice, and use twice its size to store it. So the value's row holds
//! only a pointer.
//!
//! ```text
//! segment   stamp · batch …
//! batch     entry … · zeros to the end of the block
//! entry     1 · address · length u32 · value
//! pointer   0 · segment u64 · offset u32 · length u32 · checksum u64
//! ```
//!
//! Old segments have no [`Stamp`]. An encrypted value never begins with 0, which distinguishes it from a pointer. A
//! pointer's checksum also covers the row's address. A batch is synced before any pointer to it is stored.
//! No file is appended to after a restart or an error, so a torn batch is always the last one in its file.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, ErrorKind, IoSlice};
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::PathBuf;

use bytes::{Buf, BufMut, Bytes};
use glocal_stream::key::Key;
use glocal_stream::store::Row;

use crate::StoreError;
use crate::address::{ADDRESS_BYTES, Address, address};
use crate::disk::{self, DataFile, Disk};
use crate::edit;
use crate::limits::BLOCK_BYTES;
use crate::stamp::{STAMP_BYTES, Stamp};

/// Size of a batch's piece from which its writeback starts before the sync, in bytes.
const WRITEBACK_BYTES: u64 = 512 * 1024;

const ENTRY_TAG: u8 = 1;
const ENTRY_HEADER_BYTES: usize = 1 + ADDRESS_BYTES + size_of::<u32>();
const POINTER_TAG: u8 = 0;
/// Size of a pointer's segment, offset and length.
const POINTER_FIELDS_BYTES: usize = size_of::<u64>() + 2 * size_of::<u32>();
/// Size of a pointer's tag, fields and checksum.
const POINTER_BYTES: usize = 1 + POINTER_FIELDS_BYTES + size_of::<u64>();

/// Location of a value in a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Pointer {
    pub(crate) segment: u64,
    offset: u32,
    length: u32,
}

impl Pointer {
    /// Returns true if a stored value has the length and the tag of a pointer. The pointer may still be damaged.
    fn has_pointer_shape(value: &[u8]) -> bool {
        value.len() == POINTER_BYTES && value.first() == Some(&POINTER_TAG)
    }

    /// Returns the pointer in a row, or `None` if the value is not a valid pointer.
    pub(crate) fn of_row(space: u64, key: Key, value: &[u8]) -> Option<Self> {
        if Self::has_pointer_shape(value) { Self::decode(&address(space, key), value) } else { None }
    }

    pub(crate) fn decode(address: &Address, value: &[u8]) -> Option<Self> {
        if !Self::has_pointer_shape(value) {
            return None;
        }
        let mut fields = value.get(1..)?;
        let pointer = Self { segment: fields.get_u64(), offset: fields.get_u32(), length: fields.get_u32() };
        if fields.get_u64() == pointer.checksum(address) { Some(pointer) } else { None }
    }

    fn encode(self, address: &Address) -> Bytes {
        let mut value = Vec::with_capacity(POINTER_BYTES);
        value.put_u8(POINTER_TAG);
        self.put_fields(&mut value);
        value.put_u64(self.checksum(address));
        value.into()
    }

    fn checksum(self, address: &Address) -> u64 {
        let mut covered = [0; ADDRESS_BYTES + POINTER_FIELDS_BYTES];
        let mut rest = covered.as_mut_slice();
        rest.put_slice(address);
        self.put_fields(&mut rest);
        edit::checksum(&covered)
    }

    fn put_fields(self, out: &mut impl BufMut) {
        out.put_u64(self.segment);
        out.put_u32(self.offset);
        out.put_u32(self.length);
    }

    pub(crate) const fn value_bytes(self) -> usize {
        self.length as usize
    }

    /// Returns the bytes that the value takes in its segment.
    pub(crate) const fn entry_bytes(self) -> u64 {
        ENTRY_HEADER_BYTES as u64 + self.length as u64
    }
}

/// Segment that is open for appending values. It must be dropped after an error.
#[derive(Debug)]
pub(crate) struct Appender {
    pub(crate) number: u64,
    /// Length of the file.
    pub(crate) end: u64,
    file: DataFile,
    path: PathBuf,
}

impl Appender {
    /// Creates an empty file, with its name on stable storage. Its first block is for [`Self::stamped`].
    pub(crate) fn create(disk: &Disk, number: u64) -> Result<Self, StoreError> {
        let path = disk.segment(number);
        let file = disk.create(&path).map_err(|error| StoreError::file(&path, error))?;
        Ok(Self { number, end: BLOCK_BYTES as u64, file, path })
    }

    /// Writes the first block, which holds the stamp, or zeros if there is none.
    pub(crate) fn stamped(self, stamp: Option<Stamp>) -> Result<Self, StoreError> {
        let block = stamp.map_or_else(|| vec![0; BLOCK_BYTES], Stamp::encode);
        self.file.write(0, &block).map_err(|error| StoreError::file(&self.path, error))?;
        Ok(self)
    }

    /// Returns a segment whose writes fail on a full disk, instead of taking the reserve.
    pub(crate) fn without_reserve(self) -> Self {
        Self { file: self.file.without_reserve(), ..self }
    }

    /// Stores the values of rows durably as one batch, and replaces them with pointers. Each row comes with its space.
    pub(crate) fn append(&mut self, rows: &mut [(u64, &mut Row)]) -> Result<(), StoreError> {
        let pointers = self.write(rows).map_err(|error| {
            // Truncate the partial batch, because a full disk needs its space.
            let _ = self.file.set_len(self.end);
            StoreError::file(&self.path, error)
        })?;
        for ((_, row), pointer) in rows.iter_mut().zip(pointers) {
            row.value = pointer;
        }
        Ok(())
    }

    /// Writes and syncs one batch. Returns the encoded pointer of each row.
    fn write(&mut self, rows: &[(u64, &mut Row)]) -> io::Result<Vec<Bytes>> {
        let to_u32 = |number: u64| u32::try_from(number).map_err(|_| io::Error::from(ErrorKind::FileTooLarge));
        let mut headers = Vec::with_capacity(rows.len() * ENTRY_HEADER_BYTES);
        let mut pointers = Vec::with_capacity(rows.len());
        let mut end = self.end;
        for (space, row) in rows {
            let address = address(*space, row.key);
            let offset = to_u32(end + ENTRY_HEADER_BYTES as u64)?;
            let pointer = Pointer { segment: self.number, offset, length: to_u32(row.value.len() as u64)? };
            headers.put_u8(ENTRY_TAG);
            headers.put_slice(&address);
            headers.put_u32(pointer.length);
            pointers.push(pointer.encode(&address));
            end += pointer.entry_bytes();
        }
        let padded = end.next_multiple_of(BLOCK_BYTES as u64);
        let (padding, _) = [0; BLOCK_BYTES].split_at(to_u32(padded - end)? as usize);

        let entries = headers.chunks(ENTRY_HEADER_BYTES).zip(rows).flat_map(|(header, (_, row))| [header, &row.value]);
        let parts: Vec<_> = entries.chain([padding]).map(IoSlice::new).collect();
        self.write_in_pieces(&parts)?;
        self.file.sync()?;
        self.end = padded;
        Ok(pointers)
    }

    /// Writes parts at the end of the file. The disk stores each piece while the next one is copied into the page
    /// cache.
    fn write_in_pieces(&self, parts: &[IoSlice<'_>]) -> io::Result<()> {
        // Writeback stops at a block boundary. The next piece continues the last block, which must not be written
        // twice.
        let block_of = |offset: u64| offset - offset % BLOCK_BYTES as u64;
        let mut piece = Vec::new();
        let mut range = self.end..self.end;
        for part in parts.iter().filter(|part| !part.is_empty()) {
            if range.end - range.start >= WRITEBACK_BYTES {
                self.file.write_parts(range.start, &piece)?;
                self.file.start_writeback(block_of(range.start)..block_of(range.end));
                piece.clear();
                range.start = range.end;
            }
            piece.push(*part);
            range.end += part.len() as u64;
        }
        self.file.write_parts(range.start, &piece)
    }
}

/// Kind of release that has written a segment, according to the segment's first bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SegmentOrigin {
    Stamped(Stamp),
    EarlierRelease,
    /// The file is empty, torn, damaged or unreadable. This affects only the messages in that file.
    Unknown,
}

pub(crate) fn origin(disk: &Disk, segment: u64) -> SegmentOrigin {
    let mut bytes = [0; STAMP_BYTES];
    match File::open(disk.segment(segment)).and_then(|file| file.read_exact_at(&mut bytes, 0)) {
        Ok(()) if bytes.first() == Some(&ENTRY_TAG) => SegmentOrigin::EarlierRelease,
        Ok(()) => Stamp::decode(&bytes).map_or(SegmentOrigin::Unknown, SegmentOrigin::Stamped),
        Err(_) => SegmentOrigin::Unknown,
    }
}

/// Replaces the stamp of a segment that [`Appender::create`] has made, unless the file is gone.
pub(crate) fn restamp(disk: &Disk, segment: u64, stamp: Stamp) -> Result<(), StoreError> {
    let path = disk.segment(segment);
    match disk::options().open(&path).and_then(|file| disk.wrap(file, &path).write(0, &stamp.encode())) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(StoreError::file(&path, error)),
        _ => Ok(()),
    }
}

/// Reader of values. It keeps only its last file open, so the number of segments needs no limit.
pub(crate) struct Values<'a> {
    disk: &'a Disk,
    last: Option<(u64, File)>,
}

impl<'a> Values<'a> {
    pub(crate) const fn new(disk: &'a Disk) -> Self {
        Self { disk, last: None }
    }

    /// Returns a value. A value that is missing from its file is returned empty, and so fails to decrypt like any
    /// damaged value.
    pub(crate) fn read(&mut self, pointer: Pointer) -> Result<Bytes, StoreError> {
        match self.try_read(pointer) {
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof) => Ok(Bytes::new()),
            result => result.map_err(|error| StoreError::file(&self.disk.segment(pointer.segment), error)),
        }
    }

    fn try_read(&mut self, pointer: Pointer) -> io::Result<Bytes> {
        let file = match self.last.take() {
            Some((number, file)) if number == pointer.segment => file,
            _ => File::open(self.disk.segment(pointer.segment))?,
        };
        let mut value = vec![0; pointer.value_bytes()];
        file.read_exact_at(&mut value, pointer.offset.into())?;
        self.last = Some((pointer.segment, file));
        Ok(value.into())
    }
}

/// Value in a segment, which may be dead.
pub(crate) struct Entry {
    pub(crate) space: u64,
    pub(crate) row: Row,
    pub(crate) pointer: Pointer,
}

/// Returns the entries that begin within `bytes` of the offset `from`, and the offset of the next entry. That offset is
/// `None` at the end of the segment, and at a damaged entry.
pub(crate) fn entries(disk: &Disk, segment: u64, from: u64, bytes: u64) -> io::Result<(Vec<Entry>, Option<u64>)> {
    let file = File::open(disk.segment(segment))?;
    let file_bytes = file.metadata()?.len();
    let read = |offset: u64, bytes: u64| {
        let length = usize::try_from(bytes.min(file_bytes.saturating_sub(offset))).map_err(io::Error::other)?;
        let mut content = vec![0; length];
        file.read_exact_at(&mut content, offset).map(|()| Bytes::from(content))
    };

    let mut entries = Vec::new();
    let mut offset = from;
    // The extra bytes ensure that each header that begins in this step is read completely.
    let content = read(from, bytes + ENTRY_HEADER_BYTES as u64)?;
    while offset < from + bytes {
        let at = usize::try_from(offset - from).map_err(io::Error::other)?;
        let rest = content.get(at..).unwrap_or_default();
        // A zero begins the stamp or the padding after a batch, so skip to the next block.
        if rest.first() == Some(&0) {
            offset = (offset + 1).next_multiple_of(BLOCK_BYTES as u64);
            continue;
        }
        let header =
            parse_header(rest, segment, offset).filter(|(.., pointer)| offset + pointer.entry_bytes() <= file_bytes);
        let Some((space, key, pointer)) = header else { return Ok((entries, None)) };
        let value = match rest.get(ENTRY_HEADER_BYTES..ENTRY_HEADER_BYTES + pointer.value_bytes()) {
            Some(value) => content.slice_ref(value),
            None => read(pointer.offset.into(), pointer.length.into())?,
        };
        entries.push(Entry { space, row: Row { key, value }, pointer });
        offset += pointer.entry_bytes();
    }
    Ok((entries, Some(offset)))
}

fn parse_header(bytes: &[u8], segment: u64, offset: u64) -> Option<(u64, Key, Pointer)> {
    let mut fields = bytes.strip_prefix(&[ENTRY_TAG])?;
    let space = fields.try_get_u64().ok()?;
    let (key, mut fields) = fields.split_at_checked(Key::BYTES)?;
    let offset = u32::try_from(offset + ENTRY_HEADER_BYTES as u64).ok()?;
    Some((space, Key::decode(key)?, Pointer { segment, offset, length: fields.try_get_u32().ok()? }))
}

/// Creates the directory of the segments, unless it exists.
pub(crate) fn create_directory(disk: &Disk) -> Result<(), StoreError> {
    let path = disk.values();
    let created = disk.reserve.retry_when_full(|| std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&path));
    created.and_then(|()| disk::sync_parent_directory(&path)).map_err(|error| StoreError::file(&path, error))
}

/// Returns the lengths of all segments by their numbers, or `None` if the directory is missing.
pub(crate) fn list(disk: &Disk) -> Result<Option<BTreeMap<u64, u64>>, StoreError> {
    let path = disk.values();
    let failed = |error| StoreError::file(&path, error);
    let files = match std::fs::read_dir(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        files => files.map_err(failed)?,
    };
    let mut lengths = BTreeMap::new();
    for file in files {
        let file = file.map_err(failed)?;
        let Some(number) = file.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
        match file.metadata() {
            Ok(metadata) => {
                lengths.insert(number, metadata.len());
            }
            // An empty segment can be deleted at any time.
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(failed(error)),
        }
    }
    Ok(Some(lengths))
}
