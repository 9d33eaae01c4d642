//! Detects which queues of MQTT messages for a tenant's stores at other brokers have dropped acknowledged ones recently, for
//! `glocal status`.

use glocal_core::keys::TenantKey;
use glocal_core::name::SiteName;
use glocal_core::time::Time;
use glocal_stream::keeper::{Receiver, SessionsReport};

use super::recent::{Count, Recent};

/// The losses of each queue, by the name of the other store.
#[derive(Debug, Default)]
pub struct Dropping(Recent);

impl Dropping {
    /// Takes a survey. Returns the tenant, the other store and the count of each queue that has lately dropped messages.
    pub(crate) fn review(&self, survey: &[(TenantKey, SessionsReport)], now: Time) -> Vec<(TenantKey, String, u64)> {
        let queues = survey.iter().flat_map(|(tenant, of)| of.peers.iter().map(|queue| (*tenant, queue)));
        let counts = queues.filter_map(|(tenant, queue)| {
            let Receiver::Store(site) = &queue.receiver else { return None };
            // An empty queue has caught up since its losses.
            let may_be_new = queue.backlog > 0;
            Some(Count { tenant, name: SiteName::store_name(site.as_ref()), value: queue.lost, may_be_new })
        });
        let recent = self.0.review(counts, now);
        recent.into_iter().map(|count| (count.tenant, count.name.to_owned(), count.value)).collect()
    }
}

#[cfg(test)]
mod tests {
    use glocal_core::limits::PAGE_HISTORY_MS;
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
                sessions: 0,
                is_drained: false,
            };
            let survey = [(TenantKey(0), SessionsReport { peers: vec![queue], ..SessionsReport::default() })];
            !dropping.review(&survey, Time::from_millis(millis)).is_empty()
        };
        assert!(!is_shown(5, 0), "these drops are old ones");
        assert!(is_shown(6, 1) && is_shown(6, PAGE_HISTORY_MS));
        assert!(!is_shown(6, PAGE_HISTORY_MS + 1));
    }
}
