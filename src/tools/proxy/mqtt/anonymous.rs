//! An MQTT port without logins, for `glocal dev`. All its clients share one client identity.
//!
//! This port has its own accept loop, so that no setting of a [`Proxy`](super::Proxy) can turn the password check off.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use glocal_client::{Address, ConnectError, ConnectOptions};
use glocal_core::limits::MQTT_HANDSHAKE_MS_MAX;
use glocal_net::handshakes::{HandshakeSlot, Handshakes};
use glocal_os::clock::Clock;
use glocal_wire::mqtt::{Code, split_login, version_of};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio_rustls::client::TlsStream;

use super::gate::{Port, read_more};
use super::relay::{Device, PROXY_CONNACK_MS_MAX, Stream, copy_both_ways, turn_away};
use super::report::{Reason, Report};
use crate::error::explain;
use crate::limits::{PROXY_DEVICE_GREETINGS_MAX, PROXY_DIALS_MAX};
use crate::{ACCEPT_PAUSE, Notify};

/// State that all clients of the port share.
struct AnonymousPort {
    options: ConnectOptions,
    broker: Address,
    dials: Semaphore,
    report: Report,
}

/// Serves a port without TLS. Each client gets a session at the MQTT port `broker`, with the certificate in `options`.
/// A user name and a password are ignored. The broker limits the number of sessions.
pub async fn serve(listener: TcpListener, options: ConnectOptions, broker: Address, tell: Notify) -> Infallible {
    let port =
        Arc::new(AnonymousPort { options, broker, dials: Semaphore::new(PROXY_DIALS_MAX), report: Report::new(tell) });
    let slots = Handshakes::new(Clock::start());
    loop {
        let Ok((stream, remote)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        match slots.enter(remote, PROXY_DEVICE_GREETINGS_MAX).await {
            Some(slot) => drop(tokio::spawn(Arc::clone(&port).serve(stream, slot))),
            None => port.report.refuse(Reason::Full, remote, "too many clients have not sent CONNECT yet"),
        }
    }
}

impl AnonymousPort {
    async fn serve(self: Arc<Self>, stream: TcpStream, slot: Box<HandshakeSlot>) {
        let remote = slot.remote();
        let greeted = slot.step(Duration::from_millis(MQTT_HANDSHAKE_MS_MAX), read_connect(stream, &slot)).await;
        drop(slot);
        match greeted {
            Ok(Ok(Some(device))) => self.relay(device).await,
            Ok(Ok(None)) => {}
            Ok(Err(error)) => self.report.refuse(Reason::Protocol, remote, &error.to_string()),
            Err(unfinished) => self.report.refuse(Reason::Silent, remote, &format!("no CONNECT: {unfinished}")),
        }
    }

    async fn relay(&self, mut device: Device) {
        match Box::pin(self.connect(&device.greeting)).await {
            Ok(broker) => copy_both_ways(&mut device.stream, Box::new(broker), &self.report).await,
            Err(error) => {
                self.report.refuse(Reason::Broker, device.remote, &explain(&error));
                turn_away(&mut device.stream, Some(device.version), Code::ServerUnavailable).await;
            }
        }
    }

    async fn connect(&self, greeting: &[u8]) -> Result<TlsStream<TcpStream>, ConnectError> {
        let link = {
            let _turn = self.dials.acquire().await;
            self.options.dial_mqtt(&self.broker).await?
        };
        link.greet(greeting, Duration::from_millis(PROXY_CONNACK_MS_MAX)).await
    }
}

/// Reads a client's `CONNECT`. Returns `None` for a health check, which sends nothing.
async fn read_connect(tcp: TcpStream, slot: &HandshakeSlot) -> io::Result<Option<Device>> {
    if !Port::Plain.check_first_byte(&tcp, slot).await? {
        return Ok(None);
    }
    let mut stream: Stream = Box::new(tcp);
    let mut bytes = Vec::new();
    loop {
        read_more(&mut stream, &mut bytes).await?;
        match split_login(&bytes) {
            Ok(None) => {}
            Ok(Some(sent)) => {
                return Ok(Some(Device {
                    stream,
                    remote: slot.remote(),
                    version: sent.version,
                    greeting: sent.for_broker,
                }));
            }
            Err(error) => {
                turn_away(&mut stream, version_of(&bytes), error.code()).await;
                return Err(io::Error::other(error.to_string()));
            }
        }
    }
}
