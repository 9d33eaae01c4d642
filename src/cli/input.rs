//! Reading of the text files that users give to commands, and of their answers at a terminal.

use std::io::{IsTerminal as _, stdin};
use std::path::Path;

use anyhow::Context as _;
use glocal_core::limits::PLAN_BYTES_MAX;

use super::output::{note, stderr_is_terminal};

/// Returns the text of a plan, or of a tenant's part of it, in any encoding that `glocal_settings::decode` reads.
pub(crate) fn read_plan_text(file: &Path) -> anyhow::Result<String> {
    let name = file.display();
    let bytes = glocal_fabric::files::read(file, PLAN_BYTES_MAX).with_context(|| name.to_string())?;
    let bytes = bytes.with_context(|| format!("{name}: No such file or directory"))?;
    Ok(glocal_settings::decode(&bytes, file)?)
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
