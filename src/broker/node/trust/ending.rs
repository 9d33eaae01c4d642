//! Tracks the clients whose certificates end soon, have ended, or have not begun.
//!
//! It checks the certificate that a connection has presented, so it also finds a program that has not loaded its
//! renewed file. The open connections are in the session registry. Many devices connect only for a moment, so the
//! broker also remembers the clients of the last day. Each remembered client has proved its key, so no stranger can put
//! a name here.

use std::collections::{BTreeMap, BTreeSet};

use glocal_core::access::bundle::Bundle;
use glocal_core::access::identity::{Credential, Principal, ends_soon};
use glocal_core::name::TenantId;
use glocal_core::outcome::ClientNames;
use glocal_core::tenant::Tenant;
use glocal_core::time::{Time, UnixTime};
use glocal_engine::shared::Shared;
use glocal_os::clock::Clock;
use glocal_protocol::certificates::{EndingCertificates, EndingClient};
use parking_lot::Mutex;

/// Time for which a broker remembers a client that has connected with an ending certificate, in seconds. Many devices
/// connect once a day.
const ENDING_MEMORY_SECONDS: u64 = 25 * 3_600;
/// Maximum number of these clients that a broker remembers for one tenant. Those with an open connection count in any
/// case.
const ENDING_REMEMBERED_MAX: usize = 1_024;
/// Maximum number of these clients that a report names for one tenant.
const ENDING_NAMES_MAX: usize = 20;

/// Clients whose certificates need attention, for some tenants.
#[derive(Debug, Default)]
pub(crate) struct Certificates {
    /// The most urgent tenant comes first.
    pub(crate) ending: Vec<EndingCertificates>,
    /// Tenant ids, with their clients that have no valid certificate any more.
    pub(crate) ended: Vec<(String, ClientNames)>,
    /// The same for clients that have no valid certificate yet.
    pub(crate) early: Vec<(String, ClientNames)>,
}

/// Memory of the clients that have come with a certificate that ends soon, or is not valid.
#[derive(Debug)]
pub(crate) struct ExpiryTracker {
    tenants: Mutex<BTreeMap<TenantId, Clients>>,
    clock: Clock,
}

/// The remembered clients of one tenant, by name.
#[derive(Debug, Default)]
struct Clients(BTreeMap<String, Seen>);

#[derive(Clone, Debug)]
struct Seen {
    certificate: Credential,
    remembered_until: Time,
    /// True if the name has connected with a newer certificate since. The entry stays, so that a copy of the old one is
    /// no problem.
    is_replaced: bool,
}

/// The remembered clients of one tenant, by the state of their certificates.
#[derive(Debug, Default)]
struct Sorted {
    /// The ends of their certificates, by name.
    ending: BTreeMap<String, UnixTime>,
    ended: ClientNames,
    early: ClientNames,
}

impl Default for ExpiryTracker {
    fn default() -> Self {
        Self { tenants: Mutex::default(), clock: Clock::start() }
    }
}

impl ExpiryTracker {
    /// Notes a new connection. Returns the end of its certificate if that is soon, unless the client is already known
    /// for it.
    pub(crate) fn note(&self, client: &Principal, date: UnixTime) -> Option<UnixTime> {
        let ending = client.ending(date);
        if client.named().is_none() {
            return ending;
        }
        let mut tenants = self.tenants.lock();
        let Some(ends) = ending else {
            tenants.get_mut(client.tenant())?.0.get_mut(&client.short_name())?.is_replaced = true;
            return None;
        };
        let clients = tenants.entry(client.tenant().clone()).or_default();
        let was_known = clients.remember(client.short_name(), Credential::of(client)?, date, self.clock.now());
        (!was_known).then_some(ends)
    }

    /// Notes a client that was refused for the dates of its certificate. It must have proved its key.
    pub(crate) fn note_refused(&self, client: &Principal, date: UnixTime) {
        let Some(certificate) = Credential::of(client) else { return };
        let mut tenants = self.tenants.lock();
        let clients = tenants.entry(client.tenant().clone()).or_default();
        clients.remember_refused(client.short_name(), certificate, date, self.clock.now());
    }

    /// Returns the reports of `one` tenant, or of each that has such clients.
    pub(crate) fn report(
        &self,
        shared: &Shared,
        bundle: &Bundle,
        one: Option<&Tenant>,
        date: UnixTime,
    ) -> Certificates {
        let tenants = shared.tenants();
        let mut keys = BTreeSet::from_iter(shared.session_registry.tenants(one.map(Tenant::key)));
        if one.is_none() {
            let mut remembered = self.tenants.lock();
            remembered.retain(|id, clients| !clients.0.is_empty() && tenants.by_id(id.as_str()).is_some());
            keys.extend(remembered.keys().filter_map(|id| Some(tenants.by_id(id.as_str())?.key())));
        }
        let mut found = Certificates::default();
        for tenant in keys.into_iter().filter_map(|key| tenants.by_key(key)) {
            let remembered = self.tenants.lock().get_mut(tenant.id()).map(|of| of.sort(bundle, date, self.clock.now()));
            let Sorted { ending, ended, early } = remembered.unwrap_or_default();
            found.ending.extend(ending_of(shared, tenant, ending, date));
            found.ended.extend(refused_of(shared, tenant, ended, date));
            found.early.extend(refused_of(shared, tenant, early, date));
        }
        found.ending.sort_by_key(|report| report.first.first().map(|client| client.expires));
        found
    }
}

/// Returns those of a tenant's refused clients that have no connection with a valid certificate.
fn refused_of(
    shared: &Shared,
    tenant: &Tenant,
    mut refused: ClientNames,
    date: UnixTime,
) -> Option<(String, ClientNames)> {
    if refused.is_empty() {
        return None;
    }
    let working = shared.session_registry.connected(tenant.key(), |client| client.not_after() >= Some(date));
    let working: BTreeSet<_> = working.iter().map(|client| client.short_name()).collect();
    refused.names.retain(|name| !working.contains(name));
    (!refused.is_empty()).then(|| (tenant.id().to_string(), refused))
}

/// Returns the report about the open connections of a tenant, and about its remembered clients with the ends of their
/// certificates.
fn ending_of(
    shared: &Shared,
    tenant: &Tenant,
    mut ends: BTreeMap<String, UnixTime>,
    date: UnixTime,
) -> Option<EndingCertificates> {
    let connected = shared.session_registry.connected(tenant.key(), |principal| principal.ending(date).is_some());
    for principal in &connected {
        let end = principal.not_after().unwrap_or(date);
        let earliest = ends.entry(principal.short_name()).or_insert(end);
        *earliest = end.min(*earliest);
    }
    let clients = Some(ends.len()).filter(|count| *count > 0)?;
    let mut first: Vec<_> = ends.into_iter().map(|(agent, end)| EndingClient { expires: end.0, agent }).collect();
    first.sort_unstable();
    first.truncate(ENDING_NAMES_MAX);
    Some(EndingCertificates { tenant: tenant.id().to_string(), connections: connected.len(), clients, first })
}

impl Clients {
    /// Remembers a certificate, if there is room. Returns true if the name had one that needs attention already.
    fn remember(&mut self, name: String, certificate: Credential, date: UnixTime, now: Time) -> bool {
        let was_known = self.0.remove(&name).is_some_and(|seen| seen.is_current(now));
        if self.0.len() >= ENDING_REMEMBERED_MAX {
            self.0.retain(|_, seen| seen.is_current(now));
        }
        // A client that is refused matters more than one that still works.
        if self.0.len() >= ENDING_REMEMBERED_MAX && certificate.leaf.not_after < date {
            let working = self.0.iter().find(|(_, seen)| seen.ends() >= date).map(|(name, _)| name.clone());
            working.and_then(|name| self.0.remove(&name));
        }
        if self.0.len() < ENDING_REMEMBERED_MAX {
            self.0.insert(name, Seen { certificate, remembered_until: Seen::until(now), is_replaced: false });
        }
        was_known
    }

    /// Remembers a refused certificate, unless the name has a newer one.
    fn remember_refused(&mut self, name: String, certificate: Credential, date: UnixTime, now: Time) {
        let ends = certificate.leaf.not_after;
        match self.0.get_mut(&name).filter(|seen| now < seen.remembered_until) {
            Some(seen) if seen.is_replaced && seen.ends() >= ends => seen.remembered_until = Seen::until(now),
            Some(seen) if seen.ends() > ends => {}
            _ => _ = self.remember(name, certificate, date, now),
        }
    }

    /// Returns the clients that need attention. Forgets the certificates that are old or revoked, or that a corrected
    /// clock has made good.
    fn sort(&mut self, bundle: &Bundle, date: UnixTime, now: Time) -> Sorted {
        self.0.retain(|_, seen| {
            let Credential { leaf, issuer } = &seen.certificate;
            let is_good = leaf.not_before <= date && !ends_soon(leaf.not_before, leaf.not_after, date);
            let is_revoked = bundle.revokes(leaf, *issuer) || bundle.is_stolen(&leaf.tenant, *issuer);
            now < seen.remembered_until && !is_good && !is_revoked
        });
        let refused = ClientNames { names: Vec::new(), is_partial: self.0.len() >= ENDING_REMEMBERED_MAX };
        let mut sorted = Sorted { ending: BTreeMap::new(), ended: refused.clone(), early: refused };
        for (name, seen) in self.0.iter().filter(|(_, seen)| !seen.is_replaced) {
            if seen.ends() < date {
                sorted.ended.names.push(name.clone());
            } else if date < seen.certificate.leaf.not_before {
                sorted.early.names.push(name.clone());
            } else {
                sorted.ending.insert(name.clone(), seen.ends());
            }
        }
        sorted
    }
}

impl Seen {
    const fn until(now: Time) -> Time {
        now.plus_millis(ENDING_MEMORY_SECONDS * 1_000)
    }

    const fn ends(&self) -> UnixTime {
        self.certificate.leaf.not_after
    }

    fn is_current(&self, now: Time) -> bool {
        now < self.remembered_until && !self.is_replaced
    }
}
