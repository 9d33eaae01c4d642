//! The last home of each tenant's streams, with its generation.
//!
//! A bundle forgets a home when the plan no longer has it, but the broker still has the streams. The file `bundle/homes` therefore
//! remembers all homes, one per line: `<tenant> <broker> <generation>`.

use std::collections::BTreeMap;

use glocal_core::access::bundle::{Bundle, StreamTerms};
use glocal_core::name::{NodeId, TenantId};

use crate::files::state_lines;
use crate::plan::Plan;

/// Last home of each tenant.
#[derive(Clone, Default)]
pub(crate) struct Homes(BTreeMap<TenantId, Home>);

#[derive(Clone)]
struct Home {
    broker: NodeId,
    /// Number that rises with each move, from 1.
    generation: u32,
}

fn parse_line(line: &str) -> Option<(TenantId, Home)> {
    let (tenant, rest) = line.split_once(' ')?;
    let (broker, generation) = rest.split_once(' ')?;
    let home = Home { broker: NodeId::parse(broker).ok()?, generation: generation.parse().ok()? };
    Some((TenantId::parse(tenant).ok()?, home))
}

impl Homes {
    pub(crate) fn parse(file: &[u8]) -> Result<Self, String> {
        let mut homes = BTreeMap::new();
        for (number, line) in state_lines(file)? {
            let Some((tenant, home)) = parse_line(&line) else {
                return Err(format!("line {number} is not '<tenant> <broker> <generation>'; restore the file"));
            };
            homes.insert(tenant, home);
        }
        Ok(Self(homes))
    }

    pub(crate) fn render(&self) -> String {
        self.0.iter().map(|(tenant, home)| format!("{tenant} {} {}\n", home.broker, home.generation)).collect()
    }

    /// Adds the homes of a bundle, unless later generations are known.
    pub(crate) fn add(&mut self, bundle: &Bundle) {
        for section in bundle.sections() {
            let Some(terms) = &section.streams else { continue };
            if self.0.get(&section.tenant).is_none_or(|known| known.generation <= terms.generation) {
                let home = Home { broker: terms.home.clone(), generation: terms.generation };
                self.0.insert(section.tenant.clone(), home);
            }
        }
    }

    /// Takes the homes of a plan. Returns a note for each home that moves, and each home of `held` that the plan lacks.
    pub(crate) fn follow(&mut self, plan: &Plan, held: Option<&Bundle>) -> Vec<String> {
        let mut notes = Vec::new();
        for tenant in &plan.tenants {
            let id = &tenant.id;
            if let Some(StreamTerms { home, .. }) = &tenant.streams {
                let first = || Home { broker: home.clone(), generation: 1 };
                let Home { broker: last, generation } = self.0.entry(id.clone()).or_insert_with(first);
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
        self.0.get(tenant).map(|home| &home.broker)
    }

    pub(crate) fn generation(&self, tenant: &TenantId) -> u32 {
        self.0.get(tenant).map_or(1, |home| home.generation)
    }
}
