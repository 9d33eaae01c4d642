//! Builds the usage reports that list the busiest tenants, clients (*agents*) and sessions of a broker.
//!
//! A broker sorts and truncates its lists before it formats any text, so a report costs little more than one pass over
//! the samples.

mod holders;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::str::FromStr;
use std::sync::Arc;

use glocal_core::access::identity::Principal;
use glocal_core::keys::TenantKey;
use glocal_core::limits::USAGE_ROWS_MAX;
use glocal_core::name::{ClassSet, REPLY_TOKEN};
use glocal_core::queue::session::{SessionHandle, Subscription};
use glocal_core::time::Time;
use serde::{Deserialize, Serialize};

pub use self::holders::{Holder, NOTABLE_PERCENT, StoreUsage, is_client};
use super::agent_name;
use crate::shared::Shared;
pub use crate::shared::devices::split_session_key;
pub use crate::shared::session_registry::{Counts, Figures};
use crate::shared::session_registry::{Sample, UsageRow};

/// Number of rows in each list, unless the query asks for another.
const ROWS_DEFAULT: usize = 10;

/// Sort order of a list. The largest value comes first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Sort {
    /// Publishes per second, accepted or refused.
    #[default]
    Messages,
    /// Published bytes per second.
    Bytes,
    /// Received messages per second.
    Received,
    /// Processor time per second.
    Cpu,
    /// Memory.
    Memory,
    /// Number of subscriptions.
    Subscriptions,
    /// Bytes that wait for the client.
    Backlog,
    /// Dropped messages per second.
    Drops,
}

impl Sort {
    /// All sort orders.
    pub const ALL: [Self; 8] = [
        Self::Messages,
        Self::Bytes,
        Self::Received,
        Self::Cpu,
        Self::Memory,
        Self::Subscriptions,
        Self::Backlog,
        Self::Drops,
    ];

    /// Returns the name that flags and inquiries use.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Messages => "messages",
            Self::Bytes => "bytes",
            Self::Received => "received",
            Self::Cpu => "cpu",
            Self::Memory => "memory",
            Self::Subscriptions => "subscriptions",
            Self::Backlog => "backlog",
            Self::Drops => "drops",
        }
    }

    /// Returns the sort key: the primary value and a tie-breaker, which for a rate is the total.
    #[must_use]
    pub fn key(self, figures: &Figures) -> (u64, u64) {
        let counted = |count: fn(&Counts) -> u64| (count(&figures.per_s), count(&figures.total));
        match self {
            Self::Messages => counted(|counts| counts.messages.saturating_add(counts.refused)),
            Self::Bytes => counted(|counts| counts.bytes),
            Self::Received => counted(|counts| counts.received),
            Self::Cpu => counted(|counts| counts.cpu_us),
            Self::Drops => counted(|counts| counts.dropped),
            Self::Memory => (figures.memory_bytes, 0),
            Self::Subscriptions => (figures.subscriptions, 0),
            Self::Backlog => (figures.backlog_bytes, 0),
        }
    }
}

impl FromStr for Sort {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let known = Self::ALL.into_iter().find(|sort| sort.as_str() == text);
        known.ok_or_else(|| format!("the orders are {}", Self::ALL.map(Self::as_str).join(", ")))
    }
}

/// Sort order and length of the lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Query {
    /// Sort order.
    pub sort: Sort,
    /// Number of rows in each list, capped at [`USAGE_ROWS_MAX`].
    pub limit: usize,
}

impl Default for Query {
    fn default() -> Self {
        Self { sort: Sort::default(), limit: ROWS_DEFAULT }
    }
}

/// Usage report, with the top rows of each list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// Lengths of the full lists. An agent at several brokers is counted more than once if their truncated lists omit
    /// it.
    pub counts: Lengths,
    /// Tenants with sessions.
    pub tenants: Vec<Row>,
    /// Agents.
    pub agents: Vec<Row>,
    /// Sessions.
    pub sessions: Vec<Row>,
    /// MQTT sessions in the stores.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub stored: Vec<Stored>,
    /// Client identities with the highest usage in these stores.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub holders: Vec<Holder>,
    /// The stores that are nearest to a limit.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub stores: Vec<StoreUsage>,
    /// Stores that have not reported their sessions, as `<tenant> at <broker>`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub silent_stores: Vec<String>,
}

/// Lengths of the lists before they were truncated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Lengths {
    /// Number of tenants.
    pub tenants: usize,
    /// Number of agents.
    pub agents: usize,
    /// Number of sessions.
    pub sessions: usize,
    /// Number of MQTT sessions in the stores.
    pub stored: usize,
    /// Number of client identities with any usage in these stores.
    pub holders: usize,
    /// Number of stores.
    pub stores: usize,
}

/// Usage of a tenant, an agent or a session.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Row {
    /// Tenant.
    pub tenant: String,
    /// `<region>/<agent>`; `None` for a tenant, and for clients without a name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub agent: Option<String>,
    /// Brokers at which the row's sessions are connected.
    pub nodes: Vec<String>,
    /// Usage.
    #[serde(flatten)]
    pub figures: Figures,
    /// Details, if the row is that of a session.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub session: Option<Session>,
}

/// Details of a session.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Session {
    /// Name for `glocal disconnect`.
    pub name: String,
    /// Number of the session at its broker.
    pub id: u64,
    /// Identifier of the broker's run. Session numbers repeat after a restart, but this identifier changes.
    pub run: String,
    /// `native`, `nats`, `http` or `mqtt`.
    pub protocol: String,
    /// Client id of an MQTT session.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_id: Option<String>,
    /// Address of the client; `None` for a parked MQTT session.
    pub remote: Option<String>,
    /// Prefix of the certificate's fingerprint, as in log lines.
    pub uid: String,
    /// Serial number of the certificate, in hex digits.
    pub serial: Option<String>,
    /// Age of the session, in seconds.
    pub age_s: u64,
    /// Filters of the session's first subscriptions.
    pub filters: Vec<String>,
}

/// Queue that a store keeps for a persistent MQTT session, or for another store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Stored {
    /// Tenant.
    pub tenant: String,
    /// Broker that has the queue.
    pub node: String,
    /// `<region>/<agent>` of a client with a name.
    pub agent: Option<String>,
    /// Prefix of the certificate's fingerprint, for a client without a name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uid: Option<String>,
    /// Client id; `None` for another store.
    pub client_id: Option<String>,
    /// Name of the other store; `None` for a client.
    pub peer: Option<String>,
    /// Number of the sessions at that store, if it is a site.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peer_sessions: Option<u64>,
    /// True if the receiver reads the queue now.
    pub connected: bool,
    /// Seconds since the client disconnected.
    pub absent_s: Option<u64>,
    /// Entries that the receiver has not acknowledged.
    pub backlog: u64,
    /// Size of the unacknowledged entries.
    pub backlog_bytes: u64,
    /// Total number of messages for the receiver that were dropped at a limit.
    pub dropped: u64,
}

impl Report {
    /// Returns the number of rows that each list lacks.
    #[must_use]
    pub const fn omitted(&self) -> Lengths {
        Lengths {
            tenants: self.counts.tenants.saturating_sub(self.tenants.len()),
            agents: self.counts.agents.saturating_sub(self.agents.len()),
            sessions: self.counts.sessions.saturating_sub(self.sessions.len()),
            stored: self.counts.stored.saturating_sub(self.stored.len()),
            holders: self.counts.holders.saturating_sub(self.holders.len()),
            stores: self.counts.stores.saturating_sub(self.stores.len()),
        }
    }

    /// Sorts and truncates the lists about stores. Sessions are sorted by their drops or their backlogs. In a tie, the
    /// queues for other stores come first.
    pub fn truncate_stored(&mut self, query: Query) {
        let size = |row: &Stored| if query.sort == Sort::Drops { row.dropped } else { row.backlog_bytes };
        self.stored.sort_by_key(|row| (Reverse(size(row)), row.peer.is_none()));
        self.holders.sort_by_key(Holder::rank);
        self.stores.sort_by_key(StoreUsage::rank);
        let limit = query.limit.min(USAGE_ROWS_MAX);
        self.stored.truncate(limit);
        self.holders.truncate(limit);
        self.stores.truncate(limit);
    }

    /// Returns the report of this broker, without the sessions' filters. Sessions that have closed since their sample
    /// are omitted.
    #[must_use]
    pub fn of(shared: &Shared, samples: &[Arc<Sample>], query: Query, now: Time) -> Self {
        let (tenant_count, tenants) = top_rows(samples, |sample| std::slice::from_ref(&sample.tenant), query);
        let (agent_count, agents) = top_rows(samples, |sample| &sample.agents, query);
        let (session_count, sessions) = top_rows(samples, |sample| &sample.sessions, query);

        let sum = |(_, line): (_, &UsageRow)| Row { figures: line.figures, ..Row::of(shared, &line.principal) };
        let session = |(tenant, line): (_, &UsageRow)| {
            let (handle, since) = shared.session_registry.find(tenant, line.session)?;
            Some(Row { figures: line.figures, ..Row::of_session(shared, &handle, since, now) })
        };
        Self {
            counts: Lengths {
                tenants: tenant_count,
                agents: agent_count,
                sessions: session_count,
                ..Lengths::default()
            },
            tenants: tenants.into_iter().map(|line| Row { agent: None, ..sum(line) }).collect(),
            agents: agents.into_iter().map(sum).collect(),
            sessions: sessions.into_iter().filter_map(session).collect(),
            ..Self::default()
        }
    }

    /// Merges the reports of several brokers. An agent's sum lacks the brokers whose truncated lists omit that agent.
    #[must_use]
    pub fn join(reports: Vec<Self>, query: Query) -> Self {
        let mut all = Self::default();
        for report in reports {
            all.counts.tenants = all.counts.tenants.saturating_add(report.counts.tenants);
            all.counts.agents = all.counts.agents.saturating_add(report.counts.agents);
            all.counts.sessions = all.counts.sessions.saturating_add(report.counts.sessions);
            all.counts.stored = all.counts.stored.saturating_add(report.counts.stored);
            all.counts.holders = all.counts.holders.saturating_add(report.counts.holders);
            all.counts.stores = all.counts.stores.saturating_add(report.counts.stores);
            all.stored.extend(report.stored);
            all.holders.extend(report.holders);
            all.stores.extend(report.stores);
            all.silent_stores.extend(report.silent_stores);
            all.tenants.extend(report.tenants);
            all.agents.extend(report.agents);
            all.sessions.extend(report.sessions);
        }
        // A tenant or an agent at several brokers gets one row, and counts once.
        for (rows, count) in [(&mut all.tenants, &mut all.counts.tenants), (&mut all.agents, &mut all.counts.agents)] {
            let listed = rows.len();
            *rows = merge_rows(std::mem::take(rows));
            *count = count.saturating_sub(listed - rows.len());
        }
        for rows in [&mut all.tenants, &mut all.agents, &mut all.sessions] {
            rows.sort_by_key(|row| Reverse(query.sort.key(&row.figures)));
            rows.truncate(query.limit);
        }
        all.truncate_stored(query);
        all
    }
}

impl Row {
    fn of(shared: &Shared, principal: &Principal) -> Self {
        let tenant = principal.tenant().to_string();
        Self { tenant, agent: agent_name(principal), nodes: vec![shared.node.to_string()], ..Self::default() }
    }

    /// Returns the row of a session that began at `since`, without figures and filters.
    #[must_use]
    pub fn of_session(shared: &Shared, handle: &SessionHandle, since: Time, now: Time) -> Self {
        let session = Session {
            name: session_name(shared, handle.id()),
            id: handle.id(),
            run: run_id(shared),
            protocol: handle.protocol().to_owned(),
            client_id: handle.client_id().map(str::to_owned),
            remote: handle.remote().map(|remote| remote.to_string()),
            uid: handle.principal().uid(),
            serial: handle.principal().serial(),
            age_s: now.micros_since(since) / 1_000_000,
            filters: Vec::new(),
        };
        Self { session: Some(session), ..Self::of(shared, handle.principal()) }
    }
}

/// Returns the identifier of this broker's run: the last six hex digits of its incarnation, which counts milliseconds.
#[must_use]
pub fn run_id(shared: &Shared) -> String {
    format!("{:06x}", shared.incarnation() & 0xff_ffff)
}

/// Returns `<region>/<broker>:<number>.<run>` for a session of this broker.
pub(super) fn session_name(shared: &Shared, number: u64) -> String {
    format!("{}:{number}.{}", shared.node, run_id(shared))
}

/// Returns the filter of a subscription for reports. Reply subjects are masked, because a client that knows one can
/// forge replies. If the report `may_travel`, subjects of other tenants are masked too, because the report may cross
/// edges that do not carry these tenants.
#[must_use]
pub fn shown_filter(sub: &Subscription, may_travel: bool) -> String {
    if sub.raw().tokens().next() == Some(REPLY_TOKEN) {
        format!("{REPLY_TOKEN}.…")
    } else if sub.is_observer() && may_travel {
        "T.…".to_owned()
    } else if sub.is_observer() || sub.classes() != ClassSet::ALL {
        sub.filter().to_string()
    } else {
        sub.raw().to_string()
    }
}

/// Returns the total length of one list over all samples, and its top rows in sort order.
fn top_rows(
    samples: &[Arc<Sample>],
    list: fn(&Sample) -> &[UsageRow],
    query: Query,
) -> (usize, Vec<(TenantKey, &UsageRow)>) {
    let limit = query.limit.min(USAGE_ROWS_MAX);
    let mut length = 0;
    let mut best: Vec<(_, TenantKey, &UsageRow)> = Vec::new();
    for sample in samples {
        length += list(sample).len();
        for line in list(sample) {
            let key = query.sort.key(&line.figures);
            if best.len() < limit || best.last().is_some_and(|(least, ..)| key > *least) {
                // In a tie, the earlier row stays ahead. So idle rows keep their positions from one report to the next.
                let position = best.partition_point(|(other, ..)| *other >= key);
                best.insert(position, (key, sample.key, line));
                best.truncate(limit);
            }
        }
    }
    (length, best.into_iter().map(|(_, tenant, line)| (tenant, line)).collect())
}

/// Adds up the rows that have the same tenant and agent.
fn merge_rows(rows: Vec<Row>) -> Vec<Row> {
    let mut sums = BTreeMap::new();
    for Row { tenant, agent, nodes, figures, .. } in rows {
        let sum =
            sums.entry((tenant.clone(), agent.clone())).or_insert_with(|| Row { tenant, agent, ..Row::default() });
        sum.nodes.extend(nodes);
        sum.figures += &figures;
    }
    sums.into_values().collect()
}

#[cfg(test)]
mod tests;
