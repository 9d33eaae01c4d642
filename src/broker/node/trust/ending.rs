//! Tracks the clients whose certificates expire soon, have expired, or are not valid yet.
//!
//! The tracker checks the certificate that a connection has presented, so it also finds an application that has not
//! loaded its renewed file. The open connections are in the session registry. Many devices connect only for a moment,
//! so the broker also remembers the clients of the last day. Each remembered client has proved possession of its key,
//! so an unauthenticated peer cannot add a name.

use std::collections::{BTreeMap, BTreeSet};

use glocal_core::access::bundle::Bundle;
use glocal_core::access::identity::{Credential, Principal, expires_soon};
use glocal_core::name::TenantId;
use glocal_core::outcome::ClientNames;
use glocal_core::tenant::Tenant;
use glocal_core::time::{Time, UnixTime};
use glocal_engine::shared::Shared;
use glocal_os::clock::Clock;
use glocal_protocol::certificates::{EndingCertificates, EndingClient};
use parking_lot::Mutex;

/// Time for which a broker remembers a client that has connected with an expiring certificate, in seconds. Many devices
/// connect once a day.
const ENDING_MEMORY_SECONDS: u64 = 25 * 3_600;
/// Maximum number of remembered clients of one tenant. Clients with an open connection are reported regardless.
const ENDING_REMEMBERED_MAX: usize = 1_024;
/// Maximum number of clients with expiring certificates that a report names for one tenant.
const ENDING_NAMES_MAX: usize = 20;

/// Clients whose certificates need attention, for some tenants.
#[derive(Debug, Default)]
pub(crate) struct Certificates {
    /// Clients whose certificates expire soon, by tenant. The most urgent tenant is first.
    pub(crate) expiring: Vec<EndingCertificates>,
    /// Clients whose certificates have expired, by tenant id.
    pub(crate) expired: Vec<(String, ClientNames)>,
    /// Clients whose certificates are not valid yet, by tenant id.
    pub(crate) not_yet_valid: Vec<(String, ClientNames)>,
}

/// Record of the clients that have presented a certificate that expires soon, or is not valid.
#[derive(Debug)]
pub(crate) struct ExpiryTracker {
    tenants: Mutex<BTreeMap<TenantId, Clients>>,
    clock: Clock,
}

/// The remembered clients of one tenant, by name.
#[derive(Debug, Default)]
struct Clients(BTreeMap<String, RememberedClient>);

#[derive(Clone, Debug)]
struct RememberedClient {
    certificate: Credential,
    remembered_until: Time,
    /// True if the client has connected with a newer certificate since. The entry stays, so that a leftover copy of the
    /// old certificate raises no alarm.
    is_replaced: bool,
}

/// The remembered clients of one tenant, by the state of their certificates.
#[derive(Debug, Default)]
struct ClientsByState {
    /// Expiry times of the certificates that expire soon, by client name.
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
    /// Records a new connection. Returns the expiry of its certificate if that is soon, unless this client was already
    /// recorded with such a certificate.
    pub(crate) fn note(&self, client: &Principal, date: UnixTime) -> Option<UnixTime> {
        let ending = client.imminent_expiry(date);
        if client.named().is_none() {
            return ending;
        }
        let mut tenants = self.tenants.lock();
        let Some(ends) = ending else {
            // The certificate is good, so it supersedes a remembered one.
            let clients = tenants.get_mut(client.tenant())?;
            let seen = clients.0.get_mut(&client.short_name())?;
            seen.is_replaced = true;
            return None;
        };
        let clients = tenants.entry(client.tenant().clone()).or_default();
        let was_known = clients.remember(client.short_name(), Credential::of(client)?, date, self.clock.now());
        if was_known { None } else { Some(ends) }
    }

    /// Records a client that was refused for the dates of its certificate. It must have proved possession of its key.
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
            let remembered = self
                .tenants
                .lock()
                .get_mut(tenant.id())
                .map(|clients| clients.prune_and_classify(bundle, date, self.clock.now()));
            let ClientsByState { ending, ended, early } = remembered.unwrap_or_default();
            found.expiring.extend(expiring_report(shared, tenant, ending, date));
            found.expired.extend(still_refused(shared, tenant, ended, date));
            found.not_yet_valid.extend(still_refused(shared, tenant, early, date));
        }
        found.expiring.sort_by_key(|report| report.first.first().map(|client| client.expires));
        found
    }
}

/// Returns those of a tenant's refused clients that have no connection with a valid certificate.
fn still_refused(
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
    if refused.is_empty() { None } else { Some((tenant.id().to_string(), refused)) }
}

/// Returns the report of a tenant's expiring certificates. It combines the open connections with `ends`, the expiry
/// times of the remembered clients.
fn expiring_report(
    shared: &Shared,
    tenant: &Tenant,
    mut ends: BTreeMap<String, UnixTime>,
    date: UnixTime,
) -> Option<EndingCertificates> {
    let connected =
        shared.session_registry.connected(tenant.key(), |principal| principal.imminent_expiry(date).is_some());
    for principal in &connected {
        let end = principal.not_after().unwrap_or(date);
        let earliest = ends.entry(principal.short_name()).or_insert(end);
        *earliest = end.min(*earliest);
    }
    if ends.is_empty() {
        return None;
    }
    let clients = ends.len();
    let mut first: Vec<_> = ends.into_iter().map(|(agent, end)| EndingClient { expires: end.0, agent }).collect();
    first.sort_unstable();
    first.truncate(ENDING_NAMES_MAX);
    Some(EndingCertificates { tenant: tenant.id().to_string(), connections: connected.len(), clients, first })
}

impl Clients {
    /// Remembers a certificate, unless the limit is reached. Returns true if the client already had a certificate that
    /// needs attention.
    fn remember(&mut self, name: String, certificate: Credential, date: UnixTime, now: Time) -> bool {
        let was_known = self.0.remove(&name).is_some_and(|seen| seen.is_current(now));
        if self.0.len() >= ENDING_REMEMBERED_MAX {
            self.0.retain(|_, seen| seen.is_current(now));
        }
        // A refused client matters more than one that still works, and may evict it.
        if self.0.len() >= ENDING_REMEMBERED_MAX && certificate.leaf.not_after < date {
            let working = self.0.iter().find(|(_, seen)| seen.ends() >= date).map(|(name, _)| name.clone());
            if let Some(name) = working {
                self.0.remove(&name);
            }
        }
        if self.0.len() < ENDING_REMEMBERED_MAX {
            self.0.insert(
                name,
                RememberedClient { certificate, remembered_until: RememberedClient::until(now), is_replaced: false },
            );
        }
        was_known
    }

    /// Remembers a refused certificate, unless the client has a newer one.
    fn remember_refused(&mut self, name: String, certificate: Credential, date: UnixTime, now: Time) {
        let ends = certificate.leaf.not_after;
        match self.0.get_mut(&name).filter(|seen| now < seen.remembered_until) {
            // A leftover copy of a replaced certificate is still in use, so the entry must stay to suppress the alarm.
            Some(seen) if seen.is_replaced && seen.ends() >= ends => {
                seen.remembered_until = RememberedClient::until(now);
            }
            // The client has already presented a newer certificate.
            Some(seen) if seen.ends() > ends => {}
            _ => {
                self.remember(name, certificate, date, now);
            }
        }
    }

    /// Returns the clients that need attention. First removes the entries that are too old, are revoked, or have become
    /// valid through a corrected clock.
    fn prune_and_classify(&mut self, bundle: &Bundle, date: UnixTime, now: Time) -> ClientsByState {
        self.0.retain(|_, seen| {
            let Credential { leaf, issuer } = &seen.certificate;
            let is_good = leaf.not_before <= date && !expires_soon(leaf.not_before, leaf.not_after, date);
            let is_revoked = bundle.revokes(leaf, *issuer) || bundle.is_stolen(&leaf.tenant, *issuer);
            now < seen.remembered_until && !is_good && !is_revoked
        });
        let refused = ClientNames { names: Vec::new(), is_partial: self.0.len() >= ENDING_REMEMBERED_MAX };
        let mut sorted = ClientsByState { ending: BTreeMap::new(), ended: refused.clone(), early: refused };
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

impl RememberedClient {
    /// Returns the time until which an entry from `now` is kept.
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
