//! Encodes a tenant's *sites* in the signed rules. A site is a further stream store on one broker, besides the tenant's
//! main store, its *home*.
//!
//! The sites are in a critical extension, because a broker that does not support sites would store their messages at
//! the home.
//!
//! ```text
//! sites by name, each: length u8 · name · length u8 · broker · generation u32 · bytes u64 · streams u32 · consumers u32
//! ```

use std::collections::BTreeSet;

use super::{BundleError, Extension, Home, SITES, Section, StreamTerms};
use crate::limits::SITES_MAX;
use crate::name::{NodeId, SiteName};

/// Store of a tenant besides its home.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Site {
    /// Name within the tenant.
    pub name: SiteName,
    /// Broker and quotas. In a validated bundle, a site is never a cell.
    pub terms: StreamTerms,
}

/// The home of a tenant, one of its sites, or one of its [session stores](super::SessionStore).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Store<'s> {
    /// Name of the site or the session store; `None` for the home.
    pub site: Option<&'s SiteName>,
    /// Brokers and quotas.
    pub terms: &'s StreamTerms,
    /// False for a session store.
    pub has_streams: bool,
}

impl<'s> Store<'s> {
    /// Returns the name of the site, or [`SiteName::HOME`].
    #[must_use]
    pub fn name(&self) -> &'s str {
        SiteName::store_name(self.site)
    }
}

impl Site {
    /// Returns a site of the first generation, with default quotas.
    #[must_use]
    pub fn new(name: SiteName, broker: NodeId) -> Self {
        Self { name, terms: StreamTerms::new(broker) }
    }

    /// Returns the site's broker. Each site of a validated bundle has one.
    #[must_use]
    pub const fn broker(&self) -> Option<&NodeId> {
        match &self.terms.home {
            Home::Broker(broker) => Some(broker),
            Home::Cell(_) => None,
        }
    }

    const fn store(&self) -> Store<'_> {
        Store { site: Some(&self.name), terms: &self.terms, has_streams: true }
    }

    pub(super) fn encode(&self, bytes: &mut Vec<u8>) {
        let StreamTerms { home, generation, stream_bytes, streams_max, consumers_max } = &self.terms;
        for text in [self.name.to_string(), home.to_string()] {
            // The name of a broker has at most 127 bytes.
            bytes.push(u8::try_from(text.len()).unwrap_or(u8::MAX));
            bytes.extend_from_slice(text.as_bytes());
        }
        bytes.extend(generation.to_le_bytes());
        bytes.extend(stream_bytes.to_le_bytes());
        bytes.extend(streams_max.to_le_bytes());
        bytes.extend(consumers_max.to_le_bytes());
    }

    pub(super) fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let name = SiteName::parse(take_text(bytes)?).ok()?;
        let terms = StreamTerms {
            home: NodeId::parse(take_text(bytes)?).ok()?.into(),
            generation: u32::from_le_bytes(take(bytes)?),
            stream_bytes: u64::from_le_bytes(take(bytes)?),
            streams_max: u32::from_le_bytes(take(bytes)?),
            consumers_max: u32::from_le_bytes(take(bytes)?),
        };
        Some(Self { name, terms })
    }
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    bytes.split_off(..N)?.try_into().ok()
}

fn take_text<'b>(bytes: &mut &'b [u8]) -> Option<&'b str> {
    let length = usize::from(*bytes.split_off_first()?);
    std::str::from_utf8(bytes.split_off(..length)?).ok()
}

fn to_extension(sites: &[Site]) -> Option<Extension> {
    let mut bytes = Vec::new();
    for site in sites {
        site.encode(&mut bytes);
    }
    if sites.is_empty() { None } else { Some(Extension { kind: SITES, critical: true, bytes }) }
}

impl Section {
    /// Returns the tenant's sites, by name in ascending order.
    #[inline]
    #[must_use]
    pub fn sites(&self) -> &[Site] {
        &self.sites
    }

    /// Sets the sites, together with their extension. Omits the extension if there are no sites.
    pub fn set_sites(&mut self, mut sites: Vec<Site>) {
        sites.sort_by(|a, b| a.name.cmp(&b.name));
        self.extensions.retain(|extension| extension.kind != SITES);
        self.extensions.extend(to_extension(&sites));
        self.extensions.sort_by_key(|extension| extension.kind);
        self.sites = sites;
    }

    /// Returns the home, if the tenant has one, and then the sites.
    pub fn stores(&self) -> impl Iterator<Item = Store<'_>> {
        self.home_store().into_iter().chain(self.sites.iter().map(Site::store))
    }

    /// Returns the site with this name, or the home for [`SiteName::HOME`].
    #[must_use]
    pub fn store_named(&self, name: &str) -> Option<Store<'_>> {
        if name == SiteName::HOME {
            return self.home_store();
        }
        let at = self.sites.binary_search_by(|site| site.name.as_str().cmp(name)).ok()?;
        self.sites.get(at).map(Site::store)
    }

    /// Returns the store to which a broker belongs. A broker belongs to at most one store of a tenant.
    #[must_use]
    pub fn store_at(&self, broker: &NodeId) -> Option<Store<'_>> {
        self.stores().find(|store| store.terms.home.contains(broker))
    }

    fn home_store(&self) -> Option<Store<'_>> {
        self.streams.as_ref().map(|terms| Store { site: None, terms, has_streams: true })
    }

    /// Completes the sites of a decoded section from its extension. A malformed extension is left for the bundle's
    /// validation to reject.
    pub fn complete_sites(&mut self) {
        let mut bytes = self.extension(SITES).unwrap_or_default();
        // One site above the limit suffices for the validation to refuse the list.
        self.sites = std::iter::from_fn(|| Site::decode(&mut bytes)).take(SITES_MAX + 1).collect();
    }

    /// Checks that the sites are valid and match their extension, and that no broker belongs to two stores.
    pub(super) fn check_sites(&self) -> Result<(), BundleError> {
        if self.sites.len() > SITES_MAX {
            return Err(BundleError::TooMany("sites", self.sites.len()));
        }
        let found = self.extensions.iter().find(|extension| extension.kind == SITES);
        let is_valid = found == to_extension(&self.sites).as_ref()
            && self.sites.is_sorted_by(|a, b| a.name < b.name)
            && self.sites.iter().all(|site| site.broker().is_some() && site.terms.is_valid())
            && (self.sites.is_empty() || self.streams.is_some());
        if !is_valid {
            return Err(BundleError::Sites(self.tenant.clone()));
        }
        let mut seen = BTreeSet::new();
        let mut brokers = self.stores().flat_map(|store| store.terms.home.brokers());
        match brokers.find(|broker| !seen.insert(*broker)) {
            Some(broker) => Err(BundleError::SiteBroker(self.tenant.clone(), broker.clone())),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::bundle::{Member, Sealing, TenantKeyId};
    use crate::fixtures::{node, section};

    fn with_sites(sites: &[(&str, &str)]) -> Section {
        let mut section = section("acme", &[]);
        section.set_streams(Home::parse_cell("hq/a,hq/b").map(StreamTerms::new));
        let site = |(name, broker): &(&str, &str)| Site::new(SiteName::parse(name).unwrap(), node(broker));
        section.set_sites(sites.iter().map(site).collect());
        section
    }

    fn decoded(mut section: Section) -> Section {
        section.sites.clear();
        section.complete_sites();
        section
    }

    #[test]
    fn stores_are_found_by_name_and_by_broker() {
        let section = with_sites(&[("south", "s/b"), ("north", "n/b")]);
        assert_eq!(decoded(section.clone()), section);
        assert_eq!(section.check_sites(), Ok(()));
        assert_eq!(section.stores().map(|store| store.name()).collect::<Vec<_>>(), ["home", "north", "south"]);
        for (name, broker) in [("home", "hq/b"), ("north", "n/b"), ("south", "s/b")] {
            assert_eq!(section.store_at(&node(broker)).map(|store| store.name()), Some(name));
            assert_eq!(section.store_named(name), section.store_at(&node(broker)));
        }
        assert_eq!(section.store_named("east").or(section.store_at(&node("e/b"))), None);
        assert_eq!(with_sites(&[]).extension(SITES), None);
    }

    #[test]
    fn sites_that_cannot_work_are_refused() {
        let good = with_sites(&[("north", "n/b")]);
        let tenant = || good.tenant.clone();
        let malformed = Err(BundleError::Sites(tenant()));
        for length in 0..good.extension(SITES).unwrap().len() {
            let mut cut = good.clone();
            cut.extensions.last_mut().unwrap().bytes.truncate(length);
            assert_eq!(decoded(cut).check_sites(), malformed, "{length}");
        }
        assert_eq!(Section { streams: None, ..good.clone() }.check_sites(), malformed);
        assert_eq!(with_sites(&[("north", "n/b"), ("north", "s/b")]).check_sites(), malformed);
        for broker in ["hq/b", "n/b"] {
            let twice = with_sites(&[("north", "n/b"), ("south", broker)]);
            assert_eq!(twice.check_sites(), Err(BundleError::SiteBroker(tenant(), node(broker))));
        }

        let mut sealed = good.clone();
        let members = ["hq/a", "hq/b"].map(|name| Member { node: node(name), copy: None }).to_vec();
        sealed.set_sealing(&Sealing { key_id: TenantKeyId::default(), members });
        assert_eq!(sealed.check_sealing(), Err(BundleError::SealedSite(tenant(), node("n/b"))));
    }
}
