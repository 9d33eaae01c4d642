//! Code that several commands use. Each folder uses only the folders above it in this table:
//!
//! | folder | contents |
//! | --- | --- |
//! | `terminal` | input, output, errors and signals of the process |
//! | `machine` | the broker on this machine, and its socket |
//! | `connection` | a client's contexts, certificates and connection |
//! | `messages` | flags and output of messages |
//! | `streams` | requests to a tenant's stores |
//! | `ranking` | the list of the busiest sessions |
//! | `control` | changes of a running fabric |

pub(crate) mod connection;
pub(crate) mod control;
pub(crate) mod machine;
pub(crate) mod messages;
pub(crate) mod ranking;
pub(crate) mod streams;
pub(crate) mod terminal;
