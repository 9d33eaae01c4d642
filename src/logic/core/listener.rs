//! Lists the ports on which a broker can listen at its `listen_address`, each with its configuration key and transport.
//!
//! The plan, the configuration, a reload, the controller and the commands iterate over this table. Code that differs
//! between listeners uses a `match` without a wildcard, so that it does not compile until it covers a new row.
//! `ops_listen` is not in the table, because it has an address of its own.

use std::fmt;

/// Default of `broker_port` and `bridge_port`.
pub const PORT_DEFAULT: u16 = 32_010;

/// Declares [`Listener`] with one row for each variant.
macro_rules! listeners {
    ($($(#[$doc:meta])* $name:ident: $key:literal, $transport:ident, $opened:expr, $label:literal, $address_key:expr;)*) => {
        /// A port on which a broker can listen.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Listener { $($(#[$doc])* $name,)* }

        impl Listener {
            /// All listeners, in the order of files and messages.
            pub const ALL: [Self; [$($key),*].len()] = [$(Self::$name),*];

            /// Returns the name of the port's setting in plans, in configurations and in the controller's responses.
            pub const fn key(self) -> &'static str {
                match self { $(Self::$name => $key,)* }
            }

            /// Returns the transport. Only listeners with the same transport need different ports.
            pub const fn transport(self) -> Transport {
                match self { $(Self::$name => Transport::$transport,)* }
            }

            /// Returns the condition on which the listener is open.
            pub const fn opened(self) -> OpenCondition {
                match self { $(Self::$name => $opened,)* }
            }

            /// Returns the listener's short name in the output of commands.
            pub const fn label(self) -> &'static str {
                match self { $(Self::$name => $label,)* }
            }

            /// Returns the plan's setting for a forwarded address, if Glocal advertises this listener's address.
            pub const fn address_key(self) -> Option<&'static str> {
                match self { $(Self::$name => $address_key,)* }
            }
        }
    };
}

listeners! {
    /// Native sessions over TLS.
    Native: "broker_port", Tcp, OpenCondition::Always { default: PORT_DEFAULT }, "tcp", Some("broker_address");
    /// Native sessions over QUIC.
    Quic: "quic_port", Udp, OpenCondition::Always { default: PORT_DEFAULT + 1 }, "quic", None;
    /// Bridges from other brokers.
    Bridge: "bridge_port", Udp, OpenCondition::Always { default: PORT_DEFAULT }, "bridge", Some("bridge_address");
    /// NATS clients over TLS.
    Nats: "nats_port", Tcp, OpenCondition::IfSet, "nats", Some("nats_address");
    /// NATS clients over WebSocket.
    NatsWs: "nats_ws_port", Tcp, OpenCondition::IfSet, "nats ws", Some("nats_ws_address");
    /// HTTP clients.
    Http: "http_port", Tcp, OpenCondition::IfSet, "http", None;
    /// MQTT clients over TLS.
    Mqtt: "mqtt_port", Tcp, OpenCondition::IfSet, "mqtt", Some("mqtt_address");
    /// Tunnels, native sessions and, on the controller, machines that join or renew. ALPN selects the service.
    Single: "single_port", Tcp, OpenCondition::IfSet, "single", Some("single_address");
    /// HTTP proxy through which devices reach the controller's enrolment, and nothing else.
    EnrollProxy: "enroll_proxy_port", Tcp, OpenCondition::IfSet, "enroll proxy", None;
    /// Machines that join or renew.
    Enroll: "enroll_port", Tcp, OpenCondition::ByController, "enroll", Some("enroll_address");
}

/// Transport of a listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Transport {
    /// TCP.
    Tcp,
    /// UDP.
    Udp,
}

impl fmt::Display for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Tcp => "TCP",
            Self::Udp => "UDP",
        })
    }
}

/// Condition on which a listener is open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenCondition {
    /// Every broker opens the listener.
    Always {
        /// Port if the setting is absent.
        default: u16,
    },
    /// A broker opens the listener if its port is configured.
    IfSet,
    /// The controller opens the listener, not the broker. Neither an apply nor a join copies its setting to a
    /// configuration.
    ByController,
}

impl Listener {
    /// Returns the port that applies if the setting is absent.
    pub const fn default_port(self) -> Option<u16> {
        match self.opened() {
            OpenCondition::Always { default } => Some(default),
            OpenCondition::IfSet | OpenCondition::ByController => None,
        }
    }

    /// Returns the lowest valid port. Port 0 lets the system choose. The controller cannot use it, because certificates
    /// name the controller's port.
    pub const fn lowest_port(self) -> u16 {
        match self.opened() {
            OpenCondition::Always { .. } | OpenCondition::IfSet => 0,
            OpenCondition::ByController => 1,
        }
    }

    /// Returns the listeners that a broker opens itself.
    pub fn of_broker() -> impl Iterator<Item = Self> {
        Self::ALL.into_iter().filter(|listener| listener.opened() != OpenCondition::ByController)
    }
}

/// Ports of one broker. A listener that is always open always has a port. Port 0 lets the system choose.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Ports([Option<u16>; Listener::ALL.len()]);

impl Ports {
    /// Takes the port of each listener from a function. Where it returns `None`, the default applies.
    pub fn from_fn(mut given: impl FnMut(Listener) -> Option<u16>) -> Self {
        Self(Listener::ALL.map(|listener| given(listener).or(listener.default_port())))
    }

    /// Returns the port of a listener, or `None` if it is closed.
    pub fn get(self, listener: Listener) -> Option<u16> {
        self.0.get(listener as usize).copied().flatten()
    }

    /// Returns the port of a listener, or 0 if the listener is closed. So 0 always means that no port is known in
    /// advance.
    pub fn port_or_zero(self, listener: Listener) -> u16 {
        self.get(listener).unwrap_or(0)
    }

    /// Returns the open listeners with their ports.
    pub fn iter(self) -> impl Iterator<Item = (Listener, u16)> {
        Listener::ALL.into_iter().filter_map(move |listener| Some((listener, self.get(listener)?)))
    }

    /// Returns the open listeners without those of the controller.
    pub fn of_broker(self) -> impl Iterator<Item = (Listener, u16)> {
        Listener::of_broker().filter_map(move |listener| Some((listener, self.get(listener)?)))
    }

    /// Returns the open listeners whose ports the system does not choose.
    pub fn fixed(self) -> impl Iterator<Item = (Listener, u16)> {
        self.iter().filter(|(_, port)| *port != 0)
    }

    /// Returns the first earlier listener with the same transport and the same fixed port.
    pub fn conflict(self, listener: Listener) -> Option<Listener> {
        let wanted = (listener.transport(), self.port_or_zero(listener));
        let (first, _) = self.fixed().find(|(other, port)| (other.transport(), *port) == wanted)?;
        if first == listener { None } else { Some(first) }
    }
}

impl fmt::Debug for Ports {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn listeners_have_their_own_names_and_defaults() {
        let names = |listener: Listener| [Some(listener.key()), Some(listener.label()), listener.address_key()];
        let names: Vec<_> = Listener::ALL.into_iter().flat_map(names).flatten().collect();
        assert_eq!(BTreeSet::from_iter(&names).len(), names.len());
        let defaults = Ports::from_fn(|_| None);
        assert_eq!(Listener::ALL.into_iter().find_map(|listener| defaults.conflict(listener)), None);
    }

    #[test]
    fn listeners_conflict_only_in_one_transport_and_never_at_port_0() {
        let same = Ports::from_fn(|_| Some(7));
        assert_eq!(same.conflict(Listener::Native), None);
        assert_eq!(same.conflict(Listener::Quic), None);
        assert_eq!(same.conflict(Listener::Bridge), Some(Listener::Quic));
        assert_eq!(same.conflict(Listener::Enroll), Some(Listener::Native));
        let free = Ports::from_fn(|_| Some(0));
        assert_eq!(Listener::ALL.into_iter().find_map(|listener| free.conflict(listener)), None);
    }
}
