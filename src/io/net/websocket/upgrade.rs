//! Server side of the opening handshake of a WebSocket (RFC 6455 section 4.2). A refused request gets an HTTP response
//! that explains the problem.

use std::io;
use std::time::Duration;

use httparse::{EMPTY_HEADER, Request, Status};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;

/// Maximum size of the HTTP request that opens a WebSocket, in bytes. Browsers add their cookies to it.
const WEBSOCKET_REQUEST_BYTES_MAX: usize = 64 * 1024;
/// Maximum number of header fields in the opening request.
const WEBSOCKET_HEADERS_MAX: usize = 128;

/// Time for a refused client to read the response. Closing with unread input would reset the connection.
const LINGER: Duration = Duration::from_millis(250);

/// Free space for each read of the request, in bytes.
const READ_BYTES: usize = 1024;

/// Number of earlier bytes that are searched again for the end of the headers, which may span two reads.
const OVERLAP_BYTES: usize = "\r\n\r\n".len();

/// Protocol that a port serves.
#[derive(Clone, Copy, Debug)]
pub struct Service {
    /// Human-readable name of the protocol.
    pub name: &'static str,
    /// Accepted subprotocols. The response names the first of them that the client offers, because browsers require
    /// one.
    pub subprotocols: &'static [&'static str],
}

/// Request headers that identify the web page that opened the connection, and the host that it addressed.
#[derive(Clone, Copy, Debug)]
pub struct Caller<'r> {
    /// Values of `Origin`.
    pub origins: &'r [&'r [u8]],
    /// Value of `Host`.
    pub host: &'r [u8],
    /// Values of `X-Forwarded-Host`. A reverse proxy sets this header, and a web page cannot forge it.
    pub forwarded_hosts: &'r [&'r [u8]],
}

/// Reason for refusing a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
enum Refusal {
    #[error("the request is not HTTP/1.1 with one Host")]
    Malformed,
    #[error("the request's headers are too large")]
    TooLarge,
    #[error("a WebSocket is opened with GET")]
    Method,
    #[error("this port serves {0} over WebSocket only: send 'Upgrade: websocket' and 'Connection: Upgrade'")]
    NoUpgrade(&'static str),
    #[error("the request needs one Sec-WebSocket-Version")]
    NoVersion,
    #[error("only version 13 of WebSocket is supported")]
    Version,
    #[error("the request needs one Sec-WebSocket-Key of 16 bytes in base64")]
    Key,
    #[error("the client has sent data before the answer to its request")]
    Early,
    #[error("origin is not allowed")]
    Origin,
}

impl Refusal {
    fn http_response(self) -> String {
        let (status, fields) = match self {
            Self::Origin => ("403 Forbidden", "Connection: close"),
            Self::Method => ("405 Method Not Allowed", "Allow: GET\r\nConnection: close"),
            Self::Version => ("426 Upgrade Required", "Upgrade: websocket\r\nConnection: Upgrade, close"),
            Self::TooLarge => ("431 Request Header Fields Too Large", "Connection: close"),
            Self::Malformed | Self::NoUpgrade(_) | Self::NoVersion | Self::Key | Self::Early => {
                ("400 Bad Request", "Connection: close")
            }
        };
        let body = format!("{self}\n");
        let length = body.len();
        format!(
            "HTTP/1.1 {status}\r\n{fields}\r\nSec-WebSocket-Version: 13\r\n\
             Content-Type: text/plain\r\nContent-Length: {length}\r\n\r\n{body}"
        )
    }

    /// Sends the HTTP error response, and closes the connection. Returns the error for the log.
    async fn send(self, stream: &mut (impl AsyncRead + AsyncWrite + Unpin)) -> io::Error {
        if stream.write_all(self.http_response().as_bytes()).await.is_ok() && stream.shutdown().await.is_ok() {
            let _ = tokio::time::timeout(LINGER, tokio::io::copy(stream, &mut tokio::io::sink())).await;
        }
        io::Error::new(io::ErrorKind::InvalidData, self)
    }
}

/// Reads the opening request, and sends the response. `admits` decides whether the request's origin is allowed.
///
/// # Errors
/// The refusal that was sent, or the error of the stream.
pub async fn accept(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    service: Service,
    admits: impl Fn(Caller<'_>) -> bool,
) -> io::Result<()> {
    let mut bytes = Vec::new();
    let verdict = loop {
        let known = bytes.len();
        bytes.reserve(READ_BYTES);
        if (&mut *stream).take((WEBSOCKET_REQUEST_BYTES_MAX - known) as u64).read_buf(&mut bytes).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        // Parse only the first piece and a piece that completes the headers, so that many small pieces cannot cause
        // quadratic work.
        let should_parse =
            known == 0 || has_end_of_headers(bytes.get(known.saturating_sub(OVERLAP_BYTES)..).unwrap_or_default());
        if should_parse && let Some(verdict) = validate_request(&bytes, service, &admits).transpose() {
            break verdict;
        }
        if bytes.len() >= WEBSOCKET_REQUEST_BYTES_MAX {
            break Err(Refusal::TooLarge);
        }
    };
    match verdict {
        Ok(response) => {
            stream.write_all(response.as_bytes()).await?;
            stream.flush().await
        }
        Err(refusal) => Err(refusal.send(stream).await),
    }
}

/// Returns true if the bytes have an empty line after a line with text. Empty lines may also precede a request.
fn has_end_of_headers(bytes: &[u8]) -> bool {
    let bytes: Vec<u8> = bytes.iter().copied().filter(|byte| *byte != b'\r').collect();
    bytes.windows(3).any(|three| matches!(three, [text, b'\n', b'\n'] if *text != b'\n'))
}

/// Validates a request. Returns the response that accepts it, or `None` if the request is incomplete.
fn validate_request(
    bytes: &[u8],
    service: Service,
    admits: impl Fn(Caller<'_>) -> bool,
) -> Result<Option<String>, Refusal> {
    let mut headers = [EMPTY_HEADER; WEBSOCKET_HEADERS_MAX];
    let mut request = Request::new(&mut headers);
    let length = match request.parse(bytes) {
        Ok(Status::Complete(length)) => length,
        Ok(Status::Partial) => return Ok(None),
        Err(httparse::Error::TooManyHeaders) => return Err(Refusal::TooLarge),
        Err(_) => return Err(Refusal::Malformed),
    };
    let values = |name: &str| -> Vec<&[u8]> {
        let named = request.headers.iter().filter(|header| header.name.eq_ignore_ascii_case(name));
        named.map(|header| header.value).collect()
    };
    let has_token = |name, token: &[u8]| {
        let mut tokens = values(name).into_iter().flat_map(|value| value.split(|byte| b", \t".contains(byte)));
        tokens.any(|listed| listed.eq_ignore_ascii_case(token))
    };
    if request.method != Some("GET") {
        return Err(Refusal::Method);
    }
    let hosts = values("host");
    let (Some(1), &[host]) = (request.version, hosts.as_slice()) else { return Err(Refusal::Malformed) };
    if !has_token("upgrade", b"websocket") || !has_token("connection", b"upgrade") {
        return Err(Refusal::NoUpgrade(service.name));
    }
    match values("sec-websocket-version")[..] {
        [b"13"] => {}
        [_] => return Err(Refusal::Version),
        _ => return Err(Refusal::NoVersion),
    }
    let accept = match values("sec-websocket-key")[..] {
        [key] if is_key(key) => derive_accept_key(key),
        _ => return Err(Refusal::Key),
    };
    if !admits(Caller { origins: &values("origin"), host, forwarded_hosts: &values("x-forwarded-host") }) {
        return Err(Refusal::Origin);
    }
    if length < bytes.len() {
        return Err(Refusal::Early);
    }
    let chosen = service.subprotocols.iter().find(|name| has_token("sec-websocket-protocol", name.as_bytes()));
    let chosen = chosen.map(|name| format!("\r\nSec-WebSocket-Protocol: {name}")).unwrap_or_default();
    let fields = format!("Connection: Upgrade\r\nUpgrade: websocket{chosen}");
    Ok(Some(format!("HTTP/1.1 101 Switching Protocols\r\n{fields}\r\nSec-WebSocket-Accept: {accept}\r\n\r\n")))
}

/// Returns true for 16 bytes in base64.
fn is_key(text: &[u8]) -> bool {
    let is_digit = |byte: &u8| byte.is_ascii_alphanumeric() || b"+/".contains(byte);
    // Sixteen bytes take 22 base64 digits and two padding characters.
    text.strip_suffix(b"==").is_some_and(|digits| digits.len() == 22 && digits.iter().all(is_digit))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Example of RFC 6455 section 1.3, with the `Connection` of Firefox.
    const GOOD: &str = "GET /chat HTTP/1.1\r\nHost: example\r\nUpgrade: WebSocket\r\nConnection: keep-alive, Upgrade\r\n\
                        Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n\r\n";

    /// Sends a request in pieces of a size, and returns the answer.
    async fn answer(request: &str, piece: usize) -> String {
        let (mut server, client) = tokio::io::duplex(piece);
        let (mut reader, mut writer) = tokio::io::split(client);
        let service = Service { name: "MQTT", subprotocols: &["mqtt"] };
        let serve = async move { accept(&mut server, service, |caller| caller.origins.is_empty()).await };
        let send = async {
            let _ = writer.write_all(request.as_bytes()).await;
            let _ = writer.shutdown().await;
        };
        let mut answer = String::new();
        let (served, (), _) = tokio::join!(serve, send, reader.read_to_string(&mut answer));
        assert_eq!(served.is_ok(), answer.starts_with("HTTP/1.1 101"), "{answer}");
        answer
    }

    #[tokio::test]
    async fn a_request_is_accepted_in_pieces_of_any_size() {
        for request in [GOOD.to_owned(), GOOD.replace('\r', ""), format!("\r\n\r\n{GOOD}")] {
            for piece in [1, 2, 3, 7, 4096] {
                let answer = answer(&request, piece).await;
                assert!(answer.ends_with("Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n\r\n"), "{answer}");
            }
        }
    }

    #[tokio::test]
    async fn every_bad_request_gets_its_status() {
        let with = |field: &str| GOOD.replace("Host:", &format!("{field}Host:"));
        for (request, status) in [
            ("GET / HTTP/1.1\r\nHost: example\r\n\r\n".to_owned(), 400),
            ("CONNECT {}\r\nPING\r\n".to_owned(), 400),
            (GOOD.replace("GET", "POST"), 405),
            (GOOD.replace("1.1", "1.0"), 400),
            (GOOD.replace("Host", "Guest"), 400),
            (GOOD.replace("WebSocket\r", "h2c\r"), 400),
            (GOOD.replace(", Upgrade", ""), 400),
            (GOOD.replace(": 13", ": 8"), 426),
            (GOOD.replace("Version", "Other"), 400),
            (GOOD.replace("ZQ==", "=="), 400),
            (with("Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n"), 400),
            (with("Origin: https://other.example\r\n"), 403),
            (with(&"A: b\r\n".repeat(WEBSOCKET_HEADERS_MAX)), 431),
            (with(&format!("A: {}\r\n", "b".repeat(WEBSOCKET_REQUEST_BYTES_MAX))), 431),
            (format!("{GOOD}early"), 400),
        ] {
            let answer = answer(&request, 4096).await;
            assert!(answer.starts_with(&format!("HTTP/1.1 {status} ")), "{request:.300}\n{answer}");
            assert!(answer.contains("\r\nSec-WebSocket-Version: 13\r\n"), "{answer}");
        }
    }
}
