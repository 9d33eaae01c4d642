//! State of one client, shared by its handles and its connection task.
//!
//! Lock order: the send buffer before [`State`]. A publish, ping or subscription is recorded while the send buffer is
//! locked and open. After the buffer has gone offline, pending publishes and pings are removed, so no caller waits for
//! a response from a lost connection. Subscriptions are kept for the next connection.

use std::collections::HashMap;
use std::ops::Deref;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::BytesMut;
use glocal_core::deny::Access;
use glocal_wire::control::{self, Control, PONG_IN_TRANSIT, PONG_SENDING, Welcome};
use tokio::sync::{Notify, Semaphore, broadcast, oneshot};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::address::Address;
use crate::backlog::{Backlog, End};
use crate::error::{Denied, PublishError};
use crate::options::ConnectOptions;
use crate::outbox::Outbox;
use crate::sync::lock;
use crate::unreached::{Unreached, UnreachedTotals};
use crate::window::Window;

/// Number of events that a client keeps for a slow listener. Older ones are lost.
const CLIENT_EVENTS_MAX: usize = 256;

/// A session with a broker. It dereferences to the broker's [`Welcome`], which has the client's identity, the
/// broker's name and the limits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Session {
    /// Address of the broker.
    pub address: Address,
    welcome: Welcome,
}

impl Session {
    /// Returns the session that the broker at `address` has opened with `welcome`.
    #[must_use]
    pub const fn new(address: Address, welcome: Welcome) -> Self {
        Self { address, welcome }
    }
}

impl Deref for Session {
    type Target = Welcome;

    fn deref(&self) -> &Welcome {
        &self.welcome
    }
}

/// Events of a client. Slow receivers lose the oldest events.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event {
    /// The client has reconnected and renewed its subscriptions.
    Connected {
        /// Name of the broker.
        node: String,
    },
    /// The connection was lost.
    Disconnected {
        /// Reason.
        reason: String,
    },
    /// The broker refused an operation.
    Denied(Denied),
    /// The broker is about to stop. The client reconnects after that.
    Goodbye {
        /// Reason code from `docs/reference/deny-reasons.md`.
        code: String,
        /// Text of the reason.
        text: String,
        /// Time until the broker closes the connection.
        grace: Duration,
    },
    /// A subscription's buffer is full and drops messages. Reported once until there is space again.
    SlowConsumer {
        /// Filter of the subscription.
        filter: String,
        /// Number of messages dropped so far.
        dropped: u64,
    },
    /// `ctrl` and `bulk` publishes were not acknowledged before the connection was lost. They may have arrived.
    Unacknowledged {
        /// Number of publishes.
        count: u64,
    },
    /// The client is closed. This is the last event.
    Closed,
    /// A broker refuses to let the client reconnect. The client keeps trying, and reports each new reason once.
    Refused {
        /// Description of the refusal.
        reason: String,
    },
    /// A publish reached some subscribers, but missed others whose broker is unreachable.
    ///
    /// If a publish missed its stream or all its subscribers, the event is instead [`Event::Denied`], with the code
    /// `unreachable` and an empty subject.
    Unreached(Unreached),
}

/// Counters of a client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Statistics<N = u64> {
    /// Messages put into the send buffer.
    pub published: N,
    /// Publishes acknowledged by a broker.
    pub acknowledged: N,
    /// Publishes without an acknowledgement when their connection was lost.
    pub unacknowledged: N,
    /// Publishes and subscriptions that a broker refused, plus publishes that [failed](Unreached::is_failure) because
    /// of an outage.
    pub denied: N,
    /// Messages received.
    pub delivered: N,
    /// Messages dropped because a subscription's buffer was full.
    pub dropped: N,
    /// Number of reconnects.
    pub reconnects: N,
}

pub(crate) fn increment(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

/// Value of [`Entry::remaining`] for a subscription without a message limit.
pub(crate) const UNLIMITED: u64 = u64::MAX;

/// One subscription, shared by its handle and the connection task.
pub(crate) struct Entry {
    pub(crate) sid: u32,
    pub(crate) filter: String,
    pub(crate) group: Option<String>,
    /// True for the reply subscription. Its messages go to the open requests, selected by the last token of the
    /// subject.
    pub(crate) is_for_replies: bool,
    pub(crate) queue: Backlog,
    /// Messages received over the current connection. The broker counts them in the same way.
    pub(crate) received: AtomicU64,
    /// Number of messages until the subscription is cancelled automatically, or [`UNLIMITED`].
    pub(crate) remaining: AtomicU64,
    /// Receives the broker's first confirmation or refusal of the subscription.
    pub(crate) confirmation: Mutex<Option<oneshot::Sender<Result<(), Denied>>>>,
}

impl Entry {
    /// Returns the `Subscribe` frame.
    pub(crate) fn frame(&self) -> Control {
        let filter = self.filter.clone();
        let queue = self.group.clone();
        control::Subscribe { sid: self.sid, filter, queue, local_only: self.is_for_replies }.into()
    }

    fn confirm_or_refuse(&self, answer: Result<(), Denied>) {
        // Only the first response has a waiter. Later responses follow a reconnect or a policy change.
        if let Some(waiter) = lock(&self.confirmation).take() {
            let _ = waiter.send(answer);
        }
    }
}

/// A publish that the broker may still acknowledge or refuse.
pub(crate) struct Pending {
    pub(crate) waiter: Option<oneshot::Sender<PublishOutcome>>,
    /// True in `ctrl` and `bulk`. The publish then holds a permit of `in_flight`.
    pub(crate) is_reliable: bool,
    /// True if its caller gets the outcome from the replies.
    pub(crate) is_request: bool,
    pub(crate) unreached: Option<Box<Unreached>>,
    /// Size and send time of a publish that the window counts.
    pub(crate) paced: Option<(usize, Instant)>,
}

/// The broker's response to a publish: the number of its targets, and the brokers that it has missed.
pub(crate) type PublishOutcome = Result<(u32, Option<Unreached>), PublishError>;

/// A request that waits for replies.
pub(crate) struct OpenRequest {
    pub(crate) queue: Arc<Backlog>,
    /// True if only the tenant's home can respond to the request.
    pub(crate) is_for_home: bool,
    pub(crate) unreached: Option<Unreached>,
}

/// Latest signs of progress, which extend sliding deadlines.
#[derive(Clone, Copy, Default)]
pub(crate) struct Progress {
    /// Number of the operation that received the last response, and the time of that response.
    pub(crate) response: Option<(u64, Instant)>,
    /// Last time at which messages were known to be in transit.
    pub(crate) in_transit_at: Option<Instant>,
    /// Time of the last ping that requested a transit report from the broker.
    pub(crate) asked_at: Option<Instant>,
}

impl Progress {
    pub(crate) fn note_response(&mut self, number: u64) {
        self.response = Some((number, Instant::now()));
    }

    pub(crate) fn note_transit(&mut self) {
        self.in_transit_at = Some(Instant::now());
    }
}

/// The part of a client's state that is protected by a lock.
pub(crate) struct State {
    pub(crate) session: Arc<Session>,
    /// Number of connects and disconnects so far.
    pub(crate) epoch: u64,
    /// True while there is a connection.
    pub(crate) is_online: bool,
    pub(crate) entries: HashMap<u32, Arc<Entry>>,
    pub(crate) pending: HashMap<u64, Pending>,
    pub(crate) requests: HashMap<u64, OpenRequest>,
    pub(crate) unreached: UnreachedTotals,
    /// Outage that caused the last request without responders, until the application takes it.
    pub(crate) outage_of_last_request: Option<Unreached>,
    pub(crate) pings: HashMap<u64, oneshot::Sender<()>>,
    /// Prefix of the reply subjects of this connection, without the request's number.
    pub(crate) reply_prefix: Option<Arc<str>>,
    pub(crate) progress: Progress,
    pub(crate) window: Window,
}

/// State of one client, shared by its handles and its connection task.
pub(crate) struct Inner {
    pub(crate) options: ConnectOptions,
    pub(crate) outbox: Outbox,
    pub(crate) state: Mutex<State>,
    /// One permit for each `ctrl` or `bulk` publish that may be unacknowledged.
    pub(crate) in_flight: Semaphore,
    /// Wakes the publishers that wait for the window.
    pub(crate) window_freed: Notify,
    pub(crate) events: broadcast::Sender<Event>,
    pub(crate) counters: Statistics<AtomicU64>,
    /// Next number for a publish, request or ping.
    pub(crate) next_number: AtomicU64,
    pub(crate) next_sid: AtomicU32,
    /// Maximum payload size of the fabric in bytes, from the last welcome.
    pub(crate) max_payload: AtomicU32,
    /// Held while the client subscribes to replies, so that only one request does it.
    pub(crate) reply_subscription_lock: tokio::sync::Mutex<()>,
    /// Cancelled when the client is to be closed: on request, or because its last handle was dropped.
    pub(crate) closing: CancellationToken,
    /// Cancelled when the connection task has ended.
    pub(crate) closed: CancellationToken,
}

impl Inner {
    pub(crate) fn new(options: ConnectOptions, session: Session) -> Self {
        Self::with_events(options, session, CLIENT_EVENTS_MAX)
    }

    pub(crate) fn with_events(options: ConnectOptions, session: Session, events_max: usize) -> Self {
        let in_flight = options.in_flight_max.clamp(1, Semaphore::MAX_PERMITS);
        Self {
            max_payload: AtomicU32::new(session.max_payload),
            options,
            outbox: Outbox::new(),
            state: Mutex::new(State {
                session: Arc::new(session),
                epoch: 0,
                is_online: false,
                entries: HashMap::new(),
                pending: HashMap::new(),
                requests: HashMap::new(),
                unreached: UnreachedTotals::default(),
                outage_of_last_request: None,
                pings: HashMap::new(),
                reply_prefix: None,
                progress: Progress::default(),
                window: Window::default(),
            }),
            in_flight: Semaphore::new(in_flight),
            window_freed: Notify::new(),
            events: broadcast::Sender::new(events_max),
            counters: Statistics::default(),
            next_number: AtomicU64::new(1),
            next_sid: AtomicU32::new(1),
            reply_subscription_lock: tokio::sync::Mutex::new(()),
            closing: CancellationToken::new(),
            closed: CancellationToken::new(),
        }
    }

    pub(crate) fn allocate_number(&self) -> u64 {
        self.next_number.fetch_add(1, Ordering::Relaxed)
    }

    pub(crate) fn emit(&self, event: Event) {
        // An error means that there is no receiver.
        let _ = self.events.send(event);
    }

    /// Begins a new connection: discards the state of the last one, renews the subscriptions from the oldest to the
    /// newest, and opens the send buffer.
    pub(crate) fn go_online(&self, session: &Session) {
        self.max_payload.store(session.max_payload, Ordering::Relaxed);
        let mut state = lock(&self.state);
        state.session = Arc::new(session.clone());
        state.is_online = true;
        state.epoch += 1;
        state.reply_prefix = None;
        // The new session may have another inbox. The next request subscribes to it.
        state.entries.retain(|_, entry| !entry.is_for_replies);
        let mut entries: Vec<_> = state.entries.values().cloned().collect();
        drop(state);
        entries.sort_by_key(|entry| entry.sid);
        let mut frames = BytesMut::new();
        for entry in entries {
            // The same frame was encoded before, so this does not fail.
            if entry.frame().encode_into(&mut frames).is_err() {
                entry.queue.close(End::Closed);
            }
            entry.received.store(0, Ordering::Relaxed);
            let remaining = entry.remaining.load(Ordering::Relaxed);
            if remaining != UNLIMITED {
                let limit = Control::from(control::Unsubscribe { sid: entry.sid, max: Some(remaining) });
                // Only frames with text can fail to encode. The client applies the limit itself, too.
                let _ = limit.encode_into(&mut frames);
            }
        }
        // The subscriptions go first, so that the broker has them before any publish of this connection.
        self.outbox.open(frames);
    }

    /// Handles the loss of a connection: fails all operations that are waiting for a response.
    pub(crate) fn go_offline(&self) {
        // The send buffer stops first, so that nothing is recorded after the lists below are emptied.
        self.outbox.go_offline();
        let mut state = lock(&self.state);
        state.is_online = false;
        state.epoch += 1;
        state.reply_prefix = None;
        let pending = std::mem::take(&mut state.pending);
        let requests = std::mem::take(&mut state.requests);
        state.pings.clear();
        state.window = Window::default();
        drop(state);
        self.window_freed.notify_waiters();
        for request in requests.into_values() {
            request.queue.close(End::Disconnected);
        }
        let mut unacknowledged = 0;
        for pending in pending.into_values() {
            if pending.is_reliable {
                self.in_flight.add_permits(1);
                unacknowledged += 1;
            }
            if let Some(waiter) = pending.waiter {
                let _ = waiter.send(Err(PublishError::Disconnected));
            }
        }
        if unacknowledged > 0 {
            self.counters.unacknowledged.fetch_add(unacknowledged, Ordering::Relaxed);
            self.emit(Event::Unacknowledged { count: unacknowledged });
        }
    }

    /// Closes the client permanently, together with its subscriptions.
    pub(crate) fn finish(&self) {
        self.outbox.close();
        self.go_offline();
        let entries = std::mem::take(&mut lock(&self.state).entries);
        for entry in entries.into_values() {
            entry.queue.close(End::Closed);
        }
        self.emit(Event::Closed);
        self.closed.cancel();
    }

    /// Completes a pending publish with the broker's acknowledgement or refusal.
    pub(crate) fn resolve(&self, seq: u64, answer: Result<u32, PublishError>) {
        let Some(pending) = self.take_pending(seq) else { return };
        let outcome = match (answer, pending.unreached) {
            (Ok(targets), Some(unreached)) => {
                // In `live` and `tele`, an acknowledgement does not count the other brokers.
                let delivered = targets > 0 || (unreached.delivered && !pending.is_reliable);
                Ok((targets, Some(Unreached { delivered, ..*unreached })))
            }
            (Ok(targets), None) => Ok((targets, None)),
            (Err(error), _) => Err(error),
        };
        let unreached = outcome.as_ref().ok().and_then(|(_, unreached)| unreached.as_ref());
        if let Some(unreached) = unreached {
            self.report_unreached(unreached, 1);
        }
        if pending.is_reliable {
            if outcome.is_ok() && !unreached.is_some_and(Unreached::is_failure) {
                increment(&self.counters.acknowledged);
            }
            // Release the permit last, so that `Client::acknowledged` returns only when the counters are up to date.
            self.in_flight.add_permits(1);
        }
        if let Some(waiter) = pending.waiter {
            let _ = waiter.send(outcome);
        }
    }

    /// Removes a publish to which the broker has responded, and frees its part of the window.
    fn take_pending(&self, seq: u64) -> Option<Pending> {
        let mut state = lock(&self.state);
        let pending = state.pending.remove(&seq)?;
        state.progress.note_response(seq);
        if let Some((bytes, sent_at)) = pending.paced {
            state.window.acknowledge(bytes, sent_at.elapsed());
            self.window_freed.notify_waiters();
        }
        Some(pending)
    }

    /// Handles a pong: the response to a flush, or a report of a delay.
    pub(crate) fn on_pong(&self, token: u64) {
        let mut state = lock(&self.state);
        // A delay of the tenant's publishes counts as progress only while this client has a pending publish.
        let is_progress = token == PONG_IN_TRANSIT || (token == PONG_SENDING && !state.pending.is_empty());
        if is_progress {
            state.progress.note_transit();
        } else if let Some(waiter) = state.pings.remove(&token) {
            let _ = waiter.send(());
        }
    }

    pub(crate) fn on_subscribed(&self, sid: u32) {
        let entry = lock(&self.state).entries.get(&sid).cloned();
        if let Some(entry) = entry {
            entry.confirm_or_refuse(Ok(()));
        }
    }

    pub(crate) fn on_no_responders(&self, body: &control::NoResponders) {
        // A notice without a sequence number still names the request by its reply subject.
        let number = match body.seq {
            0 => request_number(&body.reply),
            seq => Some(seq),
        };
        if let Some(number) = number {
            lock(&self.state).fail_without_responders(number);
            // The notice also acknowledges the publish, which has reached no target.
            self.resolve(number, Ok(0));
        }
    }

    /// Fails the publish, request or subscription that the broker has refused, and emits an event.
    pub(crate) fn on_denied(&self, body: control::Denied) {
        increment(&self.counters.denied);
        let denied = Denied {
            // On the wire, 0 means read access.
            access: if body.access == 0 { Access::Read } else { Access::Write },
            subject: body.subject,
            code: body.code,
            text: body.text,
            retry_after: body.retry_after_ms.map(|ms| Duration::from_millis(u64::from(ms))),
        };
        match denied.access {
            Access::Write if body.id != 0 => {
                let request = lock(&self.state).requests.remove(&body.id);
                if let Some(request) = request {
                    request.queue.close(End::Denied(denied.clone()));
                }
                self.resolve(body.id, Err(PublishError::Denied(denied.clone())));
            }
            Access::Read => {
                let entry = u32::try_from(body.id).ok().and_then(|sid| lock(&self.state).entries.remove(&sid));
                if let Some(entry) = entry {
                    entry.confirm_or_refuse(Err(denied.clone()));
                    entry.queue.close(End::Denied(denied.clone()));
                }
            }
            // A publish without a number has no waiter, so only the event reports its refusal.
            Access::Write => {}
        }
        self.emit(Event::Denied(denied));
    }

    /// Returns the buffer of the request to which a reply subject belongs, and records the reply as progress.
    pub(crate) fn reply_queue(&self, inbox: &[u8]) -> Option<Arc<Backlog>> {
        let number = request_number(std::str::from_utf8(inbox).ok()?)?;
        let mut state = lock(&self.state);
        let queue = Arc::clone(&state.requests.get(&number)?.queue);
        state.progress.note_response(number);
        Some(queue)
    }
}

/// Returns the number at the end of a reply subject.
fn request_number(reply: &str) -> Option<u64> {
    reply.rsplit('.').next()?.parse().ok()
}
