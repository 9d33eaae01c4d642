//! Limits on the state that a broker keeps and reports about unreachable brokers during a network partition.

/// Time for which a broker remembers the subscribers of an unreachable broker, in milliseconds: a day. During this
/// time, messages for these subscribers count as lost.
pub const OUTAGE_REMEMBERED_MS: u64 = 24 * 60 * 60 * 1_000;
/// Maximum number of subjects of one tenant's streams that other brokers cache. Above this limit, they assume that
/// every subject is stored.
pub const STREAM_SUBJECTS_REMEMBERED_MAX: usize = 4_096;
/// Minimum interval between two presence records with which a home announces changes of its subjects, in milliseconds.
/// Brokers follow the home for twice as long after each record, so they receive earlier changes anyway.
pub const PRESENCE_REPEAT_MS: u64 = super::PUBLISHER_IDLE_MS / 2;
