//! Keeps the retained messages of one MQTT client in the order of its connections.
//!
//! Example: during a partition, a device retains `online` at a site, loses its connection, and retains `online` at the
//! home. After the partition, the home receives the first `online` and the will. Both are *stale*, because a later
//! connection of the same client has retained the current value. They do not change the table.
//!
//! The home dates each connection by its own clock, from the age that comes with a message. That age excludes the
//! latency of the link, so the home compares a message only with a value that came by a different [`ArrivalPath`].
//! Messages on the same path arrive in order.
//!
//! Two connections of a client can both survive a partition. A message that was published just now is therefore not
//! stale, unless it is a will.
//!
//! Subscribers get a stale message, because it was acknowledged to its publisher, and then get the current value again.
//! A stale will is dropped.

use glocal_core::mqtt::message::{Message, Writer};

use super::entry::Audience;
use super::fan_out::FanOut;
use super::table::{Value, Write, writer_of};
use super::{Number, Sessions};
use crate::clock::NANOS_PER_MILLI;
use crate::keeper::Keeper;
use crate::rows::Stored;

/// Age up to which a retained message proves that its connection is still open, in milliseconds. An older message was
/// delayed by a partition.
const MQTT_FRESH_MS_MAX: u64 = 1_000;

/// Number of low bits that the table keeps of a connection's number. The high bits encode its [`ArrivalPath`].
const CONNECTION_BITS: u32 = 16;

/// Number of bits of a path's tag that encode its kind. The bits above hold the number of the peer.
const KIND_BITS: u32 = 2;
const PEER_KIND: u32 = 1;

/// Path by which a message has reached this store.
#[derive(Clone, Copy, Debug)]
pub(super) enum ArrivalPath {
    /// A client of this broker.
    Here,
    /// The queue of the peer session with this number.
    Peer(Number),
}

/// Returns a message whose connection number includes the arrival path, as the table stores it.
pub(super) fn with_arrival_path(message: Message<'_>, path: ArrivalPath) -> Message<'_> {
    let tag = match path {
        ArrivalPath::Here => 0,
        ArrivalPath::Peer(number) => (number << KIND_BITS) | PEER_KIND,
    };
    // A value without a connection has nothing to compare.
    let Some(writer) = message.writer.filter(|writer| *writer != Writer::default()) else { return message };
    let connection = (tag << CONNECTION_BITS) | (writer.connection & ((1 << CONNECTION_BITS) - 1));
    Message { writer: Some(Writer { connection, ..writer }), ..message }
}

/// Returns true if a write with the stored form `new` must not replace `value`.
pub(super) fn is_stale(keeper: &Keeper, write: Write<'_>, new: &Stored, value: &Stored) -> bool {
    let Some([agent, client, connection, began_ms]) = writer_of(value) else { return false };
    let Some([new_agent, new_client, new_connection, new_began_ms]) = writer_of(new) else { return false };
    let is_same_client = (agent, client) == (new_agent, new_client);
    let differing_bits = connection ^ new_connection;
    let is_other_path = differing_bits >> CONNECTION_BITS != 0;
    let is_other_connection = differing_bits.trailing_zeros() < CONNECTION_BITS;
    if !is_same_client || !is_other_path || !is_other_connection {
        return false;
    }

    // A start time in the future comes from a wrong clock: that of this store before a jump, or that of a site that has
    // returned the value.
    let is_earlier_connection = new_began_ms < began_ms && began_ms <= keeper.clock.ns / NANOS_PER_MILLI;
    let age_ms = keeper.clock.ns.saturating_sub(write.ns) / NANOS_PER_MILLI;
    let is_fresh =
        !write.message.is_will && age_ms <= MQTT_FRESH_MS_MAX && write.ns >= keeper.clock.age_start_ns(value.ns);
    is_earlier_connection && !is_fresh
}

impl Sessions {
    /// Fans out a stale message, followed by the current value of its topic. Other sites apply both to their tables.
    pub(super) fn fan_out_stale(&mut self, keeper: &mut Keeper, stale: FanOut, value: Option<Value>) {
        let source = stale.source;
        self.begin_fan_out(keeper, stale);
        if let Some(Value { message, ns, .. }) = value {
            self.begin_fan_out(keeper, FanOut::new(message, ns, Audience::Value, Audience::Value, source));
        }
    }
}
