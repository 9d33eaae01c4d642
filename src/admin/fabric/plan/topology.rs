//! Parses the brokers of a fabric's plan, and the links (*edges*) between them. It checks that each broker has its own
//! ports and directory, and that each edge can be dialled.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use glocal_core::limits::{EDGES_MAX, NODES_MAX};
use glocal_core::listener::{Listener, PORT_DEFAULT, Ports, Transport};
use glocal_core::name::{HostPort, Label, NodeId};
use glocal_settings::{At, Reader};
use rustls_pki_types::ServerName;

use super::grace::read_grace_period;
use super::homes::read_store;
use super::lines::read_line;
use super::names::{ReadName as _, label_name, node_name};
use super::public::{check_addresses, read_addresses};
use super::shared_port::TUNNEL_SCHEME;
use super::{EdgePlan, NodePlan, NodeRole, OPS_PORT_DEFAULT, TenantPlan, TrafficPlan};
use crate::plan::values::{declared_names_hint, distinct, insert_unique, keyword, read_tables};
use crate::plan::values::{known_node, loopback, matching_tenants, without_final_dot};

pub(super) fn read_nodes(root: &Reader<'_>, regions: &[Label]) -> Vec<NodePlan> {
    let mut seen = BTreeSet::new();
    let mut directories: BTreeMap<String, NodeId> = BTreeMap::new();
    let mut ports = TakenPorts::default();
    let mut nodes = read_tables(root, "node", NODES_MAX, |table| {
        let (id, node) = read_node(table, regions)?;
        if !insert_unique(&id, &mut seen, "broker") {
            return None;
        }
        if let Some(other) = directories.insert(node.directory(), node.id.clone()) {
            let text =
                format!("its directory 'nodes/{}' is also that of broker '{other}'; rename one", node.directory());
            table.at.report_key("name", text);
        }
        ports.check(&node, table);
        Some(node)
    });
    choose_ops_ports(&mut nodes);
    nodes
}

/// Sets each `ops_listen` that is still empty. The port follows `broker_port`, so that it differs between brokers on
/// one machine, and does not depend on their order in the plan. Ports that the plan already uses are skipped.
fn choose_ops_ports(nodes: &mut [NodePlan]) {
    let tcp_ports = |node: &NodePlan| {
        let ops = node.ops_listen.parse().ok().map(|address: SocketAddr| address.port());
        let tcp = node.ports.iter().filter(|(listener, _)| listener.transport() == Transport::Tcp);
        tcp.map(|(_, port)| port).chain(ops)
    };
    let mut taken: BTreeSet<u16> = nodes.iter().flat_map(tcp_ports).collect();
    // Brokers with the same address and port are on different machines, and get the same default.
    let mut chosen = BTreeMap::new();
    for node in nodes.iter_mut().filter(|node| node.ops_listen.is_empty()) {
        let broker_port = node.ports.port_or_zero(Listener::Native);
        let port =
            chosen.entry((node.listen, broker_port)).or_insert_with(|| reserve_ops_port(broker_port, &mut taken));
        node.ops_listen = format!("127.0.0.1:{port}");
    }
}

/// Returns a free port for `ops_listen`, and adds it to `taken`. Lets the system choose if it also chooses
/// `broker_port`, or if no port is free.
fn reserve_ops_port(broker_port: u16, taken: &mut BTreeSet<u16>) -> u16 {
    /// Port number with which the system chooses a free port.
    const ANY_PORT: u16 = 0;
    /// Lowest port that needs no root privileges.
    const UNPRIVILEGED: u16 = 1024;

    if broker_port == ANY_PORT {
        return ANY_PORT;
    }
    let preferred = broker_port.checked_add(OPS_PORT_DEFAULT - PORT_DEFAULT);
    let first = preferred.filter(|port| *port >= UNPRIVILEGED).unwrap_or(OPS_PORT_DEFAULT);
    let Some(port) = (first..=u16::MAX).find(|port| !taken.contains(port)) else { return ANY_PORT };
    taken.insert(port);
    port
}

/// Returns a loopback address if all hosts are loopback, otherwise all addresses of both families.
fn default_listen(hosts: &[At<'_, String>]) -> IpAddr {
    // `None` is less than any address, and IPv4 less than IPv6.
    match hosts.iter().map(|host| loopback(&host.value)).min() {
        Some(Some(address)) => address,
        Some(None) => Ipv6Addr::UNSPECIFIED.into(),
        None => Ipv4Addr::LOCALHOST.into(),
    }
}

fn read_node<'a>(table: &Reader<'a>, regions: &[Label]) -> Option<(At<'a, NodeId>, NodePlan)> {
    let id = table.required("name").and_then(|text| text.declaration(node_name));
    let roles = [NodeRole::Global, NodeRole::Region, NodeRole::Agent].map(|role| (role.as_str(), role));
    let role = keyword(table, "role", &roles);
    let hosts = table.strings("hosts");
    let listen = match table.string("listen") {
        // An invalid address becomes the unspecified one, which conflicts with no other node.
        Some(text) => text
            .parse(|text| text.parse().map_err(|_| "is not an IP address"))
            .map_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED), |at| at.value),
        None => default_listen(hosts.as_deref().unwrap_or_default()),
    };
    let ops_listen = table.string("ops_listen").and_then(|at| {
        at.parse(|text| match text.parse::<SocketAddr>() {
            Err(_) if text != "off" => Err("is neither <address>:<port> nor \"off\""),
            _ => Ok(text.clone()),
        })
    });
    let join = table.flag("join").unwrap_or(false);
    let mut node = NodePlan {
        // An invalid role is already reported. The default avoids further errors about this node's edges.
        role: role.unwrap_or(NodeRole::Region),
        hosts: Vec::new(),
        listen,
        ports: Ports::from_fn(|listener| table.number(listener.key(), listener.lowest_port()..=u16::MAX)),
        public: read_addresses(table),
        join,
        grace_period_s: read_grace_period(table),
        line: read_line(table),
        is_drained: table.flag("drain").unwrap_or(false),
        // `read_served` fills in the entries once the tenants are known.
        tenants: table.value("tenants").map(|_| BTreeSet::new()),
        store: read_store(table, join),
        ops_listen: ops_listen.map(|at| at.value).unwrap_or_default(),
        id: id.as_ref()?.value.clone(),
    };
    if !regions.contains(node.id.region()) {
        id.as_ref()?.report_reference(format!(
            "unknown region '{}'; {}",
            node.id.region(),
            declared_names_hint(regions.iter())
        ));
    }
    node.hosts = match &hosts {
        Some(list) => checked_hosts(list),
        None if listen.is_loopback() => vec!["localhost".to_owned(), listen.to_string()],
        None => Vec::new(),
    };
    if node.hosts.is_empty() {
        table.at.report_key("hosts", "missing; list the host names and addresses that clients dial");
    }
    check_addresses(table, &node);
    Some((id?, node))
}

/// Returns the distinct hosts without their final dots. Reports invalid and duplicate hosts.
fn checked_hosts(list: &[At<'_, String>]) -> Vec<String> {
    for host in list.iter().filter(|host| ServerName::try_from(host.value.as_str()).is_err()) {
        host.report(format!("'{}' is neither a host name nor an IP address", host.value.escape_debug()));
    }
    let mut hosts = Vec::new();
    for host in distinct(list, "host") {
        // Two hosts that differ only in the final dot are merged without an error.
        let plain = without_final_dot(&host).to_owned();
        if !hosts.contains(&plain) {
            hosts.push(plain);
        }
    }
    hosts
}

/// Ports in use, per broker and per machine. Brokers with the same loopback address or host are on one machine.
#[derive(Default)]
struct TakenPorts {
    taken: BTreeMap<MachinePort, PortOwner>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct MachinePort {
    /// Loopback address or host.
    machine: String,
    transport: Transport,
    port: u16,
}

struct PortOwner {
    node: NodeId,
    key: &'static str,
    has_listen: bool,
}

impl TakenPorts {
    /// Records the fixed ports of a broker, and reports those that are already in use on its machine.
    fn check(&mut self, node: &NodePlan, table: &Reader<'_>) {
        let has_listen = table.value("listen").is_some();
        for (listener, port) in node.ports.fixed() {
            let name = listener.key();
            let transport = listener.transport();
            if let Some(other) = node.ports.conflict(listener) {
                table.at.report_key(name, format!("{transport} port {port} is also this broker's {}", other.key()));
                continue;
            }
            let machine = match node.host() {
                _ if node.listen.is_loopback() => node.listen.to_string(),
                // Only a single host identifies a machine. Among several hosts, one may be shared by several machines.
                Some(host) if node.listen.is_unspecified() && node.hosts.len() == 1 && loopback(host).is_none() => {
                    host.clone()
                }
                _ => continue,
            };
            let wanted = MachinePort { machine: machine.clone(), transport, port };
            let Some(owner) = self.taken.get(&wanted) else {
                self.taken.insert(wanted, PortOwner { node: node.id.clone(), key: name, has_listen });
                continue;
            };
            let text = format!("port {port} on {machine} is also {} of broker '{}'", owner.key, owner.node);
            // One host name can resolve to several machines. Plans that set `listen` have always been allowed to rely
            // on this, so they get only a warning.
            if node.listen.is_unspecified() && (has_listen || owner.has_listen) {
                table.at_key(name).warn(format!("{text}; the two brokers cannot run on one machine"));
            } else {
                table.at.report_key(name, text);
            }
        }
    }
}

pub(super) fn read_edges(root: &Reader<'_>, nodes: &[NodePlan], tenants: &[TenantPlan]) -> Vec<EdgePlan> {
    let mut seen = BTreeSet::new();
    read_tables(root, "edge", EDGES_MAX, |table| {
        let name = table.required("name").and_then(|text| text.declaration(label_name));
        if let Some(name) = &name {
            insert_unique(name, &mut seen, "edge");
        }
        let [dial, accept] = ["dial", "accept"].map(|key| known_node(&table.required(key)?.name(node_name)?, nodes));
        let address = table.string("address").map(|text| text.parse(|text| edge_address(text)));
        let patterns = table.strings("tenants").unwrap_or_else(|| {
            table.at.report_key("tenants", "missing; list tenants, or [\"*\"] for all");
            Vec::new()
        });
        let carried = matching_tenants(&patterns, tenants);
        let is_metered = table.flag("metered").unwrap_or(false);
        if is_metered && patterns.is_empty() {
            table.at.report_key("metered", "needs a tenant on the edge, because the tenants' rules tell the brokers");
        }
        let has_own_line = table.flag("own_line").unwrap_or(false);
        let traffic = TrafficPlan::read(table);
        let dial = dial?;
        let accept = accept?;
        if dial.id == accept.id {
            table.at.report_key("accept", "an edge joins two different brokers");
            return None;
        }
        let address = match address {
            Some(address) => address?.value,
            None if accept.ports.port_or_zero(Listener::Bridge) == 0
                && !accept.public.contains_key(&Listener::Bridge) =>
            {
                let text = format!(
                    "broker '{}' has bridge_port = 0, so its port is not known in advance; set a port, or address = \
                     \"<host>:<port>\" for the edge",
                    accept.id
                );
                table.at.report_key("accept", text);
                return None;
            }
            None => default_address(accept)?,
        };
        Some(EdgePlan {
            name: name?.value,
            dial: dial.id.clone(),
            accept: accept.id.clone(),
            address,
            patterns: patterns.into_iter().map(|pattern| pattern.value).collect(),
            tenants: carried,
            is_metered,
            has_own_line,
            traffic,
        })
    })
}

fn edge_address(text: &str) -> Result<String, &'static str> {
    let (scheme, rest) = text.strip_prefix(TUNNEL_SCHEME).map_or(("", text), |rest| (TUNNEL_SCHEME, rest));
    let address = HostPort::parse(rest).map_err(|_| "is not <host>:<port> with a port from 1 to 65535")?;
    Ok(format!("{scheme}{address}"))
}

/// Returns the default address for dialling a node: its public address, its listen address, or its first host,
/// preferably not a loopback one.
fn default_address(node: &NodePlan) -> Option<String> {
    if let Some(public) = node.public.get(&Listener::Bridge) {
        return Some(public.to_string());
    }
    let host = if node.listen.is_unspecified() { node.host()?.clone() } else { node.listen.to_string() };
    let host = if host.parse::<Ipv6Addr>().is_ok() { format!("[{host}]") } else { host };
    Some(format!("{host}:{}", node.ports.port_or_zero(Listener::Bridge)))
}
