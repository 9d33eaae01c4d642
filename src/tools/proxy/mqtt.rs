//! MQTT ports for devices that have a password in place of a certificate.
//!
//! The proxy checks the password, removes it from `CONNECT`, and connects to a broker with the certificate of that
//! login. From then on, it only relays bytes, and both connections close together. It never redials, pings or sends
//! `DISCONNECT`. Wills, takeover, keep-alive and stored sessions are therefore handled by the broker.

pub mod anonymous;
mod devices;
mod gate;
mod logins;
mod metrics;
mod origins;
mod record;
mod relay;
mod report;
mod server_certificate;
mod watch;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use glocal_client::Address;
use glocal_net::sockets;
use glocal_os::descriptors;
use glocal_protocol::proxies::ProxyProblem;
use tokio::net::TcpListener;

use self::devices::Devices;
use self::gate::Gate;
use self::logins::Logins;
use self::relay::Relay;
use self::report::Report;
use self::server_certificate::ServerCertificate;
use crate::{Notify, ProxyError};

pub use self::devices::BROKER as BROKER_FILE;
pub use self::gate::Port;
pub use self::origins::parse_origin;

/// Settings of a proxy.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Kind and address of each port.
    pub ports: Vec<(Port, SocketAddr)>,
    /// File of logins.
    pub logins: PathBuf,
    /// Directory with a folder for each login.
    pub devices: PathBuf,
    /// MQTT ports of brokers. If the list is empty, the proxy gets the port from the controller.
    pub brokers: Vec<Address>,
    /// Certificate and key of the ports with TLS.
    pub tls: Option<(PathBuf, PathBuf)>,
    /// Origins of the pages that may open a WebSocket, from [`parse_origin`].
    pub origins: Vec<String>,
    /// Address for the metrics.
    pub metrics: Option<SocketAddr>,
}

/// A running proxy. Dropping it closes the ports to new devices.
pub struct Proxy {
    /// Kind and bound address of each port.
    pub ports: Vec<(Port, SocketAddr)>,
    /// Address of the metrics.
    pub metrics: Option<SocketAddr>,
    /// The brokers that it dials, in this order.
    pub brokers: Vec<Address>,
    settings: Settings,
    parts: Parts,
    relay: Arc<Relay>,
    gate: gate::Running,
}

/// The components that report problems or metrics.
#[derive(Clone)]
struct Parts {
    logins: Arc<Logins>,
    devices: Arc<Devices>,
    certificate: Option<Arc<ServerCertificate>>,
    report: Arc<Report>,
}

impl Proxy {
    /// Reads the files, and opens the ports.
    ///
    /// # Errors
    /// [`ProxyError`].
    pub async fn start(settings: Settings, tell: Notify) -> Result<Self, ProxyError> {
        descriptors::raise_limit();
        let report = Arc::new(Report::new(tell));
        let logins = Arc::new(Logins::load(settings.logins.clone(), tell)?);
        let devices = Arc::new(Devices::open(settings.devices.clone(), Arc::clone(&logins), Arc::clone(&report))?);
        let certificate = match settings.tls.clone() {
            Some((chain, key)) => Some(Arc::new(ServerCertificate::load(chain, key, tell)?)),
            None => None,
        };
        let brokers =
            if settings.brokers.is_empty() { vec![devices.find_broker().await?] } else { settings.brokers.clone() };
        let (mut listeners, mut ports) = (Vec::new(), Vec::new());
        for &(port, address) in &settings.ports {
            let (listener, address) = listen(address)?;
            listeners.push((port, listener));
            ports.push((port, address));
        }
        let (metrics_listener, metrics) = settings.metrics.map(listen).transpose()?.unzip();

        let parts = Parts { logins, devices, certificate, report };
        let Parts { logins, devices, certificate, report } = parts.clone();
        tokio::spawn(Arc::clone(&logins).follow_file());
        tokio::spawn(Arc::clone(&devices).keep_renewed());
        if let Some(certificate) = certificate.clone() {
            tokio::spawn(certificate.follow_files());
        }
        if let Some(listener) = metrics_listener {
            tokio::spawn(metrics::serve(listener, parts.clone()));
        }
        let relay = Arc::new(Relay::new(brokers.clone(), devices, Arc::clone(&report)));
        let gate = Gate { logins, certificate, origins: settings.origins.clone(), relay: Arc::clone(&relay), report }
            .open(listeners)?;
        Ok(Self { ports, metrics, brokers, settings, parts, relay, gate })
    }

    /// Closes the ports, and then the connections.
    pub async fn stop(self) {
        drop(self.gate);
        self.relay.close_all().await;
    }

    /// Reads the logins and the certificate again, even if their files seem to be the same.
    pub fn reload(&self) {
        self.parts.logins.watch.force();
        if let Some(certificate) = &self.parts.certificate {
            certificate.watch.force();
        }
    }

    /// Keeps a record in a directory for as long as the runtime lasts, see [`glocal_protocol::proxies`]. `options` are
    /// the arguments besides those for files.
    ///
    /// # Errors
    /// [`ProxyError::File`].
    pub async fn keep_record(&self, directory: &Path, options: Vec<String>) -> Result<(), ProxyError> {
        record::keep(self, directory, options).await
    }
}

impl Parts {
    fn troubles(&self) -> Vec<ProxyProblem> {
        let of_certificate = self.certificate.iter().flat_map(|certificate| certificate.troubles());
        of_certificate
            .chain(self.report.troubles())
            .chain(self.logins.troubles())
            .chain(self.devices.troubles())
            .collect()
    }
}

const fn warning(text: String) -> ProxyProblem {
    ProxyProblem { is_critical: false, text }
}

fn listen(address: SocketAddr) -> Result<(TcpListener, SocketAddr), ProxyError> {
    let listener = sockets::listen(address).and_then(|listener| listener.local_addr().map(|bound| (listener, bound)));
    listener.map_err(|source| ProxyError::Listen { address, source })
}
