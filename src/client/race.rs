//! Parallel connection attempts to the addresses of one name (RFC 8305).

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::select_ok;
use glocal_core::limits::DIAL_HEAD_START_MS;
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// Returns the first success, or the last error. An attempt begins when an earlier one has failed, or after a delay for
/// each earlier address. Returns `None` if there is no address.
pub(crate) async fn race<T, E, F>(targets: &[SocketAddr], dial: impl Fn(SocketAddr) -> F) -> Option<Result<T, E>>
where
    F: Future<Output = Result<T, E>>,
{
    if targets.is_empty() {
        return None;
    }
    // The first attempt takes this permit. The others wait for one in their order, but only for their head start.
    let turns = Semaphore::new(1);
    let dial = &dial;
    let attempts = targets.iter().zip(0..).map(|(target, earlier)| {
        let turns = &turns;
        Box::pin(async move {
            let head_start = Duration::from_millis(DIAL_HEAD_START_MS * earlier);
            if let Ok(Ok(turn)) = timeout(head_start, turns.acquire()).await {
                turn.forget();
            }
            // A failure lets the next attempt begin.
            dial(*target).await.inspect_err(|_| turns.add_permits(1))
        })
    });
    Some(select_ok(attempts).await.map(|(value, _)| value))
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::time::Instant;

    use super::*;

    fn targets(count: u8) -> Vec<SocketAddr> {
        (0..count).map(|host| SocketAddr::from(([10, 0, 0, host], 1))).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn an_address_that_swallows_packets_costs_a_head_start() {
        let targets = targets(3);
        let began = Instant::now();
        let answers =
            async |target: SocketAddr| if target == targets[2] { Ok::<_, ()>(target) } else { pending().await };
        assert_eq!(race(&targets, answers).await, Some(Ok(targets[2])));
        assert_eq!(began.elapsed(), Duration::from_millis(2 * DIAL_HEAD_START_MS));
    }

    #[tokio::test(start_paused = true)]
    async fn a_refusal_gives_the_next_address_its_turn_at_once() {
        let targets = targets(3);
        let began = Instant::now();
        let answers = async |target: SocketAddr| if target == targets[2] { Ok(target) } else { Err(target) };
        assert_eq!(race(&targets, answers).await, Some(Ok(targets[2])));
        assert_eq!(race(&targets[..2], answers).await, Some(Err(targets[1])));
        assert_eq!(race(&[], answers).await, None);
        assert_eq!(began.elapsed(), Duration::ZERO);
    }
}
