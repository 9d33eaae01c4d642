//! Runs a *session*, the connection of one client: moves bytes between its stream and the state machine of its
//! protocol.
//!
//! One task per session reads and writes, so a client that does not read delays only itself. The task continues to read
//! while a write waits. Messages for the client wait in the session's bounded queues (*lanes*).
//!
//! The state machine (a [`Machine`]) does no I/O (sans-I/O), and this module is its event loop. Each iteration waits
//! for one event from the [`Pump`] or the [`Alarms`], passes new input to the machine, and carries out the [`Effects`]
//! that the machine returns.
//!
//! Two rules keep a fast client from harming others:
//!
//! - **Backpressure.** While a publish waits for capacity or for its rate limit, the task does not read. The input
//!   stays in the socket, and the transport's flow control slows the client down.
//! - **Cooperative scheduling.** The task yields after a full batch or after [`TURN_WORK`] units of work, even if more
//!   input is ready.

mod alarms;
mod device;
pub(crate) mod listener;
mod presence;
mod pump;
mod read_buffer;
mod shutdown;
mod standing;

use std::future::{Future, poll_fn};
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context as TaskContext, Poll};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use glocal_core::deny::{Access, Deny};
use glocal_core::limits::{RELIABLE_TICK_MS, SESSION_PING_MS, SESSION_RESERVED_BYTES, TURN_WORK};
use glocal_core::queue::sched::{DropReason, Drops};
use glocal_core::queue::session::{Dialect, SessionHandle};
use glocal_core::quota::memory::{Owner, ReadGrant, Reading};
use glocal_core::quota::rate::BatchPause;
use glocal_core::quota::work::Work;
use glocal_core::time::Time;
use glocal_engine::driver::Command;
use glocal_engine::session::client::Effects;
use glocal_engine::session::event::Event as Advisory;
use glocal_engine::session::jobs::{Handover, has_queued};
use glocal_engine::session::machine::{CloseReason, Machine};
use glocal_engine::session::written::Account;
use glocal_net::handshakes::HandshakeSlot;
use glocal_net::read_ahead::Transport;
use glocal_os::clock::unix_now;

use self::alarms::Alarms;
use self::presence::{Listing, Presence};
use self::pump::{Activity, Event, Pump};
use self::read_buffer::ReadBuffer;
use self::shutdown::{Shutdown, Step};
use crate::context::Context;
use crate::effects::{self, Caller};
use crate::limits::{SESSION_PINGS_MAX, SESSION_PINGS_SUSPECT};
use crate::trust::PeerChain;
use crate::turns;

/// Maximum time to close a session that was refused.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval between checks of a session whose client does not read, in milliseconds.
const BLOCKED_CHECK_MS: u64 = 1_000;
/// Time for which the machine of a silent client may leave a probe unacknowledged.
const PROBE_ACK_TIMEOUT: Duration = Duration::from_millis(SESSION_PING_MS * SESSION_PINGS_SUSPECT as u64);

/// Reason why a session ended, for the log.
#[derive(Debug, thiserror::Error)]
enum End<P: std::fmt::Display + std::fmt::Debug> {
    #[error("closed by the client")]
    Closed,
    #[error("{0}")]
    Io(#[from] std::io::Error),
    #[error("{0}")]
    Protocol(P),
    #[error("no hello within {0} ms")]
    NoHello(u64),
    #[error("silent for too long")]
    Silent,
    #[error("the client does not read its messages")]
    NotReading,
    #[error("{}", .0.template())]
    Ours(Deny),
}

/// Runs one session until either side ends it. The time limit for its hello starts at `began`. `slot` is the slot of
/// its handshake. The transport uses `transport_bytes` of additional memory. The state of the session is boxed.
/// Otherwise each future that passes it on would reserve memory for it during the whole session.
pub(crate) fn run<S, M>(
    context: Context,
    stream: S,
    machine: M,
    chain: PeerChain,
    slot: Box<HandshakeSlot>,
    began: Time,
    transport_bytes: usize,
) -> impl Future<Output = ()> + Send
where
    S: Transport,
    M: Machine,
{
    let session = Session::new(context, stream, machine, chain, slot.remote(), began);
    run_to_end(session, slot, began, SESSION_RESERVED_BYTES + transport_bytes)
}

/// Admits the session with a reservation of `bytes` of memory, serves it, and closes it.
async fn run_to_end<S, M>(mut session: Box<Session<S, M>>, slot: Box<HandshakeSlot>, began: Time, bytes: usize)
where
    S: Transport,
    M: Machine,
{
    let presence = match session.admit(bytes) {
        Ok(presence) => presence,
        Err(reason) => return session.refuse(&slot, reason, |_, _| ()).await,
    };
    // The session now has a slot of its own, so another handshake may begin.
    drop(slot);

    let listing = Listing::new(&session.context, presence.tenant.key(), session.machine.id());
    let end = session.serve(began).await;

    // Log the messages that are lost in closing only if the client had stopped reading. Otherwise they are few.
    let was_blocked = session.pump.is_blocked();
    let dropped = session.dropped();
    session.close(&end).await;
    let dropped = if was_blocked { session.dropped() } else { dropped };

    // The caches can be large, so the task frees them over several turns.
    while session.machine.forget(&mut Work::default()) {
        turns::pause().await;
    }
    drop((listing, presence));
    session.log_end(&end, dropped);
}

/// Queues a frame for the client ahead of its messages.
fn reply<S: Transport>(handle: Option<&Arc<SessionHandle>>, pump: &mut Pump<S>, frame: Bytes) {
    match handle {
        Some(handle) if handle.dialect() == Dialect::Mqtt => pump.write_packets(frame),
        // The session's loop notices an overflow.
        Some(handle) => drop(handle.inbox().push_batch(|lanes| lanes.push_control(frame))),
        None => pump.write(frame),
    }
}

/// State of the event loop of one connection. `S` is the transport, and `M` is the state machine of the protocol.
struct Session<S, M> {
    pump: Pump<S>,
    machine: M,
    effects: Effects,
    buffer: ReadBuffer,
    /// Charge for large input in `buffer`. It is `None` until the session is admitted.
    reading: Option<Reading>,
    /// Start of the client's silence. Backpressure resets it too, because the broker does not read during that time.
    last_input: Time,
    /// Number of probes since `last_input`. It never exceeds [`SESSION_PINGS_MAX`].
    pings: u32,
    /// Time of the next periodic check.
    check_at: Time,
    /// Present once the broker's shutdown has begun.
    shutdown: Option<Box<Shutdown>>,
    chain: PeerChain,
    /// Time of the next attempt, while the session waits for capacity or for its rate limit. While it is set, the
    /// task reads no input.
    retry_at: Option<Time>,
    /// Time of the next work for the session's pulls.
    pull_work_at: Option<Time>,
    /// Units of work since the task last let other tasks run.
    work_units: u32,
    /// Exponential backoff after batches for which no target had capacity.
    backoff: BatchPause,
    /// Number of lost messages in the last advisory about slow reading; `None` before the advisory about the
    /// connection.
    reported_losses: Option<u64>,
    /// Memory that is reserved for the connection, in bytes.
    presence_bytes: usize,
    remote: SocketAddr,
    context: Context,
}

impl<S, M> Session<S, M>
where
    S: Transport,
    M: Machine,
{
    fn new(context: Context, stream: S, machine: M, chain: PeerChain, remote: SocketAddr, began: Time) -> Box<Self> {
        Box::new(Self {
            pump: Pump::new(stream, Arc::clone(&context.clients.busy_polls)),
            machine,
            effects: Effects::default(),
            buffer: ReadBuffer::default(),
            reading: None,
            last_input: context.clock.now(),
            pings: 0,
            check_at: began,
            shutdown: None,
            retry_at: None,
            pull_work_at: None,
            work_units: 0,
            backoff: BatchPause::default(),
            chain,
            reported_losses: None,
            presence_bytes: 0,
            remote,
            context,
        })
    }

    /// Greets the client, counts it against the limits for sessions, and reserves `bytes` of memory. From then on, the
    /// tenant pays for the connection.
    fn admit(&mut self, bytes: usize) -> Result<Presence, Deny> {
        let principal = self.machine.principal();
        self.context.counters.sessions_opened.add(1);
        let presence = Presence::new(&self.context, principal, bytes);
        if self.context.may_log_connection(principal) {
            tracing::info!(session = self.machine.id(), remote = %self.remote, tenant = %principal.tenant(),
                role = %principal.role(), "mTLS identity bound from certificate: {principal}");
        }

        // A refused client gets the greeting too, so the result of the admission is checked only afterwards.
        let mut greeting = BytesMut::new();
        self.machine.greet(&mut greeting);
        self.pump.write(greeting.freeze());

        let presence = presence?;
        turns::pay_as(&presence.tenant);
        presence.note_certificate(self.machine.principal());
        self.presence_bytes = bytes;
        let owner = Owner::Client(self.machine.principal().owner_hash());
        self.reading = Some(Reading::new(Arc::clone(presence.tenant.memory()), owner));
        let account = Account::new(Arc::clone(&self.context.shared), Arc::clone(&presence.tenant));
        self.pump.charge_to(account, Arc::clone(presence.tenant.memory()));
        Ok(presence)
    }

    /// Tells a client why it gets no session. Before that, `learn` passes the client's first bytes to the machine,
    /// which may need them to encode the refusal.
    async fn refuse(&mut self, slot: &HandshakeSlot, reason: Deny, learn: fn(&mut M, &[u8])) {
        self.context.counters.connections_refused.add(1);
        let end = End::Ours(reason);
        // The session holds a file descriptor until it is closed, so it still counts as a handshake.
        let refuse = async {
            self.pump.await_client(|first| learn(&mut self.machine, first)).await;
            self.close(&end).await;
        };
        let _ = slot.step(REFUSAL_TIMEOUT, refuse).await;
        self.log_end(&end, None);
    }

    fn log_end(&self, end: &End<M::End>, dropped: Option<u64>) {
        let principal = self.machine.principal();
        if self.context.may_log_connection(principal) {
            let why = crate::log_text::escape(&end.to_string());
            let agent = principal.agent().map(tracing::field::display);
            tracing::info!(session = self.machine.id(), remote = %self.remote, tenant = %principal.tenant(), agent,
                dropped, "session ended: {why}");
        }
    }

    /// Runs the event loop, and returns the reason why the session must end.
    async fn serve(&mut self, began: Time) -> End<M::End> {
        let hello_until = began.plus_millis(self.machine.handshake_timeout_ms());
        self.check_at = hello_until.min(self.next_check(self.context.clock.now()));
        let mut alarms = Alarms::new(self.context.clock, self.context.changes.subscribe(), self.check_at);
        loop {
            let handle = self.machine.handle().map(Arc::clone);
            let due = [self.shutdown_at(), self.retry_at, self.pull_work_at]
                .into_iter()
                .flatten()
                .fold(self.check_at, Time::min);
            alarms.wake_at(due);
            let activity = match self.retry_at {
                Some(_) => Activity::Waiting,
                None if self.effects.more => Activity::Working,
                None => Activity::Reading,
            };

            let next = poll_fn(|cx| match alarms.poll(cx) {
                Poll::Ready(event) => Poll::Ready(Ok(event)),
                Poll::Pending => self.poll_event(cx, handle.as_deref(), activity),
            });
            let event = next.await;
            let now = self.context.clock.now();
            let ended = match event {
                Ok(event) => self.on_event(event, began, now).await,
                // Many clients close the connection without a TLS close message.
                Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => Err(End::Closed),
                Err(error) => Err(End::Io(error)),
            };
            if let Err(end) = ended {
                return end;
            }

            self.serve_pulls(now);
            self.send_advisories(now);
            if handle.is_some_and(|handle| self.check_slow_consumer(&handle, now)) {
                self.send_advisories(now);
                return End::NotReading;
            }
        }
    }

    fn poll_event(
        &mut self,
        cx: &mut TaskContext<'_>,
        handle: Option<&SessionHandle>,
        activity: Activity,
    ) -> Poll<std::io::Result<Event>> {
        let polled = self.pump.poll_next(cx, handle, &mut self.buffer, activity, self.context.clock);
        if polled.is_pending() {
            self.work_units = 0;
        }
        polled
    }

    async fn on_event(&mut self, event: Event, began: Time, now: Time) -> Result<(), End<M::End>> {
        match event {
            Event::Read { full } => {
                self.reset_silence(now);
                self.take_turn(full, now).await
            }
            Event::More => self.take_turn(false, now).await,
            Event::Closed => Err(End::Closed),
            Event::Changed => {
                self.on_change(now).await?;
                self.check_at = self.check_at.min(self.next_check(now));
                Ok(())
            }
            Event::Retry if self.machine.handle().is_some_and(|handle| handle.is_disconnected()) => {
                Err(End::Ours(Deny::Disconnected))
            }
            Event::Retry if self.retry_at.is_some() => self.process_input(now).await,
            Event::Timer => {
                if self.retry_at.is_some() {
                    self.process_input(now).await?;
                }
                self.follow_shutdown(now).await?;
                self.check_timers(began, now)?;
                self.check_at = self.next_check(now);
                // Probes that are overdue keep their interval, so that a client can answer after the broker's stall.
                let probe_at = probe_due(self.last_input, self.pings);
                if probe_at > now {
                    self.check_at = self.check_at.min(probe_at);
                }
                Ok(())
            }
            Event::Retry | Event::Blocked => Ok(()),
        }
    }

    /// Restarts the measurement of the client's silence.
    #[inline]
    fn reset_silence(&mut self, now: Time) {
        self.last_input = now;
        if self.pings > 0 {
            self.end_probing();
        }
    }

    #[cold]
    fn end_probing(&mut self) {
        self.pings = 0;
        self.pump.set_ack_timeout(None);
        if let Some(handle) = self.machine.handle() {
            handle.set_parked(false);
        }
    }

    /// Does the work for the session's *pulls*, its requests for messages from consumers of streams.
    fn serve_pulls(&mut self, now: Time) {
        if self.machine.handle().is_some_and(|handle| handle.pulls().is_some()) {
            self.pull_work_at = self.machine.tend(now, &mut self.effects);
            self.effects.flush(&self.context.shared, now);
        }
    }

    /// Counts the messages that the session's lanes have dropped. Returns true if the session must end, because its
    /// client has not read for too long, or has missed a `live` message.
    fn check_slow_consumer(&mut self, handle: &SessionHandle, now: Time) -> bool {
        let is_blocked = self.pump.is_blocked();
        let is_too_slow = handle.inbox().with(|lanes| {
            if is_blocked {
                lanes.shed(now, self.pump.drops());
            }
            lanes.has_overflowed() || lanes.is_cut() || lanes.is_stuck(now)
        });
        count_drops(&self.context, handle, self.pump.drops());
        if is_blocked {
            // No other event may wake this task while the client does not read.
            self.check_at = self.check_at.min(now.plus_millis(BLOCKED_CHECK_MS));
        }
        is_too_slow
    }

    /// Reacts to a new bundle or configuration, or to the beginning of the shutdown.
    async fn on_change(&mut self, now: Time) -> Result<(), End<M::End>> {
        if self.context.stop.is_cancelled() {
            return Err(End::Ours(Deny::ShuttingDown));
        }
        if self.context.lame_duck.is_cancelled() && self.shutdown.is_none() {
            self.announce_shutdown(now);
        }
        self.check_admission()?;
        self.pump.set_busy_poll(self.context.config().busy_poll_us);
        // Limits may have changed, too.
        if self.retry_at.is_some() { self.process_input(now).await } else { Ok(()) }
    }

    /// Processes the input for one turn. `full` is true if the client has sent more.
    async fn take_turn(&mut self, full: bool, now: Time) -> Result<(), End<M::End>> {
        self.process_input(now).await?;
        if !self.effects.more {
            // The batch is complete. If it was lost, the session backs off before it reads the next one.
            let pause_ms = self.backoff.after_batch(self.effects.batch.take_lost());
            if self.retry_at.is_none()
                && let Some(millis) = pause_ms
            {
                self.retry_at = Some(now.plus_millis(millis));
            }
        }

        if full || self.effects.more || self.work_units >= TURN_WORK {
            self.work_units = 0;
            turns::pause().await;
        }
        Ok(())
    }

    /// Passes the buffered input to the machine, and carries out the effects.
    ///
    /// The machine stops before a publish while earlier commands, such as subscriptions, are pending. The loop
    /// therefore calls it again after those commands have taken effect.
    async fn process_input(&mut self, now: Time) -> Result<(), End<M::End>> {
        loop {
            let used = self.machine.on_bytes(self.buffer.bytes(), now, &mut self.effects);
            let had_commands = !self.effects.commands.is_empty();

            // Operations before a protocol error still take effect.
            self.carry_out(now).await;
            self.work_units = self.work_units.saturating_add(self.effects.batch.work.units());
            self.buffer.consume(*used.as_ref().unwrap_or(&0), self.effects.needs);
            used.map_err(End::Protocol)?;
            if had_commands {
                // The home must learn of an ended subscription before the client's next pull.
                self.serve_pulls(now);
            }

            let until = self.effects.until.unwrap_or(now.plus_millis(RELIABLE_TICK_MS));
            self.retry_at = self.effects.waits.then_some(until);
            if self.retry_at.is_some() {
                // The client may be silent because the broker does not read.
                self.reset_silence(now);
                break;
            }
            if self.effects.more {
                return Ok(());
            }
            if !had_commands || self.buffer.is_empty() {
                break;
            }
        }
        self.reserve_read_memory(now)
    }

    /// Charges the memory of a large message while it is read. Reserves memory for the whole message, or waits for it.
    fn reserve_read_memory(&mut self, now: Time) -> Result<(), End<M::End>> {
        let Some(reading) = &mut self.reading else { return Ok(()) };
        // A session that waits reads nothing, so it needs no memory for the rest of its message yet.
        let memory_needed = if self.retry_at.is_none() { self.buffer.memory_needed() } else { None };
        let wanted = memory_needed.unwrap_or_else(|| self.buffer.charged_bytes());
        if self.retry_at.is_some() || wanted <= reading.held() {
            reading.shrink_to(wanted);
            return Ok(());
        }

        match reading.request(wanted, now) {
            ReadGrant::Given if memory_needed.is_some() => self.buffer.reallocate(wanted),
            ReadGrant::Given => {}
            ReadGrant::Later => {
                self.retry_at = Some(now.plus_millis(RELIABLE_TICK_MS));
                // The client may be silent because the broker does not read.
                self.reset_silence(now);
            }
            ReadGrant::Never => {
                let tenant = self.context.shared.tenant(self.machine.principal().tenant().as_str());
                if let Some(tenant) = tenant {
                    tenant.counters().deny(Access::Write, Deny::Memory);
                    tenant.note_refused(self.machine.principal(), Deny::Memory, false, now);
                }
                return Err(End::Ours(Deny::Memory));
            }
        }
        Ok(())
    }

    /// Carries out the effects that the machine has collected.
    async fn carry_out(&mut self, now: Time) {
        let Self { pump, machine, effects, context, remote, .. } = self;
        let source = Caller { principal: machine.principal(), session: machine.id(), remote: *remote };
        let handle = machine.handle();
        effects::carry_out(context, &source, effects, now, |replies| reply(handle, pump, replies)).await;
        if !pump.is_large() && !effects.more {
            effects.batch.rest();
        }
    }

    /// Sends advisories to the tenant: that the session is open, and the number of messages lost by slow reading.
    fn send_advisories(&mut self, now: Time) {
        let Some(handle) = self.machine.handle() else { return };
        let lost = handle.lost.value();
        let event = match self.reported_losses {
            None => {
                presence::list(&self.context, handle, self.presence_bytes);
                Advisory::Connect
            }
            Some(reported_losses) if lost > reported_losses => Advisory::SlowConsumer { dropped: lost },
            Some(_) => return,
        };
        self.reported_losses = Some(lost);
        self.context.advisor.report(self.machine.principal(), self.machine.id(), &event, now);
    }

    /// Returns the number of messages for the client that were dropped, if there are any.
    fn dropped(&self) -> Option<u64> {
        let dropped = self.machine.handle()?.dropped();
        if dropped > 0 { Some(dropped) } else { None }
    }

    /// Chooses the time at which the session ends, and tells the client how long it has to move to another broker.
    fn announce_shutdown(&mut self, now: Time) {
        let shutdown = Shutdown::begin(&self.context.config(), self.machine.id(), now);
        let grace = u32::try_from(shutdown.due_at.micros_since(now) / 1000).unwrap_or(u32::MAX);
        self.shutdown = Some(Box::new(shutdown));
        let mut frame = BytesMut::new();
        self.machine.write_shutdown(grace, &mut frame);
        reply(self.machine.handle(), &mut self.pump, frame.freeze());
    }

    /// Returns the time of the next step of the shutdown.
    fn shutdown_at(&self) -> Option<Time> {
        self.shutdown.as_ref().map(|shutdown| shutdown.due_at)
    }

    /// Takes the next step of the shutdown, if it is due.
    async fn follow_shutdown(&mut self, now: Time) -> Result<(), End<M::End>> {
        let Some(shutdown) = self.shutdown.as_mut().filter(|shutdown| now >= shutdown.due_at) else { return Ok(()) };
        let Some(handle) = self.machine.handle() else { return Err(End::Ours(Deny::ShuttingDown)) };
        let has_backlog = has_queued(handle) || self.machine.holds_messages();
        match shutdown.step(has_backlog, self.pump.take_progress(), now) {
            Step::Continue => self.pump.set_patient(true),
            Step::Unsubscribe => {
                let list = Command::ListMembers { session: handle.id(), members: shutdown.members.clone() };
                let close = Command::CloseSession { session: handle.id() };
                self.context.control_for(self.machine.principal(), vec![list, close]).await;
            }
            Step::Close => {
                if has_backlog {
                    self.pump.set_patient(false);
                }
                return Err(End::Ours(Deny::ShuttingDown));
            }
        }
        Ok(())
    }

    /// Does the work that depends on time only: deadline of the hello, probes, and expiry of the certificate.
    fn check_timers(&mut self, began: Time, now: Time) -> Result<(), End<M::End>> {
        if self.machine.handle().is_none() {
            let timeout_ms = self.machine.handshake_timeout_ms();
            return if now >= began.plus_millis(timeout_ms) { Err(End::NoHello(timeout_ms)) } else { Ok(()) };
        }
        self.check_admission()?;

        if now >= probe_due(self.last_input, self.pings) {
            if self.pings >= SESSION_PINGS_MAX {
                return Err(End::Silent);
            }
            // Queue groups prefer their other members to a client that is busy or dead.
            if self.pings == SESSION_PINGS_SUSPECT
                && let Some(handle) = self.machine.handle()
            {
                handle.set_parked(true);
            }
            self.pings += 1;
            self.pump.set_ack_timeout(Some(PROBE_ACK_TIMEOUT));
            // A silent client returns its large buffers to its tenant.
            self.pump.set_large_buffers(false, &mut self.buffer);
            let mut frame = BytesMut::new();
            self.machine.probe(u64::from(self.pings), &mut frame);
            reply(self.machine.handle(), &mut self.pump, frame.freeze());
        }
        Ok(())
    }

    /// Checks that the client would still be admitted now.
    fn check_admission(&self) -> Result<(), End<M::End>> {
        let principal = self.machine.principal();
        let standing = standing::check(&self.context, &self.chain, principal);
        if matches!(standing, Err(Deny::CertExpired | Deny::CertNotYetValid)) {
            self.context.trust().ending().note_refused(principal, unix_now());
        }
        standing.map_err(End::Ours)
    }

    /// Returns the time of the next periodic check: after one probe interval, or when the admission expires.
    fn next_check(&self, now: Time) -> Time {
        now.plus_millis(SESSION_PING_MS).min(standing::expires_at(&self.context, self.machine.principal(), now))
    }

    /// Tells the home that the session's pulls have ended.
    async fn end_pulls(&mut self) {
        let now = self.context.clock.now();
        self.serve_pulls(now);
        while self.pull_work_at.is_some_and(|time| time <= now) {
            turns::pause().await;
            self.serve_pulls(now);
        }
    }

    /// Passes the queued jobs of a closed session to other members, if the broker is stopping.
    async fn hand_on_jobs(&mut self, handle: &Arc<SessionHandle>) {
        let Self { context, pump, effects, shutdown: Some(shutdown), .. } = self else { return };
        let Some(mut handover) = Handover::begin(&context.shared, handle, &shutdown.members) else { return };
        context.control_for(handle.principal(), handover.find_members().into()).await;
        pump.complete_frame(handle, context.clock);
        while let Some(next_turn) = handover.take_turn(context.clock.now(), pump.drops(), effects)
            && next_turn < shutdown.ends_at
        {
            turns::pause().await;
            tokio::time::sleep_until(context.clock.instant(next_turn)).await;
        }
    }

    /// Returns the frame that tells the client about the end, and counts a failure.
    fn last_frame(&self, end: &End<M::End>) -> Bytes {
        let mut last = BytesMut::new();
        match end {
            End::Protocol(end) => {
                self.context.counters.protocol_errors.add(1);
                self.machine.write_error(end, &mut last);
            }
            End::Ours(reason) => self.machine.write_close(CloseReason::Deny(*reason), &mut last),
            End::Silent => self.machine.write_close(CloseReason::Silent, &mut last),
            End::NoHello(_) => {
                self.context.counters.handshakes_failed.add(1);
                self.machine.write_close(CloseReason::Late, &mut last);
            }
            // The layer below the session, such as a WebSocket, has refused the client's bytes.
            End::Io(error) if error.kind() == std::io::ErrorKind::InvalidData => {
                self.context.counters.protocol_errors.add(1);
            }
            // A slow consumer gets no error, because nats-py never reconnects after one that it does not know.
            End::Closed | End::Io(_) | End::NotReading => {}
        }
        last.freeze()
    }

    /// Removes the session's subscriptions, writes the last frames, and counts the messages that remain unsent.
    async fn close(&mut self, end: &End<M::End>) {
        let last = self.last_frame(end);
        let handle = self.machine.handle().map(Arc::clone);
        if let Some(handle) = &handle {
            let session = handle.id();
            let list = self
                .shutdown
                .iter()
                .map(|shutdown| Command::ListMembers { session, members: shutdown.members.clone() });
            let commands = list.chain([Command::CloseSession { session }]).collect();
            self.context.control_for(self.machine.principal(), commands).await;
            handle.inbox().close();
            self.end_pulls().await;
            // The future is boxed, so that it takes no memory in a running session.
            Box::pin(self.hand_on_jobs(handle)).await;
        }

        self.pump.finish(handle.as_deref(), last, self.context.clock).await;

        if let Some(handle) = &handle {
            // Messages that were still queued for the client are lost.
            handle.inbox().with(|lanes| lanes.clear_classes(self.pump.drops()));
            count_drops(&self.context, handle, self.pump.drops());
            let event = Advisory::Disconnect { reason: end.to_string() };
            let now = self.context.clock.now();
            self.context.advisor.report(self.machine.principal(), self.machine.id(), &event, now);
        }
    }
}

/// Returns the time of the next probe, or the time to give the client up after the last one. `last_input` is the time
/// of the client's last input, and `pings` the number of probes since then.
const fn probe_due(last_input: Time, pings: u32) -> Time {
    last_input.plus_millis(SESSION_PING_MS * (pings as u64 + 1))
}

/// Counts dropped messages of a session's lanes under the tenants that own them.
fn count_drops(context: &Context, handle: &SessionHandle, drops: &mut Drops) {
    if drops.is_empty() {
        return;
    }
    let own = context.shared.tenant(handle.principal().tenant().as_str());
    let tenants = context.shared.tenants();
    for record in drops.drain() {
        if matches!(record.reason, DropReason::Memory | DropReason::LaneFull) {
            // Report these losses to the tenant, like messages that a full lane refuses.
            handle.lost.add(record.frames);
        } else {
            handle.meter().expired.add(record.frames);
        }
        let tenant = match record.tenant {
            Some(key) => tenants.by_key(key),
            None => own.as_ref(),
        };
        if let Some(tenant) = tenant {
            tenant.counters().class(record.class).dropped(record.reason, record.frames);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_probe_has_its_time_to_be_answered() {
        let last_input = Time::from_millis(7);
        for pings in 0..=SESSION_PINGS_MAX {
            let due = last_input.plus_millis(u64::from(pings + 1) * SESSION_PING_MS);
            assert_eq!(probe_due(last_input, pings), due);
        }
    }
}
