//! Limits that several modules of this crate share, each with its unit and its reason. Those of several crates are in
//! [`glocal_core::limits`].

use glocal_core::limits::STORE_DISK_PERCENT_MAX;

/// Maximum size of a broker's files in a backup, in bytes. They pass through memory. A controller has about 4 KiB for
/// each client.
pub const BACKUP_FILES_BYTES_MAX: u64 = 1024 * 1024 * 1024;
/// Maximum size of a file in a backup that no key of the configuration names, in bytes. A larger one is not Glocal's.
pub const BACKUP_FOUND_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// Maximum depth of a backup below a controller's directory. It ends a circle of links.
pub const BACKUP_DEPTH_MAX: usize = 12;
/// Share of the store's disk, in percent, above which a backup there gives up. The home would soon refuse messages.
pub const BACKUP_DISK_PERCENT_MAX: u64 = STORE_DISK_PERCENT_MAX - 1;
