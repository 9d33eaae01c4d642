//! Reports the certificate revocations that earlier bundles have, but that are missing from the fabric's *plan*, from
//! which bundles are built.
//!
//! A plan from a backup, or a plan without `administrators`, can lift revocations unintentionally. The opposite also
//! happens: once a tenant's administrators have changed its section, its revocations stay regardless of the plan.

use std::collections::BTreeSet;

use glocal_core::access::bundle::{Bundle, Section};

use super::Work;
use super::signing::EarlierBundles;
use crate::bundle::{Issuers, revocations_for};
use crate::words::join_first_few;

impl Work<'_> {
    /// Reports the revocations that the `next` bundle lifts, and the revocations that stay although the plan lacks
    /// them.
    pub(super) fn report_lifted(&mut self, known: &EarlierBundles, next: &Bundle, keys: &Issuers) {
        let of_nodes = known.bundles().flat_map(|earlier| &earlier.head().revocations);
        let lifted = of_nodes.filter(|revocation| !next.head().revocations.contains(revocation));
        let lifted: BTreeSet<_> = lifted.map(ToString::to_string).collect();
        if !lifted.is_empty() {
            self.warnings.push(format!("brokers that are no longer revoked: {}", join_first_few(lifted.iter())));
        }
        for section in next.sections() {
            let earlier: Vec<_> =
                known.bundles().filter_map(|bundle| bundle.section(section.tenant.as_str())).collect();
            self.warnings.extend(lifted_of_tenant(&earlier, section));
            self.warnings.extend(end_of_administrators(&earlier, section));
            // A controller keeps all revocations, so there is nothing to explain.
            if section.administrators.revision > 0 && self.options.running.is_none() {
                self.report_unplanned(section, keys);
            }
        }
    }

    /// Adds a note about the revocations that a section keeps, although the plan lacks them.
    fn report_unplanned(&mut self, section: &Section, keys: &Issuers) {
        let planned = self.plan.revocations.iter().filter(|planned| planned.tenant == section.tenant);
        let planned: Vec<_> = planned.flat_map(|planned| revocations_for(planned, keys)).collect();
        let kept = join_first_few(section.revocations.iter().filter(|revocation| !planned.contains(revocation)));
        if !kept.is_empty() {
            self.notes.push(format!(
                "tenant '{}' keeps revocations that the plan lacks: {kept}. {LIFTING_HINT}",
                section.tenant
            ));
        }
    }
}

const LIFTING_HINT: &str =
    "After a change by its administrators, only a plan without 'administrators' lifts a revocation";

/// Returns a warning about the revocations of a tenant's `earlier` sections that `next` lacks.
fn lifted_of_tenant(earlier: &[&Section], next: &Section) -> Option<String> {
    let lifted = earlier
        .iter()
        .flat_map(|section| &section.revocations)
        .filter(|revocation| !next.revocations.contains(revocation));
    let lifted: BTreeSet<_> = lifted.map(ToString::to_string).collect();
    if lifted.is_empty() {
        return None;
    }
    let text = format!("clients of '{}' that are no longer revoked: {}", next.tenant, join_first_few(lifted.iter()));
    let has_administrators = !next.administrators.agents.is_empty();
    Some(if has_administrators { format!("{text}. The re-signer may add them again. {LIFTING_HINT}") } else { text })
}

/// Returns a warning if `next` removes all administrators of a tenant.
fn end_of_administrators(earlier: &[&Section], next: &Section) -> Option<String> {
    let had_administrators = !earlier.first()?.administrators.agents.is_empty();
    if !had_administrators || !next.administrators.agents.is_empty() {
        return None;
    }
    Some(format!(
        "tenant '{}' has no administrators any more, so their rules, grants and revocations end. Before you copy the \
             bundle, add the revocations that must stay to the plan; 'glocal status --json' lists them",
        next.tenant
    ))
}
