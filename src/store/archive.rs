//! Format of an export. Numbers are big-endian.
//!
//! ```text
//! file     "glocal-streams-1" · random id 16 · record …
//! record   length u32 · encrypted value; its associated data is the id and the number of the record
//! first    generation u32 · tenant
//! middle   count u32 · deleted ranges (start · end) · written rows (key · length u32 · value)
//! last     empty
//! ```
//!
//! So a reader detects records that are changed, missing, reordered or taken from another export.

use std::io::{self, Read, Write};
use std::sync::Arc;

use bytes::{Buf, Bytes};
use glocal_core::format::{self, UPGRADE_HINT};
use glocal_core::limits::EXPORT_RECORD_BYTES_MAX;
use glocal_core::name::TenantId;
use glocal_stream::key::Key;
use glocal_stream::store::{KeyRange, Row};

use crate::embedded::Edit;
use crate::{Keys, StoreError, keys};

const MAGIC: [u8; 16] = *b"glocal-streams-1";
/// [`MAGIC`] without its version.
const MAGIC_PREFIX: &[u8] = b"glocal-streams-";

/// Writer or reader of an export.
pub(crate) struct Archive<'a, F> {
    file: F,
    key: &'a Keys,
    id: [u8; 16],
    records: u64,
}

impl<F> Archive<'_, F> {
    fn next_associated_data(&mut self) -> Vec<u8> {
        self.records += 1;
        [MAGIC.as_slice(), &self.id, &self.records.to_be_bytes()].concat()
    }
}

impl<'a, F: Write> Archive<'a, F> {
    pub(crate) fn create(mut file: F, key: &'a Keys, tenant: &TenantId, generation: u32) -> Result<Self, StoreError> {
        let id = keys::random()?;
        file.write_all(&[MAGIC, id].concat()).map_err(interrupted)?;
        let mut archive = Self { file, key, id, records: 0 };
        archive.write_record(&[&generation.to_be_bytes(), tenant.as_str().as_bytes()].concat())?;
        Ok(archive)
    }

    pub(crate) fn write(&mut self, edit: &Edit) -> Result<(), StoreError> {
        let mut plain = length(edit.deleted.len())?.to_vec();
        for range in &edit.deleted {
            plain.extend_from_slice(&range.start.encode());
            plain.extend_from_slice(&range.end.encode());
        }
        for row in &edit.written {
            plain.extend_from_slice(&row.key.encode());
            plain.extend_from_slice(&length(row.value.len())?);
            plain.extend_from_slice(&row.value);
        }
        self.write_record(&plain)
    }

    pub(crate) fn finish(mut self) -> Result<(), StoreError> {
        self.write_record(&[])?;
        self.file.flush().map_err(interrupted)
    }

    fn write_record(&mut self, plain: &[u8]) -> Result<(), StoreError> {
        let sealed = self.key.seal(&self.next_associated_data(), plain)?;
        self.file.write_all(&length(sealed.len())?).map_err(interrupted)?;
        self.file.write_all(&sealed).map_err(interrupted)
    }
}

impl<'a, F: Read> Archive<'a, F> {
    /// Opens an export of this tenant, of this generation or an earlier one.
    pub(crate) fn open(mut file: F, key: &'a Keys, tenant: &TenantId, generation: u32) -> Result<Self, StoreError> {
        let magic = read_array(&mut file)?;
        format::check_magic(&magic, MAGIC_PREFIX, format::FIRST)
            .map_err(|newer| refused(&format!("{newer}; {UPGRADE_HINT}")))?;
        if magic != MAGIC {
            return Err(refused("has an unknown format; name a file that 'glocal stream export' wrote"));
        }

        let mut archive = Self { id: read_array(&mut file)?, file, key, records: 0 };
        let mut first = archive.read_record()?;
        let exported = first.try_get_u32().map_err(|_| damaged())?;
        if first != tenant.as_str() {
            return Err(refused(&format!("belongs to '{}', not to '{tenant}'", first.escape_ascii())));
        }
        if exported > generation {
            let reason = format!("has generation {exported}, but the bundle has {generation}; load the newest bundle");
            return Err(refused(&reason));
        }
        Ok(archive)
    }

    /// Returns the next changes, or `None` at the end of a complete export.
    pub(crate) fn read(&mut self) -> Result<Option<Edit>, StoreError> {
        let plain = self.read_record()?;
        if plain.is_empty() {
            return Ok(None);
        }
        decode(plain).map(Some).ok_or_else(damaged)
    }

    fn read_record(&mut self) -> Result<Bytes, StoreError> {
        let length = u32::from_be_bytes(read_array(&mut self.file)?) as usize;
        // The length is not authenticated, so it needs a bound before the allocation.
        if length > EXPORT_RECORD_BYTES_MAX {
            return Err(damaged());
        }
        let mut sealed = vec![0; length];
        self.file.read_exact(&mut sealed).map_err(interrupted)?;
        // In a later record, an unknown key is damage.
        if self.records == 0 && !self.key.knows(&sealed) {
            return Err(refused("is encrypted with another key; name its key file with --key-file"));
        }
        self.key.open(&self.next_associated_data(), &sealed).map(Bytes::from).ok_or_else(damaged)
    }
}

fn decode(mut plain: Bytes) -> Option<Edit> {
    let take = |plain: &mut Bytes, length| (length <= plain.len()).then(|| plain.split_to(length));
    let key = |plain: &mut Bytes| Key::decode(&take(plain, Key::BYTES)?);
    let mut edit = Edit::default();
    for _ in 0..plain.try_get_u32().ok()? {
        edit.deleted.push(KeyRange::new(key(&mut plain)?, key(&mut plain)?));
    }
    while !plain.is_empty() {
        let key = key(&mut plain)?;
        let length = plain.try_get_u32().ok()?;
        edit.written.push(Row { key, value: take(&mut plain, length as usize)? });
    }
    Some(edit)
}

fn read_array<const N: usize>(file: &mut impl Read) -> Result<[u8; N], StoreError> {
    let mut bytes = [0; N];
    file.read_exact(&mut bytes).map_err(interrupted)?;
    Ok(bytes)
}

fn length(length: usize) -> Result<[u8; 4], StoreError> {
    match u32::try_from(length) {
        Ok(short) if length <= EXPORT_RECORD_BYTES_MAX => Ok(short.to_be_bytes()),
        _ => Err(refused("has a row that is too large")),
    }
}

fn interrupted(error: io::Error) -> StoreError {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => refused("is incomplete; copy the whole file, or export again"),
        _ => StoreError::ExportInterrupted(Arc::new(error)),
    }
}

fn damaged() -> StoreError {
    refused("is damaged; use another copy")
}

fn refused(reason: &str) -> StoreError {
    StoreError::Command(format!("the export {reason}"))
}
