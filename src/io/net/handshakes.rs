//! Limits the number of unfinished TLS and QUIC handshakes. Each handshake holds a *slot* (also called a place) in the
//! pool of [`glocal_core::quota::handshakes`], and is aborted if a new connection evicts it.
//!
//! The pool evicts a handshake only while the broker is waiting for its peer, unless the peer's network holds most
//! slots. Each step of a handshake therefore runs in a future that records when it begins to wait, and when data for it
//! arrives.

use std::future::Future;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use futures_util::task::AtomicWaker;
use glocal_core::quota::handshakes::{HandshakePool, NoSlot, Ticket};
use glocal_core::quota::memory::{Pool, SetAside};
use glocal_core::time::Time;
use glocal_os::clock::Clock;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// Time that a peer has for its next message in a handshake before a new handshake may evict it, in milliseconds.
const HANDSHAKE_RESPONSE_MS: u64 = 500;

/// Reason why a step of a handshake was not completed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unfinished {
    /// The step timed out.
    #[error("took too long")]
    Late,
    /// A new connection has evicted the handshake.
    #[error("closed to make room: too many unfinished handshakes, most of them from this network")]
    Displaced,
}

/// Unfinished handshakes of some listeners.
#[derive(Clone, Debug)]
pub struct Handshakes {
    pool: Arc<Mutex<HandshakePool<Arc<Progress>>>>,
    ended: Arc<Notify>,
    clock: Clock,
    /// The broker's memory pool, and the number of bytes that each handshake reserves in it.
    memory: Option<(Arc<Pool>, usize)>,
}

impl Handshakes {
    /// Creates an empty pool.
    pub fn new(clock: Clock) -> Self {
        Self { pool: Arc::default(), ended: Arc::default(), clock, memory: None }
    }

    /// Returns a handle to the same pool whose handshakes each reserve `bytes` of `memory`. It allows fewer slots while
    /// little memory is free.
    #[must_use]
    pub fn charged_to(&self, memory: &Arc<Pool>, bytes: usize) -> Self {
        Self { memory: Some((Arc::clone(memory), bytes)), ..self.clone() }
    }

    /// Returns the number of slots that the memory allows, but at most `max`.
    pub fn slots(&self, max: usize) -> usize {
        match &self.memory {
            Some((memory, bytes)) => memory.handshakes_max(self.held(), *bytes).min(max),
            None => max,
        }
    }

    /// Returns the number of unfinished handshakes.
    pub fn held(&self) -> usize {
        self.pool.lock().held()
    }

    /// Takes one of at most `max` slots for a connection from `remote`. If all are taken, evicts another handshake or
    /// returns `None`. Waits while too many evicted handshakes have not released their slots yet.
    ///
    /// The slot is boxed because it is moved through several futures.
    pub async fn enter(&self, remote: SocketAddr, max: usize) -> Option<Box<HandshakeSlot>> {
        loop {
            match self.try_enter(remote, max) {
                Ok(slot) => return Some(slot),
                Err(NoSlot::Refused) => return None,
                Err(NoSlot::Wait) => self.ended.notified().await,
            }
        }
    }

    fn try_enter(&self, remote: SocketAddr, max: usize) -> Result<Box<HandshakeSlot>, NoSlot> {
        let max = self.slots(max);
        let now = self.clock.now();
        let peer = Arc::new(Progress::new(now));
        let (ticket, displaced) =
            self.pool.lock().enter(remote.ip().into(), Arc::clone(&peer), max, now, |peer| peer.idle_from())?;
        if let Some(displaced) = displaced {
            displaced.evict();
        }
        let span = tracing::error_span!("connection", %remote);
        let memory = self.memory.as_ref().map(|(memory, bytes)| memory.set_aside(*bytes));
        Ok(Box::new(HandshakeSlot { handshakes: self.clone(), ticket, peer, remote, span, _memory: memory }))
    }
}

/// Slot of one handshake. Dropping it frees the slot.
#[derive(Debug)]
pub struct HandshakeSlot {
    handshakes: Handshakes,
    ticket: Ticket,
    peer: Arc<Progress>,
    remote: SocketAddr,
    /// Span that adds the address to the log lines of the certificate verifier.
    span: tracing::Span,
    _memory: Option<SetAside>,
}

impl Drop for HandshakeSlot {
    fn drop(&mut self) {
        self.handshakes.pool.lock().leave(self.ticket);
        self.handshakes.ended.notify_one();
    }
}

impl HandshakeSlot {
    /// Returns the address of the peer.
    pub const fn remote(&self) -> SocketAddr {
        self.remote
    }

    /// Records that the peer has sent data. From now on, the peer has [`HANDSHAKE_RESPONSE_MS`] for each message before
    /// a new connection from a network with equally many slots may evict it.
    pub fn on_data(&self) {
        self.peer.has_sent_data.store(true, Ordering::Relaxed);
    }

    /// Runs one step of the handshake for at most `timeout`.
    ///
    /// # Errors
    /// [`Unfinished`] if the step was dropped.
    pub async fn step<F: Future>(&self, timeout: Duration, step: F) -> Result<F::Output, Unfinished> {
        let step = Step { slot: self, step: pin!(step) };
        tokio::time::timeout(timeout, step).await.unwrap_or(Err(Unfinished::Late))
    }
}

/// The broker has work to do for this handshake.
const BUSY: u64 = 0;
/// The step is being polled.
const POLLED: u64 = 1;

/// State of one handshake that the pool needs.
#[derive(Debug, Default)]
struct Progress {
    /// [`BUSY`], [`POLLED`], or the time since which the broker has been waiting for the peer, in microseconds.
    waiting_since: AtomicU64,
    has_sent_data: AtomicBool,
    is_evicted: AtomicBool,
    task: AtomicWaker,
}

impl Progress {
    /// Creates the state of a new handshake. It starts as waiting, because evicting it now loses no work.
    fn new(now: Time) -> Self {
        let peer = Self::default();
        peer.mark_waiting(BUSY, now);
        peer
    }

    /// Records that the broker waits for the peer from `now` on, unless the state differs from `expected`.
    fn mark_waiting(&self, expected: u64, now: Time) {
        let since = now.0.max(POLLED + 1);
        let _ = self.waiting_since.compare_exchange(expected, since, Ordering::Relaxed, Ordering::Relaxed);
    }

    /// Returns the time from which the handshake counts as idle, or `None` while the broker is working on it.
    fn idle_from(&self) -> Option<Time> {
        let since = self.waiting_since.load(Ordering::Relaxed);
        let grace_ms = if self.has_sent_data.load(Ordering::Relaxed) { HANDSHAKE_RESPONSE_MS } else { 0 };
        if since > POLLED { Some(Time(since).plus_millis(grace_ms)) } else { None }
    }

    fn evict(&self) {
        self.is_evicted.store(true, Ordering::Release);
        self.task.wake();
    }
}

/// A wake means that data for the handshake has arrived, so the handshake is marked as busy.
impl Wake for Progress {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.waiting_since.store(BUSY, Ordering::Relaxed);
        self.task.wake();
    }
}

/// Future that polls one step of a handshake, and records in [`Progress`] whether it waits for the peer.
struct Step<'p, F> {
    slot: &'p HandshakeSlot,
    step: Pin<&'p mut F>,
}

impl<F: Future> Future for Step<'_, F> {
    type Output = Result<F::Output, Unfinished>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let slot = self.slot;
        let peer = &slot.peer;
        let _span = slot.span.enter();
        peer.task.register(cx.waker());
        if peer.is_evicted.load(Ordering::Acquire) {
            return Poll::Ready(Err(Unfinished::Displaced));
        }
        peer.waiting_since.store(POLLED, Ordering::Relaxed);
        let waker = Waker::from(Arc::clone(peer));
        let polled = self.step.as_mut().poll(&mut Context::from_waker(&waker));
        if polled.is_pending() {
            // If the step was woken meanwhile, it stays busy.
            peer.mark_waiting(POLLED, slot.handshakes.clock.now());
        } else {
            peer.waiting_since.store(BUSY, Ordering::Relaxed);
        }
        polled.map(Ok)
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(10);

    /// Takes the only place for a connection from `10.0.0.<host>`.
    async fn enter(handshakes: &Handshakes, host: u8) -> Option<Box<HandshakeSlot>> {
        handshakes.enter(([10, 0, 0, host], 1).into(), 1).await
    }

    #[tokio::test]
    async fn a_silent_handshake_ends_when_a_new_connection_needs_its_place() {
        let handshakes = Handshakes::new(Clock::start());
        let silent = enter(&handshakes, 1).await.unwrap();
        let silent = tokio::spawn(async move { silent.step(TIMEOUT, std::future::pending::<()>()).await });
        let client = enter(&handshakes, 2).await.unwrap();
        assert_eq!(silent.await.unwrap(), Err(Unfinished::Displaced));
        assert_eq!(client.step(TIMEOUT, async { 7 }).await, Ok(7));
        drop(client);
        assert_eq!(handshakes.held(), 0);
    }

    #[tokio::test]
    async fn a_peer_that_has_answered_is_not_closed_for_an_equal_new_connection() {
        let handshakes = Handshakes::new(Clock::start());
        let honest = enter(&handshakes, 1).await.unwrap();
        honest.on_data();
        let (answer, answered) = oneshot::channel::<()>();
        let mut step = pin!(honest.step(TIMEOUT, answered));
        assert!(std::future::poll_fn(|cx| Poll::Ready(step.as_mut().poll(cx).is_pending())).await);
        assert!(enter(&handshakes, 2).await.is_none(), "it has time left for its answer");
        answer.send(()).unwrap();
        assert_eq!(honest.peer.waiting_since.load(Ordering::Relaxed), BUSY, "now it waits for the broker");
        assert_eq!(step.await, Ok(Ok(())));
    }

    #[tokio::test]
    async fn a_step_has_its_time() {
        let place = enter(&Handshakes::new(Clock::start()), 1).await.unwrap();
        let late = place.step(Duration::from_millis(1), std::future::pending::<()>()).await;
        assert_eq!(late, Err(Unfinished::Late));
    }
}
