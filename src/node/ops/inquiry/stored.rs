//! Adds the persistent MQTT sessions that this broker stores to a report about sessions.

use glocal_core::keys::TenantKey;
use glocal_core::mqtt::stored::StoreState;
use glocal_core::name::SiteName;
use glocal_engine::inquiry::usage::{Query, Report, Stored, split_session_key};
use glocal_stream::keeper::{Receiver, SessionReport};

use super::Job;

/// Estimated time in which the home ranks one session.
const SESSION_NANOS: u64 = 200;

impl Job<'_> {
    /// Adds the sessions of one tenant, or of all.
    pub(super) async fn add_stored(&self, report: &mut Report, only: Option<TenantKey>, query: Query) {
        let tenants = self.context.shared.tenants();
        let node = self.context.shared.node.to_string();
        let asked = tenants.iter().filter(|tenant| only.is_none_or(|only| only == tenant.key()));
        for tenant in asked.filter(|tenant| tenant.session_store() != StoreState::Off) {
            let _turn = self.turn().await;
            let Some(found) = self.context.streams.sessions(tenant.key(), query).await else { continue };
            if let Some((payer, _)) = self.payer {
                self.context.turns.charge(payer, found.persistent * SESSION_NANOS);
            }
            report.counts.stored += usize::try_from(found.persistent).unwrap_or(0) + found.peers.len();
            let sessions = found.peers.iter().chain(&found.clients);
            report
                .stored
                .extend(sessions.map(|session| Stored { node: node.clone(), ..row(tenant.id().as_str(), session) }));
            report.cut_stored(query);
        }
    }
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
            Stored { agent: agent.map(str::to_owned), client_id: Some(client_id.to_owned()), ..row }
        }
        Receiver::Store(site) => Stored { peer: Some(SiteName::store_name(site.as_ref()).to_owned()), ..row },
    }
}
