//! Intervals and time-outs that reduce the traffic on *metered edges*: connections between brokers that are paid by the
//! byte.

/// Idle time after which the dialler sends a keep-alive, in milliseconds. Many NATs forget a port after 30 s, and a
/// lost packet must be repeated before that.
pub const METERED_KEEP_ALIVE_MS: u64 = 25_000;
/// The same for the accepter. It is longer, so that only one end sends.
pub const METERED_ACCEPTER_KEEP_ALIVE_MS: u64 = METERED_KEEP_ALIVE_MS + 2_000;
/// Idle time-out of QUIC, in milliseconds. The broker's own check ends a dead bridge before, also with the greatest
/// grace.
pub const METERED_IDLE_MS_MAX: u64 = 90_000;
/// Least time between two probes of a data stream, in milliseconds.
pub const METERED_PROBE_MS: u64 = 60_000;
/// Interval of the exchanges that only find lost state, in milliseconds: digests, renewals of interest, and those of
/// idle copies.
pub const METERED_REST_MS: u64 = 600_000;
/// Time after which one end forgets the other's interest or copy without such an exchange, in milliseconds.
pub const METERED_LEASE_MS: u64 = 3 * METERED_REST_MS;
/// Time between two batches of a source or of a site's MQTT messages that are not full, in milliseconds. A batch and
/// its confirmation cost several packets besides their messages.
pub const METERED_LINGER_MS: u64 = 4_000;
/// Time by which a batch of a site's MQTT messages may be early or late, in milliseconds. If a new message comes in
/// this time, the batch leaves at once, and shares the packet of that message's live copy.
pub const METERED_LINGER_SLACK_MS: u64 = 500;
/// Time for which the first frame after a pause waits for others to share its packet, in milliseconds. Most commits
/// take less. After 25 ms, QUIC would acknowledge the peer's packet in one of its own.
pub const METERED_PACKET_LINGER_MS: u64 = 20;
/// Least time without frames that counts as such a pause, in milliseconds.
pub const METERED_PAUSE_MS: u64 = 500;
/// Maximum size of a frame's head in a delta slice, in bytes. Both ends keep the last one of each lane. An offset in it
/// fits one byte.
pub const DELTA_HEAD_BYTES_MAX: usize = 250;
/// Longest pause of a copy that its origin refuses, in milliseconds.
pub const METERED_REFUSAL_MS_MAX: u64 = 60_000;
/// Longest time between two calls of a broker to its controller, in seconds. Each call costs a handshake of about 10
/// kB.
pub const METERED_CALL_SECONDS: u64 = 1_200;
/// Least time between two trials of UDP beside a tunnel, in milliseconds. Each one sends several full packets.
pub const METERED_UDP_TRIAL_MS: u64 = 3_600_000;
/// Longest pause after a failed dial, or a failed call to the controller, in milliseconds. Each one can cost 10 kB, and
/// a broker must be back within a minute after a long cut.
pub const METERED_RETRY_MS_MAX: u64 = 50_000;
/// Ratio of the time for which dials have failed to the pause before the next one.
pub const METERED_RETRY_DIVISOR: u64 = 8;
/// Pause of a copy whose stream is full, for each byte that its next request fetches again, in milliseconds. That is 2
/// MB a day.
pub const METERED_FULL_MS_PER_BYTE: u64 = 40;
/// Longest such pause, in milliseconds. Until its end, the copy's lag is outdated.
pub const METERED_FULL_MS_MAX: u64 = 3_600_000;
