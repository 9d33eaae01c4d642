//! Delivery of one message to its subscribers on this broker.
//!
//! The message comes from a session here, from a lane of a bridge, or from the stored messages of a reliable class. The
//! caller chooses its subscriptions. [`LocalDelivery`] collects the copies, in as many turns as they need, and counts
//! the sessions.
//!
//! A large fan-out must not delay other tenants. So the subscriptions are divided into *pieces* ([`DeliveryStep`]), and
//! the delivery may pause after each piece. It resumes by skipping the pieces that it has delivered.

use std::sync::Arc;

use glocal_core::call::is_reply_subject;
use glocal_core::count::Drop as DropReason;
use glocal_core::delivery::replies::ReplyRoute;
use glocal_core::home::is_for_home;
use glocal_core::limits::REPLY_ROUTE_MS;
use glocal_core::mqtt::stored::StoredReceivers;
use glocal_core::name::{NameForm, QueueGroup, RawName};
use glocal_core::queue::session::{SessionHandle, Subscription};
use glocal_core::quota::work::Work;
use glocal_core::table::{Match, SessionTarget, choose_local};
use glocal_core::time::Time;

use crate::deliver::batch::Batch;
use crate::message::matches::Pause;
use crate::message::{Full, Message, encoder};
use crate::shared::flows::LocalDelivery;

/// Work of a queue group that a frame of another broker names, in units, without the copy for its member.
const WORK_GROUP_NAMED: u32 = 60;

/// Subscriptions of one session that get a message in one step.
pub(crate) struct DeliveryStep<'f> {
    session: &'f Arc<SessionHandle>,
    form: NameForm,
    subs: &'f [Arc<Subscription>],
    /// True if this is the first piece for the session.
    is_first: bool,
    /// All plain subscriptions of the session, or none for a member of a queue group.
    plain: Option<&'f [Arc<Subscription>]>,
}

impl<'f> DeliveryStep<'f> {
    /// Returns the pieces for the plain subscriptions of a session.
    pub(crate) fn plain(target: &'f SessionTarget) -> impl Iterator<Item = Self> {
        let SessionTarget { session, form, subs } = target;
        let plain = Some(subs.as_slice());
        let pieces = subs.chunks(encoder::of(session).turn_subs_max()).enumerate();
        pieces.map(move |(at, subs)| Self { session, form: *form, subs, is_first: at == 0, plain })
    }

    /// Returns the piece for the chosen member of a queue group.
    pub(crate) fn member(sub: &'f Arc<Subscription>) -> Self {
        Self { session: sub.session(), form: sub.form(), subs: std::slice::from_ref(sub), is_first: true, plain: None }
    }
}

/// Returns true if a session gets the message for these plain subscriptions from a session store, and not as a live
/// copy.
#[inline]
fn takes_from_store(receivers: StoredReceivers, session: &SessionHandle, subs: &[Arc<Subscription>]) -> bool {
    receivers != StoredReceivers::None
        && session.is_among(receivers)
        && (receivers == StoredReceivers::All || subs.iter().any(|sub| !sub.is_lossy()))
}

/// Returns true if a message of a reliable class must wait for capacity in a session's lane.
pub(crate) fn needs_capacity(receivers: StoredReceivers, target: &SessionTarget) -> bool {
    !takes_from_store(receivers, &target.session, &target.subs) && target.subs.iter().any(|sub| sub.needs_capacity())
}

/// Queue group and its chosen member here, if it has one.
pub(crate) type GroupChoice<'f> = (&'f QueueGroup, Option<&'f Arc<Subscription>>);

/// Chooses a member here for each queue group that a message of another broker names.
pub(crate) fn members<'f>(
    found: &'f Match,
    groups: &'f [QueueGroup],
    message: &Message<'_>,
    work: &mut Work,
) -> impl Iterator<Item = GroupChoice<'f>> + use<'f> {
    work.add_many(groups.len(), WORK_GROUP_NAMED);
    let seed = if groups.is_empty() { 0 } else { message.seed() };
    let member = move |name| choose_local(found.group(name)?, seed, |sub| !sub.has_reached_max());
    groups.iter().map(move |name| (name, member(name)))
}

/// Reason why not all copies of a message are collected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Uncollected {
    /// A target is full in a reliable class, or the tenant has no memory for the list of subscribers. Nothing was
    /// collected since the last pause.
    Full,
    /// The turn is over. The next one must collect the rest.
    Paused,
}

impl From<Full> for Uncollected {
    fn from(Full: Full) -> Self {
        Self::Full
    }
}

impl From<Pause> for Uncollected {
    fn from(pause: Pause) -> Self {
        match pause {
            Pause::Turn => Self::Paused,
            Pause::Memory => Self::Full,
        }
    }
}

impl LocalDelivery {
    /// Collects the copies for a list of pieces, and continues after a pause. The caller must pass the same list each
    /// time. `may_continue` is called after each piece, and returns true if another one may follow in this turn.
    /// Returns false if pieces are left.
    pub(crate) fn deliver<'f>(
        &mut self,
        pieces: impl Iterator<Item = DeliveryStep<'f>>,
        message: &Message<'_>,
        batch: &mut Batch,
        mut may_continue: impl FnMut(&mut Batch) -> bool,
    ) -> bool {
        let mut may_follow = true;
        for DeliveryStep { session, form, subs, is_first, plain } in pieces.skip(self.pieces) {
            // Checked only if another piece follows, so that a complete delivery never counts as paused.
            if !may_follow {
                return false;
            }
            self.pieces += 1;
            if is_first {
                self.is_counted = false;
            }

            // An MQTT session that gets the message from the session store needs no live copy, but counts as reached.
            let is_served_by_store = plain.is_some_and(|plain| takes_from_store(self.stored_receivers, session, plain));
            let is_delivered = is_served_by_store || batch.deliver(session, form, subs.iter(), message);

            // A session with several pieces counts once.
            if is_delivered && !self.is_counted && subs.iter().any(|sub| !sub.is_observer()) {
                self.sessions += 1;
                self.is_counted = true;
            }
            may_follow = may_continue(batch);
        }
        true
    }

    /// Collects the copies for members of queue groups, as the last step for a message of another broker. Groups
    /// without a member are counted and passed to `on_memberless`. Withheld copies are counted. If a session may reply
    /// to the message, the route of the reply is stored.
    pub(crate) fn finish<'f>(
        &mut self,
        found: &Match,
        members: impl Iterator<Item = GroupChoice<'f>>,
        message: &Message<'_>,
        now: Time,
        batch: &mut Batch,
        mut on_memberless: impl FnMut(&QueueGroup),
    ) {
        let name = message.destination.raw();
        if let Some(withheld) = &found.withheld
            && !message.groups_only
        {
            message.tenant.note_withheld(name, withheld.plain(), now);
        }

        for (group, sub) in members {
            if let Some(sub) = sub
                && batch.deliver_to(sub, message)
            {
                self.sessions += 1;
            } else {
                message.counters().dropped(DropReason::NoMember, 1);
                if let Some(withheld) = &found.withheld {
                    message.tenant.note_withheld(name, withheld.of_group(group), now);
                }
                on_memberless(group);
            }
        }
        if self.sessions > 0 {
            remember_reply_route(found, message, now);
        }
    }
}

/// Stores the route for the reply to a message of another broker. Replies to stores and to calls need
/// none.
#[inline]
fn remember_reply_route(found: &Match, message: &Message<'_>, now: Time) {
    let Ok(reply) = RawName::parse(message.reply) else { return };
    if is_for_home(reply.as_str()) || is_reply_subject(reply.as_str()) {
        return;
    }

    let mut route = ReplyRoute::direct(message.sender.origin(), message.reply_token.unwrap_or(0));
    // Across the border of a confined region, a route also permits the reply. So none is inherited there.
    let is_permission = found.routes.is_across_border(route.origin);
    if !is_permission && !message.tenant.key().is_granted() {
        route.inherited = message.inherited.filter(|broker| !found.routes.is_across_border(*broker));
    }
    message.tenant.remember_reply(reply.as_str(), route, REPLY_ROUTE_MS, now);
}
