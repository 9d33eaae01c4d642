//! Limits that several modules of this crate share, each with its unit and its reason. Limits that several crates share
//! are in [`glocal_core::limits`].

/// Maximum number of devices that have not authenticated yet. Each may buffer a `CONNECT` of 128 KiB.
pub const PROXY_DEVICE_GREETINGS_MAX: usize = 512;
/// Maximum number of unfinished handshakes with the broker. It hides the round trips of a long link, and stays far
/// below the broker's limit.
pub const PROXY_DIALS_MAX: usize = 64;
/// Maximum number of unfinished handshakes with the broker for one login, so that it cannot keep the others waiting.
pub const PROXY_LOGIN_DIALS_MAX: usize = 4;
