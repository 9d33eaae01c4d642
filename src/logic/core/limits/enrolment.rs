//! Limits for enrolment, in which a broker or client gets its certificate with a token, and for the renewal of
//! certificates.

/// Longest validity of a token, in seconds. A token is a password that people paste into chats and scripts.
pub const TOKEN_SECONDS_MAX: i64 = 30 * 86_400;
/// Longest time for which the controller holds a long poll of a broker that has the newest bundle, in seconds. Proxies
/// close idle connections after a minute.
pub const FETCH_WAIT_SECONDS: u64 = 50;
/// Time by which a certificate's start of validity may be ahead of a client's clock without causing a renewal, in
/// seconds. Brokers check the certificate against their own clocks, and a device's clock may be off by an hour of
/// daylight saving time.
pub const CERTIFICATE_AHEAD_SECONDS_MAX: i64 = 2 * 3_600;
/// Longest stem of a name that a command generates, in bytes. A numeric suffix still fits within the 63 bytes of a
/// name.
pub const NAME_STEM_BYTES_MAX: usize = 56;
/// Maximum number of keys of one agent that the controller gives to senders of sealed messages. Each use of a token
/// adds one.
pub const AGENT_KEYS_MAX: usize = 8;
/// Longest lifetime of a client certificate that a plan can allow, in days. A region CA is valid for one more day.
pub const LONG_LIFE_DAYS_MAX: u32 = 1_825;
/// Longest time before its expiry at which a client certificate counts as expiring soon, in seconds.
pub const EXPIRES_SOON_SECONDS_MAX: i64 = 60 * 86_400;
