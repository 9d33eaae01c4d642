//! Messages between the clients of a tenant and its home: the broker that stores its streams.
//!
//! The home gets a copy of its own, always in an acknowledged class: `ctrl` for requests, `bulk` for messages to store.
//! At the home, copies wait in [queues](crate::shared::home_queues) with their true sender. The home responds through a
//! [port](crate::session::home_port).
//!
//! A response goes to the session that sent the request, and to no other subscriber of the reply subject. So no agent
//! can read the messages that another one pulls, or make the home write to others for it.
//!
//! A tenant's [sites](site) get their messages in the same way.
//!
//! An [inquiry](glocal_core::inquiry) and its response travel in the same way, to and from the broker that it names.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use glocal_core::access::bundle::Home;
use glocal_core::call::is_reply_subject;
use glocal_core::count::Drop as DropReason;
use glocal_core::home::{HomeGroup, is_for_home, may_be_stored};
use glocal_core::home_broker::HomeBroker;
use glocal_core::inquiry::{addressee, is_inquiry};
use glocal_core::limits::WORK_TABLE_NODE;
use glocal_core::mesh::routes::{BrokerIndex, Routes};
use glocal_core::name::{ADVISORY_TOKEN, Class, RawName};
use glocal_core::queue::pulls::SessionPulls;
use glocal_core::queue::session::SessionHandle;
use glocal_core::site::Addressed;
use glocal_core::table::{FarStreams, Match, Withholding};
use glocal_core::tenant::Tenant;
use glocal_core::time::Time;
use glocal_wire::control::Undelivered;
use parking_lot::Mutex;

use crate::deliver::batch::Batch;
use crate::deliver::{answer, routed};
use crate::message::{Full, Message};
use crate::shared::Shared;
use crate::shared::home_queues::token;

pub(crate) mod pull;
mod site;

use pull::{Status, timeout};
pub(crate) use site::enqueue;

/// Target and class of the copy that a store gets of each message with one name.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HomeCopy {
    pub(crate) broker: BrokerIndex,
    pub(crate) group: HomeGroup,
    pub(crate) class: Class,
    /// True if no broker can take the message, now or after a short interruption.
    pub(crate) is_unavailable: bool,
    /// True if the home is unreachable, and the subjects of its streams are not known here.
    pub(crate) is_presumed: bool,
    /// True if the home gets the copy only because this broker's list of its filters is not in sync. No known stream
    /// has the name, so during an outage it would count as not stored.
    pub(crate) is_speculative: bool,
    pub(crate) store: ReceivingStore,
}

/// Store that gets a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReceivingStore {
    /// The home, or the broker of an inquiry.
    Home,
    /// The site that the name addresses.
    NamedSite,
    /// The site at which the message enters.
    OwnSite,
    /// Not known before the site at which the message enters has read the subjects of its streams. The publisher must
    /// wait.
    Undecided,
    /// None. The store at which the message enters has lost its streams, and one of them may have had the subject.
    Lost,
}

impl HomeCopy {
    const fn new(broker: BrokerIndex, group: HomeGroup, class: Class) -> Self {
        Self {
            broker,
            group,
            class,
            is_unavailable: false,
            is_presumed: false,
            is_speculative: false,
            store: ReceivingStore::Home,
        }
    }

    /// Returns true if an edge has been down for so long that no message is kept for the tenant's home.
    pub(crate) fn is_cut_off(shared: &Shared, tenant: &Tenant, routes: &Routes) -> bool {
        let section = tenant.section();
        let home_broker =
            section.streams.as_ref().and_then(|terms| HomeBroker::find(&terms.home, &shared.brokers(), routes));
        home_broker.is_some_and(|HomeBroker { broker, .. }| {
            routes.outages().edge(broker).is_some() && !routes.is_missed(broker)
        })
    }

    /// Returns the copy for a name that is published at this broker and has the subscribers `found`. Returns `None` if
    /// no store wants the name.
    #[inline]
    pub(crate) fn of(shared: &Shared, tenant: &Tenant, name: RawName<'_>, found: &Match) -> Option<Self> {
        let own = if found.homes.is_empty() { None } else { Self::for_own_site(shared, tenant, name, found) };
        let copy = own.or_else(|| Self::from_anywhere(shared, tenant, name, found));
        if found.has_lost_streams { Self::for_lost_streams(shared, tenant, name, found, copy) } else { copy }
    }

    /// Returns `copy` if a known stream takes it. Otherwise the message counts as one that has missed its stream.
    #[cold]
    fn for_lost_streams(
        shared: &Shared,
        tenant: &Tenant,
        name: RawName<'_>,
        found: &Match,
        copy: Option<Self>,
    ) -> Option<Self> {
        // A home whose interest has not arrived gets every message.
        let is_known = |copy: Self| copy.broker == shared.own || found.in_sync || found.is_stored_far;
        let is_taken = copy.is_some_and(|copy| copy.group == HomeGroup::Serves && is_known(copy));
        let is_storable = may_be_stored(name) && name.tokens().next() != Some(ADVISORY_TOKEN);
        if is_taken || !is_storable || tenant.section().store_at(&shared.node).is_none() {
            return copy;
        }
        let missed = Self::new(shared.own, HomeGroup::Unknown, Class::Bulk);
        Some(Self { is_unavailable: true, is_presumed: true, store: ReceivingStore::Lost, ..missed })
    }

    /// Returns the copy for the home, or for the store or broker that the name addresses. It ignores the streams of the
    /// site at which the message enters.
    #[inline]
    pub(crate) fn from_anywhere(shared: &Shared, tenant: &Tenant, name: RawName<'_>, found: &Match) -> Option<Self> {
        let is_request = is_for_home(name.as_str());
        // A table is never in sync while a broker of the cell could refuse as a standby.
        let is_unwanted = found.homes.is_empty() && found.in_sync && !found.is_stored_far && !found.may_be_stored_far();
        if !is_request && (is_unwanted || !may_be_stored(name)) {
            return None;
        }

        // Some names choose their broker or store themselves.
        if is_inquiry(name.as_str()) {
            let broker = shared.brokers().index(&addressee(name.as_str())?)?;
            return Some(Self::new(broker, HomeGroup::Serves, Class::Ctrl));
        }
        let section = tenant.section();
        if let Some(addressed) = Addressed::parse(name.as_str()) {
            return Self::for_named_store(shared, &section, addressed, &found.routes);
        }

        Self::for_home(shared, tenant, &section.streams.as_ref()?.home, name, found)
    }

    /// Returns the copy of a request or a storable message that names no particular store.
    #[inline]
    fn for_home(shared: &Shared, tenant: &Tenant, home: &Home, name: RawName<'_>, found: &Match) -> Option<Self> {
        let home_broker = HomeBroker::find(home, &shared.brokers(), &found.routes)?;
        let broker = home_broker.broker;
        let is_reachable = broker == shared.own || found.routes.hop(broker).is_some();
        if is_for_home(name.as_str()) {
            let is_unavailable = !is_reachable && !found.routes.is_missed(broker);
            return Some(Self { is_unavailable, ..Self::new(broker, HomeGroup::Serves, Class::Ctrl) });
        }
        if !is_reachable {
            return Self::for_unreachable_home(shared, home, broker, name, found);
        }

        let group = if home_broker.is_standby() {
            group_for_refusal(shared, home, found)
        } else {
            let of_home = found.homes.iter().filter(|(at, _)| at.unwrap_or(shared.own) == broker);
            of_home.map(|(_, group)| *group).min()?
        };
        let is_unavailable = match group {
            HomeGroup::Serves => home_broker.is_standby(),
            // The home cannot read its streams, as before the import of a migration. One of them has stored this name.
            HomeGroup::Unknown => found.is_stored_far,
        };
        let is_unlisted = found.far_streams != FarStreams::Unknown && !found.is_stored_far;
        let is_speculative = is_unlisted && !home_broker.is_standby() && tenant.table().unsynced().contains(&broker);
        Some(Self { is_unavailable, is_speculative, ..Self::new(broker, group, Class::Bulk) })
    }

    /// Returns the copy for an unreachable home, if it is known or presumed to store the name. Only the copy for a
    /// known stream is kept.
    fn for_unreachable_home(
        shared: &Shared,
        home: &Home,
        broker: BrokerIndex,
        name: RawName<'_>,
        found: &Match,
    ) -> Option<Self> {
        let is_stored = group_for_refusal(shared, home, found) == HomeGroup::Serves;
        let has_unknown_streams =
            found.far_streams == FarStreams::Unknown && found.routes.outages().edge(broker).is_some();
        // Few streams store advisories, and each connection would count as a loss.
        let is_presumed = !is_stored && has_unknown_streams && name.tokens().next() != Some(ADVISORY_TOKEN);
        let is_unavailable = !is_stored || !found.routes.is_missed(broker);
        let copy = Self { is_unavailable, is_presumed, ..Self::new(broker, HomeGroup::Serves, Class::Bulk) };
        (is_stored || is_presumed).then_some(copy)
    }
}

/// Returns the group of a message for a home without a reachable active broker. The subjects of the last active broker
/// still count if they are known, so that their messages are refused or counted even if they have subscribers.
fn group_for_refusal(shared: &Shared, cell: &Home, found: &Match) -> HomeGroup {
    if found.is_stored_far {
        return HomeGroup::Serves;
    }
    let brokers = shared.brokers();
    let is_of_cell =
        |at: Option<BrokerIndex>| brokers.name(at.unwrap_or(shared.own)).is_some_and(|name| cell.contains(name));
    let groups = found.homes.iter().filter(|(at, _)| is_of_cell(*at)).map(|(_, group)| *group);
    groups.min().unwrap_or(HomeGroup::Unknown)
}

/// Returns the class of a message if this broker belongs to the tenant's cell, but is not the active one. It must
/// refuse the message itself: an origin whose message is not wanted tells the publisher that there are no responders.
fn class_for_refusal(shared: &Shared, message: &Message<'_>, found: &Match) -> Option<Class> {
    let section = message.tenant.section();
    let cell = section.streams.as_ref().map(|terms| &terms.home).filter(|home| home.is_cell())?;
    let home_broker = HomeBroker::find(cell, &shared.brokers(), &found.routes)?;
    let is_active = home_broker.broker == shared.own && !home_broker.is_standby();
    let name = message.destination.raw();
    let is_for_streams = is_for_home(name.as_str()) || may_be_stored(name);
    let must_refuse = is_for_streams && !is_active && cell.contains(&shared.node);
    if must_refuse { Some(message.destination.class()) } else { None }
}

/// Returns true if the tenant's store on this broker accepts no more copies.
pub(crate) fn is_closed(shared: &Shared, tenant: &Tenant) -> bool {
    shared.reliable.are_stores_closed.load(Ordering::Relaxed)
        && tenant.section().any_store_at(&shared.node).is_some_and(|store| !store.terms.home.is_cell())
}

/// Queues a message that another broker has sent to `group`. Returns false if this broker is not its store, or does not
/// want it.
///
/// # Errors
/// [`Full`].
pub(crate) fn accept(
    shared: &Shared,
    message: &Message<'_>,
    found: &Match,
    group: HomeGroup,
    now: Time,
) -> Result<bool, Full> {
    if is_closed(shared, message.tenant) {
        return Err(Full);
    }
    let wanted = HomeCopy::from_anywhere(shared, message.tenant, message.destination.raw(), found);
    let class = wanted.filter(|copy| copy.broker == shared.own && copy.group <= group).map(|copy| copy.class);
    if is_inquiry(message.destination.raw().as_str()) {
        return Ok(class.is_some() && shared.inquiries.push(message));
    }
    let Some(class) = class.or_else(|| class_for_refusal(shared, message, found)) else { return Ok(false) };
    if message.redelivered && class == Class::Bulk {
        // Its origin has begun a new incarnation. The message may be stored already, and only its publisher can repeat
        // it safely.
        message.tenant.counters().class(class).dropped(DropReason::Repeat, 1);
    } else {
        enqueue(shared, message, None, now)?;
    }
    Ok(true)
}

/// Delivers a response of the home to its requester on this broker. Returns false if the requester does not listen any
/// more.
///
/// # Errors
/// [`Full`].
pub(crate) fn deliver(shared: &Shared, message: &Message<'_>, now: Time, batch: &mut Batch) -> Result<bool, Full> {
    if let Some(key) = message.destination.raw().as_str().strip_prefix(glocal_core::site::COPY_INBOX_PREFIX) {
        shared.reliable.home.push_replication_response(shared, message, key)?;
        return Ok(true);
    }
    if is_reply_subject(message.destination.raw().as_str()) {
        // `hand_over` counts a loss itself.
        answer::hand_over(shared, message, now, batch);
        return Ok(true);
    }
    let requester = token(message.reply_token.unwrap_or(0), shared.incarnation());
    let inbox = message.destination.raw();
    if shared.devices.answer(requester, message.tenant, inbox.as_str(), message.payload) {
        return Ok(true);
    }

    let table = message.tenant.table();
    let class = message.destination.class();
    let (subs, nodes) = table.subscriptions_of(requester, class, inbox);
    batch.work.add(nodes.saturating_mul(WORK_TABLE_NODE));

    let Some(session) = subs.first().map(|sub| sub.session()) else { return Ok(false) };
    if is_withheld(session, message, now) {
        return Ok(false);
    }
    if session.inbox().is_closed() || session.inbox().with(|lanes| lanes.is_stuck(now)) {
        return Ok(false);
    }

    let moved = moved_pulls(session, message);
    if let Some(pulls) = moved
        && pulls.lock().keep_for_retry(inbox.as_str())
    {
        session.retry();
        return Ok(true);
    }
    // The home has lost count of these pulls. So this broker replaces the status with a timeout that names their
    // unfilled part.
    let replaced = moved.map(|pulls| timeout(pulls.lock().unfilled(inbox.as_str())));
    let headers = match &replaced {
        Some(status) => status.as_bytes(),
        None => message.headers,
    };
    let message = &Message { headers, ..*message };

    batch.begin();
    if subs.iter().any(|sub| !sub.is_observer()) && !batch.all_have_capacity(std::iter::once(session), message, now) {
        return Err(Full);
    }
    count_answer(session, message, now);
    Ok(batch.deliver_to_each(&subs, message))
}

/// Returns true if the session may not read the response or the subject that it shows. Counts the withheld copy.
fn is_withheld(session: &SessionHandle, message: &Message<'_>, now: Time) -> bool {
    let section = message.tenant.section();
    let inbox = message.destination.raw();
    // The home has checked the shown subject, too, but it may have an older bundle.
    let (name, reason) = if let Some(shown) = message.shown.and_then(|shown| RawName::parse_text(shown).ok())
        && let Err(reason) = section.check_delivery(session.principal(), shown)
    {
        (shown, reason)
    } else if let Err(reason) = section.check_response(session.principal(), inbox) {
        (inbox, reason)
    } else {
        return false;
    };
    let copy = Withholding { reason, subscriber: Arc::clone(session.principal()), copies: 1 };
    message.tenant.note_withheld(name, [&copy], now);
    true
}

/// Returns the pulls of a session if the message says that the home has lost count of them.
fn moved_pulls<'p>(session: &'p SessionHandle, message: &Message<'_>) -> Option<&'p Mutex<SessionPulls>> {
    let is_moved = message.shown == Some("") && Status::parse(message.headers) == Some(Status::Moved);
    if is_moved { session.pulls() } else { None }
}

/// Counts a response against the pulls of its inbox.
fn count_answer(session: &SessionHandle, message: &Message<'_>, now: Time) {
    let Some(pulls) = session.pulls() else { return };
    let inbox = message.destination.raw().as_str();
    if let Some(subject) = message.shown.filter(|subject| !subject.is_empty()) {
        let bytes = subject.len() + message.reply.len() + message.headers.len() + message.payload.len();
        pulls.lock().on_delivery(inbox, message.sender.origin(), bytes as u64, now);
        message.tenant.ingress().note_delivery();
    } else if let Some(Status::Ended(unfilled)) = Status::parse(message.headers) {
        pulls.lock().on_pull_ended(inbox, unfilled);
    }
}

/// Tells the home on another broker that no session has received a message or status of a consumer.
pub(crate) fn report_undelivered(shared: &Shared, message: &Message<'_>, now: Time) {
    if message.destination.class() == Class::Bulk {
        let body = Undelivered {
            token: message.reply_token.unwrap_or(0),
            inbox: message.destination.raw().as_str().to_owned(),
            reply: String::from_utf8_lossy(message.reply).into_owned(),
        };
        // If the report is lost, the lease expires.
        routed::send(shared, message.tenant, message.sender.origin(), &body.into(), now);
    }
}
