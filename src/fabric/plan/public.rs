//! Addresses that others dial instead of a broker's own ports, such as those of a router that forwards them.

use std::collections::BTreeMap;

use glocal_core::name::HostPort;

use super::NodePlan;
use super::read::Reader;

/// Public addresses of one broker.
#[derive(Clone, Debug, Default)]
pub struct PublicAddresses {
    /// Addresses of TCP ports, by the broker's own port.
    pub(super) tcp: BTreeMap<u16, HostPort>,
    /// Address of `bridge_port`.
    pub(super) bridge: Option<HostPort>,
}

/// Reads the addresses of a broker whose ports and hosts are known.
pub(super) fn read_public(table: &Reader<'_>, node: &NodePlan) -> PublicAddresses {
    let mut tcp = BTreeMap::new();
    for (key, port_key, port) in [
        ("broker_address", "broker_port", Some(node.broker_port)),
        ("nats_address", "nats_port", node.nats_port),
        ("nats_ws_address", "nats_ws_port", node.nats_ws_port),
        ("enroll_address", "enroll_port", node.enroll_port),
    ] {
        let Some(address) = read_address(table, key) else { continue };
        let Some(port) = port.filter(|port| *port != 0) else {
            table.at_key(key).report(format!("needs a {port_key} other than 0"));
            continue;
        };
        let host = address.host();
        if !node.hosts.iter().any(|known| known.eq_ignore_ascii_case(host)) {
            table.at_key(key).report(format!("the broker's certificate must name '{host}'; add it to hosts"));
        }
        tcp.insert(port, address);
    }
    // Brokers know each other by name, so this host need not be in the certificate.
    PublicAddresses { tcp, bridge: read_address(table, "bridge_address") }
}

fn read_address(table: &Reader<'_>, key: &'static str) -> Option<HostPort> {
    let text = table.string(key)?;
    let address =
        text.parse(|text| HostPort::parse(text).map_err(|_| "is not <host>:<port> with a port from 1 to 65535"));
    Some(address?.value)
}
