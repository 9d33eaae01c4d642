//! Reads and writes the JSON Lines files of an export. A message's line has the format of `glocal stream get --json`.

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

/// Maximum length of a line, in bytes. It fits the largest message with every byte escaped as six characters.
const EXPORT_LINE_BYTES_MAX: u64 = 50 * 1024 * 1024;
/// Maximum estimated memory of a line after parsing, in bytes: the largest message in base64, and its headers.
const EXPORT_LINE_MEMORY_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The line of one message. The fields are in alphabetical order, as in the output of the commands.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Line {
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    headers: Vec<(String, String)>,
    /// The stored header block, if encoding `headers` would not reproduce it exactly.
    #[serde(skip_serializing_if = "Option::is_none")]
    headers_base64: Option<String>,
    /// The message's origin, for readers of the file. An import ignores it, because the other fields imply it.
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
        let is_reproducible = encode_headers(&headers).is_some_and(|block| block == message.header_block);
        let headers_base64 = if is_reproducible { None } else { Some(BASE64_STANDARD.encode(&message.header_block)) };
        // Exactly one of the three payload fields is set.
        let (payload, payload_base64) = if payload_in.is_some() {
            (None, None)
        } else if let Ok(text) = std::str::from_utf8(&message.payload) {
            (Some(text.to_owned()), None)
        } else {
            (None, Some(BASE64_STANDARD.encode(&message.payload)))
        };
        Self {
            headers,
            headers_base64,
            origin: Some(message.origin.json()),
            payload,
            payload_base64,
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
            None => encode_headers(&headers).ok_or("a header has a line break, or a colon in its name")?,
        };
        let ns = parse_unix_ns(&time).ok_or("the time is not one like 2026-11-30T12:00:00Z")?;
        Ok((Message { seq, ns, subject: subject.into(), headers: headers.into(), payload: payload.into() }, payload_in))
    }
}

/// Parses an RFC 3339 time into nanoseconds since 1970.
fn parse_unix_ns(text: &str) -> Option<u64> {
    let time = OffsetDateTime::parse(text, &Rfc3339).ok()?;
    u64::try_from(time.unix_timestamp_nanos()).ok()
}

/// Encodes headers as a NATS header block. Returns `None` if a header has a line break, or a colon in its name.
fn encode_headers(headers: &[(String, String)]) -> Option<Vec<u8>> {
    let is_one_line = |(name, value): &(String, String)| !name.contains([':', '\n']) && !value.contains('\n');
    if !headers.iter().all(is_one_line) {
        return None;
    }
    let lines: String = headers.iter().flat_map(|(name, value)| [name, ": ", value, "\r\n"]).collect();
    let block = if lines.is_empty() { lines } else { format!("NATS/1.0\r\n{lines}\r\n") };
    Some(block.into_bytes())
}

/// Reader of a JSON Lines file.
pub(crate) struct Lines {
    pub(crate) path: PathBuf,
    reader: BufReader<File>,
    /// Number of the current line, starting at 1.
    number: u64,
    read_bytes: u64,
    /// Number of messages read so far.
    pub(crate) count: u64,
    /// Sequence of the last message.
    pub(crate) last_seq: u64,
    /// File offset of the end of the last message's line.
    pub(crate) last_message_end: u64,
}

impl Lines {
    pub(crate) fn new(OpenFile { file, path, .. }: OpenFile) -> Self {
        Self {
            path,
            reader: BufReader::new(file),
            number: 0,
            read_bytes: 0,
            count: 0,
            last_seq: 0,
            last_message_end: 0,
        }
    }

    /// Reads the whole file, and checks that it has `count` messages.
    pub(crate) fn check(mut self, count: u64) -> Result<()> {
        while self.next_message()?.is_some() {}
        if self.count == count {
            return Ok(());
        }
        let advice = "if you have removed lines on purpose, correct 'count' in the stream's .json file";
        let flaw = format!("it has {} messages, but the export has written {count}; {advice}", self.count);
        Err(ArchiveError::damaged(&self.path, flaw))
    }

    /// Returns the next message, and the location of its payload if that is stored in an object's file.
    pub(crate) fn next_message(&mut self) -> Result<Option<(Message, Option<Chunk>)>> {
        let Some(line) = self.next_item::<Line>()? else { return Ok(None) };
        let (message, chunk) = line.into_message().map_err(|flaw| self.damaged(flaw))?;
        if message.seq <= self.last_seq {
            return Err(self.damaged(format!("the sequence {} does not follow {}", message.seq, self.last_seq)));
        }
        self.count += 1;
        self.last_seq = message.seq;
        self.last_message_end = self.read_bytes;
        Ok(Some((message, chunk)))
    }

    /// Parses the next line that is not empty.
    pub(crate) fn next_item<T: DeserializeOwned>(&mut self) -> Result<Option<T>> {
        // Skipped empty lines count towards the limit, so that the work of one call is limited too.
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
                // These are the byte order marks of UTF-16.
                [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => return Err(self.damaged("the file is UTF-16; save it as UTF-8")),
                _ => {}
            }
            let text = line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&line).trim_ascii();
            if !text.is_empty() {
                return json::parse(text, EXPORT_LINE_MEMORY_BYTES_MAX).map(Some).map_err(|flaw| self.damaged(flaw));
            }
        }
    }

    /// Returns an error that names the current line.
    pub(crate) fn damaged(&self, flaw: impl Into<String>) -> ArchiveError {
        ArchiveError::Damaged { place: format!("{}:{}", self.path.display(), self.number), flaw: flaw.into() }
    }
}
