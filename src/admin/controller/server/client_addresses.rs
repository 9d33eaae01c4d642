//! Handles the HTTP request with which a client fetches the addresses of its brokers.

use glocal_core::access::identity::Principal;
use glocal_core::listener::Listener;
use glocal_core::name::HostPort;
use glocal_enroll::api::Brokers;
use glocal_fabric::Plan;
use glocal_fabric::plan::NodePlan;
use glocal_os::clock::unix_now;

use super::call::{Call, Response, json};
use crate::issuer::Refusal;

/// Responds with the addresses of the calling agent's brokers, for each protocol.
pub(super) fn list(call: &Call) -> Result<Response, Refusal> {
    let identified = call.controller.context.trust().identify_client(&call.peer.chain, unix_now());
    let agent = identified.map_err(Refusal::of_certificate)?;
    let plan = call.controller.plan();
    let is_shared = needs_shared_ports(call, &plan);
    let named = call.named_controller();

    let mut brokers = Brokers { servers: Vec::new(), nats: Vec::new(), mqtt: Vec::new() };
    for node in brokers_of(&plan, &agent) {
        let shared = if is_shared { node.shared_address() } else { None };
        let lists = [
            (&mut brokers.servers, shared.or(node.client_address(Listener::Native))),
            (&mut brokers.nats, node.client_address(Listener::Nats)),
            (&mut brokers.mqtt, node.client_address(Listener::Mqtt)),
        ];
        for (addresses, planned) in lists {
            if let Some(address) = planned {
                addresses.push(address_text(&plan, node, named.as_ref(), &address));
            }
        }
    }
    Ok(json(&brokers))
}

/// Returns the brokers in the agent's region that serve its tenant. If there are none, returns the brokers in the
/// tenant's other regions. For a sealed tenant, only its members are listed.
fn brokers_of<'p>(plan: &'p Plan, agent: &Principal) -> Vec<&'p NodePlan> {
    let tenant = plan.tenant(agent.tenant().as_str());
    let mut in_own_region = Vec::new();
    let mut in_other_regions = Vec::new();
    for node in &plan.nodes {
        let admits_tenant = tenant.is_none_or(|tenant| tenant.may_decrypt_at(&node.id) && plan.serves(node, tenant));
        if !admits_tenant {
            continue;
        }
        if Some(node.id.region()) == agent.region() {
            in_own_region.push(node);
        } else if tenant.is_some_and(|tenant| tenant.regions.contains(node.id.region())) {
            in_other_regions.push(node);
        }
    }
    if in_own_region.is_empty() { in_other_regions } else { in_own_region }
}

/// Formats an address of `node` for a caller whose certificate has the controller address `named`.
fn address_text(plan: &Plan, node: &NodePlan, named: Option<&HostPort>, address: &HostPort) -> String {
    if node.is_controller()
        && let Some(named) = named
        && let Some(earlier) = address_before_move(plan, named, address)
    {
        return earlier.to_string();
    }
    address.to_string()
}

/// Translates an address of the controller's broker back to the controller's old location, `named`.
///
/// After the controller has moved, a caller's certificate still has the old address. The caller keeps getting the old
/// host, because the new one may be mistyped. Returns `None` if the controller has not moved, if its certificate lacks
/// the old host, or if `address` is not on the new host.
fn address_before_move(plan: &Plan, named: &HostPort, address: &HostPort) -> Option<HostPort> {
    let present = plan.moved_controller_address(named)?;
    if !plan.has_controller_host(named) {
        return None;
    }
    if *address == present {
        return Some(named.clone());
    }
    if address.host() != present.host() {
        return None;
    }
    HostPort::new(named.host(), address.port()).ok()
}

/// Returns true if an agent is behind a proxy, or has joined a controller with a single port. The agent's firewall may
/// allow no other port.
fn needs_shared_ports(call: &Call, plan: &Plan) -> bool {
    let has_single_port = plan.controller().is_some_and(|node| node.client_address(Listener::Single).is_some());
    let present = call.named_controller().and_then(|named| plan.renewed_controller_address(Some(&named)));
    call.parameter("via") == Some("proxy") || (has_single_port && present == plan.controller_address())
}
