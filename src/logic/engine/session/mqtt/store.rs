//! Connects an MQTT session to the broker's *session store*, which keeps persistent sessions on disk. It opens the
//! stored session, handles the store's events, and releases or ends the session.
//!
//! A persistent session belongs to the store. A connection attaches to it, and keeps none of its state afterwards. A
//! clean session is registered with the store at its first subscription. If the store is degraded then, the session
//! takes live copies.
//!
//! A session never changes between live copies and the store, because it could miss messages or get them twice. So the
//! connection is closed when its store appears, restarts or leaves.

use std::sync::Arc;

use glocal_core::access::identity::{Credential, Role};
use glocal_core::limits::MQTT_PARKED_SECONDS_MAX;
use glocal_core::mqtt::class_of;
use glocal_core::mqtt::message::Message;
use glocal_core::mqtt::stored::{Attachment, Delivery, Event, Open, Opened, Request, StoreState, StoredReceivers};
use glocal_core::sender;
use glocal_core::time::{Time, UnixTime};
use glocal_wire::mqtt::{Code, Qos, Step, encode, names};

use super::admission::reason_without_store;
use super::attachment::{Attached, Stored};
use super::end::{MqttEnd, Refusal};
use super::outbox::{Arrival, Entry};
use super::state::{Phase, State};
use crate::limits::{MQTT_REPEAT_MS_MAX, WORK_SESSION_COPY};
use crate::message::record::{Record, Retain};
use crate::session::client::Effects;

const STORE_RESTARTED: &str = "the store of sessions has begun again: connect again";

impl State {
    /// Prepares the session for a new connection. `random` is 64 random bits.
    pub(super) fn begin_connection(&mut self, random: u64, has_will: bool, now: Time) {
        let state = self.client.tenant().session_store();
        let Stored { attempt, via_store, is_persistent, .. } = self.store;
        self.store = Stored {
            state,
            attempt,
            via_store,
            is_persistent,
            connection: u32::try_from(random >> 32).unwrap_or(0),
            connected_at: now,
            is_ordered: has_will || self.identity.shared.devices.recent_wills.has(&self.key, now),
            ..Stored::default()
        };
        if !self.store.is_persistent {
            self.handle().set_receiver_group(StoredReceivers::None);
        }
    }

    /// Opens the stored session of a new connection. Returns false until its subscriptions are in force.
    pub(super) fn open_stored(&mut self, now: Time, effects: &mut Effects) -> bool {
        let Phase::Greeting(greeting) = &mut self.phase else { return true };
        if let Some(is_clean) = greeting.opens_clean.take()
            && (self.store.state != StoreState::Off || self.options.is_persistent())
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

    /// Attaches the connection to the store. From then on, it ignores the live copies of the store's messages.
    pub(super) fn attach(&mut self, is_clean: bool, now: Time) {
        self.store.attempt += 1;
        let attachment = Attachment { session: self.identity.id, attempt: self.store.attempt };
        let expiry_seconds = self.options.expiry_seconds;
        let will = if let Phase::Greeting(greeting) = &self.phase { &greeting.will } else { &self.will };
        let will = match will {
            Some(will) if self.options.is_persistent() => Some(self.stored_will(will, self.store.connected_at)),
            _ => None,
        };
        self.store.has_will = will.is_some();
        let credential = Credential::encode(&self.identity.principal).into();
        let open =
            Open { key: self.key(), credential, connection: self.store.connection, is_clean, expiry_seconds, will };

        let mut attached =
            Attached::new(Arc::clone(&self.identity.shared), self.client.caller(), attachment, expiry_seconds);
        attached.send_request(Request::Open(attachment, open), now);
        self.store.attached = Some(Box::new(attached));
        if self.options.is_persistent() {
            self.outbox.leave_ids_to_store(self.store.connection);
        }
        // A session that was stored until now counts as persistent until the store responds.
        let is_persistent = self.options.is_persistent() || self.store.is_persistent;
        self.handle().set_receiver_group(if is_persistent {
            StoredReceivers::Persistent
        } else {
            StoredReceivers::All
        });
    }

    /// Handles expired timers and changes of the store's state.
    pub(super) fn tend_store(&mut self, now: Time, effects: &mut Effects) {
        self.store.via_store.expire(now);
        if matches!(self.phase, Phase::Away { .. }) {
            return;
        }
        let state = self.client.tenant().session_store();
        let has_appeared =
            std::mem::replace(&mut self.store.state, state) == StoreState::Off && state != StoreState::Off;
        let is_subscribed =
            matches!(self.phase, Phase::Connected) && !self.subscriptions.is_empty() && self.deferred.is_none();
        let is_unregistered = is_subscribed && self.store.attached.is_none();
        let is_silent =
            self.store.attached.as_ref().and_then(|attached| attached.deadline()).is_some_and(|at| at <= now);
        if let Some(reason) = self.lacks_store() {
            self.detach(reason);
        } else if has_appeared || (state == StoreState::Open && is_unregistered) {
            self.detach(STORE_RESTARTED);
        } else if is_silent {
            self.detach("the store of sessions has not answered in time");
        }
        self.restore_subscriptions(now, effects);
    }

    /// Returns the reason if the session needs a store, and this broker has none.
    pub(super) fn lacks_store(&self) -> Option<&'static str> {
        let tenant = self.client.tenant();
        if tenant.session_store() != StoreState::Off {
            return None;
        }
        let section = tenant.section();
        let needs_store = section.streams.is_some() || self.options.is_persistent();
        needs_store.then(|| reason_without_store(&section, &self.identity.shared.node))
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
            Event::Detached => {
                // Only the first reason is sent to the client, so check first whether an operator has removed the
                // session.
                self.follow_disconnect();
                self.detach(STORE_RESTARTED);
            }
            Event::Subscribed(refused) => {
                attached.changes = attached.changes.saturating_sub(1);
                self.on_registered(&refused, effects);
            }
            Event::Delivery(delivery) => self.on_delivery(&delivery, now, effects),
            Event::Received(id) => self.outbox.release(id, &self.options, &mut effects.replies),
            Event::Released(id) => {
                attached.releases = attached.releases.saturating_sub(1);
                encode::step(&mut effects.replies, self.options.version, Step::Complete, id, Code::Success, &[]);
            }
        }
    }

    /// Handles the store's refusal to open the session. A clean session loses only the subscriptions that it has
    /// requested, if a limit is the reason.
    pub(super) fn on_open_refused(&mut self, attempt: u64, refusal: &Refusal, effects: &mut Effects) {
        if self.store.attached.as_ref().is_none_or(|attached| u64::from(attached.attachment.attempt) != attempt) {
            return;
        }
        let Some(answer) = self.deferred.as_ref().filter(|_| refusal.code == Code::QuotaExceeded) else {
            return self.detach(&refusal.text);
        };
        for sid in answer.added.keys().copied().collect::<Vec<_>>() {
            self.on_refused(sid, true, effects);
        }
        self.handle().set_receiver_group(StoredReceivers::None);
        self.store.attached = None;
        self.write_deferred(effects);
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

    /// Closes the connection after a fault or a change of the store.
    fn detach(&mut self, reason: &str) {
        self.end.get_or_insert(MqttEnd::refused(Code::ServerUnavailable, reason));
        self.answers.on_session_store_restart(&Refusal { code: Code::Unspecified, text: reason.to_owned() });
        // The live copies that a persistent session ignores are still queued for it.
        self.store.attached = None;
        self.outbox.forget_entries();
    }

    fn on_delivery(&mut self, delivery: &Delivery, now: Time, effects: &mut Effects) {
        let Delivery { seq, is_duplicate: may_be_duplicate, .. } = *delivery;
        let qos = Qos::from_bits(delivery.qos).unwrap_or(Qos::One);
        let message = Message::decode(&delivery.message);
        let id = message.map_or(0, |message| message.id);
        let is_retained = message.is_some_and(|message| message.writer.is_some());
        let has_packet_id = self.store.is_persistent && qos != Qos::Zero;
        let entry = Entry { seq, id, may_be_duplicate, has_packet_id, is_retained };
        let Some(message) = message.filter(|message| !names::is_reserved(message.name.as_bytes())) else {
            return self.outbox.give_up(entry, qos);
        };
        effects.batch.work.add(WORK_SESSION_COPY);
        effects.batch.work.add_bytes(delivery.message.len());
        let with_sender = if delivery.wants_sender { self.with_sender(&message) } else { None };
        let record = Record {
            qos,
            retain: if delivery.is_retained { Retain::Always } else { Retain::Never },
            share: None,
            is_early: false,
            ids: &delivery.ids,
            name: message.name.as_bytes(),
            reply: message.reply,
            headers: with_sender.as_deref().unwrap_or(message.headers),
            payload: message.payload,
        };
        let age_ms = delivery.age_ms.saturating_add(now.micros_since(delivery.made_at) / 1000);
        let arrival = Arrival { class: class_of(delivery.qos), at: now, age_ms, entry: Some(entry) };
        self.client.tenant().counters().class(arrival.class).delivered.add(1);
        self.outbox.hold(&record, arrival);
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
        self.store.unrestored = Vec::new();
        self.outbox.forget_entries();

        let mut seconds = MQTT_PARKED_SECONDS_MAX;
        if !self.store.is_persistent {
            self.handle().set_receiver_group(StoredReceivers::None);
        } else {
            let is_in_use = !self.answers.is_empty() || self.outbox.len() > 0;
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
        shared.reliable.home.push_session_control(shared, &self.client.caller(), request, None, now);
    }

    /// Returns the session's agent and client id.
    pub(super) fn key(&self) -> Arc<str> {
        Arc::clone(&self.key)
    }
}
