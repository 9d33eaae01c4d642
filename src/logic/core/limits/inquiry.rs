//! Limits of *inquiries*, the diagnostic requests that a broker serves: reports about clients' sessions, and traces of
//! a subject's route.

/// Minimum interval between two readings of a session's counters, in milliseconds. All inquiries within this time share
/// one reading.
pub const USAGE_READING_MS: u64 = 1_000;
/// Maximum number of rows in each list of a report.
pub const USAGE_ROWS_MAX: usize = 1_000;
