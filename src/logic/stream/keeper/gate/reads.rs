//! Authorises each read of a stored message: for the sender of a request, a consumer's worker, a source or mirror, or
//! the subscribers of another subject.

use std::sync::Arc;

use bytes::Bytes;
use glocal_core::jetstream::ApiError;
use glocal_core::sender::{self, SENDER_HEADER};

use super::{Locked, Stop, check_move};
use crate::keeper::bounds::budget::{Amount, Work};
use crate::keeper::consuming::pull::Pull;
use crate::keeper::publishing::counter::Counter;
use crate::keeper::publishing::directives::Header;
use crate::keeper::publishing::headers::{without_sender, without_status};
use crate::keeper::publishing::republish::Republication;
use crate::keeper::reading::search::check_subject;
use crate::keeper::requests::answers::rewrite_headers;
use crate::keeper::state::cache::READ_BYTES_PER_COST;
use crate::keeper::{Answer, ConsumerId, Keeper, Owner, Permissions, StepError, StreamId, Target};
use crate::key::Kind;
use crate::rows::Stored;

impl Locked {
    pub(in crate::keeper) const fn subject(&self) -> &Arc<str> {
        &self.0.subject
    }

    pub(in crate::keeper) const fn ns(&self) -> u64 {
        self.0.ns
    }

    pub(in crate::keeper) const fn headers(&self) -> &Bytes {
        &self.0.headers
    }

    pub(in crate::keeper) const fn payload_bytes(&self) -> usize {
        self.0.payload.len()
    }

    /// See [`Stored::size`].
    pub(in crate::keeper) fn size(&self) -> u64 {
        self.0.size()
    }

    /// Discards the payload, for a reader that wants only headers.
    pub(in crate::keeper) fn drop_payload(&mut self) {
        self.0.payload = Bytes::new();
    }

    /// Returns the value of a counter. This does not check permissions: the caller may show the value to a publisher
    /// only if it [may read the subject](super::Publish::is_of_reader).
    pub(in crate::keeper) fn counter(&self) -> Option<Counter> {
        Counter::of(&self.0)
    }
}

impl Keeper {
    /// Returns a message that is in the index. If it is not in memory, `ahead` messages are read.
    pub(in crate::keeper) fn message(&mut self, stream: StreamId, seq: u64, ahead: u64) -> Result<Locked, StepError> {
        let key = stream.key(Kind::Message, seq, 0);
        let end = stream.key(Kind::Message, seq + ahead, 0);
        let Some((message, has_sender)) = self.cache.value(key, end)?.and_then(Stored::decode_marked) else {
            self.note_damaged(key);
            return Err(ApiError::damaged().into());
        };
        self.cache.cost += message.size() / READ_BYTES_PER_COST;
        // Stores of earlier releases can hold messages with a status, or with an unverified sender header that their
        // publisher wrote.
        let headers = without_status(&message.headers);
        Ok(Locked(Stored { headers: if has_sender { headers } else { without_sender(headers) }, ..message }))
    }

    /// Opens a message for the response to a request. That response then waits for the tenant's rate limit, see
    /// [`Self::charge_get`].
    pub(in crate::keeper) fn release_to_request(
        &mut self,
        Locked(message): Locked,
        permissions: &dyn Permissions,
    ) -> Result<Stored, ApiError> {
        check_subject(permissions, &message.subject)?;
        self.job().has_read = true;
        Ok(message)
    }

    /// Opens a message for the first pull of a consumer. `bytes` is the size of the delivery. `is_uncovered` is true if
    /// the charge for the publish does not cover it, as for a redelivery. Returns `None` if the delivery exceeds the
    /// pull's byte limit.
    pub(in crate::keeper) fn release_to_worker(
        &mut self,
        id: ConsumerId,
        Locked(message): Locked,
        bytes: u64,
        is_uncovered: bool,
    ) -> Result<Option<Stored>, ApiError> {
        let pull = self.catalog.consumer(id)?.pulls.queue.front().ok_or_else(ApiError::bad_request)?;
        check_subject(&*pull.permissions, &message.subject)?;
        if pull.bytes.is_some_and(|left| bytes > left) {
            return Ok(None);
        }
        self.flow.count_delivery(pull, bytes, self.now);
        if is_uncovered && self.budget.is_limited() {
            let to = pull.to.clone();
            self.catalog.consumer_mut(id)?.repeats_at = self.charge(Work::Repeat, &to, Amount::message(bytes));
        }
        Ok(Some(message))
    }

    /// Returns a copy of a delivery of `bytes` bytes for another listener of its consumer, or `None` if that listener
    /// may not read it.
    pub(in crate::keeper) fn release_to_listener(
        &mut self,
        delivery: &Answer,
        pull: &Pull,
        bytes: u64,
    ) -> Option<Answer> {
        let Target::Requester { shown: Some(subject), .. } = &delivery.target else { return None };
        check_subject(&*pull.permissions, subject).ok()?;
        self.cache.cost += bytes / READ_BYTES_PER_COST;
        self.flow.count_delivery(pull, bytes, self.now);
        let target = Target::Requester { to: pull.to.clone(), shown: Some(Arc::clone(subject)) };
        Some(Answer { target, ..delivery.clone() })
    }

    /// Opens a message for a source or mirror. The rate limit is charged at the receiving store, whose window throttles
    /// the origin.
    pub(in crate::keeper) fn unlock_for_replication(
        Locked(message): Locked,
        creator: &dyn Permissions,
    ) -> Option<Stored> {
        check_subject(creator, &message.subject).ok()?;
        Some(message)
    }

    /// Returns a republished message for the subscribers of its new subject. With `may_wait`, it waits for the tenant's
    /// rate.
    pub(in crate::keeper) fn unlock_republished(
        &mut self,
        republication: &Republication,
        may_wait: bool,
    ) -> Result<Answer, Stop> {
        let Republication { message: Locked(message), subject, headers, agent } = republication;
        let agent = self.gate.agent(agent)?;
        check_subject(&*agent, &message.subject)?;
        check_move(&*agent, subject, headers)?;
        let bytes = message.size();
        if may_wait {
            self.budget.await_turn(Work::Republish, Owner::Outbox, bytes, self.now).map_err(Stop::Waits)?;
        }
        self.budget.use_turn(Work::Republish, Owner::Outbox, bytes, self.now);

        // The original sender did not write to the new subject. Other tenants may read that subject, so the header
        // names only the agent's tenant.
        let headers = if sender::read(headers).is_some() {
            let name = agent.sender().unwrap_or_default();
            let tenant = name.split('/').next().unwrap_or_default();
            rewrite_headers(&without_sender(headers.clone()), &[(SENDER_HEADER, tenant)], &[Header::DeadSender.name()])
        } else {
            super::headers::without_prefixes(headers, &[Header::DeadSender.name()])
        };
        Ok(Answer { headers, ..Answer::new(Target::Republished(Arc::clone(subject)), message.payload.clone()) })
    }
}
