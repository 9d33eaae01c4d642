//! Parses and checks where a fabric's plan stores each tenant's streams. The `home` setting names one broker, or a
//! *cell* of brokers that share a PostgreSQL database.
//!
//! This module also reads the settings that connect a broker of a cell to its database.

use std::collections::{BTreeMap, BTreeSet};

use glocal_core::access::bundle::{Home, StreamTerms};
use glocal_core::limits::CELL_BROKERS_MAX;
use glocal_core::name::{NodeId, TenantId};
use glocal_settings::{At, RawValue, Reader};

use super::names::{ReadName as _, node_name};
use super::omitted::{QUOTA_WITHOUT_HOME, Quotas};
use super::{NodePlan, Plan, TenantPlan};
use crate::plan::tenants_of;
use crate::plan::values::known_node;
use crate::plan::values::{OFF, distinct};

const KEY: &str = "home";
const STORE: &str = "stream_store";

/// Settings of a `[[node]]` that are copied to its configuration. The broker checks their values.
const STORE_KEYS: [&str; 6] = [
    STORE,
    "stream_store_ca",
    "stream_store_password_file",
    "stream_store_client_certificate",
    "stream_store_client_key_file",
    "stream_key_file",
];

impl TenantPlan {
    /// Returns the brokers that store its streams.
    pub fn home_brokers(&self) -> &[NodeId] {
        self.streams.as_ref().map_or(&[], |terms| terms.home.brokers())
    }
}

impl Plan {
    /// Returns the home for a new tenant at a broker. If the broker is in a cell, that is the whole cell.
    pub fn home_at(&self, broker: &NodeId) -> Home {
        let mut homes = self.tenants.iter().filter_map(|tenant| Some(&tenant.streams.as_ref()?.home));
        let known = homes.find(|home| home.contains(broker)).cloned();
        known.or_else(|| self.node(broker)?.own_home()).unwrap_or_else(|| broker.clone().into())
    }
}

impl NodePlan {
    /// Returns the home that consists of this broker alone.
    fn own_home(&self) -> Option<Home> {
        if self.store.contains_key(STORE) { Home::cell(vec![self.id.clone()]) } else { Some(self.id.clone().into()) }
    }
}

/// Formats a home as the TOML value of the `home` setting.
pub(crate) fn home_as_toml(home: &Home) -> String {
    let names = crate::words::join(home.brokers().iter().map(|broker| format!("\"{broker}\"")));
    if home.is_cell() { format!("[{names}]") } else { names }
}

/// Reads the [`STORE_KEYS`] of a broker.
pub(super) fn read_store(table: &Reader<'_>, joins: bool) -> BTreeMap<&'static str, String> {
    let mut settings = BTreeMap::new();
    for key in STORE_KEYS {
        let Some(text) = table.string(key) else { continue };
        if joins {
            text.report("an apply writes no files for a broker that joins; set the key in its own configuration");
        } else if key == STORE && has_password(&text.value) {
            text.report("must not contain a password; put it into the file that stream_store_password_file names");
        }
        settings.insert(key, text.value);
    }
    settings
}

fn has_password(url: &str) -> bool {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    rest.split_once('@').is_some_and(|(user, _)| user.contains(':')) || rest.contains("password=")
}

/// Returns the home that a tenant's table names, if it is valid.
pub(super) fn read_home<'a>(table: &Reader<'a>, nodes: &[NodePlan]) -> Option<At<'a, Home>> {
    let at = table.value(KEY)?;
    let known = |text: At<'a, String>| text.name(node_name).filter(|name| known_node(name, nodes).is_some());
    let RawValue::List(items) = at.value else {
        let name = known(table.string(KEY).filter(|text| text.value != OFF)?)?;
        return Some(name.with(name.value.clone().into()));
    };
    if !(1..=CELL_BROKERS_MAX).contains(&items.len()) {
        at.report(format!("a cell has 1 to {CELL_BROKERS_MAX} brokers; for a tenant without streams, set \"{OFF}\""));
    }
    let names: Vec<_> = table.strings(KEY)?.into_iter().filter_map(known).collect();
    let brokers = distinct(&names, "broker");
    // Ignore a list with invalid entries, because a partial cell would only cause follow-up errors.
    if brokers.len() != items.len() {
        return None;
    }
    Home::cell(brokers).map(|cell| at.with(cell))
}

/// Returns the terms of a tenant's streams. Without the `home` setting, an apply may still find a home in its
/// directory.
pub(super) fn read_streams(table: &Reader<'_>, home: Option<&At<'_, Home>>, nodes: &[NodePlan]) -> Option<StreamTerms> {
    let quotas = Quotas::read(table);
    let home = match (table.value(KEY), nodes) {
        (Some(at), _) if at.value.text() == Some(OFF) => {
            Quotas::first_position(table)?.report(QUOTA_WITHOUT_HOME);
            return None;
        }
        (Some(_), _) => home?.value.clone(),
        (None, [only]) => only.own_home()?,
        (None, _) => return None,
    };
    Some(quotas.terms_at(home))
}

/// Reports the mistakes of explicit homes, and removes every home that does not carry its tenant. `named` has one entry
/// for each tenant, which is `None` unless the tenant has a valid `home` setting.
pub(super) fn check_homes(plan: &mut Plan, named: &[Option<At<'_, Home>>]) {
    let brokers: BTreeSet<_> = plan.tenants.iter().flat_map(TenantPlan::home_brokers).collect();
    let carried: BTreeMap<_, _> =
        brokers.into_iter().map(|broker| (broker.clone(), BTreeSet::from_iter(tenants_of(plan, broker)))).collect();
    for (tenant, named) in plan.tenants.iter_mut().zip(named) {
        let id = &tenant.id;
        let is_stray = |broker: &&NodeId| id.is_shared() || !carried.get(*broker).is_some_and(|of| of.contains(id));
        let Some(stray) = tenant.home_brokers().iter().find(is_stray) else { continue };
        match named {
            Some(at) if id.is_shared() => at.report("shared names have no streams; remove the key"),
            Some(at) => at.report_reference(format!(
                "broker '{stray}' does not carry tenant '{id}'; add the tenant to one of its edges, or choose another broker"
            )),
            None => {}
        }
        tenant.streams = None;
    }
    check_stores(plan, named);
}

/// Reports homes that no broker could serve. A broker has one store, so all homes with this broker must be equal.
fn check_stores(plan: &Plan, named: &[Option<At<'_, Home>>]) {
    let mut homes: Vec<_> = plan.tenants.iter().zip(named).collect();
    // Default homes are checked first, because they have no line in the plan at which an error could be reported.
    homes.sort_by_key(|(_, named)| named.is_some());
    let mut first: BTreeMap<&NodeId, (&TenantId, &Home)> = BTreeMap::new();
    for (tenant, named) in homes {
        let Some(StreamTerms { home, .. }) = &tenant.streams else { continue };
        let mistake = home.brokers().iter().find_map(|broker| {
            if !home.is_cell() && plan.node(broker).is_some_and(|node| node.store.contains_key(STORE)) {
                return Some(format!("broker '{broker}' has {STORE}, so it serves only a list; write [\"{broker}\"]"));
            }
            let (other, theirs) = *first.entry(broker).or_insert((&tenant.id, home));
            if theirs == home {
                return None;
            }
            Some(format!(
                "broker '{broker}' has one store, and tenant '{other}' has home = {}; give both the same home, or \
                     different brokers",
                home_as_toml(theirs)
            ))
        });
        if let Some((at, text)) = named.as_ref().zip(mistake) {
            at.report_reference(text);
        }
    }
}
