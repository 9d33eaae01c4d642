//! First step of a publish: chooses the receivers among the matching subscribers. It changes no queue.

use std::sync::Arc;

use glocal_core::call::is_reply_subject;
use glocal_core::delivery::replies::ReplyRoute;
use glocal_core::home::HomeGroup;
use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::mqtt::stored::StoredReceivers;
use glocal_core::name::QueueGroup;
use glocal_core::queue::session::{SessionHandle, Subscription};
use glocal_core::quota::work::Work;
use glocal_core::table::{self, GroupMatch, Match, SessionTarget};
use glocal_core::time::Time;
use smallvec::SmallVec;

use super::{Progress, Publisher};
use crate::deliver::local::{DeliveryStep, needs_capacity};
use crate::deliver::{answer, health};
use crate::limits::{MEMBERS_PER_WORK, TARGET_GROUPS_MAX};
use crate::message::{Message, TargetGroups};
use crate::shared::Shared;
use crate::shared::flows::LocalDelivery;

/// Work of a queue group that matches a message, in units, without the copy for its member.
const WORK_GROUP: u32 = 12;

/// Chosen member of a queue group.
#[derive(Debug)]
pub(super) enum Member {
    Local(Arc<Subscription>),
    Remote {
        broker: BrokerIndex,
        /// Position of the group in the match.
        group: usize,
    },
}

pub(super) type Members = SmallVec<[Member; 2]>;

/// Receivers on this broker.
#[derive(Clone, Copy)]
pub(super) struct Sessions<'s> {
    plain: &'s [SessionTarget],
    members: &'s [Member],
    publisher: &'s SessionHandle,
    /// MQTT sessions that get the message from the session store.
    stored_receivers: StoredReceivers,
}

impl<'s> Sessions<'s> {
    /// Returns the sessions that need capacity in a reliable class. Observers and lossy subscriptions never slow a
    /// publisher.
    pub(super) fn needing_capacity(self) -> impl Iterator<Item = &'s Arc<SessionHandle>> {
        let plain = self.plain().filter(move |target| needs_capacity(self.stored_receivers, target));
        let members = self.members().filter(|sub| sub.needs_capacity());
        plain.map(|target| &target.session).chain(members.map(|sub| sub.session()))
    }

    /// Returns all subscriptions. The order is the same in every turn, so that a delivery can continue after a pause.
    pub(super) fn pieces(self) -> impl Iterator<Item = DeliveryStep<'s>> {
        self.plain().flat_map(DeliveryStep::plain).chain(self.members().map(DeliveryStep::member))
    }

    fn plain(self) -> impl Iterator<Item = &'s SessionTarget> {
        let publisher = self.publisher;
        self.plain.iter().filter(move |target| may_receive(&target.session, publisher))
    }

    fn members(self) -> impl Iterator<Item = &'s Arc<Subscription>> {
        self.members.iter().filter_map(|member| match member {
            Member::Local(sub) => Some(sub),
            Member::Remote { .. } => None,
        })
    }
}

/// Other broker that gets a copy.
#[derive(Clone, Debug)]
pub(crate) struct TargetBroker<'g> {
    pub(super) target: TargetGroups<'g>,
    /// True if the broker has plain subscribers.
    pub(super) has_plain_subscribers: bool,
    /// True if the broker has only observers.
    pub(super) has_only_observers: bool,
    /// True if all its subscribers may lose the message. The publisher does not wait for its acknowledgement.
    pub(super) is_lossy: bool,
    /// True if the broker has no known subscriber, but may have a new one. Such a broker is also lossy.
    pub(super) is_speculative: bool,
    /// True if an earlier part of the message went to the same broker, which is already counted.
    is_counted: bool,
}

/// Target brokers of one part of a message. The type is large, so it is filled in place and not moved.
pub(super) type TargetBrokers<'g> = SmallVec<[TargetBroker<'g>; 4]>;

impl<'g> TargetBroker<'g> {
    /// Returns a broker that gets the message for its plain subscribers.
    pub(crate) fn plain(broker: BrokerIndex) -> Self {
        Self {
            target: TargetGroups::plain(broker),
            has_plain_subscribers: true,
            has_only_observers: false,
            is_lossy: false,
            is_speculative: false,
            is_counted: false,
        }
    }

    /// Returns a broker that gets the message only as the tenant's home.
    pub(crate) fn home(broker: BrokerIndex, group: HomeGroup) -> Self {
        Self::member(broker, group.name())
    }

    /// Returns a broker that gets the message only for a member of a queue group.
    pub(crate) fn member(broker: BrokerIndex, group: &'g QueueGroup) -> Self {
        let target = TargetGroups { groups: SmallVec::from_buf([group]), ..TargetGroups::plain(broker) };
        Self { target, has_plain_subscribers: false, ..Self::plain(broker) }
    }

    /// Notes a receiver at the broker that must get the message.
    const fn require(&mut self) {
        self.has_only_observers = false;
        self.is_lossy = false;
        self.is_speculative = false;
    }

    /// Returns true if the publisher waits for the broker's acknowledgement.
    pub(super) const fn is_awaited(&self) -> bool {
        !self.has_only_observers && !self.is_lossy
    }

    /// Returns true if the broker counts in the acknowledgement to the publisher.
    pub(super) const fn counts(&self) -> bool {
        !self.has_only_observers && !self.is_counted
    }
}

/// Chooses a member of each queue group of the current part, and stores them in `progress`.
pub(super) fn members(
    publisher: &Publisher<'_>,
    found: &Match,
    message: &Message<'_>,
    progress: &mut Progress,
    now: Time,
    work: &mut Work,
) {
    let Publisher { shared, session: publisher, .. } = *publisher;
    let health = |broker| health::of_path(shared, message.tenant, message.destination.class(), broker, now);
    let is_eligible = |sub: &Subscription| !sub.has_reached_max() && may_receive(sub.session(), publisher);
    let groups = found.groups.iter().enumerate().skip(progress.part * TARGET_GROUPS_MAX).take(TARGET_GROUPS_MAX);

    progress.members.clear();
    for (position, group) in groups {
        work.add(WORK_GROUP);
        if !found.needs_member(group, message.seed(), &progress.jobs) {
            continue;
        }
        if !publisher.echo() {
            // The choice may have to skip every local member, if they all belong to the publisher.
            work.add_many(group.locals.len() / MEMBERS_PER_WORK, 1);
        }
        match table::choose(group, message.seed(), is_eligible, health) {
            Some(table::Member::Local(sub)) => progress.members.push(Member::Local(Arc::clone(sub))),
            Some(table::Member::Remote(broker)) => progress.members.push(Member::Remote { broker, group: position }),
            None => {}
        }
    }
}

/// Returns true if a member at another broker was chosen, and a further broker could take its place.
pub(super) fn has_substitutes(found: &Match, members: &[Member]) -> bool {
    members.iter().any(|member| match member {
        Member::Remote { group, .. } => found.groups.get(*group).is_some_and(GroupMatch::is_spread),
        Member::Local(_) => false,
    })
}

/// Returns the route to the requester, if the message replies to a request from another broker.
pub(super) fn reply_route(shared: &Shared, found: &Match, message: &Message<'_>, now: Time) -> Option<ReplyRoute> {
    if message.groups_only {
        return None;
    }
    let name = message.destination.raw().as_str();
    if is_reply_subject(name) {
        return answer::caller_broker(shared, &found.routes, name).map(|origin| ReplyRoute::direct(origin, 0));
    }
    message.tenant.replies().find(name, now)
}

/// Returns the broker of the first requester, if the message forwards a request from another broker.
pub(super) fn inherited_route(found: &Match, message: &Message<'_>) -> Option<BrokerIndex> {
    let routes = message.tenant.replies();
    if routes.is_empty() || message.tenant.key().is_granted() {
        return None;
    }
    let requester = routes.requester_of(str::from_utf8(message.reply).ok()?)?;
    if found.routes.is_across_border(requester) { None } else { Some(requester) }
}

/// Returns true if an outage has made `broker` unreachable, and no copy of `message` is kept for it.
pub(super) fn is_lost(found: &Match, message: &Message<'_>, broker: BrokerIndex) -> bool {
    let is_kept = message.destination.class().is_reliable() && found.routes.is_missed(broker);
    !is_kept && found.routes.outages().edge(broker).is_some()
}

/// Returns the receivers on this broker.
pub(super) fn sessions<'s>(
    publisher: &Publisher<'s>,
    found: &'s Match,
    message: &Message<'_>,
    members: &'s [Member],
    local: &LocalDelivery,
) -> Sessions<'s> {
    let plain = if message.groups_only { &[] } else { found.sessions.as_slice() };
    Sessions { plain, members, publisher: publisher.session, stored_receivers: local.stored_receivers }
}

/// Adds the other brokers that get a copy to the empty list `brokers`, each once.
pub(super) fn brokers<'g>(
    found: &'g Match,
    message: &Message<'_>,
    progress: &Progress,
    reply_route: Option<ReplyRoute>,
    brokers: &mut TargetBrokers<'g>,
) {
    if !message.groups_only {
        for edge in &found.edges {
            add_plain(found, &edge.brokers, brokers);
        }
        add_plain(found, &found.missed, brokers);
        // A request has no lossy targets, because its sender waits for each possible reply.
        if !found.lossy.is_empty() && message.reply.is_empty() {
            for broker in brokers.iter_mut() {
                broker.is_lossy = found.lossy.contains(&broker.target.broker);
            }
        }
        if !found.speculative.is_empty() {
            for broker in brokers.iter_mut().filter(|broker| found.speculative.contains(&broker.target.broker)) {
                broker.is_speculative = true;
                broker.is_lossy = true;
            }
        }
    }

    for member in &progress.members {
        if let Member::Remote { broker, group } = member
            && let Some(group) = found.groups.get(*group)
            && let Some(entry) = entry(brokers, *broker, progress.counted_brokers.contains(broker))
        {
            entry.require();
            entry.target.groups.push(&group.name);
        }
    }

    // A reply must not depend on the requester's subscription, which may not have crossed the mesh yet.
    let Some(route) = reply_route else { return };
    let inherited = route.inherited.filter(|broker| found.routes.is_routed_or_missed(*broker));
    for requester in std::iter::once(route.origin).chain(inherited) {
        if let Some(entry) = entry(brokers, requester, false) {
            entry.require();
            entry.has_plain_subscribers = true;
        }
    }
}

#[inline]
fn add_plain(found: &Match, subscribed: &[BrokerIndex], brokers: &mut TargetBrokers<'_>) {
    for broker in subscribed {
        brokers.push(TargetBroker {
            has_only_observers: found.observers.contains(broker),
            ..TargetBroker::plain(*broker)
        });
    }
}

/// Returns the entry of a broker, which is added if it is missing. Never returns `None`.
fn entry<'b, 'g>(
    brokers: &'b mut TargetBrokers<'g>,
    broker: BrokerIndex,
    is_counted: bool,
) -> Option<&'b mut TargetBroker<'g>> {
    if let Some(position) = brokers.iter().position(|known| known.target.broker == broker) {
        return brokers.get_mut(position);
    }
    brokers.push(TargetBroker { has_plain_subscribers: false, is_counted, ..TargetBroker::plain(broker) });
    brokers.last_mut()
}

/// Returns false for the publisher itself, unless it wants its own messages.
fn may_receive(session: &SessionHandle, publisher: &SessionHandle) -> bool {
    publisher.echo() || session.id() != publisher.id()
}
