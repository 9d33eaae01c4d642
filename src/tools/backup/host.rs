//! Callbacks that the calling application provides for a backup or a restore. The crate itself prints nothing, and
//! starts no processes.

use std::io::Write;

use glocal_core::name::TenantId;
use glocal_node::context::home::Keys;
use glocal_protocol::streams::Exported;

use crate::error::Result;

/// Callbacks of the calling application. Work that runs as a directory's owner calls them from another thread.
pub trait Host: Sync {
    /// Shows a problem that does not abort the operation.
    fn warn(&self, text: &str);

    /// Shows a remark that needs no action.
    fn note(&self, text: &str);

    /// Starts a progress display, which is removed when the result is dropped.
    fn progress(&self, total_bytes: Option<u64>) -> Box<dyn Progress>;

    /// Runs a system command.
    ///
    /// # Errors
    /// The command cannot be started, or has failed.
    fn run(&self, program: &str, arguments: &[&str]) -> Result<()>;
}

/// Progress display that counts bytes.
pub trait Progress: Sync {
    /// Sets the description of the current step.
    fn describe(&self, work: String);

    /// Counts further bytes.
    fn advance(&self, bytes: u64);

    /// Hides the display while `print` runs.
    fn hide_during(&self, print: &dyn Fn());

    /// Removes the display.
    fn clear(&self);
}

/// The running broker that is saved.
pub trait Broker {
    /// Writes the export of a tenant's streams.
    ///
    /// # Errors
    /// [`crate::BackupError::Declined`] if the broker has refused or failed. Any other error aborts the backup.
    fn export(&self, tenant: &TenantId, key: &Keys, out: &mut dyn Write) -> Result<Exported>;

    /// Warns about the damage that an export found in the store.
    fn warn_of_damage(&self, exported: &Exported);
}
