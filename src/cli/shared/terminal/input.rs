//! Reading of the text files that users give to commands, and of their answers at a terminal.

use std::io::{IsTerminal as _, stdin};
use std::path::Path;

use anyhow::Context as _;
use glocal_core::limits::PLAN_BYTES_MAX;
use glocal_core::name::Label;
use tokio::io::AsyncReadExt as _;

use super::failure::{usage, with_hint};
use super::output::{complain, note, stderr_is_terminal};

/// Largest file with the names of devices, in bytes: 100,000 rows of a spreadsheet.
const NAME_LIST_BYTES_MAX: usize = 32 * 1024 * 1024;

/// Returns the text of a plan, or of a tenant's part of it, in any encoding that `glocal_settings::decode` reads.
pub(crate) fn read_plan_text(file: &Path) -> anyhow::Result<String> {
    let name = file.display();
    let bytes = glocal_fabric::files::read(file, PLAN_BYTES_MAX).with_context(|| name.to_string())?;
    let bytes = bytes.with_context(|| format!("{name}: No such file or directory"))?;
    Ok(glocal_settings::decode(&bytes, file)?)
}

/// Returns true if the command runs on a terminal, so that it can prompt the user.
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

/// Lists the risks of a change, and fails unless the user accepts them: with `--yes`, or at a terminal. A *risk* is an
/// effect that can delete messages, or widen who may read or write.
pub(crate) fn require_consent(risks: &[String], is_confirmed: bool) -> anyhow::Result<()> {
    if is_confirmed || risks.is_empty() {
        return Ok(());
    }
    for risk in risks {
        complain("warning", risk);
    }
    ask_to_go_on()
}

/// Fails unless the user agrees at a terminal. The caller has already shown the change.
pub(crate) fn ask_to_go_on() -> anyhow::Result<()> {
    if is_interactive() && agrees("Go on?")? {
        return Ok(());
    }
    Err(with_hint(anyhow::anyhow!("nothing was changed"), "pass --yes to continue"))
}

/// Parses `key=value`.
///
/// # Errors
/// An error if the text has no `=` or no key.
pub(crate) fn key_value(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.trim().is_empty() => Ok((key.trim().to_owned(), value.to_owned())),
        _ => Err("expected KEY=VALUE".to_owned()),
    }
}

/// Returns the argument, the contents of the file, or else all of standard input.
pub(crate) async fn read_payload(
    text: Option<&str>,
    file: Option<&Path>,
    payload_max: usize,
) -> anyhow::Result<Vec<u8>> {
    match (text, file) {
        (Some(text), _) => Ok(text.into()),
        (None, Some(path)) => {
            let shown = path.display();
            let file = tokio::fs::File::open(path).await.with_context(|| format!("cannot read '{shown}'"))?;
            read_all(file, payload_max).await.with_context(|| format!("file '{shown}'"))
        }
        (None, None) => {
            if std::io::IsTerminal::is_terminal(&std::io::stdin()) {
                note("type the payload and end it with Ctrl-D");
            }
            read_all(tokio::io::stdin(), payload_max).await.context("standard input")
        }
    }
}

/// Reads all bytes, up to the maximum payload size.
pub(crate) async fn read_all(reader: impl tokio::io::AsyncRead + Unpin, payload_max: usize) -> anyhow::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    reader.take(payload_max as u64 + 1).read_to_end(&mut bytes).await.context("cannot be read")?;
    anyhow::ensure!(bytes.len() <= payload_max, "larger than the fabric's {payload_max} bytes per message");
    Ok(bytes)
}

/// Reads a list of devices. A name may begin with `prefix`.
pub(crate) fn read_names(list: &Path, column: Option<&str>, prefix: Option<&str>) -> anyhow::Result<Vec<Label>> {
    let file = list.display();
    let bytes = glocal_fabric::files::read_existing(list, NAME_LIST_BYTES_MAX);
    let bytes = bytes.with_context(|| format!("cannot read '{file}'"))?;
    let decoded = glocal_core::text::decode(&bytes);
    let text = decoded.map_err(|error| usage(format!("{file}: {error}"), "a list is a text file or a CSV file"))?.text;
    let outcome = if prefix.is_some() { "nobody was enrolled" } else { "nothing was changed" };
    glocal_devices::names(&text, column, prefix).map_err(|mistake| {
        usage(format!("{file}:{}: {}", mistake.line, mistake.text), format!("{outcome}; {}", mistake.advice))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn oversized_input_is_refused_before_it_is_read_whole() {
        assert_eq!(read_all(&b"abc"[..], 3).await.unwrap(), b"abc");
        assert!(read_all(tokio::io::repeat(0), 3).await.is_err());
    }
}
