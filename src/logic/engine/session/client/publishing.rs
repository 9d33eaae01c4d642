//! The general path of a publish: it resolves the name, admits the message, collects its copies, and counts it.
//!
//! The steps run for each message, so they are inlined into [`Client::publish`].

use std::collections::BTreeSet;
use std::sync::Arc;

use glocal_core::access::identity::Role;
use glocal_core::count::Drop as DropReason;
use glocal_core::deny::{Access, Deny};
use glocal_core::keys::TenantKey;
use glocal_core::limits::{RELIABLE_WAIT_MS_MAX, WORK_TABLE_NODE};
use glocal_core::mesh::inboxes::InboxWait;
use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::name::Class;
use glocal_core::policy::Rule;
use glocal_core::tenant::Tenant;
use glocal_core::time::Time;
use hashbrown::HashSet;

use super::accepted::Accepted;
use super::cache::{Resolution, Unresolved};
use super::calls::Caller;
use super::pending_notices::PendingNotices;
use super::{Client, Effects, Identity, Outgoing, Published, Unpublished};
use crate::deliver::home::ReceivingStore;
use crate::deliver::local::Uncollected;
use crate::deliver::publish::{Progress, Publisher, Reached, publish};
use crate::deliver::queued::{Ingress, Plan};
use crate::deliver::reliable;
use crate::driver::Command;
use crate::limits::WORK_PUBLISH;
use crate::message::Message;
use crate::message::matches::{MatchCache, Pause};
use crate::message::queued::Copies;
use crate::message::sender::Sender;

/// Interval at which a publisher checks whether its site has read the subjects of its streams, in milliseconds.
const SITE_OPENING_RETRY_MS: u64 = 10;

/// State that a session keeps from one publish to the next. It is apart from the cache, from which each step borrows
/// its resolution.
#[derive(Debug)]
pub(super) struct Publishes {
    /// Last sequence number in each class, by [`Class::index`]. It is 0 before the first message.
    pub(super) seqs: [u64; 4],
    /// Time since which publishes wait for capacity. Only a completed publish of the general path or of a reliable
    /// class clears it. So after one timeout, further publishes to a full queue are refused at once.
    pub(super) waiting_since: Option<Time>,
    pub(super) accepted: Accepted,
    /// Tenants for which this session is announced as a publisher.
    pub(super) announced: HashSet<TenantKey>,
    /// Tenant of the last announced publish.
    pub(super) announced_last: Option<TenantKey>,
    /// True once the session has replied to an inbox at another broker.
    has_replied: bool,
    /// Created on the first publish without a number that misses a broker.
    pub(super) pending_notices: Option<Box<PendingNotices>>,
    /// Created on the first request under a grant.
    caller: Option<Box<Caller>>,
    /// Other brokers whose stores have got messages of this session.
    stores: BTreeSet<BrokerIndex>,
}

/// One attempt to publish a permitted message.
#[derive(Clone, Copy)]
struct Attempt<'a, 'm> {
    identity: &'a Identity,
    sender: &'a Arc<Sender>,
    outgoing: &'a Outgoing<'m>,
    resolution: &'a Resolution,
    /// True for a request that gets a response under a grant.
    is_call: bool,
    now: Time,
}

impl Client {
    /// Returns true if messages to or from a store that this session has used are delayed.
    pub(crate) fn has_delayed_store(&self, identity: &Identity, now: Time, effects: &mut Effects) -> bool {
        let stores = &self.publishes.stores;
        effects.batch.work.add_many(stores.len(), WORK_TABLE_NODE);
        stores.iter().any(|store| identity.shared.transit.is_delayed(self.tenant().key(), *store, now))
    }

    /// Asks policy for a publish and, if it is permitted, collects its copies in `effects`. If `announces` is true, the
    /// session's first publish in a tenant waits until this broker knows the interest of other brokers in that tenant.
    ///
    /// # Errors
    /// [`Unpublished`]. A publish waits for capacity for at most [`RELIABLE_WAIT_MS_MAX`]. Then it is refused, and so
    /// are the next ones until there is capacity. If a part of the message was already sent, the rest waits without
    /// this limit.
    pub(crate) fn publish<'m>(
        &mut self,
        identity: &Identity,
        outgoing: &Outgoing<'m>,
        announces: bool,
        now: Time,
        effects: &mut Effects,
    ) -> Result<Published, Unpublished<'m>> {
        effects.batch.work.add(WORK_PUBLISH);
        let shared = &identity.shared;
        let principal = &*identity.principal;
        let session = &self.session;
        let class = outgoing.class.unwrap_or(self.default_class);

        // A publish that has begun continues with the same subscribers, even if the table or the policy has changed.
        let begun = self.begun.take();
        let held = if begun.is_some() { self.cache.entries.last() } else { None };
        let resolution = match held {
            Some(resolution) => resolution,
            None => resolve(&mut self.cache, identity, class, outgoing.name, now, effects)?,
        };
        let is_call = resolution.takes_calls && !outgoing.reply.is_empty();
        let attempt = Attempt { identity, sender: &self.sender, outgoing, resolution, is_call, now };
        let ingress = Ingress { shared, session, principal, mqtt: outgoing.mqtt, number: outgoing.number };
        let mut progress = match begun {
            Some(progress) => progress,
            None => {
                if announces {
                    self.publishes.announce(attempt, effects)?;
                }
                self.publishes.begin(attempt, &ingress, &self.quota.tenant)?
            }
        };

        let cleaned = glocal_core::sender::without(outgoing.headers);
        let message = self.publishes.message(attempt, cleaned.as_deref(), progress.seq);
        let is_granted = matches!(resolution.rule, Rule::Grant(_));
        let publisher = Publisher { shared, session, number: outgoing.number, is_granted, ingress: Some(&ingress) };
        let home = if outgoing.done.store { None } else { resolution.home.as_ref() };
        let collected = publish(&publisher, &resolution.found, home, &message, &mut progress, now, &mut effects.batch);
        let reached = match collected {
            Ok(reached) => reached,
            Err(reason) => return Err(self.publishes.suspend(attempt, reason, progress, &mut self.begun, effects)),
        };

        let is_counted =
            !outgoing.is_retransmission() && principal.role() != Role::Internal && message.counts_as_usage();
        self.publishes.finish(attempt, &reached, is_counted, effects);
        let published = published(outgoing, resolution, reached, &progress);
        reliable::flush_if_large(&mut effects.batch, shared, now);
        Ok(published)
    }
}

impl Publishes {
    pub(super) fn new(accepted: Accepted) -> Self {
        Self {
            seqs: [0; 4],
            waiting_since: None,
            accepted,
            announced: HashSet::new(),
            announced_last: None,
            has_replied: false,
            pending_notices: None,
            caller: None,
            stores: BTreeSet::new(),
        }
    }

    /// Returns the sequence number of the last message in a class.
    #[inline(always)]
    pub(super) fn last_number(&self, class: Class) -> u64 {
        self.seqs.get(class.index()).copied().unwrap_or(0)
    }

    /// Counts a new message, and returns its sequence number in its class.
    #[inline(always)]
    pub(super) fn number_next(&mut self, class: Class) -> u64 {
        let Some(seq) = self.seqs.get_mut(class.index()) else { return 0 };
        *seq += 1;
        *seq
    }

    /// Tells the control plane of the session's first publish in a tenant, and of its first reply to another broker.
    /// Returns [`Unpublished::Later`] in these cases, so that the command takes effect before the publish.
    #[inline(always)]
    fn announce(&mut self, attempt: Attempt<'_, '_>, effects: &mut Effects) -> Result<(), Unpublished<'static>> {
        let Attempt { identity, resolution, now, .. } = attempt;
        let tenant = resolution.tenant.key().own();
        let commands_before = effects.commands.len();
        if self.announced_last != Some(tenant) {
            self.announced_last = Some(tenant);
            if self.announced.insert(tenant) {
                effects.commands.push(Command::PublishFrom { session: identity.id, tenant });
            }
        }
        if !self.has_replied && resolution.is_remote_reply() {
            self.has_replied = true;
            let replies = resolution.tenant.replies();
            let subject = resolution.name.name().as_str();
            let wait = InboxWait { requester: replies.requester_of(subject), age_ms: replies.idle_ms(subject, now) };
            effects.commands.push(Command::ReplyFrom { tenant, wait });
        }
        if effects.commands.len() > commands_before { Err(Unpublished::Later) } else { Ok(()) }
    }

    /// Checks a new message, opens its call, and numbers it. `own` is the session's tenant.
    #[inline(always)]
    fn begin<'m>(
        &mut self,
        attempt: Attempt<'_, 'm>,
        ingress: &Ingress<'_>,
        own: &Arc<Tenant>,
    ) -> Result<Progress, Unpublished<'m>> {
        let Attempt { identity, sender, outgoing, resolution, is_call, now } = attempt;
        check(identity, resolution, outgoing)?;
        let plan = ingress.plan(&outgoing.message(resolution, sender, 0, 0), &resolution.found);
        if plan == Plan::Undecided || resolution.home.is_some_and(|home| home.store == ReceivingStore::Undecided) {
            identity.shared.reliable.home.note_wanted(resolution.tenant.key().own());
            return Err(wait_for_opening_store(&mut self.waiting_since, outgoing.name, now));
        }
        if is_call {
            self.caller.get_or_insert_default().open(identity, own, resolution, outgoing, now)?;
        }
        let seq = self.number_next(resolution.class);
        Ok(Progress::new(seq).with_receivers(plan.queued(), outgoing.done))
    }

    /// Returns the message that goes to subscribers. `cleaned_headers` lack the header `Glocal-Sender`, if the client
    /// has written one.
    #[inline(always)]
    fn message<'a>(&'a self, attempt: Attempt<'a, 'a>, cleaned_headers: Option<&'a [u8]>, seq: u64) -> Message<'a> {
        let Attempt { identity, sender, outgoing, resolution, is_call, .. } = attempt;
        let mut message = outgoing.message(resolution, sender, identity.shared.incarnation(), seq);
        if let Some(caller) = self.caller.as_ref()
            && is_call
        {
            message.reply = caller.reply();
        }
        // A client must not name its own sender in the headers. A stream that republishes a message may do so, because
        // it passes the stored sender on.
        if let Some(headers) = cleaned_headers
            && identity.principal.role() != Role::Internal
        {
            message.headers = headers;
        }
        message
    }

    /// Returns the result of a publish whose copies are not all collected. Stores its `progress` in `begun` if the next
    /// attempt must continue it.
    #[inline(always)]
    fn suspend<'m>(
        &mut self,
        attempt: Attempt<'_, 'm>,
        reason: Uncollected,
        progress: Progress,
        begun: &mut Option<Progress>,
        effects: &mut Effects,
    ) -> Unpublished<'m> {
        let Attempt { outgoing, resolution, now, .. } = attempt;
        match reason {
            Uncollected::Paused => {
                *begun = Some(progress);
                effects.pause()
            }
            // Some receivers have the message already, so it can no longer be refused.
            Uncollected::Full if progress.is_under_way() => {
                *begun = Some(progress);
                Unpublished::Wait(None)
            }
            Uncollected::Full => {
                // An interruption only delays a message, so the time until its refusal counts from the end.
                if resolution.tenant.table().routes().is_interrupted() {
                    self.waiting_since = None;
                }
                let unpublished = wait_or_refuse(&mut self.waiting_since, outgoing.name, now);
                // A missed broker soon leaves the match. The next attempt would then succeed without a copy for it.
                if matches!(unpublished, Unpublished::Wait(_)) && resolution.found.routes.has_missed() {
                    *begun = Some(progress);
                } else {
                    self.withdraw(attempt);
                }
                unpublished
            }
        }
    }

    /// Takes back a message that has found no capacity, and of which no receiver has a copy.
    #[inline(always)]
    fn withdraw(&mut self, attempt: Attempt<'_, '_>) {
        let Attempt { identity, resolution, is_call, now, .. } = attempt;
        if let Some(caller) = self.caller.as_mut()
            && is_call
        {
            caller.withdraw(identity, resolution, now);
        }
    }

    /// Counts a message whose copies are all collected, and tells the client of the brokers that it has missed.
    #[inline(always)]
    fn finish(&mut self, attempt: Attempt<'_, '_>, reached: &Reached, is_counted: bool, effects: &mut Effects) {
        let Attempt { identity, outgoing, resolution, now, .. } = attempt;
        self.waiting_since = None;
        if let Some(seq) = self.seqs.get_mut(resolution.class.index()) {
            *seq += reached.extra_seqs;
        }

        self.accepted.add(&resolution.tenant, resolution.class, outgoing.payload.len(), reached.wanted);
        if !reached.wanted && resolution.is_reply {
            resolution.tenant.counters().class(resolution.class).dropped(DropReason::NoInbox, 1);
        }
        if !is_counted {
            self.accepted.exempt(outgoing.payload);
        }

        if let Some(store) = &resolution.home
            && store.broker != identity.shared.own
        {
            self.stores.insert(store.broker);
        }
        resolution.note_withheld(now);
        if let Some(missed) = reached.missed {
            let pending_notices = self.pending_notices.get_or_insert_default();
            pending_notices.add(missed, || missed.notice(&identity.shared, &resolution.found.routes, 0));
            pending_notices.write_due(now, &mut effects.replies);
        }
        effects.end_finished();
    }
}

impl<'m> Outgoing<'m> {
    /// Returns the message that goes to subscribers.
    pub(super) fn message(
        &self,
        resolution: &'m Resolution,
        sender: &'m Arc<Sender>,
        incarnation: u64,
        seq: u64,
    ) -> Message<'m> {
        Message {
            reply: self.reply,
            headers: self.headers,
            payload: self.payload,
            ttl_ms: self.ttl_ms,
            seq,
            reply_token: (!self.reply.is_empty()).then_some(sender.info.session),
            ..resolution.pattern(sender, incarnation)
        }
    }

    /// Returns true if an earlier attempt has reached some of its receivers.
    const fn is_retransmission(&self) -> bool {
        self.done.subscribers || self.done.store || self.done.session_store
    }
}

/// Returns the decision of the policy for a name, with its subscribers. A new decision is logged.
#[inline(always)]
fn resolve<'c, 'm>(
    cache: &'c mut MatchCache<Resolution>,
    identity: &Identity,
    class: Class,
    name: &'m [u8],
    now: Time,
    effects: &mut Effects,
) -> Result<&'c Resolution, Unpublished<'m>> {
    match cache.resolve(&identity.shared, &identity.principal, class, name, &mut effects.batch.work) {
        Ok((resolution, is_new)) => {
            if is_new {
                identity.log_allowance(Access::Write, name, &resolution.rule, effects);
            }
            Ok(resolution)
        }
        Err(Unresolved::Denied(reason)) => Err(Unpublished::Denied(name, reason)),
        Err(Unresolved::Unfound(pause)) => Err(suspend_search(pause, now, effects)),
    }
}

/// Returns the result of a publish whose subscribers are not known yet.
fn suspend_search(pause: Pause, now: Time, effects: &mut Effects) -> Unpublished<'static> {
    match pause {
        Pause::Turn => effects.pause(),
        // The session is woken when it may continue.
        Pause::Memory => Unpublished::Wait(Some(now.plus_millis(RELIABLE_WAIT_MS_MAX))),
    }
}

/// Returns the result of a publish without capacity: a wait, or a refusal after [`RELIABLE_WAIT_MS_MAX`].
fn wait_or_refuse<'m>(waiting: &mut Option<Time>, name: &'m [u8], now: Time) -> Unpublished<'m> {
    let refused_at = waiting.get_or_insert(now).plus_millis(RELIABLE_WAIT_MS_MAX);
    if now < refused_at { Unpublished::Wait(None) } else { Unpublished::Denied(name, Deny::Congested) }
}

/// Returns the result of a publish at a site that has not read the subjects of its streams yet.
#[cold]
pub(super) fn wait_for_opening_store<'m>(waiting: &mut Option<Time>, name: &'m [u8], now: Time) -> Unpublished<'m> {
    match wait_or_refuse(waiting, name, now) {
        Unpublished::Wait(_) => Unpublished::Wait(Some(now.plus_millis(SITE_OPENING_RETRY_MS))),
        refused => refused,
    }
}

fn published(outgoing: &Outgoing<'_>, resolution: &Resolution, reached: Reached, progress: &Progress) -> Published {
    let copies = copies(resolution, progress);
    if matches!(resolution.rule, Rule::Grant(_)) {
        // The sender must not learn how many subscribers another tenant has.
        return Published {
            class: resolution.class,
            targets: 1,
            no_responders: false,
            is_unwanted: false,
            pending: reached.pending,
            copies,
        };
    }
    Published {
        class: resolution.class,
        targets: u32::try_from(reached.targets).unwrap_or(u32::MAX),
        no_responders: !outgoing.reply.is_empty() && !reached.responders && resolution.found.in_sync,
        is_unwanted: resolution.is_unwanted && !outgoing.is_retransmission(),
        pending: reached.pending,
        copies,
    }
}

pub(super) fn copies(resolution: &Resolution, progress: &Progress) -> Copies {
    let is_speculative = resolution.home.is_some_and(|home| home.is_speculative);
    Copies { is_at_home: progress.is_at_home(), is_speculative, queued: progress.queued() }
}

/// Checks the size of a message and its reply subject, which may be empty.
fn check<'m>(identity: &Identity, resolution: &Resolution, outgoing: &Outgoing<'m>) -> Result<(), Unpublished<'m>> {
    let Identity { shared, principal, .. } = identity;
    let reply = outgoing.reply;
    // Messages of the broker itself pass no parser, and the next broker would close the bridge.
    if outgoing.payload.len() > shared.max_payload_bytes as usize {
        return Err(Unpublished::Denied(outgoing.name, Deny::PayloadTooLarge));
    }
    // The reply subject of a call is a name of the session's own tenant, and is checked when the call is opened.
    if reply.is_empty() || resolution.takes_calls {
        return Ok(());
    }
    let checked = shared.policy().check_reply(principal, &resolution.tenant, &resolution.rule, resolution.class, reply);
    checked.map_err(|reason| Unpublished::Denied(reply, reason))
}
