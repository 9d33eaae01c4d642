//! JSON types about connected clients whose certificates expire soon.

use glocal_core::time::UnixTime;
use serde::{Deserialize, Serialize};

/// The clients of one tenant whose certificates expire soon.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct EndingCertificates {
    /// Tenant id.
    pub tenant: String,
    /// Number of open connections whose certificates expire soon.
    pub connections: usize,
    /// Number of clients that have one of these connections, or had one within the last day.
    pub clients: usize,
    /// The clients whose certificates expire first.
    pub first: Vec<EndingClient>,
}

/// A client whose certificate expires soon.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct EndingClient {
    /// Expiry of the certificate, or of a CA above it, in seconds since 1970.
    pub expires: i64,
    /// `<region>/<name>`, or the first digits of the fingerprint of a certificate that lacks one of them.
    pub agent: String,
}

impl EndingCertificates {
    /// Returns a text with the first clients and the remedy.
    #[must_use]
    pub fn text(&self) -> String {
        /// Number of clients that the text names.
        const NAMED: usize = 5;
        let named =
            self.first.iter().take(NAMED).map(|client| format!("{} at {}", client.agent, UnixTime(client.expires)));
        let named = Vec::from_iter(named).join(", ");
        let more = if self.clients > NAMED { format!(" and {} more", self.clients - NAMED) } else { String::new() };
        format!("{named}{more}; renew each certificate, and let its program load the new file")
    }
}
