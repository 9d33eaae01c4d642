//! Limits of a broker's list of problems, of the health reports that brokers send to their *controller* (the broker
//! that manages the fabric), and of the audit log of changes.

/// Time for which a refusal or a drop stays in the list of problems, in milliseconds: enough to get from the alarm to
/// the desk.
pub const PROBLEM_RECENT_MS: u64 = 15 * 60 * 1000;
/// Time after a failure for which its cause counts as lasting, unless a state tells, in milliseconds. Most clients try
/// again sooner.
pub const PROBLEM_LASTING_MS: u64 = 60_000;
/// Size of the names in the text of one problem, in bytes. It leaves room for the next step in a report.
pub const PROBLEM_NAMES_BYTES_MAX: usize = 200;
/// Maximum number of clients of one tenant that a broker remembers for one cause of refusals.
pub const REFUSED_CLIENTS_MAX: usize = 1_024;
/// Largest report, in bytes. JSON can double the size of each text.
pub const HEALTH_BYTES_MAX: usize = 20 * 1024;
/// Largest step back of the clock after which a backup still counts as new, in seconds. Beyond it, the age is not
/// known.
pub const BACKUP_AHEAD_SECONDS_MAX: i64 = 3_600;
