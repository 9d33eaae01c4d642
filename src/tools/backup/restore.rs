//! Verifies a backup, and rebuilds a broker from it. The broker must not be running.
//!
//! A backup that can be read twice is verified before the first write. A restore from a pipe is rolled back if the
//! backup turns out to be faulty.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use glocal_fabric::words::join_first_few;
use glocal_node::context::home::Keys;
use glocal_node::ops::backup::OfflineStore;

use crate::contents::Contents;
use crate::error::{BackupError, Result};
use crate::host::Host;
use crate::layout::Layout;
use crate::list::List;
use crate::service::Units;
use crate::source::{Source, choose};
use crate::target::{Target, examine};
use crate::{PIPE, as_owner};

/// A backup that is selected for verification or restore.
pub struct Backup<'a> {
    path: PathBuf,
    key: &'a Keys,
    takes_partial: bool,
    host: &'a dyn Host,
}

/// Result of a restore.
#[derive(Debug)]
pub struct Restored {
    /// List of the backup.
    pub list: List,
    /// Number of the controller's unused tokens that the restore has revoked.
    pub revoked_tokens: usize,
}

impl<'a> Backup<'a> {
    /// Selects the backup at `path`. If `path` holds several backups, selects the latest. With `takes_partial`, the
    /// backup may lack the streams of some tenants.
    ///
    /// # Errors
    /// The directory has no backup, or has those of several brokers.
    pub fn choose(path: &Path, key: &'a Keys, takes_partial: bool, host: &'a dyn Host) -> Result<Self> {
        Ok(Self { path: choose(path, key, host)?, key, takes_partial, host })
    }

    /// Returns the backup's directory or file, or [`PIPE`].
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Reads and authenticates the whole backup.
    ///
    /// # Errors
    /// [`BackupError::Refused`] or [`BackupError::LacksTenants`].
    pub fn verify(&self) -> Result<(Contents, List)> {
        let mut source = self.open("verifying")?;
        let list = self.verify_exports(&mut source)?;
        Ok((source.contents, list))
    }

    /// Reads the part with the files, from which the caller makes the [`Layout`] for [`Self::restore`].
    ///
    /// # Errors
    /// [`BackupError::Refused`].
    pub fn open_to_restore(&self) -> Result<Source<'a>> {
        self.open(if self.can_read_twice() { "verifying" } else { "restoring" })
    }

    /// Fills the broker's directory `dir`, or continues an interrupted restore there. `create` makes the directory for
    /// the broker's user.
    ///
    /// # Errors
    /// The backup is faulty, the restore would replace a file, or a write has failed.
    pub fn restore(
        &self,
        mut source: Source<'a>,
        dir: &Path,
        layout: &Layout<'_>,
        create: &dyn Fn() -> Result<()>,
    ) -> Result<Restored> {
        let contents = source.contents.clone();
        examine(dir, &contents, layout)?;
        if self.can_read_twice() {
            self.verify_exports(&mut source)?;
            source = self.open("restoring")?;
            if source.contents.id != contents.id {
                return Err(BackupError::Changed(self.name()));
            }
        }
        match Target::begin(dir, &contents, layout, create)? {
            Some(target) => self.fill(target, &mut source, dir, layout),
            // The previous restore was interrupted after its last write.
            None => Ok(Restored { list: self.verify_exports(&mut source)?, revoked_tokens: 0 }),
        }
    }

    /// Restores the systemd units beside the broker. `is_service` is true if the broker is the Debian package's
    /// service.
    #[must_use]
    pub fn restore_units(&self, contents: &Contents, is_service: bool) -> Units {
        Units::restore(contents.service.clone(), is_service, self.key, self.host)
    }

    /// Imports the streams and finishes the restore. Rolls the restore back if the import fails.
    fn fill(&self, target: Target<'_>, source: &mut Source<'_>, dir: &Path, layout: &Layout<'_>) -> Result<Restored> {
        let store = OfflineStore::new(dir, &layout.master_key);
        let imported = self.import(source, dir, &store);
        // The last checkpoint may create files.
        as_owner(dir, move || {
            drop(store);
            Ok(())
        })?;
        match imported {
            Ok(list) => {
                let revoked_tokens = target.finish(&list).map_err(|error| BackupError::Unfinished(error.into()))?;
                Ok(Restored { list, revoked_tokens })
            }
            Err(error) => {
                if let Err(failure) = target.undo() {
                    let cause = failure.with_causes();
                    self.host.warn(&format!("'{}' keeps an unfinished restore: {cause}", dir.display()));
                }
                Err(error)
            }
        }
    }

    /// Imports the export of each tenant into `store`, and returns the backup's list.
    fn import(&self, source: &mut Source<'_>, dir: &Path, store: &OfflineStore) -> Result<List> {
        let key = self.key;
        let list = source.read_exports(|stored, input| {
            as_owner(dir, || store.import(stored, key, input).map_err(BackupError::other))
        });
        let list = list.map_err(|error| BackupError::NotRestored(self.name(), error.into()))?;
        self.check_no_tenant_missing(&list)?;
        let lacking: BTreeSet<_> = list.lacking.iter().collect();
        let mut saved = source.contents.tenants.iter().filter(|stored| !lacking.contains(&stored.tenant));
        as_owner(dir, || saved.try_for_each(|stored| store.complete(stored)).map_err(BackupError::other))?;
        Ok(list)
    }

    fn can_read_twice(&self) -> bool {
        self.path != Path::new(PIPE) && (self.path.is_dir() || self.path.is_file())
    }

    /// Opens the backup. `verb` names the step in the progress display.
    fn open(&self, verb: &'static str) -> Result<Source<'a>> {
        Source::open(&self.path, self.key, verb, self.host).map_err(|error| self.refused(error))
    }

    fn verify_exports(&self, source: &mut Source<'_>) -> Result<List> {
        let list = source.verify().map_err(|error| self.refused(error))?;
        self.check_no_tenant_missing(&list)?;
        Ok(list)
    }

    fn check_no_tenant_missing(&self, list: &List) -> Result<()> {
        if list.lacking.is_empty() || self.takes_partial {
            return Ok(());
        }
        Err(BackupError::LacksTenants { backup: self.name(), tenants: join_first_few(list.lacking.iter()) })
    }

    fn refused(&self, error: BackupError) -> BackupError {
        BackupError::Refused(self.name(), error.into())
    }

    fn name(&self) -> String {
        if self.path == Path::new(PIPE) {
            "the backup on standard input".to_owned()
        } else {
            format!("the backup '{}'", self.path.display())
        }
    }
}
