//! Lists the brokers and clients that still lack the certificates of the last *rekey*, a replacement of the fabric's
//! CAs. They would be locked out when the rekey finishes.

use std::collections::BTreeSet;

use glocal_core::access::identity::KeyId;
use glocal_core::name::{NodeId, TenantId};
use glocal_core::time::UnixTime;
use glocal_enroll::{Chain, root_name};
use glocal_fabric::apply::shown_certificate;
use glocal_fabric::key_files::read_certificates;
use glocal_fabric::plan::NodePlan;
use glocal_fabric::rekey::Rekey;
use rustls_pki_types::CertificateDer;

use super::retired::{Provenance, place_of};
use super::{Issuer, Refusal};
use crate::directory::rekey::RekeyProgress;
use crate::directory::{agents, reports, tokens};

/// The step that a holder lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MissingStep {
    /// The holder has not renewed its certificate.
    Renewal,
    /// The holder has renewed, but has not reported the new root.
    Root,
    /// The controller generated the holder's key, and the holder has not connected with the new files.
    Files,
    /// The holder's key cannot move to the new CA, so the holder must join with a new token.
    Token,
}

/// A broker or agent that will be locked out when the overlap ends, at least until it completes the missing step.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Straggler {
    /// False for a broker.
    pub is_agent: bool,
    /// `<region>/<name>` of a broker, or `<tenant>/<region>/<name>` of an agent.
    pub name: String,
    /// The holder's next step.
    pub missing_step: MissingStep,
    /// Time of the last call that the controller has recorded.
    pub last_seen: Option<UnixTime>,
}

impl Issuer<'_> {
    /// Returns the holders that have not followed a rekey, brokers first.
    ///
    /// # Errors
    /// [`Refusal::File`].
    pub fn stragglers(&self, rekey: &Rekey) -> Result<Vec<Straggler>, Refusal> {
        let mut found = BTreeSet::new();
        for node in self.plan.nodes.iter().filter(|node| !node.is_controller()) {
            found.extend(self.straggling_broker(rekey, node)?);
        }
        let mut keys = BTreeSet::new();
        let mut followers = BTreeSet::new();
        for leaf in self.leaves_of_agents()? {
            let name = leaf.name();
            let is_in_use = name.node.is_none() && name.not_after >= self.now;
            let Some(place) = place_of(name).filter(|place| is_in_use && self.is_served(&name.tenant, place)) else {
                continue;
            };
            let full_name = format!("{}/{place}", name.tenant);
            if leaf.key().is_some_and(|key| self.directory.rekey_progress(rekey, key) > RekeyProgress::Nothing) {
                followers.insert(full_name.clone());
            }
            let missing_step = if keys.insert(leaf.key()) { self.missing_step(rekey, &leaf)? } else { None };
            let Some(missing_step) = missing_step else { continue };
            let latest = agents::latest(self.directory, &name.tenant, &place).ok().flatten();
            found.insert(Straggler {
                is_agent: true,
                name: full_name,
                missing_step,
                last_seen: latest.map(|latest| latest.at),
            });
        }
        // A client that has joined again no longer needs its unrecorded key.
        found.retain(|straggler| straggler.missing_step != MissingStep::Token || !followers.contains(&straggler.name));
        Ok(found.into_iter().collect())
    }

    /// Records that a holder has a leaf from the current CA. `roots` lists the roots that the holder trusts. After a
    /// failure, the holder merely stays listed as a straggler.
    pub(crate) fn record_rekey_progress(&self, leaf: &CertificateDer<'_>, roots: Option<&str>) {
        if let Err(error) = self.try_record_rekey_progress(leaf, roots) {
            tracing::warn!("'glocal fabric rekey --status' may list a holder that has caught up: {error}");
        }
    }

    fn try_record_rekey_progress(&self, leaf: &CertificateDer<'_>, roots: Option<&str>) -> Result<(), Refusal> {
        let (Some(rekey), Some(key)) = (self.directory.rekey()?, glocal_pki::key_of(leaf)) else { return Ok(()) };
        if self.is_by_retired_ca(leaf)? {
            return Ok(());
        }

        let newest = read_certificates(&self.directory.path("root/root.pem"))?.pop();
        let newest_name = newest.and_then(|root| glocal_pki::key_of(&root)).map(root_name);
        let has_root = roots.unwrap_or_default().split(',').any(|name| Some(name) == newest_name.as_deref());
        let progress = if has_root { RekeyProgress::CertificateAndRoot } else { RekeyProgress::Certificate };
        Ok(self.directory.record_rekey_progress(&rekey, key, progress)?)
    }

    fn straggling_broker(&self, rekey: &Rekey, node: &NodePlan) -> Result<Option<Straggler>, Refusal> {
        // No broker has the highest version, so this skips only the brokers that can get no bundle.
        if !reports::membership(self.directory, self.plan, self.bundle, node).may_lack(u64::MAX) {
            return Ok(None);
        }
        let shown = read_certificates(&self.directory.path(shown_certificate(&node.id))).ok().and_then(Chain::new);
        let missing_step = match shown {
            Some(leaf) => self.missing_step(rekey, &leaf)?,
            None if node.join => Some(MissingStep::Renewal),
            None => Some(MissingStep::Files),
        };
        let last_seen = reports::last_seen(self.directory, &node.id);
        Ok(missing_step.map(|missing_step| Straggler {
            is_agent: false,
            name: node.id.to_string(),
            missing_step,
            last_seen,
        }))
    }

    /// Returns the step that the holder of a leaf still lacks, or `None` if it needs none.
    fn missing_step(&self, rekey: &Rekey, leaf: &Chain) -> Result<Option<MissingStep>, Refusal> {
        let Some(key) = leaf.key() else { return Ok(None) };
        let followed = self.directory.rekey_progress(rekey, key);
        if followed == RekeyProgress::CertificateAndRoot
            || (followed == RekeyProgress::Certificate && !rekey.replaces_root)
        {
            return Ok(None);
        }
        Ok(match self.provenance(leaf.leaf())? {
            Provenance::Revoked => None,
            _ if followed == RekeyProgress::Certificate => Some(MissingStep::Root),
            Provenance::Recorded => Some(MissingStep::Renewal),
            Provenance::Copied => Some(MissingStep::Files),
            // The `rekey` command lists the contexts on the controller's machine itself, and their old keys must stop
            // working.
            Provenance::Exposed => None,
            Provenance::Unknown => Some(MissingStep::Token),
        })
    }

    /// Returns the known leaves of agents, for each key the newest first.
    pub(super) fn leaves_of_agents(&self) -> Result<Vec<Chain>, Refusal> {
        let mut names = BTreeSet::new();
        for tenant in &self.plan.tenants {
            let noted = tenant
                .regions
                .iter()
                .flat_map(|region| agents::with_stored_certificate(self.directory, &tenant.id, region));
            names.extend(noted.map(|place| (&tenant.id, place)));
        }
        let planned = self.plan.agents.iter();
        names.extend(planned.map(|agent| (&agent.tenant, NodeId::new(agent.region.clone(), agent.name.clone()))));
        let mut leaves = Vec::new();
        for (tenant, place) in names {
            // If the file is damaged, the enrolment certificate is added below instead.
            leaves.extend(agents::leaves(self.directory, tenant, &place).unwrap_or_default());
        }
        let known: BTreeSet<KeyId> = leaves.iter().filter_map(Chain::key).collect();
        leaves.extend(tokens::first_leaves(self.directory, &known)?);
        Ok(leaves)
    }

    /// Returns true if the controller issues the tenant's certificates in the region of `place`.
    pub(super) fn is_served(&self, tenant: &TenantId, place: &NodeId) -> bool {
        let planned = self.plan.tenant(tenant.as_str());
        planned.is_some_and(|tenant| tenant.has_region_cas() && tenant.regions.contains(place.region()))
    }
}
