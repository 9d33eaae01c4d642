//! Copies the certificates of tenants' own CAs into the controller's directory, because every later change of the
//! fabric reads them again.

use std::path::Path;

use glocal_core::access::identity::certificate_facts;
use glocal_core::text::hex;
use glocal_fabric::FileError;
use glocal_fabric::key_files::read_certificates;
use glocal_fabric::pki::to_pem;
use toml_edit::{DocumentMut, Item};

use super::{EditError, tables};

/// The certificates of a CA, ready to be written to the controller's directory.
#[derive(Clone, Debug)]
pub struct CaFile {
    /// Path below the directory. It depends on the contents, so a refused change cannot replace a file that is in use.
    pub path: String,
    /// The certificates in PEM form.
    pub pem: String,
}

/// Number of digest bytes in the name of a CA's file.
const NAME_DIGEST_BYTES: usize = 8;

impl CaFile {
    /// Reads the certificates in a file. A private key in it is left out.
    ///
    /// # Errors
    /// [`FileError`].
    pub fn read(file: &Path) -> Result<Self, FileError> {
        let certificates = read_certificates(file)?;
        if !certificates.iter().all(|der| certificate_facts(der).is_ok_and(|facts| facts.authority)) {
            return Err(FileError::at(file)(
                "has a certificate that is not a CA's; give the CA that issues the clients",
            ));
        }
        Ok(Self::of(&certificates))
    }

    pub(super) fn of(certificates: &[impl AsRef<[u8]>]) -> Self {
        let pem: String = certificates.iter().map(|der| to_pem(der.as_ref())).collect();
        let digest = glocal_pki::sha256(pem.as_bytes());
        Self { path: format!("ca/{}.pem", hex(digest.get(..NAME_DIGEST_BYTES).unwrap_or_default())), pem }
    }
}

/// Reads the CA files that a plan outside the controller's directory refers to. Returns the plan's text with the paths
/// of the copies, and the copies. A missing file keeps its path, because the plan may be a copy of the controller's own
/// plan.
///
/// # Errors
/// [`EditError`] if a file has no certificates.
pub fn with_own_cas(text: &str, plan_file: &Path) -> Result<(String, Vec<CaFile>), EditError> {
    let mut files = Vec::new();
    // The plan parser later reports invalid TOML with a better error message.
    let Ok(mut document) = text.parse::<DocumentMut>() else { return Ok((text.to_owned(), files)) };
    let lists = tables(&mut document, "tenant").filter_map(|table| table.get_mut("ca").and_then(Item::as_array_mut));
    for entry in lists.flat_map(|list| list.iter_mut()) {
        // The entry `regions` stands for the fabric's own CAs, and is not a file.
        let Some(name) = entry.as_str().filter(|name| *name != "regions") else { continue };
        let source = plan_file.parent().unwrap_or(Path::new("")).join(name);
        if source.exists() {
            let file = CaFile::read(&source).map_err(|error| EditError(error.to_string()))?;
            *entry = file.path.as_str().into();
            files.push(file);
        }
    }
    Ok((if files.is_empty() { text.to_owned() } else { document.to_string() }, files))
}
