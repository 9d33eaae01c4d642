//! Fast path for messages from another broker: a cache of routes with frame templates.
//!
//! A frame with the same extensions and subject as an earlier one has the same targets, so it is forwarded without
//! being decoded. A route records the [`Versions`] of the policy, the routing table and the edge, and is used only
//! while they are unchanged. So the fast path cannot outlive the checks that the general path has made.
//!
//! In a reliable class, the extensions also have each target's step. The cached route then replaces only the decoding
//! and the search: order, duplicates and acknowledgements are handled as on the general path.

use std::sync::Arc;

use glocal_core::call::is_reply_subject;
use glocal_core::count::Drop as DropReason;
use glocal_core::delivery::loss_report::{self, Counts};
use glocal_core::delivery::reliable::outgoing::Step;
use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::mqtt::message::mark_of;
use glocal_core::mqtt::stored::{Interest, StoreState};
use glocal_core::name::{Destination, OwnedName};
use glocal_core::quota::work::Work;
use glocal_core::table::Withholding;
use glocal_core::tenant::Tenant;
use glocal_core::time::Time;
use glocal_wire::data::{DataFrame, PlainRelay};
use glocal_wire::frame::FrameLimits;
use smallvec::SmallVec;

use super::relay::{Decision, FrameTarget};
use super::versions::{Versions, current_versions};
use super::{Incoming, Lane, LaneTurn};
use crate::deliver::batch::Prepared;
use crate::deliver::reliable::{self, Arrived};
use crate::message::cache::{Cache, Value};
use crate::message::sender::{Delivered, Sender};
use crate::message::{Body, Message, Plain, TargetGroups};

/// Longest distance to a message's predecessor for which a route is cached. Each distance needs its own entry, and an
/// origin that publishes to a few targets in turn uses only short ones.
const CACHED_BACK_MAX: u32 = 8;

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
    /// Position of this broker in the origin's sequence, if it is a target in a reliable class.
    step: Option<Step>,
    prepared: Prepared,
    /// Copies that local subscribers may not read.
    withheld: Box<[Withholding]>,
    decided_in: Versions,
}

impl Value for CachedRoute {}

impl CachedRoute {
    /// Returns the message in the form of the general path.
    #[inline]
    fn message<'m>(&'m self, plain: &Plain<'m>) -> Message<'m> {
        let Plain { tenant, class, seq, body: Body { headers, payload, .. } } = *plain;
        let destination = Destination::of(tenant.id(), class, self.name.name());
        let pattern = Message::template(tenant, destination, &self.sender, self.incarnation);
        Message { headers, payload, seq, hops: self.hops, ..pattern }
    }

    #[inline]
    fn note_withheld(&self, tenant: &Tenant, now: Time) {
        if !self.withheld.is_empty() {
            tenant.note_withheld(self.name.name(), &self.withheld, now);
        }
    }

    /// Passes on a message of a reliable class. Returns false, and does nothing, if it needs the general path.
    #[inline(never)]
    fn take_reliable(&self, plain: &Plain<'_>, turn: &mut LaneTurn<'_>) -> bool {
        let LaneTurn { incoming, tenant, now, deliverer, .. } = *turn;
        let batch = &mut turn.arrivals.batch;
        // A session store that is still opening may turn out to want the message.
        if let Some(step) = self.step
            && (!step.is_possible_for(plain.seq) || tenant.session_store() == StoreState::Opening)
        {
            return false;
        }

        tenant.counters().class(plain.class).relayed_in.add(1);
        batch.begin();
        batch.send_to_edges(&self.prepared, plain);
        if let Some(step) = self.step {
            let message = self.message(plain);
            let arrived = Arrived { shared: &incoming.shared, message: &message, groups: &[], step, deliverer };
            reliable::arrive_with(&arrived, now, batch, |batch| {
                let has_capacity = batch.has_capacity_for(&self.prepared, &message, now);
                if has_capacity {
                    batch.send_to_sessions(&self.prepared, plain, || self.message(plain));
                    self.note_withheld(tenant, now);
                }
                has_capacity
            });
        }
        reliable::flush_if_large(batch, &incoming.shared, now);
        true
    }
}

/// Cached routes of a lane. The key is the part that all frames of a route have in common.
pub(super) type RouteCache = Cache<CachedRoute>;

impl Lane {
    /// Forwards the frame at the front of `bytes` if its route is cached, and returns its length in bytes. Returns
    /// `None` if the frame must be decoded; nothing has been sent then.
    pub(super) fn take_prepared(&mut self, bytes: &[u8], turn: &mut LaneTurn<'_>) -> Option<usize> {
        let LaneTurn { incoming, tenant, now, .. } = *turn;
        let shared = &incoming.shared;
        let relay = PlainRelay::split(bytes, &FrameLimits::open(shared.max_payload_bytes))?;
        let place = self.route_cache.position((relay.prefix_fields, relay.ext_and_name))?;
        let route = self.route_cache.get(place)?;

        let is_current =
            route.decided_in == current_versions(incoming, tenant) && route.prepared.is_current(route.incarnation);
        // Some MQTT sessions ignore a marked message.
        let is_marked = !relay.headers.is_empty() && route.here.is_some() && mark_of(relay.headers).is_some();
        if !is_current || !Prepared::takes(relay.payload) || is_marked {
            return None;
        }

        let PlainRelay { seq, headers, payload, .. } = relay;
        let plain = Plain { tenant, class: self.class, seq, body: Body { headers, payload, nats_tail: b"" } };
        if self.class.is_reliable() {
            return route.take_reliable(&plain, turn).then_some(relay.frame_bytes);
        }

        let known = self.senders.get_mut(&route.handle)?;
        if seq <= known.last_seq {
            // The general path handles repeated and late sequence numbers.
            return None;
        }
        known.last_seq = seq;
        let counters = tenant.counters().class(self.class);
        counters.relayed_in.add(1);
        if let Some((delivered, received)) = &route.here {
            if !delivered.note(self.class, seq) {
                // A later message of the sender has arrived over another edge.
                counters.dropped(DropReason::Late, 1);
                return Some(relay.frame_bytes);
            }
            loss_report::count_arrival(received, self.class);
        }

        let batch = &mut turn.arrivals.batch;
        batch.send(&route.prepared, &plain, || route.message(&plain));
        route.note_withheld(tenant, now);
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
        if !is_common || !Prepared::takes(message.payload) {
            return;
        }
        if self.class.is_reliable() && (message.shown.is_some() || !have_short_steps(targets)) {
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

        let own_target = targets.iter().find(|target| target.broker == incoming.shared.own);
        let here = own_target.is_some();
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
            step: own_target.map(|target| target.step),
            prepared,
            withheld,
            decided_in,
        };
        self.route_cache.put((relay.prefix_fields, relay.ext_and_name), route, bytes);
    }

    /// Prepares the copies for local sessions and for other brokers. Returns `None` if that is not possible, as with
    /// queue groups.
    fn prepare(&mut self, incoming: &Incoming, message: &Message<'_>, targets: &[FrameTarget]) -> Option<Prepared> {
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
        // Only the general path gives the session store its copy, and hands a reply to its caller.
        let is_for_store = here.is_some_and(|found| found.queued.has(Interest::HERE));
        if message.destination.class().is_reliable()
            && (is_for_store || is_reply_subject(message.destination.raw().as_str()))
        {
            return None;
        }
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
                let behind = targets.iter().filter(|target| edge.brokers.contains(&target.broker));
                let behind =
                    behind.map(|target| TargetGroups { step: target.step, ..TargetGroups::plain(target.broker) });
                prepared.add_edge(shared, &edge.edge, &behind.collect::<Vec<_>>(), message)?;
            }
        }
        Some(prepared)
    }
}

/// Returns true if all targets have the same short distance to their previous message. Other combinations of distances
/// seldom repeat, so their routes would only displace useful ones.
fn have_short_steps(targets: &[FrameTarget]) -> bool {
    let Some(back) = targets.first().map(|target| target.step.back) else { return false };
    back <= CACHED_BACK_MAX && targets.iter().all(|target| target.step.back == back)
}
