//! Runs the connection of an MQTT client.
//!
//! It reads like any session, but its output differs: packet ids and the client's Receive Maximum decide which message
//! may leave. So the MQTT state machine empties the session's queues (*lanes*) itself when the stream is writable, and
//! the pump only writes the machine's packets. When the connection ends, the same task goes on as the session's
//! [`Remainder`].

mod remainder;

use std::future::{Future, poll_fn};
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::task::{Context as TaskContext, Poll};

use bytes::BytesMut;
use glocal_core::deny::Deny;
use glocal_core::limits::{SESSION_PING_MS, SESSION_RESERVED_BYTES, SLOW_CONSUMER_MS_MAX, TURN_WORK};
use glocal_core::time::Time;
use glocal_engine::session::event::Event as Advisory;
use glocal_engine::session::machine::Machine as _;
use glocal_engine::session::mqtt::{DisconnectKind, MqttEnd, MqttSession};
use glocal_net::handshakes::HandshakeSlot;
use glocal_net::read_ahead::Transport;

use self::remainder::{Remainder, ReportEntry, Reservation};
use super::alarms::Alarms;
use super::presence::Presence;
use super::pump::{Activity, Event};
use super::{End, Session, standing};
use crate::context::Context;
use crate::limits::TURN_WRITES_MAX;
use crate::trust::PeerChain;
use crate::turns;

/// Runs one connection, and then the rest of its session. `slot` is the slot of its handshake.
pub(super) fn run<S: Transport>(
    context: Context,
    stream: S,
    machine: MqttSession,
    chain: PeerChain,
    slot: Box<HandshakeSlot>,
) -> impl Future<Output = ()> + Send {
    let began = context.clock.now();
    let session = Session::new(context, stream, machine, chain, slot.remote(), began);
    run_to_end(Device { session, began, listed: None, backlog_since: None, writes: 0 }, slot)
}

async fn run_to_end<S: Transport>(mut device: Device<S>, slot: Box<HandshakeSlot>) {
    let presence = match device.session.admit(SESSION_RESERVED_BYTES) {
        Ok(presence) => presence,
        Err(reason) => return Box::pin(device.session.refuse(&slot, reason, MqttSession::detect_version)).await,
    };
    drop(slot);
    let end = device.serve(&presence).await;
    let (close, remainder) = device.split(&end, presence);
    // A new connection may wait for this session, so a client that does not read its last packet must not delay it.
    tokio::join!(close, remainder.run());
}

/// Session of an MQTT client while it is connected.
struct Device<S> {
    session: Box<Session<S, MqttSession>>,
    began: Time,
    /// Entry in reports, once the client is connected. Only then is it known which session it has.
    listed: Option<ReportEntry>,
    /// Time since which no input is read, because the client does not read its responses.
    backlog_since: Option<Time>,
    /// Number of the machine's steps since the task last let other tasks run.
    writes: usize,
}

/// Reasons why the task has woken up.
struct Wakeup {
    /// Event of the stream or of the alarms.
    event: Option<io::Result<Event>>,
    /// True if the machine has work of its own.
    has_work: bool,
}

impl<S: Transport> Device<S> {
    /// Runs the event loop, and returns the reason why the connection must end.
    async fn serve(&mut self, presence: &Presence) -> End<MqttEnd> {
        let clock = self.session.context.clock;
        self.session.check_at = self.session.next_check(self.began);
        let mut alarms = Alarms::new(clock, self.session.context.changes.subscribe(), self.next_deadline());
        loop {
            // Each packet postpones the keep-alive. A timer that fires early costs less than one that is moved so
            // often.
            alarms.wake_by(self.next_deadline());
            let next = poll_fn(|cx| match alarms.poll(cx) {
                Poll::Ready(event) => Poll::Ready(Wakeup { event: Some(Ok(event)), has_work: false }),
                Poll::Pending => self.poll_wakeup(cx),
            });
            let wakeup = next.await;
            let now = clock.now();
            let outcome = self.on_wakeup(wakeup, now).await;
            self.send_advisories(presence, now);
            if let Err(end) = outcome {
                return end;
            }
        }
    }

    /// Returns the next time at which something must happen without an event.
    fn next_deadline(&self) -> Time {
        let session = &self.session;
        let times = [
            session.shutdown_at(),
            session.retry_at,
            session.machine.wakes_at(),
            self.silence_deadline(),
            self.backlog_deadline(),
        ];
        times.into_iter().flatten().fold(session.check_at, Time::min)
    }

    /// Returns the time by which the client must have connected, or have sent another packet.
    fn silence_deadline(&self) -> Option<Time> {
        let machine = &self.session.machine;
        if !machine.is_connected() {
            return Some(self.began.plus_millis(machine.handshake_timeout_ms()));
        }
        // The time in which the broker does not read is not the client's silence.
        let is_reading = self.session.retry_at.is_none() && self.backlog_since.is_none();
        let silence_ms = machine.silence_ms()?;
        if is_reading { Some(self.session.last_input.plus_millis(silence_ms)) } else { None }
    }

    /// Returns the time by which a client with a backlog of responses must have read them.
    fn backlog_deadline(&self) -> Option<Time> {
        Some(self.backlog_since?.plus_millis(SLOW_CONSUMER_MS_MAX))
    }

    /// Polls both directions each time, so that a client that sends without a pause still gets its messages.
    fn poll_wakeup(&mut self, cx: &mut TaskContext<'_>) -> Poll<Wakeup> {
        let Session { pump, buffer, machine, effects, retry_at, context, .. } = &mut *self.session;
        let activity = match retry_at {
            Some(_) => Activity::Waiting,
            None if effects.more => Activity::Working,
            None => Activity::Reading,
        };
        let event = pump.poll_next(cx, None, buffer, activity, context.clock);
        let has_work = machine.poll_work(cx, !pump.is_blocked()).is_ready();
        match event {
            Poll::Ready(event) => Poll::Ready(Wakeup { event: Some(event), has_work }),
            // A backlog that has begun or ended also wakes the loop, which must update `backlog_since`.
            Poll::Pending if has_work || pump.has_packet_backlog() != self.backlog_since.is_some() => {
                Poll::Ready(Wakeup { event: None, has_work })
            }
            Poll::Pending => {
                (self.session.work_units, self.writes) = (0, 0);
                Poll::Pending
            }
        }
    }

    /// Handles the event, lets the machine work, retries input that waits, and tracks the backlog of responses.
    async fn on_wakeup(&mut self, Wakeup { event, has_work }: Wakeup, now: Time) -> Result<(), End<MqttEnd>> {
        let is_timer = matches!(event, Some(Ok(Event::Timer)));
        match event {
            Some(Ok(Event::Timer)) => {
                self.session.follow_shutdown(now).await?;
                self.check_timers(now)?;
            }
            Some(Ok(event)) => self.session.on_event(event, self.began, now).await?,
            // Many clients close the connection without a TLS close message.
            Some(Err(error)) if error.kind() == ErrorKind::UnexpectedEof => return Err(End::Closed),
            Some(Err(error)) => return Err(End::Io(error)),
            None => {}
        }
        if has_work || (is_timer && self.session.machine.wakes_at().is_some_and(|at| now >= at)) {
            self.work(now).await?;
        }
        if self.session.retry_at.is_some() && (has_work || is_timer) {
            self.session.process_input(now).await?;
        }

        if self.session.pump.has_packet_backlog() {
            self.backlog_since.get_or_insert(now);
        } else if self.backlog_since.take().is_some() {
            // Reading resumes, so the keep-alive interval starts again.
            self.session.last_input = now;
        }
        Ok(())
    }

    /// Lets the machine do one step of its own: responses that are due, and as many messages as the stream takes.
    async fn work(&mut self, now: Time) -> Result<(), End<MqttEnd>> {
        let session = &mut *self.session;
        let capacity_bytes = session.pump.capacity_bytes();
        let worked = session.machine.work(capacity_bytes, now, &mut session.effects);
        let packets = std::mem::take(&mut session.effects.replies).freeze();
        if capacity_bytes > 0 && packets.len() >= capacity_bytes {
            session.pump.set_large_buffers(true, &mut session.buffer);
        }
        session.pump.write_packets(packets);
        session.carry_out(now).await;
        worked.map_err(End::Protocol)?;

        session.work_units = session.work_units.saturating_add(session.effects.batch.work.units());
        self.writes += 1;
        if session.work_units >= TURN_WORK || self.writes > TURN_WRITES_MAX {
            (session.work_units, self.writes) = (0, 0);
            turns::pause().await;
        }
        Ok(())
    }

    /// Does the work that depends on time only: deadlines of the client, and expiry of its certificate.
    fn check_timers(&mut self, now: Time) -> Result<(), End<MqttEnd>> {
        let is_over = |time: Option<Time>| time.is_some_and(|time| now >= time);
        if is_over(self.backlog_deadline()) {
            return Err(End::NotReading);
        }
        if is_over(self.silence_deadline()) {
            let machine = &self.session.machine;
            return Err(if machine.is_connected() {
                End::Silent
            } else {
                End::NoHello(machine.handshake_timeout_ms())
            });
        }
        let session = &mut *self.session;
        if now >= session.check_at {
            session.check_admission()?;
            session.check_at = session.next_check(now);
            if now >= session.last_input.plus_millis(SESSION_PING_MS) {
                // A silent client returns its large buffers to its tenant.
                session.pump.set_large_buffers(false, &mut session.buffer);
            }
        }
        Ok(())
    }

    /// Lists the session and sends its advisories, once the client is connected.
    fn send_advisories(&mut self, presence: &Presence, now: Time) {
        let session = &mut *self.session;
        let Some(handle) = session.machine.handle() else { return };
        if !session.machine.is_connected() {
            return;
        }
        if self.listed.is_none() {
            self.listed =
                Some(ReportEntry::new(&session.context, presence.tenant.key(), handle, session.presence_bytes));
        }
        session.send_advisories(now);
    }

    /// Splits the session into a future that closes the connection and frees its session slot, and the state that
    /// outlasts the connection.
    fn split(
        self,
        end: &End<MqttEnd>,
        presence: Presence,
    ) -> (impl Future<Output = ()> + Send + use<S>, Box<Remainder>) {
        let Self { session, listed, began, .. } = self;
        let last = match end {
            End::Protocol(end) if !end.is_fault() => {
                let mut last = BytesMut::new();
                session.machine.write_error(end, &mut last);
                last.freeze()
            }
            _ => session.last_frame(end),
        };
        session.log_end(end, session.dropped());

        let Session { mut pump, machine, effects, chain, remote, context, .. } = *session;
        let clock = context.clock;
        if let End::Protocol(end) = end {
            context.clients.repeated_errors.note(machine.principal(), end, began, clock.now());
        }
        if listed.is_some() {
            let event = Advisory::Disconnect { reason: end.to_string() };
            context.advisor.report(machine.principal(), machine.id(), &event, clock.now());
        }
        let kind =
            disconnect_kind(end).unwrap_or_else(|| standing::disconnect_kind(&context, &chain, machine.principal()));
        let presence = Arc::new(presence);
        let reservation = Reservation::Connection(Arc::clone(&presence));
        let mut remainder = Box::new(Remainder { machine, effects, chain, remote, reservation, listed, context });
        remainder.begin(kind);
        let close = Box::pin(async move {
            pump.finish(None, last, clock).await;
            drop((pump, presence));
        });
        (close, remainder)
    }
}

/// Returns the kind of disconnection, or `None` if the bundle no longer admits the client.
const fn disconnect_kind(end: &End<MqttEnd>) -> Option<DisconnectKind> {
    match end {
        End::Ours(Deny::ShuttingDown) => Some(DisconnectKind::Shutdown),
        End::Ours(Deny::Memory | Deny::Disconnected) => Some(DisconnectKind::Lost),
        End::Ours(_) => None,
        End::Closed | End::Io(_) | End::Protocol(_) | End::NoHello(_) | End::Silent | End::NotReading => {
            Some(DisconnectKind::Lost)
        }
    }
}
