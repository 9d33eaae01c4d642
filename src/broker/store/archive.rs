//! Reads and writes the encrypted file into which a tenant's streams are exported. Numbers are big-endian.
//!
//! ```text
//! file     "glocal-streams-4" · random id 16 · record …
//! record   length u32 · encrypted value; its associated data is the first 32 bytes and the number of the record
//! first    generation u32 · tenant · from version 3, unless the store is the home: " " · its name
//! middle   an edit, see `crate::edit`
//! last     empty
//! ```
//!
//! The associated data lets a reader detect records that are changed, missing, reordered or taken from another export.
//! Versions 1 to 3 have the same layout, but fewer kinds of rows.

use std::io::{self, Read, Write};
use std::sync::Arc;

use bytes::{Buf, Bytes};
use glocal_core::format::{self, UPGRADE_HINT};
use glocal_core::limits::EXPORT_RECORD_BYTES_MAX;
use glocal_core::name::{SiteName, TenantId};

use crate::edit::Edit;
use crate::{Keys, StoreError, keys};

/// Version of every new export.
const VERSION: u64 = 4;
const MAGIC: [u8; 16] = *b"glocal-streams-4";
/// Magics of the other versions that can be imported.
const EARLIER_MAGICS: [[u8; 16]; 3] = [*b"glocal-streams-1", *b"glocal-streams-2", *b"glocal-streams-3"];
/// [`MAGIC`] without its version.
const MAGIC_PREFIX: &[u8] = b"glocal-streams-";

/// Store name in an export of streams that their broker no longer serves. It is not a valid site name.
pub(crate) const FORMER_STORE: &str = "?";

/// Writer or reader of an export.
pub(crate) struct Archive<'a, F> {
    file: F,
    key: &'a Keys,
    magic: [u8; 16],
    /// Random id of this export.
    id: [u8; 16],
    /// Number of records that were written or read.
    records: u64,
}

/// Store into which an export is imported.
#[derive(Clone, Copy, Debug)]
pub struct ImportTarget<'a> {
    /// Name of the site, or `home`.
    pub store: &'a str,
    /// Generation of the store in the bundle.
    pub generation: u32,
    /// True if the export may come from another store of the tenant.
    pub takes_other_store: bool,
}

impl ImportTarget<'_> {
    /// Returns the target for a home with this generation. It accepts only exports from a home.
    #[must_use]
    pub const fn home(generation: u32) -> Self {
        Self { store: SiteName::HOME, generation, takes_other_store: false }
    }

    /// Returns the store that a backup is restored to. It has no name, because it becomes the store that the export
    /// names.
    pub(crate) const fn of_backup(generation: u32) -> Self {
        Self { store: "", generation, takes_other_store: true }
    }
}

impl<F> Archive<'_, F> {
    fn next_associated_data(&mut self) -> Vec<u8> {
        self.records += 1;
        [self.magic.as_slice(), &self.id, &self.records.to_be_bytes()].concat()
    }
}

impl<'a, F: Write> Archive<'a, F> {
    /// Writes the header and the first record of an export.
    pub(crate) fn create(
        file: F,
        key: &'a Keys,
        tenant: &TenantId,
        store: &str,
        generation: u32,
    ) -> Result<Self, StoreError> {
        let is_home = store == SiteName::HOME;
        let owner = if is_home { tenant.to_string() } else { format!("{tenant} {store}") };
        let mut archive = Self { file, key, magic: MAGIC, id: keys::random()?, records: 0 };
        archive.file.write_all(&[archive.magic, archive.id].concat()).map_err(interrupted)?;
        archive.write_record(&[&generation.to_be_bytes(), owner.as_bytes()].concat())?;
        Ok(archive)
    }

    /// Appends an edit.
    pub(crate) fn write(&mut self, edit: &Edit) -> Result<(), StoreError> {
        let mut plain = Vec::with_capacity(edit.encoded_bytes());
        edit.encode(&mut plain);
        self.write_record(&plain)
    }

    /// Writes the empty record that marks a complete export.
    pub(crate) fn finish(mut self) -> Result<(), StoreError> {
        self.write_record(&[])?;
        self.file.flush().map_err(interrupted)
    }

    fn write_record(&mut self, plain: &[u8]) -> Result<(), StoreError> {
        let sealed = self.key.seal(&self.next_associated_data(), plain)?;
        self.file.write_all(&encode_length(sealed.len())?).map_err(interrupted)?;
        self.file.write_all(&sealed).map_err(interrupted)
    }
}

impl<'a, F: Read> Archive<'a, F> {
    /// Opens an export of this tenant, of this generation or an earlier one. Each store counts its own generations.
    pub(crate) fn open(
        mut file: F,
        key: &'a Keys,
        tenant: &TenantId,
        target: ImportTarget<'_>,
    ) -> Result<Self, StoreError> {
        let ImportTarget { store, generation, takes_other_store } = target;
        let magic = read_array(&mut file)?;
        format::check_magic(&magic, MAGIC_PREFIX, VERSION)
            .map_err(|newer| refused(&format!("{newer}; {UPGRADE_HINT}")))?;
        if magic != MAGIC && !EARLIER_MAGICS.contains(&magic) {
            return Err(refused("has an unknown format; name a file that 'glocal stream export' wrote"));
        }

        let mut archive = Self { id: read_array(&mut file)?, file, key, magic, records: 0 };
        let mut first_record = archive.read_record()?;
        let exported = first_record.try_get_u32().map_err(|_| damaged())?;
        let names = first_record.escape_ascii().to_string();
        let (owner, source) = names.split_once(' ').unwrap_or((&names, SiteName::HOME));
        if owner != tenant.as_str() {
            return Err(refused(&format!("belongs to '{owner}', not to '{tenant}'")));
        }
        if source != store && !takes_other_store {
            return Err(refused(&format!(
                "comes from {}, but this broker is {}. A copy that collects both would get the messages twice. If the store was \
                 renamed or moved, add --other-store",
                describe_store(source),
                describe_store(store)
            )));
        }
        if source == store && exported > generation {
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
        Edit::decode(plain).map(Some).ok_or_else(damaged)
    }

    fn read_record(&mut self) -> Result<Bytes, StoreError> {
        let length = u32::from_be_bytes(read_array(&mut self.file)?) as usize;
        // The length is not authenticated, so it must be limited before the allocation.
        if length > EXPORT_RECORD_BYTES_MAX {
            return Err(damaged());
        }
        let mut sealed = vec![0; length];
        self.file.read_exact(&mut sealed).map_err(interrupted)?;
        // An unknown key in the first record means a wrong key file. In a later record, it means damage.
        if self.records == 0 && !self.key.has_key_for(&sealed) {
            return Err(refused("is encrypted with another key; name its key file with --key-file"));
        }
        self.key.open(&self.next_associated_data(), &sealed).map(Bytes::from).ok_or_else(damaged)
    }
}

fn describe_store(store: &str) -> String {
    match store {
        SiteName::HOME => "the home".to_owned(),
        FORMER_STORE => "a former home or site of its broker".to_owned(),
        site => format!("the site '{site}'"),
    }
}

fn read_array<const N: usize>(file: &mut impl Read) -> Result<[u8; N], StoreError> {
    let mut bytes = [0; N];
    file.read_exact(&mut bytes).map_err(interrupted)?;
    Ok(bytes)
}

fn encode_length(length: usize) -> Result<[u8; 4], StoreError> {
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
