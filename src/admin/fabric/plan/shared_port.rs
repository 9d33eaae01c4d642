//! Chooses the addresses of a broker's *shared* TCP ports, which serve tunnels between brokers, native sessions and
//! enrolment together: `single_port`, and the controller's `enroll_port`.

use std::collections::BTreeSet;

use glocal_core::listener::Listener;
use glocal_core::name::HostPort;

use super::{EdgePlan, NodePlan, Plan};

/// Scheme of an edge's address that is dialled only as a tunnel.
pub(super) const TUNNEL_SCHEME: &str = "tcp://";
/// The listeners, in the order in which new tokens and edges prefer them.
const SHARED: [Listener; 2] = [Listener::Single, Listener::Enroll];

impl NodePlan {
    /// Returns the addresses of the broker's shared ports, the preferred one first. An explicit public address precedes
    /// a default address, which a router may not forward.
    pub fn shared_addresses(&self) -> Vec<HostPort> {
        let mut listeners = SHARED;
        listeners.sort_by_key(|listener| !self.public.contains_key(listener));
        listeners.into_iter().filter_map(|listener| self.client_address(listener)).collect()
    }

    /// Returns the preferred address of its shared ports.
    pub fn shared_address(&self) -> Option<HostPort> {
        self.shared_addresses().into_iter().next()
    }

    /// Returns the shared address that equals `known`. Falls back to one with the same port, and then to the preferred
    /// one.
    fn shared_address_like(&self, known: Option<&HostPort>) -> Option<HostPort> {
        let differences =
            |address: &HostPort| (Some(address) != known, Some(address.port()) != known.map(HostPort::port));
        self.shared_addresses().into_iter().min_by_key(differences)
    }
}

impl EdgePlan {
    /// Returns the edge's UDP address, or `None` if the edge is only a tunnel.
    pub fn udp_address(&self) -> Option<&str> {
        if self.address.starts_with(TUNNEL_SCHEME) { None } else { Some(self.address.as_str()) }
    }
}

impl Plan {
    /// Returns the address of the controller in new tokens and first certificates.
    pub fn controller_address(&self) -> Option<HostPort> {
        self.controller()?.shared_address()
    }

    /// Returns the controller's current address for a certificate that names `old`. The port is kept if possible,
    /// because the holder's firewall may allow no other.
    pub fn renewed_controller_address(&self, old: Option<&HostPort>) -> Option<HostPort> {
        self.controller()?.shared_address_like(old)
    }

    /// Returns the controller's current address, if it differs from the address that a certificate names.
    pub fn moved_controller_address(&self, named: &HostPort) -> Option<HostPort> {
        self.renewed_controller_address(Some(named)).filter(|present| present != named)
    }

    /// Returns true if the controller's certificate names the host of an address.
    pub fn has_controller_host(&self, address: &HostPort) -> bool {
        self.controller().is_some_and(|node| node.hosts.iter().any(|host| host.eq_ignore_ascii_case(address.host())))
    }

    /// Returns every address under which the controller may be known: each of its hosts with each of its shared ports.
    pub fn controller_addresses(&self) -> Vec<HostPort> {
        let Some(node) = self.controller() else { return Vec::new() };
        let forwarded = node.shared_addresses().into_iter().map(|address| address.port());
        let local = SHARED.into_iter().filter_map(|listener| node.ports.get(listener));
        let ports: BTreeSet<u16> = forwarded.chain(local).collect();
        node.hosts.iter().flat_map(|host| ports.iter().filter_map(|port| HostPort::new(host, *port).ok())).collect()
    }

    /// Returns the address of an edge's tunnel. An edge with an explicit UDP `address` has no tunnel, because the
    /// operator has chosen its path. `known` is the controller's address in the dialler's certificate. A tunnel to the
    /// controller uses the same port as that address.
    pub fn tunnel_address(&self, edge: &EdgePlan, known: Option<&HostPort>) -> Option<HostPort> {
        if self.omitted.address.contains(&edge.name) {
            return self.node(&edge.accept)?.shared_address_like(known);
        }
        HostPort::parse(edge.address.strip_prefix(TUNNEL_SCHEME)?).ok()
    }
}
