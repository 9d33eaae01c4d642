//! Limits of the records of usage.

/// Time between two samples of a broker's counters, in milliseconds. A kill loses this much, and the time of a slow
/// write.
pub const USAGE_SAMPLE_MS: u64 = 30_000;
/// Number of days whose records a broker keeps, and of days in one report: thirteen months.
pub const USAGE_DAYS_MAX: usize = 400;
/// Longest pause for whose days a broker writes records. A longer one is more likely a wrong clock.
pub const USAGE_PAUSE_DAYS_MAX: i64 = 62;
