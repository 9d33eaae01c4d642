//! Path of a message that a session of this broker publishes. It has three steps, each in its own module:
//!
//! 1. [`choose`] the receivers: sessions here, and other brokers.
//! 2. [`reserve`] capacity for all of them, if the class is reliable. If one receiver is full, no receiver gets a copy.
//! 3. [`queue`] the copies in the batch: one per session, and one per next hop.
//!
//! A frame for other brokers names at most [`TARGET_GROUPS_MAX`] queue groups. So a message for more groups is sent in
//! several parts, each with its own sequence number. The first part is also for plain subscribers, later parts only for
//! groups. The copy for the tenant's home is sent first. That copy and each part take the three steps separately.
//!
//! [`publish`] is a resumable state machine, and never blocks. It returns early if a receiver is full (backpressure) or
//! the turn is over. The caller then repeats the call with the same [`Progress`]. That value records the completed
//! steps, so no receiver gets a second copy.
//!
//! Repeated small messages bypass this module, see [`crate::deliver::batch::Prepared`].

use std::collections::BTreeSet;
use std::sync::Arc;

use glocal_core::count::Drop as DropReason;
use glocal_core::delivery::replies::ReplyRoute;
use glocal_core::home::HomeGroup;
use glocal_core::inquiry::is_inquiry;
use glocal_core::mesh::routes::{BrokerIndex, Routes};
use glocal_core::mqtt::message::marked;
use glocal_core::mqtt::share::ShareId;
use glocal_core::mqtt::stored::StoredReceivers;
use glocal_core::name::{Class, Destination};
use glocal_core::queue::session::{Dialect, SessionHandle};
use glocal_core::table::Match;
use glocal_core::time::Time;

use crate::deliver::answer;
use crate::deliver::batch::Batch;
use crate::deliver::forward::relay_to;
use crate::deliver::home::{HomeCopy, ReceivingStore, enqueue};
use crate::deliver::local::Uncollected;
use crate::deliver::queued::Ingress;
use crate::deliver::unreached::Missed;
use crate::limits::{TARGET_GROUPS_MAX, WORK_KEPT};
use crate::message::asked::{PendingRequest, WILL_NUMBER};
use crate::message::queued::{Queued, marked_receivers};
use crate::message::{Full, Message, encoder};
use crate::shared::Shared;
use crate::shared::flows::LocalDelivery;
use crate::shared::repeats::ServedReceivers;

mod awaited;
mod choose;
mod queue;
mod reserve;
mod speculate;

use awaited::Awaited;
pub(crate) use choose::TargetBroker;
use choose::{Members, TargetBrokers};
use speculate::Verdict;

/// Session that publishes a message.
#[derive(Clone, Copy)]
pub(crate) struct Publisher<'p> {
    pub(crate) shared: &'p Shared,
    pub(crate) session: &'p Arc<SessionHandle>,
    /// Number that the client gave to the publish, if it wants an acknowledgement.
    pub(crate) number: Option<u64>,
    /// True if a grant of another tenant permits the publish. The session must learn nothing about that tenant's
    /// subscribers.
    pub(crate) is_granted: bool,
    /// Facts about the publisher that the session store needs. `None` if the broker sends its own message.
    pub(crate) ingress: Option<&'p Ingress<'p>>,
}

impl Publisher<'_> {
    /// Returns true if the acknowledgement waits for a session store. An MQTT session does that itself, and the
    /// holder of a grant must not learn of the owner's sessions.
    fn awaits_sessions(&self) -> bool {
        self.number.is_some() && !self.is_granted && self.session.dialect() == Dialect::Native
    }

    /// Returns true if the acknowledgement of `message` waits for the copy that the home gets in `class`.
    fn awaits_home(&self, message: &Message<'_>, class: Class) -> bool {
        // Clients that have not opted in to notices expect no acknowledgement that waits for another class.
        let own = message.destination.class();
        own == class || (self.session.wants_outage_notices() && (own.is_reliable() || message.reply.is_empty()))
    }
}

/// State of a publish between two calls of [`publish`].
#[derive(Debug)]
pub(crate) struct Progress {
    /// Sequence number of the first part.
    pub(crate) seq: u64,
    /// True if the home was given its copy.
    is_at_home: bool,
    /// True if the home is unreachable, and its copy is not counted as lost yet.
    has_missed_home: bool,
    /// True if the home's copy was speculative, and was dropped.
    has_skipped_home: bool,
    /// Receivers that have the message from an earlier publish.
    earlier: ServedReceivers,
    /// Receivers of a copy that the session store must still get, if there is one.
    unqueued: Option<Queued>,
    /// Receivers of the copy that the session store was given.
    queued: Option<Queued>,
    /// Shared subscriptions for which the session store has the message.
    jobs: Box<[ShareId]>,
    /// Index of the current part.
    part: usize,
    /// Chosen members of the queue groups of this part.
    members: Members,
    /// True if this part has passed the capacity check. From then on, `members` must not change until the next part.
    has_capacity: bool,
    /// Delivery of this part to sessions here.
    local: LocalDelivery,
    /// Target brokers of earlier parts, except those that only observe.
    counted_brokers: BTreeSet<BrokerIndex>,
    /// Broker of the request that the message replies to, if that broker is unreachable.
    lost_requester: Option<BrokerIndex>,
    reached: Reached,
    awaited: Awaited,
}

impl Progress {
    pub(crate) fn new(seq: u64) -> Self {
        Self {
            seq,
            is_at_home: false,
            has_missed_home: false,
            has_skipped_home: false,
            earlier: ServedReceivers::default(),
            unqueued: None,
            queued: None,
            jobs: Box::default(),
            part: 0,
            members: Members::new(),
            has_capacity: false,
            local: LocalDelivery::default(),
            counted_brokers: BTreeSet::new(),
            lost_requester: None,
            reached: Reached::default(),
            awaited: Awaited::default(),
        }
    }

    /// Sets the receivers of a copy for the session store, and those that have the message from an `earlier` publish.
    pub(crate) const fn with_receivers(mut self, queued: Option<Queued>, earlier: ServedReceivers) -> Self {
        self.earlier = earlier;
        self.reached.wanted = earlier.subscribers;
        if earlier.session_store {
            self.local.stored_receivers = earlier.served_by_store.here;
        } else {
            self.unqueued = queued;
        }
        self
    }

    /// Returns the sessions that get the message from session stores, by this publish or an earlier one.
    fn stored_receivers(&self) -> Option<Queued> {
        if self.earlier.session_store { Some(self.earlier.served_by_store) } else { self.queued }
    }

    /// Returns the receivers of the copy that the session store was given.
    pub(crate) const fn queued(&self) -> Option<Queued> {
        self.queued
    }

    /// Returns true if the home or a site was given a copy.
    pub(crate) const fn is_at_home(&self) -> bool {
        self.is_at_home
    }

    /// Returns true if a target was given the message, by this publish or an earlier one.
    pub(crate) const fn is_under_way(&self) -> bool {
        self.local.pieces > 0 || self.part > 0 || self.is_at_home || self.queued.is_some() || self.earlier.is_any()
    }

    const fn begin_next_part(&mut self) {
        self.part += 1;
        self.has_capacity = false;
        self.local.pieces = 0;
    }
}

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
    pub(crate) extra_seqs: u64,
    /// Brokers that the message has missed, if the publish has no number and the session must tell its client.
    pub(crate) missed: Option<Missed>,
}

/// Collects the copies of a message for the subscribers `found`, and for the `home`.
///
/// # Errors
/// [`Uncollected`] if copies are left. The caller must call again with the same `progress`.
pub(crate) fn publish(
    publisher: &Publisher<'_>,
    found: &Match,
    home: Option<&HomeCopy>,
    message: &Message<'_>,
    progress: &mut Progress,
    now: Time,
    batch: &mut Batch,
) -> Result<Reached, Uncollected> {
    // This must come first, because the home's copy may open the first receipt.
    if let Some(queued) = progress.unqueued
        && publisher.awaits_sessions()
    {
        progress.awaited.span_classes(queued);
    }

    // The stores get their copies before the live subscribers do.
    if let Some(home) = home
        && !progress.is_at_home
        && !progress.has_skipped_home
    {
        publish_to_home(publisher, &found.routes, home, message, progress, now, batch)?;
    }
    if progress.unqueued.is_some() {
        publish_to_session_store(publisher, found, message, progress, now, batch)?;
    }

    // A store marks the wills that it publishes itself.
    progress.local.stored_receivers = progress.local.stored_receivers.max(marked_receivers(message));

    // The mark tells sessions at other brokers to ignore the live copy if they get the message from a store.
    let mark = progress.stored_receivers().and_then(|takers| takers.mark(publisher.session));
    let marked = mark.map(|mark| marked(message.headers, mark));
    let headers = marked.as_deref().unwrap_or(message.headers);
    let inherited = if message.reply.is_empty() { None } else { choose::inherited_route(found, message) };

    loop {
        let index = progress.part as u64;
        let part = Message { seq: message.seq + index, groups_only: index > 0, headers, inherited, ..*message };
        if !progress.earlier.subscribers {
            publish_part(publisher, found, &part, progress, now, batch)?;
        }
        let is_last = progress.earlier.subscribers || found.groups.len() <= (progress.part + 1) * TARGET_GROUPS_MAX;
        if is_last {
            report_losses(publisher, found, home, message, progress);
            return Ok(finish(message, progress, batch));
        }

        progress.begin_next_part();
        if batch.work.is_spent() {
            return Err(Uncollected::Paused);
        }
    }
}

/// Collects the copies of one part of a message.
fn publish_part(
    publisher: &Publisher<'_>,
    found: &Match,
    message: &Message<'_>,
    progress: &mut Progress,
    now: Time,
    batch: &mut Batch,
) -> Result<(), Uncollected> {
    let shared = publisher.shared;

    // 1. Choose the receivers. After a pause the members stay the same, because capacity was reserved for them.
    if !progress.has_capacity && !found.groups.is_empty() {
        choose::members(publisher, found, message, progress, now, &mut batch.work);
    }
    let reply_route = reachable_reply_route(shared, found, message, progress, now);
    let as_reply = reply_route.map(|route| Message { reply_token: Some(route.token), ..*message });
    let message = as_reply.as_ref().unwrap_or(message);
    let sessions = choose::sessions(publisher, found, message, &progress.members, &progress.local);
    let mut brokers = TargetBrokers::new();
    choose::brokers(found, message, progress, reply_route, &mut brokers);

    // 2. Reserve capacity, once for each part.
    batch.begin();
    if !progress.has_capacity {
        if !found.speculative.is_empty() {
            speculate::check(shared, &brokers, message, now)?;
        }
        if message.destination.class().is_reliable() {
            reserve::in_lanes(shared, sessions, message, now, batch)?;
            let has_sessions = || sessions.needing_capacity().next().is_some();
            reserve::in_windows(publisher, &brokers, &found.routes, has_sessions, message, now)?;
        }
        progress.has_capacity = true;
        // Counted only now, so that a publish that waits for capacity counts them once.
        if !message.groups_only && (found.unreached.is_some() || progress.lost_requester.is_some()) {
            count_unreached(found, message, progress.lost_requester);
            progress.reached.wanted = true;
        }
    }

    // 3. Queue the copies. Only those for sessions can pause, so the others come last and are queued once.
    queue::for_sessions(shared, sessions, message, &mut progress.local, now, batch)?;
    if answer::hand_over(shared, message, now, batch) {
        progress.local.sessions += 1;
    }
    if !found.speculative.is_empty() {
        speculate::shed(shared, &mut brokers, message, now);
    }
    if !brokers.is_empty() {
        let has_members = || brokers.iter().any(|broker| !broker.target.groups.is_empty());
        let may_answer = found.far_responders || reply_route.is_some() || has_members();
        let reached_brokers = queue::for_brokers(publisher, found, message, &mut brokers, progress, now, batch);
        progress.reached.targets += reached_brokers;
        progress.reached.responders |= reached_brokers > 0 && may_answer;
    }
    Ok(())
}

/// Returns the route to the requester, if the message is a reply. An unreachable requester is noted in `progress`
/// instead.
#[inline]
fn reachable_reply_route(
    shared: &Shared,
    found: &Match,
    message: &Message<'_>,
    progress: &mut Progress,
    now: Time,
) -> Option<ReplyRoute> {
    let route = choose::reply_route(shared, found, message, now)?;
    if !choose::is_lost(found, message, route.origin) {
        return Some(route);
    }
    // The reply to a forwarded request needs only the first requester's broker.
    let requester = route.inherited.filter(|broker| found.routes.hop(*broker).is_some());
    if requester.is_none() {
        progress.lost_requester = Some(route.origin);
    }
    requester.map(|broker| ReplyRoute::direct(broker, route.token))
}

/// Counts the copy that the home has missed, and notifies the publisher during an outage. Follows the last part.
#[inline]
fn report_losses(
    publisher: &Publisher<'_>,
    found: &Match,
    home: Option<&HomeCopy>,
    message: &Message<'_>,
    progress: &mut Progress,
) {
    if progress.has_missed_home
        && let Some(home) = home
    {
        message.tenant.counters().class(home.class).dropped(DropReason::NoRoute, 1);
        progress.reached.wanted = true;
    }
    if !found.routes.outages().is_empty() || found.unreached.is_some() || home.is_some_and(|home| home.is_unavailable) {
        notify_missed(publisher, found, home, message, progress);
    }
}

/// Counts the copies for unreachable subscribers.
#[cold]
fn count_unreached(found: &Match, message: &Message<'_>, requester: Option<BrokerIndex>) {
    let unreached = found.unreached.as_deref();
    let is_counted = |broker| unreached.is_some_and(|unreached| unreached.contains(broker));
    let requesters = usize::from(requester.is_some_and(|broker| !is_counted(broker)));
    let copies = unreached.map_or(0, |unreached| unreached.copies) + requesters;
    message.counters().dropped(DropReason::NoRoute, copies as u64);
}

/// Tells the publisher of the brokers that its message has missed. This precedes [`finish`], after which another task
/// may send the acknowledgement.
#[cold]
fn notify_missed(
    publisher: &Publisher<'_>,
    found: &Match,
    home: Option<&HomeCopy>,
    message: &Message<'_>,
    progress: &mut Progress,
) {
    let Publisher { shared, session, number, is_granted, .. } = *publisher;
    if !session.wants_outage_notices() {
        return;
    }

    let is_lost = progress.has_missed_home && home.is_some_and(|home| home.store == ReceivingStore::Lost);
    let missed = if is_granted && is_lost {
        Some(Missed::stream_under_grant(shared))
    } else if is_granted {
        let is_stored = home.is_some_and(HomeCopy::is_for_own_site);
        let missed = Missed::under_grant(shared, message.tenant, &found.routes);
        if is_stored { None } else { missed }
    } else {
        // A home that cannot read its streams gets the requests, and responds with its reason.
        let home = home.filter(|home| home.group == HomeGroup::Serves || message.reply.is_empty() || is_lost);
        let is_delivered = progress.reached.targets + progress.local.sessions > 0;
        let missed = Missed::at_origin(found, home, progress.lost_requester);
        missed.map(|missed| Missed { is_delivered, ..missed }.queued(progress.queued.unwrap_or_default()))
    };

    match (missed, number) {
        (Some(missed), Some(number)) => encoder::answer(session, &missed.notice(shared, &found.routes, number).into()),
        // MQTT has no notice for a publish without an acknowledgement.
        _ if session.dialect() == Dialect::Mqtt => {}
        _ => progress.reached.missed = missed,
    }
}

/// Adds the sessions here to the result, after the last part.
fn finish(message: &Message<'_>, progress: &mut Progress, batch: &mut Batch) -> Reached {
    let sessions = progress.local.sessions;
    let is_acknowledged = progress.awaited.close(message, sessions, batch);
    let Reached { targets, wanted, responders, pending, missed, .. } = progress.reached;
    Reached {
        targets: (targets + sessions).max(progress.queued.is_some_and(Queued::is_wanted).into()),
        wanted: wanted || targets + sessions > 0,
        responders: responders || sessions > 0,
        pending: pending && !is_acknowledged,
        extra_seqs: progress.part as u64,
        missed,
    }
}

/// Gives the session store its copy.
#[inline(never)]
fn publish_to_session_store(
    publisher: &Publisher<'_>,
    found: &Match,
    message: &Message<'_>,
    progress: &mut Progress,
    now: Time,
    batch: &mut Batch,
) -> Result<(), Full> {
    let (Some(ingress), Some(queued)) = (publisher.ingress, progress.unqueued) else { return Ok(()) };
    let queued = queued.with_id(publisher.session, message);
    batch.work.add(WORK_KEPT);
    batch.work.add_bytes(message.payload.len());
    if queued.here == StoredReceivers::All {
        // The store's deliveries must not overtake the earlier messages in this batch.
        batch.push(publisher.shared, now);
    }

    // The ticket links the store's commit to the publisher's acknowledgement.
    let commits = &publisher.shared.devices.commits;
    let part = if publisher.awaits_sessions() { progress.awaited.add_part(publisher) } else { None };
    // The wait must not end early if it includes the home's acknowledgement of its own copy.
    let may_end_early = queued.is_for_other_stores() && !progress.reached.pending;
    let ticket = part.map(|part| commits.add(part, may_end_early.then(|| message.tenant.key()), now));
    // For a retransmission, the store gets a job for every share, because the first choice of members is unknown.
    let seed = (!progress.earlier.subscribers).then(|| message.seed());
    let jobs = if queued.has_jobs { found.jobs(seed) } else { Box::default() };
    if let Err(Full) = ingress.queue(message, queued, &jobs, ticket, now) {
        if let Some(ticket) = ticket {
            commits.withdraw(ticket);
        }
        return Err(Full);
    }

    progress.reached.pending |= ticket.is_some();
    progress.unqueued = None;
    progress.queued = Some(queued);
    progress.jobs = jobs;
    progress.local.stored_receivers = queued.here;
    if queued.is_wanted() {
        // A stored session may get the message long after all live copies have failed.
        progress.reached.wanted = true;
        progress.reached.responders = true;
        progress.awaited.expect_late_answer();
    }
    Ok(())
}

/// Collects the copy for the tenant's home, in the class of that copy.
#[inline(never)]
fn publish_to_home(
    publisher: &Publisher<'_>,
    routes: &Routes,
    home: &HomeCopy,
    message: &Message<'_>,
    progress: &mut Progress,
    now: Time,
    batch: &mut Batch,
) -> Result<(), Full> {
    // The response topic of an MQTT client is for subscribers. The store responds to the client's session instead,
    // if the session waits for the commit.
    let is_mqtt = publisher.session.dialect() == Dialect::Mqtt;
    let commit = match publisher.number {
        Some(number) if is_mqtt && number != WILL_NUMBER => Some(PendingRequest::Commit(number).reply_subject()),
        _ => None,
    };
    let reply = if is_mqtt { commit.as_deref().unwrap_or_default().as_bytes() } else { message.reply };

    if home.store == ReceivingStore::Lost {
        // The sender of a request notices the loss itself, because no stream responds.
        progress.has_missed_home = is_mqtt || reply.is_empty();
        return Ok(());
    }
    if reply.is_empty() && home.group != HomeGroup::Serves {
        progress.has_missed_home = home.is_unavailable;
        return Ok(());
    }

    let destination = Destination::of(message.tenant.id(), home.class, message.destination.raw());
    let copy = Message { destination, reply, ttl_ms: None, groups_only: true, ..*message };
    batch.work.add(WORK_KEPT);

    if home.broker == publisher.shared.own {
        if !is_inquiry(destination.raw().as_str()) {
            enqueue(publisher.shared, &copy, Some(publisher.session), now)?;
        } else if !publisher.shared.inquiries.push(&copy) {
            return Ok(());
        }
        progress.local.sessions += 1;
        progress.is_at_home = true;
        return Ok(());
    }
    if routes.hop(home.broker).is_none() {
        // The client names the broker of an inquiry, and learns that the inquiry was not delivered. A typo in that name
        // must not raise the alert for lost messages.
        if is_inquiry(destination.raw().as_str()) {
            return Ok(());
        }
        if home.is_unavailable {
            // The loss is counted after the last part, because a publish that waits for capacity comes here again.
            progress.has_missed_home = true;
            return Ok(());
        }
    }

    queue_for_remote_home(publisher, routes, home, HomeMessage { original: message, copy: &copy }, progress, now, batch)
}

/// Published message, and the home's copy of it, which may have another class and reply subject.
#[derive(Clone, Copy)]
struct HomeMessage<'m> {
    original: &'m Message<'m>,
    copy: &'m Message<'m>,
}

/// Collects the copy for a home at another broker, which is reachable or expected back.
fn queue_for_remote_home(
    publisher: &Publisher<'_>,
    routes: &Routes,
    home: &HomeCopy,
    HomeMessage { original: message, copy }: HomeMessage<'_>,
    progress: &mut Progress,
    now: Time,
    batch: &mut Batch,
) -> Result<(), Full> {
    let is_speculative = home.is_speculative && message.tenant.table().outdated().contains_key(&home.broker);
    if is_speculative {
        match speculate::decide(publisher.shared, home.broker, copy, now) {
            Verdict::Send => {}
            Verdict::Wait => return Err(Full),
            Verdict::Drop => {
                copy.counters().dropped(DropReason::Congested, 1);
                progress.has_skipped_home = true;
                return Ok(());
            }
        }
    }

    let mut brokers = TargetBrokers::new();
    brokers.push(TargetBroker::home(home.broker, home.group));
    reserve::in_windows(publisher, &brokers, routes, || false, copy, now)?;

    let may_await = publisher.awaits_home(message, home.class);
    let is_awaited = may_await && !is_speculative;
    if is_awaited && publisher.number.is_some() && home.class != message.destination.class() {
        progress.awaited.span_classes(Queued::default());
    }
    let requester = Publisher { number: if may_await { publisher.number } else { None }, ..*publisher };
    progress.awaited.expect_answers(&requester, copy, &brokers);

    // A publisher without a number opens no receipt, so its acknowledgement does not wait for this copy.
    let publisher = Publisher { number: if is_awaited { publisher.number } else { None }, ..*publisher };
    batch.begin();
    queue::for_brokers_reliably(&publisher, routes, copy, &mut brokers, &mut progress.awaited, now, batch);

    progress.is_at_home = true;
    progress.reached.targets = 1;
    progress.reached.responders = true;
    progress.reached.pending = is_awaited;
    Ok(())
}

/// Collects the copy of a message that this broker has made itself, for one other broker and in a reliable class.
/// Nobody waits for its acknowledgement.
///
/// # Errors
/// [`Full`]. Then `session` is woken when there may be capacity.
pub(crate) fn publish_to_broker(
    shared: &Shared,
    session: &Arc<SessionHandle>,
    routes: &Routes,
    broker: TargetBroker<'_>,
    message: &Message<'_>,
    now: Time,
    batch: &mut Batch,
) -> Result<(), Full> {
    let publisher = Publisher { shared, session, number: None, is_granted: false, ingress: None };
    reserve::in_windows(&publisher, std::slice::from_ref(&broker), routes, || false, message, now)?;
    queue_for_broker(shared, session, routes, broker, message, now, batch);
    Ok(())
}

/// Like [`publish_to_broker`], but without the capacity check. If the window is full, the copy waits in its flow.
pub(crate) fn queue_for_broker(
    shared: &Shared,
    session: &Arc<SessionHandle>,
    routes: &Routes,
    broker: TargetBroker<'_>,
    message: &Message<'_>,
    now: Time,
    batch: &mut Batch,
) {
    batch.begin();
    if !message.destination.class().is_reliable() {
        relay_to(shared, routes, [broker.target].into_iter().collect(), message, now, batch);
        return;
    }
    let publisher = Publisher { shared, session, number: None, is_granted: false, ingress: None };
    let mut brokers = TargetBrokers::new();
    brokers.push(broker);
    queue::for_brokers_reliably(&publisher, routes, message, &mut brokers, &mut Awaited::default(), now, batch);
}
