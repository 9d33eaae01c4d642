//! Limits that several modules of this crate share, each with its unit and its reason. Limits that several crates share
//! are in [`glocal_core::limits`].

use glocal_core::limits::STORE_DISK_PERCENT_MAX;

/// Maximum total size of a broker's files in a backup, in bytes. All of them are held in memory. A controller has about
/// 4 KiB for each client.
pub const BACKUP_FILES_BYTES_MAX: u64 = 1024 * 1024 * 1024;
/// Maximum size of a file that no setting names, in bytes. Glocal writes no larger files, so these are skipped.
pub const BACKUP_UNCONFIGURED_FILE_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// Maximum depth of a backup below a controller's directory. The limit stops a cycle of symbolic links.
pub const BACKUP_DEPTH_MAX: usize = 12;
/// Usage of the store's disk, in percent, above which a backup to that disk aborts. The home would soon refuse
/// messages.
pub const BACKUP_DISK_PERCENT_MAX: u64 = STORE_DISK_PERCENT_MAX - 1;
