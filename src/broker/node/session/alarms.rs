//! The rare events of a session: a timer reports its deadline, and a channel reports a reload or the shutdown.
//!
//! A session's task is polled several times for each message. Timer and channel have their own waker, so these polls
//! touch neither. That waker raises a flag and wakes the task, and a poll checks the two sources only if the flag is
//! raised. The task registers its waker before it tests the flag, so no wake-up is lost.

use std::future::Future as _;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker, ready};

use futures_util::task::AtomicWaker;
use glocal_core::time::Time;
use glocal_os::clock::Clock;
use tokio::sync::watch;
use tokio::time::Sleep;
use tokio_util::sync::ReusableBoxFuture;

use super::pump::Event;

/// Timer and change notifications of one session.
pub(super) struct Alarms {
    clock: Clock,
    /// Time for which the timer is set, or `None` after it has fired.
    deadline: Option<Time>,
    timer: Pin<Box<Sleep>>,
    changed: ReusableBoxFuture<'static, watch::Receiver<u64>>,
    signal: Arc<Signal>,
}

/// Waker of the timer and of the channel.
struct Signal {
    /// True if both must be polled.
    is_raised: AtomicBool,
    task: AtomicWaker,
}

impl Alarms {
    /// The first poll reports a change, because the bundle may have changed since the handshake, or the shutdown may
    /// have begun.
    pub(super) fn new(clock: Clock, mut changes: watch::Receiver<u64>, deadline: Time) -> Self {
        changes.mark_changed();
        Self {
            clock,
            deadline: Some(deadline),
            timer: Box::pin(tokio::time::sleep_until(clock.instant(deadline))),
            changed: ReusableBoxFuture::new(next_change(changes)),
            signal: Arc::new(Signal { is_raised: AtomicBool::new(true), task: AtomicWaker::new() }),
        }
    }

    /// Sets the timer for this time.
    pub(super) fn wake_at(&mut self, deadline: Time) {
        if self.deadline != Some(deadline) {
            self.deadline = Some(deadline);
            self.timer.as_mut().reset(self.clock.instant(deadline));
            self.signal.raise();
        }
    }

    /// Sets the timer for this time, unless it fires earlier anyway.
    pub(super) fn wake_by(&mut self, deadline: Time) {
        if self.deadline.is_none_or(|current| deadline < current) {
            self.wake_at(deadline);
        }
    }

    /// Polls for [`Event::Timer`] or [`Event::Changed`]. After the former, the caller must set the timer again.
    pub(super) fn poll(&mut self, cx: &Context<'_>) -> Poll<Event> {
        self.signal.task.register(cx.waker());
        if !self.signal.is_raised.swap(false, Ordering::AcqRel) {
            return Poll::Pending;
        }
        let event = ready!(self.poll_sources());
        // The other source may be ready, too, and the one that has fired must register its waker again.
        self.signal.raise();
        Poll::Ready(event)
    }

    #[cold]
    fn poll_sources(&mut self) -> Poll<Event> {
        let waker = Waker::from(Arc::clone(&self.signal));
        let cx = &mut Context::from_waker(&waker);
        if self.timer.as_mut().poll(cx).is_ready() {
            self.deadline = None;
            return Poll::Ready(Event::Timer);
        }
        let changes = ready!(self.changed.poll(cx));
        self.changed.set(next_change(changes));
        Poll::Ready(Event::Changed)
    }
}

impl Signal {
    fn raise(&self) {
        self.is_raised.store(true, Ordering::Release);
    }
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.raise();
        self.task.wake();
    }
}

/// Waits for the next change. Owns the receiver, so that one wait can last over many polls.
async fn next_change(mut changes: watch::Receiver<u64>) -> watch::Receiver<u64> {
    if changes.changed().await.is_err() {
        // No task is left that could announce a change.
        std::future::pending::<()>().await;
    }
    changes
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::time::Duration;

    use super::*;

    const FAR: Time = Time::from_millis(3_600_000);

    /// Returns the next event. The time limit is polled first, so that its own wake-up cannot hide a lost one.
    async fn next(alarms: &mut Alarms) -> Event {
        tokio::select! {
            biased;
            () = tokio::time::sleep(Duration::from_secs(20)) => panic!("the task was not woken"),
            event = poll_fn(|cx| alarms.poll(cx)) => event,
        }
    }

    fn is_quiet(alarms: &mut Alarms) -> bool {
        alarms.poll(&Context::from_waker(Waker::noop())).is_pending()
    }

    #[tokio::test]
    async fn each_change_wakes_the_task_that_has_polled_last() {
        let (changes, receiver) = watch::channel(0);
        let mut alarms = Alarms::new(Clock::start(), receiver, FAR);
        for number in 1..4 {
            assert!(matches!(next(&mut alarms).await, Event::Changed));
            assert!(is_quiet(&mut alarms));
            let changes = changes.clone();
            tokio::spawn(async move { changes.send_replace(number) });
        }
    }

    #[tokio::test]
    async fn a_later_deadline_keeps_the_earlier_one_until_it_has_fired() {
        let clock = Clock::start();
        let (_changes, receiver) = watch::channel(0);
        let mut alarms = Alarms::new(clock, receiver, FAR);
        next(&mut alarms).await;
        for _ in 0..3 {
            alarms.wake_by(FAR);
            assert!(is_quiet(&mut alarms));
            let soon = clock.now().plus_millis(5);
            alarms.wake_by(soon);
            alarms.wake_by(FAR);
            assert!(matches!(next(&mut alarms).await, Event::Timer));
            assert!(clock.now() >= soon);
        }
    }
}
