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

/// Each key for a TCP port's address, with the key of that port.
const TCP_KEYS: [(&str, &str); 4] = [
    ("broker_address", "broker_port"),
    ("nats_address", "nats_port"),
    ("nats_ws_address", "nats_ws_port"),
    ("enroll_address", "enroll_port"),
];

/// Addresses as the plan has them.
pub(super) struct GivenAddresses {
    /// Values of [`TCP_KEYS`].
    tcp: [Option<HostPort>; 4],
    bridge: Option<HostPort>,
}

impl GivenAddresses {
    pub(super) fn read(table: &Reader<'_>) -> Self {
        Self { tcp: TCP_KEYS.map(|(key, _)| read_address(table, key)), bridge: read_address(table, "bridge_address") }
    }

    /// Compares the addresses with the ports and hosts of their broker.
    pub(super) fn check(self, table: &Reader<'_>, node: &NodePlan) -> PublicAddresses {
        let ports = [Some(node.broker_port), node.nats_port, node.nats_ws_port, node.enroll_port];
        let mut tcp = BTreeMap::new();
        for (((key, port_key), address), port) in TCP_KEYS.into_iter().zip(self.tcp).zip(ports) {
            let Some(address) = address else { continue };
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
        PublicAddresses { tcp, bridge: self.bridge }
    }
}

fn read_address(table: &Reader<'_>, key: &'static str) -> Option<HostPort> {
    let text = table.string(key)?;
    let address =
        text.parse(|text| HostPort::parse(text).map_err(|_| "is not <host>:<port> with a port from 1 to 65535"));
    Some(address?.value)
}
