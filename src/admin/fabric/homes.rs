//! Remembers each tenant's last *home*, the broker that stores its streams, and the home's *generation*, a number that
//! grows when the home moves.
//!
//! A bundle drops a home when the plan no longer has it, but the broker still has the streams. The file `bundle/homes`
//! therefore records all homes, one per line: `<tenant> <broker> <generation>`. A cell has `[<broker>, <broker>]` in
//! place of the broker.

use std::collections::BTreeMap;

use glocal_core::access::bundle::{Bundle, Home, StreamTerms};
use glocal_core::name::TenantId;

use crate::files::state_lines_up_to;
use crate::plan::{Plan, home_as_toml};
use crate::stores::{Stores, is_named_after, parse_home};

/// Version of a file that names a cell.
const VERSION_WITH_CELLS: u64 = 2;
/// Generation of a tenant's first home.
const FIRST_GENERATION: u32 = 1;

/// Last home of each tenant.
#[derive(Clone, Default)]
pub(crate) struct Homes(BTreeMap<TenantId, LastHome>);

#[derive(Clone)]
struct LastHome {
    home: Home,
    /// Number that rises with each move, from 1.
    generation: u32,
}

fn parse_line(line: &str) -> Option<(TenantId, LastHome)> {
    let (tenant, rest) = line.split_once(' ')?;
    let (home, generation) = rest.rsplit_once(' ')?;
    let home = parse_home(home)?;
    Some((TenantId::parse(tenant).ok()?, LastHome { home, generation: generation.parse().ok()? }))
}

/// Returns the broker on which the commands for a home's streams run, in words.
fn command_location(home: &Home) -> String {
    if home.is_cell() { format!("the active broker of {home}") } else { home.to_string() }
}

impl Homes {
    pub(crate) fn parse(file: &[u8]) -> Result<Self, String> {
        let mut homes = BTreeMap::new();
        for (number, line) in state_lines_up_to(file, VERSION_WITH_CELLS)? {
            let Some((tenant, home)) = parse_line(&line) else {
                return Err(format!("line {number} is not '<tenant> <broker> <generation>'; restore the file"));
            };
            homes.insert(tenant, home);
        }
        Ok(Self(homes))
    }

    pub(crate) fn render(&self) -> String {
        let has_cell = self.0.values().any(|last| last.home.is_cell());
        let mut text = if has_cell { format!("format {VERSION_WITH_CELLS}\n") } else { String::new() };
        text.extend(self.0.iter().map(|(tenant, last)| format!("{tenant} {} {}\n", last.home, last.generation)));
        text
    }

    /// Adds the homes of a bundle, unless later generations are known.
    pub(crate) fn add(&mut self, bundle: &Bundle) {
        for section in bundle.sections() {
            let Some(terms) = &section.streams else { continue };
            if self.0.get(&section.tenant).is_none_or(|known| known.generation <= terms.generation) {
                let last = LastHome { home: terms.home.clone(), generation: terms.generation };
                self.0.insert(section.tenant.clone(), last);
            }
        }
    }

    /// Adds all homes to `stores`.
    pub(crate) fn add_to(&self, stores: &mut Stores) {
        for (tenant, last) in &self.0 {
            stores.history_mut(tenant).add(None, &last.home, last.generation);
        }
    }

    /// Updates the homes from a plan, and adds the new ones to `stores`. Returns a note for each home that moves or
    /// waits, and for each home in the `held` bundle that the plan lacks.
    pub(crate) fn update_from_plan(&mut self, plan: &Plan, held: Option<&Bundle>, stores: &mut Stores) -> Vec<String> {
        let mut notes = Vec::new();
        for tenant in &plan.tenants {
            let id = &tenant.id;
            if let Some(StreamTerms { home, .. }) = &tenant.streams {
                let first = || LastHome { home: home.clone(), generation: FIRST_GENERATION };
                let LastHome { home: last, generation } = self.0.entry(id.clone()).or_insert_with(first);
                let history = stores.history_mut(id);
                if history.is_disowned(None, *generation) {
                    notes.push(format!(
                        "tenant '{id}': its home waits until you run 'glocal stream erase {id}' on {}, which deletes \
                         any streams of the removed tenant there",
                        command_location(home)
                    ));
                    *generation = history.highest_generation().saturating_add(1);
                } else if !last.shares_store_with(home) {
                    notes.push(format!(
                        "tenant '{id}': its home moves; run 'glocal stream export --close' on {} before it gets \
                         this bundle, then 'glocal stream import' on {}",
                        command_location(last),
                        command_location(home)
                    ));
                    // The new generation must also exceed that of any earlier store on the new broker.
                    let (former, site) = stores.history_mut(id).last_at(home).unwrap_or_default();
                    if is_named_after(site, home) {
                        notes.push(format!(
                            "tenant '{id}': if {home} has stored MQTT sessions, the import needs --replace, which \
                             deletes them"
                        ));
                    } else if let Some(site) = site {
                        notes.push(format!(
                            "tenant '{id}': {home} may still have the streams of site '{site}'. The import then needs \
                             --replace, which deletes them; first save them there with 'glocal stream export'"
                        ));
                    }
                    *generation = former.max(*generation).saturating_add(1);
                }
                last.clone_from(home);
                stores.history_mut(id).add(None, home, *generation);
            } else if let Some(old) = held.and_then(|held| held.section(id.as_str())?.streams.as_ref()) {
                let home = home_as_toml(&old.home);
                notes.push(format!("tenant '{id}' no longer has streams; to keep them, set home = {home}"));
            }
        }
        notes
    }

    /// Returns the last home of a tenant.
    pub(crate) fn last(&self, tenant: &TenantId) -> Option<&Home> {
        self.0.get(tenant).map(|last| &last.home)
    }

    pub(crate) fn generation(&self, tenant: &TenantId) -> u32 {
        self.0.get(tenant).map_or(FIRST_GENERATION, |last| last.generation)
    }
}
