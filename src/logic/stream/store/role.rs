//! Defines the role of this broker for its store: sole owner of embedded files, or active or standby among the brokers
//! that share a PostgreSQL database (a *cell*).

/// Role of a broker for its store. After each change of role, all data that the broker has read from the store is
/// stale.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The store is in the broker's own files.
    Embedded,
    /// The broker belongs to a cell, and may not use its store.
    Standby,
    /// The broker has taken the store of its cell.
    Active {
        /// Term of the takeover. It is above 0, and each takeover in the cell has a higher one.
        term: u64,
    },
}
