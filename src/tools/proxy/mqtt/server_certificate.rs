//! The certificate of the proxy's TLS ports. The operator provides it. It is reloaded when its files change, so a
//! renewal needs no restart.
//!
//! The devices verify the certificate, so the proxy only checks that it matches its key. A stricter check would reject
//! the X.509 version 1 certificates that Mosquitto's manual creates.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use glocal_core::access::pem;
use glocal_core::limits::CONFIG_BYTES_MAX;
use glocal_core::time::UnixTime;
use glocal_fabric::apply::now;
use glocal_fabric::files::read_existing;
use glocal_fabric::pki;
use glocal_protocol::proxies::ProxyProblem;
use parking_lot::Mutex;
use rustls::sign::CertifiedKey;
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::TlsAcceptor;

use super::warning;
use super::watch::WatchedFiles;
use crate::error::explain;
use crate::server_config::proxy_server_config;
use crate::{Notify, ProxyError};

/// Time before the certificate's expiry at which the proxy starts to warn. Automatic renewals happen earlier.
const ENDS_SOON_SECONDS: i64 = 14 * 86_400;
/// Interval between two expiry warnings in the log.
const WARNING_PAUSE: Duration = Duration::from_secs(3_600);

pub(super) struct ServerCertificate {
    chain: PathBuf,
    key: PathBuf,
    pub(super) watch: WatchedFiles,
    in_force: Mutex<Loaded>,
    /// Reason why the current files could not be loaded.
    refusal: Mutex<Option<String>>,
    tell: Notify,
}

struct Loaded {
    acceptor: TlsAcceptor,
    begins: UnixTime,
    ends: UnixTime,
}

impl ServerCertificate {
    pub(super) fn load(chain: PathBuf, key: PathBuf, tell: Notify) -> Result<Self, ProxyError> {
        let watch = WatchedFiles::new(vec![chain.clone(), key.clone()]);
        Ok(Self { in_force: Mutex::new(read(&chain, &key)?), refusal: Mutex::default(), chain, key, watch, tell })
    }

    pub(super) fn acceptor(&self) -> TlsAcceptor {
        self.in_force.lock().acceptor.clone()
    }

    pub(super) fn ends(&self) -> UnixTime {
        self.in_force.lock().ends
    }

    pub(super) fn troubles(&self) -> Vec<ProxyProblem> {
        self.lapse().into_iter().chain(self.refusal.lock().clone().map(warning)).collect()
    }

    pub(super) async fn follow_files(self: Arc<Self>) {
        loop {
            if let Some(trouble) = self.lapse() {
                (self.tell)("warning", &trouble.text);
            }
            if tokio::time::timeout(WARNING_PAUSE, self.watch.changed()).await.is_ok() {
                self.read_again();
            }
        }
    }

    fn read_again(&self) {
        *self.refusal.lock() = match read(&self.chain, &self.key) {
            Ok(loaded) => {
                *self.in_force.lock() = loaded;
                (self.tell)("note", &format!("{}: the new certificate is in force", self.chain.display()));
                None
            }
            Err(error) => {
                let text = format!("{}; the earlier certificate stays in force", explain(&error));
                (self.tell)("warning", &text);
                Some(text)
            }
        };
    }

    /// Returns a problem if the certificate is not valid now, or soon will not be.
    fn lapse(&self) -> Option<ProxyProblem> {
        let Loaded { begins, ends, .. } = *self.in_force.lock();
        let now = now();
        let (is_critical, state) = if now < begins {
            (true, format!("begins only at {begins}, so devices refuse it; check the clock"))
        } else if now > ends {
            (true, format!("has ended at {ends}, so devices refuse it; replace the file"))
        } else if ends.0 - now.0 < ENDS_SOON_SECONDS {
            (false, format!("ends at {ends}; replace the file"))
        } else {
            return None;
        };
        Some(ProxyProblem { is_critical, text: format!("the certificate '{}' {state}", self.chain.display()) })
    }
}

fn read(chain_file: &Path, key_file: &Path) -> Result<Loaded, ProxyError> {
    let mut chain = read_chain(chain_file)?;
    let key = read_existing(key_file, CONFIG_BYTES_MAX).map_err(ProxyError::of_file(key_file))?;
    let key = pem::private_key(&key).map_err(ProxyError::of_file(key_file))?;
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(ProxyError::of_file(key_file))?;
    let key = rustls::crypto::aws_lc_rs::sign::any_supported_type(&key)
        .map_err(|_| ProxyError::WeakKey(key_file.to_owned()))?;

    let match_key = |(position, der): (usize, &CertificateDer<'_>)| {
        let leaf = pki::parse(der)
            .ok()
            .filter(|leaf| key.public_key().is_some_and(|public| *public == *leaf.public_key().raw))?;
        Some((
            position,
            UnixTime(leaf.validity().not_before.timestamp()),
            UnixTime(leaf.validity().not_after.timestamp()),
        ))
    };
    let other_key = || ProxyError::OtherKey { key: key_file.to_owned(), chain: chain_file.to_owned() };
    let (position, begins, ends) = chain.iter().enumerate().find_map(match_key).ok_or_else(other_key)?;
    // TLS requires the leaf first, wherever it is in the file.
    chain.get_mut(..=position).unwrap_or_default().rotate_right(1);
    let config = proxy_server_config(CertifiedKey::new(chain, key)).map_err(ProxyError::of_file(chain_file))?;
    Ok(Loaded { acceptor: TlsAcceptor::from(config), begins, ends })
}

fn read_chain(file: &Path) -> Result<Vec<CertificateDer<'static>>, ProxyError> {
    let bytes = read_existing(file, CONFIG_BYTES_MAX).map_err(ProxyError::of_file(file))?;
    if pki::parse(&bytes).is_ok() {
        return Ok(vec![bytes.into()]);
    }
    pki::certificates(&bytes).map_err(ProxyError::of_file(file))
}
