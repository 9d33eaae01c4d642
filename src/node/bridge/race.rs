//! Dials that overlap, so that an address without an answer costs little time (RFC 8305, section 5).

use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use glocal_core::limits::DIAL_HEAD_START_MS;
use tokio::time::timeout;

/// Returns the first success, or all errors in the order of their arrival. The next attempt begins when one has failed, or
/// when the last one has had its head start.
pub(super) async fn race<T, E, F>(attempts: Vec<F>) -> Result<T, Vec<E>>
where
    F: Future<Output = Result<T, E>>,
{
    let mut waiting = attempts.into_iter();
    let mut running = FuturesUnordered::new();
    let mut errors = Vec::new();
    loop {
        running.extend(waiting.next());
        match timeout(Duration::from_millis(DIAL_HEAD_START_MS), running.next()).await {
            Ok(Some(Ok(value))) => return Ok(value),
            Ok(Some(Err(error))) => errors.push(error),
            Ok(None) => return Err(errors),
            Err(_elapsed) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    async fn after((seconds, result): (u64, Result<u8, u8>)) -> Result<u8, u8> {
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        result
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_address_costs_a_head_start_and_a_failed_one_nothing() {
        let began = Instant::now();
        assert_eq!(race([(60, Err(1)), (0, Err(2)), (0, Ok(3)), (0, Ok(4))].map(after).into()).await, Ok(3));
        assert_eq!(began.elapsed(), Duration::from_millis(DIAL_HEAD_START_MS));
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_address_is_not_given_up() {
        assert_eq!(race([(60, Ok(1)), (0, Err(2))].map(after).into()).await, Ok(1));
        assert_eq!(race([(60, Err(1)), (0, Err(2))].map(after).into()).await, Err(vec![2, 1]));
    }
}
