//! The address of a broker: its scheme, host and port, and an optional HTTP proxy.

use crate::dial::Proxy;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

/// Native TLS/TCP port of a broker when an address has none.
pub const DEFAULT_TLS_PORT: u16 = 32010;

/// Native QUIC port of a broker when an address has none.
pub const DEFAULT_QUIC_PORT: u16 = 32011;

/// Transport protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Scheme {
    /// TLS 1.3 over TCP.
    Tls,
    /// QUIC: one bidirectional stream.
    Quic,
}

/// A broker's address: `host:port`, `tls://host:port` or `quic://host:port`. IPv6 addresses are in brackets. Without a
/// port, the default of the scheme applies.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Address {
    scheme: Scheme,
    host: String,
    port: u16,
    proxy: Option<Arc<Proxy>>,
}

impl Address {
    /// Creates an address. The host is a DNS name or an IP address without brackets.
    pub fn new(scheme: Scheme, host: impl Into<String>, port: u16) -> Self {
        Self { scheme, host: host.into(), port, proxy: None }
    }

    /// Returns this address with an HTTP proxy through which to dial it. A proxy cannot carry QUIC, so the host of a
    /// QUIC address must be one of the proxy's exceptions.
    #[must_use]
    pub fn through(self, proxy: Proxy) -> Self {
        Self { proxy: Some(Arc::new(proxy)), ..self }
    }

    /// Returns the proxy that [`Self::through`] has set, even if this host is one of the proxy's exceptions.
    #[must_use]
    pub fn proxy(&self) -> Option<&Proxy> {
        self.proxy.as_deref()
    }

    /// Returns the transport protocol.
    #[must_use]
    pub const fn scheme(&self) -> Scheme {
        self.scheme
    }

    /// Returns the host, without brackets.
    #[must_use]
    pub fn host(&self) -> &str {
        &self.host
    }

    /// Returns the port.
    #[must_use]
    pub const fn port(&self) -> u16 {
        self.port
    }
}

/// Error of parsing an [`Address`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    /// The scheme is neither `tls` nor `quic`.
    #[error("unknown scheme '{0}' (use tls:// or quic://)")]
    Scheme(String),
    /// The host is missing or malformed.
    #[error("the host is missing or malformed (use host:port)")]
    Host,
    /// The port is not a number from 1 to 65535.
    #[error("the port is not a number from 1 to 65535")]
    Port,
}

impl FromStr for Address {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        let (scheme, rest) = match text.split_once("://") {
            None => (Scheme::Tls, text),
            Some(("tls", rest)) => (Scheme::Tls, rest),
            Some(("quic", rest)) => (Scheme::Quic, rest),
            Some((other, _)) => return Err(AddressError::Scheme(other.to_owned())),
        };
        let (host, port) = split_host(rest)?;
        let port = match port {
            Some(port) => port.parse().ok().filter(|p| *p != 0).ok_or(AddressError::Port)?,
            None if scheme == Scheme::Quic => DEFAULT_QUIC_PORT,
            None => DEFAULT_TLS_PORT,
        };
        // Validate the host with the type that TLS will later use for the server name.
        if rustls_pki_types::ServerName::try_from(host).is_err() {
            return Err(AddressError::Host);
        }
        Ok(Self::new(scheme, host, port))
    }
}

fn split_host(text: &str) -> Result<(&str, Option<&str>), AddressError> {
    if let Some(rest) = text.strip_prefix('[') {
        let (host, after) = rest.split_once(']').ok_or(AddressError::Host)?;
        return match after.strip_prefix(':') {
            Some(port) => Ok((host, Some(port))),
            None if after.is_empty() => Ok((host, None)),
            None => Err(AddressError::Host),
        };
    }
    match text.split_once(':') {
        // An IPv6 address needs brackets, or its last group could be mistaken for the port.
        Some((_, port)) if port.contains(':') => Err(AddressError::Host),
        Some((host, port)) => Ok((host, Some(port))),
        None => Ok((text, None)),
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = match self.scheme {
            Scheme::Tls => "tls",
            Scheme::Quic => "quic",
        };
        if self.host.contains(':') {
            write!(f, "{scheme}://[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{scheme}://{}:{}", self.host, self.port)
        }
    }
}
