//! Parses and checks the public addresses of a broker in a fabric's plan. Other machines dial these addresses instead
//! of the broker's own ports, for example through a router with port forwarding.

use std::collections::BTreeMap;

use glocal_core::listener::Listener;
use glocal_core::name::HostPort;
use glocal_settings::Reader;

use super::NodePlan;
use crate::plan::values::without_final_dot;

/// Public addresses of one broker.
pub type PublicAddresses = BTreeMap<Listener, HostPort>;

pub(super) fn read_addresses(table: &Reader<'_>) -> PublicAddresses {
    let parse = |text: &String| {
        let address =
            HostPort::parse(text).and_then(|given| HostPort::new(without_final_dot(given.host()), given.port()));
        address.map_err(|_| "is not <host>:<port> with a port from 1 to 65535")
    };
    let read = |listener: Listener| Some((listener, table.string(listener.address_key()?)?.parse(parse)?.value));
    Listener::ALL.into_iter().filter_map(read).collect()
}

/// Compares the addresses with the ports and hosts of their broker.
pub(super) fn check_addresses(table: &Reader<'_>, node: &NodePlan) {
    // Brokers authenticate each other by node name, so the host of a bridge need not be in the certificate.
    for (listener, address) in node.public.iter().filter(|(listener, _)| **listener != Listener::Bridge) {
        let Some(key) = listener.address_key() else { continue };
        let host = address.host();
        if node.ports.port_or_zero(*listener) == 0 {
            table.at_key(key).report(format!("needs a {} other than 0", listener.key()));
        } else if !node.hosts.iter().any(|known| known.eq_ignore_ascii_case(host)) {
            table.at_key(key).report(format!("the broker's certificate must name '{host}'; add it to hosts"));
        }
    }
}
