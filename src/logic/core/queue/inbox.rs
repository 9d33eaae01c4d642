//! The queue through which other tasks pass outgoing frames to the task of a client's session, or of a connection to
//! another broker.
//!
//! A producer appends a whole batch under one lock. It wakes the target at most once, and only if the target waits. The
//! target drains under the same lock. A batch that is appended after an empty drain always wakes the target, and wakers
//! are called outside the lock. The size is bounded by the lanes. The inbox never waits for capacity: each lane has its
//! own rule for overflow.

use std::task::{Context, Poll, Waker};

use parking_lot::{Mutex, MutexGuard};

/// Queues of frames, as far as an [`Inbox`] needs to know them.
pub trait Lanes {
    /// Returns true if nothing is queued.
    fn is_empty(&self) -> bool;
}

/// Lanes shared by the producers and the one task that drains.
#[derive(Debug)]
pub struct Inbox<L> {
    inner: Mutex<Inner<L>>,
}

#[derive(Debug)]
struct Inner<L> {
    lanes: L,
    /// Waker of the drainer while it waits. It is stored under the lock that protects the lanes, so no wake-up is lost.
    waker: Option<Waker>,
    /// True if the drainer left frames behind on purpose and returns by itself, so that pushes need not wake it.
    is_paced: bool,
    is_closed: bool,
}

impl<L: Lanes> Inbox<L> {
    /// Returns an open inbox.
    #[must_use]
    pub const fn new(lanes: L) -> Self {
        Self { inner: Mutex::new(Inner { lanes, waker: None, is_paced: false, is_closed: false }) }
    }

    /// Appends a batch under one lock: `push` gets the lanes and appends all frames. Wakes the drainer if it waits and
    /// there is something for it. Returns `None` without a call of `push` if the inbox is closed.
    pub fn push_batch<R>(&self, push: impl FnOnce(&mut L) -> R) -> Option<R> {
        let mut inner = self.inner.lock();
        if inner.is_closed {
            return None;
        }
        let result = push(&mut inner.lanes);
        if !inner.is_paced && !inner.lanes.is_empty() {
            wake(inner);
        }
        Some(result)
    }

    /// Reads or changes the lanes without waking the drainer, even after [`Self::close`]: for status, weights and
    /// purges.
    pub fn with<R>(&self, f: impl FnOnce(&mut L) -> R) -> R {
        f(&mut self.inner.lock().lanes)
    }

    /// Drains: calls `take` unless the lanes are empty, and returns its result. If there is no result, the next batch
    /// wakes the task. Returns `Ready(None)` once the inbox is closed and empty.
    ///
    /// If `take` returns `None` and leaves frames behind (a shaped edge, a full socket), its task must arrange its own
    /// wake-up. Until then only [`Self::wake`] and [`Self::close`] wake it. Only one task may drain, since a second one
    /// would replace the waker.
    pub fn poll_drain<R>(&self, cx: &Context<'_>, take: impl FnOnce(&mut L) -> Option<R>) -> Poll<Option<R>> {
        let mut inner = self.inner.lock();
        inner.waker = None;
        inner.is_paced = false;
        if !inner.lanes.is_empty()
            && let Some(taken) = take(&mut inner.lanes)
        {
            return Poll::Ready(Some(taken));
        }
        if inner.is_closed && inner.lanes.is_empty() {
            return Poll::Ready(None);
        }
        inner.is_paced = !inner.lanes.is_empty();
        inner.waker = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Waits until `is_ready` returns true, for a drainer that takes from some lanes only. Every batch wakes it.
    pub fn poll_until(&self, cx: &Context<'_>, is_ready: impl FnOnce(&L) -> bool) -> Poll<()> {
        let mut inner = self.inner.lock();
        if is_ready(&inner.lanes) {
            return Poll::Ready(());
        }
        inner.is_paced = false;
        inner.waker = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Refuses further batches and wakes the drainer. Queued frames can still be drained.
    pub fn close(&self) {
        let mut inner = self.inner.lock();
        inner.is_closed = true;
        wake(inner);
    }

    /// Returns true if the inbox is closed.
    pub fn is_closed(&self) -> bool {
        self.inner.lock().is_closed
    }

    /// Wakes the drainer even if nothing is queued: a weight, a shaper or other state has changed.
    pub fn wake(&self) {
        wake(self.inner.lock());
    }
}

/// Wakes the drainer if it waits, outside the lock.
fn wake<L>(mut inner: MutexGuard<'_, Inner<L>>) {
    let waker = inner.waker.take();
    drop(inner);
    if let Some(waker) = waker {
        waker.wake();
    }
}

#[cfg(test)]
mod tests;
