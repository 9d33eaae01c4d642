//! Imports the streams of an export. A stream's files are verified before any of its messages is stored.

mod consumers;
mod messages;
mod objects;
mod senders;

use std::path::Path;

use glocal_core::jetstream::AT_SITES_KEY;
use glocal_core::mqtt::RETAINED_STREAM;
use glocal_core::name::SiteName;
use serde_json::Value;

use crate::error::{ArchiveError, Result};
use crate::export::{key_of, lost_origins};
use crate::layout::{Files, Layout, List, NAMELESS_BUCKET};
use crate::line::Lines;
use crate::names::Kind;
use crate::records::{Description, is_at_sites};
use crate::store::Store;

/// Settings with which a stream replicates other streams.
const REPLICATION_SETTINGS: [&str; 3] = ["sources", "mirror", "mirror_direct"];

/// A running import.
pub struct Importer<'s> {
    store: Store<'s>,
    layout: Layout,
}

/// The import of one stream.
struct Job<'j> {
    store: &'j Store<'j>,
    name: &'j str,
    /// Tenant of the export.
    tenant: &'j str,
    files: Files,
    description: Description,
}

impl<'s> Importer<'s> {
    /// Opens an export.
    ///
    /// # Errors
    /// [`ArchiveError::Directory`], or an error of reading `export.json`.
    pub fn open(store: Store<'s>, directory: &Path) -> Result<Self> {
        Ok(Self { store, layout: Layout::open(directory)? })
    }

    /// Returns the names of the exported streams.
    #[must_use]
    pub fn streams(&self) -> &[String] {
        &self.layout.contents.streams
    }

    /// Checks that the export of a stream is complete. A damaged stream passes this check, so that only its own import
    /// fails.
    ///
    /// # Errors
    /// [`ArchiveError::Directory`].
    pub fn check_complete(&self, stream: &str) -> Result<()> {
        match self.layout.open_complete_stream(stream) {
            Err(error @ ArchiveError::Directory { .. }) => Err(error),
            _ => Ok(()),
        }
    }

    /// Returns true if the store is a site, and the home defines this stream for all sites. The home's export then
    /// contains the stream's messages.
    #[must_use]
    pub fn comes_from_home(&self, stream: &str) -> bool {
        self.is_at_site()
            && self.layout.open_complete_stream(stream).is_ok_and(|(_, description)| is_at_sites(&description.config))
    }

    fn is_at_site(&self) -> bool {
        self.store.streams.site_name().is_some_and(|site| site != SiteName::HOME)
    }

    /// Imports a stream, and returns the number of its messages or objects.
    ///
    /// # Errors
    /// [`ArchiveError`]. Clients do not see a stream until its import is complete.
    pub async fn import(&self, name: &str) -> Result<u64> {
        self.check_not_overwritten(name)?;
        let (files, description) = self.layout.open_complete_stream(name)?;
        if name == RETAINED_STREAM && self.is_at_site() {
            self.store.note("a site gets its retained values from the home, so import them there");
            return Ok(0);
        }
        let source = &self.layout.contents.source;
        let tenant = source.split_once('@').map_or(source.as_str(), |(tenant, _)| tenant);
        let count = description.count.unwrap_or(0);
        let job = Job { store: &self.store, name, tenant, files, description };
        if Kind::of(name).0 == Kind::Objects {
            objects::import(&job).await?;
        } else if !messages::import(&job, count).await? {
            self.store.note(&format!("{name} was imported before, and stays as it is"));
            return Ok(count);
        }
        if let Some(loss) = lost_origins(&job.description.config) {
            self.store.warn(&format!("{name} comes without {loss}"));
        }
        Ok(count)
    }

    /// Refuses a bucket whose files were overwritten by a key of [`NAMELESS_BUCKET`].
    fn check_not_overwritten(&self, stream: &str) -> Result<()> {
        let (Kind::Keys, bucket) = Kind::of(stream) else { return Ok(()) };
        if !self.layout.has_nameless_bucket() {
            return Ok(());
        }
        let names = self.layout.names();
        let bucket_files = Files::main_names(names, bucket);
        let mut lines = Lines::new(self.layout.open_complete_stream(NAMELESS_BUCKET)?.0.read(List::Messages)?);
        while let Some((message, _)) = lines.next_message()? {
            if bucket_files.contains(&names.file_name(key_of(&message.subject))) {
                return Err(lines
                    .damaged("the export has written this message over the bucket's files; export the bucket again"));
            }
        }
        Ok(())
    }
}

impl Job<'_> {
    /// Returns the stream's configuration without replication and without its mark for sites. The import already stores
    /// the messages, so replication would duplicate them.
    fn config_to_import(&self) -> Value {
        let mut settled = self.description.config.clone();
        if let Some(metadata) = settled.get_mut("metadata").and_then(Value::as_object_mut) {
            metadata.remove(AT_SITES_KEY);
        }
        if let Some(fields) = settled.as_object_mut() {
            fields.retain(|key, _| !REPLICATION_SETTINGS.contains(&key.as_str()));
        }
        settled
    }
}
