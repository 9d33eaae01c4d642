//! Limits the link state that all edges of a broker have in flight together.
//!
//! When many regions connect at once, a hub passes the key of each to all others. Every new connection may send dozens
//! of packets before it learns of a loss. Together they would overflow the hub's line for so long that bridges end. A
//! common window needs no rate, because acknowledgements clock it.

use tokio::sync::{Semaphore, SemaphorePermit};

/// Size of the window. It holds one key for each of [`EDGES_PER_WINDOW`] edges.
const WINDOW_BYTES: u32 = 96 * 1024;
/// Number of edges above which the window grows with them. A larger hub has a faster line.
const EDGES_PER_WINDOW: usize = 64;
/// Number of edges that may always send at once. A connection's own window paces the rest of a large batch.
const SENDERS_MIN: u32 = 4;
/// Size below which a batch needs no permit. The record of a failed edge is smaller.
const BATCH_BYTES_MIN: usize = 512;

/// Window that all edges share. Edges get their permits in the order of their requests.
#[derive(Debug)]
pub struct LinkStateWindow(Semaphore);

impl Default for LinkStateWindow {
    fn default() -> Self {
        Self(Semaphore::new(WINDOW_BYTES as usize))
    }
}

impl LinkStateWindow {
    /// Waits for the permit to send a batch. `edges` counts the broker's edges. Returns `None` if no permit is needed.
    pub async fn reserve(&self, batch_bytes: usize, edges: usize) -> Option<SemaphorePermit<'_>> {
        if batch_bytes < BATCH_BYTES_MIN || edges <= SENDERS_MIN as usize {
            return None;
        }
        let bytes = batch_bytes.min((WINDOW_BYTES / SENDERS_MIN) as usize);
        let scaled_bytes = bytes * EDGES_PER_WINDOW / edges.max(EDGES_PER_WINDOW);
        self.0.acquire_many(u32::try_from(scaled_bytes).ok()?).await.ok()
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;

    /// Returns the number of these edges that may send such a batch at once.
    fn senders(batch_bytes: usize, edges: usize) -> usize {
        let window = LinkStateWindow::default();
        let mut context = Context::from_waker(Waker::noop());
        let polls: Vec<_> = (0..edges).map(|_| pin!(window.reserve(batch_bytes, edges)).poll(&mut context)).collect();
        polls.iter().filter(|poll| poll.is_ready()).count()
    }

    #[test]
    fn one_key_reaches_all_neighbours_at_once_but_many_keys_only_a_sixteenth() {
        assert_eq!([senders(1_400, 50), senders(1_400, 640)], [50, 640]);
        assert_eq!([senders(70_000, 50), senders(70_000, 640)], [4, 40]);
    }
}
