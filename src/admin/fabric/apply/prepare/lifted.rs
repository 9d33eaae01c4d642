//! Reports the certificate revocations that earlier bundles have, but the fabric's *plan*, their source file, lacks.
//!
//! A plan from a backup, or one without `administrators`, lifts revocations although nobody meant to. The opposite
//! happens, too: once a tenant's administrators have changed its section, its revocations stay whatever the plan says.

use std::collections::BTreeSet;

use glocal_core::access::bundle::{Bundle, Section};

use super::Work;
use super::signing::EarlierBundles;
use crate::bundle::{Issuers, revocations_for};
use crate::words::some;

impl Work<'_> {
    /// Names the revocations that end with the `next` bundle, and those that stay although the plan lacks them.
    pub(super) fn report_lifted(&mut self, known: &EarlierBundles, next: &Bundle, keys: &Issuers) {
        let of_nodes = known.bundles().flat_map(|earlier| &earlier.head().revocations);
        let lifted = of_nodes.filter(|one| !next.head().revocations.contains(one));
        let lifted: BTreeSet<_> = lifted.map(ToString::to_string).collect();
        if !lifted.is_empty() {
            self.warnings.push(format!("brokers that are no longer revoked: {}", some(lifted.iter())));
        }
        for section in next.sections() {
            let earlier: Vec<_> = known.bundles().filter_map(|of| of.section(section.tenant.as_str())).collect();
            self.warnings.extend(lifted_of_tenant(&earlier, section));
            self.warnings.extend(end_of_administrators(&earlier, section));
            // A controller keeps all revocations, so there is nothing to explain.
            if section.administrators.revision > 0 && self.options.running.is_none() {
                self.note_unplanned(section, keys);
            }
        }
    }

    fn note_unplanned(&mut self, section: &Section, keys: &Issuers) {
        let planned = self.plan.revocations.iter().filter(|planned| planned.tenant == section.tenant);
        let planned: Vec<_> = planned.flat_map(|planned| revocations_for(planned, keys)).collect();
        let kept = some(section.revocations.iter().filter(|one| !planned.contains(one)));
        if !kept.is_empty() {
            self.notes
                .push(format!("tenant '{}' keeps revocations that the plan lacks: {kept}. {WAY_OUT}", section.tenant));
        }
    }
}

const WAY_OUT: &str = "After a change by its administrators, only a plan without 'administrators' lifts a revocation";

fn lifted_of_tenant(earlier: &[&Section], next: &Section) -> Option<String> {
    let lifted = earlier.iter().flat_map(|section| &section.revocations).filter(|one| !next.revocations.contains(one));
    let lifted: BTreeSet<_> = lifted.map(ToString::to_string).collect();
    if lifted.is_empty() {
        return None;
    }
    let text = format!("clients of '{}' that are no longer revoked: {}", next.tenant, some(lifted.iter()));
    let has_administrators = !next.administrators.agents.is_empty();
    Some(if has_administrators { format!("{text}. The re-signer may add them again. {WAY_OUT}") } else { text })
}

fn end_of_administrators(earlier: &[&Section], next: &Section) -> Option<String> {
    let had_some = !earlier.first()?.administrators.agents.is_empty();
    (had_some && next.administrators.agents.is_empty()).then(|| {
        format!(
            "tenant '{}' has no administrators any more, so their rules, grants and revocations end. Before you copy the \
             bundle, add the revocations that must stay to the plan; 'glocal status --json' lists them",
            next.tenant
        )
    })
}
