//! Generates the certificates, configurations and signed rules (*bundles*) of a *fabric*, a network of Glocal brokers,
//! from the *plan* that describes it.
//!
//! [`apply()`] turns one human-readable [`Plan`] into a PKI, a signed bundle, and a directory for each broker and
//! client. If the plan has any error, the apply changes nothing. An apply overwrites only bundles, its own state files,
//! unedited configurations and the certificates that it renews. Private keys are readable only by their owner from the
//! moment they are created. This crate does not use the network, and its messages contain no secrets.

pub mod amend;
pub mod apply;
pub mod authorities;
pub mod bundle;
pub mod confinement;
pub mod crl;
pub mod diff;
mod error;
pub mod explain;
pub mod files;
mod homes;
pub mod inspect;
pub mod issue;
pub mod key_files;
pub mod node_config;
pub mod own_ca;
pub mod pki;
pub mod plan;
pub mod rekey;
pub mod removed;
pub mod risks;
pub mod safeguard;
pub mod sign;
mod stores;
pub mod testing;
pub mod words;

pub use apply::{Above, Action, Applied, Event, NewRevocation, Options, Renew, Running, apply, apply_at, preview};
pub use error::ApplyError;
pub use files::FileError;
pub use plan::Plan;

#[cfg(test)]
#[path = "../../logic/core/fixtures.rs"]
#[expect(dead_code, reason = "these tests need names only")]
mod fixtures;
