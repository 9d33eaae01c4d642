//! Remembers the MQTT topics that clients publish with QoS 1 or 2 at a *site* (a broker with a local stream store), but
//! that only the tenant's remote main store (*home*) stores.
//!
//! During a network partition these messages are refused, and in MQTT 3.1.1 they block all later messages of the
//! device. The site therefore warns its operator.

use std::collections::{BTreeSet, VecDeque};

use glocal_core::keys::TenantKey;
use glocal_core::name::{Class, NodeId, RawName};
use glocal_core::table::Match;
use glocal_core::tenant::Tenant;
use hashbrown::HashMap;
use parking_lot::Mutex;

/// Maximum number of topics that a site remembers for one tenant.
const MQTT_FAR_TOPICS_MAX: usize = 16;

/// The most recent of each tenant's topics that only the home stores.
#[derive(Debug, Default)]
pub struct FarTopics(Mutex<HashMap<TenantKey, VecDeque<Box<str>>>>);

impl FarTopics {
    /// Records the subject of a device's message, if the broker `node` is a site and only the home stores the subject.
    pub(crate) fn note(&self, tenant: &Tenant, node: &NodeId, name: RawName<'_>, found: &Match) {
        if !is_stored_only_remotely(found) || tenant.section().store_at(node).is_none_or(|store| store.site.is_none()) {
            return;
        }
        let mut tenants = self.0.lock();
        let names = tenants.entry(tenant.key()).or_default();
        if !names.iter().any(|known| **known == *name.as_str()) {
            names.truncate(MQTT_FAR_TOPICS_MAX - 1);
            names.push_front(name.as_str().into());
        }
    }

    /// Returns the subject filters of the home's streams that still capture one of a tenant's recorded topics.
    pub fn subjects(&self, tenant: &Tenant) -> BTreeSet<String> {
        let names = self.0.lock().get(&tenant.key()).cloned().unwrap_or_default();
        let table = tenant.table();
        let section = tenant.section();
        let names = names.iter().filter_map(|name| RawName::parse(name.as_bytes()).ok());
        let far = names.filter(|name| is_stored_only_remotely(&table.find(Class::Ctrl, *name, &section)));
        let subjects = far.filter_map(|name| table.far_subjects().iter().find(|subject| subject.matches(name)));
        subjects.map(|subject| subject.as_str().to_owned()).collect()
    }
}

/// Returns true if a stream at another broker stores the name, and none at this broker does.
fn is_stored_only_remotely(found: &Match) -> bool {
    found.is_stored_far && found.homes.iter().all(|(at, _)| at.is_some())
}
