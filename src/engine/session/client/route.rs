//! Routing of published messages: chooses targets among the matching subscribers, and collects the copies for them.

use std::collections::BTreeSet;
use std::sync::Arc;

use glocal_core::count::Drop as DropReason;
use glocal_core::home::HomeGroup;
use glocal_core::limits::{MEMBERS_PER_WORK, TARGET_GROUPS_MAX, WORK_GROUP, WORK_KEPT};
use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::name::Destination;
use glocal_core::policy::Rule;
use glocal_core::queue::port::{SessionHandle, Subscription};
use glocal_core::quota::work::Work;
use glocal_core::table::{Match, Member, PortTarget, choose};
use glocal_core::time::Time;
use smallvec::SmallVec;

use super::cache::Route;
use crate::deliver::batch::Batch;
use crate::deliver::forward::relay_to;
use crate::deliver::local::{Piece, Stop};
use crate::deliver::reliable::{self, Awaited, Chosen, Publisher, Targets};
use crate::message::{Full, Message, TargetGroups};
use crate::shared::Shared;
use crate::shared::flows::LocalDelivery;

/// Targets that were given a copy.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Reached {
    /// Number of sessions here and brokers elsewhere that were given a copy, without observers.
    pub(crate) targets: usize,
    /// True if there are subscribers, reached or not.
    pub(crate) wanted: bool,
    /// True if a possible responder was reached.
    pub(crate) responders: bool,
    /// True if the acknowledgement comes later, after those of other brokers.
    pub(crate) pending: bool,
    /// Number of further sequence numbers that were used, for the message's later parts.
    pub(crate) further: u64,
}

/// Publish in progress. Its copies are collected in as many turns as they need.
///
/// A frame for other brokers names at most [`TARGET_GROUPS_MAX`] queue groups. So a message for more groups is sent in several
/// parts, each with its own sequence number. The first part is also for plain subscribers, later parts only for groups.
#[derive(Debug)]
pub(crate) struct Begun {
    /// Sequence number of the first part.
    pub(crate) seq: u64,
    /// Counter that spreads the choice of group members.
    pub(crate) turn: u64,
    /// Index of the current part.
    part: usize,
    /// True if there is room for the copies of this part.
    is_admitted: bool,
    /// True if the home was given its copy.
    is_at_home: bool,
    /// Delivery of this part to sessions here.
    local: LocalDelivery,
    /// Chosen members for this part, each with the position of its group in the match.
    members: SmallVec<[(usize, Picked); 2]>,
    /// Target brokers of earlier parts, except those that only observe.
    brokers: BTreeSet<BrokerIndex>,
    reached: Reached,
    awaited: Awaited,
}

/// Chosen member of a queue group.
#[derive(Debug)]
enum Picked {
    Here(Arc<Subscription>),
    Far(BrokerIndex),
}

impl Begun {
    pub(crate) fn new(seq: u64, turn: u64) -> Self {
        Self {
            seq,
            turn,
            part: 0,
            is_admitted: false,
            is_at_home: false,
            local: LocalDelivery::default(),
            members: SmallVec::new(),
            brokers: BTreeSet::new(),
            reached: Reached::default(),
            awaited: Awaited::default(),
        }
    }

    /// Chooses a member of each queue group of this part.
    fn choose(&mut self, found: &Match, own: &SessionHandle, work: &mut Work) {
        let takes = |sub: &Subscription| !sub.is_over() && (own.echo() || sub.port().id() != own.id());
        let groups = found.groups.iter().enumerate().skip(self.part * TARGET_GROUPS_MAX).take(TARGET_GROUPS_MAX);
        self.members.clear();
        self.members.extend(groups.filter_map(|(place, group)| {
            work.add(WORK_GROUP);
            if !own.echo() {
                work.add_many(group.locals.len() / MEMBERS_PER_WORK, 1);
            }
            let member = match choose(group, self.turn, takes)? {
                Member::Local(sub) => Picked::Here(Arc::clone(sub)),
                Member::Remote(broker) => Picked::Far(broker),
            };
            Some((place, member))
        }));
    }

    /// Returns true if a target was given the message.
    pub(crate) const fn is_under_way(&self) -> bool {
        self.local.pieces > 0 || self.part > 0 || self.is_at_home
    }
}

/// Collects the copies of one message: one per session here, and one per next hop with the list of target brokers.
///
/// # Errors
/// [`Stop`].
pub(crate) fn publish(
    shared: &Shared,
    route: &Route,
    message: &Message<'_>,
    own: &Publisher<'_>,
    begun: &mut Begun,
    now: Time,
    batch: &mut Batch,
) -> Result<Reached, Stop> {
    if route.home.is_some() && !begun.is_at_home {
        begun.is_at_home = publish_home(shared, route, message, own, begun, now, batch).map_err(|Full| Stop::Full)?;
    }
    loop {
        let further = begun.part as u64;
        let part = Message { seq: message.seq + further, groups_only: further > 0, ..*message };
        publish_part(shared, route, &part, own, begun, now, batch)?;
        if route.found.groups.len() <= (begun.part + 1) * TARGET_GROUPS_MAX {
            begun.reached.further = further;
            break;
        }
        begun.part += 1;
        begun.is_admitted = false;
        begun.local.pieces = 0;
        if batch.work.is_spent() {
            return Err(Stop::Paused);
        }
    }
    let mut reached = begun.reached;
    let here = begun.local.sessions;
    reached.targets += here;
    reached.wanted |= reached.targets > 0;
    reached.responders |= here > 0;
    reached.pending &= !begun.awaited.close(message, here, batch);
    Ok(reached)
}

/// Collects the copy for the tenant's home, in its own class. Returns false if the home gets none.
#[inline(never)]
fn publish_home(
    shared: &Shared,
    route: &Route,
    message: &Message<'_>,
    own: &Publisher<'_>,
    begun: &mut Begun,
    now: Time,
    batch: &mut Batch,
) -> Result<bool, Full> {
    let is_request = !message.reply.is_empty();
    let Some(home) = route.home.filter(|home| is_request || home.group == HomeGroup::Serves) else { return Ok(false) };
    let destination = Destination::of(message.tenant.id(), home.class, message.destination.raw());
    let message = &Message { destination, ttl_ms: None, groups_only: true, ..*message };
    let Begun { reached, awaited, local, .. } = begun;
    batch.work.add(WORK_KEPT);
    if home.broker == shared.own {
        shared.reliable.home.push(message, Some(own.port), now)?;
        local.sessions += 1;
        return Ok(true);
    }
    let routes = &route.found.routes;
    if routes.hop(home.broker).is_none() {
        message.tenant.counters().class(home.class).dropped(DropReason::NoRoute, 1);
        reached.wanted = true;
        return Ok(false);
    }
    let target = TargetGroups { groups: SmallVec::from_buf([home.group.name()]), ..TargetGroups::plain(home.broker) };
    let chosen = Targets::from_iter([Chosen { target, plain: false, observes: false, is_counted: false }]);
    reliable::take_room(shared, message, &chosen, own.port)?;
    let is_grant = matches!(route.rule, Rule::Grant(_));
    if is_request && !is_grant {
        awaited.ask(own, &chosen);
    }
    // The acknowledgement of a publish waits only for copies in the class of the publish.
    reached.pending = home.class == route.class;
    let own = Publisher { port: own.port, number: own.number.filter(|_| reached.pending) };
    batch.begin();
    reliable::publish(shared, routes, message, chosen, (awaited, &own, is_grant.then_some(1)), now, batch);
    reached.targets = 1;
    reached.responders = true;
    Ok(true)
}

/// Collects the copies of one part of a message.
fn publish_part(
    shared: &Shared,
    route: &Route,
    message: &Message<'_>,
    own: &Publisher<'_>,
    begun: &mut Begun,
    now: Time,
    batch: &mut Batch,
) -> Result<(), Stop> {
    let found = &route.found;
    let is_reliable = route.class.is_reliable();
    if !begun.is_admitted && !found.groups.is_empty() {
        begun.choose(found, own.port, &mut batch.work);
    }
    let find_reply = || message.tenant.replies().find(message.destination.raw().as_str(), now);
    let reply_to = if message.groups_only { None } else { find_reply() };
    let with_token = reply_to.map(|reply| Message { reply_token: Some(reply.token), ..*message });
    let message = with_token.as_ref().unwrap_or(message);
    let plain = Some(found).filter(|_| !message.groups_only);
    let locals = || {
        let ports = plain.into_iter().flat_map(|found| &found.ports);
        ports.filter(|target| own.port.echo() || target.port.id() != own.port.id())
    };
    let mut chosen = Targets::new();
    plain.into_iter().for_each(|found| choose_plain(found, &mut chosen));
    choose_members(found, begun, reply_to.map(|reply| reply.origin), &mut chosen);
    batch.begin();
    if !begun.is_admitted {
        if is_reliable {
            let room = admit(shared, locals(), &begun.members, (own.port, &chosen), message, now, batch);
            room.map_err(|Full| Stop::Full)?;
        }
        plain.into_iter().for_each(|found| lose_unreached(found, message));
        begun.is_admitted = true;
    }
    let Begun { brokers, reached, awaited, local, members, .. } = begun;
    let pieces = locals().flat_map(Piece::plain).chain(here(members).map(Piece::member));
    if !local.deliver(pieces, message, batch, |batch| reliable::goes_on(batch, shared, now)) {
        return Err(Stop::Paused);
    }
    reached.wanted |= !message.groups_only && found.unreached > 0;
    if chosen.is_empty() {
        return Ok(());
    }
    let answers = found.far_responders || reply_to.is_some() || chosen.iter().any(|one| !one.target.groups.is_empty());
    let counted = chosen.iter().filter(|one| one.counts()).count();
    if found.groups.len() > TARGET_GROUPS_MAX {
        brokers.extend(chosen.iter().filter(|one| !one.observes).map(|one| one.target.broker));
    }
    let is_grant = matches!(route.rule, Rule::Grant(_));
    if !message.reply.is_empty() && !is_grant {
        // The sender must not learn whether another tenant has responders.
        awaited.ask(own, &chosen);
    }
    let remote = if is_reliable {
        batch.work.add(WORK_KEPT);
        let awaited = (awaited, own, is_grant.then_some(1));
        reached.pending |= reliable::publish(shared, &found.routes, message, chosen, awaited, now, batch);
        counted
    } else {
        reached.wanted |= counted > 0;
        awaited.keep(shared, message, &chosen, now, batch);
        let targets = chosen.drain(..).map(|one| TargetGroups { counts: one.counts(), ..one.target }).collect();
        relay_to(shared, &found.routes, targets, message, batch)
    };
    reached.targets += remote;
    reached.responders |= remote > 0 && answers;
    Ok(())
}

/// Counts the copies that are lost because no route leads to their subscribers.
fn lose_unreached(found: &Match, message: &Message<'_>) {
    if found.unreached > 0 {
        let counters = message.tenant.counters().class(message.destination.class());
        counters.dropped(DropReason::NoRoute, found.unreached as u64);
    }
}

/// Returns the chosen members of queue groups on this broker.
fn here(members: &[(usize, Picked)]) -> impl Iterator<Item = &Arc<Subscription>> {
    members.iter().filter_map(|(_, member)| match member {
        Picked::Here(sub) => Some(sub),
        Picked::Far(_) => None,
    })
}

/// Checks for room in the lanes of the target sessions, and then in the windows of the target brokers. If a lane is
/// full, the batch is flushed and the lanes are checked again.
fn admit<'p: 'm, 'm>(
    shared: &Shared,
    plain: impl Iterator<Item = &'p PortTarget>,
    members: &'m [(usize, Picked)],
    (own, chosen): (&Arc<SessionHandle>, &[Chosen<'_>]),
    message: &Message<'_>,
    now: Time,
    batch: &mut Batch,
) -> Result<(), Full> {
    let counts = |target: &&PortTarget| target.subs.iter().any(|sub| !sub.is_observer());
    let ports: SmallVec<[&Arc<SessionHandle>; 8]> = plain
        .filter(counts)
        .map(|target| -> &'m Arc<_> { &target.port })
        .chain(here(members).map(|sub| sub.port()))
        .collect();
    if !batch.have_room(ports.iter().copied(), message, now) {
        batch.push(shared, now);
        if !batch.have_room(ports.iter().copied(), message, now) {
            return Err(Full);
        }
    }
    if chosen.is_empty() { Ok(()) } else { reliable::take_room(shared, message, chosen, own) }
}

/// Adds the brokers with plain subscribers to the targets of a message.
fn choose_plain(found: &Match, chosen: &mut Targets<'_>) {
    let plain = |broker: &BrokerIndex| {
        let target = TargetGroups::plain(*broker);
        let observes = found.observers.contains(broker);
        Chosen { target, plain: true, observes, is_counted: false }
    };
    if !found.edges.is_empty() || !found.missed.is_empty() {
        chosen.extend(found.edges.iter().flat_map(|edge| &edge.brokers).chain(&found.missed).map(plain));
    }
}

/// Adds the brokers that were chosen for queue groups, each with the groups it serves. The broker of a requester gets
/// the reply, even if it has no subscribers.
fn choose_members<'g>(found: &'g Match, begun: &Begun, requester: Option<BrokerIndex>, chosen: &mut Targets<'g>) {
    for (place, member) in &begun.members {
        let (Picked::Far(broker), Some(group)) = (member, found.groups.get(*place)) else { continue };
        let is_counted = begun.brokers.contains(broker);
        choose_broker(*broker, is_counted, chosen, |one| one.target.groups.push(&group.name));
    }
    if let Some(requester) = requester {
        choose_broker(requester, false, chosen, |one| one.plain = true);
    }
}

/// Calls `change` for a target broker that does not only observe. Adds the broker first if it is not a target yet.
fn choose_broker<'g>(
    broker: BrokerIndex,
    is_counted: bool,
    chosen: &mut Targets<'g>,
    change: impl FnOnce(&mut Chosen<'g>),
) {
    if !chosen.iter().any(|one| one.target.broker == broker) {
        chosen.push(Chosen { target: TargetGroups::plain(broker), plain: false, observes: false, is_counted });
    }
    if let Some(one) = chosen.iter_mut().find(|one| one.target.broker == broker) {
        one.observes = false;
        change(one);
    }
}
