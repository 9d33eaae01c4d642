//! Makes a backup of a running broker: its files, an export for each tenant, and the list.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use glocal_core::name::TenantId;
use glocal_core::time::UnixTime;
use glocal_fabric::apply::now;
use glocal_fabric::words::counted;
use glocal_node::context::home::Keys;
use glocal_protocol::backup::Inventory;
use glocal_protocol::streams::Exported;

use crate::contents::FILES_PART;
use crate::error::{At as _, BackupError, Result};
use crate::gather::{gather, resolved};
use crate::host::{Broker, Host, Progress};
use crate::list::{EXPORT_SUFFIX, LIST, List, Part};
use crate::service::Service;
use crate::shelf::BackupDirectory;
use crate::sink::Sink;
use crate::source::Source;
use crate::{as_owner, disk, marks};

/// Number of attempts for a tenant's export. An export can fall behind a burst of publishes, or collide with another.
const EXPORT_ATTEMPTS: u32 = 3;
/// Pause between two attempts.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Interval at which a backup checks whether the name for the current second is free.
const NAME_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// One backup.
pub struct Job<'a> {
    /// The broker's description of itself.
    pub inventory: &'a Inventory,
    /// The broker's `state_dir`.
    pub state: &'a Path,
    /// True if the broker is the service of the Debian package, whose other units are then saved, too.
    pub is_service: bool,
    /// Key that encrypts the backup.
    pub key: &'a Keys,
    /// File with that key, which the backup leaves out.
    pub key_file: Option<&'a Path>,
    /// Source of the exports.
    pub broker: &'a dyn Broker,
    /// Callbacks of the calling application.
    pub host: &'a dyn Host,
}

/// A backup that was written to standard output.
#[derive(Debug)]
pub struct Piped {
    /// The backup's list.
    pub list: List,
    /// True if the broker counts the backup only after [`crate::confirm`], because a pipe does not prove that it
    /// arrived.
    pub awaits_confirmation: bool,
}

impl Job<'_> {
    /// Writes the backup into a directory with backups, and reads it again if `verifies`. Returns its list and its
    /// path.
    ///
    /// # Errors
    /// The backup has failed, and the directory has no part of it under a valid name.
    pub fn add_to(&self, shelf: &BackupDirectory, verifies: bool) -> Result<(List, PathBuf)> {
        let last_order = shelf.last_order(self.key)?.max(marks::last_order(self.state));
        // The time in a backup's name has only whole seconds, so the command waits until the name is free.
        let mut created = now();
        while shelf.path_at(created).exists() {
            std::thread::sleep(NAME_POLL_INTERVAL);
            created = now();
        }
        let (draft, path) = (shelf.draft(), shelf.path_at(created));
        let store = if self.inventory.tenants.is_empty() { None } else { Some(self.state) };
        let written = Sink::directory(draft.clone(), store).and_then(|sink| {
            let list = self.write(sink, created, last_order)?;
            if verifies {
                let source = Source::open(&draft, self.key, "verifying", self.host);
                source.and_then(|mut source| source.verify()).map_err(|error| BackupError::ReadBack(error.into()))?;
            }
            glocal_files::rename(&draft, &path).at(BackupError::Make, &path)?;
            Ok(list)
        });
        if written.is_err() {
            // If this fails, the next backup deletes the leftovers.
            let _ = shelf.discard_draft();
        }
        let list = written?;
        if list.is_complete() {
            marks::record_complete(self.state, &list, self.host);
        }
        if let Err(error) = disk::remember(shelf.path(), self.state) {
            self.host.warn(&format!("the next backup cannot check that its disk is mounted: {error}"));
        }
        marks::record_order(self.state, &list, self.host);
        Ok((list, path))
    }

    /// Writes the backup as one stream.
    ///
    /// # Errors
    /// The backup has failed, and the stream lacks its list.
    pub fn write_to_stdout(&self) -> Result<Piped> {
        let last_order = marks::last_order(self.state);
        let sink = Sink::stdout()?;
        let is_durable = sink.is_durable();
        let list = self.write(sink, now(), last_order)?;
        let awaits_confirmation = list.is_complete() && !is_durable;
        if awaits_confirmation {
            marks::record_unconfirmed(self.state, &list, self.host);
        } else if list.is_complete() {
            marks::record_complete(self.state, &list, self.host);
        }
        marks::record_order(self.state, &list, self.host);
        Ok(Piped { list, awaits_confirmation })
    }

    /// Writes all parts to `sink`. `last_order` is the highest [`List::order`] of the broker's earlier backups.
    fn write(&self, mut sink: Sink, created: UnixTime, last_order: Option<i64>) -> Result<List> {
        let Self { inventory, state, key, host, .. } = *self;
        let progress = &*host.progress(None);
        progress.describe(format!("saving {FILES_PART}"));
        // The files are read as the broker's user, because root would follow that user's symbolic links to any file.
        let key_file = self.key_file.map(resolved);
        let mut contents = as_owner(state, || gather(inventory, created.0, key_file.as_deref(), host))?;
        contents.service = if self.is_service { Some(Service::gather(host)?) } else { None };
        let (files, ()) = sink.write(FILES_PART, progress, |out| contents.write(out, key))?;
        drop(contents);
        let mut list = List {
            broker: inventory.node.clone(),
            fabric: inventory.fabric.clone(),
            created: created.0,
            order: Some(last_order.map_or(created.0, |last| created.0.max(last.saturating_add(1)))),
            parts: vec![files],
            lacking: Vec::new(),
            flaws: inventory.warnings.clone(),
        };
        for stored in inventory.tenants.iter().filter(|stored| stored.has_rows) {
            self.add_tenant(&stored.tenant, &mut sink, &mut list, progress)?;
        }
        sink.write(LIST, progress, |out| Ok(out.write_all(list.encode(key)?.as_bytes())?))?;
        sink.finish()?;
        progress.clear();
        for flaw in &list.flaws {
            host.warn(flaw);
        }
        Ok(list)
    }

    /// Exports one tenant, and records the result in `list`. A failure of the broker does not abort the backup.
    fn add_tenant(&self, tenant: &str, sink: &mut Sink, list: &mut List, progress: &dyn Progress) -> Result<()> {
        let id = TenantId::parse(tenant).map_err(BackupError::other)?;
        match self.export(sink, &id, progress) {
            Ok((part, exported)) => {
                list.parts.push(part);
                if exported.damaged > 0 {
                    progress.hide_during(&|| self.broker.warn_of_damage(&exported));
                    let places = counted(exported.damaged, "damaged place");
                    list.flaws.push(format!("the streams of '{tenant}' have {places}"));
                }
            }
            // One tenant's failure must not prevent the backup of the others.
            Err(BackupError::Declined(reason)) => {
                progress.hide_during(&|| self.host.warn(&format!("the streams of '{tenant}' are not saved: {reason}")));
                list.lacking.push(tenant.to_owned());
            }
            Err(error) => return Err(BackupError::Export(tenant.to_owned(), error.into())),
        }
        Ok(())
    }

    /// Writes the export of a tenant, and retries if the broker declines.
    fn export(&self, sink: &mut Sink, tenant: &TenantId, progress: &dyn Progress) -> Result<(Part, Exported)> {
        let name = format!("{tenant}{EXPORT_SUFFIX}");
        progress.describe(format!("saving {name}"));
        let fill = |out: &mut dyn Write| self.broker.export(tenant, self.key, out);
        for _ in 1..EXPORT_ATTEMPTS {
            match sink.write(&name, progress, fill) {
                Err(BackupError::Declined(_)) => std::thread::sleep(RETRY_PAUSE),
                result => return result,
            }
        }
        sink.write(&name, progress, fill)
    }
}
