//! Reads the key that encrypts backups, either from a file in the format of the store's master key, or from an
//! environment variable.

use std::path::PathBuf;

use anyhow::anyhow;
use glocal_node::context::home::Keys;

use crate::shared::terminal::failure::{WithHint as _, new_path, usage};

/// Environment variable with the key. It exists for containers, because the image has no tool that could create a key
/// file inside one.
const VARIABLE: &str = "GLOCAL_BACKUP_KEY";

/// The flag that names the key.
#[derive(Debug, clap::Args)]
pub(super) struct KeyArgs {
    /// File with the key that encrypts the backup. By default, the key is read from the variable GLOCAL_BACKUP_KEY, as
    /// 64 hexadecimal digits.
    #[arg(long, value_name = "FILE", value_parser = new_path)]
    pub(super) key_file: Option<PathBuf>,
}

impl KeyArgs {
    /// Returns the key, or `None` if its file is missing.
    pub(super) fn find(&self) -> anyhow::Result<Option<Keys>> {
        if let Some(file) = &self.key_file {
            return Ok(Keys::read(file)?);
        }
        let text = std::env::var(VARIABLE).ok().filter(|text| !text.is_empty());
        let text =
            text.ok_or_else(|| usage("a backup needs a key", format!("pass --key-file FILE, or set {VARIABLE}")))?;
        let malformed =
            || usage(format!("{VARIABLE} is malformed"), "a key has 64 hexadecimal digits: openssl rand -hex 32");
        Keys::parse(&text).map(Some).ok_or_else(malformed)
    }

    /// Returns the key of an existing backup.
    pub(super) fn read(&self) -> anyhow::Result<Keys> {
        let missing = || anyhow!("the key file {} is missing", self.key_file.clone().unwrap_or_default().display());
        self.find()?.ok_or_else(missing).hint("pass the key file that the backup was made with")
    }
}
