//! Finds the known certificates that the new revocations in a fabric's plan match (*hit*), and warns of revocations
//! that look like mistakes.
//!
//! A revocation with a misspelt name is valid, and revokes nothing. Certificates can be issued elsewhere, so a
//! revocation without a hit is only a warning.

use std::collections::BTreeMap;

use glocal_core::access::bundle::{Bundle, Revocation};
use glocal_core::access::identity::LeafName;
use glocal_core::name::{Label, TenantId};
use glocal_core::text::hex;
use glocal_settings::suggest;

use super::Work;
use super::leaves::Leaf;
use crate::apply::{Hit, NewRevocation};
use crate::bundle::{Issuers, revocations_for};
use crate::inspect::date;
use crate::plan::{RevocationPlan, Revoked};

const RESIGNER_WARNING: &str = "hits the re-signer. Its key bundle-signing.key stays valid, and can sign any rule; if the thief has \
                        it, too, replace it with 'glocal fabric rekey', which needs a controller";
const JOINED_WARNING: &str = "may still hit brokers and clients that have joined with a token, because the apply does \
    not know their certificates; 'glocal revoke' revokes one of them by name";
const ONE_CERTIFICATE_WARNING: &str = "covers one certificate only. A renewal keeps the key, so another certificate may have it, too; \
                               for a stolen key, use agent and before instead of serial";

impl Work<'_> {
    /// Returns the revocations that the `last` bundle lacks, with their hits. Warns about revocations that may not have
    /// the intended effect.
    pub(super) fn new_revocations(&mut self, last: Option<&Bundle>, keys: &Issuers) -> Vec<NewRevocation> {
        let mut found = Vec::new();
        for (index, planned) in self.plan.revocations.iter().enumerate() {
            let signed = revocations_for(planned, keys);
            let is_of_nodes = planned.tenant == self.plan.operator;
            if last.is_some_and(|last| {
                signed.iter().all(|revocation| contains(last, &planned.tenant, is_of_nodes, revocation))
            }) {
                continue;
            }
            let is_meant =
                |leaf: &&Leaf| leaf.name.tenant == planned.tenant || (is_of_nodes && leaf.name.node.is_some());
            let is_covered = |leaf: &&Leaf| signed.iter().any(|revocation| revocation.covers(&leaf.name, leaf.issuer));
            let hits = self.leaves.all.iter().filter(is_meant).filter(is_covered);
            let is_resigner = |leaf: &Leaf| leaf.name.node.is_some() && leaf.name.node == self.plan.resigner;
            let hits_resigner = hits.clone().any(is_resigner);
            let hits: Vec<_> = hits.map(hit).collect();
            let what = describe(planned);
            let mut doubts = doubts(planned, &self.leaves.all, hits.is_empty(), self.now);
            if hits.is_empty() && self.options.running.is_some() {
                doubts.push(JOINED_WARNING.to_owned());
            }
            if hits_resigner {
                doubts.push(RESIGNER_WARNING.to_owned());
            }
            self.warnings.extend(doubts.iter().map(|doubt| format!("revocation[{index}] ({what}) {doubt}")));
            found.push(NewRevocation { index, what, hits });
        }
        found
    }
}

/// Returns true if a bundle has a revocation: in its head for brokers, and otherwise in the tenant's section.
fn contains(bundle: &Bundle, tenant: &TenantId, is_of_nodes: bool, revocation: &Revocation) -> bool {
    if is_of_nodes {
        return bundle.head().revocations.contains(revocation);
    }
    bundle.section(tenant.as_str()).is_some_and(|section| section.revocations.contains(revocation))
}

fn hit(leaf: &Leaf) -> Hit {
    Hit { path: leaf.path.clone(), owner: leaf.owner(), serial: hex(&leaf.name.serial) }
}

fn describe(RevocationPlan { tenant, region, what }: &RevocationPlan) -> String {
    match what {
        Revoked::Serial(serial) => format!("serial {} of '{tenant}' in {region}", hex(serial)),
        Revoked::IssuedBefore { agent, before } => {
            let agent = agent.as_ref().map_or("*", Label::as_str);
            format!("{region}/{agent} of '{tenant}', issued before {}", date(*before))
        }
    }
}

/// Returns the signs that a revocation does not have the intended effect.
fn doubts(planned: &RevocationPlan, leaves: &[Leaf], hits_none: bool, now: glocal_core::time::UnixTime) -> Vec<String> {
    let mut doubts = Vec::new();
    // A certificate with the revoked name that is too new for the revocation.
    let mut spared = None;
    if let Revoked::IssuedBefore { agent, before } = &planned.what {
        if *before > now {
            doubts.push(format!(
                "ends in the future, so it also revokes certificates that are issued until {}",
                date(*before)
            ));
        }
        // A revocation of a whole region may spare newer certificates on purpose.
        let is_named = |name: &LeafName| if agent.is_some() { name.agent == *agent } else { hits_none };
        spared = leaves.iter().find(|Leaf { name, is_new, .. }| {
            !is_new && name.not_before >= *before && is_named(name) && differing_settings(planned, name).is_empty()
        });
    }
    if let Some(leaf) = spared {
        let start = if hits_none { "hits no known certificate:" } else { "does not hit all certificates of the name:" };
        let path = leaf.path.display();
        let valid = date(leaf.name.not_before);
        doubts.push(format!("{start} {path} is valid from {valid}; to revoke it, set a later time in before"));
    } else if hits_none {
        let hint = match suggest_settings(planned, leaves) {
            Some(keys) => format!("did you mean {keys}?"),
            None => "check the names, unless the certificate is not in the fabric directory".to_owned(),
        };
        doubts.push(format!("hits no known certificate; {hint}"));
    } else if matches!(planned.what, Revoked::Serial(_)) {
        doubts.push(ONE_CERTIFICATE_WARNING.to_owned());
    }
    doubts
}

/// Returns the settings that would make the revocation match the most similar certificate.
fn suggest_settings(planned: &RevocationPlan, leaves: &[Leaf]) -> Option<String> {
    let (key, wanted) = match &planned.what {
        Revoked::Serial(serial) => ("serial", hex(serial)),
        Revoked::IssuedBefore { agent, .. } => ("agent", agent.as_ref()?.to_string()),
    };
    let value_of = |name: &LeafName| match &planned.what {
        Revoked::Serial(_) => Some(hex(&name.serial)),
        Revoked::IssuedBefore { .. } => name.agent.as_ref().map(Label::to_string),
    };
    let mut by_value: BTreeMap<String, Vec<Vec<String>>> = BTreeMap::new();
    for Leaf { name, .. } in leaves {
        let Some(value) = value_of(name) else { continue };
        let mut keys = differing_settings(planned, name);
        if value != wanted {
            keys.push(format!("{key} = \"{value}\""));
        }
        by_value.entry(value.to_lowercase()).or_default().push(keys);
    }
    let similar = suggest(&wanted, by_value.keys().map(String::as_str))?;
    let fewest = by_value.get(similar)?.iter().min_by_key(|keys| keys.len())?;
    if fewest.is_empty() { None } else { Some(fewest.join(", ")) }
}

/// Returns the settings `tenant` and `region` for a certificate, where they differ from those of the revocation.
fn differing_settings(planned: &RevocationPlan, name: &LeafName) -> Vec<String> {
    let mut keys = Vec::new();
    if name.tenant != planned.tenant {
        keys.push(format!("tenant = \"{}\"", name.tenant));
    }
    if let Some(region) = &name.region
        && *region != planned.region
    {
        keys.push(format!("region = \"{region}\""));
    }
    keys
}
