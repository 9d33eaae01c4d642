//! Protocol machines of the Glocal mesh, without I/O: client sessions, bridges, and the owner of control state.
//!
//! This crate joins the decisions of `glocal-core` to the codecs of `glocal-wire`. Bytes of a session or a bridge
//! stream go in. Encoded frames appear in the lanes of other sessions and edges. The node and the simulator move the
//! bytes, and both run this same code. The tenant is never read from a message: a session has the tenant of its
//! principal, a lane the tenant of its opening, and both are checked.

pub mod bridge;
pub mod deliver;
pub mod driver;
mod message;
pub mod session;
pub mod shared;

#[cfg(test)]
mod testing;

#[cfg(test)]
#[path = "../core/fake_link_crypto.rs"]
mod fake_link_crypto;

#[cfg(test)]
#[path = "../core/fixtures.rs"]
mod fixtures;
