//! Receiving side of acknowledged delivery between brokers. It queues arriving messages for local sessions in sequence,
//! and buffers those that cannot be delivered yet.
//!
//! A message is delivered only if all lanes of its subscribers have capacity; observers and lossy subscribers never
//! delay it. Two readers may bring messages of one origin. While one reader delivers, the other one only stores its
//! messages, and `flush` delivers them afterwards. An acknowledged message is therefore in all lanes, in the order of
//! the sequence numbers.

use std::sync::Arc;

use glocal_core::count::Drop as DropReason;
use glocal_core::delivery::reliable::incoming::{Deliverer, Position, Verdict};
use glocal_core::delivery::reliable::outgoing::Step;
use glocal_core::home::HomeGroup;
use glocal_core::mqtt::share::ShareId;
use glocal_core::name::QueueGroup;
use glocal_core::table::Match;
use glocal_core::tenant::Tenant;
use glocal_core::time::Time;
use glocal_wire::control::Memberless;
use smallvec::SmallVec;

use super::closing;
use crate::deliver::batch::Batch;
use crate::deliver::local::{DeliveryStep, GroupChoice, Uncollected, members, needs_capacity};
use crate::deliver::queued::ArrivalPlan;
use crate::deliver::{answer, home, routed};
use crate::message::Message;
use crate::shared::Shared;
use crate::shared::flows::{Flow, LocalDelivery, OwedAck, StoredDelivery, StoredMessage};

/// Size of a match ([`Match::weight`](crate::table::Match::weight)) above which acknowledged messages of other brokers
/// are stored first, and then delivered in several turns.
const DELIVERED_AT_ONCE_MAX: usize = 1_024;

/// Message of another broker for which this broker is a target.
pub(crate) struct Arrived<'a, 'm> {
    pub(crate) shared: &'a Shared,
    pub(crate) message: &'a Message<'m>,
    pub(crate) groups: &'a [QueueGroup],
    pub(crate) step: Step,
    pub(crate) deliverer: Deliverer,
}

/// Subscribers of a message on this broker.
#[derive(Clone, Copy)]
struct Receivers<'r> {
    found: &'r Match,
    /// Queue groups for which the origin has chosen this broker.
    groups: &'r [QueueGroup],
}

/// Processes a message for this broker. `found` are its subscribers. Returns false if the message is malformed.
pub(crate) fn arrive(arrived: &Arrived<'_, '_>, found: Option<&Match>, now: Time, batch: &mut Batch) -> bool {
    let Arrived { shared, message, groups, .. } = *arrived;
    arrive_with(arrived, now, batch, |batch| match found {
        Some(found) if found.weight() <= DELIVERED_AT_ONCE_MAX => {
            let receivers = Receivers { found, groups };
            deliver(shared, receivers, &mut LocalDelivery::default(), message, now, batch, |_| true).is_ok()
        }
        _ => false,
    })
}

/// Same as [`arrive`], with the caller's own delivery. `deliver_at_once` is called if the message is next in sequence.
/// It must collect all copies, or none and return false. The message is then stored, and is delivered later, in as many
/// turns as it needs.
#[inline]
pub(crate) fn arrive_with(
    arrived: &Arrived<'_, '_>,
    now: Time,
    batch: &mut Batch,
    deliver_at_once: impl FnOnce(&mut Batch) -> bool,
) -> bool {
    let Arrived { shared, message, groups, step, deliverer } = *arrived;
    let tenant = message.tenant;
    let class = message.destination.class();
    let origin = message.sender.origin();
    let counters = tenant.counters().class(class);
    let flows = shared.reliable.flows(tenant.key());
    let flow = flows.of(class);

    if message.incarnation > shared.reliable.incarnation(origin) {
        // The message may be ahead of the origin's signed incarnation. If it is valid, the origin retransmits it.
        counters.dropped(DropReason::Early, 1);
        return true;
    }
    if step.incarnation != shared.incarnation()
        && !closing::resume(shared, flow, message, groups, step.incarnation, now)
    {
        // The origin does not know this incarnation yet. The acknowledgement contains it.
        counters.dropped(DropReason::Late, 1);
        owe_ack(batch, flow, tenant, arrived, Some(message.incarnation));
        return true;
    }

    let bytes = message.stored_bytes();
    let position = Position { origin, incarnation: message.incarnation, seq: message.seq, back: step.back, bytes };
    let budget = &flow.budget;
    let mut ended = Vec::new();
    let mut incoming = flow.incoming.lock();
    let verdict = incoming.offer(&position, deliverer, budget, now, &mut ended);
    if !ended.is_empty() {
        counters.dropped(DropReason::OriginGone, ended.len() as u64);
    }

    let is_delivered = verdict == Verdict::Deliver && deliver_at_once(batch);
    match verdict {
        _ if is_delivered => incoming.delivered(origin, message.seq, deliverer, budget, now),
        Verdict::Deliver | Verdict::Early => {
            let stored = StoredMessage::of(message, &mut batch.scratch);
            let stored = StoredMessage { groups: groups.iter().cloned().collect(), ..stored };
            incoming.buffer(&position, Arc::new(stored), budget);
        }
        Verdict::Repeat => counters.dropped(DropReason::Repeat, 1),
        Verdict::Stale => counters.dropped(DropReason::Late, 1),
        Verdict::Full | Verdict::TooMany => counters.dropped(DropReason::Early, 1),
        Verdict::Malformed => counters.dropped(DropReason::Malformed, 1),
    }
    drop(incoming);

    // A duplicate is acknowledged, too: the origin may have missed the first acknowledgement.
    match verdict {
        Verdict::Malformed => return false,
        Verdict::Stale | Verdict::TooMany => {}
        _ => owe_ack(batch, flow, tenant, arrived, None),
    }
    true
}

/// Notes that an origin needs an acknowledgement, once for each batch.
fn owe_ack(
    batch: &mut Batch,
    flow: &Arc<Flow>,
    tenant: &Arc<Tenant>,
    arrived: &Arrived<'_, '_>,
    unaware_origin: Option<u64>,
) {
    let origin = arrived.message.sender.origin();
    match batch.owed_acks.iter_mut().find(|one| one.origin == origin && Arc::ptr_eq(&one.flow, flow)) {
        Some(owed) => {
            owed.is_due = true;
            owed.unaware_origin = owed.unaware_origin.or(unaware_origin);
        }
        None => batch.owed_acks.push(OwedAck {
            flow: Arc::clone(flow),
            tenant: Arc::clone(tenant),
            origin,
            deliverer: arrived.deliverer,
            is_due: true,
            unaware_origin,
        }),
    }
}

/// Delivers a stored message, in as many turns as it needs.
///
/// # Errors
/// [`Uncollected`].
pub(super) fn deliver_stored(
    shared: &Shared,
    tenant: &Arc<Tenant>,
    flow: &Flow,
    seq: u64,
    stored: &StoredMessage,
    now: Time,
    batch: &mut Batch,
) -> Result<(), Uncollected> {
    let Some(message) = stored.message(tenant, flow.class, seq) else { return Ok(()) };
    let mut deliveries = flow.deliveries.lock();
    let key = (message.sender.origin(), message.incarnation);
    let delivery = deliveries.entry(key).or_insert_with(|| StoredDelivery::new(tenant, &flow.claims));
    if delivery.seq != seq {
        delivery.seq = seq;
        delivery.local = LocalDelivery::default();
    }

    let StoredDelivery { matches, local, .. } = delivery;
    let found = if local.pieces > 0 {
        // A delivery that has begun continues with the same subscribers, even if the table has changed.
        matches.entries.last().ok_or(Uncollected::Paused)?
    } else {
        matches.subscribers(tenant, flow.class, message.destination.raw(), &mut batch.work)?
    };
    // A heavy batch cannot be flushed here: the caller holds the lock of `incoming`, which a flush takes.
    let goes_on = |batch: &mut Batch| !batch.is_heavy() && !batch.work.is_spent();
    let receivers = Receivers { found, groups: &stored.groups };
    let delivered = deliver(shared, receivers, local, &message, now, batch, goes_on);
    if delivered != Err(Uncollected::Paused) {
        // The next call or the next tick drops the rest.
        *local = LocalDelivery::default();
        matches.settle(&mut batch.work);
    }
    delivered
}

/// Delivers to all local subscribers if all their lanes have capacity. Lanes of observers and lossy subscriptions are
/// not checked.
///
/// # Errors
/// [`Uncollected`].
fn deliver(
    shared: &Shared,
    receivers: Receivers<'_>,
    local: &mut LocalDelivery,
    message: &Message<'_>,
    now: Time,
    batch: &mut Batch,
    goes_on: impl FnMut(&mut Batch) -> bool,
) -> Result<(), Uncollected> {
    let Receivers { found, groups } = receivers;
    let is_answer_of_home = message.shown.is_some();
    if is_answer_of_home {
        if !home::deliver(shared, message, now, batch)? {
            home::report_undelivered(shared, message, now);
        }
        return Ok(());
    }
    if let [name] = groups
        && let Some(group) = HomeGroup::of(name)
    {
        if !home::accept(shared, message, found, group, now)? {
            without_member(shared, message, name, now);
        }
        return Ok(());
    }

    batch.begin();
    let stored_share = |group| ShareId::of_stand_in(group).filter(|share| found.stands_in_for(*share));
    let members = members(found, groups, message, &mut batch.work).filter(|(group, _)| stored_share(group).is_none());
    let members: SmallVec<[GroupChoice<'_>; 2]> = members.collect();
    let sessions = if message.groups_only { &[] } else { found.sessions.as_slice() };

    // Capacity is checked once, before the first copy. A delivery that has begun must not stop for it.
    if local.pieces == 0 {
        let arrival = ArrivalPlan::of(shared, message, found);
        let plain = sessions.iter().filter(|target| needs_capacity(arrival.receivers, target));
        let members_of = members.iter().filter_map(|(_, sub)| Some(sub.filter(|sub| sub.needs_capacity())?.session()));
        if !batch.all_have_capacity(plain.map(|target| &target.session).chain(members_of), message, now) {
            return Err(Uncollected::Full);
        }
        let mut jobs = Vec::new();
        if members.len() < groups.len() {
            let wanted = found.jobs(None);
            jobs.extend(groups.iter().filter_map(stored_share).filter(|share| wanted.binary_search(share).is_ok()));
        }
        arrival.queue(shared, message, &jobs, now)?;
        local.sessions += jobs.len();
        local.stored_receivers = arrival.receivers;
    }

    if !local.deliver(sessions.iter().flat_map(DeliveryStep::plain), message, batch, goes_on) {
        return Err(Uncollected::Paused);
    }
    answer::hand_over(shared, message, now, batch);
    local.finish(found, members.into_iter(), message, now, batch, |group| without_member(shared, message, group, now));
    Ok(())
}

/// Reports to the origin that a queue group has no member here, so that it chooses another broker.
fn without_member(shared: &Shared, message: &Message<'_>, group: &QueueGroup, now: Time) {
    let class = message.destination.class().code();
    let group = group.as_str().to_owned();
    let body = Memberless { class, incarnation: message.incarnation, seq: message.seq, group };
    routed::send(shared, message.tenant, message.sender.origin(), &body.into(), now);
}
