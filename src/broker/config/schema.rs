//! Types that describe a configuration key and the kind of its value. A key can hold tables of further keys.

use std::time::Duration;

use glocal_core::limits::{EDGE_RATE_BITS_MAX, EDGE_RATE_BITS_MIN};
use glocal_core::listener::Listener;

/// Meaning of an absent key.
#[derive(Clone, Copy, Debug)]
pub enum Presence {
    /// The key must be given.
    Required,
    /// The key has this default, written as in an environment variable.
    Default(&'static str),
    /// The key has this port as its default.
    Port(u16),
    /// The key has no value. The text describes the effect.
    Absent(&'static str),
}

/// One configuration key.
#[derive(Clone, Copy, Debug)]
pub struct Key {
    /// Name in the file. In the environment, it is in upper case after `GLOCAL_` or `CRESCO_`.
    pub name: &'static str,
    /// Kind of the value.
    pub kind: Kind,
    /// Meaning of an absent key.
    pub presence: Presence,
    /// True if Cresco has a key with this name.
    pub cresco: bool,
    /// Description in whole sentences.
    pub doc: &'static str,
    /// Listener whose port the key sets.
    pub listener: Option<Listener>,
}

impl Key {
    pub(super) const fn new(name: &'static str, kind: Kind, presence: Presence, doc: &'static str) -> Self {
        Self { name, kind, presence, cresco: false, doc, listener: None }
    }

    /// Creates the key of a listener's port. Name, range and default come from the table of listeners.
    pub(super) const fn port(listener: Listener, doc: &'static str) -> Self {
        let presence = match listener.default_port() {
            Some(port) => Presence::Port(port),
            None => Presence::Absent("no listener"),
        };
        let kind = Kind::Integer { min: listener.lowest_port() as u64, max: u16::MAX as u64 };
        Self { listener: Some(listener), ..Self::new(listener.key(), kind, presence, doc) }
    }

    /// Describes the effect of an absent key.
    pub(super) const fn absent(mut self, effect: &'static str) -> Self {
        self.presence = Presence::Absent(effect);
        self
    }

    pub(super) const fn cresco(mut self) -> Self {
        self.cresco = true;
        self
    }

    /// Returns the name of `<name>_file` if the value is secret.
    pub(super) const fn file_key(&self) -> Option<&'static str> {
        if let Kind::SecretPem { file_key } = self.kind { Some(file_key) } else { None }
    }

    /// Returns the names under which the key may be given.
    pub(super) fn names(&self) -> impl Iterator<Item = &'static str> {
        [self.name].into_iter().chain(self.file_key())
    }
}

/// Returns true if every listener has a key that sets its port.
pub(super) const fn has_all_listeners(mut keys: &[Key]) -> bool {
    let mut found = 0_u64;
    while let [key, rest @ ..] = keys {
        if let Some(listener) = key.listener {
            found |= 1 << listener as u32;
        }
        keys = rest;
    }
    found.count_ones() as usize == Listener::ALL.len()
}

/// Kind of a key's value.
#[derive(Clone, Copy, Debug)]
pub enum Kind {
    /// `true` or `false`.
    Bool,
    /// An integer within an inclusive range.
    Integer {
        /// Minimum value.
        min: u64,
        /// Maximum value.
        max: u64,
    },
    /// A number of bytes, or a size with a unit.
    Size {
        /// Minimum value, in bytes.
        min: u64,
        /// Maximum value, in bytes.
        max: u64,
    },
    /// A number of bytes per second, or a size with a unit.
    SizePerSecond {
        /// Maximum value, in bytes per second. The minimum is 1.
        max: u64,
    },
    /// A number of `unit`, or a duration with a unit of its own.
    Duration {
        /// Unit of a plain number, and of the checked value.
        unit: Duration,
        /// Maximum value. The minimum is 0.
        max: u64,
    },
    /// One of these words.
    Choice(&'static [&'static str]),
    /// A region, agent or edge label.
    Label,
    /// A node id, `<region>/<agent>`.
    Node,
    /// A tenant id.
    Tenant,
    /// A list of tenant ids.
    Tenants,
    /// A list of tenant ids, prefixes followed by `*`, or `*`.
    Globs,
    /// A list of names that all tenants share.
    Names,
    /// Cresco's list of cross-tenant sinks.
    Sinks,
    /// A list of web origins.
    Origins,
    /// An IP address to listen on.
    Ip,
    /// An IP address and port to listen on, or `off`.
    Listen,
    /// A host name or an IP address.
    Host,
    /// Any text.
    Text,
    /// The URL of an HTTP proxy, without a password.
    Proxy,
    /// A list of `host:port` and `tcp://host:port`.
    Addresses,
    /// A bit rate.
    Rate,
    /// A path, relative to the directory of the file.
    Path,
    /// Secret PEM text, or the path of a file with it. `<key>_file` always contains a path.
    SecretPem {
        /// Name of `<key>_file`.
        file_key: &'static str,
    },
    /// The URL of a PostgreSQL database.
    Database,
    /// A list of tables with these keys.
    Tables {
        /// Header of each table, without brackets.
        header: &'static str,
        /// Keys of each table.
        keys: &'static [Key],
    },
}

impl Kind {
    /// Describes the expected value, for error messages and `docs/reference/configuration.md`.
    pub fn expected(&self) -> String {
        match self {
            Self::Bool => "true or false".to_owned(),
            Self::Integer { min, max } => format!("an integer from {min} to {max}"),
            Self::Size { min, max } => format!("a size from {min} to {max} bytes"),
            Self::SizePerSecond { max } => format!("a size from 1 to {max} bytes, such as \"10 MB/s\""),
            Self::Duration { max, .. } => format!("an integer from 0 to {max}, or as much time with a unit"),
            Self::Choice(words) => match words {
                [] => "nothing".to_owned(),
                [one] => format!("\"{one}\""),
                [init @ .., last] => {
                    format!(
                        "{} or \"{last}\"",
                        init.iter().map(|word| format!("\"{word}\"")).collect::<Vec<_>>().join(", ")
                    )
                }
            },
            Self::Label => "a name".to_owned(),
            Self::Node => "a broker's name <region>/<name>".to_owned(),
            Self::Tenant => "a tenant id".to_owned(),
            Self::Tenants => "a list of tenant ids".to_owned(),
            Self::Globs => "a list of tenant ids, prefixes such as \"acme-*\", or \"*\"".to_owned(),
            Self::Names => "a list of names".to_owned(),
            Self::Sinks => "a list of src->dst[:write|read|any]".to_owned(),
            Self::Origins => "a list of origins, such as https://dashboard.example".to_owned(),
            Self::Ip => "an IP address".to_owned(),
            Self::Listen => "an IP address and port, or \"off\"".to_owned(),
            Self::Host => "a host name or address".to_owned(),
            Self::Text => "a text".to_owned(),
            Self::Proxy => "a URL such as http://proxy.example:3128".to_owned(),
            Self::Addresses => "a list of host:port or tcp://host:port".to_owned(),
            Self::Rate => format!(
                "a rate such as \"100 Mbit/s\", from {EDGE_RATE_BITS_MIN} to {EDGE_RATE_BITS_MAX} bits per second"
            ),
            Self::Path => "a path".to_owned(),
            Self::SecretPem { .. } => "a path or PEM text".to_owned(),
            Self::Database => "a URL such as postgresql://glocal@db.example:5432/glocal".to_owned(),
            Self::Tables { header, .. } => format!("tables, [[{header}]]"),
        }
    }

    /// Returns true if the value is a list.
    pub(crate) const fn is_list(&self) -> bool {
        matches!(
            self,
            Self::Tenants
                | Self::Globs
                | Self::Names
                | Self::Sinks
                | Self::Origins
                | Self::Addresses
                | Self::Tables { .. }
        )
    }
}
