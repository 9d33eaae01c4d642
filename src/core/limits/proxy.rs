//! Limits of `glocal proxy` for MQTT devices.

/// Maximum number of devices that have not shown their password yet. Each may hold a `CONNECT` of 128 KiB.
pub const PROXY_DEVICE_GREETINGS_MAX: usize = 512;
/// Maximum number of connections with a right password, if the process has two file descriptors for each.
pub const PROXY_DEVICES_MAX: usize = 50_000;
/// Maximum number of unfinished handshakes with the broker. It hides the round trips of a long link, and stays far below the broker's limit.
pub const PROXY_DIALS_MAX: usize = 64;
/// The same for one login, so that it cannot keep the others waiting.
pub const PROXY_LOGIN_DIALS_MAX: usize = 4;
/// Longest wait for the broker's `CONNACK`, in milliseconds. A takeover or a busy store can delay it.
pub const PROXY_CONNACK_MS_MAX: u64 = 30_000;
/// Longest time for which one side takes no byte, in milliseconds. The broker's limits are far shorter, so this ends only connections
/// whose close the proxy cannot see behind their unread bytes.
pub const PROXY_STALL_MS_MAX: u64 = 300_000;
/// Maximum number of log lines in a second about one kind of refusal.
pub const PROXY_REFUSAL_LINES_MAX: u64 = 10;
/// Largest file of logins, in bytes: 100,000 lines.
pub const PROXY_LOGINS_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Maximum number of iterations of a password's hash. Each stranger can make the proxy compute them, which takes 0.1 s.
pub const PROXY_HASH_ITERATIONS_MAX: u32 = 250_000;
/// Maximum number of open requests for its metrics.
pub const PROXY_METRICS_REQUESTS_MAX: usize = 16;
/// Maximum number of proxies whose records a broker reads.
pub const PROXY_RECORDS_MAX: usize = 32;
/// Largest record of a proxy, in bytes.
pub const PROXY_RECORD_BYTES_MAX: u64 = 64 * 1024;
/// Maximum number of a proxy's problems in a broker's status, and of characters in each.
pub const PROXY_PROBLEMS_MAX: (usize, usize) = (8, 400);
