//! Adapts log lines to systemd's journal, if standard error leads there. The journal reads a priority such as `<4>` at
//! the start of each line, and adds its own timestamp. See sd-daemon(3), and `$JOURNAL_STREAM` in systemd.exec(5).

use std::io::{self, Write};
use std::sync::LazyLock;

use tracing::Level;

/// True if standard error leads to the journal. A child process inherits `JOURNAL_STREAM` even if its output is
/// redirected, so the device and the inode must match.
static IS_CONNECTED: LazyLock<bool> = LazyLock::new(|| {
    let Ok(stream) = std::env::var("JOURNAL_STREAM") else { return false };
    rustix::fs::fstat(io::stderr()).is_ok_and(|own| stream == format!("{}:{}", own.st_dev, own.st_ino))
});

/// Standard error for `tracing`. Each write must be one whole event, in text or JSON.
#[derive(Debug)]
pub struct Stderr;

impl Write for Stderr {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        if *IS_CONNECTED {
            let entry = journal_entry(&String::from_utf8_lossy(event));
            io::stderr().write_all(entry.as_bytes())?;
        } else {
            io::stderr().write_all(event)?;
        }
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns the start of a line on standard error with this level. It is empty outside the journal.
#[must_use]
pub fn prefix(level: Level) -> &'static str {
    if !*IS_CONNECTED {
        return "";
    }
    match level {
        Level::ERROR => "<3>",
        Level::WARN => "<4>",
        Level::INFO => "<6>",
        _ => "<7>",
    }
}

/// Formats an event for the journal: each of its lines gets the event's priority.
fn journal_entry(event: &str) -> String {
    let (level, text) = parse(event).unwrap_or((Level::INFO, event));
    text.lines().flat_map(|line| [prefix(level), line, "\n"]).collect()
}

/// Returns the level of an event, and its text without the timestamp. JSON is kept unchanged, because tools parse its
/// fields.
fn parse(event: &str) -> Option<(Level, &str)> {
    if event.starts_with('{') {
        let (_, rest) = event.split_once(r#""level":""#)?;
        let (level, _) = rest.split_once('"')?;
        return Some((level.parse().ok()?, event));
    }
    let (_timestamp, rest) = event.split_once(' ')?;
    let text = rest.trim_start();
    let (level, _) = text.split_once(' ')?;
    Some((level.parse().ok()?, text))
}
