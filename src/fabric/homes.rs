//! The last home of each tenant's streams, with its generation.
//!
//! A bundle forgets a home when the plan no longer has it, but the broker still has the streams. The file `bundle/homes` therefore
//! remembers all homes, one per line: `<tenant> <broker> <generation>`.

use std::collections::BTreeMap;

use glocal_core::access::bundle::{Bundle, StreamTerms};
use glocal_core::name::{NodeId, TenantId};

use crate::files::state_lines;
use crate::plan::Plan;

/// Generation and broker of each tenant's last home.
#[derive(Clone, Default)]
pub(crate) struct Homes(BTreeMap<TenantId, (u32, NodeId)>);

impl Homes {
    pub(crate) fn parse(file: &[u8]) -> Result<Self, String> {
        let entry = |line: &str| {
            let (tenant, rest) = line.split_once(' ')?;
            let (home, generation) = rest.split_once(' ')?;
            Some((TenantId::parse(tenant).ok()?, (generation.parse().ok()?, NodeId::parse(home).ok()?)))
        };
        let wrong = |number| format!("line {number} is not '<tenant> <broker> <generation>'; restore the file");
        let entries = state_lines(file)?.into_iter().map(|(number, line)| entry(&line).ok_or_else(|| wrong(number)));
        entries.collect::<Result<_, _>>().map(Self)
    }

    pub(crate) fn render(&self) -> String {
        self.0.iter().map(|(tenant, (generation, home))| format!("{tenant} {home} {generation}\n")).collect()
    }

    /// Adds the homes of a bundle, unless later generations are known.
    pub(crate) fn add(&mut self, bundle: &Bundle) {
        for section in bundle.sections() {
            let Some(terms) = &section.streams else { continue };
            if self.0.get(&section.tenant).is_none_or(|(known, _)| *known <= terms.generation) {
                self.0.insert(section.tenant.clone(), (terms.generation, terms.home.clone()));
            }
        }
    }

    /// Takes the homes of a plan. Returns a note for each home that moves, and each home of `held` that the plan lacks.
    pub(crate) fn follow(&mut self, plan: &Plan, held: Option<&Bundle>) -> Vec<String> {
        let mut notes = Vec::new();
        for tenant in &plan.tenants {
            let id = &tenant.id;
            if let Some(StreamTerms { home, .. }) = &tenant.streams {
                let (generation, last) = self.0.entry(id.clone()).or_insert_with(|| (1, home.clone()));
                if last != home {
                    notes.push(format!(
                        "tenant '{id}': its home moves; run 'glocal stream export --close' on {last} before it gets \
                         this bundle, then 'glocal stream import' on {home}"
                    ));
                    *generation = generation.saturating_add(1);
                    *last = home.clone();
                }
            } else if let Some(old) = held.and_then(|held| held.section(id.as_str())?.streams.as_ref()) {
                let home = &old.home;
                notes.push(format!("tenant '{id}' no longer has streams; to keep them, set home = \"{home}\""));
            }
        }
        notes
    }

    /// Returns the last home of a tenant.
    pub(crate) fn last(&self, tenant: &TenantId) -> Option<&NodeId> {
        self.0.get(tenant).map(|(_, home)| home)
    }

    pub(crate) fn generation(&self, tenant: &TenantId) -> u32 {
        self.0.get(tenant).map_or(1, |(generation, _)| *generation)
    }
}
