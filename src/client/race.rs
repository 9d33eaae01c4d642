//! Overlapping connection attempts ("Happy Eyeballs"), so that an unresponsive address costs little time (RFC 8305,
//! section 5).

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use glocal_core::limits::DIAL_HEAD_START_MS;
use tokio::time::timeout;

use crate::lookup::resolve;

/// Returns the first success, or the errors of all attempts in their order. The next attempt begins when one has
/// failed, or when the last one has had its head start.
pub(crate) async fn race<T, E, F>(attempts: impl IntoIterator<Item = F>) -> Result<T, Vec<E>>
where
    F: Future<Output = Result<T, E>>,
{
    let mut waiting = attempts.into_iter().enumerate();
    let mut running = FuturesUnordered::new();
    let mut errors = Vec::new();
    loop {
        let finished = match waiting.next() {
            Some((number, attempt)) => {
                running.push(async move { attempt.await.map_err(|error| (number, error)) });
                let Ok(finished) = timeout(Duration::from_millis(DIAL_HEAD_START_MS), running.next()).await else {
                    continue;
                };
                finished
            }
            None => running.next().await,
        };
        match finished {
            Some(Ok(value)) => return Ok(value),
            Some(Err(error)) => errors.push(error),
            None => break,
        }
    }
    errors.sort_by_key(|(number, _)| *number);
    Err(errors.into_iter().map(|(_, error)| error).collect())
}

/// Dials the IP addresses of one host in a race. They lead to the same server, so the first error ends the race, unless
/// `is_unreachable` returns true for it. Returns `None` if there is no address.
pub(crate) async fn race_targets<A, T, E, F>(
    targets: Vec<A>,
    dial: impl Fn(A) -> F,
    is_unreachable: fn(&E) -> bool,
) -> Option<Result<T, E>>
where
    F: Future<Output = Result<T, E>>,
{
    let mut attempts = Vec::new();
    for target in targets {
        let dialled = dial(target);
        attempts.push(async move {
            match dialled.await {
                Err(error) if is_unreachable(&error) => Err(error),
                // Any other error counts as a result of the race, which stops the remaining attempts.
                result => Ok(result),
            }
        });
    }
    match race(attempts).await {
        Ok(result) => Some(result),
        Err(mut errors) => errors.pop().map(Err),
    }
}

/// Resolves a host name, and dials its IP addresses in overlapping attempts. This is for the other crates of Glocal.
///
/// # Errors
/// The failure of the lookup, the first refusal by TLS, or the failure of the last address.
#[doc(hidden)]
pub async fn dial_host<T, F>(host: &str, port: u16, dial: impl Fn(SocketAddr) -> F) -> io::Result<T>
where
    F: Future<Output = io::Result<T>>,
{
    let targets = resolve(host, port).await?;
    let dialled = race_targets(targets, dial, |error| error.kind() != io::ErrorKind::InvalidData).await;
    dialled.unwrap_or_else(|| Err(io::ErrorKind::AddrNotAvailable.into()))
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
        let began = Instant::now();
        let answers = async |number| if number == 2 { Ok::<_, ()>(number) } else { pending().await };
        assert_eq!(race((0..4).map(answers)).await, Ok(2));
        assert_eq!(began.elapsed(), Duration::from_millis(2 * DIAL_HEAD_START_MS));
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_address_still_wins_and_errors_keep_their_order() {
        let after = async |(seconds, result): (u64, Result<u8, u8>)| {
            tokio::time::sleep(Duration::from_secs(seconds)).await;
            result
        };
        assert_eq!(race([(5, Ok(1)), (0, Err(2)), (9, Ok(3))].map(after)).await, Ok(1));
        assert_eq!(race([(5, Err(1)), (0, Err(2))].map(after)).await, Err(vec![1, 2]));
    }

    #[tokio::test(start_paused = true)]
    async fn a_refusal_gives_the_next_address_its_turn_at_once() {
        let last = targets(3)[2];
        let began = Instant::now();
        let answers = |target: SocketAddr| async move { if target == last { Ok(target) } else { Err(target) } };
        assert_eq!(race_targets(targets(3), answers, |_| true).await, Some(Ok(last)));
        assert_eq!(race_targets(targets(2), answers, |_| true).await, Some(Err(targets(2)[1])));
        assert_eq!(race_targets(targets(0), answers, |_| true).await, None);
        assert_eq!(began.elapsed(), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_address_of_a_host_does_not_hide_the_answer_of_another() {
        let silent = targets(1)[0];
        let answers = |target| async move { if target == silent { pending().await } else { Err::<(), _>("revoked") } };
        assert_eq!(race_targets(targets(2), answers, |_| false).await, Some(Err("revoked")));
    }
}
