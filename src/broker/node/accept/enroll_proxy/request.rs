//! Reads the HTTP `CONNECT` request of a device on `enroll_proxy_port`, and writes the response.

use std::io;

use glocal_core::name::HostPort;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::context::controller::enroll_proxy::Outcome;

/// Maximum size of a request's head, in bytes. curl sends about 120.
const HEAD_BYTES_MAX: usize = 4 * 1024;
/// Maximum number of header fields in a request.
const HEADERS_MAX: usize = 32;

/// Returns the target of a request. The bytes after its head stay unread, because they are the start of TLS.
pub(super) async fn read(stream: &mut TcpStream) -> Result<HostPort, Outcome> {
    let mut head = vec![0; HEAD_BYTES_MAX];
    let mut taken = 0;
    loop {
        let free = head.get_mut(taken..).filter(|free| !free.is_empty()).ok_or(Outcome::Malformed)?;
        let Ok(seen @ 1..) = stream.peek(free).await else { return Err(Outcome::Malformed) };
        let parsed = parse(head.get(..taken + seen).unwrap_or_default())?;
        // Consume only the bytes that belong to the head.
        let end = match &parsed {
            Some((length, _)) => *length,
            None => taken + seen,
        };
        stream.read_exact(head.get_mut(taken..end).unwrap_or_default()).await.map_err(|_| Outcome::Malformed)?;
        taken = end;
        if let Some((_, target)) = parsed {
            return target.ok_or(Outcome::OtherTarget);
        }
    }
}

/// Returns the length of a complete head, with its target if it is a `CONNECT`. Returns `None` if more bytes are
/// needed.
fn parse(bytes: &[u8]) -> Result<Option<(usize, Option<HostPort>)>, Outcome> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut request = httparse::Request::new(&mut headers);
    let httparse::Status::Complete(length) = request.parse(bytes).map_err(|_| Outcome::Malformed)? else {
        return Ok(None);
    };
    let target = if request.method == Some("CONNECT") { request.path } else { None };
    Ok(Some((length, target.and_then(|target| HostPort::parse(target).ok()))))
}

/// Writes the response for an outcome.
pub(super) async fn respond(stream: &mut TcpStream, outcome: Outcome) -> io::Result<()> {
    let (status, text) = match outcome {
        Outcome::Relayed => return stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await,
        Outcome::Malformed => {
            ("400 Bad Request", "this port is an HTTP proxy; the URL of the proxy begins with http://")
        }
        Outcome::OtherTarget | Outcome::OtherProtocol => {
            ("403 Forbidden", "this proxy only accepts CONNECT to the enrolment port of its controller")
        }
        Outcome::Limited => ("429 Too Many Requests", "a limit of this proxy is reached; see the status of its broker"),
        Outcome::Unreachable => ("502 Bad Gateway", "this proxy cannot reach its controller"),
    };
    let length = text.len() + 1;
    let response = format!(
        "HTTP/1.1 {status}\r\nConnection: close\r\nContent-Type: text/plain\r\nContent-Length: {length}\r\n\r\n{text}\n"
    );
    stream.write_all(response.as_bytes()).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_connect_has_a_target_and_its_head_ends_before_tls() {
        let head = "CONNECT hq.example:32020 HTTP/1.1\r\nHost: x\r\n\r\n";
        let target = HostPort::parse("hq.example:32020").ok();
        assert_eq!(parse(format!("{head}\x16\x03").as_bytes()), Ok(Some((head.len(), target))));
        assert_eq!(parse(&head.as_bytes()[..head.len() - 1]), Ok(None));
        for other in ["GET hq.example:32020 HTTP/1.1\r\n\r\n", "CONNECT hq.example HTTP/1.0\n\n"] {
            assert_eq!(parse(other.as_bytes()), Ok(Some((other.len(), None))));
        }
        assert_eq!(parse(b"\x16\x03\x01"), Err(Outcome::Malformed));
    }
}
