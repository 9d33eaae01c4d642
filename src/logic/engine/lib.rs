//! State machines of a Glocal broker, without I/O: client sessions, connections to other brokers (*bridges*), message
//! delivery, and the control plane.
//!
//! This crate connects the decisions of `glocal-core` to the codecs of `glocal-wire`. Its input is the bytes of a
//! session or a bridge stream. Its output is encoded frames in the lanes (send queues) of other sessions and edges. The
//! broker and the simulator both run this code, and only move the bytes.
//!
//! The tenant is never read from a message. A session has the tenant of its principal, a lane has the tenant for which
//! it was opened, and the engine checks both.
//!
//! The crate is internal to Glocal, and its API may change in any release. Applications use `glocal-client`.
//!
//! Each folder uses only those above it in this table:
//!
//! | folder | contents |
//! | --- | --- |
//! | `message` | one message, its sender, its encodings and its seal; caches of subscribers |
//! | [`shared`] | state that all tasks of a node share: policy, links, stored messages, queues of the home |
//! | [`deliver`] | fan-out of a message to sessions, other brokers and the home; the path of a publish |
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
