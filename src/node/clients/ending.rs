//! Tracks the clients whose certificates expire soon, for warnings.
//!
//! It checks the certificate that a connection has presented, so it also finds a program that has not loaded its renewed file. The
//! open connections are in the session registry. Many devices connect only for a moment, so the broker also remembers the clients
//! of the last day.

use std::collections::{BTreeMap, BTreeSet};

use glocal_core::access::identity::Principal;
use glocal_core::keys::TenantKey;
use glocal_core::limits::{ENDING_MEMORY_SECONDS, ENDING_NAMES_MAX, ENDING_REMEMBERED_MAX};
use glocal_core::name::NodeId;
use glocal_core::time::{Time, UnixTime};
use glocal_engine::shared::Shared;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// The clients of one tenant whose certificates end soon.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct EndingCertificates {
    /// Tenant id.
    pub tenant: String,
    /// Number of open connections with such a certificate.
    pub connections: usize,
    /// Number of clients that have one of these connections, or had one within the last day.
    pub clients: usize,
    /// The clients whose certificates end first.
    pub first: Vec<EndingClient>,
}

/// A client whose certificate ends soon.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct EndingClient {
    /// End of the certificate, or of a CA above it, in seconds since 1970.
    pub expires: i64,
    /// `<region>/<name>`, or the first digits of the fingerprint of a certificate that lacks one of them.
    pub agent: String,
}

/// Memory of the clients that have connected with a certificate that ends soon.
#[derive(Debug, Default)]
pub struct Ending(Mutex<BTreeMap<TenantKey, BTreeMap<NodeId, Seen>>>);

#[derive(Clone, Copy, Debug)]
struct Seen {
    ends: UnixTime,
    remembered_until: Time,
}

impl Ending {
    /// Notes a new connection. Returns the end of its certificate if that is soon, unless the client is already known for it.
    pub(crate) fn note(&self, tenant: TenantKey, principal: &Principal, now: Time, date: UnixTime) -> Option<UnixTime> {
        let ending = principal.ending(date);
        let Some((region, agent)) = principal.named() else { return ending };
        let name = NodeId::new(region.clone(), agent.clone());
        let mut tenants = self.0.lock();
        let Some(ends) = ending else {
            tenants.get_mut(&tenant)?.remove(&name);
            return None;
        };
        let clients = tenants.entry(tenant).or_default();
        let earlier = clients.remove(&name).filter(|seen| now < seen.remembered_until);
        if clients.len() >= ENDING_REMEMBERED_MAX {
            clients.retain(|_, seen| now < seen.remembered_until);
        }
        if clients.len() < ENDING_REMEMBERED_MAX {
            clients.insert(name, Seen { ends, remembered_until: now.plus_millis(ENDING_MEMORY_SECONDS * 1_000) });
        }
        earlier.is_none().then_some(ends)
    }

    /// Returns the report of `one` tenant, or of each that has such clients. The most urgent one comes first.
    pub(crate) fn reports(
        &self,
        shared: &Shared,
        one: Option<TenantKey>,
        now: Time,
        date: UnixTime,
    ) -> Vec<EndingCertificates> {
        let mut keys = BTreeSet::from_iter(shared.session_registry.tenants(one));
        if one.is_none() {
            keys.extend(self.0.lock().keys());
        }
        let mut reports: Vec<_> = keys.into_iter().filter_map(|key| self.report(shared, key, now, date)).collect();
        reports.sort_by_key(|report| report.first.first().map(|client| client.expires));
        reports
    }

    fn report(&self, shared: &Shared, key: TenantKey, now: Time, date: UnixTime) -> Option<EndingCertificates> {
        let connected = shared.session_registry.connected(key, |principal| principal.ending(date).is_some());
        let mut ends = self.remembered(key, now, date);
        for principal in &connected {
            let name = principal.named().map_or_else(|| principal.uid(), |(region, agent)| format!("{region}/{agent}"));
            let end = principal.not_after().unwrap_or(date);
            let earliest = ends.entry(name).or_insert(end);
            *earliest = end.min(*earliest);
        }
        let clients = Some(ends.len()).filter(|count| *count > 0)?;
        let mut first: Vec<_> = ends.into_iter().map(|(agent, end)| EndingClient { expires: end.0, agent }).collect();
        first.sort_unstable();
        first.truncate(ENDING_NAMES_MAX);
        let tenant = shared.tenants().by_key(key)?.id().to_string();
        Some(EndingCertificates { tenant, connections: connected.len(), clients, first })
    }

    /// Returns the ends of the remembered certificates by name. Forgets those that are old or have expired.
    fn remembered(&self, key: TenantKey, now: Time, date: UnixTime) -> BTreeMap<String, UnixTime> {
        let mut tenants = self.0.lock();
        let Some(clients) = tenants.get_mut(&key) else { return BTreeMap::new() };
        clients.retain(|_, seen| now < seen.remembered_until && date <= seen.ends);
        clients.iter().map(|(name, seen)| (name.to_string(), seen.ends)).collect()
    }
}

impl EndingCertificates {
    /// Returns the first names and the next step, in words.
    #[must_use]
    pub fn text(&self) -> String {
        /// Number of clients that the text names.
        const NAMED: usize = 5;
        let named =
            self.first.iter().take(NAMED).map(|client| format!("{} at {}", client.agent, UnixTime(client.expires)));
        let named = Vec::from_iter(named).join(", ");
        let more = self.clients.checked_sub(NAMED).filter(|more| *more > 0);
        let more = more.map(|more| format!(" and {more} more")).unwrap_or_default();
        format!("{named}{more}; renew each certificate, and let its program load the new file")
    }
}
