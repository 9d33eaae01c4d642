//! Chooses the controller address that a renewed certificate names, and lists the holders whose certificates still name
//! an earlier address.
//!
//! A certificate gets a new address only if the renewal did not arrive through the old address. The holder has then
//! proved that it reaches the controller without the old address, so a mistyped host or port locks no holder out.

use std::collections::BTreeSet;

use glocal_core::name::HostPort;
use glocal_enroll::Chain;
use glocal_fabric::apply::shown_certificate;
use glocal_fabric::key_files::read_certificates;
use glocal_fabric::plan::loopback;

use super::retired::place_of;
use super::{Issuer, Refusal};
use crate::directory::reports;
use crate::limits::RENEWAL_GRACE_SECONDS;

/// A broker or client, with the controller's address in its certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dependant {
    /// False for a broker.
    pub is_agent: bool,
    /// `<region>/<name>` of a broker, or `<tenant>/<region>/<name>` of a client.
    pub name: String,
    /// Address at which the holder renews its certificate.
    pub address: HostPort,
}

impl Issuer<'_> {
    /// Returns the address for the renewal of a certificate that names `named`.
    pub(super) fn address_of_renewal(&self, named: Option<HostPort>, dialled: Option<&HostPort>) -> Option<HostPort> {
        let is_dialled = |named: &HostPort| {
            dialled.is_some_and(|address| {
                address.port() == named.port() && address.host().eq_ignore_ascii_case(named.host())
            })
        };
        let present = self.plan.renewed_controller_address(named.as_ref());
        named.filter(|named| is_dialled(named) && self.plan.has_controller_host(named)).or(present)
    }

    /// Returns the holders whose certificates do not name the controller's current address, brokers first. Reads the
    /// file of every client.
    ///
    /// # Errors
    /// [`Refusal::File`].
    pub fn left_behind(&self) -> Result<Vec<Dependant>, Refusal> {
        let is_behind = |named: &HostPort| {
            let Some(present) = self.plan.moved_controller_address(named) else { return false };
            // A client on the hub's own machine uses loopback, and needs none of the hub's network addresses.
            let is_local = loopback(named.host()).is_some() && loopback(present.host()).is_none();
            !(is_local && self.plan.has_controller_host(named))
        };
        self.dependants(is_behind)
    }

    /// Returns the holders that can still renew, and for whose address `is_wanted` returns true. Brokers come first.
    ///
    /// # Errors
    /// [`Refusal::File`].
    pub fn dependants(&self, is_wanted: impl Fn(&HostPort) -> bool) -> Result<Vec<Dependant>, Refusal> {
        let address_in = |leaf: &Chain| {
            let can_renew = self.now.0 - leaf.name().not_after.0 <= RENEWAL_GRACE_SECONDS;
            if !can_renew {
                return None;
            }
            leaf.controller().filter(|address| is_wanted(address))
        };
        let mut found = Vec::new();
        for node in self.plan.nodes.iter().filter(|node| !node.is_controller()) {
            // No broker has the highest version, so this is true for every broker that can still get a bundle.
            let may_run = reports::membership(self.directory, self.plan, self.bundle, node).may_lack(u64::MAX);
            let shown = read_certificates(&self.directory.path(shown_certificate(&node.id))).ok().and_then(Chain::new);
            if may_run && let Some(address) = shown.as_ref().and_then(address_in) {
                found.push(Dependant { is_agent: false, name: node.id.to_string(), address });
            }
        }
        let mut seen = BTreeSet::new();
        for leaf in self.leaves_of_agents()? {
            let name = leaf.name();
            let Some(place) = place_of(name).filter(|place| name.node.is_none() && self.is_served(&name.tenant, place))
            else {
                continue;
            };
            let revoked_before = self.bundle.revoked_before(&name.tenant, place.region(), place.agent(), false);
            let full_name = format!("{}/{place}", name.tenant);
            // The first leaf of an identity is its newest. A client that has joined again no longer needs the earlier
            // key.
            if seen.insert(full_name.clone()) && Some(name.not_before) >= revoked_before {
                found.extend(address_in(&leaf).map(|address| Dependant { is_agent: true, name: full_name, address }));
            }
        }
        Ok(found)
    }
}

impl Dependant {
    /// Describes holders for a message: the number of brokers and of clients, and the first few names of each.
    #[must_use]
    pub fn describe(all: &[Self]) -> String {
        use glocal_fabric::words::{counted, join_first_few};
        let group = |is_agent: bool, noun: &str| {
            let names =
                Vec::from_iter(all.iter().filter(|holder| holder.is_agent == is_agent).map(|holder| &holder.name));
            if names.is_empty() {
                return None;
            }
            Some(format!("{} ({})", counted(names.len(), noun), join_first_few(names.iter())))
        };
        let groups = Vec::from_iter(group(false, "broker").into_iter().chain(group(true, "client")));
        let addresses: BTreeSet<_> = all.iter().map(|holder| holder.address.to_string()).collect();
        format!("{} is still named in the certificates of {}", join_first_few(addresses.iter()), groups.join(" and "))
    }
}
