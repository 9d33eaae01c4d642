//! Limits of a broker's list of problems, of the health reports that brokers send to their *controller* (the broker that manages the
//! fabric), and of the audit log of changes.

/// Time for which a refusal or a drop stays in the list of problems, in milliseconds: enough to get from the alarm to the desk.
pub const PROBLEM_RECENT_MS: u64 = 15 * 60 * 1000;
/// Time after a failure for which its cause counts as lasting, unless a state tells, in milliseconds. Most clients try again sooner.
pub const PROBLEM_LASTING_MS: u64 = 60_000;
/// Time that a new edge has to come up before that is a problem, in milliseconds. It covers a second attempt to dial.
pub const PROBLEM_CONNECTING_MS: u64 = 10_000;
/// Longest time between two looks of a broker at its problems, in milliseconds. A look dates the refusals since the last one.
pub const PROBLEM_LOOK_MS_MAX: u64 = 30_000;
/// Maximum number of problems in a broker's status. It counts the others.
pub const STATUS_PROBLEMS_MAX: usize = 1_000;
/// Maximum number of clients that one problem lists. It counts the others.
pub const PROBLEM_CLIENTS_MAX: usize = 100;
/// Size of the names in the text of one problem, in bytes. It leaves room for the next step in a report.
pub const PROBLEM_NAMES_BYTES_MAX: usize = 200;
/// Maximum number of clients of one tenant that a broker remembers for one cause of refusals.
pub const REFUSED_CLIENTS_MAX: usize = 1_024;
/// Number of a store's records of refusals from which on further full streams of the tenant share one.
pub const REFUSAL_RECORDS_MAX: usize = 32;
/// Free part of a quota below which it counts as full, in bytes: the size of a large reading. In a small quota, it is one percent.
pub const QUOTA_FULL_BYTES: u64 = 4_096;
/// Maximum number of certificates outside their dates whose keys a broker waits to see proved.
pub const UNPROVED_CERTIFICATES_MAX: usize = 1_024;
/// Maximum number of problems in a broker's report. It has the critical ones first, and counts the others.
pub const HEALTH_PROBLEMS_MAX: usize = 16;
/// Longest text of a problem in a report, in bytes: a cause and its next step.
pub const HEALTH_TEXT_BYTES_MAX: usize = 500;
/// Largest report, in bytes. JSON can double the size of each text.
pub const HEALTH_BYTES_MAX: usize = 20 * 1024;
/// Shortest time between two looks of a broker at its own problems, and so between two reports, in milliseconds.
pub const HEALTH_LOOK_MS_MIN: u64 = 5_000;
/// Longest time between two looks, also after a failed report, in milliseconds.
pub const HEALTH_LOOK_MS_MAX: u64 = 60_000;
/// Shortest time before a report in which only texts have changed, in milliseconds. Some texts have counts that keep growing.
pub const HEALTH_REWORDING_MS_MIN: u64 = 300_000;
/// The same for a report that names other clients, in milliseconds. The controller must know of a refused client within two minutes.
pub const HEALTH_RENAMING_MS_MIN: u64 = 60_000;
/// Time without a call after which the controller counts a broker as silent, in seconds. It covers a call that gets no answer, and
/// the pause after it.
pub const BROKER_SILENT_SECONDS: u64 = super::FETCH_WAIT_SECONDS + 70;
/// Number of bytes that are read of the file with the time of the last backup. It has one number.
pub const LAST_BACKUP_BYTES_MAX: u64 = 64;
/// Largest step back of the clock after which a backup still counts as new, in seconds. Beyond it, the age is not known.
pub const BACKUP_AHEAD_SECONDS_MAX: i64 = 3_600;
/// Maximum number of log lines for one change. A larger change has several items in each line.
pub const CHANGE_LINES_MAX: usize = 100;
/// Maximum number of lines in a second that the controller logs for local commands. They must not fill the queue of the log.
pub const CHANGE_LINES_PER_SECOND: usize = 1_000;
/// Number of deletions and purges of one tenant that get a log line each, within [`super::LOG_SUMMARY_MS`]. Further ones are summed
/// up by client and stream, in as many lines again, and beyond that by client.
pub const REMOVAL_LINES_MAX: usize = 200;
