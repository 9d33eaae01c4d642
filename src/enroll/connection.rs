//! An HTTP connection to the controller, and the slot in which a broker keeps such a connection for reuse.
//!
//! Reuse saves traffic: a handshake costs about 6 kB, and a broker's regular call less than a tenth of that.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use glocal_core::name::HostPort;
use glocal_core::time::UnixTime;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::client::conn::http1;
use hyper::{HeaderMap, Request, StatusCode, header};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;

use crate::api;
use crate::limits::ENROLL_ANSWER_BYTES_MAX;

/// Maximum idle time of a connection that is reused, in seconds.
const REUSE_IDLE_SECONDS_MAX: u64 = 45;
/// Maximum age of a connection that is reused, in seconds. A new connection verifies the controller's name and
/// certificate again.
const REUSE_AGE_SECONDS_MAX: u64 = 1_200;

pub(crate) type ExchangeError = Box<dyn std::error::Error + Send + Sync>;

/// A response from the controller.
pub(crate) struct ControllerResponse {
    pub(crate) status: StatusCode,
    pub(crate) body: Bytes,
    pub(crate) head: Head,
}

/// The response headers that callers act on. A malformed header counts as absent.
#[derive(Clone, Debug, Default)]
pub struct Head {
    /// Time of the controller.
    pub date: Option<UnixTime>,
    /// Value of [`api::MOVED_HEADER`].
    pub moved_to: Option<HostPort>,
    /// Value of [`api::QUESTION_HEADER`].
    pub question: Option<String>,
}

impl Head {
    fn of(headers: &HeaderMap) -> Self {
        let text = |name: &str| headers.get(name)?.to_str().ok();
        let date = text(header::DATE.as_str()).and_then(|date| httpdate::parse_http_date(date).ok());
        Self {
            date: date.map(crate::unix_time),
            moved_to: text(api::MOVED_HEADER).and_then(|address| HostPort::parse(address).ok()),
            question: text(api::QUESTION_HEADER).map(str::to_owned),
        }
    }
}

type Driver = http1::Connection<TokioIo<TlsStream<TcpStream>>, Full<Bytes>>;

#[derive(Debug)]
pub(crate) struct Connection {
    sender: http1::SendRequest<Full<Bytes>>,
    /// Future that performs the connection's I/O while it is polled. It is `None` once the connection has closed.
    driver: Option<Box<Driver>>,
    opened_at: Instant,
    used_at: Instant,
}

impl Connection {
    pub(crate) async fn open(stream: TlsStream<TcpStream>) -> Result<Self, ExchangeError> {
        let (sender, driver) = http1::handshake(TokioIo::new(stream)).await?;
        Ok(Self { sender, driver: Some(Box::new(driver)), opened_at: Instant::now(), used_at: Instant::now() })
    }

    pub(crate) async fn exchange(
        &mut self,
        request: Request<Full<Bytes>>,
    ) -> Result<ControllerResponse, ExchangeError> {
        let Self { sender, driver, .. } = self;
        let receive = async {
            sender.ready().await?;
            let response = sender.send_request(request).await?;
            let status = response.status();
            let head = Head::of(response.headers());
            let body = Limited::new(response.into_body(), ENROLL_ANSWER_BYTES_MAX).collect().await?.to_bytes();
            Ok(ControllerResponse { status, body, head })
        };
        let drive = async {
            // Ignore the driver's errors. They also fail `receive`, at the latest when the driver is dropped.
            if let Some(running) = driver.as_mut() {
                let _ = running.await;
            }
            *driver = None;
            std::future::pending().await
        };
        let received = tokio::select! {
            received = receive => received,
            never = drive => never,
        };
        self.used_at = Instant::now();
        received
    }

    /// Closes the connection gracefully, so that the controller does not count a failure.
    pub(crate) async fn close(self) {
        drop(self.sender);
        if let Some(driver) = self.driver {
            let _ = driver.await;
        }
    }

    fn is_reusable(&self) -> bool {
        self.driver.is_some()
            && self.used_at.elapsed() < Duration::from_secs(REUSE_IDLE_SECONDS_MAX)
            && self.opened_at.elapsed() < Duration::from_secs(REUSE_AGE_SECONDS_MAX)
    }
}

/// The connection of the last successful call, for [`Controller::keeping`](crate::Controller::keeping). The owner must
/// [`clear`](Self::clear) it when the owner's certificate or trusted roots change.
#[derive(Clone, Debug, Default)]
pub struct KeptConnection(Arc<Mutex<Option<Connection>>>);

impl KeptConnection {
    /// Closes the connection, so that the next call opens a new one.
    pub fn clear(&self) {
        drop(self.take());
    }

    pub(crate) fn take(&self) -> Option<Connection> {
        self.0.lock().ok()?.take().filter(Connection::is_reusable)
    }

    pub(crate) fn put(&self, connection: Connection) {
        if let Ok(mut kept) = self.0.lock() {
            *kept = Some(connection);
        }
    }
}
