//! Name lookups for the addresses of brokers. A name server that does not answer delays other addresses only briefly.

use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt as _, select_all};
use glocal_core::limits::DIAL_HEAD_START_MS;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use crate::error::ConnectError;
use crate::options::Address;

/// IP addresses of one broker.
#[derive(Debug)]
pub(crate) struct Resolved<'a> {
    pub(crate) address: &'a Address,
    pub(crate) targets: Vec<SocketAddr>,
    /// Duration of the lookup.
    pub(crate) took: Duration,
}

/// Lookups whose results were not taken yet. Each begins when it is first needed.
pub(crate) struct Lookups<'a>(Vec<BoxFuture<'a, Result<Resolved<'a>, ConnectError>>>);

impl<'a> Lookups<'a> {
    /// Prepares a lookup by `resolve` for each address, with `patience` as its time limit.
    pub(crate) fn new<F>(
        addresses: impl Iterator<Item = &'a Address>,
        patience: Duration,
        resolve: impl Fn(&'a Address) -> F,
    ) -> Self
    where
        F: Future<Output = io::Result<Resolved<'a>>> + Send + 'a,
    {
        let lookup = |address: &'a Address| {
            let resolved = resolve(address);
            async move {
                let late =
                    |_| ConnectError::Timeout { address: address.clone(), step: "name lookup", timeout: patience };
                let resolved = timeout(patience, resolved).await.map_err(late)?;
                resolved.map_err(|source| ConnectError::Resolve { address: address.clone(), source })
            }
            .boxed()
        };
        Self(addresses.map(lookup).collect())
    }

    /// Returns the result for the first address. If that takes longer than a head start, returns any result that is known earlier.
    pub(crate) async fn next(&mut self) -> Option<Result<Resolved<'a>, ConnectError>> {
        let (result, index) = match timeout(Duration::from_millis(DIAL_HEAD_START_MS), self.0.first_mut()?).await {
            Ok(result) => (result, 0),
            Err(_) => {
                // The first poll starts a lookup, so the other names are asked for only now.
                let (result, index, _) = select_all(&mut self.0).await;
                (result, index)
            }
        };
        drop(self.0.remove(index));
        Some(result)
    }
}

/// Asks the system's resolver. The lookup has a thread of its own, because a runtime waits for its blocking threads when
/// the program ends.
pub(crate) async fn by_system(address: &Address) -> io::Result<Resolved<'_>> {
    let port = address.port();
    if let Ok(ip) = address.host().parse::<IpAddr>() {
        return Ok(Resolved { address, targets: vec![SocketAddr::new(ip, port)], took: Duration::ZERO });
    }
    let host = address.host().to_owned();
    let (sender, answer) = oneshot::channel();
    std::thread::Builder::new().name("name lookup".to_owned()).spawn(move || {
        let began = Instant::now();
        let targets = (host, port).to_socket_addrs();
        // The client may have connected to another address.
        let _ = sender.send((targets, began.elapsed()));
    })?;
    let (targets, took) = answer.await.map_err(io::Error::other)?;
    Ok(Resolved { address, targets: targets?.collect(), took })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::Scheme;

    const PATIENCE: Duration = Duration::from_secs(10);

    /// Answers after as many milliseconds as the port says.
    async fn slowly(address: &Address) -> io::Result<Resolved<'_>> {
        let took = Duration::from_millis(address.port().into());
        tokio::time::sleep(took).await;
        Ok(Resolved { address, targets: Vec::new(), took })
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_name_is_passed_over_and_tried_later() {
        let addresses = [100, 60_000, 3_000, 1].map(|port| Address::new(Scheme::Tls, "broker", port));
        let mut lookups = Lookups::new(addresses.iter(), PATIENCE, slowly);
        let began = Instant::now();
        for port in [100, 1] {
            assert_eq!(lookups.next().await.unwrap().unwrap().address.port(), port);
        }
        assert_eq!(began.elapsed(), Duration::from_millis(100 + DIAL_HEAD_START_MS + 1));
        assert_eq!(lookups.next().await.unwrap().unwrap().address.port(), 3_000);
        assert!(matches!(lookups.next().await, Some(Err(ConnectError::Timeout { step: "name lookup", .. }))));
        assert!(lookups.next().await.is_none());
    }
}
