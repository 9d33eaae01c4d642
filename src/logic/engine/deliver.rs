//! Fan-out of a message: to sessions of this broker, to other brokers, and to the store of its streams.
//!
//! A copy is first encoded into a [`batch`]. [`reliable::flush`] then moves the whole batch into the receivers' queues
//! (*lanes*), so a burst of messages takes each receiver's lock only once.
//!
//! Begin reading at `publish`, the path of a message from a session of this broker.
//!
//! | task | modules |
//! | --- | --- |
//! | copies for sessions and for other brokers | `local`, `forward` |
//! | copies for streams and for persistent MQTT sessions | `home`, `queued` |
//! | acknowledgement and retransmission in `ctrl` and `bulk` | [`reliable`], [`drain`] |
//! | detection of losses, delays and outages | [`loss_report`], `transit`, `health`, `unreached` |
//! | memory that stalled sessions hold | `reclaim` |
//! | the broker's own frames and messages | [`routed`], `device` |
//! | messages that cross the border of a tenant or a region | `answer`, `confined` |

pub(crate) mod answer;
pub mod batch;
pub(crate) mod confined;
pub(crate) mod device;
pub mod drain;
pub(crate) mod forward;
pub(crate) mod health;
pub(crate) mod home;
pub(crate) mod local;
pub mod loss_report;
pub(crate) mod publish;
pub(crate) mod queued;
pub(crate) mod reclaim;
pub mod reliable;
pub mod routed;
pub(crate) mod transit;
pub(crate) mod unreached;
