//! Flags for the addresses and the ports of a new broker.

use std::net::IpAddr;

use glocal_controller::edit::NewBroker;
use glocal_core::listener::Listener;
use glocal_core::name::{HostPort, NodeId, check_host};
use glocal_fabric::plan::{NodePlan, without_final_dot};

/// Ports of a new broker.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct PortArgs {
    /// Port for clients (TCP) and for other brokers (UDP); 32010 by default. QUIC clients use PORT+1, and metrics
    /// PORT+70.
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..65535))]
    pub(crate) port: Option<u16>,
    /// TCP port of NATS clients; 4222 by default.
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) nats_port: Option<u16>,
    /// TCP port of NATS clients over WebSocket; none by default.
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) nats_ws_port: Option<u16>,
    /// TCP port of HTTP clients, such as 8443; none by default.
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) http_port: Option<u16>,
    /// TCP port of MQTT clients, which expect 8883; none by default.
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) mqtt_port: Option<u16>,
    /// One more TCP port, such as 443, that serves other brokers, native clients and, on the controller, machines that
    /// join.
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) single_port: Option<u16>,
}

impl PortArgs {
    /// Returns a broker with these ports.
    pub(crate) fn broker(self, id: NodeId, hosts: Vec<String>) -> NewBroker {
        let Self { port, nats_port, nats_ws_port, http_port, mqtt_port, single_port } = self;
        NewBroker {
            id,
            hosts,
            port,
            nats_port,
            nats_ws_port,
            http_port,
            mqtt_port,
            single_port,
            enroll_proxy_port: None,
        }
    }

    /// Returns the flags whose port differs from the broker's port in the plan.
    pub(crate) fn differing(self, node: &NodePlan) -> impl Iterator<Item = &'static str> {
        let given = [
            (Listener::Single, self.single_port),
            (Listener::Native, self.port),
            (Listener::Nats, self.nats_port),
            (Listener::NatsWs, self.nats_ws_port),
            (Listener::Http, self.http_port),
            (Listener::Mqtt, self.mqtt_port),
        ];
        let differs = |(listener, port): &(Listener, Option<u16>)| port.is_some() && *port != node.ports.get(*listener);
        given.into_iter().filter(differs).map(|(listener, _)| flag_of(listener))
    }
}

/// Returns the flag that sets the port of a listener.
pub(crate) const fn flag_of(listener: Listener) -> &'static str {
    match listener {
        Listener::Native | Listener::Quic | Listener::Bridge => "--port",
        Listener::Nats => "--nats-port",
        Listener::NatsWs => "--nats-ws-port",
        Listener::Http => "--http-port",
        Listener::Mqtt => "--mqtt-port",
        Listener::Enroll => "--enroll-port",
        Listener::Single => "--single-port",
        Listener::EnrollProxy => "--enroll-proxy-port",
    }
}

/// Parses a host that others can dial.
pub(crate) fn host(text: &str) -> Result<String, String> {
    let host = check_host(text).map_err(|_| "a host name or an IP address is needed, without a port or a scheme")?;
    let host = without_final_dot(host);
    if host.parse().is_ok_and(|address: IpAddr| address.is_unspecified()) {
        return Err(
            "nobody can dial this address; give this machine's name or address, and it listens on all".to_owned()
        );
    }
    Ok(host.to_owned())
}

/// Parses the address of a controller in a flag.
pub(crate) fn address(text: &str) -> Result<HostPort, String> {
    let address = HostPort::parse(text).map_err(|_| "<host>:<port> is needed, such as hq.example:443")?;
    HostPort::new(&host(address.host())?, address.port()).map_err(|error| error.to_string())
}
