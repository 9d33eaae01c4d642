//! Limits for failover in a *cell*: several brokers that store streams in one database, of which one is active.

/// Maximum number of brokers of a cell. Each broker with a publisher follows the interest of all of them.
pub const CELL_BROKERS_MAX: usize = 8;
