//! Connects an MQTT session to the broker's *session store*, which keeps persistent sessions on disk. It opens the
//! stored session, handles the store's events, and releases or ends the session.
//!
//! A persistent session belongs to the store. A connection attaches to it, and keeps none of its state afterwards. A
//! clean session is registered with the store at its first subscription, and continues without the store if that fails.
//!
//! When a store opens, it takes over the sessions that began in memory, including parked ones. Their earlier messages
//! stay in memory.

use std::sync::Arc;

use glocal_core::access::identity::{Credential, Role};
use glocal_core::home_broker::HomeBroker;
use glocal_core::limits::{MQTT_PARKED_SECONDS_MAX, MQTT_STORE_RETRY_MS};
use glocal_core::mqtt::class_of;
use glocal_core::mqtt::message::{Message, Writer};
use glocal_core::mqtt::stored::{Attachment, Delivery, Event, Open, Opened, Request, StoreState, StoredReceivers};
use glocal_core::sender;
use glocal_core::time::{Time, UnixTime};
use glocal_wire::mqtt::{Code, Qos, Step, encode, names};

use super::attachment::{Attached, Stored};
use super::end::{MqttEnd, Refusal};
use super::outbox::{Arrival, Entry, EntryKind};
use super::overlap::Overlap;
use super::state::{Phase, State};
use crate::limits::{MQTT_REPEAT_MS_MAX, WORK_SESSION_COPY};
use crate::message::record::{Record, Retain};
use crate::session::client::Effects;

const NO_ACTIVE_BROKER: &str = "the tenant's cell is changing its active broker: connect again";

/// Converts a delivery from the store to the record format of the lanes. `headers`, if given, replace the message's.
pub(super) fn record_of<'d>(delivery: &'d Delivery, message: &Message<'d>, headers: Option<&'d [u8]>) -> Record<'d> {
    Record {
        qos: Qos::from_bits(delivery.qos).unwrap_or(Qos::One),
        retain: if delivery.is_retained { Retain::Always } else { Retain::Never },
        share: None,
        ids: &delivery.ids,
        name: message.name.as_bytes(),
        reply: message.reply,
        headers: headers.unwrap_or(message.headers),
        payload: message.payload,
    }
}

/// Returns the time at which a message was published.
pub(super) const fn published_at(arrival: Arrival) -> Time {
    Time(arrival.at.0.saturating_sub(arrival.age_ms.saturating_mul(1000)))
}

/// Returns the class and the age of a delivery.
pub(super) const fn arrival_of(delivery: &Delivery, now: Time) -> Arrival {
    let age_ms = delivery.age_ms.saturating_add(now.micros_since(delivery.made_at) / 1000);
    Arrival { class: class_of(delivery.qos), at: now, age_ms, entry: None }
}

impl State {
    /// Prepares the session for a new connection. `random` is 64 random bits.
    ///
    /// # Errors
    /// Fails if the tenant's sessions are in a cell without an active broker, because no message of the client could be
    /// queued.
    pub(super) fn begin_connection(&mut self, random: u64, has_will: bool, now: Time) -> Result<(), MqttEnd> {
        let state = self.client.tenant().session_store();
        let Stored { attempt, via_store, is_persistent, .. } = self.store;
        self.store = Stored {
            state,
            attempt,
            via_store,
            is_persistent: is_persistent && state != StoreState::Off,
            connection: u32::try_from(random >> 32).unwrap_or(0),
            connected_at: now,
            is_ordered: has_will,
            began_without_stored_sessions: self.client.tenant().section().mqtt().is_none(),
            ..Stored::default()
        };
        if !self.store.is_persistent {
            self.handle().set_receiver_group(StoredReceivers::None);
        }
        self.store.active = self.active_elsewhere();
        if self.store.active.is_some_and(HomeBroker::is_standby) {
            return Err(MqttEnd::refused(Code::ServerUnavailable, NO_ACTIVE_BROKER));
        }
        Ok(())
    }

    /// Returns the broker that serves the tenant's cell, if the cell stores the sessions and this broker stands by.
    fn active_elsewhere(&self) -> Option<HomeBroker> {
        let shared = &self.identity.shared;
        let tenant = self.client.tenant();
        let section = tenant.section();
        let cell = &section.streams.as_ref()?.home;
        if !cell.is_cell() {
            return None;
        }
        let stands_by = self.store.state == StoreState::Off && section.mqtt().is_some() && cell.contains(&shared.node);
        if !stands_by {
            return None;
        }
        HomeBroker::find(cell, &shared.brokers(), tenant.table().routes())
    }

    /// Opens the stored session of a new connection. Returns false until its subscriptions are in force.
    pub(super) fn open_stored(&mut self, now: Time, effects: &mut Effects) -> bool {
        let Phase::Greeting(greeting) = &mut self.phase else { return true };
        if let Some(is_clean) = greeting.opens_clean.take()
            && self.store.state != StoreState::Off
        {
            if is_clean && !self.options.is_persistent() {
                self.send_to_store(Request::Discard(self.key()), now);
            } else {
                self.attach(is_clean, now);
            }
        }
        if let Some(attached) = &self.store.attached
            && !attached.is_open
        {
            effects.wait(attached.deadline());
            return false;
        }
        effects.more = !effects.commands.is_empty() || !self.store.unrestored.is_empty();
        !effects.more
    }

    /// Attaches the connection to the store, and gives the store the session's subscriptions.
    pub(super) fn attach(&mut self, is_clean: bool, now: Time) {
        let has_missed_values = self.store.retries_at.take().is_some();
        self.store.attempt += 1;
        let attachment = Attachment { session: self.identity.id, attempt: self.store.attempt };
        let expiry_seconds = self.options.expiry_seconds;
        let will = if let Phase::Greeting(greeting) = &self.phase { &greeting.will } else { &self.will };
        let will = match will {
            Some(will) if self.options.is_persistent() => Some(self.stored_will(will, self.store.connected_at)),
            _ => None,
        };
        self.store.has_will = will.is_some();
        let is_takeover = !self.store.is_persistent && self.deferred.is_none() && !self.subscriptions.is_empty();
        if is_takeover {
            self.overlap = Some(Overlap::begin(self.overlap.take(), now));
        }
        let live_until = self.overlap.as_ref().map_or(Time::IMMEDIATELY, |overlap| overlap.until());
        self.handle().set_live_until(live_until);
        let credential = Credential::encode(&self.identity.principal).into();
        let open = Open {
            key: self.key(),
            credential,
            connection: self.store.connection,
            is_clean,
            expiry_seconds,
            will,
            live_until,
        };

        let mut attached =
            Attached::new(Arc::clone(&self.identity.shared), self.client.caller(), attachment, expiry_seconds);
        attached.is_takeover = is_takeover;
        attached.send_request(Request::Open(attachment, open), now);
        self.store.attached = Some(Box::new(attached));
        if self.options.is_persistent() {
            self.outbox.leave_ids_to_store(self.store.connection);
        }
        if is_takeover {
            self.move_subscriptions(has_missed_values, now);
        } else {
            self.register_with_store(has_missed_values, now);
        }
    }

    /// Gives the store subscriptions that are already in force. To each publisher here, this is one atomic step, so its
    /// message arrives either live or from the store.
    fn move_subscriptions(&mut self, has_missed_values: bool, now: Time) {
        let shared = Arc::clone(&self.identity.shared);
        let mut takeovers = shared.devices.store_takeovers.write();
        *takeovers += 1;
        self.handle().set_store_takeover(*takeovers);
        self.register_with_store(has_missed_values, now);
    }

    /// Sends the subscriptions to the store, and from then on ignores the live copies of messages that it delivers.
    fn register_with_store(&mut self, has_missed_values: bool, now: Time) {
        // A session that was stored until now counts as persistent until the store responds.
        let is_persistent = self.options.is_persistent() || self.store.is_persistent;
        self.register_subscriptions(has_missed_values, now);
        self.handle().set_receiver_group(if is_persistent {
            StoredReceivers::Persistent
        } else {
            StoredReceivers::All
        });
    }

    /// Moves an in-memory session to the store. If the client connected before the plan enabled stored sessions, its
    /// old stored session is deleted, so that the old queue is not delivered after newer messages.
    fn hand_over(&mut self, now: Time) {
        let ends_old = std::mem::take(&mut self.store.began_without_stored_sessions);
        self.attach(ends_old || !self.options.is_persistent(), now);
    }

    /// Handles expired timers and changes of the store's state, and attaches the session if it needs the store.
    pub(super) fn tend_store(&mut self, now: Time, effects: &mut Effects) {
        self.store.via_store.expire(now);
        self.tend_overlap(now);
        let state = self.client.tenant().session_store();
        if let Phase::Away { since, .. } = self.phase {
            return self.hand_over_parked(state, since, now, effects);
        }
        if state == StoreState::Off && self.store.state == state && self.store.active.is_none() {
            return;
        }
        let has_changed = std::mem::replace(&mut self.store.state, state) != state;
        if has_changed || self.store.active.is_some() {
            self.follow_active_broker();
        }

        self.detach_if_silent(now, effects);
        self.restore_subscriptions(now, effects);
        if self.store.attached.is_some() || self.store.retries_at.is_some_and(|time| now < time) {
            return;
        }
        let needs_store = self.options.is_persistent() || !self.subscriptions.is_empty();
        let may_attach = matches!(self.phase, Phase::Connected) && self.deferred.is_none() && self.end.is_none();
        if state == StoreState::Open && needs_store && may_attach {
            self.hand_over(now);
        } else if let Some(time) = &mut self.store.retries_at {
            *time = now.plus_millis(MQTT_STORE_RETRY_MS);
        }
    }

    /// Closes the connection if this broker is a standby, and its cell has changed or lost its active broker.
    fn follow_active_broker(&mut self) {
        let active = self.active_elsewhere();
        // The previously active broker may have lost messages that this broker has not acknowledged yet.
        let has_moved = self.store.active.is_some() && self.store.active != active;
        if has_moved || active.is_some_and(HomeBroker::is_standby) {
            self.answers.refuse_all(&Refusal { code: Code::Unspecified, text: NO_ACTIVE_BROKER.to_owned() });
            self.end.get_or_insert(MqttEnd::refused(Code::ServerUnavailable, NO_ACTIVE_BROKER));
        }
        self.store.active = active;
    }

    /// Stops accepting live copies when the overlap after a move to the store has ended, and later frees its state.
    fn tend_overlap(&mut self, now: Time) {
        if let Some(overlap) = &mut self.overlap
            && overlap.poll_ended(now)
        {
            self.handle().set_live_until(Time::IMMEDIATELY);
        }
        if matches!(self.phase, Phase::Connected) {
            self.overlap.take_if(|overlap| overlap.is_stale(self.store.connected_at, now));
        }
    }

    /// Performs the next step of moving a parked session from memory to the store.
    fn hand_over_parked(&mut self, state: StoreState, since: Time, now: Time, effects: &mut Effects) {
        self.detach_if_silent(now, effects);
        if let Some(mut attached) = self.store.attached.take_if(|attached| attached.deadline().is_none()) {
            let absent_seconds = u32::try_from(now.micros_since(since) / 1_000_000).unwrap_or(u32::MAX);
            let left_seconds = self.options.expiry_seconds.saturating_sub(absent_seconds);
            attached.expiry_seconds = if self.is_kept() { left_seconds } else { 0 };
            self.store.unrestored = Vec::new();
            self.outbox.forget_entries();
        }
        let is_in_memory = self.is_kept() && !self.store.is_persistent && self.store.attached.is_none();
        if !is_in_memory || state != StoreState::Open {
            // The store wakes the session when it opens.
            self.store.retries_at = None;
        } else if self.store.retries_at.is_none_or(|time| time <= now) {
            self.hand_over(now);
        }
    }

    fn detach_if_silent(&mut self, now: Time, effects: &mut Effects) {
        if let Some(attached) = &self.store.attached
            && let Some(deadline) = attached.deadline()
            && deadline <= now
        {
            self.detach("the store of sessions has not answered in time", now, effects);
        }
    }

    /// Handles an event of the store.
    pub(super) fn on_store_event(&mut self, attempt: u32, event: Event, now: Time, effects: &mut Effects) {
        let Some(attached) = &mut self.store.attached else { return };
        if attached.attachment.attempt != attempt {
            // The event belongs to an earlier attachment.
            return;
        }
        attached.restart_timeout(now);
        match event {
            Event::Opened(opened) => {
                attached.is_open = true;
                self.on_opened(*opened);
            }
            Event::Declined => {
                self.store.is_persistent = false;
                self.continue_in_memory(effects);
            }
            Event::Detached => {
                // Only the first reason is sent to the client, so check first whether an operator has removed the
                // session.
                self.follow_disconnect();
                self.detach("the store of sessions has begun again: connect again", now, effects);
            }
            Event::Subscribed(refused) => {
                attached.changes = attached.changes.saturating_sub(1);
                self.on_registered(&refused, effects);
            }
            Event::Delivery(delivery) => self.on_delivery(&delivery, now, effects),
            Event::Value(value) => self.on_value(*value, now),
            Event::Received(id) => self.outbox.release(id, &self.options, &mut effects.replies),
            Event::Released(id) => {
                attached.releases = attached.releases.saturating_sub(1);
                encode::step(&mut effects.replies, self.options.version, Step::Complete, id, Code::Success, &[]);
            }
        }
    }

    /// Handles the store's refusal to open the session.
    pub(super) fn on_open_refused(&mut self, attempt: u64, refusal: &Refusal, now: Time, effects: &mut Effects) {
        if self.store.attached.as_ref().is_some_and(|attached| u64::from(attached.attachment.attempt) == attempt) {
            self.detach(&refusal.text, now, effects);
        }
    }

    fn on_opened(&mut self, Opened { is_present, is_persistent, subscriptions, releasing }: Opened) {
        if let Phase::Greeting(greeting) = &mut self.phase {
            // For a stored session, only the store decides Session Present. Its parked state in memory is not enough.
            greeting.is_present = is_present || (greeting.is_present && !self.store.is_persistent);
        }
        self.store.is_persistent = is_persistent;
        self.store.unrestored = subscriptions;
        if is_persistent {
            self.handle().set_receiver_group(StoredReceivers::Persistent);
            self.outbox.leave_ids_to_store(self.store.connection);
        }
        for id in releasing {
            self.outbox.resume_release(id);
        }
    }

    /// Detaches the connection after a fault of the store. A client that may have a stored session must connect again.
    fn detach(&mut self, reason: &str, now: Time, effects: &mut Effects) {
        // A parked session is attached only while it moves to the store. The move is retried from the start.
        self.store.is_persistent &= !matches!(self.phase, Phase::Away { .. });
        if self.store.is_persistent || matches!(self.phase, Phase::Greeting(_)) {
            self.end.get_or_insert(MqttEnd::refused(Code::ServerUnavailable, reason));
            self.answers.on_session_store_restart(&Refusal { code: Code::Unspecified, text: reason.to_owned() });
            // The live copies that the session ignores are still queued for it.
            self.store.attached = None;
            return self.outbox.forget_entries();
        }
        self.store.retries_at = Some(now.plus_millis(MQTT_STORE_RETRY_MS));
        self.continue_in_memory(effects);
    }

    /// Stops using the store, and continues as an in-memory session.
    fn continue_in_memory(&mut self, effects: &mut Effects) {
        self.handle().set_receiver_group(StoredReceivers::None);
        self.store.attached = None;
        self.outbox.forget_entries();
        if self.deferred.as_ref().is_some_and(|answer| answer.is_registered) {
            self.write_deferred(effects);
        }
    }

    fn on_delivery(&mut self, delivery: &Delivery, now: Time, effects: &mut Effects) {
        let Delivery { seq, is_duplicate: may_be_duplicate, .. } = *delivery;
        let qos = Qos::from_bits(delivery.qos).unwrap_or(Qos::One);
        let message = Message::decode(&delivery.message);
        let id = message.map_or(0, |message| message.id);
        // A retained value from the store's table has the default writer, because no connection has just written it.
        let is_value = message.is_some_and(|message| message.writer == Some(Writer::default()));
        let kind = if !is_value {
            EntryKind::Message
        } else if delivery.is_initial && !may_be_duplicate {
            EntryKind::InitialValue
        } else {
            EntryKind::Value
        };
        let has_packet_id = self.store.is_persistent && qos != Qos::Zero;
        let entry = Entry { seq, id, may_be_duplicate, has_packet_id, kind };
        let Some(message) = message.filter(|message| !names::is_reserved(message.name.as_bytes())) else {
            return self.outbox.give_up(entry, qos);
        };
        effects.batch.work.add(WORK_SESSION_COPY);
        effects.batch.work.add_bytes(delivery.message.len());
        let with_sender = if delivery.wants_sender { self.with_sender(&message) } else { None };
        let record = record_of(delivery, &message, with_sender.as_deref());
        let arrival = Arrival { entry: Some(entry), ..arrival_of(delivery, now) };
        self.client.tenant().counters().class(arrival.class).delivered.add(1);
        self.outbox.hold(&record, arrival);
    }

    /// Holds back a retained value for a new subscription, so that its live copy has time to arrive.
    fn on_value(&mut self, value: Delivery, now: Time) {
        let capacity_bytes = self.client.tenant().memory().holder_capacity();
        let Some(recent) = &mut self.recent else { return };
        if !recent.offer(value, capacity_bytes, now) {
            self.count_not_retained(1);
        }
    }

    /// Returns the headers of a message with the sender header added. For a sender of another tenant, the header names
    /// only the tenant.
    fn with_sender(&self, message: &Message<'_>) -> Option<Vec<u8>> {
        let author = Credential::decode(message.author, UnixTime(0))?.principal(Role::Tenant);
        let is_own = author.tenant() == self.identity.principal.tenant();
        let name = if is_own { sender::value_of(&author) } else { author.tenant().to_string() };
        sender::with(message.headers, &name)
    }

    /// Handles `PUBREL`. Returns false if the session is not stored. Otherwise `PUBCOMP` waits for the commit, because
    /// the client may then use the id for a new message.
    pub(super) fn release_stored(&mut self, id: u16, now: Time) -> bool {
        let key = self.key();
        if !self.store.is_persistent {
            return false;
        }
        let Some(attached) = &mut self.store.attached else { return false };
        attached.send_request(Request::Release { key, packet_id: id, attachment: Some(attached.attachment) }, now);
        attached.releases += 1;
        true
    }

    /// Reports completed deliveries to the store, and the packet ids that a refusal has freed.
    pub(super) fn report_to_store(&mut self, now: Time) {
        for id in self.answers.take_freed() {
            if self.store.is_persistent {
                self.send_to_store(Request::Release { key: self.key(), packet_id: id, attachment: None }, now);
            }
        }
        let acknowledgements = self.outbox.take_acknowledgements();
        if let Some(attached) = &self.store.attached
            && !acknowledgements.is_empty()
        {
            self.send_to_store(Request::Acknowledge(attached.attachment, acknowledgements), now);
        }
    }

    /// Detaches from the store when the connection closes, and decides how long the remaining state stays in memory.
    pub(super) fn leave_store(&mut self, now: Time) {
        self.report_to_store(now);
        let is_unknown_to_client = matches!(&self.phase, Phase::Greeting(greeting) if !greeting.is_present);
        let is_removed = self.handle().is_disconnected();
        if let Some(mut attached) = self.store.attached.take() {
            // A client that never received `CONNACK` has not learned that its session is new, so that session is
            // deleted.
            let must_delete = is_removed || (is_unknown_to_client && attached.is_open);
            attached.expiry_seconds = if must_delete { 0 } else { self.options.expiry_seconds };
        }
        self.store.retries_at = None;
        self.store.unrestored = Vec::new();
        self.outbox.forget_entries();

        let mut seconds = MQTT_PARKED_SECONDS_MAX;
        if !self.store.is_persistent {
            self.handle().set_receiver_group(StoredReceivers::None);
        } else if self.handover.is_none() {
            // Only shared subscriptions need the session in memory for long.
            let is_in_use = !self.answers.is_empty() || self.outbox.len() > 0 || self.overlap.is_some();
            let repeat_seconds = if is_in_use { u32::try_from(MQTT_REPEAT_MS_MAX / 1000).unwrap_or(0) } else { 0 };
            seconds = repeat_seconds.max(self.will.as_ref().map_or(0, |will| will.delay_seconds));
        }
        self.options.expiry_seconds = self.options.expiry_seconds.min(seconds);
    }

    /// Deletes the store's copy of the will once the session no longer has a will.
    pub(super) fn end_stored_will(&mut self, now: Time) {
        if self.will.is_none() && std::mem::take(&mut self.store.has_will) {
            self.send_to_store(Request::EndWill { key: self.key(), connection: self.store.connection }, now);
        }
    }

    pub(super) fn send_to_store(&self, request: Request, now: Time) {
        let shared = &self.identity.shared;
        shared.reliable.home.push_session_control(shared, &self.client.caller(), request, None, false, now);
    }

    /// Returns the session's agent and client id.
    pub(super) fn key(&self) -> Arc<str> {
        Arc::clone(&self.key)
    }
}
