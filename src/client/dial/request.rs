//! The request `CONNECT`, and the proxy's answer.

use std::io;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use glocal_core::limits::{PROXY_HEAD_BYTES_MAX, PROXY_HEADERS_MAX};
use glocal_core::name::check_host;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::{DialError, Proxy};

/// Schemes of authentication that an error may name. A proxy that repeats the request must not put the password into a log.
const KNOWN_SCHEMES: [&str; 6] = ["Basic", "Bearer", "Digest", "Kerberos", "Negotiate", "NTLM"];

/// A request, which may contain the password.
pub(super) struct Head {
    text: String,
    pub(super) password: Option<String>,
}

pub(super) fn head(proxy: &Proxy, host: &str, target: &str) -> Result<Head, DialError> {
    // A line break in the host would begin a field of its own.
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
    Ok(Head { text, password })
}

/// Sends the request, and reads exactly the head of the answer. The bytes behind it belong to the server.
pub(super) async fn exchange(
    stream: &mut TcpStream,
    head: &Head,
    proxy: &Proxy,
    target: &str,
) -> Result<(), DialError> {
    let not_a_proxy = |reason: String| DialError::NotAProxy { proxy: proxy.to_string(), reason };
    let failed = |error: io::Error| not_a_proxy(error.to_string());
    stream.write_all(head.text.as_bytes()).await.map_err(failed)?;

    let mut bytes = vec![0; PROXY_HEAD_BYTES_MAX];
    let mut taken = 0;
    while let Some(free) = bytes.get_mut(taken..).filter(|free| !free.is_empty()) {
        let seen = taken + stream.peek(free).await.map_err(failed)?;
        if seen == taken {
            return Err(not_a_proxy("it has closed the connection".to_owned()));
        }
        let answer = Answer::parse(bytes.get(..seen).unwrap_or_default());
        let answer = answer.map_err(|error| not_a_proxy(error.to_string()))?;
        let end = answer.as_ref().map_or(seen, |answer| answer.head_bytes);
        stream.read_exact(bytes.get_mut(taken..end).unwrap_or_default()).await.map_err(failed)?;
        taken = end;
        if let Some(answer) = answer {
            return answer.verdict(head, proxy.to_string(), target.to_owned());
        }
    }
    Err(not_a_proxy(format!("the head of its answer is longer than {PROXY_HEAD_BYTES_MAX} bytes")))
}

struct Answer {
    head_bytes: usize,
    status: u16,
    schemes: Vec<&'static str>,
}

impl Answer {
    /// Skips interim answers (RFC 9110, section 15.2). Returns `None` if the last head is incomplete.
    fn parse(bytes: &[u8]) -> Result<Option<Self>, httparse::Error> {
        let mut head_bytes = 0;
        loop {
            let mut fields = [httparse::EMPTY_HEADER; PROXY_HEADERS_MAX];
            let mut response = httparse::Response::new(&mut fields);
            let httparse::Status::Complete(length) = response.parse(bytes.get(head_bytes..).unwrap_or_default())?
            else {
                return Ok(None);
            };
            head_bytes += length;
            let status = response.code.unwrap_or_default();
            if !(100..200).contains(&status) {
                let schemes = KNOWN_SCHEMES.into_iter().filter(|scheme| offers(response.headers, scheme)).collect();
                return Ok(Some(Self { head_bytes, status, schemes }));
            }
        }
    }

    fn verdict(self, head: &Head, proxy: String, target: String) -> Result<(), DialError> {
        let Self { status, schemes, .. } = self;
        Err(match status {
            200..300 => return Ok(()),
            407 if !schemes.is_empty() && !schemes.contains(&"Basic") => {
                DialError::Authentication { proxy, offered: schemes.join(", ") }
            }
            401 | 407 if head.password.is_some() => DialError::PasswordRefused { proxy, status },
            407 => DialError::PasswordRequired { proxy, status },
            401 if !schemes.is_empty() => DialError::PasswordRequired { proxy, status },
            403 => DialError::Forbidden { proxy, target },
            _ => DialError::ProxyStatus { proxy, target, status },
        })
    }
}

/// Returns true if a challenge begins with this scheme. One field can have several (RFC 9110, section 11.7.1).
fn offers(fields: &[httparse::Header<'_>], scheme: &str) -> bool {
    let names = ["proxy-authenticate", "www-authenticate"];
    let fields = fields.iter().filter(|field| names.iter().any(|name| field.name.eq_ignore_ascii_case(name)));
    let challenges = fields.flat_map(|field| field.value.split(|byte| *byte == b','));
    let mut words = challenges.filter_map(|challenge| challenge.trim_ascii().split(|byte| *byte == b' ').next());
    words.any(|word| word.eq_ignore_ascii_case(scheme.as_bytes()))
}
