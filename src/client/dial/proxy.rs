//! An HTTP proxy: its URL, its password and its exceptions.

use std::fmt;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use glocal_core::name::HostPort;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use super::refusal::LastRefusal;
use super::{DialError, exceptions};

/// Maximum size of the file with a proxy's password, in bytes. Proxies would refuse a longer request header.
const PROXY_PASSWORD_BYTES_MAX: u64 = 4_096;

/// Port of a URL without one (RFC 9110, section 4.2.1).
const HTTP_PORT: u16 = 80;
/// Characters that are escaped in the user of a URL (RFC 3986, section 2.3).
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
/// Schemes that an error may quote. Any other text before `://` could be part of a password.
const OTHER_SCHEMES: [&str; 10] =
    ["https", "socks", "socks4", "socks4a", "socks5", "socks5h", "ftp", "tcp", "tls", "quic"];

/// An HTTP proxy. `Display` prints its URL. Neither `Display` nor `Debug` shows the password.
///
/// ```
/// # fn example() -> Result<(), Box<dyn std::error::Error>> {
/// use glocal_client::dial::Proxy;
///
/// let proxy = Proxy::parse("http://ward@proxy.internal:3128")?.password_file("proxy.password")?.except(".internal");
/// assert!(proxy.serves("hq.example", 443) && !proxy.serves("b1.internal", 32010));
/// # Ok(()) }
/// # example().unwrap();
/// ```
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Proxy {
    address: HostPort,
    user: Option<String>,
    password: Option<Password>,
    exceptions: String,
    pub(super) last_refusal: LastRefusal,
}

#[derive(Clone, PartialEq, Eq, Hash)]
enum Password {
    Text(String),
    File(PathBuf),
}

/// Error in the settings of a proxy. The error never quotes the URL, which may contain a password.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ProxyError {
    /// The scheme is not `http`.
    #[error("a proxy with {0} is not supported; use http://HOST:PORT, through which TLS runs from end to end")]
    Scheme(String),
    /// The host or the port is missing or malformed.
    #[error("the proxy's host or port is malformed; write http://HOST:PORT, with an IPv6 address in brackets")]
    Address,
    /// The URL has a path, as the URL of a browser's proxy auto-configuration script does.
    #[error("a proxy's URL has no path; for a PAC file, take HOST:PORT from its line with PROXY")]
    Path,
    /// The user or the password cannot be sent.
    #[error("the proxy's user or password has a control character or is not UTF-8, or the user has a colon")]
    Credentials,
    /// There is a password, but no user.
    #[error("the proxy has a password, but no user; write http://USER@HOST:PORT")]
    NoUser,
    /// An entry in the list of exceptions cannot match any host. Contains the entry, without any user or password.
    #[error("the entry {0:?} covers no host; write entries such as hq.example, .example, 10.0.0.0/8, b1:443 or *")]
    Exception(String),
}

impl Proxy {
    /// Parses `[http://][USER[:PASSWORD]@]HOST[:PORT][/]`. User and password may have percent escapes.
    ///
    /// # Errors
    /// [`ProxyError`].
    pub fn parse(url: &str) -> Result<Self, ProxyError> {
        let rest = without_scheme(url.trim())?;
        // Split at the last `@`, because users leave `@` and `/` in a password unescaped. A host contains neither.
        let (credentials, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        let authority = rest.trim_end_matches('/');
        // Report a mistyped scheme, such as `http//`, as a malformed address and not as a path.
        if authority.contains("//") || authority.contains(":/") {
            return Err(ProxyError::Address);
        }
        if authority.contains('/') {
            return Err(ProxyError::Path);
        }
        let has_port = authority.contains(':') && !authority.ends_with(']');
        let address = if has_port { HostPort::parse(authority) } else { HostPort::new(authority, HTTP_PORT) };
        let address = address.map_err(|_| ProxyError::Address)?;

        let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
        let (user, password) = (unescaped(user)?, unescaped(password)?);
        // Basic authentication ends the user at the first colon (RFC 7617, section 2).
        if user.as_ref().is_some_and(|user| user.contains(':')) {
            return Err(ProxyError::Credentials);
        }
        if user.is_none() && password.is_some() {
            return Err(ProxyError::NoUser);
        }
        let password = password.map(Password::Text);
        Ok(Self { address, user, password, exceptions: String::new(), last_refusal: LastRefusal::default() })
    }

    /// Takes the password from a file instead of the URL. The file is read for each connection, so it can be replaced.
    ///
    /// # Errors
    /// [`ProxyError::NoUser`].
    pub fn password_file(self, path: impl Into<PathBuf>) -> Result<Self, ProxyError> {
        if self.user.is_none() {
            return Err(ProxyError::NoUser);
        }
        Ok(Self { password: Some(Password::File(path.into())), ..self })
    }

    /// Reads the password file once, and keeps the password in memory. The file can therefore be a pipe.
    ///
    /// # Errors
    /// [`DialError::PasswordFile`].
    pub fn load_password(self) -> Result<Self, DialError> {
        Ok(Self { password: self.reveal_password()?.map(Password::Text), ..self })
    }

    /// Adds *exceptions*: hosts that are dialled without the proxy. As in `NO_PROXY`, `hosts` is a comma-separated list
    /// of names, domains, addresses and networks.
    #[must_use]
    pub fn except(mut self, hosts: &str) -> Self {
        let hosts = hosts.trim();
        if !self.exceptions.is_empty() && !hosts.is_empty() {
            self.exceptions.push(',');
        }
        self.exceptions.push_str(hosts);
        self
    }

    /// Returns true unless the host is an exception.
    #[must_use]
    pub fn serves(&self, host: &str, port: u16) -> bool {
        !exceptions::list_matches(&self.exceptions, host, port)
    }

    /// Returns true if this host matches `hosts`, a list in the format of `NO_PROXY`.
    #[must_use]
    pub fn is_exception(hosts: &str, host: &str, port: u16) -> bool {
        exceptions::list_matches(hosts, host, port)
    }

    /// Validates a list of exceptions that was written for Glocal. [`Self::except`] ignores invalid entries, because
    /// other programs also use `NO_PROXY`.
    ///
    /// # Errors
    /// [`ProxyError::Exception`].
    pub fn check_exceptions(hosts: &str) -> Result<(), ProxyError> {
        let Some(entry) = exceptions::first_malformed(hosts) else { return Ok(()) };
        let shown = entry.rsplit_once('@').map_or_else(|| entry.to_owned(), |(_, host)| format!("…@{host}"));
        Err(ProxyError::Exception(shown))
    }

    /// Returns the list of exceptions.
    #[must_use]
    pub fn exceptions(&self) -> &str {
        &self.exceptions
    }

    /// Returns true if the password is in this value, and not in a file.
    #[must_use]
    pub const fn has_password(&self) -> bool {
        matches!(self.password, Some(Password::Text(_)))
    }

    /// Returns the password, if there is one.
    ///
    /// # Errors
    /// [`DialError::PasswordFile`].
    pub fn reveal_password(&self) -> Result<Option<String>, DialError> {
        match &self.password {
            None => Ok(None),
            Some(Password::Text(text)) => Ok(Some(text.clone())),
            Some(Password::File(path)) => {
                read_password(path).map(Some).map_err(|cause| DialError::PasswordFile { path: path.clone(), cause })
            }
        }
    }

    /// Checks that the password file can be read, without connecting.
    ///
    /// # Errors
    /// [`DialError::PasswordFile`].
    pub fn check(&self) -> Result<(), DialError> {
        self.reveal_password().map(drop)
    }

    pub(super) const fn address(&self) -> &HostPort {
        &self.address
    }

    pub(super) fn user(&self) -> Option<&str> {
        self.user.as_deref()
    }
}

fn without_scheme(url: &str) -> Result<&str, ProxyError> {
    let Some((scheme, rest)) = url.split_once("://") else { return Ok(url) };
    // After a `:` or an `@`, the separator is not that of a scheme. It may be part of a password.
    if scheme.contains([':', '@']) {
        return Ok(url);
    }
    let scheme = scheme.to_ascii_lowercase();
    match scheme.as_str() {
        "http" => Ok(rest),
        known if OTHER_SCHEMES.contains(&known) => Err(ProxyError::Scheme(format!("the scheme {known}://"))),
        _ => Err(ProxyError::Scheme("this scheme".to_owned())),
    }
}

/// Decodes the percent escapes of a user or password. Returns `None` for an empty text.
fn unescaped(text: &str) -> Result<Option<String>, ProxyError> {
    let text = percent_decode_str(text).decode_utf8().map_err(|_| ProxyError::Credentials)?;
    if text.contains(char::is_control) {
        return Err(ProxyError::Credentials);
    }
    Ok(if text.is_empty() { None } else { Some(text.into_owned()) })
}

/// Reads one line in UTF-8 or UTF-16. Spaces belong to the password.
fn read_password(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)?.take(PROXY_PASSWORD_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > PROXY_PASSWORD_BYTES_MAX {
        return Err(io::Error::other(format!("the file is larger than {PROXY_PASSWORD_BYTES_MAX} bytes")));
    }
    let text = glocal_core::text::decode_strict(&bytes).map_err(io::Error::other)?;
    match text.trim_matches('\n') {
        "" => Err(io::Error::other("the file is empty")),
        line if line.contains('\n') => Err(io::Error::other("the file has several lines; leave only the password")),
        line => Ok(line.to_owned()),
    }
}

impl FromStr for Proxy {
    type Err = ProxyError;

    fn from_str(url: &str) -> Result<Self, ProxyError> {
        Self::parse(url)
    }
}

impl fmt::Display for Proxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.user {
            Some(user) => write!(f, "http://{}@{}", utf8_percent_encode(user, ESCAPED), self.address),
            None => write!(f, "http://{}", self.address),
        }
    }
}

impl fmt::Debug for Proxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("Proxy");
        fields.field("url", &self.to_string()).field("exceptions", &self.exceptions);
        if let Some(Password::File(path)) = &self.password {
            fields.field("password_file", path);
        }
        fields.finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_read_as_people_write_them() {
        for (url, shown, password) in [
            ("proxy:3128", "http://proxy:3128", None),
            (" HTTP://proxy.internal:3128/\n", "http://proxy.internal:3128", None),
            ("proxy", "http://proxy:80", None),
            ("http://[::1]", "http://[::1]:80", None),
            ("[fd00::1]:8080/", "http://[fd00::1]:8080", None),
            ("http://ward@10.0.0.1:1", "http://ward@10.0.0.1:1", None),
            ("ward:secret@p:1", "http://ward@p:1", Some("secret")),
            ("http://CORP%5Cann:secret%40%3A%25@p:1", "http://CORP%5Cann@p:1", Some("secret@:%")),
            ("http://ann@corp:secret@/#?:%zz@p:1/", "http://ann%40corp@p:1", Some("secret@/#?:%zz")),
            ("ann:secret://x@p:1", "http://ann@p:1", Some("secret://x")),
        ] {
            let proxy = Proxy::parse(url).unwrap();
            assert_eq!(proxy.to_string(), shown);
            assert_eq!(proxy.reveal_password().unwrap().as_deref(), password);
            assert_eq!(Proxy::parse(shown).unwrap().user, proxy.user);
            assert!(!format!("{proxy:?}").contains("secret"));
        }
    }

    #[test]
    fn a_wrong_url_is_refused_without_its_text() {
        let scheme = |name: &str| ProxyError::Scheme(format!("the scheme {name}://"));
        for (url, error) in [
            ("socks5://a:secret@p:1080", scheme("socks5")),
            ("HTTPS://p:1", scheme("https")),
            ("secret://p:1", ProxyError::Scheme("this scheme".to_owned())),
            ("", ProxyError::Address),
            ("ann:secret", ProxyError::Address),
            ("http://a:secret@", ProxyError::Address),
            ("http//p:1", ProxyError::Address),
            ("http:/p:1", ProxyError::Address),
            ("p:0", ProxyError::Address),
            ("::1", ProxyError::Address),
            ("p\r\nx:1", ProxyError::Address),
            ("http://wpad/proxy.pac", ProxyError::Path),
            ("a:secret%0A@p:1", ProxyError::Credentials),
            ("a%3Ab:secret@p:1", ProxyError::Credentials),
            (":secret@p:1", ProxyError::NoUser),
        ] {
            assert_eq!(Proxy::parse(url), Err(error), "{url}");
        }
        assert_eq!(Proxy::parse("p:1").unwrap().password_file("file"), Err(ProxyError::NoUser));
    }

    #[test]
    fn a_password_file_is_read_as_editors_save_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("password");
        let proxy = Proxy::parse("ann:old@p:1").unwrap().password_file(&path).unwrap();
        assert!(matches!(proxy.check(), Err(DialError::PasswordFile { .. })));
        for saved in [&b"a b"[..], b"a b\n", b"a b\r\n\r\n", b"\xef\xbb\xbfa b\r\n", b"\xff\xfea\0 \0b\0\r\0\n\0"] {
            std::fs::write(&path, saved).unwrap();
            assert_eq!(proxy.reveal_password().unwrap().as_deref(), Some("a b"), "{saved:?}");
        }
        for (saved, cause) in [("\n", "empty"), ("ann\nsecret\n", "several lines"), (&"secret".repeat(700), "larger")] {
            std::fs::write(&path, saved).unwrap();
            let text = proxy.check().unwrap_err().to_string();
            assert!(text.contains(cause) && !text.contains("secret"), "{text}");
        }
        std::fs::write(&path, b"M\xfcller").unwrap();
        assert!(proxy.check().unwrap_err().to_string().contains("line 1 has bytes that are not valid text"));
    }
}
