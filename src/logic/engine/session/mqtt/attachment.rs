//! State that an MQTT connection keeps about its requests to the broker's session store, see
//! [`glocal_core::mqtt::stored`].

use std::sync::Arc;

use glocal_core::mqtt::stored::{Attachment, Request, StoreState, Subscription};
use glocal_core::time::Time;

use crate::message::asked::PendingRequest;
use crate::shared::Shared;
use crate::shared::caller::Caller;

/// Longest wait of a connection for a response of its session store, in milliseconds. The connection is then closed.
const MQTT_STORE_ANSWER_MS_MAX: u64 = 15_000;
/// Maximum number of plain messages that follow a retained one through the store. Their publisher then waits until the
/// store has processed them all.
const MQTT_FOLLOWERS_MAX: u8 = 64;

/// Attachment of the connection to the store, also called a *period*. Dropping this value closes it.
#[derive(Debug)]
pub(super) struct Attached {
    shared: Arc<Shared>,
    caller: Caller,
    pub(super) attachment: Attachment,
    /// Time for which the session outlives the attachment.
    pub(super) expiry_seconds: u32,
    /// True once the store has responded to the opening request.
    pub(super) is_open: bool,
    /// Number of changes of subscriptions that await the store's response.
    pub(super) changes: u32,
    /// Number of releases that await the store's response.
    pub(super) releases: u16,
    /// Deadline for the store's next response.
    deadline: Time,
}

/// Publishes of this session that reach even clean sessions through the store, as retained ones do. Later publishes
/// must not overtake them by direct delivery.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ViaStore {
    /// Number of these publishes that await the store's response.
    unanswered: u32,
    /// Number of plain publishes since the last retained one.
    followers: u8,
    /// Time after which the outstanding responses count as lost.
    until: Time,
}

/// State of a session that concerns the session store.
#[derive(Debug, Default)]
pub(super) struct Stored {
    /// State of the store at the last check.
    pub(super) state: StoreState,
    pub(super) attached: Option<Box<Attached>>,
    /// Number of the last period.
    pub(super) attempt: u32,
    /// True if the session is on disk.
    pub(super) is_persistent: bool,
    /// True if the store has the will of the connection.
    pub(super) has_will: bool,
    /// Subscriptions of a resumed session that are not in the routing table yet.
    pub(super) unrestored: Vec<Subscription>,
    pub(super) via_store: ViaStore,
    /// Number that distinguishes the connection from others of its client.
    pub(super) connection: u32,
    pub(super) connected_at: Time,
    /// Number of the connection's publishes, up to 255. The first ones are *greetings*, which a slow link between
    /// stores never drops.
    pub(super) published: u8,
    /// True if the connection has a will, follows a recent will, or has published a retained message. Its messages with
    /// QoS 0 must then stay in order with these.
    pub(super) is_ordered: bool,
}

impl Attached {
    pub(super) const fn new(shared: Arc<Shared>, caller: Caller, attachment: Attachment, expiry_seconds: u32) -> Self {
        Self { shared, caller, attachment, expiry_seconds, is_open: false, changes: 0, releases: 0, deadline: Time(0) }
    }

    /// Sends a request whose response the connection waits for. The caller counts the request afterwards.
    pub(super) fn send_request(&mut self, request: Request, now: Time) {
        let pending = match request {
            Request::Open(..) => Some(PendingRequest::Open(self.attachment.attempt.into())),
            _ => None,
        };
        if pending.is_some() || self.deadline().is_none() {
            self.restart_timeout(now);
        }
        self.shared.reliable.home.push_session_control(&self.shared, &self.caller, request, pending, now);
    }

    /// Restarts the timeout for the store's next response.
    pub(super) const fn restart_timeout(&mut self, now: Time) {
        self.deadline = now.plus_millis(MQTT_STORE_ANSWER_MS_MAX);
    }

    /// Returns the deadline for the store's next response, if one is outstanding.
    pub(super) fn deadline(&self) -> Option<Time> {
        let is_waiting = !self.is_open || self.changes > 0 || self.releases > 0;
        if is_waiting { Some(self.deadline) } else { None }
    }
}

impl Drop for Attached {
    fn drop(&mut self) {
        let close = Request::Close { attachment: self.attachment, expiry_seconds: self.expiry_seconds };
        self.shared.reliable.home.push_session_control(&self.shared, &self.caller, close, None, self.deadline);
    }
}

impl ViaStore {
    /// Returns the deadline of the publishes that are passing through the store, if there are any.
    pub(super) fn ends_at(&self) -> Option<Time> {
        if self.unanswered > 0 { Some(self.until) } else { None }
    }

    /// Returns true if the next plain message must wait. Otherwise a steady publisher would never return to direct
    /// delivery.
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
        let attached = self.attached.as_ref().and_then(|attached| attached.deadline());
        attached.into_iter().chain(self.via_store.ends_at()).min()
    }
}
