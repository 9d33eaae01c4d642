//! Records in the signed rules which of a tenant's sites are *paused*: their brokers admit no client of the tenant for
//! a short time.
//!
//! The operator's command pauses a site before removing it. No new messages arrive during the pause, so the home can
//! fetch the remaining ones. A pause expires automatically, so neither a killed command nor a broken link can lock the
//! site's clients out. The extension has this layout:
//!
//! ```text
//! end i64 · names of the sites, with commas between them
//! ```

use super::extensions::PAUSED_SITES;
use super::{Bundle, Extension, Section};
use crate::name::{NodeId, SiteName};
use crate::time::UnixTime;

impl Section {
    /// Returns the time at which a site's pause expires, by the signer's clock.
    #[must_use]
    pub fn pause_of(&self, site: &SiteName) -> Option<UnixTime> {
        let (end, names) = self.extension(PAUSED_SITES)?.split_first_chunk()?;
        let is_named = names.split(|byte| *byte == b',').any(|name| name == site.as_str().as_bytes());
        if is_named { Some(UnixTime(i64::from_le_bytes(*end))) } else { None }
    }

    /// Pauses exactly these sites until `end`. Omits the extension if there are none.
    pub fn set_pause(&mut self, sites: &[&SiteName], end: UnixTime) {
        self.extensions.retain(|extension| extension.kind != PAUSED_SITES);
        if sites.is_empty() {
            return;
        }
        let names: Vec<_> = sites.iter().map(|site| site.as_str()).collect();
        let bytes = [&end.0.to_le_bytes()[..], names.join(",").as_bytes()].concat();
        self.extensions.push(Extension { kind: PAUSED_SITES, critical: false, bytes });
        self.extensions.sort_by_key(|extension| extension.kind);
    }
}

impl Bundle {
    /// Returns true if a broker is a paused site of the tenant. `held_seconds` is the time since the broker accepted
    /// this bundle, so the broker's clock need not agree with the signer's.
    #[must_use]
    pub fn is_paused(&self, tenant: &str, broker: &NodeId, held_seconds: u64) -> bool {
        let Some(section) = self.section(tenant) else { return false };
        if section.extension(PAUSED_SITES).is_none() {
            return false;
        }
        let Some(site) = section.any_store_at(broker).and_then(|store| store.site) else { return false };
        let Some(end) = section.pause_of(site) else { return false };
        let signer_now = self.head().issued.0.saturating_add_unsigned(held_seconds);
        signer_now < end.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::bundle::{Head, NodeEntry, Site, StreamTerms};
    use crate::access::identity::KeyId;
    use crate::fixtures::{label, node, section, tenant};

    #[test]
    fn a_pause_holds_for_one_site_of_one_tenant_and_ends_by_itself() {
        let [north, south] = ["north", "south"].map(|name| SiteName::parse(name).unwrap());
        let [mut acme, beta] = ["acme", "beta"].map(|id| {
            let mut section = section(id, &[]);
            section.set_streams(Some(StreamTerms::new(node("h/b"))));
            section.set_sites(vec![Site::new(north.clone(), node("n/b")), Site::new(south.clone(), node("s/b"))]);
            section
        });
        acme.set_pause(&[&north], UnixTime(1_120));
        let mut head = Head::empty(label("demo"), UnixTime(1_000), UnixTime(9_000));
        head.roots = vec![KeyId([1; 32])];
        let entry = |name| NodeEntry {
            node: node(name),
            tenant: tenant("operator"),
            issuers: vec![KeyId([2; 32])],
            clients: crate::access::bundle::ClientAddresses::default(),
        };
        head.nodes = ["h/b", "n/b", "s/b"].map(entry).into();
        head.set_sections([([1; 32], &acme), ([2; 32], &beta)]);
        let bundle = Bundle::assemble(head, vec![([1; 32], acme), ([2; 32], beta)]).unwrap();

        assert!(bundle.is_paused("acme", &node("n/b"), 119));
        assert!(!bundle.is_paused("acme", &node("n/b"), 120));
        for (tenant, broker) in [("acme", "s/b"), ("acme", "h/b"), ("beta", "n/b")] {
            assert!(!bundle.is_paused(tenant, &node(broker), 0), "{tenant} at {broker}");
        }
    }
}
