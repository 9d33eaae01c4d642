//! Gives each job of a [shared subscription](glocal_core::mqtt::share) to one persistent member.
//!
//! A job is a fan-out with one receiver: a member here, or a peer that has announced one. A peer chooses again. The
//! demand for a share's filter is [`CONNECTED`] while a member is connected, and [`ASLEEP`] otherwise.
//!
//! An offline member hands its jobs on as soon as another member is connected. If its session ends, any other member
//! gets them.

use bytes::Bytes;
use glocal_core::limits::HEADERS_BYTES_MAX;
use glocal_core::mqtt::message::Message;
use glocal_core::mqtt::share::{ShareId, is_of_share, take_known_shares, with_known_shares};
use glocal_core::mqtt::stored::Subscription;
use glocal_core::name::RawFilter;

use super::entry::{Audience, DemandLevel, ForClient};
use super::fan_out::FanOut;
use super::queues::ReadEntry;
use super::{Number, Sessions};
use crate::keeper::{Keeper, MissingRows};
use crate::limits::MQTT_STEP_ITEMS_MAX;

/// Demand of a share with a connected member.
pub(super) const CONNECTED: DemandLevel = DemandLevel::Persistent;
/// Demand of a share whose members are all offline.
pub(super) const ASLEEP: DemandLevel = DemandLevel::Reliable;

/// Source of a fan-out that no session of this store has sent.
const NO_SOURCE: Number = 0;
/// Work of reading one entry, in visits (see `Cache::visit`).
const ENTRY_VISITS: usize = 8;

/// Possible receiver of a job. The least one is the best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Member {
    /// True for the peer that has sent the job. Its demand may be outdated.
    is_source: bool,
    is_asleep: bool,
    is_peer: bool,
    /// Number of entries in its queue.
    backlog: u64,
    /// See [`super::queues::Queue::last_job`].
    last_job: u64,
    pub(super) number: Number,
    /// Id of a client's subscription, or the demand of a peer, as in [`FanOut::receivers`].
    pub(super) id: u64,
}

/// Returns true for a subscription whose jobs are stored.
pub(super) fn is_share(subscription: &Subscription) -> bool {
    subscription.filters.first().is_some_and(is_of_share)
}

/// Returns the share of a message that is a job.
pub(super) fn share_of(message: &Message<'_>) -> Option<ShareId> {
    ShareId::of_job(message.headers).filter(|_| message.writer.is_none())
}

impl FanOut {
    /// Takes the jobs of a new message, each as a fan-out of its own.
    pub(super) fn take_jobs(&mut self) -> Vec<Self> {
        let shares = std::mem::take(&mut self.jobs);
        if shares.is_empty() {
            return Vec::new();
        }
        let Some(message) = Message::decode(&self.message) else { return Vec::new() };
        let job = |share: &ShareId| {
            let job = Message { writer: None, id: 0, headers: &share.job_headers(message.headers), ..message }.encode();
            Self { may_drop: self.may_drop, ..Self::job(job.into(), self.ns) }
        };
        shares.iter().map(job).collect()
    }

    fn job(message: Bytes, ns: u64) -> Self {
        Self::new(message, ns, Audience::Persistent, Audience::Persistent, NO_SOURCE)
    }
}

impl Sessions {
    /// Returns the best receiver of a job that the session `source` has sent.
    pub(super) fn member_for(&self, keeper: &mut Keeper, share: ShareId, name: &str, source: Number) -> Option<Member> {
        let member = |number, id, is_asleep| {
            let (backlog, last_job) =
                self.queues.get(number).map_or((0, 0), |queue| (queue.size.messages, queue.last_job));
            let is_peer = self.peers.contains_key(&number);
            Member { is_source: number == source, is_asleep, is_peer, backlog, last_job, number, id }
        };
        let mut members = Vec::new();
        let lookups = self.filters.find_in_share(share, name, |holders| {
            for (number, id) in holders.subscriptions() {
                let client = self.clients.get(&number).filter(|client| !client.has_ended);
                members.extend(client.map(|client| member(number, id, client.attachment.is_none())));
            }
            let demands = holders.peers.iter().filter(|demand| demand.want >= ASLEEP);
            members.extend(demands.map(|demand| member(demand.peer, CONNECTED as u64, demand.want == ASLEEP)));
        });
        keeper.cache.visit(lookups + members.len());

        // The check of the permissions is expensive, and the best member nearly always passes it.
        loop {
            let (at, _) = members.iter().enumerate().min_by_key(|(_, member)| *member)?;
            let best = members.swap_remove(at);
            let may_receive = match self.clients.get(&best.number) {
                Some(client) => keeper.may_receive(&client.credential, name),
                None => self.may_send_to_peer(keeper, best.number, name),
            };
            if may_receive {
                return Some(best);
            }
            keeper.cache.visit(members.len());
        }
    }

    /// Returns the shares that have a member for a name, here or at a peer.
    fn shares_for(&self, keeper: &mut Keeper, name: &str) -> Vec<ShareId> {
        let has_member = |share: &ShareId| {
            let mut has_member = false;
            let lookups =
                self.filters.find_in_share(*share, name, |holders| has_member |= holders.summary().has_members());
            keeper.cache.visit(lookups);
            has_member
        };
        self.filters.shares().filter(has_member).collect()
    }

    /// Returns a message for a peer with the list of the shares known here, if the peer gets all topics.
    pub(super) fn with_known_shares(&self, keeper: &mut Keeper, peer: Number, message: &Message<'_>) -> Option<Bytes> {
        let wants_all = self.filters.all.get(">")?.demand_of(peer).want == DemandLevel::Persistent;
        if !wants_all || message.qos == 0 || share_of(message).is_some() {
            return None;
        }
        let headers = with_known_shares(message.headers, &self.shares_for(keeper, message.name));
        (headers.len() <= HEADERS_BYTES_MAX).then(|| Message { headers: &headers, ..*message }.encode().into())
    }

    /// Reverses [`Self::with_known_shares`]. Also returns the shares that the peer has not known.
    pub(super) fn take_known_shares(&self, keeper: &mut Keeper, encoded: Bytes) -> (Bytes, Box<[ShareId]>) {
        let listed = Message::decode(&encoded).and_then(|message| Some((message, take_known_shares(message.headers)?)));
        let Some((message, (headers, mut known))) = listed else { return (encoded, Box::default()) };
        known.sort_unstable();
        let unknown =
            self.shares_for(keeper, message.name).into_iter().filter(|share| known.binary_search(share).is_err());
        (Message { headers: &headers, ..message }.encode().into(), unknown.collect())
    }

    /// Records that a session has got a job, so that the next job goes to another one.
    pub(super) fn note_job(&mut self, keeper: &mut Keeper, number: Number) {
        self.jobs_given += 1;
        self.queues.change(&mut keeper.cache, number).last_job = self.jobs_given;
    }

    /// Updates the demands for a client's shares after it has connected or disconnected.
    pub(super) fn follow_attachment(&mut self, keeper: &mut Keeper, number: Number) {
        let Some(client) = self.clients.get(&number) else { return };
        let (old, new) = if client.attachment.is_some() { (ASLEEP, CONNECTED) } else { (CONNECTED, ASLEEP) };
        let shares = client.subscriptions.iter().filter(|(_, subscription)| is_share(subscription));
        let filters: Vec<_> = shares
            .flat_map(|(id, share)| share.filters.iter().map(|filter| ((client.account, number, *id), filter.clone())))
            .collect();
        self.maintenance.handing_on.remove(&number);
        for (subscription, filter) in filters {
            self.change_filter(keeper, &filter, |holders| {
                holders.remove(subscription, old);
                holders.add(subscription, new);
            });
            let has_connected = self.filters.all.get(&filter).is_some_and(|holders| holders.summary().has_connected());
            if new == ASLEEP && has_connected {
                self.maintenance.handing_on.insert(number, 0);
            }
        }
    }

    /// Lets the offline members of a share hand on their jobs, because a member has connected.
    pub(super) fn wake_share(&mut self, keeper: &mut Keeper, filter: &RawFilter) {
        let Some(holders) = self.filters.all.get(filter) else { return };
        keeper.cache.visit(holders.subscriptions().len());
        for (number, _) in holders.subscriptions() {
            if self.clients.get(&number).is_some_and(|client| client.attachment.is_none() && !client.has_ended) {
                self.maintenance.handing_on.insert(number, 0);
            }
        }
    }

    /// Runs one step of searching a disconnected member's queue for jobs, from the sequence `from` on.
    pub(super) fn hand_on_next(
        &mut self,
        keeper: &mut Keeper,
        number: Number,
        mut from: u64,
    ) -> Result<(), MissingRows> {
        for step in 0..MQTT_STEP_ITEMS_MAX {
            let found =
                match self.queues.get(number).map(|queue| queue.read(&keeper.cache, number, from.max(queue.first))) {
                    // The cache is emptied only after a step that ends without missing rows.
                    Some(Err(_)) if step > 0 => break,
                    found => found.transpose()?.flatten(),
                };
            let Some(found) = found else {
                self.maintenance.handing_on.remove(&number);
                return Ok(());
            };
            keeper.cache.visit(ENTRY_VISITS);
            from = found.slot.seq + 1;
            if self.hand_on(keeper, number, &found) {
                break;
            }
        }
        self.maintenance.handing_on.insert(number, from);
        Ok(())
    }

    /// Moves an entry to another member if it is a job, and returns true in that case. Its fan-out ends the step.
    pub(super) fn hand_on(&mut self, keeper: &mut Keeper, number: Number, found: &ReadEntry) -> bool {
        let Some(entry) = ForClient::decode(&found.value) else { return false };
        // MQTT 5, section 4.8.2.
        let has_begun = entry.qos == 2 && self.queues.get(number).is_some_and(|queue| found.slot.seq < queue.sent);
        let member = Message::decode(&entry.message)
            .filter(|_| !has_begun)
            .and_then(|job| self.member_for(keeper, share_of(&job)?, job.name, NO_SOURCE));
        let has_ended = self.clients.get(&number).is_none_or(|client| client.has_ended);
        if member.is_none_or(|member| member.is_asleep && !has_ended) {
            return false;
        }
        self.queues.remove(keeper, number, found.slot);
        self.begin_fan_out(keeper, FanOut::job(entry.message, entry.ns));
        true
    }
}
