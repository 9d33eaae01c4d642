//! TLS settings of the ports for devices without a certificate.

use std::sync::Arc;

use glocal_core::limits::MQTT_RECORD_BYTES_DEFAULT;
use glocal_net::read_ahead::RECORD_CIPHER_BYTES;
use rustls::version::{TLS12, TLS13};

/// Configures the TLS ports of `glocal proxy`, whose devices have no certificates. The server certificate may be from
/// any CA, and may have an RSA key.
///
/// # Errors
/// An error if the provider lacks a version of TLS.
pub(crate) fn proxy_server_config(
    certified: rustls::sign::CertifiedKey,
) -> Result<Arc<rustls::ServerConfig>, rustls::Error> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder = rustls::ServerConfig::builder_with_provider(provider).with_protocol_versions(&[&TLS13, &TLS12])?;
    let mut config =
        builder.with_no_client_auth().with_cert_resolver(Arc::new(rustls::sign::SingleCertAndKey::from(certified)));
    config.max_fragment_size = Some(MQTT_RECORD_BYTES_DEFAULT - RECORD_CIPHER_BYTES);
    // Session resumption is disabled, so that devices without the extended master secret are safe to accept.
    config.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    config.max_early_data_size = 0;
    Ok(Arc::new(config))
}
