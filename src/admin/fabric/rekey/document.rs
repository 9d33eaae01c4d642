//! Reads and writes the state files of a *rekey*, the replacement of a fabric's CAs. Each file is TOML, and begins with
//! the version of its format.

use std::path::Path;

use glocal_core::format;
use glocal_core::limits::BUNDLE_BYTES_MAX;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::files::{self, FileError};

pub(super) fn render(value: &impl Serialize) -> Result<String, toml::ser::Error> {
    Ok(format!("format = {}\n{}", format::FIRST, toml::to_string(value)?))
}

/// Reads a state file. Returns `None` if the file does not exist.
pub(super) fn read<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, FileError> {
    let Some(bytes) = files::read(path, BUNDLE_BYTES_MAX).map_err(FileError::at(path))? else { return Ok(None) };
    // Use only the error's message, because the full parser error quotes a line, which may be part of a private key.
    let damaged = |error: toml::de::Error| FileError::at(path)(format!("is damaged: {}", error.message()));
    let table: toml::Table = String::from_utf8_lossy(&bytes).parse().map_err(damaged)?;
    let version = table.get("format").and_then(toml::Value::as_integer).and_then(|found| u64::try_from(found).ok());
    format::check(version.unwrap_or(format::FIRST), format::FIRST)
        .map_err(files::too_new)
        .map_err(FileError::at(path))?;
    table.try_into().map(Some).map_err(damaged)
}
