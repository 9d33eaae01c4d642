//! Reading of the text files that users give to commands, and of their answers at a terminal.

use std::io::{IsTerminal as _, stdin};
use std::path::Path;

use anyhow::Context as _;
use glocal_core::limits::{PLAN_BYTES_MAX, SECRET_FILE_BYTES_MAX};

use super::output::{note, stderr_is_terminal};

/// Returns the text of a plan, or of a tenant's part of it, in any encoding that `glocal_settings::decode` reads.
pub(crate) fn read_plan_text(file: &Path) -> anyhow::Result<String> {
    let name = file.display();
    let bytes = glocal_fabric::files::read(file, PLAN_BYTES_MAX).with_context(|| name.to_string())?;
    let bytes = bytes.with_context(|| format!("{name}: No such file or directory"))?;
    Ok(glocal_settings::decode(&bytes, file)?)
}

/// Returns the text of a file with a secret, in any encoding that editors use. No error shows a part of it.
pub(crate) fn read_secret(file: &Path) -> anyhow::Result<String> {
    let name = file.display();
    let bytes = glocal_fabric::files::read(file, SECRET_FILE_BYTES_MAX).with_context(|| name.to_string())?;
    let bytes = bytes.with_context(|| format!("{name}: No such file or directory"))?;
    Ok(glocal_core::text::decode(&bytes).with_context(|| name.to_string())?.text)
}

/// Returns the only line of such a file. Spaces belong to the password.
pub(crate) fn read_password(file: &Path) -> anyhow::Result<String> {
    match read_secret(file)?.trim_matches('\n') {
        "" => anyhow::bail!("{}: the file is empty", file.display()),
        text if text.contains('\n') => {
            anyhow::bail!("{}: the file has several lines; leave only the secret", file.display())
        }
        line => Ok(line.to_owned()),
    }
}

/// Makes a password of 100 bits. It has no letters that look alike, and begins with one, so that a spreadsheet keeps it as text.
pub(crate) fn new_password() -> anyhow::Result<String> {
    const SIGNS: &[u8; 32] = b"abcdefghijkmnpqrstuvwxyz23456789";
    let mut random = [0; 20];
    aws_lc_rs::rand::fill(&mut random).ok().context("the system has no random bytes")?;
    let signs = random.iter().filter_map(|byte| SIGNS.get(usize::from(*byte) % SIGNS.len()));
    Ok(b"g".iter().chain(signs).copied().map(char::from).collect())
}

/// Returns true if a person can be asked.
pub(crate) fn is_interactive() -> bool {
    stdin().is_terminal() && stderr_is_terminal()
}

/// Asks a question, and returns true if the answer is yes.
pub(crate) fn agrees(question: &str) -> anyhow::Result<bool> {
    note(&format!("{question} [y/N]"));
    let mut answer = String::new();
    stdin().read_line(&mut answer)?;
    Ok(["y", "yes"].contains(&answer.trim().to_lowercase().as_str()))
}
