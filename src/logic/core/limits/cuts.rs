//! Limits on what a broker remembers and reports about unreachable brokers during a network partition (a *cut*).

/// Time for which a broker remembers the subscribers of an unreachable one, in milliseconds: a day. Until then, their
/// messages count as lost.
pub const CUT_REMEMBERED_MS: u64 = 24 * 60 * 60 * 1_000;
/// Maximum number of subjects of one tenant's streams that other brokers remember. Above it, they take every subject
/// for stored.
pub const STREAM_SUBJECTS_REMEMBERED_MAX: usize = 4_096;
/// Time after its last presence record from which a home announces a change of its subjects with a new record, in
/// milliseconds. Brokers follow the home for twice as long after each record, so they get earlier changes anyway.
pub const PRESENCE_REPEAT_MS: u64 = super::PUBLISHER_IDLE_MS / 2;
