//! Limits of reliable delivery between brokers: congestion windows, retransmission time-outs, and memory for
//! unacknowledged messages.

use super::EDGE_LANE_BYTES_MAX;

/// First window of unacknowledged bytes to one broker for one tenant in `ctrl` or `bulk`: enough for a burst, too
/// little to flood a link.
pub const RELIABLE_WINDOW_BYTES_FIRST: usize = 256 * 1024;
/// Queueing delay on the path up to which the window of a reliable class grows, in milliseconds: enough to keep any
/// edge busy.
pub const RELIABLE_QUEUE_MS: u64 = 50;
/// Smallest window after losses, in bytes: a few slices, so that it can grow again.
pub const RELIABLE_WINDOW_BYTES_MIN: usize = 64 * 1024;
/// Largest window, in bytes: the size of one lane of an edge.
pub const RELIABLE_WINDOW_BYTES_MAX: usize = EDGE_LANE_BYTES_MAX;
/// Memory of one tenant's unacknowledged messages of one class at their origin over all targets, in bytes.
pub const RELIABLE_KEPT_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Memory at a target for messages of one origin, tenant and class that arrive out of order, in bytes: one window.
/// Messages that do not fit are retransmitted.
pub const RELIABLE_EARLY_BYTES_MAX: usize = RELIABLE_WINDOW_BYTES_MAX;
/// Maximum number of out-of-order messages of one origin, tenant and class. It limits the bookkeeping for small
/// messages.
pub const RELIABLE_EARLY_MESSAGES_MAX: usize = 65_536;
/// Memory of all flows of one node, for unacknowledged and out-of-order messages together, in bytes. When it is nearly
/// used up, each tenant is limited to an equal share.
pub const RELIABLE_NODE_BYTES_MAX: usize = 512 * 1024 * 1024;
/// Maximum number of origins per tenant and class whose sequence a target remembers. Idle ones are forgotten first.
pub const RELIABLE_FLOWS_MAX: usize = 4_096;
/// Idle time after which a target forgets an origin's sequence, in milliseconds: longer than
/// [`RELIABLE_SILENT_MS_MAX`].
pub const RELIABLE_IDLE_MS: u64 = 600_000;
/// Shortest probe timeout, which is the wait for an acknowledgement before a probe, in milliseconds.
pub const RELIABLE_TIMEOUT_MS_MIN: u64 = 200;
/// Longest probe timeout that jitter and repeated losses can cause, in milliseconds.
pub const RELIABLE_BACKOFF_MS_MAX: u64 = 2_000;
/// Longest probe timeout on an idle path, in milliseconds. Only a long path reaches it, because its bridges need
/// several round trips to repair a lost packet.
pub const RELIABLE_TIMEOUT_MS_MAX: u64 = 5_000;
/// Probe timeout before any round trip was measured, in milliseconds (RFC 6298 section 2.1).
pub const RELIABLE_TIMEOUT_MS_FIRST: u64 = 1_000;
/// Time without any acknowledgement after which the messages for a reachable target are abandoned, in milliseconds. A
/// target that has forgotten the sequence would deliver a later retransmission twice.
pub const RELIABLE_SILENT_MS_MAX: u64 = RELIABLE_IDLE_MS - 60_000;
/// Time for which a target may be unreachable, or lose every retransmission, before its messages are abandoned, in
/// milliseconds: longer than any failover and most restarts of a link. New messages are kept for it meanwhile, too.
pub const RELIABLE_GIVE_UP_MS: u64 = 30_000;
/// Longest time that a publisher waits for a full window, in milliseconds. Then its publish is refused.
pub const RELIABLE_WAIT_MS_MAX: u64 = 5_000;
/// Pause after a lane on the path was full, in milliseconds, unless the round trip is longer.
pub const RELIABLE_FULL_LANE_MS: u64 = 20;
/// Interval of the check for due retransmissions, in milliseconds: a fraction of the shortest time-out.
pub const RELIABLE_TICK_MS: u64 = 20;
