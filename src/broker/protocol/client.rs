//! Client side of the operators' socket, with which commands send requests to a broker.

use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use serde_json::Value;

use crate::Request;

/// Writes a request as one line of text.
///
/// # Errors
/// The error of the socket.
pub fn send(stream: &mut UnixStream, request: &Request) -> io::Result<()> {
    stream.write_all(format!("{request}\n").as_bytes())
}

/// Sends a request, and returns the response, which is a report or a [`crate::Refusal`].
///
/// # Errors
/// The error of the socket, which is [`io::ErrorKind::WouldBlock`] after `timeout`.
pub fn exchange(socket: &Path, request: &Request, timeout: Duration) -> io::Result<Value> {
    let mut stream = glocal_os::socket::connect(socket)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.set_write_timeout(Some(timeout))?;
    send(&mut stream, request)?;
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line)?;
    serde_json::from_str(&line).map_err(io::Error::other)
}
