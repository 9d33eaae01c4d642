//! Opens a connection to a broker's MQTT port for `glocal proxy`. The connection has no buffers besides those of TLS,
//! because a proxy holds thousands of connections.

use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use rustls_pki_types::ServerName;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::address::Address;
use crate::error::ConnectError;
use crate::options::ConnectOptions;
use crate::race::race_targets;
use crate::tls::{self, TlsConfig};
use crate::transport::{self, Route};

/// First byte of a `CONNACK` packet, the response to `CONNECT`.
const CONNACK: u8 = 0x20;

/// Connection whose certificate the broker may still refuse. This is for the other crates of Glocal.
#[doc(hidden)]
pub struct MqttLink {
    address: Address,
    tls: TlsConfig,
    stream: TlsStream<TcpStream>,
}

impl fmt::Debug for MqttLink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MqttLink").field("address", &self.address).finish_non_exhaustive()
    }
}

impl ConnectOptions {
    /// Performs the TLS handshake with an MQTT port. This is for the other crates of Glocal.
    ///
    /// # Errors
    /// [`ConnectError`].
    #[doc(hidden)]
    pub async fn dial_mqtt(&self, address: &Address) -> Result<MqttLink, ConnectError> {
        let mut tls = tls::config(self)?;
        Arc::make_mut(&mut tls.rustls).alpn_protocols.clear();
        let timeout = self.timeouts.connect;
        let deadline = Instant::now() + timeout;
        let routes = transport::routes(address, deadline, timeout).await?;
        let is_unreachable = |error: &ConnectError| matches!(error, ConnectError::Unreachable { .. });
        let dial = race_targets(routes, |route| handshake(address, route, &tls), is_unreachable);
        let timed_out =
            |_| ConnectError::Timeout { address: address.clone(), step: "connection and TLS handshake", timeout };
        let raced = timeout_at(deadline, dial).await.map_err(timed_out)?;
        let stream = raced.unwrap_or(Err(ConnectError::NoAddress))?;
        Ok(MqttLink { address: address.clone(), tls, stream })
    }
}

async fn handshake(address: &Address, route: Route, tls: &TlsConfig) -> Result<TlsStream<TcpStream>, ConnectError> {
    let unreachable = |source| ConnectError::Unreachable { address: address.clone(), source };
    let name = ServerName::try_from(address.host().to_owned()).map_err(io::Error::other).map_err(unreachable)?;
    let tcp = match route {
        Route::Direct(target) => TcpStream::connect(target).await.map_err(unreachable)?,
        Route::Proxied(tcp) => tcp,
    };
    tcp.set_nodelay(true).map_err(unreachable)?;
    let connected = TlsConnector::from(Arc::clone(&tls.rustls)).connect(name, tcp).await;
    connected.map_err(|error| transport::refusal(address, tls, &error, None))
}

impl MqttLink {
    /// Sends a client's first bytes, and returns the stream once the broker's response is ready to be read.
    ///
    /// # Errors
    /// [`ConnectError::RefusedCertificate`], or another reason why there is no response.
    pub async fn greet(mut self, bytes: &[u8], patience: Duration) -> Result<TlsStream<TcpStream>, ConnectError> {
        let exchange = async {
            // Ignore write errors, because the broker's TLS alert can still be read after it has closed the connection.
            if self.stream.write_all(bytes).await.is_ok() {
                let _ = self.stream.flush().await;
            }
            self.stream.fill_buf().await?.first().copied().ok_or_else(|| io::Error::from(io::ErrorKind::UnexpectedEof))
        };
        match timeout(patience, exchange).await {
            Ok(Ok(CONNACK)) => Ok(self.stream),
            Ok(Ok(_)) => {
                Err(ConnectError::Protocol { address: self.address, reason: "its answer is not MQTT".to_owned() })
            }
            Ok(Err(error)) => Err(transport::refusal(&self.address, &self.tls, &error, None)),
            Err(_) => Err(ConnectError::Timeout { address: self.address, step: "CONNACK", timeout: patience }),
        }
    }
}
