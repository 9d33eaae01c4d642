//! Warns about the effects of optional features (*extensions*) in a tenant's *section*, its part of the bundle.
//! Adding or removing one can interrupt sessions, and a tenant's own CA may expire.

use glocal_core::access::bundle::{Bundle, Section};

use super::Work;
use super::leaves::is_ageing;
use super::signing::EarlierBundles;
use crate::inspect::date;
use crate::own_ca;
use crate::pki::BACKDATE_SECONDS;
use crate::words::join_first_few;

impl Work<'_> {
    /// Warns of the effects of the `next` bundle's extensions.
    pub(super) fn warn_of_extensions(&mut self, known: &EarlierBundles, next: &Bundle) {
        // A new fabric has no brokers yet, so it needs no warning. Compare with the newest bundle, because an
        // administrator's rules can add extensions that the directory's bundle lacks.
        if let Some(last) = known.bundles().max_by_key(|bundle| bundle.head().version) {
            self.warn_of_types(last, next);
        }
        for section in next.sections() {
            self.warn_of_dates(section);
        }
    }

    fn warn_of_types(&mut self, last: &Bundle, next: &Bundle) {
        let mut interrupted = Vec::new();
        for section in next.sections() {
            let types = section.critical_types();
            let before = last.section(section.tenant.as_str()).map(Section::critical_types);
            if before.is_some_and(|before| before != types) {
                interrupted.push(&section.tenant);
            }
            if !section.is_sealed() && last.section(section.tenant.as_str()).is_some_and(Section::is_sealed) {
                self.warnings.push(format!(
                    "{} is not sealed any more: every broker on the way can read its payloads",
                    section.tenant
                ));
            }
        }
        // A single broker gets the whole bundle at once.
        if !interrupted.is_empty() && last.head().nodes.len() > 1 {
            self.warnings.push(format!(
                "a broker keeps the old rules of {} for a few seconds after it has learnt of this change. If a failing \
                 link delays the new rules, that broker closes the tenant's sessions until they arrive",
                join_first_few(interrupted.into_iter())
            ));
        }
    }

    /// Warns about a tenant's own CAs that are not valid yet or expire soon. An expired CA is not a conflict, because
    /// one tenant must not prevent the operator from changing the fabric.
    fn warn_of_dates(&mut self, section: &Section) {
        let cas = own_ca::certificates(section);
        for ca in &cas {
            let is_renewed = cas.iter().any(|other| other.key_id == ca.key_id && other.not_after > ca.not_after);
            let state = if ca.not_before.0 > self.now.0.saturating_add(BACKDATE_SECONDS) {
                format!("is not valid before {}; brokers refuse its clients until then", date(ca.not_before))
            } else if !is_renewed && is_ageing(ca.not_before, ca.not_after, self.now) {
                format!("ends at {}, and its clients with it; ask for a new certificate of the CA", date(ca.not_after))
            } else {
                continue;
            };
            self.warnings.push(format!("own CA '{}' of tenant '{}' {state}", own_ca::subject(ca), section.tenant));
        }
    }
}
