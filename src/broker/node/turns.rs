//! Shares the processor fairly among tenants, by polling their clients' connections in short time slices (*turns*).
//! [`glocal_core::quota::turns`] decides the order.
//!
//! The task of each connection is wrapped. Every event for it passes through a waker of this module, which puts the
//! connection into the queue of its tenant. The runtime is woken only when the connection gets one of the few run slots
//! (*places*). The runtime's own queue therefore stays short, and a tenant with many busy connections cannot fill it.

use std::cell::Cell;
use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Wake, Waker};

use glocal_core::limits::TURNS_NANOS_MAX;
use glocal_core::queue::meter::Meter;
use glocal_core::quota::turns::{Payer, Turns as Order, Usage};
use glocal_core::tenant::Tenant;
use glocal_os::clock::Stopwatch;
use glocal_os::handoff;
use parking_lot::Mutex;
use smallvec::SmallVec;

use crate::limits::TURN_PLACES_SPARE;

/// Processor time between two polls of the sockets if no other connection has work, in nanoseconds. It exceeds the time
/// that a single message takes with cold caches, because an additional poll would also wake a second thread.
const TURNS_UNCONTESTED_NANOS_MAX: u64 = 300_000;

/// State of a connection that has no work.
const IDLE: u8 = 0;
/// The connection waits for a run slot.
const QUEUED: u8 = 1;
/// The connection has a run slot, and the runtime was woken.
const ADMITTED: u8 = 2;
/// The connection runs.
const RUNNING: u8 = 3;
/// The connection runs, and has more work afterwards.
const WOKEN: u8 = 4;
/// The connection has ended.
const GONE: u8 = 5;

tokio::task_local! {
    /// Connection of the current task.
    static CONNECTION: Arc<Connection>;
}

thread_local! {
    /// Nanoseconds of turns on this thread since it last polled its sockets.
    static NANOS_SINCE_SOCKET_POLL: Cell<u64> = const { Cell::new(0) };
}

/// Returns a runtime for a node, with this number of threads; 0 means one for each processor.
///
/// # Errors
/// The error of the system if it cannot start a thread.
pub fn session_runtime(threads: usize) -> std::io::Result<tokio::runtime::Runtime> {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    if threads > 0 {
        builder.worker_threads(threads);
    }
    // While a thread sleeps, it or another one waits for the sockets.
    builder.on_thread_unpark(|| {
        NANOS_SINCE_SOCKET_POLL.set(0);
        handoff::note_unpark();
    });
    builder.enable_all().build()
}

/// Turns of one node.
#[derive(Clone, Debug)]
pub struct Turns(Arc<Mutex<Order<Arc<Connection>>>>);

/// Connection of a client.
#[derive(Debug)]
struct Connection {
    turns: Turns,
    state: AtomicU8,
    /// Tenant that is charged, once the client is known.
    tenant: OnceLock<Arc<Tenant>>,
    /// Counters of the session, once it is open.
    meter: OnceLock<Arc<Meter>>,
    /// Waker of the task in the runtime.
    task: Mutex<Option<Waker>>,
}

impl Turns {
    /// Creates the turns for this number of threads. Each thread runs one connection, and a few more are ready.
    #[must_use]
    pub fn new(threads: usize) -> Self {
        Self(Arc::new(Mutex::new(Order::new(threads + TURN_PLACES_SPARE))))
    }

    /// Runs the task of a new connection in turns. Unknown clients are charged together until the task calls
    /// [`pay_as`].
    pub(crate) fn run<F: Future>(&self, task: F) -> impl Future<Output = F::Output> + use<F> {
        let connection = Arc::new(Connection {
            turns: self.clone(),
            state: AtomicU8::new(IDLE),
            tenant: OnceLock::new(),
            meter: OnceLock::new(),
            task: Mutex::new(None),
        });
        let waker = Waker::from(Arc::clone(&connection));
        InTurns { task: Box::pin(CONNECTION.scope(Arc::clone(&connection), task)), connection, waker }
    }

    /// Charges a tenant for processor time that was spent on it outside of its turns.
    pub(crate) fn charge(&self, tenant: &Tenant, nanos: u64) {
        let usage = Usage { payer: Some(tenant.key()), weight: tenant.section().weight, nanos };
        self.change(|order| order.charge(usage));
    }

    /// Changes the scheduling order, and wakes the connections that now have a run slot.
    fn change(&self, change: impl FnOnce(&mut Order<Arc<Connection>>)) {
        let mut admitted = SmallVec::<[Arc<Connection>; 4]>::new();
        let mut order = self.0.lock();
        change(&mut order);
        while let Some(connection) = order.admit() {
            if connection.transition(QUEUED, ADMITTED) {
                admitted.push(connection);
            } else {
                // The connection has ended while it waited.
                release_unused_slot(&mut order, connection.payer());
            }
        }
        drop(order);
        for connection in admitted {
            let task = connection.task.lock().clone();
            if let Some(task) = task {
                task.wake_by_ref();
            }
        }
    }
}

/// Frees the run slot of a connection that has ended before its turn. Nothing is charged.
fn release_unused_slot(order: &mut Order<Arc<Connection>>, payer: Payer) {
    order.finish(payer, Usage { payer, weight: 1, nanos: 0 }, None);
    order.release();
}

/// Charges the tenant for the connection of the current task from now on.
pub(crate) fn pay_as(tenant: &Arc<Tenant>) {
    // Outside of a connection's task, there is no connection to charge.
    let _ = CONNECTION.try_with(|connection| connection.tenant.set(Arc::clone(tenant)));
}

/// Adds the processor time of the current task to a session's counters from now on.
pub(crate) fn meter(meter: &Arc<Meter>) {
    let _ = CONNECTION.try_with(|connection| connection.meter.set(Arc::clone(meter)));
}

/// Ends the turn of the current task, which has more work.
pub(crate) async fn pause() {
    let mut is_over = false;
    poll_fn(|cx| {
        if is_over {
            return Poll::Ready(());
        }
        is_over = true;
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

impl Connection {
    fn payer(&self) -> Payer {
        self.tenant.get().map(|tenant| tenant.key())
    }

    /// Changes the state atomically. Returns false if it was not `from`.
    fn transition(&self, from: u8, to: u8) -> bool {
        self.state.compare_exchange(from, to, Ordering::AcqRel, Ordering::Acquire).is_ok()
    }

    /// Ends a turn. `admitted` is the payer at the start of the turn, which holds the run slot.
    fn finish(self: &Arc<Self>, admitted: Payer, nanos: u64, has_ended: bool) {
        let is_woken = if has_ended {
            self.state.store(GONE, Ordering::Release);
            false
        } else {
            !self.transition(RUNNING, IDLE)
        };
        if is_woken {
            self.state.store(QUEUED, Ordering::Release);
        }
        if let Some(meter) = self.meter.get() {
            meter.nanos.add(nanos);
        }
        let weight = self.tenant.get().map_or(1, |tenant| tenant.section().weight);
        let since_poll = NANOS_SINCE_SOCKET_POLL.get() + nanos;
        let mut polls_sockets = false;
        self.turns.change(|order| {
            let requeued = if is_woken { Some(Arc::clone(self)) } else { None };
            order.finish(admitted, Usage { payer: self.payer(), weight, nanos }, requeued);
            // After the last turn, the thread usually sleeps and polls its sockets anyway.
            let nanos_max = if order.is_last_turn() { TURNS_UNCONTESTED_NANOS_MAX } else { TURNS_NANOS_MAX };
            polls_sockets = since_poll > nanos_max;
            if !polls_sockets {
                order.release();
            }
        });
        NANOS_SINCE_SOCKET_POLL.set(if polls_sockets { 0 } else { since_poll });
        if polls_sockets {
            // The runtime drops the waker after it has polled its sockets. This frees the run slot.
            let slot = Waker::from(Arc::new(TurnGuard(self.turns.clone())));
            let _ = pin!(tokio::task::yield_now()).poll(&mut Context::from_waker(&slot));
        }
    }
}

impl Wake for Connection {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        loop {
            if self.transition(IDLE, QUEUED) {
                return self.turns.change(|order| order.wait(self.payer(), Arc::clone(self)));
            }
            if self.transition(RUNNING, WOKEN) {
                return;
            }
            // The turn may have ended between the two steps. In every other state, the connection runs again anyway or
            // has ended.
            if !matches!(self.state.load(Ordering::Acquire), IDLE | RUNNING) {
                return;
            }
        }
    }
}

/// Guard that frees a run slot when it is dropped.
struct TurnGuard(Turns);

impl Wake for TurnGuard {
    fn wake(self: Arc<Self>) {}
}

impl Drop for TurnGuard {
    fn drop(&mut self) {
        self.0.change(Order::release);
    }
}

/// Task of a connection, which runs only while it has a run slot.
struct InTurns<F> {
    task: Pin<Box<F>>,
    connection: Arc<Connection>,
    waker: Waker,
}

impl<F: Future> Future for InTurns<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let this = &mut *self;
        let mut task = this.connection.task.lock();
        if !task.as_ref().is_some_and(|task| task.will_wake(cx.waker())) {
            *task = Some(cx.waker().clone());
        }
        drop(task);
        if !this.connection.transition(ADMITTED, RUNNING) {
            // At the first poll, the task must request a run slot itself.
            this.waker.wake_by_ref();
            return Poll::Pending;
        }
        let admitted = this.connection.payer();
        let watch = Stopwatch::start();
        // If the task panics, the turn is dropped with `has_ended` still set.
        let mut turn = ActiveTurn { connection: &this.connection, admitted, watch, has_ended: true };
        let polled = this.task.as_mut().poll(&mut Context::from_waker(&this.waker));
        turn.has_ended = polled.is_ready();
        polled
    }
}

impl<F> Drop for InTurns<F> {
    fn drop(&mut self) {
        if self.connection.state.swap(GONE, Ordering::AcqRel) == ADMITTED {
            let payer = self.connection.payer();
            self.connection.turns.change(|order| release_unused_slot(order, payer));
        }
    }
}

/// Turn that ends when this is dropped, also after a panic.
struct ActiveTurn<'c> {
    connection: &'c Arc<Connection>,
    admitted: Payer,
    watch: Stopwatch,
    has_ended: bool,
}

impl Drop for ActiveTurn<'_> {
    fn drop(&mut self) {
        self.connection.finish(self.admitted, self.watch.nanos(), self.has_ended);
    }
}

#[cfg(test)]
mod tests;
