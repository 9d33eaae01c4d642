//! Builds the response to a broker's request for its bundle and its settings.
//!
//! Most bundles arrive over bridges first. A request therefore includes the digest of the file that the broker holds,
//! and the response contains only a patch against that file. The tag consists of one digest of the settings and one of
//! the file, so a request can prove that the broker is up to date.

use std::collections::BTreeSet;
use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use glocal_core::access::bundle::HeldBundle;
use glocal_core::listener::Listener;
use glocal_core::name::{HostPort, NodeId};
use glocal_enroll::api::NodeFiles;
use glocal_fabric::Plan;
use glocal_fabric::plan::{Away, tenants_of};
use glocal_node::patch;

use crate::directory::{addresses_of, digest_of, envelope_of, settings_of, tunnels_of};
use crate::issuer::Refusal;

/// Plan and bundle at one moment.
#[derive(Clone)]
pub(super) struct Snapshot {
    pub(super) plan: Arc<Plan>,
    pub(super) holding: Arc<HeldBundle>,
}

/// The settings and the bundle file for one broker.
pub(super) struct Offer {
    /// The response, still without a bundle.
    files: NodeFiles,
    bundle: Vec<u8>,
}

impl Snapshot {
    pub(super) fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.plan, &other.plan) && Arc::ptr_eq(&self.holding, &other.holding)
    }

    /// Builds the offer for a broker. Returns `None` while the plan and the bundle disagree about the broker's edges,
    /// as during a change or after a restore. The broker must not lose its addresses in that state.
    ///
    /// `named` is the controller's address in the broker's certificate, and `former` are its earlier addresses.
    /// `health_to` is the controller's incarnation, if the broker sends health reports.
    pub(super) fn offer(
        &self,
        id: &NodeId,
        named: Option<&HostPort>,
        former: &[HostPort],
        health_to: Option<u64>,
    ) -> Result<Option<Offer>, Refusal> {
        let plan = &*self.plan;
        let planned: BTreeSet<_> = plan.edges_of(id).map(|edge| &edge.name).collect();
        if planned != self.holding.bundle().edges_of(id).map(|edge| &edge.name).collect() {
            return Ok(None);
        }
        let node = plan.node(id).ok_or_else(|| Refusal::Forbidden(format!("the fabric has no broker {id}")))?;
        let moved_to = named.and_then(|named| plan.moved_controller_address(named));
        let has_proxy = node.ports.get(Listener::EnrollProxy).is_some();
        let mut files = NodeFiles {
            tag: String::new(),
            bundle: String::new(),
            patch: None,
            is_confirmed: false,
            addresses: addresses_of(plan, id),
            tunnels: tunnels_of(plan, id, named),
            hosts: node.hosts.clone(),
            neighbour_hosts: plan.neighbour_hosts(node),
            proxy_targets: if has_proxy { proxy_targets(plan, former, moved_to.as_ref()) } else { Vec::new() },
            moved_to: moved_to.map(|address| address.to_string()),
            away_days: plan.away.map(Away::days),
            has_run: false,
            health_to,
            settings: settings_of(node, plan.operator.as_str()),
        };
        let bundle = self.bundle_file(id)?;
        let settings = serde_json::to_vec(&files).unwrap_or_default();
        files.tag = format!("{}.{}", digest_of(&settings), digest_of(&bundle));
        Ok(Some(Offer { files, bundle }))
    }

    /// Encodes the bundle with only the sections of a broker's tenants.
    pub(super) fn bundle_file(&self, id: &NodeId) -> Result<Vec<u8>, Refusal> {
        let holding = &self.holding;
        let tenants: BTreeSet<_> = tenants_of(&self.plan, id).into_iter().collect();
        let mut envelope = envelope_of(holding, |piece| tenants.contains(&piece.section.tenant));
        // A broker's name in the file asserts that the broker needs no other section. A restored controller that lacks
        // sections cannot assert that.
        if holding.sections().count() == holding.signed().head.sections.len() {
            envelope.node = Some(id.to_string());
        }
        envelope.encode().map_err(|error| Refusal::NotReady(error.to_string()))
    }
}

/// Returns the controller's addresses that a site's enrolment proxy accepts from devices.
///
/// The proxy connects to the working address whichever one a device asks for. A renewal through it would therefore
/// succeed even with a mistyped address. So a new address is left out until the site itself has reached the controller
/// there.
fn proxy_targets(plan: &Plan, former: &[HostPort], unproved: Option<&HostPort>) -> Vec<String> {
    let planned = plan.controller_addresses();
    let former = former.iter().filter(|address| plan.has_controller_host(address) && !planned.contains(address));
    let proved = planned.iter().chain(former).filter(|address| Some(*address) != unproved);
    proved.map(HostPort::to_string).collect()
}

impl Offer {
    pub(super) fn tag(&self) -> &str {
        &self.files.tag
    }

    /// Returns true if `digest` is the digest of the offered bundle file.
    pub(super) fn is_held(&self, digest: Option<&str>) -> bool {
        digest.is_some() && self.tag().split('.').nth(1) == digest
    }

    /// Returns true if the response with this `tag` had the same settings as this offer.
    pub(super) fn has_settings_of(&self, tag: Option<&str>) -> bool {
        tag.is_some_and(|tag| tag.split('.').next() == self.tag().split('.').next())
    }

    /// Returns the response for a broker that holds the bundle file `base`.
    pub(super) fn into_files(self, base: Option<&[u8]>) -> NodeFiles {
        match base.and_then(|base| patch::make(base, &self.bundle)) {
            Some(patch) => NodeFiles { patch: Some(BASE64_STANDARD.encode(patch)), ..self.files },
            None => NodeFiles { bundle: BASE64_STANDARD.encode(self.bundle), ..self.files },
        }
    }
}
