//! Reports statistics of a tenant's MQTT sessions, such as backlogs and drops, to the operator and the tenant. A report reads no
//! rows.

use std::cmp::Reverse;
use std::sync::Arc;

use glocal_core::name::SiteName;

use super::{Number, Sessions, percent_of};
use crate::keeper::{Keeper, Now};

/// Figures of all sessions of one tenant at a store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SessionsReport {
    /// Number of persistent sessions.
    pub persistent: u64,
    /// Number of those that have no connection.
    pub absent: u64,
    /// Number of messages that wait for them.
    pub backlog: u64,
    /// Size of all queues in bytes.
    pub bytes: u64,
    /// Limit of that size.
    pub bytes_max: u64,
    /// The first persistent sessions in the order of the survey.
    pub clients: Vec<SessionReport>,
    /// All sessions of other stores.
    pub peers: Vec<SessionReport>,
}

/// Receiver of a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Receiver {
    /// Client with this key, see [`glocal_core::mqtt::stored::Open::key`].
    Client(Arc<str>),
    /// A site, or with `None` the home.
    Store(Option<SiteName>),
}

/// Figures of one session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionReport {
    /// Its owner.
    pub receiver: Receiver,
    /// True if the owner reads its queue now.
    pub is_connected: bool,
    /// Time since the connection of a client has ended, in seconds.
    pub absent_seconds: Option<u64>,
    /// Number of entries that the owner has not acknowledged.
    pub backlog: u64,
    /// Their size in bytes.
    pub backlog_bytes: u64,
    /// Number of messages that a limit has ever kept from it.
    pub dropped: u64,
    /// For another store, the number of those since the start that it was owed.
    pub lost: u64,
}

impl Keeper {
    /// Returns the figures of the session store, if there is one. It lists the `limit` clients with the largest backlogs, or with
    /// the most drops.
    pub(crate) fn survey_sessions(&self, limit: usize, is_by_drops: bool, now: Now) -> Option<SessionsReport> {
        let sessions = self.sessions.as_deref().filter(|_| self.is_open())?;
        let Sessions { clients, peers, queues, terms, .. } = sessions;
        let bytes_max = percent_of(self.quota.bytes, terms.queues_percent);
        let mut report = SessionsReport { bytes: queues.bytes(), bytes_max, ..SessionsReport::default() };

        let mut ranked = Vec::new();
        for (number, client) in clients.iter().filter(|(_, client)| client.is_persistent && !client.has_ended) {
            let (size, dropped) = queues.get(*number).map(|queue| (queue.size, queue.dropped)).unwrap_or_default();
            report.persistent += 1;
            report.absent += u64::from(client.attachment.is_none());
            report.backlog += size.messages;
            ranked.push((Reverse(if is_by_drops { dropped } else { size.bytes }), *number));
        }
        if ranked.len() > limit {
            ranked.select_nth_unstable(limit);
            ranked.truncate(limit);
        }
        ranked.sort_unstable();
        let clock_ns = self.clock.ns_at(now.time);
        report.clients =
            ranked.into_iter().filter_map(|(_, number)| sessions.report_client(number, clock_ns)).collect();

        let present = peers.iter().filter(|(_, peer)| !peer.has_ended);
        report.peers = present
            .map(|(number, peer)| sessions.report(*number, Receiver::Store(peer.site.clone()), peer.is_connected()))
            .collect();
        Some(report)
    }
}

impl Sessions {
    fn report_client(&self, number: Number, clock_ns: u64) -> Option<SessionReport> {
        let client = self.clients.get(&number)?;
        let is_connected = client.attachment.is_some();
        let absent_ns = clock_ns.saturating_sub(client.absent_ns);
        let report = self.report(number, Receiver::Client(Arc::clone(&client.key)), is_connected);
        Some(SessionReport { absent_seconds: (!is_connected).then_some(absent_ns / 1_000_000_000), ..report })
    }

    fn report(&self, number: Number, receiver: Receiver, is_connected: bool) -> SessionReport {
        let (size, dropped) = self.queues.get(number).map(|queue| (queue.size, queue.dropped)).unwrap_or_default();
        let (backlog, backlog_bytes) = (size.messages, size.bytes);
        let lost = self.peers.get(&number).map_or(0, |peer| peer.lost);
        SessionReport { receiver, is_connected, absent_seconds: None, backlog, backlog_bytes, dropped, lost }
    }
}
