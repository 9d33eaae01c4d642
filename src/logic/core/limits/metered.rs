//! Intervals and time-outs that reduce the traffic on *metered edges*: connections between brokers that are paid by the
//! byte.

/// Idle time after which the dialler sends a keep-alive, in milliseconds. Many NATs forget a port after 30 s, and a
/// lost packet must be retransmitted before that.
pub const METERED_KEEP_ALIVE_MS: u64 = 25_000;
/// Idle time after which the accepter sends a keep-alive, in milliseconds. It is longer than the dialler's, so that
/// only one end sends keep-alives.
pub const METERED_ACCEPTER_KEEP_ALIVE_MS: u64 = METERED_KEEP_ALIVE_MS + 2_000;
/// Idle timeout of QUIC, in milliseconds. The broker's own check closes a dead bridge earlier, even with the longest
/// grace period.
pub const METERED_IDLE_MS_MAX: u64 = 90_000;
/// Minimum interval between two probes of a data stream, in milliseconds.
pub const METERED_PROBE_MS: u64 = 60_000;
/// Interval of the exchanges that only detect lost state, in milliseconds: digests, and renewals of interest and of
/// idle replications.
pub const METERED_REFRESH_MS: u64 = 600_000;
/// Time without a renewal after which a broker drops the peer's interest or replication, in milliseconds.
pub const METERED_LEASE_MS: u64 = 3 * METERED_REFRESH_MS;
/// Time between two batches of a source or of a site's MQTT messages that are not full, in milliseconds. A batch and
/// its confirmation cost several packets besides their messages.
pub const METERED_LINGER_MS: u64 = 4_000;
/// Time by which a batch of a site's MQTT messages may be early or late, in milliseconds. If a new message arrives in
/// this time, the batch is sent at once, and shares the packet of that message's live copy.
pub const METERED_LINGER_SLACK_MS: u64 = 500;
/// Time for which the first frame after a pause waits for others to share its packet, in milliseconds. Most commits
/// take less. After 25 ms, QUIC would acknowledge the peer's packet in a separate packet.
pub const METERED_PACKET_LINGER_MS: u64 = 20;
/// Minimum time without frames after which [`METERED_PACKET_LINGER_MS`] applies, in milliseconds.
pub const METERED_PAUSE_MS: u64 = 500;
/// Maximum size of a frame's head in a delta slice, in bytes. Both ends keep the last one of each lane. An offset in it
/// fits one byte.
pub const DELTA_HEAD_BYTES_MAX: usize = 250;
/// Longest backoff of a replication that its origin refuses, in milliseconds.
pub const METERED_REFUSAL_MS_MAX: u64 = 60_000;
/// Longest time between two calls of a broker to its controller, in seconds. Each call costs a handshake of about 10
/// kB.
pub const METERED_CALL_SECONDS: u64 = 1_200;
/// Minimum interval between two attempts to use UDP while a tunnel is up, in milliseconds. Each attempt sends several
/// full packets.
pub const METERED_UDP_TRIAL_MS: u64 = 3_600_000;
/// Longest backoff after a failed dial, or a failed call to the controller, in milliseconds. Each attempt can cost 10
/// kB, but a broker must reconnect within a minute after a long outage.
pub const METERED_RETRY_MS_MAX: u64 = 50_000;
/// Ratio of the time for which dials have failed to the pause before the next one.
pub const METERED_RETRY_DIVISOR: u64 = 8;
/// Pause of a replication into a full stream, for each byte that its next request fetches again, in milliseconds. This
/// limits the wasted traffic to 2 MB a day.
pub const METERED_FULL_MS_PER_BYTE: u64 = 40;
/// Longest pause of a replication into a full stream, in milliseconds. The reported lag is outdated during the pause.
pub const METERED_FULL_MS_MAX: u64 = 3_600_000;
