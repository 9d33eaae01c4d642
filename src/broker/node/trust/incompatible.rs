//! Explains handshakes that fail because the client's TLS is too old. Clients show only an alert, such as
//! `protocol_version`.

use std::net::SocketAddr;

use rustls::PeerIncompatible;

use super::refusal::Refusals;

impl Refusals {
    /// Logs the cause and the remedy, if this handshake error means that the client's TLS is incompatible.
    pub fn log_incompatible(&self, error: &std::io::Error, remote: SocketAddr) {
        let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
        if let Some(rustls::Error::PeerIncompatible(lack)) = inner
            && self.may_log()
        {
            tracing::warn!(%remote, "connection refused: {}", explanation(lack));
        }
    }
}

fn explanation(lack: &PeerIncompatible) -> String {
    match lack {
        PeerIncompatible::ExtendedMasterSecretExtensionRequired => {
            "the client's TLS 1.2 lacks the extended master secret; mqtt_tls12_without_ems allows that".to_owned()
        }
        PeerIncompatible::SupportedVersionsExtensionRequired | PeerIncompatible::Tls12NotOfferedOrEnabled => {
            "the client has no TLS 1.3, or offers only TLS 1.2 or older; enable TLS 1.3 in the client. The keystore \
             options of the NATS client for Java select TLS 1.2, so give it an SSLContext (docs/develop/java.md). Only on \
             mqtt_port, mqtt_tls12 allows TLS 1.2"
                .to_owned()
        }
        other => format!(
            "the client needs TLS 1.3, or with mqtt_tls12 TLS 1.2 with ECDHE, ECDSA and an AEAD cipher ({other:?})"
        ),
    }
}
