//! State machines of a *bridge*, the live connection between two brokers. They do no I/O.
//!
//! A message crosses a bridge in two steps. [`lane_writer`] multiplexes the queues of all tenants onto the data
//! streams. At the other end, [`lane_reader`] reassembles the frames, and passes each message to local sessions and to
//! next hops. Both ends check that the edge carries the message's tenant.
//!
//! The other modules manage the connection:
//!
//! - [`handshake`] checks the peer, and agrees on the tenants to carry. [`allowance`] renegotiates them later.
//! - [`dedicated`] tracks the connections of an edge that has one for each tenant.
//! - [`gossip`] spreads new versions of the bundle, which [`patch`] compresses.
//! - [`liveness`] is the failure detector, and [`redial`] computes the back-off before a reconnect.

pub mod allowance;
pub mod dedicated;
pub mod gossip;
pub mod handshake;
pub mod lane_reader;
pub mod lane_writer;
pub mod liveness;
pub mod patch;
pub mod redial;
