//! Warns about the effects of optional features (*extensions*) in a tenant's *section*, its part of the bundle. Older
//! brokers may be unable to read an extension, and a tenant's own CA may expire.

use std::path::Path;

use glocal_core::access::bundle::{Bundle, Section};
use glocal_files::PUBLIC;

use super::Work;
use super::leaves::is_ageing;
use super::signing::EarlierBundles;
use crate::ApplyError;
use crate::inspect::date;
use crate::own_ca;
use crate::pki::BACKDATE_SECONDS;
use crate::plan::{brokers_with_new_lines, brokers_with_new_traffic};
use crate::words::{join, join_first_few};

/// File with the release that has created a fabric without a controller. Releases before 0.11.0 do not write it.
const FIRST_RELEASE: &str = "bundle/first-release";
const FIRST_RELEASE_BYTES_MAX: usize = 1024;
const THIS_RELEASE: &str = concat!(env!("CARGO_PKG_VERSION"), "\n");

impl Work<'_> {
    /// Warns of the effects of the `next` bundle's extensions.
    pub(super) fn warn_of_extensions(&mut self, known: &EarlierBundles, next: &Bundle) -> Result<(), ApplyError> {
        let first_release = self.first_release(known)?;
        // A controller checks the releases of its brokers itself.
        let has_controller = self.options.running.is_some();
        // A new fabric has no brokers yet, so it needs no warning. Compare with the newest bundle, because an
        // administrator's rules can add extensions that the directory's bundle lacks.
        if let Some(last) = known.bundles().max_by_key(|bundle| bundle.head().version) {
            let may_have_older_brokers = first_release.as_deref() != Some(THIS_RELEASE.as_bytes());
            self.warn_of_types(last, next, may_have_older_brokers && !has_controller);
            if first_release.is_none() && !has_controller {
                self.warn_of_traffic(last, next);
            }
        }
        for section in next.sections() {
            self.warn_of_dates(section);
        }
        Ok(())
    }

    /// Returns the contents of [`FIRST_RELEASE`], and writes that file for a new fabric. No broker is assumed to be
    /// older than its fabric.
    fn first_release(&mut self, known: &EarlierBundles) -> Result<Option<Vec<u8>>, ApplyError> {
        let existing = self.read(Path::new(FIRST_RELEASE), FIRST_RELEASE_BYTES_MAX)?;
        let is_new_fabric = known.last().is_none() && known.highest() == 0;
        let release = match &existing {
            Some(release) => release.clone(),
            None if is_new_fabric && self.options.running.is_none() => THIS_RELEASE.into(),
            None => return Ok(None),
        };
        let what = "release that has created the fabric".to_owned();
        self.put(FIRST_RELEASE.into(), what, existing, release.clone(), PUBLIC);
        Ok(Some(release))
    }

    fn warn_of_types(&mut self, last: &Bundle, next: &Bundle, are_releases_unknown: bool) {
        let mut extended = Vec::new();
        let mut interrupted = Vec::new();
        for section in next.sections() {
            let types = section.critical_types();
            let before = last.section(section.tenant.as_str()).map(Section::critical_types);
            if types.iter().any(|kind| !before.as_ref().is_some_and(|before| before.contains(kind))) {
                extended.push(&section.tenant);
            }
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
        if !extended.is_empty() && are_releases_unknown {
            self.warnings.push(format!(
                "brokers of older releases refuse the new rules of {}, and every bundle file that contains them; \
                 upgrade the brokers of this tenant first",
                join_first_few(extended.into_iter())
            ));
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

    /// Warns about new traffic settings in a fabric without a controller, where the brokers' releases are unknown.
    fn warn_of_traffic(&mut self, last: &Bundle, next: &Bundle) {
        let traffic = next.edge_traffic();
        let brokers = brokers_with_new_traffic(&last.edge_traffic(), &traffic);
        if !brokers.is_empty() {
            self.warnings.push(format!(
                "releases before 0.10.0 ignore the rates and metrics of the plan's edges; check the release of {}",
                join(brokers.iter())
            ));
        }
        let lines = next.lines();
        let brokers = brokers_with_new_lines(&last.lines(), &lines);
        if !brokers.is_empty() {
            self.warnings.push(format!(
                "releases before 0.11.0 ignore uplink_rate and downlink_rate; check the release of {}",
                join(brokers.iter())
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
