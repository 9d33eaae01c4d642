//! Appends a message to the queues of all MQTT sessions that subscribe to it.
//!
//! A message for many receivers takes several steps, and a commit may follow each step. The unfinished fan-out is then
//! stored in its own rows until the last receiver has the message. Even after a crash, every receiver therefore gets
//! the message exactly once.

use bytes::Bytes;
use glocal_core::count::Drop as DropReason;
use glocal_core::mqtt::message::Message;
use glocal_core::mqtt::share::ShareId;

use super::deliver::Offer;
use super::entry::{Audience, DemandLevel};
use super::filters::Demand;
use super::jobs::share_of;
use super::{Number, Sessions};
use crate::keeper::Keeper;
use crate::limits::MQTT_FAN_OUT_COST_MAX;

/// Work of offering a message to one session, in visits (see `Cache::visit`).
const RECEIVER_VISITS: usize = 8;
/// Work of one look-up in the index of filters, in visits.
const LOOKUP_VISITS: usize = 4;
/// Progress of appending one message to the queues of its receivers.
#[derive(Debug)]
pub(super) struct FanOut {
    /// An encoded [`Message`].
    pub(super) message: Bytes,
    pub(super) ns: u64,
    /// Receivers among this store's clients.
    pub(super) here: Audience,
    /// Receivers at other stores.
    pub(super) elsewhere: Audience,
    /// Session that has sent the message, or 0.
    pub(super) source: Number,
    /// True if a full queue for the home may drop the message, because it could not be refused. It is not stored.
    pub(super) may_drop: bool,
    /// Shares that get the message as a job. Each becomes a fan-out of its own when this one begins.
    pub(super) jobs: Box<[ShareId]>,
    /// Lowest number of a session that may still lack the message.
    pub(super) next: Number,
    /// Number under which the fan-out is stored, or `None` if it has no rows yet.
    pub(super) row: Option<u64>,
    /// Remaining receivers, highest session number first. The second value is the subscription id for a client, and the
    /// [`DemandLevel`] for a peer.
    pub(super) receivers: Option<Vec<(Number, u64)>>,
}

impl FanOut {
    pub(super) fn new(message: Bytes, ns: u64, here: Audience, elsewhere: Audience, source: Number) -> Self {
        Self {
            message,
            ns,
            here,
            elsewhere,
            source,
            may_drop: false,
            jobs: Box::default(),
            next: 0,
            row: None,
            receivers: None,
        }
    }
}

impl Sessions {
    /// Begins the fan-out of a message. It needs no read, so it may follow the other changes of a step.
    pub(super) fn begin_fan_out(&mut self, keeper: &mut Keeper, mut fan_out: FanOut) {
        let jobs = fan_out.take_jobs();
        for mut fan_out in std::iter::once(fan_out).chain(jobs) {
            // Behind an unfinished fan-out, the message is stored at once, in the next row.
            if let Some(last) = self.fan_outs.back() {
                fan_out.store(keeper, last.row.map_or(0, |row| row + 1));
                self.fan_outs.push_back(fan_out);
            } else {
                self.fan_outs.push_back(fan_out);
                self.fan_out(keeper);
            }
        }
    }

    /// Appends the oldest unfinished message to the queues of as many receivers as one step allows.
    pub(super) fn fan_out(&mut self, keeper: &mut Keeper) {
        let Some(mut fan_out) = self.fan_outs.pop_front() else { return };
        let encoded = fan_out.message.clone();
        let Some(message) = Message::decode(&encoded) else { return fan_out.delete_rows(keeper) };
        let mut receivers = match (fan_out.receivers.take(), share_of(&message)) {
            (Some(receivers), _) => receivers,
            (None, Some(share)) => self.receiver_of_job(keeper, &mut fan_out, share, &message),
            (None, None) => self.receivers(keeper, &fan_out, &message),
        };

        let cost_before = keeper.cache.cost;
        let mut copied_bytes = 0;
        let mut ids = Vec::new();
        while keeper.cache.cost - cost_before + copied_bytes < MQTT_FAN_OUT_COST_MAX
            && let Some(&(number, _)) = receivers.last()
        {
            // Take all matches of the next session, which are adjacent.
            ids.clear();
            while let Some((_, id)) = receivers.pop_if(|(next, _)| *next == number) {
                ids.push(id);
            }
            copied_bytes += encoded.len() as u64;
            keeper.cache.visit(RECEIVER_VISITS + ids.len());
            if self.peers.contains_key(&number) {
                // For a peer, `ids` holds demand levels in ascending order, and the highest applies.
                let want = ids.last().and_then(|want| DemandLevel::ALL.get(usize::try_from(*want).ok()?));
                self.offer_to_peer(keeper, number, want.copied().unwrap_or_default(), &fan_out, &message);
                continue;
            }
            let is_own = number == fan_out.source;
            let offer = Offer { message: &message, encoded: &encoded, ns: fan_out.ns, audience: fan_out.here, is_own };
            self.offer(keeper, number, &ids, offer);
        }
        self.limit_queues(keeper);

        let Some(&(next, _)) = receivers.last() else { return fan_out.delete_rows(keeper) };
        // Store the progress. Row 0 is used only if the fan-out has no row yet.
        fan_out.next = next;
        fan_out.receivers = Some(receivers);
        fan_out.store(keeper, 0);
        self.fan_outs.push_front(fan_out);
    }

    /// Chooses the receiver of a job, in the form of [`FanOut::receivers`].
    fn receiver_of_job(
        &mut self,
        keeper: &mut Keeper,
        job: &mut FanOut,
        share: ShareId,
        message: &Message<'_>,
    ) -> Vec<(Number, u64)> {
        // Unlike other messages, a job may return from a site to the home.
        job.elsewhere = Audience::Persistent;
        let Some(member) = self.member_for(keeper, share, message.name, job.source) else {
            keeper.count_dropped(DropReason::NoMember, 1);
            return Vec::new();
        };
        self.note_job(keeper, member.number);
        vec![(member.number, member.id)]
    }

    /// Returns the receivers that still lack a message, in the form of [`FanOut::receivers`].
    fn receivers(&self, keeper: &mut Keeper, fan_out: &FanOut, message: &Message<'_>) -> Vec<(Number, u64)> {
        let is_for_clients = !matches!(fan_out.here, Audience::Nobody | Audience::Silent);
        let is_for_peers = fan_out.elsewhere != Audience::Nobody;
        let as_receiver = |demand: &Demand| {
            (is_for_peers && demand.peer != fan_out.source).then_some((demand.peer, demand.want as u64))
        };
        let mut receivers = Vec::new();
        let lookups = self.filters.find(message.name, |holders| {
            if is_for_clients {
                receivers.extend(holders.subscriptions());
            }
            receivers.extend(holders.peers.iter().filter_map(as_receiver));
        });
        receivers.extend(self.assumed_for_hidden(message.name).iter().filter_map(as_receiver));
        if is_for_peers {
            self.add_unchecked(keeper, fan_out, message, &mut receivers);
        }
        // A site sends every retained message to the home, whether or not the home has subscribers.
        if is_for_peers && message.writer.is_some() && keeper.site().is_some() {
            receivers.extend(self.peers.keys().map(|home| (*home, DemandLevel::Values as u64)));
        }
        keeper.cache.visit(LOOKUP_VISITS * lookups + receivers.len());
        receivers.retain(|(number, _)| *number >= fan_out.next);
        receivers.sort_unstable_by(|one, other| other.cmp(one));
        // Several filters of one subscription can match.
        receivers.dedup();
        receivers
    }
}
