//! Finds the devices whose connections an error ends again and again. Such a device reconnects at once, so it looks
//! connected most of the time, and only the log would have the cause.

use std::collections::BTreeMap;

use glocal_core::access::identity::Principal;
use glocal_core::name::TenantId;
use glocal_core::outcome::ClientNames;
use glocal_core::text::printable;
use glocal_core::time::Time;
use glocal_engine::session::mqtt::MqttEnd;
use parking_lot::Mutex;

/// Number of connections that an error must end in a row before `glocal status` names the client.
const RELAPSES_MIN: u32 = 3;
/// Longest time between two such ends, in milliseconds. Common clients wait at most two minutes before they connect
/// again.
const RELAPSE_MS_MAX: u64 = 300_000;
/// Maximum number of clients of one tenant whose ends a broker counts.
const RELAPSING_CLIENTS_MAX: usize = 256;

/// Number of clients of a tenant whose causes a report has.
const NAMED: usize = 3;
/// Length of a cause in characters. It may have a client's topic.
const CAUSE_CHARS: usize = 300;
/// A device with a bad link also replaces its own connection, but not one that is younger than this, in milliseconds.
const RIVALRY_MS: u64 = 10_000;

/// The latest errors of each tenant's clients, by their names.
#[derive(Debug, Default)]
pub struct RepeatedErrors(Mutex<BTreeMap<TenantId, BTreeMap<String, RepeatedError>>>);

#[derive(Debug)]
struct RepeatedError {
    /// The first of the errors. Later ones with the same remedy only count.
    cause: String,
    remedy: &'static str,
    count: u32,
    at: Time,
}

impl RepeatedError {
    fn is_recent(&self, now: Time) -> bool {
        now < self.at.plus_millis(RELAPSE_MS_MAX)
    }
}

impl RepeatedErrors {
    /// Notes the end of a connection that `began` at this time.
    pub(crate) fn note(&self, principal: &Principal, end: &MqttEnd, began: Time, now: Time) {
        let is_usual = *end == MqttEnd::TakenOver && now >= began.plus_millis(RIVALRY_MS);
        let Some(remedy) = end.remedy().filter(|_| !is_usual) else { return };
        self.count(principal.tenant(), principal.short_name(), remedy, || end.to_string(), now);
    }

    fn count(&self, tenant: &TenantId, name: String, remedy: &'static str, cause: impl Fn() -> String, now: Time) {
        let mut tenants = self.0.lock();
        let clients = tenants.entry(tenant.clone()).or_default();
        if let Some(known) = clients.get_mut(&name).filter(|known| known.remedy == remedy && known.is_recent(now)) {
            known.count = known.count.saturating_add(1);
            known.at = now;
            return;
        }
        if clients.len() >= RELAPSING_CLIENTS_MAX {
            clients.retain(|other, known| known.is_recent(now) && *other != name);
        }
        if clients.len() < RELAPSING_CLIENTS_MAX {
            let cause = printable(cause().as_bytes()).chars().take(CAUSE_CHARS).collect();
            clients.insert(name, RepeatedError { cause, remedy, count: 1, at: now });
        }
    }

    /// Returns a line for each of the first clients of `one` tenant, or of every tenant, and one that names the others.
    /// Each line comes with its tenant and its clients.
    pub(crate) fn lines(&self, one: Option<&TenantId>, now: Time) -> Vec<(TenantId, ClientNames, String)> {
        let mut tenants = self.0.lock();
        tenants.retain(|_, clients| clients.values().any(|known| known.is_recent(now)));
        let mut lines = Vec::new();
        for (tenant, clients) in tenants.iter().filter(|(tenant, _)| one.is_none_or(|one| one == *tenant)) {
            let mut shown = clients.iter().filter(|(_, known)| known.count >= RELAPSES_MIN && known.is_recent(now));
            for (name, RepeatedError { cause, remedy, .. }) in shown.by_ref().take(NAMED) {
                let line = format!("{tenant}/{name} loses its connection again and again: {cause}; {remedy}");
                lines.push((tenant.clone(), ClientNames::from_iter([name.clone()]), line));
            }
            let others: ClientNames = shown.map(|(name, _)| name.clone()).collect();
            if !others.is_empty() {
                let line =
                    format!("further clients of {tenant} lose their connections: {others}; the log has the causes");
                lines.push((tenant.clone(), others, line));
            }
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_recent_series_is_shown_and_only_to_its_tenant() {
        let relapses = RepeatedErrors::default();
        let [acme, beta] = ["acme", "beta"].map(|id| TenantId::parse(id).unwrap());
        let fail_at = |millis| {
            relapses.count(&acme, "hq/a".to_owned(), "fix it", || "bad\n".to_owned(), Time::from_millis(millis));
        };
        let shown = |one, millis| {
            Vec::from_iter(relapses.lines(one, Time::from_millis(millis)).into_iter().map(|(.., line)| line))
        };
        for millis in [0, 1, RELAPSE_MS_MAX + 1, RELAPSE_MS_MAX + 2] {
            fail_at(millis);
            assert!(shown(None, millis).is_empty());
        }
        fail_at(RELAPSE_MS_MAX + 3);
        assert_eq!(
            shown(Some(&acme), RELAPSE_MS_MAX + 3),
            ["acme/hq/a loses its connection again and again: bad\\n; fix it"]
        );
        assert!(shown(Some(&beta), RELAPSE_MS_MAX + 3).is_empty());
        assert!(shown(None, 2 * RELAPSE_MS_MAX + 3).is_empty());
    }
}
