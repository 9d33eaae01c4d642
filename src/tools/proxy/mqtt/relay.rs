//! Connects an authenticated device to the broker, and relays their bytes.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::BytesMut;
use glocal_client::{Address, ConnectError, ConnectOptions, MqttLink, ServerError};
use glocal_wire::mqtt::{Code, Version, encode};
use rustix::process::{Resource, getrlimit};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_rustls::client::TlsStream;
use tokio_util::sync::CancellationToken;

use super::devices::{Devices, Unusable};
use super::logins::{Login, Proof};
use super::report::{Reason, Report};
use crate::error::explain;
use crate::limits::{PROXY_DEVICE_GREETINGS_MAX, PROXY_DIALS_MAX};

/// Maximum number of authenticated connections, if the process has two file descriptors for each.
const PROXY_DEVICES_MAX: usize = 50_000;
/// Longest wait for the broker's `CONNACK`, in milliseconds. A takeover or a busy store can delay it.
pub(super) const PROXY_CONNACK_MS_MAX: u64 = 30_000;
/// Maximum time for which a write may block, in milliseconds. The broker's limits are far shorter, so this closes only
/// connections whose close the proxy cannot see behind their unread bytes.
const PROXY_STALL_MS_MAX: u64 = 300_000;

/// Time for the last bytes of one direction after the other has closed. Closing a socket with unread bytes would reset
/// the connection.
const LINGER: Duration = Duration::from_secs(2);
const CLOSE_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Sizes of a direction's buffer in bytes: the small one by default, and the large one after a read has filled it.
const BUFFER_BYTES: [usize; 2] = [1024, 16 * 1024];

pub(super) trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}
impl<S: AsyncRead + AsyncWrite + Send + Unpin> Duplex for S {}
pub(super) type Stream = Box<dyn Duplex>;

/// Connection of an authenticated device.
pub(super) struct Device {
    pub(super) stream: Stream,
    pub(super) remote: SocketAddr,
    pub(super) version: Version,
    /// First bytes for the broker: the device's `CONNECT` with the proxy's user name as its login, and any bytes after
    /// it.
    pub(super) greeting: Vec<u8>,
}

struct Refusal(Reason, Code, String);

pub(super) struct Relay {
    brokers: Vec<Address>,
    devices: Arc<Devices>,
    report: Arc<Report>,
    places: Semaphore,
    dials: Semaphore,
    stop: CancellationToken,
}

impl Relay {
    pub(super) fn new(brokers: Vec<Address>, devices: Arc<Devices>, report: Arc<Report>) -> Self {
        let descriptors = getrlimit(Resource::Nofile).current.and_then(|limit| usize::try_from(limit).ok());
        let spare = descriptors.unwrap_or(usize::MAX).saturating_sub(PROXY_DEVICE_GREETINGS_MAX + 2 * PROXY_DIALS_MAX);
        let places = Semaphore::new((spare / 2).clamp(PROXY_DIALS_MAX, PROXY_DEVICES_MAX));
        Self {
            brokers,
            devices,
            report,
            places,
            dials: Semaphore::new(PROXY_DIALS_MAX),
            stop: CancellationToken::new(),
        }
    }

    /// Closes all connections, and waits a moment for that.
    pub(super) async fn close_all(&self) {
        self.stop.cancel();
        let closed = async {
            while self.report.open.load(Ordering::Relaxed) > 0 {
                tokio::time::sleep(CLOSE_POLL_INTERVAL).await;
            }
        };
        let _ = timeout(LINGER, closed).await;
    }

    /// Serves a device until either side closes, or its login is revoked.
    pub(super) async fn serve(self: Arc<Self>, mut device: Device, mut proof: Proof) {
        let login = Arc::clone(&proof.login);
        // A login takes at most as many slots as it leaves to the others.
        let own = login.connections.fetch_add(1, Ordering::Relaxed);
        let place = if own < self.places.available_permits() { self.places.try_acquire().ok() } else { None };
        let result = if place.is_some() {
            self.report.open.fetch_add(1, Ordering::Relaxed);
            // Each connection has a child token, so that their wake-ups share no lock.
            let stop = self.stop.child_token();
            let result = tokio::select! {
                biased;
                _ = stop.run_until_cancelled(proof.ended()) => None,
                result = self.connect_and_relay(&mut device, &login) => Some(result),
            };
            // Without the closing record of TLS, the library of Mosquitto reports an error, and does not connect again.
            if result.is_none() {
                let _ = timeout(LINGER, device.stream.shutdown()).await;
            }
            self.report.open.fetch_sub(1, Ordering::Relaxed);
            result.unwrap_or(Ok(()))
        } else {
            let text = format!("it has {own} connections, and too few are free; raise the limit of open files");
            Err(Refusal(Reason::Crowded, Code::ServerBusy, text))
        };
        if let Err(Refusal(reason, code, text)) = result {
            self.report.refuse(reason, device.remote, &format!("{}: {text}", login.name));
            // A device without a slot must not hold a descriptor while it is slow to close.
            let patience = if place.is_some() { LINGER } else { Duration::ZERO };
            let _ = timeout(patience, turn_away(&mut device.stream, Some(device.version), code)).await;
        }
        login.connections.fetch_sub(1, Ordering::Relaxed);
    }

    async fn connect_and_relay(&self, device: &mut Device, login: &Login) -> Result<(), Refusal> {
        let link = Box::pin(self.dial(login)).await?;
        let greeting = std::mem::take(&mut device.greeting);
        let answered = Box::pin(link.greet(&greeting, Duration::from_millis(PROXY_CONNACK_MS_MAX))).await;
        drop(greeting);
        let broker = Box::new(answered.map_err(|error| self.refusal(error))?);
        self.report.accepted.fetch_add(1, Ordering::Relaxed);
        copy_both_ways(&mut device.stream, broker, &self.report).await;
        Ok(())
    }

    async fn dial(&self, login: &Login) -> Result<MqttLink, Refusal> {
        let dial = async {
            let _own_turn = login.dials.acquire().await;
            let options = self.devices.credentials(&login.name).await.map_err(|unusable| match unusable {
                Unusable::Lasting(text) => Refusal(Reason::Certificate, Code::NotAuthorized, text),
                Unusable::Unchecked(text) => Refusal(Reason::Certificate, Code::ServerUnavailable, text),
            })?;
            let _turn = self.dials.acquire().await;
            self.dial_in_order(&options).await.map_err(|error| self.refusal(error))
        };
        let late = |_| Refusal(Reason::Broker, Code::ServerBusy, "too many dials wait for the broker".to_owned());
        timeout(Duration::from_millis(PROXY_CONNACK_MS_MAX), dial).await.map_err(late)?
    }

    /// Dials the brokers in order. A stored session belongs to one broker, so each dial starts with the first.
    async fn dial_in_order(&self, options: &ConnectOptions) -> Result<MqttLink, ConnectError> {
        let mut result = Err(ConnectError::NoAddress);
        for broker in &self.brokers {
            result = options.dial_mqtt(broker).await;
            if result.is_ok() {
                break;
            }
        }
        result
    }

    fn refusal(&self, error: ConnectError) -> Refusal {
        let is_refused = matches!(error, ConnectError::RefusedCertificate { .. });
        let lacks_root = matches!(error, ConnectError::Server { source: ServerError::Certificate(_), .. });
        if lacks_root || is_refused && !error.is_revoked() {
            self.devices.refused.notify_one();
        }
        let is_of_files = matches!(error, ConnectError::Pem { .. } | ConnectError::KeyMismatch { .. });
        let may_be_other_port = matches!(
            error,
            ConnectError::Protocol { .. } | ConnectError::Handshake { .. } | ConnectError::RefusedProtocol { .. }
        );
        let advice = if may_be_other_port { "; check that this is the broker's mqtt_port" } else { "" };
        let text = format!("{}{advice}", explain(&error));
        if is_refused || is_of_files {
            Refusal(Reason::Certificate, Code::NotAuthorized, text)
        } else {
            Refusal(Reason::Broker, Code::ServerUnavailable, text)
        }
    }
}

/// Relays the bytes of a device and its broker until either side closes.
pub(super) async fn copy_both_ways(device: &mut Stream, mut broker: Box<TlsStream<TcpStream>>, report: &Report) {
    broker.get_mut().1.set_buffer_limit(Some(BUFFER_BYTES[1]));
    let (from_device, to_device) = tokio::io::split(device);
    let (from_broker, to_broker) = tokio::io::split(broker);
    let mut up = pin!(pipe(from_device, to_broker, &report.from_devices_bytes));
    let mut down = pin!(pipe(from_broker, to_device, &report.to_devices_bytes));
    // A write to a device that has closed can fail while its last messages are still in transit to the broker.
    let _ = tokio::select! {
        () = &mut up => timeout(LINGER, down).await,
        () = &mut down => timeout(LINGER, up).await,
    };
}

/// Copies bytes until the reader reaches its end, and then closes the writer.
async fn pipe(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin, count: &AtomicU64) {
    let stall = Duration::from_millis(PROXY_STALL_MS_MAX);
    let [small, large] = BUFFER_BYTES;
    let mut buffer = Vec::with_capacity(small);
    while let Ok(bytes @ 1..) = from.read_buf(&mut buffer).await {
        let write = async {
            to.write_all(&buffer).await?;
            to.flush().await
        };
        if !matches!(timeout(stall, write).await, Ok(io::Result::Ok(()))) {
            return;
        }
        count.fetch_add(bytes as u64, Ordering::Relaxed);
        buffer.clear();
        let wanted = if bytes >= small { large } else { small };
        if buffer.capacity() != wanted {
            buffer = Vec::with_capacity(wanted);
        }
    }
    let _ = timeout(LINGER, to.shutdown()).await;
}

/// Sends a refusal, and waits until the device has closed. A device of an unknown version gets the form of MQTT 3.1.1.
pub(super) async fn turn_away(stream: &mut Stream, version: Option<Version>, code: Code) {
    let mut packet = BytesMut::new();
    encode::connack(&mut packet, version.unwrap_or(Version::V3), false, code, &[]);
    if stream.write_all(&packet).await.is_ok() && stream.shutdown().await.is_ok() {
        let _ = timeout(LINGER, stream.take(u64::from(u16::MAX)).read_to_end(&mut Vec::new())).await;
    }
}
