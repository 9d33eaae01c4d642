//! Joins a Glocal fabric with a token, and renews certificates, over EST (RFC 7030).
//!
//! A private key never leaves its machine. A Rust client keeps its certificate up to date like this:
//!
//! ```no_run
//! # async fn agent(options: glocal_client::ConnectOptions) -> Result<(), Box<dyn std::error::Error>> {
//! // The first call matters if the device was off while its certificate expired, or while a rekey was completed.
//! if let Err(error) = glocal_enroll::renew_if_needed(&options).await {
//!     eprintln!("the certificate was not renewed: {error}");
//! }
//! tokio::spawn(glocal_enroll::keep_renewed(options.clone()));
//! let client = glocal_client::Client::connect(options.clone()).await?;
//! // Without this task, a client that a rekey has locked out can take up to an hour to reconnect.
//! tokio::spawn(glocal_enroll::renew_when_refused(options, client.events()));
//! # Ok(()) }
//! ```
//!
//! The client rereads its files for every connection, so its next connection uses the renewed certificate. The
//! certificate file must be writable. If it is read-only, the application should copy it to a writable place when it
//! first starts.
//!
//! An [`AddressBook`] looks up the recipients of sealed messages by name.

mod address_book;
#[doc(hidden)]
pub mod api;
mod authorities;
mod chain;
mod connection;
mod controller;
#[doc(hidden)]
pub mod device;
mod error;
#[doc(hidden)]
pub mod est;
mod file;
pub mod folder;
mod join;
pub mod limits;
mod pin;
mod renew;
#[doc(hidden)]
pub mod retry;
mod token;
mod waiting;

pub use address_book::AddressBook;
#[doc(hidden)]
pub use authorities::{Authorities, root_name, roots_parameter};
pub use chain::Chain;
#[doc(hidden)]
pub use connection::Head;
pub use connection::KeptConnection;
pub use controller::{Controller, with_proxy};
pub use error::EnrollError;
pub use file::{check_writable, replace_file};
pub use join::{Applicant, Enrolled, new_key};
pub use renew::{
    Renewal, keep_renewed, renew, renew_at, renew_if_due, renew_if_needed, renew_when_refused, request_renewal,
};
#[doc(hidden)]
pub use renew::{renew_or_check, request_certificate};
pub use token::{Secret, Token, TokenError};
#[doc(hidden)]
pub use waiting::Waiting;

/// Returns the system time.
fn now() -> glocal_core::time::UnixTime {
    unix_time(std::time::SystemTime::now())
}

fn unix_time(time: std::time::SystemTime) -> glocal_core::time::UnixTime {
    let since = time.duration_since(std::time::SystemTime::UNIX_EPOCH).unwrap_or_default();
    glocal_core::time::UnixTime(i64::try_from(since.as_secs()).unwrap_or(i64::MAX))
}
