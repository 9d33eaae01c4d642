//! The certificate of the proxy's TLS ports. It is the operator's, and follows its files, so a renewal needs no restart.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context as _;
use glocal_core::access::identity::put_leaf_first;
use glocal_core::access::pem;
use glocal_core::limits::CONFIG_BYTES_MAX;
use glocal_fabric::files::read_existing;
use glocal_fabric::key_files::read_certificates;
use glocal_node::trust::tls::proxy_server_config;
use parking_lot::Mutex;
use rustls_pki_types::PrivateKeyDer;
use rustls_pki_types::pem::PemObject as _;
use tokio_rustls::TlsAcceptor;

use super::watch::Watch;
use crate::output::complain;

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

    let (chain_file, key_file) = (chain_file.display(), key_file.display());
    match proxy_server_config(chain, key) {
        Err(rustls::Error::InconsistentKeys(_)) => {
            anyhow::bail!("the key '{key_file}' does not belong to the certificate '{chain_file}'")
        }
        config => {
            Ok(TlsAcceptor::from(config.with_context(|| format!("'{chain_file}' cannot be used with '{key_file}'"))?))
        }
    }
}
