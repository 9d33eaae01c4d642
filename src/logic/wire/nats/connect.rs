//! Decodes the JSON options that a NATS client sends in CONNECT.

use std::fmt;

use glocal_core::limits::CLIENT_NAME_BYTES_MAX;
use serde::de::{Deserializer, IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Serialize};

use super::NatsError;
use crate::control::clip;

/// Newest client protocol version. Version 1 accepts further INFO lines.
const PROTOCOL_MAX: i64 = 1;

/// Options of CONNECT that this server uses.
///
/// User names, passwords, tokens, keys and signatures are skipped and never stored: the certificate is the login.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ConnectOptions {
    /// True to acknowledge every operation with `+OK`.
    pub verbose: bool,
    /// True to check the subjects of publishes.
    pub pedantic: bool,
    /// True to deliver the client's own messages to it.
    pub echo: bool,
    /// True if the client supports headers.
    pub headers: bool,
    /// True if the client wants a notice when a request has no subscriber.
    pub no_responders: bool,
    /// True if the client requires TLS, which is always in use here.
    pub tls_required: bool,
    /// True if a proxy has admitted the client without a login. The broker then refuses a privileged identity.
    #[serde(rename = "glocal_no_login", skip_serializing_if = "core::ops::Not::not")]
    pub has_no_login: bool,
    /// Protocol: 0, or 1 if the client accepts further INFO lines.
    pub protocol: u8,
    /// Name of the client, truncated to a limit. `name`, `lang` and `version` are used only in logs.
    pub name: String,
    /// Programming language of the client.
    pub lang: String,
    /// Version of the client.
    pub version: String,
}

/// Defaults for keys that are absent or null.
impl Default for ConnectOptions {
    fn default() -> Self {
        Self {
            verbose: true,
            pedantic: true,
            echo: true,
            headers: false,
            no_responders: false,
            tls_required: false,
            has_no_login: false,
            protocol: 0,
            name: String::new(),
            lang: String::new(),
            version: String::new(),
        }
    }
}

impl ConnectOptions {
    /// Decodes the JSON of CONNECT. Skips unknown keys and nulls. If a key is duplicated, the last value is used.
    ///
    /// # Errors
    /// [`NatsError::BadConnect`], [`NatsError::ClientProtocol`] or [`NatsError::NoRespondersWithoutHeaders`].
    pub fn parse(json: &[u8]) -> Result<Self, NatsError> {
        // The error of serde is dropped, because it can quote the input, and a CONNECT may hold a password.
        let Unchecked { mut options, protocol } = serde_json::from_slice(json).map_err(|_| NatsError::BadConnect)?;
        options.protocol = match u8::try_from(protocol) {
            Ok(known) if protocol <= PROTOCOL_MAX => known,
            _ => return Err(NatsError::ClientProtocol(protocol)),
        };
        // The no-responders notice is a status in a header block, which a client without header support cannot read.
        if options.no_responders && !options.headers {
            return Err(NatsError::NoRespondersWithoutHeaders);
        }
        Ok(options)
    }
}

/// Decoded options before the check of the protocol version.
struct Unchecked {
    options: ConnectOptions,
    protocol: i64,
}

impl<'de> Deserialize<'de> for Unchecked {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(OptionsVisitor)
    }
}

struct OptionsVisitor;

impl<'de> Visitor<'de> for OptionsVisitor {
    type Value = Unchecked;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Unchecked, A::Error> {
        let mut options = ConnectOptions::default();
        let mut protocol = 0;
        while let Some(key) = map.next_key::<String>()? {
            match key.as_str() {
                "verbose" => set(&mut options.verbose, map.next_value()?),
                "pedantic" => set(&mut options.pedantic, map.next_value()?),
                "echo" => set(&mut options.echo, map.next_value()?),
                "headers" => set(&mut options.headers, map.next_value()?),
                "no_responders" => set(&mut options.no_responders, map.next_value()?),
                "tls_required" => set(&mut options.tls_required, map.next_value()?),
                "glocal_no_login" => set(&mut options.has_no_login, map.next_value()?),
                "protocol" => set(&mut protocol, map.next_value()?),
                "name" => set(&mut options.name, clipped(map.next_value()?)),
                "lang" => set(&mut options.lang, clipped(map.next_value()?)),
                "version" => set(&mut options.version, clipped(map.next_value()?)),
                _ => {
                    map.next_value::<IgnoredAny>()?;
                }
            }
        }
        Ok(Unchecked { options, protocol })
    }
}

/// Sets an option, unless the JSON value was null.
fn set<T>(option: &mut T, value: Option<T>) {
    if let Some(value) = value {
        *option = value;
    }
}

/// Truncates a string to the maximum length of a client's name.
fn clipped(text: Option<String>) -> Option<String> {
    text.map(|text| clip(text.as_bytes(), CLIENT_NAME_BYTES_MAX))
}
