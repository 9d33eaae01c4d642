//! Reports statistics of a tenant's MQTT sessions, such as backlogs and drops, to the operator and the tenant. A report
//! reads no rows.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use glocal_core::name::SiteName;

use super::accounts::name_in_key;
use super::peers::Peer;
use super::{Number, Sessions};
use crate::clock::NANOS_PER_SECOND;
use crate::keeper::bounds::ledger::{Account, AccountId, Resource};
use crate::keeper::{Keeper, Now};

/// Share of a limit that stands for all of it. Shares are this fine so that even small holders are ranked correctly.
const WHOLE_SHARE: u128 = 1_000_000_000;
/// Statistics of all sessions of one tenant at a store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SessionsReport {
    /// Number of persistent sessions.
    pub persistent: u64,
    /// Number of persistent sessions without a connection.
    pub absent: u64,
    /// Number of messages that are queued for persistent sessions.
    pub backlog: u64,
    /// Size of all queues in bytes.
    pub bytes: u64,
    /// Limit of `bytes`.
    pub bytes_max: u64,
    /// Persistent sessions with the largest backlogs or the most drops, as the survey has requested.
    pub clients: Vec<SessionReport>,
    /// All sessions of other stores.
    pub peers: Vec<SessionReport>,
    /// Accounts that hold the largest share of one of the store's limits, largest first.
    pub holders: Vec<HolderReport>,
    /// Number of all accounts that hold any resource.
    pub holder_count: usize,
    /// Estimated memory of sessions and filters, in bytes.
    pub memory_bytes: u64,
    /// Limit of `memory_bytes`.
    pub memory_bytes_max: u64,
    /// Size of all retained messages in bytes.
    pub retained_bytes: u64,
    /// Limit of `retained_bytes`.
    pub retained_bytes_max: u64,
}

/// Statistics of one account: a client identity, or another store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HolderReport {
    /// `<region>/<agent>` for a client, and `@<store>` for another store. It is `#<hash>` for a client of which this
    /// store has seen neither a session nor a write since its start.
    pub name: Arc<str>,
    /// Number of the account's sessions at this store.
    pub sessions: u64,
    /// Number of subscriptions in these sessions.
    pub filters: u64,
    /// Estimated memory of the sessions and subscriptions, and of the account's filters at other stores, in bytes.
    pub memory_bytes: u64,
    /// Size of the account's queues in bytes.
    pub queued_bytes: u64,
    /// Size of the account's retained messages in bytes.
    pub retained_bytes: u64,
    /// Number of messages that limits have dropped for the account's current sessions.
    pub dropped: u64,
    /// Number of the account's requests that were refused for lack of capacity, since it began to hold resources.
    pub refused: u64,
    /// The account's largest share of one of the store's limits, in percent.
    pub percent: u8,
}

/// Receiver of a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Receiver {
    /// Client with this key, see [`glocal_core::mqtt::stored::Open::key`].
    Client(Arc<str>),
    /// A site, or the home if the name is `None`.
    Store(Option<SiteName>),
}

/// Statistics of one session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionReport {
    /// Receiver of the session's queue.
    pub receiver: Receiver,
    /// True if the receiver is reading its queue now.
    pub is_connected: bool,
    /// Time since a client's connection was closed, in seconds.
    pub absent_seconds: Option<u64>,
    /// Number of entries that the receiver has not acknowledged.
    pub backlog: u64,
    /// Size of the unacknowledged entries in bytes.
    pub backlog_bytes: u64,
    /// Number of messages that limits have ever dropped from the queue.
    pub dropped: u64,
    /// For another store, the number of acknowledged messages that were dropped since the last restart.
    pub lost: u64,
    /// For a site, the number of its own sessions.
    pub sessions: u64,
    /// For another store, true if it is known to have no message for this store.
    pub is_drained: bool,
}

impl Keeper {
    /// Returns the statistics of the session store, if it is open. The report lists the `limit` clients with the
    /// largest backlogs, or with the most drops if `is_by_drops` is true.
    pub(crate) fn survey_sessions(&self, limit: usize, is_by_drops: bool, now: Now) -> Option<SessionsReport> {
        if !self.is_open() {
            return None;
        }
        let sessions = self.sessions.as_deref()?;
        let Sessions { clients, peers, queues, .. } = sessions;
        let mut report = SessionsReport {
            bytes: self.ledger.total(Resource::Queued),
            bytes_max: sessions.queues_bytes_max(self),
            holders: sessions.report_holders(self, limit),
            holder_count: self.ledger.accounts().filter(is_holder).count(),
            memory_bytes: self.ledger.total(Resource::Memory),
            memory_bytes_max: self.memory_bytes_max,
            retained_bytes: self.ledger.total(Resource::Retained),
            retained_bytes_max: self.retained_limits().all,
            ..SessionsReport::default()
        };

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
            .map(|(number, peer)| SessionReport {
                sessions: peer.sessions,
                is_drained: peer.is_drained(),
                ..sessions.report(*number, Receiver::Store(peer.site.clone()), peer.is_connected())
            })
            .collect();
        Some(report)
    }
}

impl Sessions {
    /// Returns the statistics of the `limit` largest accounts.
    fn report_holders(&self, keeper: &Keeper, limit: usize) -> Vec<HolderReport> {
        let limits = [
            (Resource::Memory, keeper.memory_bytes_max),
            (Resource::Queued, self.queues_bytes_max(keeper)),
            (Resource::Retained, keeper.retained_limits().all),
        ];
        let share_of = |account: &Account| {
            let shares = limits
                .map(|(resource, limit)| u128::from(account.held(resource)) * WHOLE_SHARE / u128::from(limit.max(1)));
            shares.into_iter().max().unwrap_or(0)
        };

        let accounts = keeper.ledger.accounts().filter(is_holder);
        let mut ranked: Vec<_> = accounts.map(|(id, account)| ((Reverse(share_of(account)), id), account)).collect();
        if ranked.len() > limit {
            ranked.select_nth_unstable_by_key(limit, |(rank, _)| *rank);
            ranked.truncate(limit);
        }
        ranked.sort_unstable_by_key(|(rank, _)| *rank);

        let mut holders: BTreeMap<_, _> =
            ranked.iter().map(|&((Reverse(share), id), account)| (id, holder_report(id, share, account))).collect();
        self.add_sessions_to(&mut holders);
        ranked.iter().filter_map(|((_, id), _)| holders.remove(id)).collect()
    }

    /// Adds the names and the statistics that are kept in the sessions rather than in the ledger.
    fn add_sessions_to(&self, holders: &mut BTreeMap<AccountId, HolderReport>) {
        let dropped = |number: &Number| self.queues.get(*number).map_or(0, |queue| queue.dropped);
        for (number, client) in self.clients.iter().filter(|(_, client)| !client.has_ended) {
            let Some(holder) = holders.get_mut(&client.account) else { continue };
            if holder.sessions == 0 {
                holder.name = name_in_key(&client.key).into();
            }
            holder.sessions += 1;
            holder.filters += client.subscriptions.len() as u64;
            holder.dropped += dropped(number);
        }
        for (number, peer) in self.peers.iter().filter(|(_, peer)| !peer.has_ended) {
            let Some(holder) = holders.get_mut(&peer.account) else { continue };
            holder.name = Peer::name_of(peer.site.as_ref()).into();
            holder.dropped += dropped(number);
        }
    }

    fn report_client(&self, number: Number, clock_ns: u64) -> Option<SessionReport> {
        let client = self.clients.get(&number)?;
        let is_connected = client.attachment.is_some();
        let absent_ns = clock_ns.saturating_sub(client.absent_ns);
        let report = self.report(number, Receiver::Client(Arc::clone(&client.key)), is_connected);
        let absent_seconds = if is_connected { None } else { Some(absent_ns / NANOS_PER_SECOND) };
        Some(SessionReport { absent_seconds, ..report })
    }

    fn report(&self, number: Number, receiver: Receiver, is_connected: bool) -> SessionReport {
        let (size, dropped) = self.queues.get(number).map(|queue| (queue.size, queue.dropped)).unwrap_or_default();
        let (backlog, backlog_bytes) = (size.messages, size.bytes);
        let lost = self.peers.get(&number).map_or(0, |peer| peer.lost);
        SessionReport {
            sessions: 0,
            is_drained: false,
            receiver,
            is_connected,
            absent_seconds: None,
            backlog,
            backlog_bytes,
            dropped,
            lost,
        }
    }
}

/// Returns the statistics that the ledger has about an account. `share` is in units of [`WHOLE_SHARE`].
fn holder_report(id: AccountId, share: u128, account: &Account) -> HolderReport {
    HolderReport {
        name: account.name.clone().unwrap_or_else(|| format!("#{:016x}", id.0).into()),
        memory_bytes: account.held(Resource::Memory),
        queued_bytes: account.held(Resource::Queued),
        retained_bytes: account.held(Resource::Retained),
        refused: account.refused,
        percent: u8::try_from(share / (WHOLE_SHARE / 100)).unwrap_or(u8::MAX),
        ..HolderReport::default()
    }
}

/// Returns true if an account belongs in the report: it has an owner, who does more than write to logs.
fn is_holder((id, account): &(AccountId, &Account)) -> bool {
    *id != AccountId::NOBODY && !account.only_writes_logs()
}
