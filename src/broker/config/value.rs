//! Types and parsers for the values of settings: shared names, edge addresses, proxies and secrets.

use std::fmt;
use std::path::{Path, PathBuf};

use glocal_client::dial::Proxy;
use glocal_core::name::{ADVISORY_TOKEN, HostPort, NameError, OwnedName, REPLY_TOKEN, RawName};

/// Parses a name that all tenants share.
///
/// # Errors
/// The reason as a sentence. Names that belong to one tenant, agent or broker are refused.
pub(super) fn shared_name(text: &str) -> Result<OwnedName, String> {
    let name = RawName::parse(text.as_bytes()).map_err(|error| match error {
        NameError::Nested => "begins with 'T', as the names of a single tenant do".to_owned(),
        error => format!("is not valid: {error}"),
    })?;
    if name.tokens().any(|token| matches!(token, "*" | ">")) {
        return Err("contains a wildcard; a shared name includes all names below it without one".to_owned());
    }
    match name.tokens().next() {
        Some(first @ ("inbox" | REPLY_TOKEN)) => {
            Err(format!("begins with '{first}', and inboxes belong to one client"))
        }
        Some(first) if first == ADVISORY_TOKEN || first.starts_with('$') => {
            Err(format!("begins with '{first}', which is reserved for brokers"))
        }
        _ => Ok(name.into()),
    }
}

/// Entry in the `addresses` of an edge.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct EdgeAddress {
    pub(super) address: HostPort,
    pub(super) is_tunnel: bool,
}

impl EdgeAddress {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let (is_tunnel, address) = match text.split_once("://") {
            None => (false, text),
            Some(("tcp", address)) => (true, address),
            Some(_) => return Err("has an unknown scheme: write host:port for UDP, or tcp://host:port".to_owned()),
        };
        Ok(Self { address: HostPort::parse(address).map_err(|error| error.to_string())?, is_tunnel })
    }
}

/// Parses the URL of a proxy. Errors never quote the URL, because it may contain a password.
pub(super) fn proxy(text: &str) -> Result<Proxy, String> {
    if text.trim().eq_ignore_ascii_case("none") {
        return Err("would name a host 'none'; delete the key to use no proxy".to_owned());
    }
    let proxy = Proxy::parse(text).map_err(|error| format!("is not valid: {error}"))?;
    if proxy.has_password() {
        return Err("contains a password; put it into a file, and name that in proxy_password_file".to_owned());
    }
    Ok(proxy)
}

/// Secret text, which `Debug` never shows.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    /// Wraps a secret.
    #[must_use]
    pub const fn new(text: String) -> Self {
        Self(text)
    }

    /// Returns the secret text.
    pub fn reveal(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<secret>")
    }
}

/// Source of a secret: the configuration, or a file that is read when the secret is needed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SecretSource {
    /// The secret itself.
    Inline(Secret),
    /// A file that contains the secret.
    File(PathBuf),
}

impl SecretSource {
    /// Returns the secret. Reads its file if it has one.
    ///
    /// # Errors
    /// An error if the file cannot be read, exceeds the size limit of a configuration, or is not text.
    pub fn read(&self) -> std::io::Result<Secret> {
        match self {
            Self::Inline(secret) => Ok(secret.clone()),
            Self::File(path) => {
                let bytes = glocal_files::read(path, glocal_core::limits::CONFIG_BYTES_MAX)?;
                let decoded = glocal_core::text::decode(&bytes)
                    .map_err(|error| std::io::Error::new(std::io::ErrorKind::InvalidData, error))?;
                Ok(Secret::new(decoded.text))
            }
        }
    }

    /// Returns the path of the secret's file, if it has one.
    pub fn path(&self) -> Option<&Path> {
        match self {
            Self::Inline(_) => None,
            Self::File(path) => Some(path),
        }
    }
}
