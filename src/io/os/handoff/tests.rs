use std::future::poll_fn;
use std::sync::mpsc;
use std::thread::{self, ThreadId};

use futures_util::FutureExt as _;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot;
use tokio::task::{JoinError, JoinHandle};

use super::*;

const TIMEOUT: Duration = Duration::from_secs(60);

/// A runtime that sleeps, with one future that waits for a signal. The tests set all measured times themselves.
struct Sleeper<T> {
    runtime: Runtime,
    task: Arc<Task<T>>,
    signal: Option<oneshot::Sender<()>>,
    result: JoinHandle<T>,
}

impl<T: Send + 'static> Sleeper<T> {
    fn new(work: impl FnOnce() -> T + Send + 'static) -> Self {
        let runtime = Builder::new_multi_thread().worker_threads(1).build().unwrap();
        let (signal, signalled) = oneshot::channel();
        let (begin, begun) = mpsc::channel();
        let entered = runtime.enter();
        let handoff = Handoff::new(async move {
            begin.send(()).unwrap();
            signalled.await.unwrap();
            work()
        });
        drop(entered);
        let task = Arc::clone(&handoff.task);
        let result = runtime.spawn(handoff);
        begun.recv_timeout(TIMEOUT).unwrap();
        let began = Instant::now();
        while !task.is_runtime_asleep() {
            assert!(began.elapsed() < TIMEOUT);
            thread::yield_now();
        }
        Self { runtime, task, signal: Some(signal), result }
    }

    /// Sends the signal from a wrapped future on this thread, which has `time_left` afterwards.
    fn wake(&mut self, time_left: Duration) {
        let signal = self.signal.take().unwrap();
        let other = Builder::new_current_thread().build().unwrap();
        let _entered = other.enter();
        let waking = Handoff::new(async move {
            signal.send(()).unwrap();
            DEADLINE.set(Some(Instant::now() + time_left));
        });
        DEADLINE.set(Some(Instant::now() + TIMEOUT));
        waking.now_or_never().unwrap();
    }

    fn join(self) -> Result<T, JoinError> {
        self.runtime.block_on(self.result)
    }
}

fn this_thread() -> ThreadId {
    thread::current().id()
}

#[test]
fn the_waking_thread_polls_the_future_of_a_sleeping_runtime_in_that_runtime() {
    let mut sleeper = Sleeper::new(|| (this_thread(), Handle::current().runtime_flavor()));
    sleeper.wake(TIMEOUT);
    assert_eq!(sleeper.join().unwrap(), (this_thread(), tokio::runtime::RuntimeFlavor::MultiThread));
}

#[test]
fn a_thread_that_has_run_out_of_time_wakes_the_owner() {
    let mut sleeper = Sleeper::new(this_thread);
    sleeper.wake(Duration::ZERO);
    assert_ne!(sleeper.join().unwrap(), this_thread());
}

#[test]
fn a_future_whose_last_poll_was_long_stays_on_its_runtime() {
    let mut sleeper = Sleeper::new(this_thread);
    sleeper.task.poll_measured(&mut sleeper.task.state.lock(), Instant::now() - AWAKE_MAX);
    sleeper.wake(TIMEOUT);
    assert_ne!(sleeper.join().unwrap(), this_thread());
}

#[test]
fn a_future_does_not_overtake_the_work_of_a_busy_runtime() {
    let mut sleeper = Sleeper::new(this_thread);
    let (block, blocked) = mpsc::sync_channel(0);
    sleeper.runtime.spawn(async move { blocked.iter().count() });
    block.send(()).unwrap();
    sleeper.wake(TIMEOUT);
    drop(block);
    assert_ne!(sleeper.join().unwrap(), this_thread());
}

#[test]
fn a_panic_ends_the_owner_and_not_the_waking_task() {
    let mut sleeper = Sleeper::<()>::new(|| std::panic::panic_any(this_thread()));
    sleeper.wake(TIMEOUT);
    let panic = sleeper.join().unwrap_err().into_panic();
    assert_eq!(panic.downcast_ref(), Some(&this_thread()));
}

#[tokio::test]
async fn a_stale_waker_does_not_keep_a_dropped_future() {
    let (wakers, kept) = mpsc::channel();
    let handoff = Handoff::new(poll_fn(move |cx| {
        wakers.send(cx.waker().clone()).unwrap();
        Poll::<()>::Pending
    }));
    assert_eq!(handoff.now_or_never(), None);
    let waker = kept.recv().unwrap();
    assert_eq!(kept.try_recv().unwrap_err(), mpsc::TryRecvError::Disconnected);
    waker.wake();
}

#[test]
fn a_thread_without_a_runtime_polls_the_future_that_it_wakes() {
    let mut sleeper = Sleeper::new(this_thread);
    let signal = sleeper.signal.take().unwrap();
    wake_and_poll(|| {
        DEADLINE.set(Some(Instant::now() + TIMEOUT));
        signal.send(()).unwrap();
    });
    assert_eq!(sleeper.join().unwrap(), this_thread());
}
