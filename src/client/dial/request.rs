//! Sends the HTTP `CONNECT` request to a proxy, and reads the proxy's response.

use std::io;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use glocal_core::name::check_host;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::{DialError, Proxy};
use crate::limits::PROXY_HEAD_BYTES_MAX;

/// Authentication schemes that an error may name. Other text is never quoted, because a proxy that echoes the request
/// could otherwise put the password into a log.
const KNOWN_SCHEMES: [&str; 6] = ["Basic", "Bearer", "Digest", "Kerberos", "Negotiate", "NTLM"];

/// Size of one read of a proxy's response, in bytes. Most responses are smaller.
const READ_BYTES: usize = 4096;

/// A request, which may contain the password.
pub(super) struct ConnectRequest {
    text: String,
    pub(super) password: Option<String>,
}

/// Builds the request for a tunnel to `target`, which is `host` with its port.
pub(super) fn build(proxy: &Proxy, host: &str, target: &str) -> Result<ConnectRequest, DialError> {
    // Validate the host, because a line break in it would inject a header field.
    if check_host(host).is_err() {
        let host = host.escape_debug().to_string();
        return Err(DialError::Resolve { host, cause: io::ErrorKind::InvalidInput.into() });
    }
    let password = proxy.reveal_password()?;
    let credentials = proxy.user().map(|user| format!("{user}:{}", password.as_deref().unwrap_or_default()));
    let authorization =
        credentials.map(|text| format!("Proxy-Authorization: Basic {}\r\n", BASE64_STANDARD.encode(text)));
    let text = format!(
        "CONNECT {target} HTTP/1.1\r\nHost: {target}\r\nUser-Agent: glocal/{}\r\n{}\r\n",
        env!("CARGO_PKG_VERSION"),
        authorization.unwrap_or_default()
    );
    Ok(ConnectRequest { text, password })
}

/// Sends the request, and reads exactly the header section of the response. Any later bytes belong to the tunnel, so
/// each piece is peeked before it is consumed.
pub(super) async fn exchange(
    stream: &mut TcpStream,
    head: &ConnectRequest,
    proxy: &Proxy,
    target: &str,
) -> Result<(), DialError> {
    let not_a_proxy = |reason: String| DialError::NotAProxy { proxy: proxy.to_string(), reason };
    let failed = |error: io::Error| not_a_proxy(error.to_string());
    stream.write_all(head.text.as_bytes()).await.map_err(failed)?;

    let mut response = ResponseParser::default();
    let mut buffer = vec![0; READ_BYTES];
    loop {
        let seen = stream.peek(&mut buffer).await.map_err(failed)?;
        if seen == 0 {
            return Err(not_a_proxy("it has closed the connection".to_owned()));
        }
        let end = response.feed(buffer.get(..seen).unwrap_or_default()).map_err(not_a_proxy)?;
        stream.read_exact(buffer.get_mut(..end.unwrap_or(seen)).unwrap_or_default()).await.map_err(failed)?;
        if end.is_some() {
            return response.verdict(head, proxy.to_string(), target.to_owned());
        }
    }
}

/// Incremental parser for the header section of a response. Only the status and the authentication challenges matter,
/// so malformed fields are ignored.
#[derive(Default)]
struct ResponseParser {
    head_bytes: usize,
    /// The incomplete line.
    line: Vec<u8>,
    /// Status of the current header section, or `None` before its first line.
    status: Option<u16>,
    /// True if the last field contains authentication challenges, which a folded line would continue.
    is_in_challenges: bool,
    schemes: Vec<&'static str>,
}

impl ResponseParser {
    /// Parses the next bytes. If the final header section ends within them, returns the number of bytes up to its end.
    fn feed(&mut self, bytes: &[u8]) -> Result<Option<usize>, String> {
        let mut taken = 0;
        for part in bytes.split_inclusive(|byte| *byte == b'\n') {
            taken += part.len();
            self.head_bytes += part.len();
            if self.head_bytes > PROXY_HEAD_BYTES_MAX {
                return Err(format!("the head of its answer is longer than {PROXY_HEAD_BYTES_MAX} bytes"));
            }
            self.line.extend_from_slice(part);
            // Check the prefix before the line is complete, because a server of another protocol may never send a line
            // feed.
            let is_http = self.line.iter().zip(b"HTTP/").all(|(byte, expected)| byte.eq_ignore_ascii_case(expected));
            let is_blank = matches!(self.line.first(), Some(b'\r' | b'\n'));
            if self.status.is_none() && !is_http && !is_blank {
                return Err("its answer does not begin with 'HTTP/'".to_owned());
            }
            if part.ends_with(b"\n") && self.end_line()? {
                return Ok(Some(taken));
            }
        }
        Ok(None)
    }

    /// Processes a complete line. Returns true at the end of the final header section. Interim responses are skipped
    /// (RFC 9110, section 15.2).
    fn end_line(&mut self) -> Result<bool, String> {
        let line = std::mem::take(&mut self.line);
        let is_blank = matches!(line.as_slice(), b"\n" | b"\r\n");
        match self.status {
            None if is_blank => {}
            None => self.status = Some(status_of(&line).ok_or("its answer has no status")?),
            Some(100..200) if is_blank => *self = Self { head_bytes: self.head_bytes, ..Self::default() },
            Some(_) if is_blank => return Ok(true),
            Some(_) => self.record_schemes(&line),
        }
        Ok(false)
    }

    /// Records the scheme of each challenge in a line. One field can have several (RFC 9110, section 11.7.1).
    fn record_schemes(&mut self, line: &[u8]) {
        let text = String::from_utf8_lossy(line);
        let mut value = text.as_ref();
        if !text.starts_with([' ', '\t']) {
            let (name, rest) = text.split_once(':').unwrap_or_default();
            let names = ["proxy-authenticate", "www-authenticate"];
            self.is_in_challenges = names.iter().any(|known| name.trim().eq_ignore_ascii_case(known));
            value = rest;
        }
        if !self.is_in_challenges {
            return;
        }
        for word in value.split(',').filter_map(|challenge| challenge.split_whitespace().next()) {
            if let Some(scheme) = KNOWN_SCHEMES.into_iter().find(|scheme| word.eq_ignore_ascii_case(scheme))
                && !self.schemes.contains(&scheme)
            {
                self.schemes.push(scheme);
            }
        }
    }

    /// Converts a complete response into the result of the request.
    fn verdict(self, head: &ConnectRequest, proxy: String, target: String) -> Result<(), DialError> {
        let Self { status, schemes, .. } = self;
        // A complete response always has a status.
        let status = status.unwrap_or_default();
        Err(match status {
            200..300 => return Ok(()),
            407 if !schemes.is_empty() && !schemes.contains(&"Basic") => {
                DialError::Authentication { proxy, offered: schemes.join(", ") }
            }
            401 | 407 if head.password.is_some() => DialError::PasswordRefused { proxy, status },
            407 => DialError::PasswordRequired { proxy, status },
            // Some proxies request a password with 401. Without a challenge, this status says nothing about a password.
            401 if !schemes.is_empty() => DialError::PasswordRequired { proxy, status },
            403 => DialError::Forbidden { proxy, target },
            _ => DialError::ProxyStatus { proxy, target, status },
        })
    }
}

/// Returns the code in a line such as `HTTP/1.1 200 OK`.
fn status_of(line: &[u8]) -> Option<u16> {
    let text = String::from_utf8_lossy(line);
    text.split_whitespace().nth(1)?.parse().ok().filter(|status| (100..1000).contains(status))
}
