//! Connects the store of MQTT sessions to the *keeper*, the state machine of a tenant's streams, which owns and calls
//! it.
//!
//! The store is taken out of the keeper while it works, so that it can use the keeper's rows and streams.

use std::sync::Arc;

use bytes::Bytes;
use glocal_core::access::bundle::MqttTerms;
use glocal_core::count::Drop as DropReason;
use glocal_core::mqtt::stored::{Ended, Event, Notice, Request, StoreState};
use glocal_core::mqtt::{RETAINED_PREFIX, RETAINED_STREAM};
use glocal_core::name::{Class, SiteName};
use glocal_core::time::Time;

use super::peers::PEER_KEY;
use super::{Sessions, table};
use crate::keeper::bounds::ledger::Resource;
use crate::keeper::{Answer, Keeper, Operation, Owner, Permissions, Progress, StepError, Target};
use crate::key::{Key, Kind};
use crate::rows::Stored;
use crate::store::Row;

impl Keeper {
    /// Sets the limits of stored sessions. The first call must precede the reading of the rows.
    pub(crate) fn set_mqtt(&mut self, terms: MqttTerms, expects_mqtt: bool) {
        self.writers.terms = terms;
        self.writers.expects_mqtt = expects_mqtt;
        let Some(sessions) = &mut self.sessions else {
            self.sessions = Some(Box::new(Sessions::new(terms)));
            return;
        };
        sessions.terms = terms;
        sessions.maintenance.review();
        self.agenda.wake(Owner::Sessions, self.now);
    }

    /// Returns a new session store for a keeper that resets, and the notices that close the old store.
    pub(in crate::keeper) fn restart_sessions(&self) -> (Option<Box<Sessions>>, Vec<Answer>) {
        let Some(old) = &self.sessions else { return (None, Vec::new()) };
        // A store that has never opened has lost no commit, and keeps its publishers waiting.
        let has_opened = old.state != StoreState::Opening;
        let state_notice = if has_opened { Some(Notice::State(StoreState::Degraded)) } else { None };
        let notices = state_notice.into_iter().chain(old.closing_notices());
        let gap_at = if has_opened { old.gap_at.max(Some(self.now)) } else { old.gap_at };
        let new = Sessions { gap_at, debts: old.debts.after_reset(self), ..Sessions::new(old.terms) };
        (Some(Box::new(new)), notices.map(Answer::notice).collect())
    }

    /// Records that a publish was refused, so that later publishes of the MQTT client do not overtake its
    /// retransmission.
    pub(crate) fn note_unqueued(&mut self, operation: &Operation) {
        let (Some(sessions), Some(Request::Publish(publish))) = (&mut self.sessions, operation.mqtt.as_deref()) else {
            return;
        };
        // A publish that follows a gap does not extend it, or a publisher that never pauses would be refused for ever.
        if !sessions.follows_gap(publish) {
            sessions.gap_at = sessions.gap_at.max(Some(publish.sent_at));
        }
    }

    /// Calls `run` with the session store, and schedules the store's next work. Returns `None` if the store is not
    /// open.
    fn with_sessions<T>(&mut self, run: impl FnOnce(&mut Sessions, &mut Self) -> T) -> Option<T> {
        if !self.is_open() {
            return None;
        }
        let mut sessions = self.sessions.take()?;
        let result = run(&mut sessions, self);
        sessions.announce_state(self);
        if let Some(time) = sessions.wakes_at(self) {
            self.agenda.wake(Owner::Sessions, time);
        }
        self.sessions = Some(sessions);
        Some(result)
    }

    /// Loads a row of the session store. A damaged row is reported, and does not keep the streams from opening.
    pub(in crate::keeper) fn load_session_row(&mut self, row: &Row) {
        if self.sessions.as_mut().is_some_and(|sessions| sessions.load(row).is_none()) {
            self.output.damaged.push(row.key);
        }
    }

    /// Starts the session store and the counting of retained messages, after the last row is loaded.
    pub(in crate::keeper) fn open_sessions(&mut self) {
        self.open_writers();
        self.with_sessions(Sessions::start);
        let is_on = self.sessions.is_some();
        if !self.follow_retained(is_on) && is_on {
            // The retained messages were written without a session store, so no other store has followed them.
            self.with_sessions(Sessions::compare_values);
        }
    }

    /// Records whether a session store replicates the changes of retained messages. Returns the previous value.
    pub(in crate::keeper) fn follow_retained(&mut self, is_followed: bool) -> bool {
        let Ok(id) = self.catalog.stream_id(RETAINED_STREAM) else { return false };
        let Ok(stream) = self.catalog.stream_mut(id) else { return false };
        let was_followed = std::mem::replace(&mut stream.row.is_followed, is_followed);
        if was_followed != is_followed {
            self.cache.touch(id.key(Kind::Stream, 0, 0));
        }
        was_followed
    }

    /// Returns the value of a row that the session store encodes only for the commit.
    pub(in crate::keeper) fn session_row(&self, key: Key) -> Option<Bytes> {
        match &self.sessions {
            Some(sessions) if Sessions::is_queue_row(key) => sessions.encode_queue(key),
            _ => self.cache.encoded(key),
        }
    }

    /// Runs one step of a connection's request.
    pub(in crate::keeper) fn serve_session(&mut self, operation: &Operation) -> Result<Progress, StepError> {
        let Some(request) = operation.mqtt.as_deref() else { return Ok(Progress::Done(())) };
        if let Some(result) = self.with_sessions(|sessions, keeper| sessions.serve(keeper, request, operation)) {
            return result;
        }
        // Without an open session store, each request gets an empty or negative response.
        match request {
            Request::Open(attachment, _) => self.notify_now(Notice::Event(*attachment, Event::Detached)),
            Request::End(end) => self.notify(Notice::Ended(Arc::clone(end), Ended::default())),
            _ => self.answer(operation, Bytes::new()),
        }
        Ok(Progress::Done(()))
    }

    /// Runs one step of a peer's request. Returns `None` if this store has no sessions.
    pub(in crate::keeper) fn serve_peer(&mut self, operation: &Operation) -> Option<Result<Progress, StepError>> {
        self.with_sessions(|sessions, keeper| sessions.serve_peer(keeper, operation))
    }

    /// Runs one step of timed work, and returns the time of the next step.
    pub(in crate::keeper) fn maintain_sessions(&mut self) -> Result<Progress<Option<Time>>, StepError> {
        // Without a session store, the retained messages are counted here. Otherwise, the store's maintenance does it.
        if self.sessions.is_none() && self.has_uncounted_retained() {
            self.count_retained()?;
            return Ok(Progress::More);
        }
        let next = self.with_sessions(|sessions, keeper| sessions.work(keeper).map(|()| sessions.wakes_at(keeper)));
        Ok(Progress::Done(next.transpose()?.flatten()))
    }

    /// Replicates a message to the other stores, if a client of another protocol has stored it as a retained message.
    #[inline]
    pub(in crate::keeper) fn note_appended(&mut self, message: &Stored) {
        if self.sessions.is_some() && message.subject.starts_with(RETAINED_PREFIX) {
            self.with_sessions(|sessions, keeper| sessions.replicate_value(keeper, message));
        }
    }

    /// Runs one step of the import of a retained value. The other stores get the value when the import is complete.
    pub(in crate::keeper) fn import_value(
        &mut self,
        message: &crate::protocol::Message,
        administrator: &dyn Permissions,
    ) -> Result<Progress, StepError> {
        let crate::protocol::Message { subject, ns, headers, payload, .. } = message.clone();
        let value = Stored { subject, ns, headers, payload };
        Self::check_imported_value(&value, administrator)?;
        table::import(self, &value)
    }

    /// Compares the retained messages of the stores again, if a request has deleted or imported some of them.
    pub(in crate::keeper) fn note_api_request(&mut self, tokens: &[&str]) {
        if let ["STREAM", "PURGE" | "DELETE", RETAINED_STREAM]
        | ["STREAM", "MSG", "DELETE", RETAINED_STREAM]
        | ["MIGRATE", "OPEN", RETAINED_STREAM] = tokens
        {
            self.with_sessions(Sessions::compare_values);
        }
    }

    /// Handles the response of a peer. Returns false if the key is not that of a peer session.
    pub(in crate::keeper) fn handle_peer_response(
        &mut self,
        from: Option<&SiteName>,
        key: &str,
        payload: &Bytes,
    ) -> bool {
        if key != PEER_KEY {
            return false;
        }
        self.with_sessions(|sessions, keeper| sessions.receive_part(keeper, from, payload));
        true
    }

    pub(in crate::keeper) fn set_peer_reachable(&mut self, site: Option<&SiteName>, is_reachable: bool) {
        self.with_sessions(|sessions, keeper| sessions.set_reachable(keeper, site, is_reachable));
    }

    /// Returns the estimated memory of the session store, in bytes.
    pub(in crate::keeper) fn session_bytes(&self) -> u64 {
        let inbound_bytes = self.sessions.as_ref().map_or(0, |sessions| sessions.inbound_bytes());
        self.ledger.total(Resource::Memory) + self.ledger.total(Resource::OwedWills) + inbound_bytes
    }

    /// Sends a notice to the broker after the next commit.
    pub(super) fn notify(&mut self, notice: Notice) {
        self.output.answers.push(Answer::notice(notice));
    }

    /// Sends a notice to the broker without waiting for a commit.
    pub(super) fn notify_now(&mut self, notice: Notice) {
        self.output.heartbeats.push(Answer::notice(notice));
    }

    /// Counts drops in `ctrl`. A message that may have QoS 0 needs [`Self::count_dropped_in`].
    pub(in crate::keeper) fn count_dropped(&mut self, reason: DropReason, messages: u64) {
        self.count_dropped_in(Class::Ctrl, reason, messages);
    }

    /// Reports dropped messages to the broker. Consecutive drops of the same class and reason share one notice.
    pub(super) fn count_dropped_in(&mut self, class: Class, reason: DropReason, messages: u64) {
        match self.output.heartbeats.last_mut().map(|last| &mut last.target) {
            Some(Target::Broker(Notice::Dropped { class: of, reason: last, messages: count }))
                if (*of, *last) == (class, reason) =>
            {
                *count += messages;
            }
            _ if messages > 0 => self.notify_now(Notice::Dropped { class, reason, messages }),
            _ => {}
        }
    }
}
