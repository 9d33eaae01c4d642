//! Writes the current value of each key of a bucket as a file, from the bucket's exported messages.

use std::io::Write as _;

use glocal_client::Headers;

use crate::error::{ArchiveError, Result};
use crate::layout::{Files, List};
use crate::line::Lines;

/// Headers that mark a key as deleted, purged or expired, unless their value is `PUT`.
const REMOVAL_HEADERS: [&str; 2] = ["KV-Operation", "Nats-Marker-Reason"];

pub(super) fn write(files: &Files) -> Result<()> {
    let values = files.make_values()?;
    let mut lines = Lines::new(files.read(List::Messages)?);
    while let Some((message, _)) = lines.next_message()? {
        let key = key_of(&message.subject);
        let headers = Headers::decode(&message.headers);
        if REMOVAL_HEADERS.iter().any(|name| headers.value(name).is_some_and(|value| value != "PUT")) {
            values.remove(key)?;
        } else {
            let mut value = values.create(key)?;
            value.file.write_all(&message.payload).map_err(ArchiveError::writing(&value.path))?;
        }
    }
    values.sync()
}

/// Returns the key in a subject `$KV.<bucket>.<key>`.
pub(crate) fn key_of(subject: &str) -> &str {
    subject.splitn(3, '.').nth(2).unwrap_or(subject)
}
