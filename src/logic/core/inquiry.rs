//! Builds and parses the subjects of *inquiries*: diagnostic requests about a tenant, such as for its sessions, that
//! one particular broker serves.
//!
//! These subjects are among those for stream stores ([`crate::home::is_for_home`]), which all releases reserve. So no
//! client can subscribe to them. The subject alone determines which broker receives the request.

use crate::name::{Label, NodeId};

/// Prefix of the subjects of inquiries. `<region>.<agent>` of the broker follows.
pub const INQUIRY_PREFIX: &str = "$JS.API.GLOCAL.ASK.";

/// Returns true if a raw name is that of an inquiry.
#[inline]
#[must_use]
pub fn is_inquiry(name: &str) -> bool {
    name.starts_with(INQUIRY_PREFIX)
}

/// Returns the raw name of the inquiries for a broker.
#[must_use]
pub fn inquiry_name(broker: &NodeId) -> String {
    format!("{INQUIRY_PREFIX}{}.{}", broker.region(), broker.agent())
}

/// Returns the broker to which an inquiry is addressed, or `None` if the subject does not name a valid broker.
#[must_use]
pub fn addressee(name: &str) -> Option<NodeId> {
    let (region, agent) = name.strip_prefix(INQUIRY_PREFIX)?.split_once('.')?;
    Some(NodeId::new(Label::parse(region).ok()?, Label::parse(agent).ok()?))
}
