//! The part of a client session that the native, NATS and MQTT protocols share. It checks each publish and subscription
//! against the access policy, and then carries it out.
//!
//! The state machine of each protocol (such as [`crate::session::native`]) turns bytes into calls of `Client`, and
//! results into bytes. The *principal*, the authenticated identity, is fixed before the first byte, and the client
//! cannot change it. A refusal is counted and logged here, once, and the session continues.
//!
//! A publish takes one of two paths:
//!
//! - The *fast path*, [`Client::offer_plain`], serves a plain message to a name that the session has used before. The
//!   permit and the subscribers are cached, and the message is written into prepared frame templates.
//! - The *general path*, [`Client::offer`], serves every message. It charges the rate limits, authorizes the name,
//!   finds the subscribers, and collects the copies.
//!
//! The general path never blocks. If it cannot finish, it returns [`Unpublished::Wait`] or [`Unpublished::Later`], and
//! the machine offers the same message again. `Client` remembers the charge and the progress, so the retry neither pays
//! twice nor repeats a copy.

use std::sync::Arc;

use bytes::BytesMut;
use glocal_core::access::identity::Role;
use glocal_core::deny::{Access, Deny};
use glocal_core::home::{HomeGroup, push_group};
use glocal_core::mqtt::session_group;
use glocal_core::mqtt::share::ShareId;
use glocal_core::mqtt::stored::StoreState;
use glocal_core::name::{Class, ClassSet, Filter, QueueGroup};
use glocal_core::policy::Read;
use glocal_core::queue::inbox::Inbox;
use glocal_core::queue::sched::SessionLanes;
use glocal_core::queue::session::{Dialect, SessionHandle};
use glocal_core::quota::work::Work;
use glocal_core::sender::{self, SENDER_PREFIX};
use glocal_core::tenant::Tenant;
use glocal_core::time::Time;

use crate::deliver::batch::{Batch, Prepared};
use crate::deliver::publish::Progress;
use crate::deliver::queued::MqttFacts;
use crate::deliver::reliable::{self, PreparedPublisher};
use crate::driver::Command;
use crate::limits::WORK_OPERATION;
use crate::message::matches::MatchCache;
use crate::message::queued::Copies;
use crate::message::record::Tag;
use crate::message::sender::Sender;
use crate::message::{Body, Message, Plain};
use crate::session::event::Event;
use crate::session::puller::Puller;
use crate::shared::Shared;
use crate::shared::repeats::ServedReceivers;

mod accepted;
mod buckets;
mod cache;
mod calls;
mod device;
mod identity;
mod pending_notices;
mod publishing;
mod pulls;
mod quota;

use accepted::Accepted;
use cache::Resolution;
pub(crate) use identity::Identity;
use publishing::Publishes;
use quota::PublishQuota;

/// Size of responses to a client after which its turn ends, in bytes: a client that does not read them must not cause
/// many more.
const TURN_REPLIES_BYTES_MAX: usize = 8 * 1024;

/// Results of a session machine, which its caller must carry out.
#[derive(Debug, Default)]
pub struct Effects {
    /// Commands for the control plane, in order. The caller must not read more of this session before they have taken
    /// effect.
    pub commands: Vec<Command>,
    /// Bytes for this client, to be sent before those of its lanes.
    pub replies: BytesMut,
    /// Frames for other sessions and edges.
    pub batch: Batch,
    /// Log lines of refusals, escaped and limited in rate.
    pub denials: Vec<String>,
    /// Events of the session for advisories to its tenant.
    pub events: Vec<Event>,
    /// Log lines of permits, if they are enabled.
    pub allowances: Vec<String>,
    /// True if the session must wait for capacity or for its rate limit. The caller must pass the unread input again
    /// later.
    pub waits: bool,
    /// Latest time at which the input must be passed again, if it is known.
    pub until: Option<Time>,
    /// Size in bytes of the first incomplete operation, as far as it is known. Zero if there is none.
    pub needs: usize,
    /// True if the turn's budget is used up and work is left. The caller must pass the rest of the input again in a new
    /// turn, without reading more, even if the rest is empty.
    pub more: bool,
}

impl Effects {
    /// Begins a turn of a session with `bytes` bytes of input.
    pub(crate) fn begin(&mut self, bytes: usize) {
        self.waits = false;
        self.until = None;
        self.needs = 0;
        self.more = false;
        self.batch.work.begin();
        self.batch.reserve_for_input(bytes);
    }

    /// Flushes the batch, see [`reliable::flush`].
    pub fn flush(&mut self, shared: &Shared, now: Time) {
        reliable::flush(&mut self.batch, shared, now);
    }

    /// Returns true if the turn must end before the next operation: its budget is used up, or many replies wait for the
    /// client.
    pub(crate) fn ends_turn(&self) -> bool {
        self.batch.work.is_spent() || self.replies.len() >= TURN_REPLIES_BYTES_MAX
    }

    /// Ends the subscriptions after their last delivery.
    fn end_finished(&mut self) {
        self.commands.extend(Command::end_finished(&mut self.batch));
    }

    /// Ends a turn in the middle of a publish.
    fn pause(&mut self) -> Unpublished<'static> {
        self.end_finished();
        self.more = true;
        Unpublished::Later
    }

    /// Makes the session wait. The caller passes the rest of its input again soon, or at `until` at the latest.
    pub(crate) const fn wait(&mut self, until: Option<Time>) {
        self.waits = true;
        self.until = until;
    }
}

/// Message as a client publishes it. Its names are not checked yet.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Outgoing<'m> {
    /// Raw or qualified name.
    pub(crate) name: &'m [u8],
    /// Reply subject, or empty.
    pub(crate) reply: &'m [u8],
    /// Header block, verbatim.
    pub(crate) headers: &'m [u8],
    /// Payload, within the fabric's limit.
    pub(crate) payload: &'m [u8],
    /// Class for a raw name. The default is that of the session.
    pub(crate) class: Option<Class>,
    /// Time to live in milliseconds.
    pub(crate) ttl_ms: Option<u32>,
    /// Client's own number for the message, which its acknowledgement repeats.
    pub(crate) number: Option<u64>,
    /// Receivers that have the message from an earlier attempt.
    pub(crate) done: ServedReceivers,
    /// Present for the publish of an MQTT client at a session store.
    pub(crate) mqtt: Option<&'m MqttFacts<'m>>,
}

/// Reason why a publish was not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unpublished<'m> {
    /// This name or reply subject was refused. The refusal is not counted or logged yet.
    Denied(&'m [u8], Deny),
    /// The session must wait until the given time or, without one, for capacity in a reliable class. Then the caller
    /// must try the same publish again, before any other operation of the session.
    Wait(Option<Time>),
    /// The caller must try the same publish again, before any other operation of the session: when the commands in
    /// [`Effects::commands`] have taken effect or, if [`Effects::more`] is set, in the next turn.
    Later,
    /// The publish is above the rate limit. It was counted.
    Over {
        /// Time in milliseconds after which the client should try again.
        retry_after_ms: u32,
        /// True if the client must get an error. The refusal is counted with that error.
        is_reported: bool,
    },
}

/// Result of an accepted publish.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Published {
    /// Class of the message.
    pub(crate) class: Class,
    /// Number of sessions here and brokers elsewhere that were given a copy, without observers. Always 1 under a grant.
    pub(crate) targets: u32,
    /// True if the message asks for a reply and certainly reached no responder.
    pub(crate) no_responders: bool,
    /// True if no known stream, stored session or subscriber wants the message.
    pub(crate) is_unwanted: bool,
    /// True if the acknowledgement comes later.
    pub(crate) pending: bool,
    pub(crate) copies: Copies,
}

/// Session that may subscribe and publish.
#[derive(Debug)]
pub(crate) struct Client {
    session: Arc<SessionHandle>,
    sender: Arc<Sender>,
    default_class: Class,
    cache: MatchCache<Resolution>,
    /// True if a wait was postponed to free lists of subscribers first. The next publish then waits.
    has_deferred_wait: bool,
    /// Progress of the current publish, if it has paused or waits. Its resolution is the last entry of `cache`.
    begun: Option<Progress>,
    quota: PublishQuota,
    publishes: Publishes,
    /// Created on the session's first pull or listener.
    puller: Option<Box<Puller>>,
    /// True once the puller knows that the session has ended.
    is_closed: bool,
}

impl Client {
    /// Opens a session of a tenant. If `echo` is true, it gets its own messages, too.
    pub(crate) fn open(
        identity: &Identity,
        tenant: Arc<Tenant>,
        dialect: Dialect,
        default_class: Class,
        echo: bool,
        now: Time,
    ) -> Self {
        let shared = &identity.shared;
        let handle = shared.numbers.next_sender();
        let account = Some(Arc::clone(tenant.memory()));
        let lanes = SessionLanes::default().charged_to(account.clone()).for_tenant(tenant.key());
        // MQTT allows gaps at QoS 0, and a session of the broker itself has no connection that could be closed.
        let is_lossy = dialect == Dialect::Mqtt || identity.principal.role() == Role::Internal;
        let inbox = Inbox::new(if is_lossy { lanes } else { lanes.gapless() });
        let session = SessionHandle::new(identity.id, Arc::clone(&identity.principal), echo, inbox);
        let accepted = Accepted::new(Arc::clone(&tenant), Arc::clone(session.meter()), identity.principal.owner_hash());
        let lists = Arc::clone(tenant.claims());
        let session =
            Arc::new(session.with_dialect(dialect).charged_to(account.clone()).connected_from(identity.remote));
        Self {
            sender: Sender::local(handle, shared.own, identity.id, &identity.principal),
            session: Arc::clone(&session),
            default_class,
            cache: MatchCache::new(account, lists, Some(session)),
            has_deferred_wait: false,
            begun: None,
            quota: PublishQuota::new(tenant, now),
            publishes: Publishes::new(accepted),
            puller: None,
            is_closed: false,
        }
    }

    /// Returns the session's handle, which has its lanes.
    pub(crate) const fn handle(&self) -> &Arc<SessionHandle> {
        &self.session
    }

    /// Returns the class of publishes that name none.
    pub(crate) const fn default_class(&self) -> Class {
        self.default_class
    }

    /// Asks policy for a subscription and, if it is permitted, adds the command for it to `effects`. `tag` is the
    /// client's text for the subscription, if the client does not use numbers. Of the `local_only`
    /// subscriptions, other brokers learn only of reply inboxes.
    ///
    /// # Errors
    /// The reason for the refusal, which is not counted or logged yet.
    #[expect(clippy::too_many_arguments, reason = "called once per protocol, each argument a fact of its own type")]
    pub(crate) fn subscribe(
        &self,
        identity: &Identity,
        text: &[u8],
        queue: Option<&str>,
        sid: u32,
        tag: &[u8],
        local_only: bool,
        effects: &mut Effects,
    ) -> Result<(), Deny> {
        let policy = identity.shared.policy();
        let principal = &identity.principal;
        effects.batch.work.add(policy.sink_work(text.len()));

        let unprefixed = text.strip_prefix(SENDER_PREFIX.as_bytes());
        let text = unprefixed.unwrap_or(text);
        let filter = match self.session.dialect() {
            // A topic is a raw name in every mode of naming.
            Dialect::Mqtt if Tag::decode(tag).is_some_and(|tag| tag.has_stored_jobs) => {
                Filter::qualify(principal.tenant(), text)?.in_classes(ClassSet::UNRELIABLE)
            }
            Dialect::Mqtt => Filter::qualify(principal.tenant(), text)?,
            _ => policy.translate(principal, None, text)?.filter(principal.tenant())?,
        };
        let filter = filter.with_sender(unprefixed.is_some());

        // The queue groups of the broker's own components are closed to clients.
        let queue = queue.map(QueueGroup::parse).transpose()?;
        if let Some(group) = &queue
            && (HomeGroup::of(group).is_some()
                || ShareId::of_stand_in(group).is_some()
                || [push_group(), session_group()].contains(&group))
        {
            return Err(Deny::HomeOnly);
        }

        let permit = policy.authorize(principal, Read(filter))?;
        identity.log_allowance(Access::Read, text, permit.rule(), effects);
        if let Some(tenant) = permit.tenant()
            && permit.rule().is_observer()
        {
            tenant.counters().foreign_subscribed.add(1);
        }

        let session = Arc::clone(&self.session);
        effects.commands.push(Command::Subscribe { session, sid, tag: Box::from(tag), permit, queue, local_only });
        Ok(())
    }

    /// Publishes a simple message quickly: one without reply subject, time to live and number, with a cached resolution
    /// and prepared copies. Returns false if this is not possible now. Then the caller must use [`Self::offer`]. The
    /// rate limiter may already have charged or reserved the message.
    ///
    /// This function and its steps are always inlined. Otherwise that depends on whether the dialects share a codegen
    /// unit, and a small message can cost a third more.
    #[inline(always)]
    pub(crate) fn offer_plain(
        &mut self,
        identity: &Identity,
        class: Option<Class>,
        name: &[u8],
        body: Body<'_>,
        now: Time,
        effects: &mut Effects,
    ) -> bool {
        let shared = &identity.shared;
        let class = class.unwrap_or(self.default_class);
        // A message must not overtake an unfinished publish or a pending command.
        if self.begun.is_some() || !effects.commands.is_empty() || effects.ends_turn() {
            return false;
        }
        let Some((resolution, prepared)) = self.cache.prepared(shared, &self.sender, &self.session, class, name) else {
            return false;
        };
        if !Prepared::takes(body.payload) || sender::is_claimed(body.headers) {
            return false;
        }

        let tenant = &resolution.tenant;
        let class = resolution.class;
        let Body { headers, payload, .. } = body;
        let bytes = name.len() + headers.len() + payload.len();
        // Payment comes last, so that a message that takes the general path for another reason is not charged here.
        if self.publishes.announced_last != Some(tenant.key().own())
            || tenant.replies().is_awaited(resolution.name.name().as_str(), now)
            || effects.batch.must_wait(&self.quota.tenant, now).is_some()
            || self.quota.limiter.pay(class, bytes as u64, now).is_err()
        {
            return false;
        }

        let seq = self.publishes.last_number(class) + 1;
        let plain = Plain { tenant, class, seq, body };
        let whole = || Message { headers, payload, seq, ..resolution.pattern(&self.sender, shared.incarnation()) };
        let is_wanted = if class.is_reliable() {
            // A session store that is still opening may turn out to want the message.
            if self.has_deferred_wait || tenant.session_store() == StoreState::Opening {
                return false;
            }
            let publisher =
                PreparedPublisher { shared, session: &self.session, prepared, routes: &resolution.found.routes };
            let Ok(is_wanted) = publisher.publish(&plain, &whole(), now, &mut effects.batch) else { return false };
            self.publishes.waiting_since = None;
            is_wanted
        } else {
            effects.batch.send(prepared, &plain, whole)
        };

        self.quota.limiter.done();
        self.publishes.number_next(class);
        effects.batch.work.add(WORK_OPERATION);
        effects.batch.work.add_bytes(bytes);
        self.publishes.accepted.add(tenant, class, payload.len(), is_wanted);
        resolution.note_withheld(now);
        if !effects.batch.finished.is_empty() {
            effects.end_finished();
        }
        reliable::flush_if_large(&mut effects.batch, shared, now);
        true
    }

    /// Charges a message to the rate limits, and then publishes it. After [`Unpublished::Wait`] and
    /// [`Unpublished::Later`] the caller must call it again for the same message, which is charged only once.
    ///
    /// # Errors
    /// [`Unpublished`].
    pub(crate) fn offer<'m>(
        &mut self,
        identity: &Identity,
        outgoing: &Outgoing<'m>,
        now: Time,
        effects: &mut Effects,
    ) -> Result<Published, Unpublished<'m>> {
        if std::mem::take(&mut self.has_deferred_wait) {
            return Err(Unpublished::Wait(None));
        }

        self.pay(outgoing, now)?;

        // Only a new message waits for slow subscribers. One that has begun is completed.
        if self.begun.is_none()
            && let Some(until) = effects.batch.must_wait(&self.quota.tenant, now)
        {
            return Err(Unpublished::Wait(Some(until)));
        }

        let published = if Self::may_be_pull(outgoing) {
            self.publish_request(identity, outgoing, now, effects)
        } else {
            self.publish(identity, outgoing, true, now, effects)
        };

        // A publish that will be retried keeps its charge.
        if !matches!(published, Err(Unpublished::Wait(_) | Unpublished::Later)) {
            self.done();
        }
        if matches!(published, Err(Unpublished::Denied(..))) {
            self.session.meter().refused.add(1);
        }
        published
    }

    /// Charges a publish before [`Self::offer`]. If it is then refused without that call, [`Self::done`] must follow.
    ///
    /// # Errors
    /// [`Unpublished::Wait`] or [`Unpublished::Over`].
    pub(crate) fn pay(&mut self, outgoing: &Outgoing<'_>, now: Time) -> Result<(), Unpublished<'static>> {
        let class = outgoing.class.unwrap_or(self.default_class);
        let paid = self.quota.pay(outgoing, class, now);
        if matches!(paid, Err(Unpublished::Over { .. })) {
            self.session.meter().refused.add(1);
        }
        paid
    }

    /// Charges a subscription, its end or a ping to the rate limits, before it is carried out. Returns false if the
    /// session is above its limit. Then it must wait, and repeat the operation.
    pub(crate) fn may_command(&mut self, now: Time, effects: &mut Effects) -> bool {
        match self.quota.commands.pay(self.quota.tenant.commands(), now) {
            Ok(()) => true,
            Err(until) => {
                effects.wait(Some(until));
                false
            }
        }
    }

    /// Appends all waiting notices about publishes that have missed a broker.
    pub(crate) fn tell_missed(&mut self, effects: &mut Effects) {
        if let Some(pending_notices) = &mut self.publishes.pending_notices {
            pending_notices.write(&mut effects.replies);
        }
    }

    /// Clears the caches at the end of the session. Returns true if another turn is needed to drop their memory.
    pub(crate) fn forget(&mut self, work: &mut Work) -> bool {
        self.begun = None;
        self.cache.clear(work)
    }

    /// Discards the rest of a publish that is not tried again.
    pub(crate) fn abandon(&mut self) {
        self.begun = None;
        self.cache.abandon();
        while self.cache.settle(&mut Work::default()) {}
    }

    /// Ends the current publish, so that the next one is charged separately. [`Self::offer`] does this itself.
    pub(crate) fn done(&mut self) {
        self.quota.limiter.done();
        self.cache.abandon();
    }

    /// Drops the lists of subscribers that are not charged, unless a publish has begun. Returns true if another turn is
    /// needed.
    pub(crate) fn settle(&mut self, work: &mut Work) -> bool {
        self.begun.is_none() && self.cache.settle(work)
    }

    /// Ends the processing of the input: updates the counters, and returns unused tokens to the tenant's rate limiter.
    pub(crate) fn finish_input(&mut self, effects: &mut Effects) {
        self.publishes.accepted.flush_counters();
        if self.settle(&mut effects.batch.work) {
            // A session that waits must not keep a list of subscribers that is not charged.
            self.has_deferred_wait = effects.waits;
            effects.waits = false;
            effects.more = true;
        }
        self.quota.limiter.refund();
    }
}

#[cfg(test)]
mod tests;
