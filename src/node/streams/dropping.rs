//! Detects which queues of MQTT messages for a tenant's stores at other brokers have dropped acknowledged ones recently, for
//! `glocal status`. A store itself only keeps each queue's total of drops.

use std::collections::BTreeMap;

use glocal_core::keys::TenantKey;
use glocal_core::limits::PAGE_HISTORY_MS;
use glocal_core::name::SiteName;
use glocal_core::time::Time;
use glocal_stream::keeper::{Receiver, SessionsReport};
use parking_lot::Mutex;

/// The queues of the last survey, by tenant and by the name of the other store.
#[derive(Debug, Default)]
pub struct Dropping(Mutex<BTreeMap<(TenantKey, String), Seen>>);

#[derive(Clone, Copy, Debug)]
struct Seen {
    dropped: u64,
    /// Time at which this count was seen to grow.
    grown: Option<Time>,
}

impl Dropping {
    /// Takes a survey. Returns the tenant, the other store and the count of each queue that has lately dropped messages.
    pub(crate) fn review(&self, survey: &[(TenantKey, SessionsReport)], now: Time) -> Vec<(TenantKey, String, u64)> {
        let mut all = self.0.lock();
        let before = std::mem::take(&mut *all);
        for (tenant, queue) in survey.iter().flat_map(|(tenant, of)| of.peers.iter().map(|queue| (*tenant, queue))) {
            let Receiver::Store(site) = &queue.receiver else { continue };
            let key = (tenant, SiteName::store_name(site.as_ref()).to_owned());
            let grown = match before.get(&key) {
                Some(seen) if queue.lost <= seen.dropped => seen.grown,
                Some(_) => Some(now),
                // The count may be old. An empty queue has caught up since.
                None => (queue.lost > 0 && queue.backlog > 0).then_some(now),
            };
            all.insert(key, Seen { dropped: queue.lost, grown });
        }
        let is_recent = |seen: &Seen| seen.grown.is_some_and(|grown| now < grown.plus_millis(PAGE_HISTORY_MS));
        let recent = all.iter().filter(|(_, seen)| is_recent(seen));
        recent.map(|((tenant, store), seen)| (*tenant, store.clone(), seen.dropped)).collect()
    }
}

#[cfg(test)]
mod tests {
    use glocal_stream::keeper::SessionReport;

    use super::*;

    #[test]
    fn a_queue_is_a_problem_while_its_count_has_lately_grown() {
        let dropping = Dropping::default();
        let is_shown = |dropped, millis| {
            let receiver = Receiver::Store(None);
            let queue = SessionReport {
                receiver,
                is_connected: true,
                absent_seconds: None,
                backlog: 0,
                backlog_bytes: 0,
                dropped: 9,
                lost: dropped,
            };
            let survey = [(TenantKey(0), SessionsReport { peers: vec![queue], ..SessionsReport::default() })];
            !dropping.review(&survey, Time::from_millis(millis)).is_empty()
        };
        assert!(!is_shown(5, 0), "these drops are old ones");
        assert!(is_shown(6, 1) && is_shown(6, PAGE_HISTORY_MS));
        assert!(!is_shown(6, PAGE_HISTORY_MS + 1));
    }
}
