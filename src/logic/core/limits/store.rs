//! Limits for the embedded store of durable streams.

/// Maximum memory for pages of the database, in bytes. The kernel's page cache makes up for the small size.
pub const STORE_CACHE_BYTES: usize = 8 * 1024 * 1024;
/// Share of the disk, in percent, above which the home refuses new messages.
pub const STORE_DISK_PERCENT_MAX: u64 = 90;
/// Size of the rows in one step of a rotation, erasure, export or import, in bytes. A commit waits for at most one step
/// of each of these tasks.
pub const STORE_STEP_BYTES: usize = 256 * 1024;
/// Maximum size of the changes that wait in memory for a running export, in bytes. Above it the export fails.
pub const EXPORT_BACKLOG_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Maximum size of one record of an export, in bytes. An import holds a record in memory before it can verify it.
pub const EXPORT_RECORD_BYTES_MAX: usize = 2 * EXPORT_BACKLOG_BYTES_MAX;
