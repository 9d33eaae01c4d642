//! Output: standard output with support for closed pipes, tables, and escaped text.
//!
//! One message is one line, except in raw output. No data from a peer can control the terminal: only raw output into a
//! pipe or file is not escaped. A closed pipe causes no panic.

use std::fmt::Write as _;
use std::io::{self, BufWriter, IsTerminal, Write};
use std::process::ExitCode;
use std::sync::{LazyLock, OnceLock};

pub(crate) use glocal_core::text::printable as escape;
use glocal_core::text::{printable_json, printable_lines};
pub(crate) use glocal_fabric::words::counted;
use glocal_node::ops::telemetry::journal;
use tracing::Level;

/// Widest column to which cells are padded. One huge cell from another machine must not multiply the size of all rows.
const COLUMN_CHARS_MAX: usize = 400;

/// Size of the buffer for standard output, which equals the default capacity of a pipe on Linux.
const BUFFER_BYTES: usize = 64 * 1024;

/// Error: the reader of standard output has closed the pipe.
#[derive(Debug)]
pub(crate) struct PipeClosed;

impl std::fmt::Display for PipeClosed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("standard output is closed")
    }
}

impl std::error::Error for PipeClosed {}

/// Behaviour of a command when the reader of standard output has closed the pipe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OnClosedPipe {
    /// The command exits successfully.
    End,
    /// The command continues without output.
    GoOn,
    /// The command fails.
    Fail,
}

static ON_CLOSED_PIPE: OnceLock<OnClosedPipe> = OnceLock::new();

/// Sets the behaviour of this process. Only the first call counts.
pub(crate) fn set_on_closed_pipe(behaviour: OnClosedPipe) {
    ON_CLOSED_PIPE.get_or_init(|| behaviour);
}

/// Buffered standard output.
pub(crate) struct Out(BufWriter<io::Stdout>);

impl Out {
    /// Makes buffered standard output. [`Out::flush`] writes the buffer.
    pub(crate) fn new() -> Self {
        Self(BufWriter::with_capacity(BUFFER_BYTES, io::stdout()))
    }

    /// Writes `text` and a line end. Unprintable characters are escaped, except line feeds and tabs.
    pub(crate) fn line(&mut self, text: &str) -> anyhow::Result<()> {
        self.bytes(printable_lines(text.as_bytes()).as_bytes())?;
        self.bytes(b"\n")
    }

    /// Writes each text and a line end.
    pub(crate) fn lines(&mut self, texts: impl IntoIterator<Item = impl AsRef<str>>) -> anyhow::Result<()> {
        for text in texts {
            self.line(text.as_ref())?;
        }
        Ok(())
    }

    /// Writes users' bytes: unchanged into a pipe or file, and escaped on a terminal.
    pub(crate) fn raw(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        if stdout_is_terminal() { self.bytes(printable_lines(bytes).as_bytes()) } else { self.bytes(bytes) }
    }

    /// Writes unchanged bytes. They must be safe for a terminal.
    pub(crate) fn bytes(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        self.0.write_all(bytes).or_else(on_error)
    }

    /// Writes the buffer to standard output.
    pub(crate) fn flush(&mut self) -> anyhow::Result<()> {
        self.0.flush().or_else(on_error)
    }

    /// Writes the buffer, and returns the exit code for success.
    pub(crate) fn finish(mut self) -> anyhow::Result<ExitCode> {
        self.flush()?;
        Ok(ExitCode::SUCCESS)
    }

    /// Writes one JSON value on one line.
    pub(crate) fn json(&mut self, value: &serde_json::Value) -> anyhow::Result<()> {
        self.bytes(printable_json(&value.to_string()).as_bytes())?;
        self.bytes(b"\n")
    }

    /// Writes rows. On a terminal, columns are aligned and have a header. In a pipe, they are separated by tabs.
    pub(crate) fn table(&mut self, header: &[&str], rows: &[Vec<String>]) -> anyhow::Result<()> {
        let escaped = |row: &Vec<String>| row.iter().map(|cell| escape(cell.as_bytes())).collect();
        let rows: Vec<Vec<String>> = rows.iter().map(escaped).collect();
        let text = if stdout_is_terminal() { aligned(header, &rows) } else { tabbed(&rows) };
        self.bytes(text.as_bytes())
    }
}

/// Prints a JSON value if requested, otherwise the text that `show` writes.
pub(crate) fn print(
    is_json: bool,
    value: &serde_json::Value,
    show: impl FnOnce(&mut Out) -> anyhow::Result<()>,
) -> anyhow::Result<ExitCode> {
    let mut out = Out::new();
    if is_json { out.json(value) } else { show(&mut out) }?;
    out.finish()
}

fn on_error(error: io::Error) -> anyhow::Result<()> {
    match (error.kind(), ON_CLOSED_PIPE.get()) {
        (io::ErrorKind::BrokenPipe, None | Some(OnClosedPipe::End)) => Err(PipeClosed.into()),
        (io::ErrorKind::BrokenPipe, Some(OnClosedPipe::GoOn)) => Ok(()),
        _ => Err(anyhow::Error::new(error).context("cannot write to standard output")),
    }
}

/// Returns true if standard output is a terminal.
pub(crate) fn stdout_is_terminal() -> bool {
    // The result is cached, because raw output needs it for each message.
    static IS_TERMINAL: LazyLock<bool> = LazyLock::new(|| io::stdout().is_terminal());
    *IS_TERMINAL
}

/// Returns true if standard error is a terminal.
pub(crate) fn stderr_is_terminal() -> bool {
    io::stderr().is_terminal()
}

/// Writes one `kind: text` line to standard error, in colour on a terminal. Control characters in `text` are escaped.
pub(crate) fn complain(kind: &str, text: &str) {
    let text = escape(text.as_bytes());
    let colour = match kind {
        "error" => "\x1b[1;31m",
        "warning" => "\x1b[1;33m",
        _ => "\x1b[1;36m",
    };
    let priority = journal::prefix(match kind {
        "error" => Level::ERROR,
        // A hint has warning priority, so that a journal filtered for warnings shows it after its error.
        "warning" | "waiting" | "hint" => Level::WARN,
        _ => Level::INFO,
    });
    // If standard error is closed, the message cannot be delivered.
    let _ = if stderr_is_terminal() && std::env::var_os("NO_COLOR").is_none() {
        writeln!(io::stderr(), "{colour}{kind}:\x1b[0m {text}")
    } else {
        writeln!(io::stderr(), "{priority}{kind}: {text}")
    };
}

/// Writes a plain text and a line end to standard error. Unprintable characters are escaped, except line feeds and
/// tabs.
pub(crate) fn note(text: &str) {
    let _ = writeln!(io::stderr(), "{}", printable_lines(text.as_bytes()));
}

fn aligned(header: &[&str], rows: &[Vec<String>]) -> String {
    let mut widths: Vec<usize> = header.iter().map(|h| h.chars().count()).collect();
    for row in rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = (*width).max(cell.chars().count().min(COLUMN_CHARS_MAX));
        }
    }
    let mut text = String::new();
    let mut push = |cells: &mut dyn Iterator<Item = &str>| {
        let mut line = String::new();
        for (cell, width) in cells.zip(&widths) {
            let _ = write!(line, "{cell:<width$}  ");
        }
        text.push_str(line.trim_end());
        text.push('\n');
    };
    if header.iter().any(|h| !h.is_empty()) {
        push(&mut header.iter().copied());
    }
    for row in rows {
        push(&mut row.iter().map(String::as_str));
    }
    text
}

fn tabbed(rows: &[Vec<String>]) -> String {
    rows.iter().map(|row| row.join("\t") + "\n").collect()
}

/// Writes a table below an empty line, if it has any rows.
pub(crate) fn print_further_table(out: &mut Out, header: &[&str], rows: &[Vec<String>]) -> anyhow::Result<()> {
    if rows.is_empty() {
        return Ok(());
    }
    out.line("")?;
    out.table(header, rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_message_is_one_line() {
        assert_eq!(escape("grüße".as_bytes()), "grüße");
        assert_eq!(escape(b"a\nb\x1b[2J\xff"), "a\\nb\\u{1b}[2J\\xff");
    }

    #[test]
    fn tables_align_for_people_and_tab_for_pipes() {
        let rows = vec![vec!["a".to_owned(), "x".to_owned()], vec!["long".to_owned(), "y".to_owned()]];
        assert_eq!(aligned(&["NAME", "V"], &rows), "NAME  V\na     x\nlong  y\n");
        assert_eq!(aligned(&["", ""], &rows), "a     x\nlong  y\n");
        let huge = "x".repeat(100_000);
        let text = aligned(&["", ""], &[vec![huge.clone(), "y".to_owned()], rows[0].clone()]);
        assert!(text.starts_with(&huge) && text.len() < huge.len() + 2 * COLUMN_CHARS_MAX);
        assert_eq!(tabbed(&rows), "a\tx\nlong\ty\n");
    }
}
