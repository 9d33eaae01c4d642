//! Keeps the retained messages of one MQTT client in the order of its connections.
//!
//! A device retains `online` at a site in a cut, drops, and retains `online` at the home. After the cut, the home gets
//! the first `online` and the will. Both are *stale*: a connection of the same client that began later has retained the
//! present value. They change nothing.
//!
//! The home dates each connection by its own clock, from the age that comes with a message. That lacks the latency of
//! the link, so the home judges only messages that have come another [`ArrivalPath`] than the value. On one way, they arrive in
//! their order.
//!
//! Two connections of a client can outlive a cut. So a message is not stale if it was published just now, unless it is
//! a will.
//!
//! Subscribers get a stale message, because its publisher has an acknowledgement, and then the value again. A stale
//! will is dropped.

use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::mqtt::message::{Message, Writer};

use super::debts::{Debt, Duty, Slot};
use super::entry::Audience;
use super::fan_out::FanOut;
use super::table::{Value, Write, writer_of};
use super::{Number, Sessions};
use crate::keeper::Keeper;
use crate::limits::MQTT_STALE_REPEAT_MS;
use crate::rows::Stored;

/// Age up to which a retained message shows that its connection still lives, in milliseconds. An older one has waited
/// in a cut.
const MQTT_PROMPT_MS_MAX: u64 = 1_000;

/// Number of the low bits that the table keeps of a connection's number. The high ones name its [`ArrivalPath`].
const CONNECTION_BITS: u32 = 16;

/// Way on which a message has reached this store.
#[derive(Clone, Copy, Debug)]
pub(super) enum ArrivalPath {
    Here,
    /// The queue of the peer session with this number.
    Peer(Number),
    /// A request of this broker.
    Broker(BrokerIndex),
}

/// Returns a message with its way in the number of its connection, as the table stores it.
pub(super) fn tagged(message: Message<'_>, way: ArrivalPath) -> Message<'_> {
    let tag = match way {
        ArrivalPath::Here => 0,
        ArrivalPath::Peer(number) => number << 2 | 1,
        ArrivalPath::Broker(broker) => broker.0 << 2 | 2,
    };
    let Some(writer) = message.writer.filter(|writer| *writer != Writer::default()) else { return message };
    let connection = tag << CONNECTION_BITS | writer.connection & ((1 << CONNECTION_BITS) - 1);
    Message { writer: Some(Writer { connection, ..writer }), ..message }
}

/// Returns true if a write with the stored form `new` must not replace `value`.
pub(super) fn is_stale(keeper: &Keeper, write: Write<'_>, new: &Stored, value: &Stored) -> bool {
    let Some(([agent, client, connection, began_ms], [new_agent, new_client, new_connection, new_began_ms])) =
        writer_of(value).zip(writer_of(new))
    else {
        return false;
    };
    let differing = connection ^ new_connection;
    let is_of_other_way = differing >> CONNECTION_BITS != 0;
    let is_of_other_connection = differing.trailing_zeros() < CONNECTION_BITS;
    // A beginning in the future is from a wrong clock: this store's before a jump, or a site's that has returned the
    // value.
    let is_later = new_began_ms < began_ms && began_ms <= keeper.clock.ns / 1_000_000;
    let age_ms = keeper.clock.ns.saturating_sub(write.ns) / 1_000_000;
    let is_news = !write.message.is_will && age_ms <= MQTT_PROMPT_MS_MAX && write.ns >= keeper.clock.past(value.ns);
    (agent, client) == (new_agent, new_client) && is_of_other_way && is_of_other_connection && is_later && !is_news
}

impl Sessions {
    /// Passes a stale message on, and after it the present value of its topic. Other sites take both into their tables.
    pub(super) fn pass_stale_on(&mut self, keeper: &mut Keeper, stale: FanOut, value: Option<Value>) {
        let source = stale.source;
        self.begin_fan_out(keeper, stale);
        if let Some(Value { message, ns, .. }) = value {
            self.begin_fan_out(keeper, FanOut::new(message, ns, Audience::Value, Audience::Value, source));
        }
    }

    /// Plans to repeat the value after the stale message of a broker without a store, whose live copy is still on its
    /// way to subscribers.
    pub(super) fn plan_correction(&mut self, keeper: &mut Keeper, name: &str, agent: &str) {
        let topic = Message { name, ..Message::default() };
        // The tables of the sites have not changed, so only news reaches their subscribers.
        let fan_out = FanOut::new(topic.encode().into(), keeper.clock.ns, Audience::Value, Audience::All, 0);
        let debt = Debt::new(Duty::Correct, Slot::of_correction(keeper, &topic), agent, &fan_out);
        self.owe(keeper, debt, keeper.now.plus_millis(MQTT_STALE_REPEAT_MS));
    }
}
