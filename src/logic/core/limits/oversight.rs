//! Limits of a broker's list of problems, of the health reports that brokers send to their *controller* (the broker
//! that manages the fabric), and of the audit log of changes.

/// Time for which a refusal or a drop stays in the list of problems, in milliseconds: enough for an operator to react
/// to an alarm.
pub const PROBLEM_RECENT_MS: u64 = 15 * 60 * 1000;
/// Time after a failure for which its cause counts as ongoing, in milliseconds, unless the broker's state shows whether
/// it persists. Most clients retry sooner.
pub const PROBLEM_ONGOING_MS: u64 = 60_000;
/// Maximum size of the names in the text of one problem, in bytes. It leaves space in a report for the suggested
/// remedy.
pub const PROBLEM_NAMES_BYTES_MAX: usize = 200;
/// Maximum number of clients of one tenant that a broker remembers for one cause of refusals.
pub const REFUSED_CLIENTS_MAX: usize = 1_024;
/// Largest health report, in bytes. JSON escaping can double the size of each text.
pub const HEALTH_BYTES_MAX: usize = 20 * 1024;
/// Largest backward step of the clock after which a backup still counts as recent, in seconds. After a larger step, the
/// backup's age is unknown.
pub const BACKUP_AHEAD_SECONDS_MAX: i64 = 3_600;
