//! Decides for which rows `glocal sessions` and `glocal top` suggest a command that disconnects or revokes a client.
//!
//! People on call copy these commands, and a revocation cannot be undone. No command is therefore suggested against the
//! user's own identity, or against a row that ranks first only because all load is low.

use glocal_client::Session;
use glocal_engine::inquiry::usage::{Report, Row, Sort};

/// The command's own session.
#[derive(Clone, Debug)]
pub(crate) struct OwnSession {
    pub(crate) tenant: String,
    agent: Option<String>,
    node: String,
    session: u64,
}

impl OwnSession {
    pub(crate) fn of(session: &Session) -> Self {
        let named = session.region.as_ref().zip(session.agent.as_ref());
        Self {
            tenant: session.tenant.clone(),
            agent: named.map(|(region, agent)| format!("{region}/{agent}")),
            node: session.node.clone(),
            session: session.session,
        }
    }

    /// Returns true if the row belongs to the command's own client identity, or to one of its sessions.
    pub(crate) fn is_agent(&self, row: &Row) -> bool {
        row.tenant == self.tenant && row.agent == self.agent
    }

    /// Returns true if the command's own client identity is `agent` in `tenant`.
    pub(crate) fn is_named(&self, tenant: &str, agent: &str) -> bool {
        self.tenant == tenant && self.agent.as_deref() == Some(agent)
    }

    fn is_session(&self, row: &Row) -> bool {
        row.nodes.contains(&self.node) && row.session.as_ref().is_some_and(|session| session.id == self.session)
    }

    /// Moves the command's own session to the end of the list. Its client moves, too, unless the client's other
    /// sessions cause a notable load.
    pub(crate) fn move_to_end(&self, report: &mut Report, sort: Sort) {
        let own_load = report.sessions.iter().find(|row| self.is_session(row)).map_or(0, |row| figure(row, sort));
        // The sorts are stable, so they only move the rows whose key is true to the end.
        report.agents.sort_by_key(|row| {
            self.is_agent(row) && figure(row, sort).saturating_sub(own_load) < notable_threshold(sort)
        });
        report.sessions.sort_by_key(|row| self.is_session(row));
    }
}

/// Returns the reason why no command is proposed against a row, if there is one.
pub(crate) fn objection(row: &Row, sort: Sort, own: Option<&OwnSession>) -> Option<&'static str> {
    if figure(row, sort) < notable_threshold(sort) {
        Some("its figure in this order is small")
    } else if own.is_some_and(|own| own.is_agent(row)) {
        Some("it has your own name")
    } else {
        None
    }
}

fn figure(row: &Row, sort: Sort) -> u64 {
    sort.key(&row.figures).0
}

/// Returns the smallest value of a column that can affect other clients. The units are those of the column: messages,
/// bytes, drops or microseconds of CPU time per second, bytes of memory or backlog, and subscriptions.
/// `docs/operate/on-call.md` lists the thresholds.
pub(crate) const fn notable_threshold(sort: Sort) -> u64 {
    match sort {
        Sort::Messages | Sort::Received => 20,
        Sort::Bytes | Sort::Backlog => 64 << 10,
        Sort::Cpu => 50_000,
        Sort::Memory => 1 << 20,
        Sort::Subscriptions => 100,
        Sort::Drops => 1,
    }
}
