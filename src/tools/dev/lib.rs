//! The fabric of `glocal dev`: one broker, and for each tenant a NATS port and an MQTT port that need no login.
//!
//! The broker is an ordinary one, which requires a client certificate. The ports without TLS belong to a proxy, which
//! dials the broker with the certificate of the port's tenant. So tenants are isolated by the same checks as in
//! production. Broker and proxy run in the caller's process, and cannot outlive it.
//!
//! The crate is internal to Glocal, and its API may change in any release.

mod directory;
mod error;
mod plan;
mod ports;
mod settings;
mod urls;

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use glocal_client::{Address, ConnectOptions, PemSource, Scheme};
use glocal_config::Config;
use glocal_node::Node;
use glocal_protocol::client::exchange;
use glocal_protocol::{Invitation, Request};
use glocal_proxy::{Notify, mqtt, nats};
use tokio::task::JoinSet;

pub use crate::directory::Directory;
pub use crate::error::DevError;
use crate::ports::PlainPorts;
pub use crate::settings::{MQTT_PORT_DEFAULT, NATS_PORT_DEFAULT, Settings};
pub use crate::urls::{Credentials, TenantUrls, TlsUrls, Urls};

/// Maximum wait for the dashboard's key. The broker responds at once, unless the machine is overloaded.
const DASHBOARD_KEY_TIMEOUT: Duration = Duration::from_secs(60);

/// A running fabric.
#[derive(Debug)]
pub struct Fabric {
    node: Node,
    proxies: JoinSet<Infallible>,
    urls: Urls,
}

impl Fabric {
    /// Writes the missing files, and starts the broker and the proxies. Clients can connect when this returns. `tell`
    /// gets the warnings of the proxies.
    ///
    /// # Errors
    /// [`DevError`]. If a port without TLS is taken, no file is written.
    pub async fn start(settings: &Settings, directory: &Directory, tell: Notify) -> Result<Self, DevError> {
        glocal_os::descriptors::raise_limit();
        let known = plan::known_tenants(directory)?;
        let tenants = settings.tenants_or(&known)?;
        let ports = ports::open(settings, &tenants)?;
        plan::apply(directory, settings, known.iter().chain(&tenants).collect())?;
        let node = start_broker(directory).await?;

        let tls = TlsUrls::of(settings, node.listening());
        let dashboard = dashboard_url(&node).await?;
        let urls = Urls { tenants: Vec::new(), tls, dashboard, dir: directory.path().to_owned() };
        let mut fabric = Self { node, proxies: JoinSet::new(), urls };
        for ports in ports {
            let credentials = plan::credentials(directory, &ports.tenant);
            fabric.start_proxies(settings, ports, credentials, tell).await?;
        }
        Ok(fabric)
    }

    /// Returns the addresses and files with which clients connect.
    #[must_use]
    pub const fn urls(&self) -> &Urls {
        &self.urls
    }

    /// Returns when the broker has failed. Otherwise it never returns.
    pub async fn broken(&self) {
        self.node.broken().await;
    }

    /// Closes the ports without TLS, so that no client reconnects, and then stops the broker.
    pub async fn stop(mut self) {
        self.proxies.shutdown().await;
        self.node.leave().await;
    }

    async fn start_proxies(
        &mut self,
        settings: &Settings,
        ports: PlainPorts,
        credentials: Credentials,
        tell: Notify,
    ) -> Result<(), DevError> {
        let host = settings.host();
        let broker_at = |port| Address::new(Scheme::Tls, host.to_string(), port);
        let listening = self.node.listening();
        let options = connect_options(broker_at(listening.native_tcp.port()), &credentials);

        // The proxy greets each client with the broker's `INFO`. The dial also shows that the tenant is admitted.
        let info = options.dial_nats().await.map_err(|error| DevError::Dial(Box::new(error)))?.info;
        let nats_address = SocketAddr::new(host, ports.nats.port);
        let relay = nats::Relay::new(options.clone(), info, None, nats_address, tell);
        self.proxies.spawn(nats::serve(ports.nats.listener, Arc::new(relay)));

        let mqtt_address = SocketAddr::new(host, ports.mqtt.port);
        let broker = broker_at(urls::port_of(listening.mqtt));
        self.proxies.spawn(mqtt::anonymous::serve(ports.mqtt.listener, options, broker, tell));

        self.urls.tenants.push(TenantUrls {
            tenant: ports.tenant.to_string(),
            nats: format!("nats://{nats_address}"),
            mqtt: format!("mqtt://{mqtt_address}"),
            credentials,
        });
        Ok(())
    }
}

async fn start_broker(directory: &Directory) -> Result<Node, DevError> {
    let overrides = [
        // `glocal status --dir` and `glocal page --dir` look for the operators' socket here.
        ("state_dir", directory.path().display().to_string()),
        // Clients have no other broker to move to.
        ("lame_duck_ms", "0".to_owned()),
    ];
    let overrides = Vec::from(overrides.map(|(key, value)| (key.to_owned(), value)));
    // The environment is ignored, because its GLOCAL_ variables are meant for a real broker.
    let loaded = Config::load(&plan::config_file(directory), &overrides, [])?;
    let prepared = glocal_node::prepare(loaded.config)?.with_overrides(overrides);
    Ok(Box::pin(Node::start(prepared)).await?)
}

/// Asks the broker for the dashboard's URL with a one-time key, as `glocal page` does.
async fn dashboard_url(node: &Node) -> Result<String, DevError> {
    let socket = node.listening().socket.clone();
    let ask = move || {
        let invitation: Invitation = serde_json::from_value(exchange(&socket, &Request::Page, DASHBOARD_KEY_TIMEOUT)?)?;
        invitation.url.ok_or_else(|| std::io::Error::other("ops_listen is off"))
    };
    let response = tokio::task::spawn_blocking(ask).await.map_err(|error| DevError::Dashboard(error.into()))?;
    response.map_err(DevError::Dashboard)
}

fn connect_options(broker: Address, credentials: &Credentials) -> ConnectOptions {
    let Credentials { root, cert, key } = credentials.clone();
    ConnectOptions::new(vec![broker], PemSource::File(root)).identity(PemSource::File(cert), PemSource::File(key))
}
