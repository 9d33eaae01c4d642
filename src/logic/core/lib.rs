//! The decision logic of the Glocal message broker, without I/O: subjects, identities, access policy, routing, queues
//! and limits.
//!
//! This crate decides how subjects are parsed, which principal (authenticated identity) a certificate proves, and which
//! operations that principal may perform. It also decides which subscribers and brokers receive a message, and in which
//! order queued bytes are sent. Nothing is routed without a [`policy::Permit`]. All code is deterministic, and takes
//! the time as an argument. The crate uses no sockets, files, clocks, threads or random numbers.
//!
//! The crate is internal to Glocal, and its API may change in any release. Applications use `glocal-client`.
//!
//! Each module uses only the modules in its own row and in the rows above it:
//!
//! | modules | contents |
//! | --- | --- |
//! | [`limits`], [`time`], [`backoff`], [`guard`], [`hash`], [`text`], [`mod@format`], [`listener`] | constants, and values without dependencies |
//! | [`name`], [`headers`], [`home`], [`site`], [`mqtt`], [`inquiry`], [`call`], [`jetstream`], [`keys`], [`deny`], [`count`] | vocabulary: names, keys, reasons and counters |
//! | [`origin`] | the place and time at which a replicated message was first stored |
//! | [`outcome`] | the meaning of each refusal and drop for the operator |
//! | [`quota`] | shares of rate, memory and processor time |
//! | [`access`], [`sender`] | principals, the signed bundle, and access rules for subjects |
//! | [`seal`] | keys and replay windows of a sealed tenant |
//! | [`queue`] | lanes of sessions and edges, and their schedulers |
//! | [`mesh`] | edges, topology, routes, and the interest of other brokers |
//! | [`home_broker`] | the broker that gets the messages for a tenant's home |
//! | [`delivery`] | acknowledgements between brokers, reply routes, and loss reports |
//! | [`table`] | routing table of one tenant |
//! | [`tenant`] | all state of one tenant |
//! | [`policy`] | the only source of permits |
//! | [`control`] | owner of subscriptions, interest and topology; it publishes the tables |

pub mod access;
pub mod backoff;
pub mod call;
pub mod control;
pub mod count;
pub mod delivery;
pub mod deny;
pub mod format;
pub mod guard;
pub mod hash;
pub mod headers;
pub mod home;
pub mod home_broker;
pub mod inquiry;
pub mod jetstream;
pub mod keys;
pub mod limits;
pub mod listener;
pub mod mesh;
pub mod mqtt;
pub mod name;
pub mod origin;
pub mod outcome;
pub mod policy;
pub mod queue;
pub mod quota;
pub mod seal;
pub mod sender;
pub mod site;
pub mod table;
pub mod tenant;
pub mod text;
pub mod time;
pub mod usage;

#[cfg(test)]
mod fake_link_crypto;
#[cfg(test)]
mod fixtures;

// Other crates include these files, too, which therefore use this crate by its name.
#[cfg(test)]
extern crate self as glocal_core;
