//! The messages of a stream as JSON Lines, in the form of `glocal stream get --json`.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Read as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use glocal_core::limits::EXPORT_LINE_BYTES_MAX;
use glocal_migrate::Message;
use serde::Deserialize;
use serde::de::IgnoredAny;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Line {
    seq: u64,
    time: String,
    subject: String,
    #[serde(default)]
    headers: Vec<(String, String)>,
    headers_base64: Option<String>,
    payload: Option<String>,
    payload_base64: Option<String>,
    /// The other members have all that this one says.
    #[serde(rename = "origin")]
    _origin: Option<IgnoredAny>,
}

fn parse(text: &[u8]) -> anyhow::Result<Message> {
    let Line { seq, time, subject, headers, headers_base64, payload, payload_base64, .. } =
        serde_json::from_slice(text)?;
    let ns =
        OffsetDateTime::parse(&time, &Rfc3339).ok().and_then(|time| u64::try_from(time.unix_timestamp_nanos()).ok());
    let payload = match (payload, payload_base64) {
        (Some(text), None) => text.into_bytes(),
        (None, Some(encoded)) => BASE64_STANDARD.decode(encoded).context("payload_base64")?,
        _ => bail!("a message needs either payload or payload_base64"),
    };
    let is_one_line = |(name, value): &(String, String)| !name.contains([':', '\n']) && !value.contains('\n');
    ensure!(headers.iter().all(is_one_line), "a header has a line break, or a colon in its name");
    let lines: String = headers.iter().flat_map(|(name, value)| [name, ": ", value, "\r\n"]).collect();
    let headers = match headers_base64 {
        Some(encoded) => BASE64_STANDARD.decode(encoded).context("headers_base64")?,
        None if lines.is_empty() => Vec::new(),
        None => format!("NATS/1.0\r\n{lines}\r\n").into_bytes(),
    };
    let ns = ns.context("the time is not one like 2026-11-30T12:00:00Z")?;
    Ok(Message { seq, ns, subject: subject.into(), headers: headers.into(), payload: payload.into() })
}

/// Reader of such a file.
pub(super) struct Lines {
    path: PathBuf,
    reader: BufReader<File>,
    number: u64,
    /// Number of the messages so far, the last one's sequence, and the bytes up to the end of its line.
    pub(super) count: u64,
    pub(super) last_seq: u64,
    pub(super) bytes: u64,
}

impl Lines {
    pub(super) fn open(path: &Path) -> anyhow::Result<Self> {
        let file = File::open(path).with_context(|| path.display().to_string())?;
        Ok(Self { path: path.to_owned(), reader: BufReader::new(file), number: 0, count: 0, last_seq: 0, bytes: 0 })
    }

    /// Reads a whole file, which must have this number of messages.
    pub(super) fn check(path: &Path, count: u64) -> anyhow::Result<()> {
        let mut lines = Self::open(path)?;
        while lines.next()?.is_some() {}
        let (file, found) = (path.display(), lines.count);
        let advice = "if you have removed lines on purpose, correct 'count' in the stream's .json file";
        ensure!(found == count, "'{file}' has {found} messages, but the export has written {count}; {advice}");
        Ok(())
    }

    /// Returns the next message. An error names its line.
    pub(super) fn next(&mut self) -> anyhow::Result<Option<Message>> {
        self.read().with_context(|| format!("{}:{}", self.path.display(), self.number))
    }

    fn read(&mut self) -> anyhow::Result<Option<Message>> {
        let mut bytes = 0;
        loop {
            let mut line = Vec::new();
            self.number += 1;
            if (&mut self.reader).take(EXPORT_LINE_BYTES_MAX).read_until(b'\n', &mut line)? == 0 {
                return Ok(None);
            }
            bytes += line.len() as u64;
            ensure!(!matches!(line[..], [0xff, 0xfe, ..] | [0xfe, 0xff, ..]), "the file is UTF-16; save it as UTF-8");
            let text = line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&line).trim_ascii();
            if text.is_empty() {
                continue;
            }
            let message = parse(text)?;
            ensure!(message.seq > self.last_seq, "the sequence {} does not follow {}", message.seq, self.last_seq);
            self.count += 1;
            self.last_seq = message.seq;
            self.bytes += bytes;
            return Ok(Some(message));
        }
    }
}
