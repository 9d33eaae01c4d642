//! Limits of the records of usage.

/// Time between two samples of a broker's counters, in milliseconds. A kill loses this much, and the time of a slow write.
pub const USAGE_SAMPLE_MS: u64 = 30_000;
/// Number of days whose records a broker keeps, and of days in one report: thirteen months.
pub const USAGE_DAYS_MAX: usize = 400;
/// Longest pause for whose days a broker writes records. A longer one is more likely a wrong clock.
pub const USAGE_PAUSE_DAYS_MAX: i64 = 62;
/// Largest record, and largest upload, in bytes: 100,000 tenants with several edges each.
pub const USAGE_RECORD_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Maximum number of records that the controller keeps of one broker: ten years with some restarts. Then the oldest go.
pub const USAGE_KEPT_RECORDS_MAX: usize = 8_000;
/// The same in bytes. A stolen broker cannot take more of the controller's disk.
pub const USAGE_KEPT_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// Maximum number of records in one upload. Each costs the controller a sync.
pub const USAGE_UPLOAD_RECORDS_MAX: usize = 64;
/// Average rate at which a broker repeats the record of the present day, in bytes per second.
pub const USAGE_UPLOAD_BYTES_PER_SECOND: u64 = 500;
/// Maximum size of the records in a backup, in bytes. The newest come first.
pub const USAGE_BACKUP_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// Longest pause between two uploads after failures, in seconds. A controller of 0.7.0 refuses each.
pub const USAGE_RETRY_SECONDS_MAX: u64 = 12 * 3_600;
