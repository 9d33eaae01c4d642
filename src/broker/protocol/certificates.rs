//! JSON types about connected clients whose certificates expire soon.

use glocal_core::time::UnixTime;
use serde::{Deserialize, Serialize};

/// The clients of one tenant whose certificates end soon.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct EndingCertificates {
    /// Tenant id.
    pub tenant: String,
    /// Number of open connections with such a certificate.
    pub connections: usize,
    /// Number of clients that have one of these connections, or had one within the last day.
    pub clients: usize,
    /// The clients whose certificates end first.
    pub first: Vec<EndingClient>,
}

/// A client whose certificate ends soon.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct EndingClient {
    /// End of the certificate, or of a CA above it, in seconds since 1970.
    pub expires: i64,
    /// `<region>/<name>`, or the first digits of the fingerprint of a certificate that lacks one of them.
    pub agent: String,
}

impl EndingCertificates {
    /// Returns the first names and the next step, in words.
    #[must_use]
    pub fn text(&self) -> String {
        /// Number of clients that the text names.
        const NAMED: usize = 5;
        let named =
            self.first.iter().take(NAMED).map(|client| format!("{} at {}", client.agent, UnixTime(client.expires)));
        let named = Vec::from_iter(named).join(", ");
        let more = self.clients.checked_sub(NAMED).filter(|more| *more > 0);
        let more = more.map(|more| format!(" and {more} more")).unwrap_or_default();
        format!("{named}{more}; renew each certificate, and let its program load the new file")
    }
}
