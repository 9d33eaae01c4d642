//! Proxies for applications that cannot use a certificate. [`nats`] serves NATS applications under one client identity,
//! and [`mqtt`] serves devices that log in with passwords. Each connection gets its own session at a broker, and the
//! proxy relays its bytes unchanged. `glocal dev` also uses [`mqtt::anonymous`], a port without logins.
//!
//! The crate is internal to Glocal, and its API may change in any release.

mod error;
pub mod limits;
pub mod mqtt;
pub mod nats;
pub mod passwords;
mod server_config;

use std::time::Duration;

pub use error::ProxyError;

/// Callback that shows a line of a kind, `note` or `warning`, to the operator. The line can contain untrusted text.
pub type Notify = fn(&str, &str);

/// Pause after a failed accept, which is usually caused by a lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
