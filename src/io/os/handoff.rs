//! Direct handoff between the runtime of sessions and that of bridges.
//!
//! A message between a client and a bridge passes from one runtime to the other. On an idle broker, waking the other
//! runtime's thread takes longer than the work itself. A thread that wakes a future of a sleeping runtime therefore
//! polls that future itself, as soon as its current poll has returned. This saves four thread switches for a request
//! across a bridge.
//!
//! Under load, the runtimes stay isolated. A handoff happens only if all of the following hold. Otherwise the future is
//! woken normally.
//!
//! - The woken future is wrapped in [`Handoff`]. So is the waking one, unless its thread calls [`wake_and_poll`].
//! - All threads of the woken future's runtime are parked, so the future overtakes no other work.
//! - The waking thread was itself parked less than [`AWAKE_MAX`] ago, so it has no backlog.
//! - The woken future is *brief*. A future stops being brief when a handoff takes [`AWAKE_MAX`] or longer, and becomes
//!   brief again after a shorter poll on its own runtime.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use futures_util::task::AtomicWaker;
use parking_lot::Mutex;
use tokio::runtime::{Handle, RuntimeMetrics};

/// Time after unparking in which a thread may begin work of the other runtime. It equals the length of a tenant's turn.
const AWAKE_MAX: Duration = Duration::from_micros(200);
/// Maximum number of futures that wait for a handoff on one thread. A larger fan-out is worth a second thread.
const WAITING_MAX: usize = 2;

thread_local! {
    /// Time until which this thread may begin a handoff.
    static DEADLINE: Cell<Option<Instant>> = const { Cell::new(None) };
    /// True while this thread is in a poll after which it empties [`WAITING`].
    static IS_COLLECTING: Cell<bool> = const { Cell::new(false) };
    static WAITING: RefCell<VecDeque<Arc<dyn Woken>>> = const { RefCell::new(VecDeque::new()) };
}

/// Records that the current thread has just been unparked. Threads that never call this perform no handoff.
pub fn note_unpark() {
    DEADLINE.set(Some(Instant::now() + AWAKE_MAX));
}

/// Calls `wake` on a thread outside all runtimes that has just slept, such as for a disk. Then polls the futures that
/// `wake` has woken, if the other conditions of a handoff hold.
pub fn wake_and_poll(wake: impl FnOnce()) {
    note_unpark();
    let was_collecting = IS_COLLECTING.replace(true);
    wake();
    run_waiting();
    IS_COLLECTING.set(was_collecting);
}

fn run_waiting() {
    while let Some(woken) = WAITING.with_borrow_mut(VecDeque::pop_front) {
        woken.run();
    }
}

/// Wrapper that lets a future take part in handoffs. A thread of another runtime may poll the future, and the future's
/// thread may poll other wrapped futures that it wakes.
///
/// Dropping the wrapper waits for any poll on another thread, so the inner future never runs afterwards.
pub struct Handoff<T> {
    task: Arc<Task<T>>,
}

struct Task<T> {
    state: Mutex<State<T>>,
    /// Waker of the task that owns the [`Handoff`].
    owner: AtomicWaker,
    runtime: Handle,
    workers: RuntimeMetrics,
    /// True if the last measured poll was shorter than [`AWAKE_MAX`].
    is_brief: AtomicBool,
}

enum State<T> {
    Running(BoxFuture<'static, T>),
    /// The future has returned or panicked, and its owner has not taken the result yet.
    Ended(std::thread::Result<T>),
    Gone,
}

/// A woken [`Task`] with any result type.
trait Woken {
    /// Polls the future on this thread if there is still time. Otherwise wakes its owner.
    fn run(self: Arc<Self>);
}

impl<T: Send + 'static> Handoff<T> {
    /// Wraps a future that belongs to the current runtime.
    pub fn new(future: impl Future<Output = T> + Send + 'static) -> Self {
        let runtime = Handle::current();
        let task = Task {
            state: Mutex::new(State::Running(Box::pin(future))),
            owner: AtomicWaker::new(),
            workers: runtime.metrics(),
            runtime,
            is_brief: AtomicBool::new(true),
        };
        Self { task: Arc::new(task) }
    }
}

impl<T: Send + 'static> Future for Handoff<T> {
    type Output = T;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        let task = &self.task;
        task.owner.register(cx.waker());
        let mut state = task.state.lock();
        let was_collecting = IS_COLLECTING.replace(true);
        // Skip the measurement for a brief future. Most messages stay on one runtime, and should not pay for reading
        // the clock.
        if task.is_brief.load(Ordering::Relaxed) {
            task.poll(&mut state);
        } else {
            task.poll_measured(&mut state, Instant::now());
        }
        let result = state.take_result();
        drop(state);

        run_waiting();
        IS_COLLECTING.set(was_collecting);
        match result {
            Some(Ok(value)) => Poll::Ready(value),
            Some(Err(panic)) => resume_unwind(panic),
            None => Poll::Pending,
        }
    }
}

impl<T> Drop for Handoff<T> {
    fn drop(&mut self) {
        *self.task.state.lock() = State::Gone;
        // Drop the owner's waker, so that a stale waker of the inner future cannot keep the owner's task allocated.
        self.task.owner.take();
    }
}

impl<T: Send + 'static> Task<T> {
    fn poll_measured(self: &Arc<Self>, state: &mut State<T>, began: Instant) {
        self.poll(state);
        self.is_brief.store(began.elapsed() < AWAKE_MAX, Ordering::Relaxed);
    }

    /// Polls the future unless it has finished. A panic is stored for the owner, because it must not abort the
    /// unrelated task that is polling.
    fn poll(self: &Arc<Self>, state: &mut State<T>) {
        let State::Running(future) = state else { return };
        let waker = Waker::from(Arc::clone(self));
        let polled = catch_unwind(AssertUnwindSafe(|| future.as_mut().poll(&mut Context::from_waker(&waker))));
        match polled {
            Ok(Poll::Pending) => {}
            Ok(Poll::Ready(value)) => *state = State::Ended(Ok(value)),
            Err(panic) => *state = State::Ended(Err(panic)),
        }
    }

    fn is_runtime_asleep(&self) -> bool {
        // tokio documents that an odd count means a parked worker.
        let is_parked = |worker| self.workers.worker_park_unpark_count(worker) % 2 == 1;
        (0..self.workers.num_workers()).all(is_parked)
    }
}

impl<T: Send + 'static> Wake for Task<T> {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let has_capacity = IS_COLLECTING.get() && WAITING.with_borrow(VecDeque::len) < WAITING_MAX;
        if has_capacity
            && self.is_brief.load(Ordering::Relaxed)
            && self.is_runtime_asleep()
            && is_before_deadline(Instant::now())
        {
            WAITING.with_borrow_mut(|waiting| waiting.push_back(Arc::<Self>::clone(self)));
        } else {
            self.owner.wake();
        }
    }
}

impl<T: Send + 'static> Woken for Task<T> {
    fn run(self: Arc<Self>) {
        let began = Instant::now();
        let state = if is_before_deadline(began) { self.state.try_lock() } else { None };
        let Some(mut state) = state else { return self.owner.wake() };
        // Timers, sockets and tasks that the future creates belong to its own runtime.
        let _entered = self.runtime.enter();
        self.poll_measured(&mut state, began);
        let has_ended = matches!(*state, State::Ended(_));
        drop(state);
        if has_ended {
            self.owner.wake();
        }
    }
}

impl<T> State<T> {
    fn take_result(&mut self) -> Option<std::thread::Result<T>> {
        match std::mem::replace(self, Self::Gone) {
            Self::Ended(result) => Some(result),
            other => {
                *self = other;
                None
            }
        }
    }
}

fn is_before_deadline(now: Instant) -> bool {
    DEADLINE.get().is_some_and(|deadline| now < deadline)
}

#[cfg(test)]
mod tests;
