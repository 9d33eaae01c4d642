//! Finds the MQTT clients that are repeatedly disconnected by an error. Such a client reconnects at once, so it looks
//! connected most of the time. Without this module, only the log would show the cause.

use std::collections::BTreeMap;

use glocal_core::access::identity::Principal;
use glocal_core::name::TenantId;
use glocal_core::outcome::ClientNames;
use glocal_core::text::printable;
use glocal_core::time::Time;
use glocal_engine::session::mqtt::MqttEnd;
use parking_lot::Mutex;

/// Number of consecutive disconnects by an error after which `glocal status` names the client.
const REPEATS_MIN: u32 = 3;
/// Maximum time between two disconnects that count as consecutive, in milliseconds. Common clients wait at most two
/// minutes before they reconnect.
const REPEAT_GAP_MS_MAX: u64 = 300_000;
/// Maximum number of clients of one tenant whose disconnects a broker counts.
const TRACKED_CLIENTS_MAX: usize = 256;

/// Number of a tenant's clients whose causes a report shows. The other clients are only named.
const DETAILED_CLIENTS_MAX: usize = 3;
/// Maximum length of a cause, in characters. A cause may quote a client's topic.
const CAUSE_CHARS_MAX: usize = 300;
/// Minimum age of a connection whose takeover is not an error, in milliseconds. A device with a bad link takes over its
/// own connection, but an earlier takeover suggests that two devices share a client id.
const ORDINARY_TAKEOVER_MS_MIN: u64 = 10_000;

/// The latest errors of each tenant's clients, by client name.
#[derive(Debug, Default)]
pub struct RepeatedErrors(Mutex<BTreeMap<TenantId, BTreeMap<String, RepeatedError>>>);

#[derive(Debug)]
struct RepeatedError {
    /// Text of the first error. Later errors with the same remedy only increase `count`.
    cause: String,
    remedy: &'static str,
    count: u32,
    at: Time,
}

impl RepeatedError {
    fn is_recent(&self, now: Time) -> bool {
        now < self.at.plus_millis(REPEAT_GAP_MS_MAX)
    }
}

impl RepeatedErrors {
    /// Records why a connection that started at `began` has closed.
    pub(crate) fn note(&self, principal: &Principal, end: &MqttEnd, began: Time, now: Time) {
        let is_ordinary_takeover = *end == MqttEnd::TakenOver && now >= began.plus_millis(ORDINARY_TAKEOVER_MS_MIN);
        if is_ordinary_takeover {
            return;
        }
        let Some(remedy) = end.remedy() else { return };
        self.count(principal.tenant(), principal.short_name(), remedy, || end.to_string(), now);
    }

    fn count(&self, tenant: &TenantId, name: String, remedy: &'static str, cause: impl Fn() -> String, now: Time) {
        let mut tenants = self.0.lock();
        let clients = tenants.entry(tenant.clone()).or_default();
        if let Some(known) = clients.get_mut(&name)
            && known.remedy == remedy
            && known.is_recent(now)
        {
            known.count = known.count.saturating_add(1);
            known.at = now;
            return;
        }
        if clients.len() >= TRACKED_CLIENTS_MAX {
            clients.retain(|other, known| known.is_recent(now) && *other != name);
        }
        if clients.len() < TRACKED_CLIENTS_MAX {
            let cause = printable(cause().as_bytes()).chars().take(CAUSE_CHARS_MAX).collect();
            clients.insert(name, RepeatedError { cause, remedy, count: 1, at: now });
        }
    }

    /// Returns the report lines for `one` tenant, or for every tenant. A tenant's first [`DETAILED_CLIENTS_MAX`]
    /// clients get a line each, and one more line lists the rest. Each line is returned with its tenant and its
    /// clients.
    pub(crate) fn lines(&self, one: Option<&TenantId>, now: Time) -> Vec<(TenantId, ClientNames, String)> {
        let mut tenants = self.0.lock();
        tenants.retain(|_, clients| clients.values().any(|known| known.is_recent(now)));
        let mut lines = Vec::new();
        for (tenant, clients) in tenants.iter().filter(|(tenant, _)| one.is_none_or(|one| one == *tenant)) {
            let mut shown = clients.iter().filter(|(_, known)| known.count >= REPEATS_MIN && known.is_recent(now));
            for (name, RepeatedError { cause, remedy, .. }) in shown.by_ref().take(DETAILED_CLIENTS_MAX) {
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
        for millis in [0, 1, REPEAT_GAP_MS_MAX + 1, REPEAT_GAP_MS_MAX + 2] {
            fail_at(millis);
            assert!(shown(None, millis).is_empty());
        }
        fail_at(REPEAT_GAP_MS_MAX + 3);
        assert_eq!(
            shown(Some(&acme), REPEAT_GAP_MS_MAX + 3),
            ["acme/hq/a loses its connection again and again: bad\\n; fix it"]
        );
        assert!(shown(Some(&beta), REPEAT_GAP_MS_MAX + 3).is_empty());
        assert!(shown(None, 2 * REPEAT_GAP_MS_MAX + 3).is_empty());
    }
}
