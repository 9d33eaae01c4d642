//! Adds the persistent MQTT sessions that this broker stores to a report about sessions, and deletes them on request.

use std::sync::Arc;
use std::time::Duration;

use glocal_core::keys::TenantKey;
use glocal_core::mqtt::stored::StoreState;
use glocal_core::name::SiteName;
use glocal_core::tenant::Tenant;
use glocal_engine::inquiry::stored::{Ended, Selection};
use glocal_engine::inquiry::usage::{Holder, Query, Report, StoreUsage, Stored, split_session_key};
use glocal_stream::keeper::{HolderReport, Receiver, SessionReport, SessionsReport};

use super::InquiryJob;

/// Estimated time that the home needs to rank one session, in nanoseconds.
const RANK_SESSION_NANOS: u64 = 200;

/// Timeout for the commit of a deletion. It is below the 5 s for which commands wait, so that they get the refusal.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(4);

impl InquiryJob<'_> {
    /// Adds the sessions of one tenant, or of all.
    pub(super) async fn add_stored(&self, report: &mut Report, only: Option<TenantKey>, query: Query) {
        let tenants = self.context.shared.tenants();
        let node = self.context.shared.node.to_string();
        let selected = tenants.iter().filter(|tenant| only.is_none_or(|only| only == tenant.key()));
        for tenant in selected.filter(|tenant| tenant.session_store() != StoreState::Off) {
            let _turn = self.turn().await;
            let Some(found) = self.context.streams.sessions(tenant.key(), query).await else {
                report.silent_stores.push(format!("{} at {node}", tenant.id()));
                continue;
            };
            // A store that was never opened has no sessions, and no limits to show yet.
            if found.memory_bytes_max == 0 {
                continue;
            }
            if let Some((payer, _)) = self.payer {
                self.context.turns.charge(payer, found.persistent * RANK_SESSION_NANOS);
            }
            report.counts.stored += usize::try_from(found.persistent).unwrap_or(0) + found.peers.len();
            report.counts.holders += found.holder_count;
            report.counts.stores += 1;
            add_rows(report, tenant.id().as_str(), &node, &found);
            report.truncate_stored(query);
        }
    }

    /// Deletes stored sessions of a tenant, and waits for the commit. `by` names the requester in the audit log.
    pub(super) async fn end_stored(
        &self,
        tenant: &Arc<Tenant>,
        selection: Selection,
        by: String,
    ) -> Result<Ended, String> {
        selection.check().map_err(|mistake| mistake.to_string())?;
        let section = tenant.section();
        let is_off = tenant.session_store() == StoreState::Off;
        // A store without streams stays off until it has had a session.
        if section.any_store_at(&self.context.shared.node).is_none_or(|store| is_off && !store.has_streams) {
            return Ok(Ended { sessions: 0, messages: 0 });
        }
        if is_off {
            return Err("it does not serve the stored sessions now, as when it stands by in a cell".to_owned());
        }
        let (ticket, response) = self.context.streams.endings.begin();
        let tenant = Arc::clone(tenant);
        let command = self.run(move |context| selection.command(&context.shared, tenant, ticket, &by)).await?;
        let committed = async {
            self.context.streams.end_sessions(command).await;
            response.await
        };
        let Ok(Ok(ended)) = tokio::time::timeout(COMMIT_TIMEOUT, committed).await else {
            return Err(
                "its store has not confirmed the end in time, so the sessions may still end, or stay".to_owned()
            );
        };
        Ok(Ended { sessions: ended.sessions, messages: ended.messages })
    }
}

/// Adds the sessions, the holders and the usage of one store to a report.
fn add_rows(report: &mut Report, tenant: &str, node: &str, store: &SessionsReport) {
    for session in store.peers.iter().chain(&store.clients) {
        report.stored.push(Stored { node: node.to_owned(), ..row(tenant, session) });
    }
    for usage in &store.holders {
        report.holders.push(Holder { node: node.to_owned(), ..holder(tenant, usage) });
    }
    report.stores.push(store_usage(tenant, node, store));
}

/// Returns the row of a session, without its broker.
pub(crate) fn row(tenant: &str, session: &SessionReport) -> Stored {
    let SessionReport { is_connected: connected, absent_seconds: absent_s, backlog, backlog_bytes, dropped, .. } =
        *session;
    let row =
        Stored { tenant: tenant.to_owned(), connected, absent_s, backlog, backlog_bytes, dropped, ..Stored::default() };
    match &session.receiver {
        Receiver::Client(key) => {
            let (agent, client_id) = split_session_key(key);
            // A client without a name is identified by its user id, which follows the slash in the first word of the
            // key.
            let owner = if agent.is_none() { key.split(' ').next() } else { None };
            let uid = owner.and_then(|owner| owner.split_once('/')).map(|(_, uid)| uid.to_owned());
            Stored { agent: agent.map(str::to_owned), uid, client_id: Some(client_id.to_owned()), ..row }
        }
        Receiver::Store(site) => {
            let peer_sessions = site.as_ref().map(|_| session.sessions);
            Stored { peer: Some(SiteName::store_name(site.as_ref()).to_owned()), peer_sessions, ..row }
        }
    }
}

/// Returns the row of a holder, without its broker.
pub(crate) fn holder(tenant: &str, holder: &HolderReport) -> Holder {
    Holder {
        tenant: tenant.to_owned(),
        node: String::new(),
        name: holder.name.to_string(),
        percent: holder.percent,
        sessions: holder.sessions,
        filters: holder.filters,
        memory_bytes: holder.memory_bytes,
        queued_bytes: holder.queued_bytes,
        retained_bytes: holder.retained_bytes,
        dropped: holder.dropped,
        refused: holder.refused,
    }
}

fn store_usage(tenant: &str, node: &str, store: &SessionsReport) -> StoreUsage {
    StoreUsage {
        tenant: tenant.to_owned(),
        node: node.to_owned(),
        memory_bytes: store.memory_bytes,
        memory_bytes_max: store.memory_bytes_max,
        queued_bytes: store.bytes,
        queued_bytes_max: store.bytes_max,
        retained_bytes: store.retained_bytes,
        retained_bytes_max: store.retained_bytes_max,
    }
}
