//! Limits of *inquiries*, the diagnostic requests that a broker answers: reports about clients' sessions, and traces of a subject's route.

/// Maximum number of inquiries of one tenant that wait at one broker. Those of its administrators have a queue of their own.
pub const INQUIRIES_WAITING_MAX: usize = 16;
/// Pause after each inquiry of a queue, in milliseconds. It limits the rate to 20 per second.
pub const INQUIRY_PAUSE_MS: u64 = 50;
/// Largest question, in bytes: a subject and the names of a thousand brokers.
pub const INQUIRY_BYTES_MAX: usize = 64 * 1024;
/// Maximum number of tenants that a broker names to a superuser, who then asks each broker about each of them.
pub const INQUIRY_TENANTS_MAX: usize = 32;

/// Least time between two readings of a session's counters, in milliseconds. All askers within this time share one reading.
pub const USAGE_READING_MS: u64 = 1_000;
/// Age at which a reading is too old for current rates, in milliseconds. An agent that has stopped must not look like the flooder.
pub const USAGE_STALE_MS: u64 = 3_000;
/// Maximum number of ended sessions of a tenant that are kept for the next reading.
pub const USAGE_ENDED_MAX: usize = 256;
/// Maximum number of rows in each list of a report.
pub const USAGE_ROWS_MAX: usize = 1_000;
/// Maximum number of filters that a report shows for each session.
pub const USAGE_FILTERS_MAX: usize = 5;

/// Maximum number of subscribers, of full lanes and of cut edges that one broker lists in a trace.
pub const TRACE_LISTED_MAX: usize = 20;
/// Time for which the oldest frame of a lane has waited if a trace calls the lane full, in milliseconds.
pub const TRACE_WAITED_MS: u64 = 1_000;
/// Maximum number of similar subjects in a trace.
pub const TRACE_SIMILAR_MAX: usize = 5;
/// Maximum number of edits between a subject and a similar one.
pub const TRACE_EDITS_MAX: usize = 3;
/// Maximum work of the search for similar subjects, in compared characters: some milliseconds.
pub const TRACE_SIMILAR_WORK_MAX: usize = 2_000_000;
