//! Opens a connection in the NATS protocol for `glocal proxy`. It uses the broker's native port, so that a client's
//! saved settings (its *context*) need no second list of addresses.

use std::fmt;
use std::io;
use std::sync::Arc;

use glocal_core::limits::NATS_GREETING_BYTES_MAX;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader, Join};
use tokio::time::{Instant, timeout_at};

use crate::address::{Address, Scheme};
use crate::error::ConnectError;
use crate::establish::race_addresses;
use crate::options::ConnectOptions;
use crate::tls;
use crate::transport::{self, Reader, Route, Writer};

/// ALPN protocol of these sessions.
const ALPN: &[u8] = b"glocal-nats/1";

/// Connection after the broker's `INFO`. This is for the other crates of Glocal.
#[doc(hidden)]
pub struct NatsSession {
    /// Address of the broker that accepted the connection.
    pub address: Address,
    /// JSON of `INFO`.
    pub info: Vec<u8>,
    /// Bytes in both directions.
    pub stream: Join<BufReader<Reader>, Writer>,
}

impl fmt::Debug for NatsSession {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NatsSession").field("address", &self.address).finish_non_exhaustive()
    }
}

impl ConnectOptions {
    /// Opens a NATS session at one of the addresses with TLS. This is for the other crates of Glocal.
    ///
    /// # Errors
    /// [`ConnectError`].
    #[doc(hidden)]
    pub async fn dial_nats(&self) -> Result<NatsSession, ConnectError> {
        let addresses: Vec<_> = self.addresses.iter().filter(|address| address.scheme() == Scheme::Tls).collect();
        race_addresses(self, &addresses, |address, route, deadline| attempt(self, address, route, deadline)).await
    }
}

async fn attempt(
    options: &ConnectOptions,
    address: &Address,
    route: Route,
    deadline: Instant,
) -> Result<NatsSession, ConnectError> {
    let mut tls = tls::config(options)?;
    Arc::make_mut(&mut tls.rustls).alpn_protocols = vec![ALPN.to_vec()];
    let timed_out = |step| ConnectError::Timeout { address: address.clone(), step, timeout: options.timeouts.connect };
    let link = timeout_at(deadline, transport::dial(address, route, &tls)).await;
    let link = link.map_err(|_| timed_out("connection and TLS handshake"))??;
    let mut reader = BufReader::new(link.reader);
    let read = timeout_at(deadline, read_line(&mut reader)).await.map_err(|_| timed_out("the broker's INFO"))?;
    let line = read.map_err(|error| transport::refusal(address, &tls, &error, None))?;
    let unknown =
        || ConnectError::Protocol { address: address.clone(), reason: "the first line is not INFO".to_owned() };
    let info = line.strip_prefix(b"INFO ").ok_or_else(unknown)?.to_vec();
    Ok(NatsSession { address: address.clone(), info, stream: tokio::io::join(reader, link.writer) })
}

async fn read_line(reader: &mut BufReader<Reader>) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    reader.take(NATS_GREETING_BYTES_MAX as u64).read_until(b'\n', &mut line).await?;
    if line.ends_with(b"\n") { Ok(line) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
}
