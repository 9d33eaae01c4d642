//! The needs of a backup and a restore from the program that runs them. The crate itself prints nothing, and starts no
//! program.

use std::io::Write;

use glocal_core::name::TenantId;
use glocal_node::context::home::Keys;
use glocal_protocol::streams::Exported;

use crate::error::Result;

/// Services of the calling program. Work as the owner of a directory uses them from another thread.
pub trait Host: Sync {
    /// Shows a problem that does not end the work.
    fn warn(&self, text: &str);

    /// Shows a remark that needs no action.
    fn note(&self, text: &str);

    /// Begins a display of progress, which ends when it is dropped.
    fn progress(&self, total_bytes: Option<u64>) -> Box<dyn Progress>;

    /// Runs a program of the system.
    ///
    /// # Errors
    /// The program cannot be started, or has failed.
    fn run(&self, program: &str, arguments: &[&str]) -> Result<()>;
}

/// Display of the bytes that have passed.
pub trait Progress: Sync {
    /// Names the present work.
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
    /// [`crate::BackupError::Declined`] if the broker has refused or failed. Any other error ends the backup.
    fn export(&self, tenant: &TenantId, key: &Keys, out: &mut dyn Write) -> Result<Exported>;

    /// Shows the damaged places that an export has met.
    fn warn_of_damage(&self, exported: &Exported);
}
