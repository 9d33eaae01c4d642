//! Runs an MQTT session after its connection has ended: it publishes the will, waits in memory for its client (is
//! *parked*), or passes to a new connection.
//!
//! It has no socket and no buffers. It keeps the certificate of its last connection, and ends when the bundle no longer
//! admits that.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::Poll;

use glocal_core::deny::{Access, Deny};
use glocal_core::keys::TenantKey;
use glocal_core::limits::MQTT_PARKED_SECONDS_MAX;
use glocal_core::queue::session::SessionHandle;
use glocal_core::quota::work::Work;
use glocal_core::time::Time;
use glocal_engine::session::client::Effects;
use glocal_engine::session::machine::Machine as _;
use glocal_engine::session::mqtt::{DisconnectKind, MqttSession};

use crate::context::Context;
use crate::context::clients::parking::Ticket;
use crate::effects::{self, Caller};
use crate::limits::MQTT_PARKED_RESERVED_BYTES;
use crate::session::alarms::Alarms;
use crate::session::presence::{self, Listing, Presence};
use crate::session::pump::Event;
use crate::session::standing;
use crate::trust::PeerChain;
use crate::turns;

/// Entry of a session in reports, with the memory that this task adds to it. A resumed session outlasts the task.
pub(super) struct ReportEntry {
    handle: Arc<SessionHandle>,
    bytes: usize,
    _listing: Listing,
}

impl ReportEntry {
    /// Takes ownership of the entry that `presence::list` creates with a reservation of `bytes`.
    pub(super) fn new(context: &Context, tenant: TenantKey, handle: &Arc<SessionHandle>, bytes: usize) -> Self {
        Self { handle: Arc::clone(handle), bytes, _listing: Listing::new(context, tenant, handle.id()) }
    }

    fn resize(&mut self, bytes: usize) {
        self.handle.meter().reserve(bytes);
        self.handle.meter().release(self.bytes);
        self.bytes = bytes;
    }
}

impl Drop for ReportEntry {
    fn drop(&mut self) {
        self.resize(0);
    }
}

/// The slot that a remainder occupies: that of its connection, or one for parked sessions. So a tenant has a limited
/// number of remainders, also while their wills wait for its rate limit.
pub(super) enum Reservation {
    Connection(Arc<Presence>),
    Parked { _ticket: Ticket },
}

/// The parts of a session that outlast its connection.
pub(super) struct Remainder {
    pub(super) machine: MqttSession,
    pub(super) effects: Effects,
    pub(super) chain: PeerChain,
    /// Address of the last connection, for the log.
    pub(super) remote: SocketAddr,
    pub(super) reservation: Reservation,
    pub(super) listed: Option<ReportEntry>,
    pub(super) context: Context,
}

impl Remainder {
    /// Tells the machine that its connection has ended.
    pub(super) fn begin(&mut self, disconnect_kind: DisconnectKind) {
        // Clear the address first. After `part`, a new connection may have set its own.
        if let Some(listed) = &self.listed {
            listed.handle.reconnect_from(None);
        }
        self.machine.detach(disconnect_kind, self.context.clock.now());
    }

    /// Runs until the session has ended or has passed to a new connection.
    pub(super) async fn run(mut self: Box<Self>) {
        let clock = self.context.clock;
        let mut check_at = clock.now();
        let mut alarms = Alarms::new(clock, self.context.changes.subscribe(), check_at);
        loop {
            let now = clock.now();
            if now >= check_at {
                check_at = self.check_timers(now);
            }
            self.park(now);
            self.work(now).await;
            if self.machine.is_over() {
                break;
            }
            turns::pause().await;
            alarms.wake_at(self.machine.wakes_at().map_or(check_at, |at| at.min(check_at)));
            let alarm = poll_fn(|cx| match alarms.poll(cx) {
                Poll::Ready(event) => Poll::Ready(Some(event)),
                Poll::Pending => self.machine.poll_work(cx, false).map(|()| None),
            });
            if matches!(alarm.await, Some(Event::Changed)) {
                check_at = now;
            }
        }
        while self.machine.forget(&mut Work::default()) {
            turns::pause().await;
        }
    }

    /// Ends the session if its client is no longer admitted, or if the node shuts down. Returns the time of the next
    /// check.
    fn check_timers(&mut self, now: Time) -> Time {
        let latest = now.plus_millis(u64::from(MQTT_PARKED_SECONDS_MAX) * 1_000);
        if standing::check(&self.context, &self.chain, self.machine.principal()).is_err() {
            self.machine.detach(standing::disconnect_kind(&self.context, &self.chain, self.machine.principal()), now);
            return latest;
        }
        if self.context.lame_duck.is_cancelled() {
            self.machine.detach(DisconnectKind::Shutdown, now);
        }
        latest.min(standing::expires_at(&self.context, self.machine.principal(), now))
    }

    /// Gives a persistent session a slot among the parked ones. Without one, the session ends.
    fn park(&mut self, now: Time) {
        let Reservation::Connection(presence) = &self.reservation else { return };
        let Some(handle) = self.machine.handle() else { return };
        if !self.machine.is_parked() {
            return;
        }

        let Some(ticket) = self.context.clients.parking.enter(&presence.tenant, self.machine.principal()) else {
            presence.tenant.counters().deny(Access::Read, Deny::Limit);
            presence.tenant.note_refused(self.machine.principal(), Deny::Limit, false, now);
            if self.context.may_log_connection(self.machine.principal()) {
                tracing::warn!(session = self.machine.id(), remote = %self.remote, tenant = %presence.tenant.id(),
                    "session not parked: the tenant has too many parked sessions; raise its sessions_max or memory");
            }
            return self.machine.detach(DisconnectKind::Shutdown, now);
        };
        // A client may have resumed the session, and have left before it was accepted.
        let listed = self.listed.get_or_insert_with(|| {
            presence::list(&self.context, handle, 0);
            ReportEntry::new(&self.context, presence.tenant.key(), handle, 0)
        });
        listed.resize(MQTT_PARKED_RESERVED_BYTES);
        self.reservation = Reservation::Parked { _ticket: ticket };
    }

    /// Lets the machine do one step without a connection, such as publishing the will.
    async fn work(&mut self, now: Time) {
        // No connection is left that an error could end, or that could take a packet.
        let _ = self.machine.work(0, now, &mut self.effects);
        let source = Caller { principal: self.machine.principal(), session: self.machine.id(), remote: self.remote };
        effects::carry_out(&self.context, &source, &mut self.effects, now, drop).await;
        self.effects.batch.rest();
    }
}
