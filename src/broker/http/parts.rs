//! Runs the parts of one connection side by side in its task: the HTTP server, the client, and the session.
//!
//! The parts pass each request to each other through pipes. With a shared waker, each of these steps would poll all
//! parts, after a further wait for the tenant's turn. Here each part has its own waker, and a part that another one
//! wakes runs in the same turn.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};

use futures_util::task::AtomicWaker;
use glocal_core::limits::TURNS_NANOS_MAX;

/// One of two futures that run side by side.
pub type Part<'a> = Pin<&'a mut (dyn Future<Output = ()> + Send + 'a)>;

/// Bits of the two parts in [`Woken::bits`].
const PARTS: [u8; 2] = [1, 2];
/// Bit that is set while the task polls the parts, so that it needs no wake-up.
const POLLING: u8 = 4;

/// Parts that have work, and the task that runs them.
struct Woken {
    bits: AtomicU8,
    task: AtomicWaker,
}

struct PartWaker {
    woken: Arc<Woken>,
    bit: u8,
}

impl Wake for PartWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.woken.bits.fetch_or(self.bit, Ordering::AcqRel) & POLLING == 0 {
            self.woken.task.wake();
        }
    }
}

/// Runs two parts until one completes, and returns the unfinished part. `first` is polled first.
pub async fn side_by_side<'a>(mut first: Part<'a>, mut second: Part<'a>) -> Part<'a> {
    let woken = Arc::new(Woken { bits: AtomicU8::new(PARTS[0] | PARTS[1]), task: AtomicWaker::new() });
    let [of_first, of_second] = PARTS.map(|bit| Waker::from(Arc::new(PartWaker { woken: Arc::clone(&woken), bit })));
    // Clears the bit of a part, and returns true if the part was woken.
    let take = |bit: u8| woken.bits.fetch_and(!bit, Ordering::AcqRel) & bit != 0;
    let has_first_ended = poll_fn(|cx| {
        woken.task.register(cx.waker());
        woken.bits.fetch_or(POLLING, Ordering::AcqRel);
        let began = Instant::now();
        loop {
            if take(PARTS[0]) && first.as_mut().poll(&mut Context::from_waker(&of_first)).is_ready() {
                return Poll::Ready(true);
            }
            if take(PARTS[1]) && second.as_mut().poll(&mut Context::from_waker(&of_second)).is_ready() {
                return Poll::Ready(false);
            }
            // Sleep only if neither part was woken meanwhile. After this exchange, a waker wakes the task again.
            if woken.bits.compare_exchange(POLLING, 0, Ordering::AcqRel, Ordering::Acquire).is_ok() {
                return Poll::Pending;
            }
            // Other tenants must not wait for parts that keep each other busy.
            if began.elapsed() >= Duration::from_nanos(TURNS_NANOS_MAX) {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
        }
    })
    .await;
    if has_first_ended { second } else { first }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::pin::pin;
    use std::sync::atomic::AtomicUsize;

    use futures_util::FutureExt as _;
    use tokio::sync::mpsc::channel;

    use super::*;

    #[derive(Default)]
    struct Wakes(AtomicUsize);

    impl Wake for Wakes {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn only_the_woken_part_is_polled_and_the_other_one_is_returned() {
        let (sender, mut receiver) = channel(1);
        let polls = AtomicUsize::new(0);
        let waiting = pin!(poll_fn(|_| {
            polls.fetch_add(1, Ordering::Relaxed);
            Poll::<()>::Pending
        }));
        let receiving = pin!(async { receiver.recv().await.unwrap() });
        let mut both = pin!(side_by_side(waiting, receiving));
        let wakes = Arc::new(Wakes::default());
        let waker = Waker::from(Arc::clone(&wakes));
        let mut cx = Context::from_waker(&waker);
        assert!(both.as_mut().poll(&mut cx).is_pending());
        assert_eq!(wakes.0.load(Ordering::Relaxed), 0);

        sender.try_send(()).unwrap();
        assert_eq!(wakes.0.load(Ordering::Relaxed), 1);
        let Poll::Ready(rest) = both.poll(&mut cx) else { panic!("the second part has not ended") };
        assert_eq!(polls.load(Ordering::Relaxed), 1);
        assert_eq!(rest.now_or_never(), None);
        assert_eq!(polls.load(Ordering::Relaxed), 2);
    }

    #[test]
    fn a_part_that_is_always_busy_ends_the_turn_and_asks_for_another() {
        let busy = pin!(poll_fn(|cx| {
            cx.waker().wake_by_ref();
            Poll::<()>::Pending
        }));
        let idle = pin!(pending());
        let mut both = pin!(side_by_side(busy, idle));
        let wakes = Arc::new(Wakes::default());
        let waker = Waker::from(Arc::clone(&wakes));
        for turn in 1..=3 {
            assert!(both.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
            assert_eq!(wakes.0.load(Ordering::Relaxed), turn);
        }
    }
}
