//! Fetches the certificate that a broker presents, to diagnose a failed connection.

use crate::address::Address;
use crate::dial::Foreign;
use crate::error::ConnectError;
use crate::options::ConnectOptions;
use crate::sync::lock;
use crate::tls::{Outcome, config};

impl ConnectOptions {
    /// Dials an address again, to diagnose [`ServerError::Host`]. Returns the broker's certificate in DER if the fabric
    /// issued it for other hosts. The client aborts the handshake before it presents its own certificate.
    pub async fn certificate_for_other_hosts(&self, address: &Address) -> Option<Vec<u8>> {
        self.outcome_at(address).await?.for_other_hosts
    }

    /// Dials an address again, to diagnose [`ServerError::Certificate`]. Returns the issuer if the server's certificate
    /// is not a broker certificate of any fabric.
    pub async fn foreign_certificate(&self, address: &Address) -> Option<Foreign> {
        self.outcome_at(address).await?.foreign
    }

    async fn outcome_at(&self, address: &Address) -> Option<Outcome> {
        let tls = config(self).ok()?;
        let timeout = self.timeouts.connect;
        let deadline = tokio::time::Instant::now() + timeout;
        let dial = async {
            let routes = crate::transport::routes(address, deadline, timeout).await.ok()?;
            let dial = |route| crate::transport::dial(address, route, &tls);
            crate::race::race_targets(routes, dial, |error| matches!(error, ConnectError::Unreachable { .. })).await
        };
        // The dial is expected to fail. Only the outcome that the verifier records is of interest.
        let _ = tokio::time::timeout_at(deadline, dial).await;
        Some(std::mem::take(&mut *lock(&tls.verifier.outcome)))
    }
}
