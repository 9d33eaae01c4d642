//! Limits of usage records.

/// Interval between two samples of a broker's counters, in milliseconds. A killed broker loses the usage of one
/// interval, plus the duration of a slow write.
pub const USAGE_SAMPLE_MS: u64 = 30_000;
/// Number of days whose records a broker keeps, and of days in one report: thirteen months.
pub const USAGE_DAYS_MAX: usize = 400;
/// Longest downtime for which a broker writes daily records afterwards, in days. A longer gap more likely means a wrong
/// clock.
pub const USAGE_PAUSE_DAYS_MAX: i64 = 62;
