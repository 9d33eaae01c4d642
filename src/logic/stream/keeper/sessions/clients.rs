//! Manages the life cycle of an MQTT client's stored session: opening, the time without a connection, and expiry.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use glocal_core::jetstream::ApiError;
use glocal_core::mqtt::stored::{Attachment, Event, Notice, Open, Opened, Subscription, Will};
use glocal_core::time::Time;

use super::accounts::name_in_key;
use super::{Number, Sessions};
use crate::clock::NANOS_PER_SECOND;
use crate::keeper::bounds::ledger::{AccountId, Resource};
use crate::keeper::{Keeper, Progress, StepError, done};
use crate::limits::MQTT_STEP_ITEMS_MAX;

/// Estimated memory of a stored session without its names, in bytes.
const MQTT_STORED_SESSION_BYTES: u64 = 640;

/// Estimated memory of one packet id in a set, in bytes.
pub(super) const PACKET_ID_BYTES: u64 = 40;

/// Number of open packet ids that a session may hold without a memory check, so that QoS 2 still works for an account
/// at its limit.
pub(super) const UNCHECKED_PACKET_IDS_MAX: usize = 8;

/// Size up to which the will of a resumed session needs no memory check, in bytes. An account above its limit can thus
/// still resume its sessions.
const SMALL_WILL_BYTES: u64 = 512;

/// Use of a packet id that a session has yet to complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PacketId {
    /// The client has published with this id, and has not released it.
    Unreleased(u16, PacketIdUse),
    /// The client has received a delivery with this id, and has not completed it.
    Releasing(u16),
}

/// Identity of the publish that uses a packet id. Both fields are 0 in old rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PacketIdUse {
    /// Hash of the message's contents.
    pub(super) fingerprint: u64,
    /// Time of the request. It identifies a request that the keeper receives again after a failed commit.
    pub(super) sent_at: Time,
}

/// Will that is stored in the row of a session.
#[derive(Clone, Debug)]
pub(super) struct StoredWill {
    pub(super) will: Will,
    /// Number of the connection that has set the will.
    pub(super) connection: u32,
    /// Time at which the connection was opened.
    pub(super) connected_ns: u64,
    /// Time at which the store publishes the will, if the connection began before the store was last started. Otherwise
    /// it is `None`, and the connection publishes its will itself.
    pub(super) due: Option<Time>,
}

/// Session of one MQTT client.
#[derive(Debug, Default)]
pub(super) struct Client {
    pub(super) key: Arc<str>,
    /// Account of the client identity in `key`.
    pub(super) account: AccountId,
    /// Credential of the session's last connection.
    pub(super) credential: Bytes,
    /// True if the session has rows besides those of its queue.
    pub(super) is_persistent: bool,
    pub(super) expiry_seconds: u32,
    /// Time at which the last connection closed, or 0 while the session has a connection.
    pub(super) absent_ns: u64,
    /// Time at which the session expires, or `None` while it has a connection.
    pub(super) ends_at: Option<Time>,
    pub(super) will: Option<Box<StoredWill>>,
    /// Number of the connection on whose behalf the store has published the will.
    pub(super) published_will: Option<u32>,
    /// Number of the last connection that has retained a message. It is not stored.
    pub(super) retaining_connection: Option<u32>,
    /// Subscriptions by the keyed hash of their text.
    pub(super) subscriptions: BTreeMap<u64, Box<Subscription>>,
    pub(super) packet_ids: BTreeSet<PacketId>,
    /// True from a restart until the first new QoS 2 delivery, see [`Sessions::skip_packet_ids`].
    pub(super) is_loaded: bool,
    pub(super) attachment: Option<Attachment>,
    /// Sequence of the first entry for this attachment. Earlier entries with QoS 0 are dropped.
    pub(super) attached_from: u64,
    /// True if the session has ended, and only its rows are left.
    pub(super) has_ended: bool,
}

impl Client {
    pub(super) fn new(key: Arc<str>, is_persistent: bool) -> Self {
        let account = AccountId::of(name_in_key(&key));
        Self { key, account, is_persistent, ..Self::default() }
    }

    /// Returns the estimated memory without subscriptions and packet ids, in bytes.
    pub(super) fn bytes(&self) -> u64 {
        MQTT_STORED_SESSION_BYTES + (self.key.len() + self.credential.len()) as u64 + self.will_bytes()
    }

    fn will_bytes(&self) -> u64 {
        self.will.as_ref().map_or(0, |will| will.will.message.len() as u64)
    }

    /// Returns the publish for which the client has not released a packet id.
    pub(super) fn unreleased(&self, id: u16) -> Option<PacketIdUse> {
        match self.packet_ids.range(PacketId::Unreleased(id, PacketIdUse::default())..).next()? {
            PacketId::Unreleased(found, taken) if *found == id => Some(*taken),
            _ => None,
        }
    }

    fn will_due(&self) -> Option<Time> {
        self.will.as_ref()?.due
    }
}

impl Sessions {
    /// Attaches a connection to its session, which is resumed or created, and sends the session's state to the broker.
    pub(super) fn open(
        &mut self,
        keeper: &mut Keeper,
        attachment: Attachment,
        open: &Open,
    ) -> Result<Progress, StepError> {
        self.admit_open(keeper, open)?;
        let resumed = done!(self.take_over(keeper, open));
        let number = match resumed {
            Some(number) => number,
            None => self.add_client(keeper, open)?,
        };
        self.attach_connection(keeper, number, attachment, open);

        let Some(client) = self.clients.get(&number) else { return Ok(Progress::Done(())) };
        keeper.cache.visit(client.subscriptions.len() + client.packet_ids.len());
        let releasing = |id: &PacketId| if let PacketId::Releasing(id) = id { Some(*id) } else { None };
        let opened = Opened {
            is_present: resumed.is_some(),
            is_persistent: client.is_persistent,
            subscriptions: client.subscriptions.values().map(|sub| Subscription::clone(sub)).collect(),
            releasing: client.packet_ids.iter().filter_map(releasing).collect(),
        };
        self.answer_client(keeper, number, Event::Opened(Box::new(opened)));
        Ok(Progress::Done(()))
    }

    /// Records a new connection in its session, and cancels the session's expiry.
    fn attach_connection(&mut self, keeper: &mut Keeper, number: Number, attachment: Attachment, open: &Open) {
        let attached_from = self.queues.get(number).map_or(0, |queue| queue.next);
        let connected_ns = keeper.clock.ns;
        self.change_client(keeper, number, |client| {
            client.will = match &open.will {
                Some(will) if client.is_persistent => Some(Box::new(StoredWill {
                    will: will.clone(),
                    connection: open.connection,
                    connected_ns,
                    due: None,
                })),
                _ => None,
            };
            client.credential = open.credential.clone();
            client.expiry_seconds = open.expiry_seconds;
            client.absent_ns = 0;
            client.ends_at = None;
            client.attachment = Some(attachment);
            client.attached_from = attached_from;
        });

        self.attached.insert(attachment, number);
        self.follow_attachment(keeper, number);
        self.timers.set(number, None);
        self.ready.insert(number);
    }

    /// Checks that the client's account has the memory for a new connection. A refusal leaves any existing session
    /// unchanged.
    fn admit_open(&mut self, keeper: &mut Keeper, open: &Open) -> Result<(), ApiError> {
        let will_bytes = open.will.as_ref().map_or(0, |will| will.message.len() as u64);
        let bytes = match self.by_key.get(&open.key).and_then(|number| self.clients.get(number)) {
            Some(known) if will_bytes <= known.will_bytes().max(SMALL_WILL_BYTES) => return Ok(()),
            Some(known) => will_bytes - known.will_bytes(),
            None => MQTT_STORED_SESSION_BYTES + (open.key.len() + open.credential.len()) as u64 + will_bytes,
        };
        if self.admit(keeper, AccountId::of(name_in_key(&open.key)), bytes) { Ok(()) } else { Err(no_memory()) }
    }

    /// Takes over an existing session from its earlier connection. Returns the session if it is resumed, and ends it
    /// otherwise.
    fn take_over(&mut self, keeper: &mut Keeper, open: &Open) -> Progress<Option<Number>> {
        let Some((&number, client)) = self.by_key.get(&open.key).and_then(|number| self.clients.get_key_value(number))
        else {
            return Progress::Done(None);
        };
        let has_expired = client.ends_at.is_some_and(|time| time <= keeper.now);
        if open.is_clean || !client.is_persistent || has_expired || keeper.loses_session(&client.credential) {
            return self.end_with_will(keeper, number).map(|()| None);
        }
        if client.will_due().is_some_and(|time| time <= keeper.now) {
            self.publish_will(keeper, number);
            return Progress::More;
        }
        self.disconnect(keeper, number);
        Progress::Done(Some(number))
    }

    fn add_client(&mut self, keeper: &mut Keeper, open: &Open) -> Result<Number, ApiError> {
        let is_persistent = open.expiry_seconds > 0;
        let client = Client::new(Arc::clone(&open.key), is_persistent);
        if is_persistent && keeper.is_full {
            return Err(ApiError::no_storage());
        }
        keeper.ledger.charge(client.account, Resource::Memory, client.bytes());
        let number = self.next_number();
        self.insert_client(number, client);
        Ok(number)
    }

    pub(super) fn insert_client(&mut self, number: Number, client: Client) {
        self.by_key.insert(Arc::clone(&client.key), number);
        self.clients.insert(number, Box::new(client));
    }

    /// Applies a change to a session, and updates its memory charge and its row.
    pub(super) fn change_client(&mut self, keeper: &mut Keeper, number: Number, change: impl FnOnce(&mut Client)) {
        let Some(client) = self.clients.get_mut(&number) else { return };
        let old_bytes = client.bytes();
        change(client);
        keeper.ledger.transfer(Resource::Memory, (client.account, old_bytes), (client.account, client.bytes()));
        if client.is_persistent {
            client.store(keeper, number);
        }
    }

    /// Responds to a request of a session's connection. Only a persistent session must wait for the commit.
    pub(super) fn answer_client(&self, keeper: &mut Keeper, number: Number, event: Event) {
        let Some(client) = self.clients.get(&number) else { return };
        let Some(attachment) = client.attachment else { return };
        let notice = Notice::Event(attachment, event);
        if client.is_persistent { keeper.notify(notice) } else { keeper.notify_now(notice) }
    }

    /// Handles the closing of a connection. Its session ends now, or after `expiry_seconds` if it is persistent.
    pub(super) fn close(&mut self, keeper: &mut Keeper, attachment: Attachment, expiry_seconds: u32) {
        let Some(&number) = self.attached.get(&attachment) else { return };
        self.detach(keeper, number);
        if expiry_seconds == 0 || !self.clients.get(&number).is_some_and(|client| client.is_persistent) {
            return self.end_client(keeper, number);
        }
        let absent_ns = keeper.clock.ns;
        self.change_client(keeper, number, |client| {
            client.expiry_seconds = expiry_seconds;
            client.absent_ns = absent_ns;
        });
        self.schedule_expiry(keeper, number);
    }

    /// Detaches a session from its connection, and returns the connection if there was one.
    fn detach(&mut self, keeper: &mut Keeper, number: Number) -> Option<Attachment> {
        let attachment = self.clients.get_mut(&number)?.attachment.take()?;
        self.attached.remove(&attachment);
        self.queues.rewind(&mut keeper.ledger, number);
        self.waiting.remove(&(self.account_of(number), number));
        self.wake_waiting(number);
        self.follow_attachment(keeper, number);
        Some(attachment)
    }

    /// Detaches a session from its connection, if it has one, and notifies that connection.
    fn disconnect(&mut self, keeper: &mut Keeper, number: Number) {
        if let Some(attachment) = self.detach(keeper, number) {
            keeper.notify_now(Notice::Event(attachment, Event::Detached));
        }
    }

    /// Schedules the expiry of a session without a connection. Later jumps of the wall clock do not affect the expiry.
    pub(super) fn schedule_expiry(&mut self, keeper: &Keeper, number: Number) {
        let Some(client) = self.clients.get_mut(&number) else { return };
        let seconds = client.expiry_seconds.min(self.terms.session_seconds);
        let ends_at =
            keeper.clock.time_at(keeper.clock.age_start_ns(client.absent_ns) + u64::from(seconds) * NANOS_PER_SECOND);
        client.ends_at = Some(ends_at);
        self.timers.set(number, Some(client.will_due().map_or(ends_at, |due| due.min(ends_at))));
    }

    /// Handles the timer of a client's session: its expiry, its will or a retry of its deliveries.
    pub(super) fn handle_client_timer(&mut self, keeper: &mut Keeper, number: Number) {
        let Some(client) = self.clients.get(&number) else { return };
        if client.ends_at.is_some_and(|time| time <= keeper.now) {
            // The timer stays due until the session has ended.
            let _ = self.end_with_will(keeper, number);
            return;
        }
        if client.will_due().is_some_and(|time| time <= keeper.now) {
            return self.publish_will(keeper, number);
        }
        self.timers.set(number, [client.ends_at, client.will_due()].into_iter().flatten().min());
        self.ready.insert(number);
    }

    /// Ends the session with this key, for a new connection that does not use a stored session.
    pub(super) fn discard(&mut self, keeper: &mut Keeper, key: &str) -> Progress {
        match self.by_key.get(key) {
            Some(&number) => self.end_with_will(keeper, number),
            None => Progress::Done(()),
        }
    }

    /// Deletes the stored will of a session, unless a later connection has replaced it.
    pub(super) fn end_will(&mut self, keeper: &mut Keeper, key: &str, connection: u32) {
        let Some(&number) = self.by_key.get(key) else { return };
        let will = self.clients.get(&number).and_then(|client| client.will.as_ref());
        if will.is_some_and(|will| will.connection == connection) {
            self.change_client(keeper, number, |client| client.will = None);
        }
    }

    /// Ends a session. If the store is responsible for the session's will, it publishes the will first.
    fn end_with_will(&mut self, keeper: &mut Keeper, number: Number) -> Progress {
        if self.clients.get(&number).is_some_and(|client| client.will_due().is_some()) {
            self.publish_will(keeper, number);
            return Progress::More;
        }
        self.end_client(keeper, number);
        Progress::Done(())
    }

    /// Ends a session at once. Later steps may have to delete its other rows.
    pub(super) fn end_client(&mut self, keeper: &mut Keeper, number: Number) {
        self.disconnect(keeper, number);
        self.change_client(keeper, number, |client| client.has_ended = true);
        if let Some(client) = self.clients.get(&number) {
            self.by_key.remove(&client.key);
        }
        self.scans.remove(&number);
        self.maintenance.handing_on.remove(&number);
        self.timers.set(number, None);
        self.maintenance.ended.insert(number);
        self.dismantle_client(keeper, number);
    }

    /// Deletes one step's worth of subscriptions and packet ids of an ended session, and the session once none is left.
    pub(super) fn dismantle_client(&mut self, keeper: &mut Keeper, number: Number) {
        for _ in 0..MQTT_STEP_ITEMS_MAX {
            let Some(client) = self.clients.get(&number) else { return };
            if let Some(&id) = client.subscriptions.keys().next() {
                self.replace_subscription(keeper, number, id, None);
            } else if let Some(&id) = client.packet_ids.first() {
                self.set_packet_id(keeper, number, id, false);
            } else {
                keeper.ledger.credit(client.account, Resource::Memory, client.bytes());
                self.clients.remove(&number);
                self.maintenance.dismantling.remove(&number);
                return;
            }
        }
        self.maintenance.dismantling.insert(number);
    }

    /// Adds or removes a packet id of a session. Returns true if that has changed anything.
    pub(super) fn set_packet_id(&mut self, keeper: &mut Keeper, number: Number, id: PacketId, is_used: bool) -> bool {
        let Some(client) = self.clients.get_mut(&number) else { return false };
        let has_changed = if is_used { client.packet_ids.insert(id) } else { client.packet_ids.remove(&id) };
        if has_changed {
            if is_used {
                keeper.ledger.charge(client.account, Resource::Memory, PACKET_ID_BYTES);
            } else {
                keeper.ledger.credit(client.account, Resource::Memory, PACKET_ID_BYTES);
            }
            if client.is_persistent {
                id.store(keeper, number, is_used);
            }
        }
        has_changed
    }

    /// Records the publish that uses a packet id, or frees the id if `taken` is `None`.
    pub(super) fn set_unreleased(&mut self, keeper: &mut Keeper, number: Number, id: u16, taken: Option<PacketIdUse>) {
        if let Some(old) = self.clients.get(&number).and_then(|client| client.unreleased(id)) {
            self.set_packet_id(keeper, number, PacketId::Unreleased(id, old), false);
        }
        if let Some(new) = taken {
            self.set_packet_id(keeper, number, PacketId::Unreleased(id, new), true);
        }
    }

    /// Frees the packet id of a publish.
    pub(super) fn release(&mut self, keeper: &mut Keeper, key: &str, id: u16, attachment: Option<Attachment>) {
        if let Some(&number) = self.by_key.get(key) {
            self.set_unreleased(keeper, number, id, None);
        }
        if let Some(attachment) = attachment {
            keeper.notify(Notice::Event(attachment, Event::Released(id)));
        }
    }
}

/// Returns the error for a client identity that holds too much memory.
pub(super) fn no_memory() -> ApiError {
    let description =
        "this client's sessions hold their part of the tenant's memory: end some, or allow the tenant more";
    ApiError { description: description.into(), ..ApiError::no_memory() }
}
