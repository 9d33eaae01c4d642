//! Exports the streams of one store, each with a description file. The description's `count` is written last, and marks
//! the stream's export as complete.

mod consumers;
mod messages;
mod objects;
mod values;

use std::path::Path;

use glocal_client::StreamInfo;
use glocal_core::name::SiteName;
use serde_json::{Value, json};

pub(crate) use self::values::key_of;
use crate::error::{ArchiveError, Result};
use crate::layout::{Files, Layout, List};
use crate::line::Lines;
use crate::names::Kind;
use crate::records::{Description, is_at_sites};
use crate::store::Store;

/// A running export. It holds a lock on its directory.
pub struct Exporter<'s> {
    store: Store<'s>,
    layout: Layout,
}

/// Result of exporting one stream.
#[derive(Debug)]
pub struct Exported {
    /// Number of its messages, or of its objects.
    pub count: u64,
    /// Descriptions of the parts that an import cannot restore.
    pub left_behind: Vec<String>,
}

impl<'s> Exporter<'s> {
    /// Creates the export directory for `streams`, or adds them to an existing export of the same store.
    ///
    /// # Errors
    /// [`ArchiveError::Directory`], or an error of reading or writing a file.
    pub fn begin(store: Store<'s>, directory: &Path, streams: Vec<String>) -> Result<Self> {
        let source =
            format!("{}@{}", store.client.whoami().tenant, store.streams.site_name().unwrap_or(SiteName::HOME));
        Ok(Self { layout: Layout::begin(directory, source, streams)?, store })
    }

    /// Exports one stream, unless an earlier run has completed it.
    ///
    /// # Errors
    /// [`ArchiveError`]. The files are kept, so that the next run can resume.
    pub async fn export(&self, info: &StreamInfo) -> Result<Exported> {
        let name = &info.config.name;
        let files = self.layout.make_files(name)?;
        let mut description = match files.description()? {
            Some(earlier) if describes(&earlier, info) => earlier,
            Some(_) => {
                let cause = "the directory has another stream with this name; export it into a new one";
                return Err(ArchiveError::Conflict(cause.to_owned()));
            }
            None => self.write_initial_description(&files, info).await?,
        };
        let count = match description.count {
            Some(count) => self.verify_earlier_export(&files, name, count)?,
            None => self.export_contents(&files, name, &mut description).await?,
        };
        check_replication(info)?;
        Ok(Exported { count, left_behind: description.left_behind })
    }

    /// Writes the description of an unfinished export. The consumers' positions are recorded before any message is
    /// exported, so that no consumer skips a message after an import.
    async fn write_initial_description(&self, files: &Files, info: &StreamInfo) -> Result<Description> {
        let name = &info.config.name;
        let response =
            self.store.api_request(name, &format!("STREAM.INFO.{name}"), json!({ "glocal_foreign_seq": true })).await?;
        let config = info_field(info, "config");
        let mut left_behind = Vec::from_iter(lost_origins(&config).map(str::to_owned));
        if response.pointer("/state/glocal_quarantine").is_some() {
            left_behind
                .push("the messages in its quarantine; 'glocal stream dead --quarantine' prints them".to_owned());
        }
        let description = Description {
            config,
            created: info_field(info, "created").as_str().unwrap_or_default().to_owned(),
            state: info_field(info, "state"),
            consumers: consumers::export(&self.store, files, name, &mut left_behind).await?,
            count: None,
            foreign_seq: response.pointer("/state/glocal_foreign_seq").and_then(Value::as_u64),
            chunks: None,
            left_behind,
        };
        files.write_description(&description)?;
        Ok(description)
    }

    /// Verifies a stream that an earlier run has exported, and returns its count.
    fn verify_earlier_export(&self, files: &Files, name: &str, count: u64) -> Result<u64> {
        if Kind::of(name).0 != Kind::Objects
            && let Err(error) = files.read(List::Messages).and_then(|file| Lines::new(file).check(count))
        {
            return Err(ArchiveError::Conflict(format!("the earlier export is damaged; use a new directory: {error}")));
        }
        self.store.note(&format!("{name} was exported before, and stays as it was then"));
        Ok(count)
    }

    /// Exports the stream's contents, and then marks its description as complete. Returns the count.
    async fn export_contents(&self, files: &Files, name: &str, description: &mut Description) -> Result<u64> {
        let kind = Kind::of(name).0;
        let count = match kind {
            Kind::Objects => objects::export(&self.store, files, name, description).await?,
            Kind::Stream | Kind::Keys => messages::export(&self.store, files, name, description, |_| Ok(None)).await?,
        };
        if kind == Kind::Keys {
            values::write(files)?;
        }
        description.count = Some(count);
        files.write_description(description)?;
        Ok(count)
    }
}

fn info_field(info: &StreamInfo, key: &str) -> Value {
    info.json().get(key).cloned().unwrap_or_default()
}

/// Returns true if the description is of this stream, and not of an earlier one with the same name.
fn describes(description: &Description, info: &StreamInfo) -> bool {
    description.config.get("name") == info_field(info, "config").get("name")
        && info_field(info, "created") == *description.created
}

/// Describes the replication or placement that a stream with this configuration loses in an import, if any.
pub(crate) fn lost_origins(config: &Value) -> Option<&'static str> {
    if is_at_sites(config) {
        return Some("its place at every site; 'glocal tenant apply' or --at-sites --update gives it to the new sites");
    }
    let is_replicated =
        ["sources", "mirror"].iter().any(|key| config.get(key).is_some_and(|origins| *origins != json!([])));
    if is_replicated {
        return Some("its origins; it keeps its messages, but no longer copies from other streams");
    }
    None
}

/// Fails if the export lacks messages that still wait for replication at an origin.
fn check_replication(info: &StreamInfo) -> Result<()> {
    // A source for all sites also lists the sites that lack the stream. A complete mirror is meant to be read during an
    // outage.
    let stopped = info.sources.iter().filter(|copy| copy.cause.is_some() && copy.state != "missing");
    let behind = stopped.chain(info.mirror.iter().filter(|mirror| mirror.cause.is_some() && !mirror.is_complete));
    let origins = Vec::from_iter(behind.map(|copy| format!("{} ({})", copy.origin(), copy.state)));
    if origins.is_empty() {
        return Ok(());
    }
    Err(ArchiveError::Conflict(format!(
        "it is exported, but lacks the messages that wait at {}; export these there with --site, or everything into a new \
         directory when the copy is current",
        origins.join(", ")
    )))
}
