//! Fast path for messages from another broker: a cache of routes with frame templates.
//!
//! A frame with the same extensions and subject as an earlier one has the same targets, so it is forwarded without
//! being decoded. A route records the [`Versions`] of the policy, the routing table and the edge, and is used only
//! while they are unchanged. So the fast path cannot outlive the checks that the general path has made.

use std::sync::Arc;

use glocal_core::count::Drop as DropReason;
use glocal_core::delivery::loss_report::{self, Counts};
use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::mqtt::message::mark_of;
use glocal_core::name::{Destination, OwnedName};
use glocal_core::quota::work::Work;
use glocal_core::table::Withholding;
use glocal_wire::data::{DataFrame, PlainRelay};
use glocal_wire::frame::FrameLimits;
use smallvec::SmallVec;

use super::relay::{Addressed, Decision};
use super::versions::{Versions, decided_in};
use super::{Incoming, Lane, LaneTurn};
use crate::deliver::batch::Prepared;
use crate::deliver::reliable;
use crate::message::cache::{Cache, Value};
use crate::message::sender::{Delivered, Sender};
use crate::message::{Body, Message, Plain};

/// Cached route of all plain frames with the same extensions and name.
#[derive(Debug)]
pub(super) struct CachedRoute {
    name: OwnedName,
    hops: u8,
    sender: Arc<Sender>,
    /// The sender's handle in this lane.
    handle: u32,
    incarnation: u64,
    /// For messages with local subscribers: the sequence numbers delivered for this sender, and the counts of messages
    /// received from its broker.
    here: Option<(Arc<Delivered>, Counts)>,
    prepared: Prepared,
    /// Copies that local subscribers may not read.
    withheld: Box<[Withholding]>,
    decided_in: Versions,
}

impl Value for CachedRoute {}

/// Cached routes of a lane. The key is the part that all frames of a route have in common.
pub(super) type RouteCache = Cache<CachedRoute>;

impl Lane {
    /// Forwards the frame at the front of `bytes` if its route is cached, and returns its length in bytes. Returns
    /// `None` if the frame must be decoded; nothing has been sent then.
    pub(super) fn take_prepared(&mut self, bytes: &[u8], turn: &mut LaneTurn<'_>) -> Option<usize> {
        let LaneTurn { incoming, tenant, now, .. } = *turn;
        let shared = &incoming.shared;
        let batch = &mut turn.arrivals.batch;
        let relay = PlainRelay::split(bytes, &FrameLimits::open(shared.max_payload_bytes))?;
        let place = self.route_cache.place((relay.fixed, relay.middle))?;
        let route = self.route_cache.get(place)?;

        let is_current =
            route.decided_in == decided_in(incoming, tenant) && route.prepared.is_current(route.incarnation);
        let known = self.senders.get_mut(&route.handle)?;
        if relay.seq <= known.last_seq {
            // The general path handles repeated and late sequence numbers.
            return None;
        }
        // Some MQTT sessions ignore a marked message.
        let is_marked = !relay.headers.is_empty() && route.here.is_some() && mark_of(relay.headers).is_some();
        if !is_current || !Prepared::takes(relay.payload) || is_marked {
            return None;
        }

        known.last_seq = relay.seq;
        let counters = tenant.counters().class(self.class);
        counters.relayed_in.add(1);
        if let Some((delivered, received)) = &route.here {
            if !delivered.note(self.class, relay.seq) {
                // A later message of the sender has arrived over another edge.
                counters.dropped(DropReason::Late, 1);
                return Some(relay.frame_bytes);
            }
            loss_report::arrived(received, self.class);
        }

        let PlainRelay { seq, headers, payload, .. } = relay;
        let plain = Plain { tenant, class: self.class, seq, body: Body { headers, payload, nats_tail: b"" } };
        let whole = || {
            let destination = Destination::of(tenant.id(), self.class, route.name.name());
            let pattern = Message::pattern(tenant, destination, &route.sender, route.incarnation);
            Message { headers, payload, seq, hops: route.hops, ..pattern }
        };
        batch.send(&route.prepared, &plain, whole);
        if !route.withheld.is_empty() {
            tenant.note_withheld(route.name.name(), &route.withheld, now);
        }
        reliable::flush_if_large(batch, shared, now);
        Some(relay.frame_bytes)
    }

    /// Caches the route of a frame if all later frames with the same extensions and name take the same one.
    pub(super) fn cache_route(
        &mut self,
        incoming: &Incoming,
        bytes: &[u8],
        frame: &DataFrame<'_>,
        message: &Message<'_>,
        decision: Decision<'_>,
    ) {
        let Decision { source, targets, decided_in } = decision;
        let is_common = !message.redelivered && !message.groups_only && message.reply_token.is_none();
        if !is_common || self.class.is_reliable() || !Prepared::takes(message.payload) {
            return;
        }
        // A dropped target must be counted for each message, which only the general path does.
        let named = frame.ext.fields().targets.map_or(0, |named| named.iter().count());
        if targets.len() != named {
            return;
        }
        // Each frame of a sealed tenant must be checked.
        if message.tenant.seal().is_on() || message.seal.is_some() {
            return;
        }
        // Each frame from or for a confined region must be checked, too.
        let table = message.tenant.table();
        let mut ends = targets.iter().map(|target| target.broker).chain([source.sender.origin()]);
        if ends.any(|broker| table.routes().confined_region(broker).is_some()) {
            return;
        }

        let limits = FrameLimits::open(incoming.shared.max_payload_bytes);
        let Some(relay) = PlainRelay::split(bytes, &limits) else { return };
        let Some(handle) = frame.ext.fields().sender else { return };
        let Some(prepared) = self.prepare(incoming, message, targets) else { return };

        let here = targets.iter().any(|target| target.broker == incoming.shared.own);
        // The subscribers here are the entry that `prepare` has just looked up.
        let found = if here { self.cache.entries.last() } else { None };
        let withheld: Box<[_]> = match found.and_then(|found| found.withheld.as_ref()) {
            Some(withheld) => withheld.plain().into(),
            None => Box::default(),
        };
        let bytes = prepared.bytes() + size_of_val(&*withheld);
        let route = CachedRoute {
            name: OwnedName::from(message.destination.raw()),
            hops: message.hops,
            sender: Arc::clone(&source.sender),
            handle,
            incarnation: message.incarnation,
            here: here.then(|| (Arc::clone(&source.delivered), Arc::clone(&source.received))),
            prepared,
            withheld,
            decided_in,
        };
        self.route_cache.put((relay.fixed, relay.middle), route, bytes);
    }

    /// Prepares the copies for local sessions and for other brokers. Returns `None` if that is not possible, as with
    /// queue groups.
    fn prepare(&mut self, incoming: &Incoming, message: &Message<'_>, targets: &[Addressed]) -> Option<Prepared> {
        let shared = &incoming.shared;
        if targets.iter().any(|target| !target.groups.is_empty()) {
            return None;
        }
        let is_here = |broker: &BrokerIndex| *broker == shared.own;
        let here = if targets.iter().any(|target| is_here(&target.broker)) {
            Some(self.find(message.tenant, message.destination.raw(), &mut Work::default())?)
        } else {
            None
        };
        let mut prepared = Prepared::new(here.iter().flat_map(|found| &found.sessions), message)?;
        let onward: SmallVec<[BrokerIndex; 4]> =
            targets.iter().map(|target| target.broker).filter(|broker| !is_here(broker)).collect();
        if !onward.is_empty() {
            let routes = Arc::clone(message.tenant.table().routes());
            let by_edge = routes.by_edge(&onward);
            // A target without a route must be counted for each message, which only the general path does.
            if by_edge.iter().map(|edge| edge.brokers.len()).sum::<usize>() != onward.len() {
                return None;
            }
            for edge in by_edge {
                prepared.add_edge(shared, &edge.edge, &edge.brokers, &[], message)?;
            }
        }
        Some(prepared)
    }
}
