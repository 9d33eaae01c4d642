//! The certificate of the proxy's TLS ports. It is the operator's, and follows its files, so a renewal needs no restart.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context as _;
use glocal_core::access::identity::put_leaf_first;
use glocal_core::access::pem;
use glocal_core::limits::{CONFIG_BYTES_MAX, MQTT_RECORD_BYTES_MAX};
use glocal_fabric::files::read_existing;
use glocal_fabric::issue::read_certificates;
use parking_lot::Mutex;
use rustls::server::NoServerSessionStorage;
use rustls_pki_types::PrivateKeyDer;
use rustls_pki_types::pem::PemObject as _;
use tokio_rustls::TlsAcceptor;

use super::watch::Watch;
use crate::cli::output::complain;

/// Upper bound for the bytes that encryption adds to a record.
const CIPHER_BYTES: usize = 32;

pub(super) struct ServerCertificate {
    chain: PathBuf,
    key: PathBuf,
    watch: Watch,
    acceptor: Mutex<TlsAcceptor>,
}

impl ServerCertificate {
    pub(super) fn load(chain: PathBuf, key: PathBuf) -> anyhow::Result<Self> {
        let watch = Watch::new(vec![chain.clone(), key.clone()]);
        Ok(Self { acceptor: Mutex::new(read(&chain, &key)?), chain, key, watch })
    }

    pub(super) fn acceptor(&self) -> TlsAcceptor {
        self.acceptor.lock().clone()
    }

    pub(super) async fn follow_files(self: Arc<Self>) {
        let mut watch = self.watch.clone();
        loop {
            watch.changed().await;
            match read(&self.chain, &self.key) {
                Ok(acceptor) => {
                    *self.acceptor.lock() = acceptor;
                    complain("note", &format!("{}: the new certificate is in force", self.chain.display()));
                }
                Err(error) => complain("warning", &format!("{error:#}; the earlier certificate stays in force")),
            }
        }
    }
}

fn read(chain_file: &Path, key_file: &Path) -> anyhow::Result<TlsAcceptor> {
    let mut chain = read_certificates(chain_file)?;
    put_leaf_first(&mut chain);
    let of_key = || key_file.display().to_string();
    let key =
        pem::private_key(&read_existing(key_file, CONFIG_BYTES_MAX).with_context(of_key)?).with_context(of_key)?;
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).with_context(of_key)?;

    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder = rustls::ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    let config = builder.with_no_client_auth().with_single_cert(chain, key);
    let mut config =
        config.with_context(|| format!("'{}' cannot be used with the key '{}'", chain_file.display(), of_key()))?;
    // Small devices have room for short records only. Without resumption, they may also lack the extended master secret.
    config.max_fragment_size = Some(MQTT_RECORD_BYTES_MAX - CIPHER_BYTES);
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(TlsAcceptor::from(Arc::new(config)))
}
