//! Files of JSON Lines. Those with messages have the form of `glocal stream get --json`.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Read as _};
use std::path::PathBuf;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use glocal_client::StoredMessage;
use glocal_core::limits::MAX_PAYLOAD_BYTES_CEILING;
use glocal_migrate::Message;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::error::{ArchiveError, Result};
use crate::folder::OpenFile;
use crate::json::{self, time_text};

/// Longest line of a readable export, in bytes: the largest message, with six signs of JSON for each of its bytes.
const EXPORT_LINE_BYTES_MAX: u64 = 50 * 1024 * 1024;
/// Maximum estimated memory of such a line after parsing, in bytes: the largest message in base64, and its headers.
const EXPORT_LINE_MEMORY_BYTES_MAX: usize = 16 * 1024 * 1024;

/// A message. The members are sorted, as those of the commands are.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Line {
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    headers: Vec<(String, String)>,
    /// The stored block, if `headers` does not give the same bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    headers_base64: Option<String>,
    /// The other members have all that this one says.
    origin: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload_in: Option<Chunk>,
    seq: u64,
    subject: String,
    time: String,
}

/// Part of an object's file that is the payload of a message.
#[derive(Serialize, Deserialize)]
pub(crate) struct Chunk {
    pub(crate) object: String,
    pub(crate) offset: u64,
    pub(crate) bytes: u32,
}

impl Line {
    pub(crate) fn new(message: &StoredMessage, payload_in: Option<Chunk>) -> Self {
        let headers = Vec::from_iter(message.headers.iter().map(|(name, value)| (name.to_owned(), value.to_owned())));
        let is_whole = block_of(&headers).is_some_and(|block| block == message.header_block);
        let payload = Some(&message.payload).filter(|_| payload_in.is_none());
        let text = payload.and_then(|payload| std::str::from_utf8(payload).ok());
        Self {
            headers,
            headers_base64: (!is_whole).then(|| BASE64_STANDARD.encode(&message.header_block)),
            origin: Some(message.origin.json()),
            payload: text.map(str::to_owned),
            payload_base64: payload.filter(|_| text.is_none()).map(|payload| BASE64_STANDARD.encode(payload)),
            payload_in,
            seq: message.seq,
            subject: message.subject.clone(),
            time: time_text(message.time),
        }
    }

    fn into_message(self) -> std::result::Result<(Message, Option<Chunk>), String> {
        let Self { seq, time, subject, headers, headers_base64, payload, payload_base64, payload_in, .. } = self;
        let decode = |key, text| BASE64_STANDARD.decode(text).map_err(|error| format!("{key}: {error}"));
        let payload = match (payload, payload_base64, &payload_in) {
            (Some(text), None, None) => text.into_bytes(),
            (None, Some(encoded), None) => decode("payload_base64", encoded)?,
            (None, None, Some(chunk)) if chunk.bytes <= MAX_PAYLOAD_BYTES_CEILING => Vec::new(),
            _ => return Err("a message needs either payload or payload_base64".to_owned()),
        };
        let headers = match headers_base64 {
            Some(encoded) => decode("headers_base64", encoded)?,
            None => block_of(&headers).ok_or("a header has a line break, or a colon in its name")?,
        };
        let time = OffsetDateTime::parse(&time, &Rfc3339).ok();
        let ns = time.and_then(|time| u64::try_from(time.unix_timestamp_nanos()).ok());
        let ns = ns.ok_or("the time is not one like 2026-11-30T12:00:00Z")?;
        Ok((Message { seq, ns, subject: subject.into(), headers: headers.into(), payload: payload.into() }, payload_in))
    }
}

/// Returns `None` if a header would be more than one line.
fn block_of(headers: &[(String, String)]) -> Option<Vec<u8>> {
    let is_one_line = |(name, value): &(String, String)| !name.contains([':', '\n']) && !value.contains('\n');
    let lines: String = headers.iter().flat_map(|(name, value)| [name, ": ", value, "\r\n"]).collect();
    let block = if lines.is_empty() { lines } else { format!("NATS/1.0\r\n{lines}\r\n") };
    headers.iter().all(is_one_line).then_some(block.into_bytes())
}

/// Reader of such a file.
pub(crate) struct Lines {
    pub(crate) path: PathBuf,
    reader: BufReader<File>,
    number: u64,
    read_bytes: u64,
    /// Number of the messages so far, the last one's sequence, and the bytes up to the end of its line.
    pub(crate) count: u64,
    pub(crate) last_seq: u64,
    pub(crate) bytes: u64,
}

impl Lines {
    pub(crate) fn new(OpenFile { file, path, .. }: OpenFile) -> Self {
        Self { path, reader: BufReader::new(file), number: 0, read_bytes: 0, count: 0, last_seq: 0, bytes: 0 }
    }

    /// Reads a whole file, which must have this number of messages.
    pub(crate) fn check(mut self, count: u64) -> Result<()> {
        while self.next_message()?.is_some() {}
        if self.count == count {
            return Ok(());
        }
        let advice = "if you have removed lines on purpose, correct 'count' in the stream's .json file";
        let flaw = format!("it has {} messages, but the export has written {count}; {advice}", self.count);
        Err(ArchiveError::damaged(&self.path, flaw))
    }

    /// Returns the next message, and the place of its payload if the line lacks that.
    pub(crate) fn next_message(&mut self) -> Result<Option<(Message, Option<Chunk>)>> {
        let Some(line) = self.next_item::<Line>()? else { return Ok(None) };
        let (message, chunk) = line.into_message().map_err(|flaw| self.damaged(flaw))?;
        if message.seq <= self.last_seq {
            return Err(self.damaged(format!("the sequence {} does not follow {}", message.seq, self.last_seq)));
        }
        self.count += 1;
        self.last_seq = message.seq;
        self.bytes = self.read_bytes;
        Ok(Some((message, chunk)))
    }

    /// Parses the next line that is not empty.
    pub(crate) fn next_item<T: DeserializeOwned>(&mut self) -> Result<Option<T>> {
        let end = self.read_bytes + EXPORT_LINE_BYTES_MAX;
        let mut line = Vec::new();
        loop {
            line.clear();
            self.number += 1;
            let read = (&mut self.reader).take(end - self.read_bytes).read_until(b'\n', &mut line);
            self.read_bytes += read.map_err(ArchiveError::reading(&self.path))? as u64;
            if self.read_bytes == end {
                return Err(self.damaged(format!("the line is longer than {EXPORT_LINE_BYTES_MAX} bytes")));
            }
            match line[..] {
                [] => return Ok(None),
                [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => return Err(self.damaged("the file is UTF-16; save it as UTF-8")),
                _ => {}
            }
            let text = line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&line).trim_ascii();
            if !text.is_empty() {
                return json::parse(text, EXPORT_LINE_MEMORY_BYTES_MAX).map(Some).map_err(|flaw| self.damaged(flaw));
            }
        }
    }

    /// Returns an error that names the present line.
    pub(crate) fn damaged(&self, flaw: impl Into<String>) -> ArchiveError {
        ArchiveError::Damaged { place: format!("{}:{}", self.path.display(), self.number), flaw: flaw.into() }
    }
}
