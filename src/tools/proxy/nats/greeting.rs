//! Checks and rewrites the NATS `INFO` and `CONNECT` lines for `glocal proxy`. These first lines in each direction are
//! all that the proxy reads and changes. No I/O happens here.

use std::net::SocketAddr;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use glocal_core::text::printable;
use serde_json::{Map, Value, json};

/// Keys of `CONNECT` with a login. The login is meant for the proxy, or for the NATS server that the client used
/// earlier, so no broker gets it.
const LOGIN: [&str; 6] = ["user", "pass", "auth_token", "jwt", "nkey", "sig"];

/// Reason why a client gets no session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    NoConnect,
    WrongPassword,
    Late,
}

impl Refusal {
    /// Returns the text for the client, which is that of nats-server.
    pub(super) const fn answer(self) -> &'static str {
        match self {
            Self::NoConnect => "Unknown Protocol Operation",
            Self::WrongPassword => "Authorization Violation",
            Self::Late => "Authentication Timeout",
        }
    }

    /// Returns the text for the operator.
    pub(super) const fn reason(self) -> &'static str {
        match self {
            Self::NoConnect => "a client has not begun with CONNECT; it must use nats:// without TLS",
            Self::WrongPassword => "a client has sent a wrong password, or none",
            Self::Late => "a client has not sent CONNECT in time",
        }
    }
}

/// Builds the proxy's `INFO` line from the JSON of a broker's `INFO`.
pub(super) fn info(of_broker: &[u8], address: SocketAddr, client_id: u64, needs_password: bool) -> String {
    let mut info: Map<String, Value> = serde_json::from_slice(of_broker).unwrap_or_default();
    // The client's session begins later, and perhaps at another broker.
    let overrides = json!({
        "server_id": "glocal-proxy", "server_name": "glocal-proxy", "host": address.ip(), "port": address.port(),
        "client_id": client_id, "auth_required": needs_password,
    });
    info.remove("client_ip");
    if let Value::Object(overrides) = overrides {
        info.extend(overrides);
    }
    format!("INFO {}\r\n", Value::Object(info))
}

/// Checks a client's first line, and returns the line for the broker. Without a `password`, that line tells the broker
/// to refuse an administrator or a superuser.
pub(super) fn connect(line: &[u8], password: Option<&str>) -> Result<String, Refusal> {
    let (name, json) = line.split_at_checked("CONNECT".len()).ok_or(Refusal::NoConnect)?;
    if !name.eq_ignore_ascii_case(b"CONNECT") {
        return Err(Refusal::NoConnect);
    }
    let mut options = serde_json::from_slice::<Map<String, Value>>(json).map_err(|_| Refusal::NoConnect)?;
    if let Some(password) = password {
        // Comparing hashes in constant time also hides the length of the password.
        let hash = |text: &str| glocal_pki::sha256(text.as_bytes());
        let is_right = |sent: &str| verify_slices_are_equal(&hash(sent), &hash(password)).is_ok();
        if !["pass", "auth_token"].iter().filter_map(|key| options.get(*key)?.as_str()).any(is_right) {
            return Err(Refusal::WrongPassword);
        }
    }
    options.retain(|key, _| !LOGIN.contains(&key.as_str()));
    if password.is_none() {
        options.insert("glocal_no_login".to_owned(), true.into());
    }
    Ok(format!("CONNECT {}\r\n", Value::Object(options)))
}

/// Returns an `-ERR` line. The text is escaped, so it may be arbitrary.
pub(super) fn error(text: &str) -> String {
    format!("-ERR '{}'\r\n", printable(text.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_password_lets_a_client_in_and_no_login_reaches_the_broker() {
        let passed = Ok("CONNECT {\"verbose\":false}\r\n".to_owned());
        let marked = Ok("CONNECT {\"glocal_no_login\":true,\"verbose\":false}\r\n".to_owned());
        assert_eq!(connect(br#"CONNECT {"glocal_no_login":false,"verbose":false}"#, None), marked);
        for login in [r#""user":"a","pass":"secret""#, r#""auth_token":"secret""#] {
            let line = format!("connect {{{login},\"verbose\":false}}\r\n");
            assert_eq!(connect(line.as_bytes(), Some("secret")), passed);
            assert_eq!(connect(line.as_bytes(), None), marked);
            assert_eq!(connect(line.as_bytes(), Some("secret2")), Err(Refusal::WrongPassword));
        }
        for line in [r#"CONNECT {}"#, r#"CONNECT {"user":"secret"}"#, r#"CONNECT {"pass":null}"#] {
            assert_eq!(connect(line.as_bytes(), Some("secret")), Err(Refusal::WrongPassword));
        }
        // A web page can make a browser send such lines to a port on loopback.
        for line in ["POST / HTTP/1.1", "CONNECT host:1 HTTP/1.1", "PUB a 0", "PUBLISH {}", ""] {
            assert_eq!(connect(line.as_bytes(), None), Err(Refusal::NoConnect), "{line}");
        }
    }
}
