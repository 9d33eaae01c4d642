//! The files of an export, and their names.

use std::fmt::Write as _;
use std::fs::File;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow, ensure};
use glocal_core::format;
use glocal_core::limits::MIGRATION_CONSUMERS_BYTES_MAX;
use glocal_core::text::{decode, hex};
use glocal_files::SECRET;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::failure::with_hint;

const CONTENTS: &str = "export.json";
/// Version of the layout. Version 2 has added `origin` to the messages, which release 0.8.0 refuses.
const VERSION: u64 = 2;
/// Length from which a file's name is cut, in bytes. File systems allow 255, and drafts need some.
const NAME_BYTES: usize = 160;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Stream,
    Keys,
    Objects,
}

impl Kind {
    /// Returns the kind of a stream, and the name that users know.
    pub(super) fn of(stream: &str) -> (Self, &str) {
        let keys = stream.strip_prefix("KV_").map(|name| (Self::Keys, name));
        keys.or_else(|| stream.strip_prefix("OBJ_").map(|name| (Self::Objects, name))).unwrap_or((Self::Stream, stream))
    }

    pub(super) const fn noun(self) -> &'static str {
        if matches!(self, Self::Stream) { "stream" } else { "bucket" }
    }
}

/// The file `export.json`.
#[derive(Serialize, Deserialize)]
pub(super) struct Contents {
    format: u64,
    /// Tenant and store.
    source: String,
    pub(super) streams: Vec<String>,
}

impl Contents {
    pub(super) const fn new(source: String, streams: Vec<String>) -> Self {
        Self { format: VERSION, source, streams }
    }
}

/// The file about one stream.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Description {
    pub(super) config: Value,
    pub(super) created: String,
    pub(super) state: Value,
    pub(super) consumers: Vec<Consumer>,
    /// Number of its messages or objects; `None` until all are exported.
    pub(super) count: Option<u64>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Consumer {
    pub(super) config: Value,
    /// Sequence of its first message that was not acknowledged.
    pub(super) next_seq: u64,
}

pub(super) struct Layout(PathBuf);

impl Layout {
    pub(super) const fn new(directory: PathBuf) -> Self {
        Self(directory)
    }

    /// Makes the directory, or adds to an export of the same store. The result keeps other exports out.
    pub(super) fn begin_export(&self, mut contents: Contents) -> anyhow::Result<File> {
        let name = self.0.display();
        glocal_files::make_secret_directories(&self.0).with_context(|| format!("cannot make '{name}'"))?;
        let lock = File::open(&self.0)?;
        lock.try_lock().ok().with_context(|| format!("another export writes to '{name}'"))?;
        glocal_files::remove_stale_drafts(&self.0);
        if self.0.read_dir()?.next().is_some() {
            let hint = "choose a new or empty directory";
            let earlier =
                self.contents().map_err(|_| with_hint(anyhow!("'{name}' has other files than an export"), hint))?;
            if earlier.source != contents.source {
                return Err(with_hint(anyhow!("'{name}' has an export of {}", earlier.source), hint));
            }
            let is_finished = |stream: &String| self.finished_description(stream).is_ok();
            contents.streams.extend(earlier.streams.into_iter().filter(is_finished));
        }
        contents.streams.sort_unstable();
        contents.streams.dedup();
        write_json(&self.0.join(CONTENTS), &contents)?;
        Ok(lock)
    }

    pub(super) fn contents(&self) -> anyhow::Result<Contents> {
        let file = self.0.join(CONTENTS);
        let hint =
            "name the directory that 'glocal export' has written; an operator's export needs 'glocal stream import'";
        let found: Value =
            read_json(&file)?.ok_or_else(|| with_hint(anyhow!("'{}' does not exist", file.display()), hint))?;
        let version = found.get("format").and_then(Value::as_u64).unwrap_or(format::FIRST);
        format::check(version, VERSION)
            .map_err(|newer| anyhow!("'{}' {newer}; {}", file.display(), format::UPGRADE_HINT))?;
        serde_json::from_value(found).with_context(|| file.display().to_string())
    }

    /// Returns the path of a stream's file or directory with this suffix.
    pub(super) fn path(&self, stream: &str, suffix: &str) -> PathBuf {
        let (folder, name) = match Kind::of(stream) {
            (Kind::Stream, name) => ("streams", name),
            (Kind::Keys, name) => ("keys", name),
            (Kind::Objects, name) => ("objects", name),
        };
        self.0.join(folder).join(file_name(name) + suffix)
    }

    pub(super) fn description(&self, stream: &str) -> anyhow::Result<Option<Description>> {
        read_json(&self.path(stream, ".json"))
    }

    pub(super) fn finished_description(&self, stream: &str) -> anyhow::Result<Description> {
        let description = self.description(stream)?.filter(|description| description.count.is_some());
        let hint = "nothing was changed; run 'glocal export' again, or choose others with --stream and --bucket";
        let description =
            description.ok_or_else(|| with_hint(anyhow!("the export of {stream} is not complete"), hint))?;
        let file = self.path(stream, ".json");
        ensure!(
            description.config.get("name").and_then(Value::as_str) == Some(stream),
            "'{}' has another stream",
            file.display()
        );
        Ok(description)
    }

    pub(super) fn write_description(&self, stream: &str, description: &Description) -> anyhow::Result<()> {
        write_json(&self.path(stream, ".json"), description)
    }
}

/// Returns the name of a file that stays in its directory, and is not hidden. Other bytes than letters, digits and `-_=.` become `%XX`.
pub(super) fn file_name(name: &str) -> String {
    let mut text = String::new();
    for (index, byte) in name.bytes().enumerate() {
        if byte.is_ascii_alphanumeric() || b"-_=".contains(&byte) || (byte == b'.' && index > 0) {
            text.push(byte.into());
        } else {
            let _ = write!(text, "%{byte:02X}");
        }
    }
    if text.len() > NAME_BYTES {
        text.truncate(NAME_BYTES - 40);
        text = format!("{text}~{}", hex(glocal_pki::sha256(name.as_bytes()).get(..16).unwrap_or_default()));
    }
    text
}

pub(super) fn read_json<T: DeserializeOwned>(file: &Path) -> anyhow::Result<Option<T>> {
    let read = || -> anyhow::Result<_> {
        let Some(bytes) = glocal_fabric::files::read(file, MIGRATION_CONSUMERS_BYTES_MAX)? else { return Ok(None) };
        Ok(Some(serde_json::from_str(&decode(&bytes)?.text)?))
    };
    read().with_context(|| file.display().to_string())
}

pub(super) fn write_json(file: &Path, value: &impl Serialize) -> anyhow::Result<()> {
    let text = serde_json::to_string_pretty(value)? + "\n";
    let made = file.parent().map_or(Ok(()), glocal_files::make_secret_directories);
    made.and_then(|()| glocal_files::replace(file, text.as_bytes(), SECRET))
        .with_context(|| format!("cannot write '{}'", file.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_name_leaves_its_directory_or_takes_the_file_of_another() {
        assert_eq!(
            ["a.b", "../x", "..", "a%2Fb", "ü"].map(file_name),
            ["a.b", "%2E.%2Fx", "%2E.", "a%252Fb", "%C3%BC"]
        );
        let [one, other] = ["1", "2"].map(|end| file_name(&("x".repeat(300) + end)));
        assert!(one != other && one.len() <= NAME_BYTES);
    }
}
