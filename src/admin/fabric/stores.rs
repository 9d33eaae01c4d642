//! Records which brokers have stored each tenant's streams, as its main store (*home*) or as an additional store
//! (*site*). This history determines a site's *generation*, a number that grows when a store moves.
//!
//! A broker keeps a tenant's streams when it stops being the tenant's home or site, and serves those streams only in
//! their original generation. A store that moves to a broker therefore gets a generation above all that the broker has
//! had, and above the store's own last generation. The broker then waits for an import or an erase. As a result, the
//! broker never serves the streams of one store as those of another, and a moved site never starts empty by accident.
//!
//! A *session store*, which has only MQTT sessions, is recorded like a site. It is named after its broker. If a site is
//! added to its broker or removed from it, the store keeps its generation, and so its sessions.
//!
//! The file `bundle/stores` has one line for each store and generation: `<tenant> <site or "home"> <broker>
//! <generation>`. The file is created with the first move or the first site.
//!
//! A store is *disowned* if it belongs to a removed tenant whose name another tenant has taken. Its line ends with the
//! word `disowned`. The new tenant never gets that generation, even if it gets the same site years later.

use std::collections::{BTreeMap, BTreeSet};

use glocal_core::access::bundle::{Bundle, Home, Site};
use glocal_core::name::{NodeId, SiteName, TenantId};

use crate::files::state_lines_up_to;
use crate::plan::{Plan, TenantPlan};

/// Version of a file that has a disowned store.
const VERSION_WITH_DISOWNED: u64 = 2;
/// End of a disowned store's line.
const DISOWNED: &str = " disowned";

/// The stores of all tenants.
#[derive(Clone, Default)]
pub(crate) struct Stores(BTreeMap<TenantId, History>);

/// The stores that a tenant's name has had, by generation and site. The home has no site.
#[derive(Clone, Default)]
pub(crate) struct History {
    brokers: BTreeMap<(u32, Option<SiteName>), Home>,
    disowned: BTreeSet<(u32, Option<SiteName>)>,
}

/// Parses a broker, or a cell as `[<broker>, <broker>]`.
pub(crate) fn parse_home(text: &str) -> Option<Home> {
    match text.strip_prefix('[') {
        Some(list) => Home::parse_cell(list.strip_suffix(']')?),
        None => NodeId::parse(text).ok().map(Home::from),
    }
}

impl Stores {
    pub(crate) fn parse(file: &[u8]) -> Result<Self, String> {
        let mut stores = Self::default();
        for (number, line) in state_lines_up_to(file, VERSION_WITH_DISOWNED)? {
            let wrong = || format!("line {number} is not '<tenant> <site> <broker> <generation>'; restore the file");
            stores.add_line(&line).ok_or_else(wrong)?;
        }
        Ok(stores)
    }

    fn add_line(&mut self, line: &str) -> Option<()> {
        let (tenant, rest) = line.split_once(' ')?;
        let (site, rest) = rest.split_once(' ')?;
        let unmarked = rest.strip_suffix(DISOWNED);
        let (home, generation) = unmarked.unwrap_or(rest).rsplit_once(' ')?;
        let (site, generation) = (SiteName::parse_store(site).ok()?, generation.parse().ok()?);
        let history = self.history_mut(&TenantId::parse(tenant).ok()?);
        history.add(site.as_ref(), &parse_home(home)?, generation);
        if unmarked.is_some() {
            history.disowned.insert((generation, site));
        }
        Some(())
    }

    /// Returns the text of the file. Tenants that have had only one store are omitted, because `bundle/homes` records
    /// them.
    pub(crate) fn render(&self) -> String {
        let mut lines = Vec::new();
        if self.0.values().any(|history| !history.disowned.is_empty()) {
            lines.push(format!("format {VERSION_WITH_DISOWNED}\n"));
        }
        for (tenant, History { brokers, disowned }) in &self.0 {
            if brokers.len() < 2 && disowned.is_empty() {
                continue;
            }
            for (key @ (generation, site), home) in brokers {
                let mark = if disowned.contains(key) { DISOWNED } else { "" };
                lines.push(format!("{tenant} {} {home} {generation}{mark}\n", SiteName::store_name(site.as_ref())));
            }
        }
        lines.concat()
    }

    pub(crate) fn history_mut(&mut self, tenant: &TenantId) -> &mut History {
        self.0.entry(tenant.clone()).or_default()
    }

    /// Adds the stores of a bundle.
    pub(crate) fn add(&mut self, bundle: &Bundle) {
        for section in bundle.sections() {
            for store in section.all_stores() {
                self.history_mut(&section.tenant).add(store.site, &store.terms.home, store.terms.generation);
            }
        }
    }

    /// Updates the history with the sites of a plan. Returns a note for each site that needs the operator's action, and
    /// for each site in the `held` bundle that the plan lacks.
    pub(crate) fn update_from_plan(&mut self, plan: &Plan, held: Option<&Bundle>) -> Vec<String> {
        let mut notes = Vec::new();
        let session_brokers = plan.session_brokers();
        for section in held.into_iter().flat_map(Bundle::sections) {
            let id = &section.tenant;
            let planned = plan.tenants.iter().find(|tenant| tenant.id == *id);
            let is_removed = |site: &&Site| planned.is_none_or(|tenant| tenant.site(&site.name).is_none());
            for site @ Site { name, terms } in section.sites().iter().filter(is_removed) {
                let keeps_sessions =
                    session_brokers.get(id).zip(site.broker()).is_some_and(|(all, broker)| all.contains(&broker));
                let rest = if keeps_sessions {
                    "its MQTT sessions stay in use".to_owned()
                } else {
                    format!("'glocal stream erase {id}' there deletes them")
                };
                notes.push(format!(
                    "tenant '{id}': site '{name}' ends, and its messages are no longer copied. Its streams stay on {}, \
                     and return with the site; {rest}",
                    terms.home
                ));
            }
        }
        for tenant in &plan.tenants {
            let id = &tenant.id;
            for site in &tenant.sites {
                let is_added = held.is_some_and(|held| {
                    held.section(id.as_str()).is_none_or(|section| section.store_named(site.name.as_str()).is_none())
                });
                if is_added && self.history_mut(id).is_in_place(site) {
                    let terms = &site.terms;
                    notes.push(format!(
                        "tenant '{id}': site '{}' returns, with the streams that its broker still has, but its earlier quotas are forgotten. It now has \
                         stream_bytes = {}, streams_max = {} and consumers_max = {}",
                        site.name, terms.stream_bytes, terms.streams_max, terms.consumers_max
                    ));
                }
                notes.extend(
                    self.history_mut(id)
                        .assign_generation(id, site)
                        .iter()
                        .map(|note| format!("tenant '{id}': {note}")),
                );
            }
            for broker in session_brokers.get(id).into_iter().flatten() {
                notes.extend(self.history_mut(id).assign_session_store(tenant, broker));
            }
        }
        notes
    }

    /// Returns the session store that [`Self::update_from_plan`] has given to a broker.
    pub(crate) fn session_store(&self, tenant: &TenantId, broker: &NodeId) -> Site {
        let mut store = Site::new(SiteName::of_broker(broker), broker.clone());
        if let Some((generation, Some(name))) =
            self.0.get(tenant).and_then(|history| history.last_at(&store.terms.home))
        {
            store.name = name.clone();
            store.terms.generation = generation;
        }
        store
    }

    pub(crate) fn generation(&self, tenant: &TenantId, site: &SiteName) -> u32 {
        self.0.get(tenant).and_then(|history| history.last_of(site)).map_or(1, |(generation, _)| generation)
    }
}

impl History {
    pub(crate) fn add(&mut self, site: Option<&SiteName>, home: &Home, generation: u32) {
        self.brokers.insert((generation, site.cloned()), home.clone());
    }

    /// Marks the stores for whose site and generation `is_chosen` returns true as those of a removed tenant.
    pub(crate) fn disown(&mut self, is_chosen: impl Fn(Option<&SiteName>, u32) -> bool) {
        let chosen = self.brokers.keys().filter(|(generation, site)| is_chosen(site.as_ref(), *generation));
        self.disowned.extend(chosen.cloned());
    }

    /// Returns true if this store belongs to a removed tenant.
    pub(crate) fn is_disowned(&self, site: Option<&SiteName>, generation: u32) -> bool {
        self.disowned.contains(&(generation, site.cloned()))
    }

    /// Returns the highest generation of all stores, or 0.
    pub(crate) fn highest_generation(&self) -> u32 {
        self.brokers.last_key_value().map_or(0, |((generation, _), _)| *generation)
    }

    /// Returns the generation and the site of the last store at a broker or cell.
    pub(crate) fn last_at(&self, place: &Home) -> Option<(u32, Option<&SiteName>)> {
        let here = self.brokers.iter().filter(|(_, home)| *home == place).map(|(store, _)| store);
        // A site has the generation of the session store that it has replaced.
        let (generation, site) =
            here.max_by_key(|(generation, site)| (*generation, !is_named_after(site.as_ref(), place)))?;
        Some((*generation, site.as_ref()))
    }

    fn last_of(&self, name: &SiteName) -> Option<(u32, &Home)> {
        let ((generation, _), home) = self.brokers.iter().rfind(|((_, site), _)| site.as_ref() == Some(name))?;
        Some((*generation, home))
    }

    /// Returns the last generation of the home whose broker is unknown, or 0. An older directory lacks the previous
    /// broker after a move.
    fn last_unrecorded_generation(&self) -> u32 {
        self.brokers.keys().find(|(_, site)| site.is_none()).map_or(0, |(generation, _)| generation.saturating_sub(1))
    }

    /// Returns true if a site is the tenant's own, has not moved, and no other store has used its broker since.
    fn is_in_place(&self, site: &Site) -> bool {
        let found = self.last_at(&site.terms.home);
        self.last_of(&site.name).is_some_and(|(generation, _)| {
            found == Some((generation, Some(&site.name))) && !self.is_disowned(Some(&site.name), generation)
        })
    }

    /// Assigns a generation to a site. Returns notes about the operator's steps for which its broker will wait.
    fn assign_generation(&mut self, tenant: &TenantId, site: &Site) -> Vec<String> {
        let name = &site.name;
        let broker = &site.terms.home;
        let last = self.last_of(name);
        let found = self.last_at(broker);
        if self.is_in_place(site) {
            return Vec::new();
        }
        if let Some((generation, store)) = found
            && last.is_none()
            && is_named_after(store, broker)
            && !self.is_disowned(store, generation)
        {
            self.add(Some(name), broker, generation);
            return Vec::new();
        }
        let mut notes = Vec::new();
        let own_last = last.filter(|(generation, _)| !self.is_disowned(Some(name), *generation));
        let moved_from = own_last.map(|(_, from)| from).filter(|from| *from != broker);
        if let Some(from) = moved_from {
            notes.push(format!(
                "site '{name}' moves; run 'glocal stream export --close' on {from} before it gets this bundle, then \
                 'glocal stream import' on {broker}. To start without streams, run 'glocal stream erase {tenant}' there"
            ));
        }
        // The broker may still hold the streams of another store.
        let former = match found {
            Some((generation, site)) if self.is_disowned(site, generation) => Some("the removed tenant".to_owned()),
            None if last.is_some() && own_last.is_none() => Some("the removed tenant".to_owned()),
            Some((_, store)) if is_named_after(store, broker) => Some("its store of MQTT sessions".to_owned()),
            Some((_, Some(other))) => Some(format!("site '{other}'")),
            Some((_, None)) => Some("the home".to_owned()),
            None if moved_from.is_none() && self.last_unrecorded_generation() > 0 => Some("an earlier home".to_owned()),
            None => None,
        };
        if let Some(former) = former {
            notes.push(format!(
                "{broker} may still have the streams of {former}, so site '{name}' waits. There, 'glocal stream export' \
                 saves them, 'glocal stream import --replace' gives the site those of an export, and 'glocal stream erase \
                 {tenant}' starts it without streams"
));
        }
        // The new generation exceeds both the broker's last one and the site's last one.
        let at_broker = match found {
            Some((generation, _)) => generation,
            None => self.last_unrecorded_generation(),
        };
        let generation = at_broker.max(last.map_or(0, |(generation, _)| generation));
        self.add(Some(name), broker, generation.saturating_add(1));
        notes
    }

    /// Assigns a name and a generation to the session store of a broker. Returns a note if the store may have to wait
    /// for the operator.
    fn assign_session_store(&mut self, tenant: &TenantPlan, broker: &NodeId) -> Option<String> {
        let place = Home::from(broker.clone());
        let found = self.last_at(&place);
        // The store continues the last one here, unless that was the home, or is a site that has moved away.
        if let Some((_, Some(name))) = found
            && tenant.site(name).is_none()
            && self.is_in_place(&Site::new(name.clone(), broker.clone()))
        {
            return None;
        }
        let id = &tenant.id;
        let note = found.map(|_| {
            format!(
                "tenant '{id}': if {broker} still has the data of an earlier store, it refuses the tenant's MQTT clients \
                 until you run 'glocal stream erase {id}' there"
            )
        });
        let generation = found.map_or_else(|| self.last_unrecorded_generation(), |(generation, _)| generation);
        self.add(Some(&SiteName::of_broker(broker)), &place, generation.saturating_add(1));
        note
    }
}

/// Returns true if a store has the name that a new session store would get at this place.
pub(crate) fn is_named_after(store: Option<&SiteName>, place: &Home) -> bool {
    matches!(place, Home::Broker(broker) if store == Some(&SiteName::of_broker(broker)))
}
