//! Limits for the embedded store of durable streams.

/// Maximum memory for pages of the database, in bytes. The kernel's page cache makes up for the small size.
pub const STORE_CACHE_BYTES: usize = 8 * 1024 * 1024;
/// Maximum number of reads that run at once. Each takes a thread.
pub const STORE_READS_MAX: usize = 4;
/// Share of the disk, in percent, above which the home refuses new messages.
pub const STORE_DISK_PERCENT_MAX: u64 = 90;
/// Size of the reserve file, in bytes. On a full disk the database needs this space even to delete.
pub const STORE_RESERVE_BYTES: u64 = 16 * 1024 * 1024;
/// Time after which the store looks again at the disk, the key file or a database that did not open, in milliseconds.
pub const STORE_RETRY_MS: u64 = 1000;
/// Size of the rows in one step of a rotation, erasure, export or import, in bytes. A commit waits for one step of each.
pub const STORE_STEP_BYTES: usize = 256 * 1024;
/// Maximum size of a key file, in bytes: 31 keys, which fit into a request on the operators' socket.
pub const KEY_FILE_BYTES_MAX: usize = 2048;
/// Maximum size of the changes that wait in memory for a running export, in bytes. Above it the export fails.
pub const EXPORT_BACKLOG_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Maximum size of one record of an export, in bytes. An import holds a record in memory before it can verify it.
pub const EXPORT_RECORD_BYTES_MAX: usize = 2 * EXPORT_BACKLOG_BYTES_MAX;
/// Longest time that an export or import waits for the operator's command to take or give bytes, in milliseconds.
pub const EXPORT_STALL_MS_MAX: u64 = 60_000;
/// Maximum size of a broker's files in a backup, in bytes. They pass through memory. A controller has about 4 KiB for each client.
pub const BACKUP_FILES_BYTES_MAX: u64 = 1024 * 1024 * 1024;
/// Maximum size of a file in a backup that no key of the configuration names, in bytes. A larger one is not Glocal's.
pub const BACKUP_FOUND_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// Maximum depth of a backup below a controller's directory. It ends a circle of links.
pub const BACKUP_DEPTH_MAX: usize = 12;
/// Maximum size of the list of a backup, in bytes: enough for 250,000 tenants.
pub const BACKUP_LIST_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// Share of the store's disk, in percent, above which a backup there gives up. The home would soon refuse messages.
pub const BACKUP_DISK_PERCENT_MAX: u64 = STORE_DISK_PERCENT_MAX - 1;
/// Number of characters of a value that an audit of the keeper shows.
pub const AUDIT_SHOWN_CHARS_MAX: usize = 400;
