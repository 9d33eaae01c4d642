//! Parses and validates host names, IP addresses and `host:port` pairs, without resolving them.

use std::fmt;

use super::NameError;
use crate::limits::HOST_BYTES_MAX;

/// Checks a host name, an IPv4 address, or an IPv6 address with or without brackets, and returns it without brackets.
///
/// # Errors
/// [`NameError::BadHost`].
pub fn check_host(text: &str) -> Result<&str, NameError> {
    let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
    let is_name_byte = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_');
    let has_valid_length = (1..=HOST_BYTES_MAX).contains(&text.len());
    // An IPv4 address passes as a name. Names are tested with their brackets, which only IPv6 may have.
    let is_name = has_valid_length && text.bytes().all(is_name_byte) && !text.starts_with('-');
    if is_name || bare.parse::<core::net::Ipv6Addr>().is_ok() { Ok(bare) } else { Err(NameError::BadHost) }
}

/// Host name or address with a port, not yet resolved.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HostPort {
    host: String,
    port: u16,
}

impl HostPort {
    /// Makes an address from its parts. An IPv6 address may be in brackets.
    ///
    /// # Errors
    /// [`NameError::BadHost`], or [`NameError::BadPort`] for port 0.
    pub fn new(host: &str, port: u16) -> Result<Self, NameError> {
        let host = check_host(host)?.to_owned();
        if port == 0 { Err(NameError::BadPort) } else { Ok(Self { host, port }) }
    }

    /// Parses `host:port` or `[v6]:port`.
    ///
    /// # Errors
    /// Same as [`Self::new`].
    pub fn parse(text: &str) -> Result<Self, NameError> {
        let (host, port) = text.rsplit_once(':').ok_or(NameError::BadPort)?;
        // Without brackets, the port could be the last group of an IPv6 address.
        if host.contains(':') && !host.starts_with('[') {
            return Err(NameError::BadHost);
        }
        // `parse` alone would accept a plus sign.
        if !port.bytes().all(|b| b.is_ascii_digit()) {
            return Err(NameError::BadPort);
        }
        let port = port.parse().map_err(|_| NameError::BadPort)?;
        Self::new(host, port)
    }

    /// Returns a DNS name, an IPv4 address, or an IPv6 address without brackets.
    pub fn host(&self) -> &str {
        &self.host
    }

    /// Returns the port, which is never 0.
    pub const fn port(&self) -> u16 {
        self.port
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_written_as_they_are_read() {
        for text in ["localhost:4222", "10.0.0.1:1", "[::1]:65535", "broker-a.example.org:4222"] {
            assert_eq!(HostPort::parse(text).unwrap().to_string(), text);
        }
        assert_eq!(HostPort::new("::1", 4222).unwrap().to_string(), "[::1]:4222");
        for text in
            ["", "host", "host:", "host:0", "host:65536", "host:+1", ":4222", "::1:4222", "a b:1", "-a:1", "a\"b:1"]
        {
            assert!(HostPort::parse(text).is_err(), "{text}");
        }
    }
}
