//! Races overlapping attempts to connect to another broker, so that an unresponsive address costs little time (Happy
//! Eyeballs, RFC 8305, section 5).

use std::pin::pin;
use std::time::Duration;

use futures_util::future::{Either, select};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use glocal_core::limits::DIAL_HEAD_START_MS;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

/// Time in which a dial tries only UDP, in milliseconds. A tunnel needs two round trips more, so UDP also wins on a
/// slow link.
const UDP_HEAD_START_MS: u64 = 1_000;

/// Returns the first success, or all errors in the order of their arrival. The next attempt starts when an attempt has
/// failed, or when the previous attempt has had its head start.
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

/// Tries UDP, and a tunnel when UDP has failed or has had its head start. Returns a success, or both errors.
///
/// Changing the transport later needs a new connection, so the tunnel must not win only because the peer or the network
/// recovered between two UDP attempts. UDP is therefore retried while the tunnel connects, and gets a last attempt of
/// duration `grace` when the tunnel is ready.
pub(super) async fn udp_first<T, E, U>(
    udp: impl Fn() -> U,
    tunnel: impl Future<Output = Result<T, E>>,
    grace: impl Fn(&T) -> Duration,
) -> Result<T, [E; 2]>
where
    U: Future<Output = Result<T, E>>,
{
    let head_start = Duration::from_millis(UDP_HEAD_START_MS);
    let udp_failed = CancellationToken::new();
    let tunnel_failed = CancellationToken::new();
    let over_udp = pin!(async {
        loop {
            let began = Instant::now();
            let result = udp().await;
            udp_failed.cancel();
            // Only an attempt that has timed out is repeated. One that fails at once would fail again.
            if result.is_ok() || began.elapsed() < head_start || tunnel_failed.is_cancelled() {
                return result;
            }
        }
    });
    let over_tunnel = pin!(async {
        let _ = timeout(head_start, udp_failed.cancelled()).await;
        tunnel.await.inspect_err(|_| tunnel_failed.cancel())
    });
    match select(over_udp, over_tunnel).await {
        Either::Left((Ok(value), _)) => Ok(value),
        Either::Left((Err(of_udp), over_tunnel)) => over_tunnel.await.map_err(|of_tunnel| [of_udp, of_tunnel]),
        Either::Right((Err(of_tunnel), over_udp)) => over_udp.await.map_err(|of_udp| [of_udp, of_tunnel]),
        Either::Right((Ok(tunnelled), over_udp)) => {
            let grace = grace(&tunnelled);
            tokio::select! {
                biased;
                Ok(value) = over_udp => Ok(value),
                Ok(value) = udp() => Ok(value),
                () = sleep(grace) => Ok(tunnelled),
            }
        }
    }
}

#[cfg(test)]
mod tests {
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

    /// Returns the winner and the time in milliseconds on a link that works from `returns_ms` on. A dial over UDP needs
    /// two round trips, and times out after 3 s unless its first packet arrives. A tunnel needs four, or is refused.
    async fn dialled(rtt_ms: u64, returns_ms: u64, has_udp: bool, has_tunnel: bool) -> (Option<&'static str>, u128) {
        let ms = Duration::from_millis;
        let began = Instant::now();
        let udp = || async move {
            let arrives = has_udp && began.elapsed() >= ms(returns_ms);
            sleep(ms(if arrives { 2 * rtt_ms } else { 3_000 })).await;
            arrives.then_some("udp").ok_or(())
        };
        let tunnel = async {
            tokio::time::sleep_until(began + ms(returns_ms)).await;
            sleep(ms(4 * rtt_ms)).await;
            has_tunnel.then_some("tcp").ok_or(())
        };
        (udp_first(udp, tunnel, |_| ms(3 * rtt_ms)).await.ok(), began.elapsed().as_millis())
    }

    #[tokio::test(start_paused = true)]
    async fn udp_wins_at_any_round_trip_and_whenever_the_link_returns() {
        for rtt_ms in [1, 40, 600, 1_400] {
            assert_eq!(dialled(rtt_ms, 0, true, true).await, (Some("udp"), u128::from(2 * rtt_ms)));
            for returns_ms in [950, 2_000, 4_000, 8_000] {
                assert_eq!(dialled(rtt_ms, returns_ms, true, true).await.0, Some("udp"), "{rtt_ms} {returns_ms}");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn without_udp_the_tunnel_begins_after_a_second() {
        assert_eq!(dialled(40, 0, false, true).await, (Some("tcp"), 1_000 + 7 * 40));
        assert_eq!(dialled(40, 0, false, false).await, (None, 3_000));
    }

    #[tokio::test(start_paused = true)]
    async fn after_a_quick_failure_of_udp_the_tunnel_begins_at_once() {
        let began = Instant::now();
        assert_eq!(udp_first(|| after((0, Err(1))), after((0, Err(2))), |_| Duration::ZERO).await, Err([1, 2]));
        assert_eq!(began.elapsed(), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_address_is_not_given_up() {
        assert_eq!(race([(60, Ok(1)), (0, Err(2))].map(after).into()).await, Ok(1));
        assert_eq!(race([(60, Err(1)), (0, Err(2))].map(after).into()).await, Err(vec![2, 1]));
    }
}
