//! Protocol machines of the Glocal mesh, without I/O: client sessions, bridges, and the owner of control state.
//!
//! This crate joins the decisions of `glocal-core` to the codecs of `glocal-wire`. Bytes of a session or a bridge
//! stream go in. Encoded frames appear in the lanes of other sessions and edges. The node and the simulator move the
//! bytes, and both run this same code. The tenant is never read from a message: a session has the tenant of its
//! principal, a lane the tenant of its opening, and both are checked.

pub mod advisory;
pub mod allowance;
pub mod batch;
mod cache;
pub mod client;
pub mod dedicated;
mod delivery;
pub mod driver;
mod encoder;
pub mod flows;
mod forward;
pub mod gossip;
pub mod handshake;
pub mod home;
mod interest;
pub mod lane_reader;
pub mod lane_writer;
pub mod link;
pub mod link_state;
pub mod liveness;
pub mod loss_report;
pub mod machine;
mod matches;
mod message;
pub mod nats;
pub mod redial;
pub mod reliable;
pub mod routed;
mod sender;
pub mod session;
pub mod shared;
pub mod written;

#[cfg(test)]
mod testing;

#[cfg(test)]
#[path = "../core/fake_link_crypto.rs"]
mod fake_link_crypto;

#[cfg(test)]
#[path = "../core/fixtures.rs"]
mod fixtures;
