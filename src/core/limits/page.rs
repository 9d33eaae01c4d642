//! Limits of the operators' status page in the browser, and of the scan of consumers' backlogs (the *survey*) that it shares with
//! the metrics.

/// Time within which a one-time key must be used, in milliseconds: enough to set up a tunnel.
pub const PAGE_KEY_MS_MAX: u64 = 10 * 60 * 1000;
/// Time for which the secret of a browser is valid, in milliseconds: one shift.
pub const PAGE_SECRET_MS_MAX: u64 = 12 * 60 * 60 * 1000;
/// Maximum number of unused keys, and of secrets: a team's browsers. A further one replaces the oldest.
pub const PAGE_KEYS_MAX: usize = 16;
/// Requests per second with one secret: enough for a search while the operator types.
pub const PAGE_REQUESTS_PER_SECOND: u64 = 5;
/// Requests with one secret at once, after a pause.
pub const PAGE_REQUESTS_BURST: u64 = 30;
/// Maximum number of rows in one answer: more would only slow the browser.
pub const PAGE_ROWS_MAX: usize = 500;
/// Shortest time between two samples while the page is open, in milliseconds.
pub const PAGE_SAMPLE_MS_MIN: u64 = 2000;
/// Number of tenants, sessions, consumers and edges for each [`PAGE_SAMPLE_MS_MIN`]. A larger broker takes samples less often, so
/// they cost about the same share of a core.
pub const PAGE_SAMPLE_ITEMS: usize = 25_000;
/// Factor by which samples are rarer while no page is open. They let a new page show the past.
pub const PAGE_CLOSED_FACTOR: u64 = 5;
/// Time for which the page shows samples, in milliseconds: enough to get from the alarm to the desk.
pub const PAGE_HISTORY_MS: u64 = 15 * 60 * 1000;
/// Number of the largest tenants, sessions and queues whose values each sample keeps for the charts.
pub const PAGE_LEADERS_MAX: usize = 10;
/// Number of problems that the page lists, and of notes. It counts the others.
pub const PAGE_PROBLEMS_MAX: usize = 40;

/// Time without a finished message after which a queue with a backlog is stuck, in milliseconds. A longer lease extends it.
pub const QUEUE_STUCK_MS: u64 = 60_000;
/// Number of tenants and consumers after which a survey lets the home do other work: about a millisecond.
pub const SURVEY_STEP_ITEMS: usize = 4096;
/// Maximum number of queues that a survey lists. It keeps those that need attention most.
pub const SURVEY_QUEUES_MAX: usize = 2000;
/// The same for one tenant, so that it cannot hide the queues of others.
pub const SURVEY_TENANT_QUEUES_MAX: usize = 100;
