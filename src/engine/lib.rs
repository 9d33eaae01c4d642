//! State machines of a Glocal broker, without I/O: client sessions, connections to other brokers (*bridges*), message delivery, and the
//! control plane.
//!
//! This crate joins the decisions of `glocal-core` to the codecs of `glocal-wire`. Bytes of a session or a bridge
//! stream go in. Encoded frames appear in the lanes of other sessions and edges. The node and the simulator move the
//! bytes, and both run this same code. The tenant is never read from a message: a session has the tenant of its
//! principal, a lane the tenant of its opening, and both are checked.
//!
//! The crate is internal to Glocal, and its API may change in any release. Programs use `glocal-client`.
//!
//! Each folder uses only those above it in this table:
//!
//! | folder | contents |
//! | --- | --- |
//! | `message` | one message, its sender, its encodings and its seal; caches of subscribers |
//! | [`shared`] | state that all tasks of a node share: policy, links, stored messages, queues of the home |
//! | [`deliver`] | copies of a message for sessions, other brokers and the home; the path of a publish |
//! | [`driver`] | owner of the control state: commands in, tables and frames out |
//! | [`session`] | protocol machines of native, NATS and MQTT clients, and the session of the home |
//! | [`bridge`] | protocol machines of a connection to another broker |
//! | [`inquiry`] | reports about sessions, and traces of messages |

pub mod bridge;
pub mod deliver;
pub mod driver;
pub mod inquiry;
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
pub mod limits;

#[cfg(test)]
#[path = "../pki/test_leaves.rs"]
mod test_leaves;
