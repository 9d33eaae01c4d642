//! The addresses and files with which clients connect. `glocal dev --json` prints these types.

use std::net::SocketAddr;
use std::path::PathBuf;

use glocal_node::Listening;
use serde::{Serialize, Serializer};

use crate::settings::Settings;

/// Addresses and files of a running fabric.
#[derive(Clone, Debug, Serialize)]
pub struct Urls {
    /// The tenants in the order of their ports. In JSON, they are an object with their names as keys.
    #[serde(serialize_with = "by_name")]
    pub tenants: Vec<TenantUrls>,
    /// The broker's own ports, which all tenants share.
    pub tls: TlsUrls,
    /// URL of the dashboard, with a one-time key.
    pub dashboard: String,
    /// Directory with all files, for `--dir` of the commands for operators.
    pub dir: PathBuf,
}

/// Ports without TLS, and files for mutual TLS, of one tenant.
#[derive(Clone, Debug, Serialize)]
pub struct TenantUrls {
    /// Name of the tenant.
    #[serde(skip)]
    pub tenant: String,
    /// `nats://HOST:PORT`.
    pub nats: String,
    /// `mqtt://HOST:PORT`.
    pub mqtt: String,
    /// Files of the client identity that both ports use.
    #[serde(flatten)]
    pub credentials: Credentials,
}

/// Files for mutual TLS, named after the flags of the client commands.
#[derive(Clone, Debug, Serialize)]
pub struct Credentials {
    /// Root certificate.
    pub root: PathBuf,
    /// Client certificate, followed by its CA.
    pub cert: PathBuf,
    /// Private key.
    pub key: PathBuf,
}

/// URLs of the ports that require a client certificate.
#[derive(Clone, Debug, Serialize)]
pub struct TlsUrls {
    /// URL for `glocal --server` and the Rust library.
    pub native: String,
    /// URL for NATS clients.
    pub nats: String,
    /// URL for MQTT clients.
    pub mqtt: String,
    /// URL for HTTP clients.
    pub http: String,
}

impl TlsUrls {
    pub(crate) fn of(settings: &Settings, listening: &Listening) -> Self {
        let url = |scheme, address| format!("{scheme}://{}", SocketAddr::new(settings.host(), port_of(address)));
        Self {
            native: url("tls", Some(listening.native_tcp)),
            nats: url("tls", listening.nats),
            mqtt: url("mqtts", listening.mqtt),
            http: url("https", listening.http),
        }
    }
}

/// Returns the port of an optional listener. The plan enables all of them.
pub(crate) fn port_of(address: Option<SocketAddr>) -> u16 {
    address.map_or(0, |address| address.port())
}

fn by_name<S: Serializer>(tenants: &[TenantUrls], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_map(tenants.iter().map(|urls| (&urls.tenant, urls)))
}
