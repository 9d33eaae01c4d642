//! Limits for failover in a *cell*: several brokers that store streams in one database, of which one is active.

/// Maximum number of brokers of a cell. Each broker with a publisher follows the interest of all of them.
pub const CELL_BROKERS_MAX: usize = 8;
/// Interval at which a home with withheld answers looks if its lease is renewed, in milliseconds.
pub const CELL_LEASE_CHECK_MS: u64 = 10;
/// Time for which a broker that stands by keeps the subscriptions of its last term, in milliseconds. A broker that learned of
/// their end before the end of the term would tell its publishers that there are no responders.
pub const CELL_LINGER_MS: u64 = 2_000;
