//! Address of the NATS server, and the settings for a connection to it.

mod link;
mod login;
mod tls;
mod verifier;

use std::time::Duration;

use percent_encoding::percent_decode_str;

pub(crate) use self::link::{Delivery, DialledInfo, ServerConnection};
pub use self::login::Login;
pub use self::tls::{SYSTEM_CA_LISTS, Tls};

const PORT_DEFAULT: u16 = 4222;

/// Error in the settings. No error message contains a secret.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SetupError {
    /// The address is malformed.
    #[error("the server's address must be nats://HOST[:PORT] or tls://HOST[:PORT]; name one server, not a list")]
    Address,
    /// The credentials have no usable key.
    #[error("it has no seed of a user, which is a word of 58 characters that begins with 'SU'")]
    Seed,
    /// A file for TLS is unusable.
    #[error("{0}")]
    Tls(String),
}

/// NATS server with the login for one account.
#[derive(Debug)]
pub struct Server {
    host: String,
    port: u16,
    /// Login. `parse` takes it from the address, if that has one.
    pub login: Login,
    /// Settings of TLS.
    pub tls: Tls,
    /// JetStream domain of the streams.
    pub domain: Option<String>,
    /// Maximum message size in bytes, if the operator has stated one.
    pub message_bytes_max: Option<u64>,
    /// Timeout for a connection or a response.
    pub timeout: Duration,
    /// True if `timeout` starts again while a large response keeps arriving.
    pub extends_timeout: bool,
}

impl Server {
    /// Reads an address as NATS clients do. It may have `USER:PASSWORD@` or `TOKEN@` before the host.
    ///
    /// # Errors
    /// [`SetupError::Address`].
    pub fn parse(url: &str, timeout: Duration) -> Result<Self, SetupError> {
        let (scheme, rest) = url.trim().split_once("://").unwrap_or(("nats", url.trim()));
        let is_required = match scheme.to_ascii_lowercase().as_str() {
            "nats" => false,
            "tls" => true,
            _ => return Err(SetupError::Address),
        };
        let (login, address) = match rest.rsplit_once('@') {
            // A second scheme means that the text is a list of servers.
            Some((login, _)) if login.contains("://") => return Err(SetupError::Address),
            Some((login, address)) => (login_of(login)?, address),
            None => (Login::None, rest),
        };
        let (host, port) = split_port(address.trim_end_matches('/')).ok_or(SetupError::Address)?;
        let tls = Tls { is_required, ..Tls::default() };
        Ok(Self {
            host: host.to_owned(),
            port,
            login,
            tls,
            domain: None,
            message_bytes_max: None,
            timeout,
            extends_timeout: false,
        })
    }
}

fn login_of(text: &str) -> Result<Login, SetupError> {
    let decoded = |text| percent_decode_str(text).decode_utf8().map(String::from).map_err(|_| SetupError::Address);
    Ok(match text.split_once(':') {
        Some((user, password)) => Login::Password { user: decoded(user)?, password: decoded(password)? },
        None => Login::Token(decoded(text)?),
    })
}

/// Splits `HOST[:PORT]`. An IPv6 address is written in brackets.
fn split_port(address: &str) -> Option<(&str, u16)> {
    let (host, port) = match address.strip_prefix('[') {
        Some(rest) => rest.split_once(']')?,
        None => address.split_at(address.find(':').unwrap_or(address.len())),
    };
    let port = if port.is_empty() { PORT_DEFAULT } else { port.strip_prefix(':')?.parse().ok()? };
    let is_host = !host.is_empty() && host.chars().all(|c| c.is_ascii_alphanumeric() || ".-_:".contains(c));
    if is_host { Some((host, port)) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read_as_nats_clients_read_them() {
        let parse = |url| Server::parse(url, Duration::ZERO);
        for (url, host, port, is_tls) in [
            ("nats://a.example:1", "a.example", 1, false),
            ("a.example", "a.example", 4222, false),
            (" TLS://[::1]:2/ ", "::1", 2, true),
        ] {
            let server = parse(url).unwrap();
            assert_eq!((server.host.as_str(), server.port, server.tls.is_required), (host, port, is_tls));
        }
        let login = parse("nats://alice:p@s%2Fs@host").unwrap().login;
        assert!(matches!(&login, Login::Password { user, password } if user == "alice" && password == "p@s/s"));
        assert!(matches!(parse("nats://s3cret@host").unwrap().login, Login::Token(token) if token == "s3cret"));
        assert!(!format!("{:?}", parse("nats://alice:s3cret@host")).contains("s3cret"));
        for url in ["", "ws://host", "nats://a,nats://b", "nats://u:p@a,nats://u:p@b", "host:x", "nats://host/path"] {
            assert_eq!(parse(url).unwrap_err(), SetupError::Address, "{url}");
        }
    }
}
