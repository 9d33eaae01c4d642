//! Sends an operator's command about stored streams to the broker's socket, and reads its responses.

use std::io::{self, BufRead as _, BufReader, Read as _, Write};
use std::os::unix::net::UnixStream;

use anyhow::Context as _;
use glocal_core::limits::STORE_STEP_BYTES;
use glocal_core::name::TenantId;
use glocal_node::context::home::Keys;
use glocal_protocol::streams::{Action, Command, Interim};
use glocal_protocol::{Refusal, Request, client};
use serde::Deserialize as _;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::shared::machine::socket::{self, Broker, Received};

/// Sends a command that needs no key, and returns the broker's response.
pub(crate) fn ask<T: DeserializeOwned>(
    broker: Broker,
    action: Action,
    tenant: Option<&TenantId>,
) -> anyhow::Result<Received<T>> {
    receive(send(broker, action, tenant, None)?, &mut io::sink(), |_| ())
}

/// Sends a command over the operators' socket.
pub(crate) fn send(
    broker: Broker,
    action: Action,
    tenant: Option<&TenantId>,
    key: Option<Keys>,
) -> anyhow::Result<UnixStream> {
    send_command(broker, command(action, tenant, key))
}

pub(crate) fn command(action: Action, tenant: Option<&TenantId>, key: Option<Keys>) -> Command {
    let key = key.map(|key| key.text().to_string());
    Command { action, tenant: tenant.map(ToString::to_string), key, other_store: false }
}

pub(crate) fn send_command(broker: Broker, command: Command) -> anyhow::Result<UnixStream> {
    let path = broker.socket()?;
    let connected = glocal_os::socket::connect(&path);
    let mut socket = connected.map_err(|error| socket::not_reached(&path, &error))?;
    client::send(&mut socket, &Request::Stream(command))?;
    Ok(socket)
}

/// Error: the broker has refused a command, or the command has failed at the broker.
#[derive(Debug)]
pub(crate) struct Declined(pub(crate) Refusal);

impl std::fmt::Display for Declined {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0.error)
    }
}

impl std::error::Error for Declined {}

/// Reads until the broker's final response, and returns it. The data of an export is written to `out`, and `progress`
/// is called with the row count of a running check.
pub(crate) fn receive<T: DeserializeOwned>(
    socket: UnixStream,
    out: &mut impl Write,
    progress: impl Fn(u64),
) -> anyhow::Result<Received<T>> {
    let mut socket = BufReader::with_capacity(2 * STORE_STEP_BYTES, socket);
    loop {
        let mut line = Vec::new();
        let parsed = socket.read_until(b'\n', &mut line).ok().and_then(|_| serde_json::from_slice(&line).ok());
        let response: Value = parsed
            .context("the broker did not answer, so the outcome is unknown; read its log, and repeat the command")?;
        if let Ok(refusal) = Refusal::deserialize(&response) {
            return Err(Declined(refusal).into());
        }
        match Interim::deserialize(&response) {
            Ok(Interim::Progress { progress: rows }) => progress(rows),
            Ok(Interim::Piece { bytes }) => {
                io::copy(&mut (&mut socket).take(bytes), out).context("the export cannot be written")?;
            }
            Err(_) => return Received::read(response),
        }
    }
}
