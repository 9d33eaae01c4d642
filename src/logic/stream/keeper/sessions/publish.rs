//! Accepts new messages into the MQTT session store: publishes at this broker, and retained messages from other
//! protocols.

use bytes::Bytes;
use glocal_core::count::Drop as DropReason;
use glocal_core::delivery::replies::Address;
use glocal_core::jetstream::{ApiError, ErrorKind};
use glocal_core::mqtt::class_of;
use glocal_core::mqtt::message::{Message, Writer};
use glocal_core::mqtt::stored::{Enqueued, Publish, StoredReceivers};

use super::authors::identity_in;
use super::clients::PacketIdUse;
use super::entry::Audience;
use super::fan_out::FanOut;
use super::stale::{ArrivalPath, with_arrival_path};
use super::table::{self, Outcome, Source, Value, Write};
use super::{Number, Sessions};
use crate::keeper::{Answer, Keeper, MissingRows, Operation, Progress, StepError, Target, done};
use crate::rows::Stored;

/// Source of a fan-out that no session of this store has sent.
const NO_SOURCE: Number = 0;
/// Publish that the store has accepted, and whose acknowledgement waits until the fan-out is complete.
#[derive(Debug, Default)]
pub(in crate::keeper) struct AcceptedPublish {
    /// See [`Enqueued::unretained`].
    unretained: Option<ApiError>,
}

/// Work that earlier attempts of a publish have done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum EarlierWork {
    Nothing,
    /// The receivers have the message, but it must still be retained.
    Queued,
    Complete,
}

/// Returns the acknowledgement of a publish that was appended to all its queues.
pub(super) fn queued_answer(to: Address, unretained: Option<ApiError>) -> Answer {
    Answer::new(Target::Publisher(to, Enqueued { unretained: unretained.map(Box::new) }), Bytes::new())
}

impl Sessions {
    /// Runs one step of a publish at this broker.
    pub(super) fn publish(
        &mut self,
        keeper: &mut Keeper,
        publish: &Publish,
        operation: &Operation,
    ) -> Result<Progress, StepError> {
        let accepted = keeper.job.as_deref().and_then(|job| job.find_state::<AcceptedPublish>());
        let unretained = if let Some(accepted) = accepted {
            // An earlier step has accepted the publish.
            accepted.unretained.clone()
        } else {
            if let Err(error) = self.admit_publish(keeper, publish, operation.reply.is_some()) {
                // This refusal concerns one client, so it must not count as a gap of the whole store.
                let refusal = keeper.refusal(operation, &error);
                keeper.output.answers.extend(refusal);
                return Ok(Progress::Done(()));
            }
            done!(self.accept(keeper, publish, operation.reply.is_some())?)
        };
        if self.is_behind() {
            keeper.job().put_state(AcceptedPublish { unretained: unretained.clone() });
            done!(self.catch_up(keeper)?);
        }

        let Some(to) = operation.reply.clone() else { return Ok(Progress::Done(())) };
        let answer = queued_answer(to, unretained);
        // Only MQTT limits a client's unacknowledged publishes, so a delayed acknowledgement slows only MQTT clients.
        // Publishers of other protocols are slowed by their live copies.
        if publish.key.is_none() {
            self.maintenance.slowing_peer = None;
        }
        self.answer_publisher(keeper, answer, publish.message.len() as u64);
        Ok(Progress::Done(()))
    }

    /// Begins the fan-out of a publish, unless it is a duplicate. If the message has the retain flag but cannot be
    /// retained, returns the reason. `is_awaited` is true if the publisher waits for the response.
    fn accept(
        &mut self,
        keeper: &mut Keeper,
        publish: &Publish,
        is_awaited: bool,
    ) -> Result<Progress<Option<ApiError>>, StepError> {
        done!(self.catch_up(keeper)?);
        self.maintenance.slowing_peer = None;
        let source = publish.key.as_ref().and_then(|key| self.by_key.get(key)).copied().unwrap_or(NO_SOURCE);
        let writer = Message::decode(&publish.message).and_then(|message| message.writer);
        let earlier = self.earlier_work(source, publish, writer);
        if earlier == EarlierWork::Complete {
            return Ok(Progress::Done(None));
        }
        if !self.debts.is_empty()
            && let Some(message) = Message::decode(&publish.message)
        {
            let agent = identity_in(message.author, keeper.tenant_name());
            self.supersede_will(keeper, &message, &agent, keeper.clock.ns);
        }
        if keeper.is_full {
            return Err(ApiError::no_storage().into());
        }
        if self.follows_gap(publish) {
            return Err(
                ApiError::new(ErrorKind::Unavailable, "an earlier message was not queued: publish both again").into()
            );
        }
        let [here, elsewhere] = match earlier {
            EarlierWork::Queued => [Audience::Nobody, Audience::Silent],
            _ => [publish.here, publish.elsewhere].map(Audience::of),
        };
        let jobs = if earlier == EarlierWork::Nothing { publish.jobs.clone() } else { Box::default() };
        // An isolated store queues its retained values, too, in case a path to the home is added.
        let elsewhere =
            if elsewhere == Audience::Nobody && keeper.sites.is_isolated { Audience::Silent } else { elsewhere };
        let fan_out = FanOut::new(publish.message.clone(), keeper.clock.ns, here, elsewhere, source);
        let fan_out = FanOut { may_drop: !is_awaited, jobs, ..fan_out };
        let outcome = done!(self.retain(keeper, &fan_out)?);
        if let Some(writer) = writer
            && let Some(client) = self.clients.get_mut(&source)
        {
            client.retaining_connection = Some(writer.connection);
        }
        if let Some(open) = publish.packet_id {
            let is_refused = matches!(outcome, Outcome::Refused(_));
            let fingerprint = if is_refused { unretained_fingerprint(open.fingerprint) } else { open.fingerprint };
            let taken = PacketIdUse { fingerprint, sent_at: publish.sent_at };
            self.set_unreleased(keeper, source, open.id, Some(taken));
        }
        self.fan_out_by_outcome(keeper, fan_out, &outcome);
        Ok(Progress::Done(if let Outcome::Refused(error) = outcome { Some(error) } else { None }))
    }

    /// Returns the work that a publish must skip because it is a duplicate. A known packet id alone proves nothing,
    /// because rows from a backup lack the later releases of ids.
    fn earlier_work(&self, source: Number, publish: &Publish, writer: Option<Writer>) -> EarlierWork {
        if publish.here == StoredReceivers::None && writer.is_some() {
            return EarlierWork::Queued;
        }
        let Some((client, open)) = self.clients.get(&source).zip(publish.packet_id) else {
            return EarlierWork::Nothing;
        };
        let Some(known) = client.unreleased(open.id) else { return EarlierWork::Nothing };
        if known.fingerprint == unretained_fingerprint(open.fingerprint)
            && (open.is_duplicate || known.sent_at == publish.sent_at)
        {
            return EarlierWork::Queued;
        }
        let is_same_request = known == PacketIdUse { fingerprint: open.fingerprint, sent_at: publish.sent_at };
        // Old rows have the fingerprint 0, which matches any message.
        let is_same_message = known.fingerprint == open.fingerprint || known.fingerprint == 0;
        let is_duplicate = is_same_request || (open.is_duplicate && is_same_message);
        if !is_duplicate {
            return EarlierWork::Nothing;
        }
        // The retransmission of an earlier value with QoS 1 looks like a new one, and may have replaced this value.
        let may_be_replaced = writer.is_some_and(|writer| client.retaining_connection == Some(writer.connection));
        if may_be_replaced { EarlierWork::Queued } else { EarlierWork::Complete }
    }

    /// Returns true if a publish would overtake the retransmission of an earlier publish that was refused.
    pub(super) fn follows_gap(&self, publish: &Publish) -> bool {
        publish.follows_since.is_some() && publish.follows_since <= self.gap_at
    }

    /// Writes a message to the table, if it is retained. [`Self::fan_out_by_outcome`] must follow in the same step.
    pub(super) fn retain(&self, keeper: &mut Keeper, fan_out: &FanOut) -> Result<Progress<Outcome>, MissingRows> {
        let Some(message) = Message::decode(&fan_out.message).filter(|message| message.writer.is_some()) else {
            return Ok(Progress::Done(Outcome::Changed));
        };
        // A value from another store's table has no connection, and keeps its writer.
        let has_connection = message.writer != Some(Writer::default());
        let agent = if has_connection { Some(identity_in(message.author, keeper.tenant_name())) } else { None };
        let (path, source) = if self.peers.contains_key(&fan_out.source) {
            (ArrivalPath::Peer(fan_out.source), Source::Peer)
        } else {
            (ArrivalPath::Here, Source::of_client(&message))
        };
        let message = with_arrival_path(message, path);
        table::write(keeper, Write { message: &message, ns: fan_out.ns, agent: agent.as_deref(), source })
    }

    /// Begins the fan-out of a message, unless the outcome of [`Self::retain`] shows that it is stale or redundant.
    pub(super) fn fan_out_by_outcome(&mut self, keeper: &mut Keeper, mut fan_out: FanOut, outcome: &Outcome) {
        let class = || class_of(Message::decode(&fan_out.message).map_or(1, |message| message.qos));
        match outcome {
            Outcome::Changed => {}
            // A new publish reaches its subscribers even if it leaves the table unchanged. A mere value does not.
            Outcome::Same if !fan_out.here.is_value() => {}
            Outcome::Same => return,
            Outcome::Stale if fan_out.here.is_value() => return,
            Outcome::Stale => return keeper.count_dropped_in(class(), DropReason::Late, 1),
            // The other stores still get the message as a value, because their previous value is outdated, too.
            Outcome::Cleared => keeper.count_dropped_in(class(), DropReason::NotRetained, 1),
            Outcome::Refused(_) => {
                keeper.count_dropped_in(class(), DropReason::NotRetained, 1);
                // The message still reaches its subscribers, but no other store must retain it.
                if let Some(message) = Message::decode(&fan_out.message) {
                    fan_out.message = Message { writer: None, ..message }.encode().into();
                }
            }
        }
        self.begin_fan_out(keeper, fan_out);
    }

    /// Replicates a value that a client of another protocol has written to the table.
    pub(super) fn replicate_value(&mut self, keeper: &mut Keeper, stored: &Stored) {
        if !self.peers.is_empty() {
            let Value { message, ns, .. } = Value::of(keeper, stored);
            self.begin_fan_out(keeper, FanOut::new(message, ns, Audience::Nobody, Audience::Silent, NO_SOURCE));
        }
    }
}

/// Returns the fingerprint that is stored with the packet id of a message that was queued, but not retained. It differs
/// from the message's own, so that even after a restart a retransmission is not acknowledged without being retained.
const fn unretained_fingerprint(fingerprint: u64) -> u64 {
    !fingerprint
}
