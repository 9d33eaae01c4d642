//! Fixtures for tests: names, sections, heads of bundles and principals.
//!
//! The tests of other crates include this file by its path, because the test code of a crate is not part of its
//! library.

use std::sync::Arc;

use glocal_core::access::bundle::{EdgeEntry, Grant, GrantAccess, Head, NodeEntry, Section};
use glocal_core::access::identity::{Fingerprint, KeyId, LeafName, Principal, Role};
use glocal_core::name::{Label, NodeId, RawFilter, TenantId};
use glocal_core::time::UnixTime;

pub(crate) fn label(text: &str) -> Label {
    Label::parse(text).unwrap()
}

pub(crate) fn node(text: &str) -> NodeId {
    NodeId::parse(text).unwrap()
}

pub(crate) fn tenant(text: &str) -> TenantId {
    TenantId::parse_namespace(text).unwrap()
}

pub(crate) fn filter(text: &str) -> RawFilter {
    RawFilter::parse(text.as_bytes()).unwrap()
}

/// Returns the nonce of a tenant's section.
pub(crate) fn nonce(id: &str) -> [u8; 32] {
    let mut nonce = [0; 32];
    nonce.iter_mut().zip(id.bytes()).for_each(|(to, from)| *to = from);
    nonce
}

/// Returns a tenant's section with these edges.
pub(crate) fn section(id: &str, edges: &[&str]) -> Section {
    Section { edges: edges.iter().map(|name| label(name)).collect(), ..Section::new(tenant(id), nonce(id)) }
}

/// Returns a grant to a tenant without an end. `access` is `read`, `write`, `any` or `request`.
pub(crate) fn grant(name: &str, to: &str, access: &str, names: &str) -> Grant {
    let all = [GrantAccess::Read, GrantAccess::Write, GrantAccess::Any, GrantAccess::Request];
    let access = all.into_iter().find(|known| known.as_str() == access).unwrap_or(GrantAccess::Nothing);
    Grant { name: label(name), tenant: tenant(to), access, filter: filter(names), expires: None }
}

/// Returns a head with these brokers, and with edges between them: name and the indexes of both ends.
pub(crate) fn head(nodes: &[impl AsRef<str>], edges: &[(impl AsRef<str>, usize, usize)]) -> Head {
    let nodes: Vec<_> = nodes.iter().map(|name| node(name.as_ref())).collect();
    let ends = |a: usize, b: usize| (nodes[a].clone(), nodes[b].clone());
    let edge = |name: &str, (a, b)| EdgeEntry { name: label(name), a, b };
    Head {
        edges: edges.iter().map(|(name, a, b)| edge(name.as_ref(), ends(*a, *b))).collect(),
        nodes: nodes.iter().map(|node| NodeEntry::new(node.clone(), tenant("ops"), Vec::new())).collect(),
        ..Head::empty(label("demo"), UnixTime(0), UnixTime(1))
    }
}

/// Returns the principal of a client, or of a broker for [`Role::Node`]. An empty region or agent is left out.
pub(crate) fn principal(id: &str, region: &str, agent: &str, role: Role) -> Arc<Principal> {
    let leaf = LeafName {
        unusable_name: None,
        tenant: tenant(id),
        region: Label::parse(region).ok(),
        agent: Label::parse(agent).ok(),
        node: (role == Role::Node).then(|| NodeId::new(label(region), label(agent))),
        serial: vec![1],
        not_before: UnixTime(0),
        not_after: UnixTime(1),
    };
    Arc::new(Principal::from_leaf(leaf, role, KeyId([0; 32]), Fingerprint([7; 32])))
}
