//! Protocol machine of one MQTT connection, for versions 3.1.1 and 5. It uses the same client core as the other
//! protocols.
//!
//! The tenant comes from the certificate. User names and passwords grant nothing. Topics are raw names of that tenant.
//!
//! The machine differs from the others in two ways:
//!
//! - It reads its own lanes, which hold records and not packets. All its output is in [`Effects::replies`]. The caller
//!   waits for [`MqttSession::poll_work`] and [`MqttSession::wakes_at`], and then calls [`MqttSession::work`].
//! - It outlives its connection. After [`MqttSession::detach`], the caller keeps calling those three methods until
//!   [`MqttSession::is_over`]. Meanwhile the will is published, and a persistent session is parked. A new connection
//!   takes over the parked state.
//!
//! | file | job |
//! | --- | --- |
//! | `state`, `terms`, `end` | state of a session; options of `CONNECT`; reasons for closing |
//! | `connect`, `admission`, `takeover` | `CONNECT`, and the takeover at this and at other brokers |
//! | `input`, `subscribe` | the other packets |
//! | `narrow`, `widen` | filters that the rules allow only in part |
//! | `message`, `publish`, `answers`, `verdict` | a publish, and its acknowledgement |
//! | `repeats`, `share` | retransmitted publishes; shared subscriptions |
//! | `output`, `outbox`, `overtaken` | deliveries |
//! | `site_states` | the topics that show which sites are reachable |
//! | `store`, `attachment`, `register` | the session in the broker's session store |
//! | `notes`, `away`, `will` | events from other tasks; the time without a connection; the will |

use core::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::BytesMut;
use glocal_core::access::identity::Principal;
use glocal_core::count::Drop as DropReason;
use glocal_core::deny::{Access, Deny};
use glocal_core::limits::MQTT_HANDSHAKE_MS_MAX;
use glocal_core::name::Class;
use glocal_core::queue::session::SessionHandle;
use glocal_core::quota::work::Work;
use glocal_core::time::Time;
use glocal_wire::mqtt::{Code, MqttError, Version, encode, version_of};

use crate::session::client::{Effects, Identity};
use crate::session::machine::{CloseReason, Machine};
use crate::shared::Shared;

mod admission;
mod answers;
mod attachment;
mod away;
mod connect;
mod end;
mod extension;
mod farewell;
mod input;
mod message;
mod narrow;
mod notes;
mod outbox;
mod output;
mod overtaken;
mod parked;
mod publish;
mod register;
mod repeats;
mod share;
mod site_states;
mod state;
mod store;
mod subscribe;
mod takeover;
mod terms;
mod verdict;
mod widen;
mod will;

pub use end::{DisconnectKind, MqttEnd, Refusal};
pub use parked::ParkedSessions;

use parked::ParkedState;
use state::{Phase, State};
use terms::ConnectOptions;

/// Time without a packet that each second of Keep Alive allows, in milliseconds. MQTT prescribes one and a half times
/// the Keep Alive.
const SILENCE_MS_PER_KEEP_ALIVE_SECOND: u64 = 1_500;

/// One MQTT connection, and its session until another connection takes that over.
#[derive(Debug)]
pub struct MqttSession {
    identity: Identity,
    /// Source of the client id for a client without one.
    random: u64,
    /// Options from the client's `CONNECT`, as far as the packet has been read.
    options: ConnectOptions,
    handle: Option<Arc<SessionHandle>>,
    /// The session's state while this connection is open, and again after the session has ended.
    state: Option<Box<State>>,
    parked_state: Arc<ParkedState>,
    parked_index: u64,
    parked_sessions: Arc<ParkedSessions>,
    is_detached: bool,
    /// Time until which the `CONNECT` waits for the session store to open.
    store_deadline: Option<Time>,
}

impl MqttSession {
    /// Creates the machine for a connection of `principal` from `remote` that has not sent `CONNECT`. `random` is 64
    /// random bits.
    #[must_use]
    pub fn new(
        shared: Arc<Shared>,
        parked_sessions: Arc<ParkedSessions>,
        principal: Arc<Principal>,
        random: u64,
        remote: Option<SocketAddr>,
    ) -> Self {
        let parked_state = Arc::default();
        let parked_index = parked_sessions.add(Arc::clone(&parked_state));
        Self {
            identity: Identity::new(shared, principal, remote),
            random,
            options: ConnectOptions::defaults(Version::V3),
            handle: None,
            state: None,
            parked_state,
            parked_index,
            parked_sessions,
            is_detached: false,
            store_deadline: None,
        }
    }

    /// Reads the protocol version from the first bytes of a refused client, so that the refusal can use that version.
    pub fn detect_version(&mut self, first_bytes: &[u8]) {
        if let Some(version) = version_of(first_bytes) {
            self.options.version = version;
        }
    }

    /// Returns true from the `CONNACK` that accepts the client until [`Self::detach`].
    pub fn is_connected(&self) -> bool {
        self.state.as_ref().is_some_and(|state| matches!(state.phase, Phase::Connected))
    }

    /// Returns the time without a packet after which the client is disconnected, in milliseconds; `None` if the client
    /// has disabled Keep Alive.
    pub fn silence_ms(&self) -> Option<u64> {
        if self.options.keep_alive == 0 {
            return None;
        }
        Some(u64::from(self.options.keep_alive) * SILENCE_MS_PER_KEEP_ALIVE_SECOND)
    }

    /// Waits until [`Self::work`] has something to do, or until input that waits may be passed again. `has_capacity` is
    /// true if the connection can take more output.
    pub fn poll_work(&self, cx: &Context<'_>, has_capacity: bool) -> Poll<()> {
        if !self.is_detached {
            let Some(state) = self.state.as_ref() else { return Poll::Pending };
            return state.poll_work(cx, has_capacity);
        }
        // The lock is held during the poll, so that this task's waker cannot replace the waker of a connection that
        // has taken over the session.
        let parked_state = self.parked_state.lock();
        match parked_state.as_ref() {
            Some(state) => state.poll_work(cx, false),
            None => Poll::Ready(()),
        }
    }

    /// Returns the time at which [`Self::work`] must be called even without an event.
    pub fn wakes_at(&self) -> Option<Time> {
        if self.is_detached { self.parked_state.lock().as_ref()?.wakes_at() } else { self.state.as_ref()?.wakes_at() }
    }

    /// Does one turn of work: appends acknowledgements, and about `capacity_bytes` of messages, to the replies.
    ///
    /// # Errors
    /// The reason to close the connection. There is none after [`Self::detach`].
    pub fn work(&mut self, capacity_bytes: usize, now: Time, effects: &mut Effects) -> Result<(), MqttEnd> {
        effects.batch.work.begin();
        if !self.is_detached {
            let Some(state) = self.state.as_mut() else { return Ok(()) };
            return state.work(capacity_bytes, now, effects);
        }
        let mut parked_state = self.parked_state.lock();
        if let Some(ended) = parked_state.take_if(|state| state.work_away(now, effects)) {
            self.state = Some(ended);
        }
        Ok(())
    }

    /// Informs the machine that its connection has closed. A later call can discard a parked session.
    pub fn detach(&mut self, disconnect_kind: DisconnectKind, now: Time) {
        let mut parked_state = self.parked_state.lock();
        if !std::mem::replace(&mut self.is_detached, true) {
            *parked_state = self.state.take();
        }
        if let Some(state) = parked_state.as_mut() {
            state.detach_connection(disconnect_kind, now);
        }
    }

    /// Returns true if the session waits for its client to return.
    pub fn is_parked(&self) -> bool {
        self.parked_state.lock().as_ref().is_some_and(|state| state.is_kept())
    }

    /// Returns true if nothing is left to do after [`Self::detach`]: the session has ended, or another connection has
    /// taken it over.
    pub fn is_over(&self) -> bool {
        self.is_detached && self.parked_state.lock().is_none()
    }

    /// Processes the `CONNECT`, if it is still due, and then the packets that follow it. Returns their length in bytes.
    fn take(&mut self, buffer: &[u8], now: Time, effects: &mut Effects) -> Result<usize, MqttEnd> {
        let used = if self.state.is_none() { self.take_connect(buffer, now, effects)? } else { 0 };
        let Some(state) = &mut self.state else { return Ok(0) };
        let taken = state.take(buffer.get(used..).unwrap_or_default(), now, effects);
        state.client.finish_input(effects);
        state.report_to_store(now);
        Ok(used + taken?)
    }

    /// Appends the last packet of a connection.
    fn write_last(&self, code: Code, text: &str, out: &mut BytesMut) {
        let reason = self.options.reason(text, 0);
        if self.is_connected() {
            encode::disconnect(out, self.options.version, end::for_disconnect(code), reason.bytes());
        } else {
            encode::connack(out, self.options.version, false, end::for_connack(code), reason.bytes());
        }
    }
}

impl Machine for MqttSession {
    type End = MqttEnd;

    fn id(&self) -> u64 {
        self.identity.id
    }

    fn principal(&self) -> &Arc<Principal> {
        &self.identity.principal
    }

    fn handle(&self) -> Option<&Arc<SessionHandle>> {
        self.handle.as_ref()
    }

    fn on_bytes(&mut self, buffer: &[u8], now: Time, effects: &mut Effects) -> Result<usize, MqttEnd> {
        effects.begin(buffer.len());
        let used = self.take(buffer, now, effects);
        if let Err(MqttEnd::Packet(MqttError::TooLarge { .. })) = used
            && let Some(tenant) = self.identity.tenant()
        {
            tenant.counters().deny(Access::Write, Deny::PayloadTooLarge);
            tenant.counters().class(Class::Live).dropped(DropReason::TooLarge, 1);
        }
        used
    }

    fn handshake_timeout_ms(&self) -> u64 {
        MQTT_HANDSHAKE_MS_MAX
    }

    /// Does nothing, because MQTT clients have no pulls.
    fn tend(&mut self, _now: Time, _effects: &mut Effects) -> Option<Time> {
        None
    }

    fn forget(&mut self, work: &mut Work) -> bool {
        self.state.as_mut().is_some_and(|state| state.client.forget(work))
    }

    fn holds_messages(&self) -> bool {
        self.state.as_ref().is_some_and(|state| !state.store.is_persistent && state.outbox.has_backlog())
    }

    /// Does nothing, because in MQTT only clients send pings.
    fn probe(&self, _number: u64, _out: &mut BytesMut) {}

    /// Does nothing, because MQTT cannot announce a shutdown.
    fn write_shutdown(&self, _grace_ms: u32, _out: &mut BytesMut) {}

    fn write_error(&self, end: &MqttEnd, out: &mut BytesMut) {
        if let Some(code) = end.code() {
            self.write_last(code, &end.to_string(), out);
        }
    }

    fn write_close(&self, reason: CloseReason, out: &mut BytesMut) {
        match reason {
            CloseReason::Deny(reason) => {
                self.write_last(end::code_of(reason), &reason.text(self.principal().tenant().as_str()), out);
            }
            CloseReason::Silent => self.write_last(Code::KeepAliveTimeout, "silent for too long", out),
            CloseReason::Late => {}
        }
    }
}

impl Drop for MqttSession {
    /// Removes the entry in [`ParkedSessions`], and frees the client id of a parked session whose task has failed.
    fn drop(&mut self) {
        let parked = self.parked_state.lock().take();
        drop(parked);
        self.parked_sessions.remove(self.parked_index);
    }
}

#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;
