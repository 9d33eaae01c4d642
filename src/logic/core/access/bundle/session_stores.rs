//! Encodes a tenant's *session stores* in the signed rules. Every broker with an MQTT port has one, unless it is the
//! tenant's home or one of its sites. It keeps MQTT sessions and retained messages as a site does, but has no streams.
//!
//! A session store has none of a site's effects on other clients: it confines no region, and is no target for
//! JetStream requests. So [`Section::sites`], [`Section::stores`] and [`Section::store_at`] leave it out.
//!
//! The extension is not critical, because a broker that does not know it only relays the stores' messages.
//!
//! ```text
//! stores by broker, each: a site, see `sites` · is isolated u8
//! ```

use std::collections::BTreeSet;

use super::extensions::SESSION_STORES;
use super::{BundleError, Extension, Section, Site, Store};
use crate::limits::NODES_MAX;
use crate::name::NodeId;

/// Store that has only MQTT sessions and retained messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionStore {
    /// Name, broker and quotas.
    pub site: Site,
    /// True if no path leads to the home, even with all edges up. The store then presumes no subscribers there.
    pub is_isolated: bool,
}

impl SessionStore {
    const fn store(&self) -> Store<'_> {
        Store { site: Some(&self.site.name), terms: &self.site.terms, has_streams: false }
    }

    fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let site = Site::decode(bytes)?;
        Some(Self { site, is_isolated: *bytes.split_off_first()? != 0 })
    }
}

fn to_extension(stores: &[SessionStore]) -> Option<Extension> {
    let mut bytes = Vec::new();
    for store in stores {
        store.site.encode(&mut bytes);
        bytes.push(store.is_isolated.into());
    }
    if stores.is_empty() { None } else { Some(Extension { kind: SESSION_STORES, critical: false, bytes }) }
}

impl Section {
    /// Sets the session stores, together with their extension. Omits the extension if there are none.
    pub fn set_session_stores(&mut self, mut stores: Vec<SessionStore>) {
        stores.sort_by(|a, b| a.site.broker().cmp(&b.site.broker()));
        self.extensions.retain(|extension| extension.kind != SESSION_STORES);
        self.extensions.extend(to_extension(&stores));
        self.extensions.sort_by_key(|extension| extension.kind);
        self.session_stores = stores;
    }

    /// Returns the session store of a broker.
    #[must_use]
    pub fn session_store_at(&self, broker: &NodeId) -> Option<&SessionStore> {
        let at = self.session_stores.binary_search_by(|store| store.site.broker().cmp(&Some(broker))).ok()?;
        self.session_stores.get(at)
    }

    /// Returns the home, the sites and the session stores.
    pub fn all_stores(&self) -> impl Iterator<Item = Store<'_>> {
        self.stores().chain(self.session_stores.iter().map(SessionStore::store))
    }

    /// Returns the home, the site or the session store to which a broker belongs.
    #[must_use]
    pub fn any_store_at(&self, broker: &NodeId) -> Option<Store<'_>> {
        self.session_store_at(broker).map(SessionStore::store).or_else(|| self.store_at(broker))
    }

    /// Returns the home, the site or the session store with this name.
    #[must_use]
    pub fn any_store_named(&self, name: &str) -> Option<Store<'_>> {
        let of_sessions = || self.session_stores.iter().find(|store| store.site.name.as_str() == name);
        self.store_named(name).or_else(|| of_sessions().map(SessionStore::store))
    }

    /// Completes the session stores of a decoded section from its extension. A malformed extension is left for the
    /// bundle's validation to reject.
    pub fn complete_session_stores(&mut self) {
        let mut bytes = self.extension(SESSION_STORES).unwrap_or_default();
        self.session_stores = std::iter::from_fn(|| SessionStore::decode(&mut bytes)).take(NODES_MAX).collect();
    }

    /// Checks that the session stores match their extension, and share neither a name nor a broker with another store.
    pub(super) fn check_session_stores(&self) -> Result<(), BundleError> {
        let stores = &self.session_stores;
        let found = self.extensions.iter().find(|extension| extension.kind == SESSION_STORES);
        let mut names = BTreeSet::new();
        let has_own_broker = |site: &Site| site.broker().is_some_and(|broker| self.store_at(broker).is_none());
        let is_valid = found == to_extension(stores).as_ref()
            && stores.is_sorted_by(|a, b| a.site.broker() < b.site.broker())
            && stores.iter().all(|store| store.site.terms.is_valid() && has_own_broker(&store.site))
            && self.all_stores().all(|store| names.insert(store.name()))
            && (stores.is_empty() || self.streams.is_some());
        if is_valid { Ok(()) } else { Err(BundleError::Sites(self.tenant.clone())) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::bundle::StreamTerms;
    use crate::fixtures::{label, node, section};
    use crate::name::SiteName;

    fn with_stores(brokers: &[&str]) -> Section {
        let mut section = section("acme", &[]);
        section.set_streams(Some(StreamTerms::new(node("hq/a"))));
        section.set_sites(vec![Site::new(SiteName::parse("north").unwrap(), node("n/site"))]);
        let store = |broker: &&str| SessionStore {
            site: Site::new(SiteName::of_broker(&node(broker)), node(broker)),
            is_isolated: broker.starts_with('s'),
        };
        section.set_session_stores(brokers.iter().map(store).collect());
        section
    }

    fn decoded(mut section: Section) -> Section {
        section.session_stores.clear();
        section.complete_session_stores();
        section
    }

    #[test]
    fn a_session_store_is_no_site() {
        let section = with_stores(&["s/b", "n/b"]);
        assert_eq!((decoded(section.clone()), section.check_session_stores()), (section.clone(), Ok(())));
        assert_eq!(section.all_stores().map(|store| store.name()).collect::<Vec<_>>(), ["home", "north", "n_b", "s_b"]);
        assert_eq!(section.any_store_at(&node("s/b")), section.any_store_named("s_b"));
        assert!(section.any_store_named("s_b").is_some_and(|store| !store.has_streams));
        assert_eq!(section.store_at(&node("s/b")).or(section.store_named("s_b")), None);
        assert!(section.critical_types().iter().all(|kind| *kind != SESSION_STORES));
    }

    #[test]
    fn a_session_store_is_confined_with_its_region_and_confines_none() {
        let mut section = with_stores(&["s/b", "n/b"]);
        section.confine_sites();
        let confinement = section.confinement().unwrap();
        assert_eq!(["n_b", "s_b"].map(|name| confinement.of_site(name).is_some()), [true, false]);
        assert_eq!(section.confined_regions(), BTreeSet::from([&label("n")]));
    }

    #[test]
    fn session_stores_that_cannot_work_are_refused() {
        let good = with_stores(&["n/b"]);
        let malformed = Err(BundleError::Sites(good.tenant.clone()));
        for length in 0..good.extension(SESSION_STORES).unwrap().len() {
            let mut cut = good.clone();
            cut.extensions.last_mut().unwrap().bytes.truncate(length);
            assert_eq!(decoded(cut).check_session_stores(), malformed, "{length}");
        }
        assert_eq!(Section { streams: None, ..good }.check_session_stores(), malformed);
        for brokers in [&["hq/a"][..], &["n/site"], &["n/b", "n/b"]] {
            assert_eq!(with_stores(brokers).check_session_stores(), malformed, "{brokers:?}");
        }
    }
}
