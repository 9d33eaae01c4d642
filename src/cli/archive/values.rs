//! Writes the present value of each key of a bucket as a file, from the bucket's exported messages.

use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;

use anyhow::Context as _;
use glocal_client::Headers;
use glocal_files::SECRET;

use super::layout::{Layout, file_name};
use super::line::Lines;

/// Headers of the messages that end a key.
const ENDINGS: [&str; 2] = ["KV-Operation", "Nats-Marker-Reason"];

pub(super) fn write(layout: &Layout, stream: &str) -> anyhow::Result<()> {
    let directory = layout.path(stream, "");
    glocal_files::make_secret_directories(&directory)
        .with_context(|| format!("cannot make '{}'", directory.display()))?;
    let mut lines = Lines::open(&layout.path(stream, ".jsonl"))?;
    while let Some(message) = lines.next()? {
        let key = message.subject.splitn(3, '.').nth(2).unwrap_or(&message.subject);
        let file = directory.join(file_name(key));
        let headers = Headers::decode(&message.headers);
        let result = if ENDINGS.iter().any(|name| headers.value(name).is_some_and(|value| value != "PUT")) {
            std::fs::remove_file(&file)
                .or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
        } else {
            let opened = std::fs::OpenOptions::new().write(true).create(true).truncate(true).mode(SECRET).open(&file);
            opened.and_then(|mut opened| opened.write_all(&message.payload))
        };
        result.with_context(|| format!("cannot write '{}'", file.display()))?;
    }
    // One sync for all files. Each of its own would take hours for a million keys.
    let synced = std::fs::File::open(&directory).and_then(|opened| Ok(rustix::fs::syncfs(opened)?));
    synced.with_context(|| format!("cannot write '{}'", directory.display()))
}
