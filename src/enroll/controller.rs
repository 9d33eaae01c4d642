//! HTTP client for the *controller*, the broker that enrols machines and renews their certificates. Each call has a
//! connection of its own, unless the caller keeps one.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use glocal_client::dial::{self, Foreign, Proxy};
use glocal_client::{Address, ConnectOptions, Scheme};
use glocal_core::limits::{FETCH_WAIT_SECONDS, HANDSHAKE_MS_MAX};
use glocal_core::name::{HostPort, NodeId};
use glocal_core::text::printable;
use http_body_util::Full;
use hyper::{Method, Request, StatusCode, header};
use rustls::CertificateError;
use rustls_pki_types::ServerName;
use serde::Serialize;
use serde::de::DeserializeOwned;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::connection::{Connection, ControllerResponse, ExchangeError, Head, KeptConnection};
use crate::{Chain, EnrollError, Secret, Token, api, pin};

/// Timeout for a response. It exceeds the time for which the controller holds a long poll.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(FETCH_WAIT_SECONDS + 40);
/// Idle time after which TCP sends a keepalive probe to the controller's machine.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(20);
/// Interval between further keepalive probes.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// Time after which a call fails if the controller's machine acknowledges neither data nor a probe.
const UNACKNOWLEDGED_TIMEOUT: Duration = Duration::from_secs(35);
/// Protocol by which a port with several services, or an ingress, recognises these calls.
const ALPN: &[u8] = b"http/1.1";

/// Returns options whose sessions and calls to the controller use this proxy. The proxy is stored with each address, so
/// options without an address get the controller's address, which also accepts sessions.
#[must_use]
pub fn with_proxy(mut options: ConnectOptions, proxy: Option<&Proxy>) -> ConnectOptions {
    let Some(proxy) = proxy else { return options };
    if options.addresses.is_empty() {
        let controller = Chain::of(&options).ok().and_then(|chain| chain.controller());
        options.addresses.extend(controller.map(|at| Address::new(Scheme::Tls, at.host(), at.port())));
    }
    options.proxy(proxy)
}

/// Client for one controller: its address, and the caller's certificate or token.
#[derive(Clone, Debug)]
pub struct Controller {
    address: HostPort,
    tls: Arc<rustls::ClientConfig>,
    secret: Option<Secret>,
    proxy: Option<Proxy>,
    kept: Option<KeptConnection>,
}

impl Controller {
    /// Returns a client for the controller that the certificate in `options` names. The server must present a broker
    /// certificate of the fabric for its host. Calls use the proxy of the options' addresses.
    ///
    /// # Errors
    /// [`EnrollError::NotRenewable`] if the certificate names none, or an error of the files.
    pub fn of(options: &ConnectOptions) -> Result<Self, EnrollError> {
        let address = Chain::of(options)?.controller();
        let address =
            address.ok_or(EnrollError::NotRenewable("it names no controller, as those of 'glocal join' do"))?;
        Self::at(address, options)
    }

    /// Like [`Self::of`], but uses the given address.
    ///
    /// # Errors
    /// An error of the files.
    pub fn at(address: HostPort, options: &ConnectOptions) -> Result<Self, EnrollError> {
        // Ignore `options.expected_node`. It names the client's own broker, which need not be the controller.
        Self::expecting(None, address, options)
    }

    /// Like [`Self::at`]. If `broker` is given, only that broker is accepted, even if another broker's certificate
    /// names the same host.
    ///
    /// # Errors
    /// An error of the files.
    #[doc(hidden)]
    pub fn expecting(
        broker: Option<&NodeId>,
        address: HostPort,
        options: &ConnectOptions,
    ) -> Result<Self, EnrollError> {
        let tls = ConnectOptions { expected_node: broker.map(NodeId::to_string), ..options.clone() }.tls()?;
        Ok(Self::new(address, tls, options.addresses.iter().find_map(Address::proxy)))
    }

    /// Returns the address that calls dial.
    #[must_use]
    pub const fn address(&self) -> &HostPort {
        &self.address
    }

    /// Returns the controller that a token names.
    pub(crate) fn of_token(token: &Token, proxy: Option<&Proxy>) -> Result<Self, EnrollError> {
        let tls = pin::config(token.pin).map_err(glocal_client::ConnectError::Tls)?;
        Ok(Self { secret: Some(token.secret), ..Self::new(token.controller.clone(), tls, proxy) })
    }

    /// Returns a client for the controller that a token names, authenticated with the certificate in `options`. The
    /// server is verified by the token's pin and not by its host, because the token's host may be that of a tunnel.
    pub(crate) fn of_token_with_certificate(token: &Token, options: &ConnectOptions) -> Result<Self, EnrollError> {
        let mut tls = options.tls()?;
        pin::restrict(&mut tls, token.pin);
        Ok(Self::new(token.controller.clone(), tls, options.addresses.iter().find_map(Address::proxy)))
    }

    /// Returns a client for the same address that does not verify the server, and sends neither a certificate nor a
    /// token.
    pub(crate) fn unverified(&self) -> Result<Self, EnrollError> {
        let tls = pin::unverified().map_err(glocal_client::ConnectError::Tls)?;
        Ok(Self::new(self.address.clone(), tls, self.proxy.as_ref()))
    }

    fn new(address: HostPort, mut tls: rustls::ClientConfig, proxy: Option<&Proxy>) -> Self {
        tls.alpn_protocols = vec![ALPN.to_vec()];
        Self { address, tls: Arc::new(tls), secret: None, proxy: proxy.cloned(), kept: None }
    }

    /// Makes calls reuse the connection in `kept`, and store their connection there afterwards. The calls must be
    /// idempotent, because a call is retried on a new connection if the kept one has closed.
    #[must_use]
    pub fn keeping(self, kept: &KeptConnection) -> Self {
        Self { kept: Some(kept.clone()), ..self }
    }

    /// Returns the configured proxy, even if the controller's host is exempt from it.
    #[must_use]
    pub const fn proxy(&self) -> Option<&Proxy> {
        self.proxy.as_ref()
    }

    /// Returns the brokers that the calling agent should dial.
    ///
    /// # Errors
    /// [`EnrollError`].
    #[doc(hidden)]
    pub async fn brokers(&self) -> Result<api::Brokers, EnrollError> {
        let query = if self.proxy.is_some() { "?via=proxy" } else { "" };
        self.get(&format!("{}{query}", api::BROKERS)).await
    }

    /// Reads a JSON document. Returns `None` if the response is empty because nothing has changed.
    ///
    /// # Errors
    /// [`EnrollError`].
    pub async fn poll<T: DeserializeOwned>(&self, path: &str) -> Result<Option<T>, EnrollError> {
        self.poll_with(path, |_| ()).await
    }

    /// Like [`Self::poll`], but also passes the response headers to `on_head`.
    ///
    /// # Errors
    /// [`EnrollError`].
    #[doc(hidden)]
    pub async fn poll_with<T: DeserializeOwned>(
        &self,
        path: &str,
        on_head: impl FnOnce(Head),
    ) -> Result<Option<T>, EnrollError> {
        let response = self.call(Method::GET, path, None).await?;
        on_head(response.head);
        if response.body.is_empty() { Ok(None) } else { decode(&response.body).map(Some) }
    }

    /// Reads a JSON document.
    ///
    /// # Errors
    /// [`EnrollError`].
    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, EnrollError> {
        decode(&self.call(Method::GET, path, None).await?.body)
    }

    /// Posts a JSON document, and returns the JSON document in the response.
    ///
    /// # Errors
    /// [`EnrollError`].
    pub async fn post<T: DeserializeOwned>(&self, path: &str, document: &impl Serialize) -> Result<T, EnrollError> {
        let body = serde_json::to_vec(document).unwrap_or_default();
        decode(&self.call(Method::POST, path, Some(("application/json", body))).await?.body)
    }

    /// Posts bytes, and returns the body of the response.
    ///
    /// # Errors
    /// [`EnrollError`].
    pub async fn post_bytes(&self, path: &str, body: Vec<u8>) -> Result<Bytes, EnrollError> {
        Ok(self.call(Method::POST, path, Some(("application/octet-stream", body))).await?.body)
    }

    /// Deletes a resource, and returns its JSON document.
    ///
    /// # Errors
    /// [`EnrollError`].
    pub async fn delete<T: DeserializeOwned>(&self, path: &str) -> Result<T, EnrollError> {
        decode(&self.call(Method::DELETE, path, None).await?.body)
    }

    /// Makes one call. `content` is the type and the bytes of the body.
    pub(crate) async fn call(
        &self,
        method: Method,
        path: &str,
        content: Option<(&str, Vec<u8>)>,
    ) -> Result<ControllerResponse, EnrollError> {
        let mut request = Request::builder().method(method).uri(path).header(header::HOST, self.address.to_string());
        if let Some(secret) = &self.secret {
            let credentials = BASE64_STANDARD.encode(format!("token:{}", secret.reveal()));
            request = request.header(header::AUTHORIZATION, format!("Basic {credentials}"));
        }
        let mut body = Vec::new();
        if let Some((content_type, bytes)) = content {
            request = request.header(header::CONTENT_TYPE, content_type);
            body = bytes;
        }
        let request = request.body(Full::from(body)).map_err(|error| EnrollError::Refused(error.to_string()))?;

        let (response, connection) = self.exchange(request).await?;
        let status = response.status;
        match &self.kept {
            Some(kept) if status.is_success() => kept.put(connection),
            _ => drop(with_response_timeout(connection.close()).await),
        }
        if status.is_success() {
            return Ok(response);
        }

        let text = printable(response.body.trim_ascii());
        if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS {
            return Err(EnrollError::NotReady(text));
        }
        if status == StatusCode::CONFLICT && path.starts_with(api::NODE) {
            return Err(EnrollError::Duplicate(text));
        }
        Err(EnrollError::Refused(text))
    }

    async fn exchange(&self, request: Request<Full<Bytes>>) -> Result<(ControllerResponse, Connection), EnrollError> {
        let no_response = |cause: String| EnrollError::NoAnswer { address: self.address.clone(), cause };
        let timed_out = || no_response("timed out".to_owned());
        let failed = |error: ExchangeError| no_response(error.to_string());

        if let Some(mut connection) = self.kept.as_ref().and_then(KeptConnection::take) {
            let result = with_response_timeout(connection.exchange(request.clone())).await.ok_or_else(timed_out)?;
            // An error probably means that the kept connection has closed, so retry on a new one.
            if let Ok(response) = result {
                return Ok((response, connection));
            }
        }

        let mut connection = Connection::open(self.connect().await?).await.map_err(failed)?;
        let response =
            with_response_timeout(connection.exchange(request)).await.ok_or_else(timed_out)?.map_err(failed)?;
        Ok((response, connection))
    }

    async fn connect(&self) -> Result<TlsStream<TcpStream>, EnrollError> {
        let address = &self.address;
        let unreachable = |cause| EnrollError::Unreachable { address: address.clone(), cause };
        let name = ServerName::try_from(address.host().to_owned());
        let name = name.map_err(|error| unreachable(io::Error::other(error)))?;
        let tcp = dial::connect(address.host(), address.port(), self.proxy.as_ref()).await;
        let tcp = tcp.map_err(|error| unreachable(error.into()))?;
        detect_dead_peer(&tcp).map_err(unreachable)?;

        // The handshake has a timeout of its own, because on a slow link the TCP connection can use up most of a shared
        // one.
        let handshake = TlsConnector::from(Arc::clone(&self.tls)).connect(name, tcp);
        let connected = tokio::time::timeout(Duration::from_millis(HANDSHAKE_MS_MAX), handshake).await;
        let cause = match connected {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(cause)) => cause,
            Err(_) => io::Error::new(io::ErrorKind::TimedOut, "timed out in the handshake of TLS"),
        };
        match cause.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
            Some(error) => Err(EnrollError::Untrusted { address: address.clone(), reason: describe_tls_error(error) }),
            None => Err(unreachable(cause)),
        }
    }
}

/// Makes the kernel close the connection if the peer has disappeared. A long poll sends no data, so it would otherwise
/// wait for [`RESPONSE_TIMEOUT`].
fn detect_dead_peer(tcp: &TcpStream) -> io::Result<()> {
    let socket = SockRef::from(tcp);
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE_IDLE).with_interval(KEEPALIVE_INTERVAL))?;
    socket.set_tcp_user_timeout(Some(UNACKNOWLEDGED_TIMEOUT))
}

async fn with_response_timeout<T>(exchange: impl Future<Output = T>) -> Option<T> {
    tokio::time::timeout(RESPONSE_TIMEOUT, exchange).await.ok()
}

fn describe_tls_error(error: &rustls::Error) -> String {
    if let Some(foreign) = Foreign::within(error) {
        return foreign.to_string();
    }
    match error {
        rustls::Error::General(reason) => reason.clone(),
        rustls::Error::InvalidCertificate(CertificateError::Expired | CertificateError::NotValidYet) => {
            format!("its certificate is not valid at {}, the time of this machine's clock", crate::now())
        }
        rustls::Error::InvalidCertificate(_) => {
            "its certificate is not that of this fabric's broker on this host".to_owned()
        }
        other => other.to_string(),
    }
}

pub(crate) fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, EnrollError> {
    serde_json::from_slice(body).map_err(|error| EnrollError::BadAnswer(error.to_string()))
}
