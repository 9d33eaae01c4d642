//! State that an MQTT connection keeps about its requests to the broker's session store, see
//! [`glocal_core::mqtt::stored`].

use std::sync::Arc;

use glocal_core::home_broker::HomeBroker;
use glocal_core::mqtt::stored::{Attachment, Request, StoreState, Subscription};
use glocal_core::time::Time;

use crate::message::asked::PendingRequest;
use crate::shared::Shared;
use crate::shared::caller::Caller;

/// Longest wait of a connection for an answer of its session store, in milliseconds. It then gives the store up.
const MQTT_STORE_ANSWER_MS_MAX: u64 = 15_000;
/// Number of plain messages that follow a retained one through the store, before their publisher waits until all have
/// passed.
const MQTT_FOLLOWERS_MAX: u8 = 64;

/// Attachment of the connection to the store, also called a *period*. It ends when this is dropped.
#[derive(Debug)]
pub(super) struct Attached {
    shared: Arc<Shared>,
    caller: Caller,
    pub(super) attachment: Attachment,
    /// Time for which the session stays afterwards.
    pub(super) expiry_seconds: u32,
    /// True if the session has had live copies. Its requests must not overtake these messages, or it would get them
    /// again.
    pub(super) is_takeover: bool,
    /// True once the store has answered.
    pub(super) is_open: bool,
    /// Number of changes of subscriptions that it has not answered.
    pub(super) changes: u32,
    /// Number of releases that it has not answered.
    pub(super) releases: u16,
    /// Time by which it must send its next answer.
    gives_up_at: Time,
}

/// Publishes of this session that reach even clean sessions through the store, as retained ones do. Later publishes
/// must not overtake them by direct delivery.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ViaStore {
    /// Number of those that the store has not answered.
    unanswered: u32,
    /// Number of those since the last retained one.
    followers: u8,
    /// Time after which their answers count as lost.
    until: Time,
}

/// State of a session that concerns the session store.
#[derive(Debug, Default)]
pub(super) struct Stored {
    /// State of the store at the last look.
    pub(super) state: StoreState,
    pub(super) attached: Option<Box<Attached>>,
    /// Number of the last period.
    pub(super) attempt: u32,
    /// Time of the next attempt, after the store has given a clean session up.
    pub(super) retries_at: Option<Time>,
    /// True if the session is on disk.
    pub(super) is_persistent: bool,
    /// True if the tenant's plan did not enable stored sessions when the connection began. A stored session of the
    /// client is then left over from an earlier plan.
    pub(super) began_without_key: bool,
    /// True if the store has the will of the connection.
    pub(super) has_will: bool,
    /// Subscriptions of a resumed session that are not in the routing table yet.
    pub(super) unrestored: Vec<Subscription>,
    pub(super) via_store: ViaStore,
    /// Number that tells the connection from others of its client.
    pub(super) connection: u32,
    pub(super) connected_at: Time,
    /// Number of the connection's publishes, up to 255. The first ones are *greetings*, which a slow link between
    /// stores never drops.
    pub(super) published: u8,
    /// True if it has a will or has retained a message. Its messages with QoS 0 then keep their order with these.
    pub(super) is_ordered: bool,
    /// At a standby of a cell: the active broker when the connection began.
    pub(super) active: Option<HomeBroker>,
}

impl Attached {
    pub(super) const fn new(shared: Arc<Shared>, caller: Caller, attachment: Attachment, expiry_seconds: u32) -> Self {
        Self {
            shared,
            caller,
            attachment,
            expiry_seconds,
            is_takeover: false,
            is_open: false,
            changes: 0,
            releases: 0,
            gives_up_at: Time(0),
        }
    }

    /// Sends a request whose answer the connection waits for. The caller counts it afterwards.
    pub(super) fn ask(&mut self, request: Request, now: Time) {
        let asked =
            matches!(request, Request::Open(..)).then_some(PendingRequest::Open(self.attachment.attempt.into()));
        if asked.is_some() || self.gives_up_at().is_none() {
            self.note_answer(now);
        }
        self.shared.reliable.home.tell_sessions(&self.shared, &self.caller, request, asked, self.is_takeover, now);
    }

    /// Gives the store time for its next answer.
    pub(super) const fn note_answer(&mut self, now: Time) {
        self.gives_up_at = now.plus_millis(MQTT_STORE_ANSWER_MS_MAX);
    }

    pub(super) fn gives_up_at(&self) -> Option<Time> {
        (!self.is_open || self.changes > 0 || self.releases > 0).then_some(self.gives_up_at)
    }
}

impl Drop for Attached {
    fn drop(&mut self) {
        let close = Request::Close { attachment: self.attachment, expiry_seconds: self.expiry_seconds };
        self.shared.reliable.home.tell_sessions(
            &self.shared,
            &self.caller,
            close,
            None,
            self.is_takeover,
            self.gives_up_at,
        );
    }
}

impl ViaStore {
    /// Returns the time until which messages are under way, if there are any.
    pub(super) fn ends_at(&self) -> Option<Time> {
        (self.unanswered > 0).then_some(self.until)
    }

    /// Returns true if the next plain message must wait. Otherwise a steady publisher would never return to the direct
    /// way.
    pub(super) const fn is_full(&self) -> bool {
        self.unanswered > 0 && self.followers >= MQTT_FOLLOWERS_MAX
    }

    pub(super) const fn add(&mut self, is_retained: bool, now: Time) {
        self.unanswered += 1;
        self.followers = if is_retained { 0 } else { self.followers.saturating_add(1) };
        self.until = now.plus_millis(MQTT_STORE_ANSWER_MS_MAX);
    }

    pub(super) const fn note_answer(&mut self) {
        self.unanswered = self.unanswered.saturating_sub(1);
    }

    pub(super) fn expire(&mut self, now: Time) {
        if now >= self.until {
            self.unanswered = 0;
        }
    }
}

impl Stored {
    pub(super) fn wakes_at(&self) -> Option<Time> {
        let attached = self.attached.as_ref().map_or(self.retries_at, |attached| attached.gives_up_at());
        attached.into_iter().chain(self.via_store.ends_at()).min()
    }
}
