//! Connection options.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use glocal_core::name::Class;

use crate::address::Address;
use crate::dial::Proxy;
use crate::limits;

/// Source of a PEM text. Files are read again for every connection, so that the next reconnect uses a renewed
/// certificate.
#[derive(Clone)]
pub enum PemSource {
    /// A file.
    File(PathBuf),
    /// The text itself.
    Text(String),
}

impl fmt::Display for PemSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path) => write!(f, "'{}'", path.display()),
            Self::Text(_) => f.write_str("the given text"),
        }
    }
}

impl fmt::Debug for PemSource {
    /// Omits the text: it may be a key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PemSource({self})")
    }
}

/// A client's certificate chain and key.
#[derive(Clone, Debug)]
pub struct Identity {
    /// Chain: the leaf first, then the region CA.
    pub certificate: PemSource,
    /// The private key of the leaf.
    pub key: PemSource,
}

/// Behaviour after a lost connection.
#[derive(Clone, Debug)]
pub struct Reconnect {
    /// True to reconnect.
    pub enabled: bool,
    /// Initial backoff before a reconnect. The backoff doubles after every failure. Random jitter shortens each pause
    /// by up to half.
    pub pause_min: Duration,
    /// Maximum backoff.
    pub pause_max: Duration,
    /// Number of failures in a row after which the client closes; `None` means no limit.
    pub attempts_max: Option<u32>,
}

/// Default of [`Timeouts::publish`] and [`Timeouts::answer`]. The extra nanosecond distinguishes the default from a
/// value of 10 s that an application has set. A separate flag would break applications that construct [`Timeouts`].
pub(crate) const DEFAULT_TIMEOUT: Duration = Duration::new(10, 1);

/// Timeouts of the client.
///
/// At their default of 10 s, `publish` and `answer` count only the time without progress, so a slow path does not make
/// a call fail. A value that the application sets is a fixed timeout.
#[derive(Clone, Debug)]
pub struct Timeouts {
    /// Timeout for connecting to one address. It covers the name lookup, TCP, TLS and the broker's welcome.
    pub connect: Duration,
    /// Longest time that a publish waits for space in the send buffer, or for a connection.
    pub publish: Duration,
    /// Timeout for the broker's response to a subscription, a flush or an acknowledged publish.
    pub answer: Duration,
    /// Idle time after which the client sends a ping. If the broker stays silent for the same time again, the
    /// connection counts as lost.
    pub silence: Duration,
}

/// Overflow rule of a full subscription buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Overflow {
    /// Depends on the message's class. `live` drops the oldest message, `tele` the newest. `ctrl` and `bulk` behave as
    /// [`Overflow::Wait`].
    ByClass,
    /// Drops the oldest message in the buffer.
    DropOldest,
    /// Drops the new message.
    DropNewest,
    /// Stops reading from the connection for up to [`limits::CLIENT_DELIVER_WAIT_MS`], then drops the new message.
    Wait,
}

/// Limits of one subscription's buffer.
#[derive(Clone, Debug)]
pub struct Buffering {
    /// Maximum number of messages.
    pub messages_max: usize,
    /// Maximum number of bytes.
    pub bytes_max: usize,
    /// Rule for a full buffer.
    pub overflow: Overflow,
}

/// Options of [`crate::Client::connect`].
#[derive(Clone, Debug)]
pub struct ConnectOptions {
    /// Addresses of the brokers. The client dials a random address first. If the broker's welcome does not arrive
    /// within 250 ms, the client also dials the next address.
    pub addresses: Vec<Address>,
    /// Root certificate of the fabric. If the text contains several, all are trusted.
    pub root: PemSource,
    /// Certificate and key of the client. Without them, only a broker with an anonymous tenant accepts the session.
    pub identity: Option<Identity>,
    /// Name of the only acceptable broker, `<region>/<agent>`.
    pub expected_node: Option<String>,
    /// Name of the application, for the broker's log.
    pub client_name: String,
    /// Class of the publishes that do not set one.
    pub default_class: Class,
    /// True if the client's own subscriptions receive its own messages.
    pub echo: bool,
    /// Behaviour after a lost connection.
    pub reconnect: Reconnect,
    /// Timeouts.
    pub timeouts: Timeouts,
    /// Maximum number of unacknowledged `ctrl` and `bulk` publishes. Above it, publishers wait.
    pub in_flight_max: usize,
    /// Limits of each subscription's buffer.
    pub buffering: Buffering,
}

/// Returns the path of the file, next to `root`, in which a certificate renewal keeps the root certificates that a
/// rekey has retired. These roots verify only the senders of stored sealed messages.
#[must_use]
pub fn retired_roots_file(root: &std::path::Path) -> PathBuf {
    root.with_extension("retired.pem")
}

impl ConnectOptions {
    /// Returns the defaults: no certificate, class `live`, echo and reconnects enabled.
    #[must_use]
    pub fn new(addresses: Vec<Address>, root: PemSource) -> Self {
        Self {
            addresses,
            root,
            identity: None,
            expected_node: None,
            client_name: concat!("glocal-client/", env!("CARGO_PKG_VERSION")).to_owned(),
            default_class: Class::Live,
            echo: true,
            reconnect: Reconnect {
                enabled: true,
                pause_min: Duration::from_millis(glocal_core::limits::CLIENT_REDIAL_MS_MIN),
                pause_max: Duration::from_millis(limits::CLIENT_REDIAL_MS_MAX),
                attempts_max: None,
            },
            timeouts: Timeouts {
                connect: Duration::from_millis(glocal_core::limits::HANDSHAKE_MS_MAX),
                publish: DEFAULT_TIMEOUT,
                answer: DEFAULT_TIMEOUT,
                silence: Duration::from_millis(glocal_core::limits::SESSION_PING_MS),
            },
            in_flight_max: glocal_core::limits::CLIENT_IN_FLIGHT_DEFAULT,
            buffering: Buffering {
                messages_max: limits::CLIENT_SUBSCRIPTION_MESSAGES,
                bytes_max: limits::CLIENT_SUBSCRIPTION_BYTES,
                overflow: Overflow::ByClass,
            },
        }
    }

    /// Sets the certificate chain and key.
    #[must_use]
    pub fn identity(mut self, certificate: PemSource, key: PemSource) -> Self {
        self.identity = Some(Identity { certificate, key });
        self
    }

    /// Sets an HTTP proxy for the addresses that the options contain now. Certificate renewals by `glocal-enroll` use
    /// the same proxy. The library ignores `HTTPS_PROXY`.
    #[must_use]
    pub fn proxy(mut self, proxy: &Proxy) -> Self {
        self.addresses = self.addresses.into_iter().map(|address| address.through(proxy.clone())).collect();
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read_and_shown() {
        for (text, shown) in [
            ("localhost:1", "tls://localhost:1"),
            ("tls://a.example:32010", "tls://a.example:32010"),
            ("quic://127.0.0.1:5", "quic://127.0.0.1:5"),
            ("[::1]:9", "tls://[::1]:9"),
            ("quic://[::1]", "quic://[::1]:32011"),
            ("host", "tls://host:32010"),
        ] {
            let address: Address = text.parse().unwrap();
            assert_eq!(address.to_string(), shown);
            assert_eq!(shown.parse::<Address>().unwrap(), address);
        }
        for bad in ["", ":1", "a:0", "a:x", "a:70000", "http://a:1", "::1", "[::1", "[::1]x", "a b:1"] {
            assert!(bad.parse::<Address>().is_err(), "{bad}");
        }
    }

    #[test]
    fn a_key_is_never_shown() {
        let options = ConnectOptions::new(Vec::new(), PemSource::Text("R".into()))
            .identity(PemSource::Text("C".into()), PemSource::Text("very secret".into()));
        assert!(!format!("{options:?}").contains("secret"));
    }
}
