//! Deletes stored MQTT sessions for an operator or an administrator.
//!
//! The store's task first queues the request, and then disconnects these sessions. So the store counts their queues
//! before they close, and the connections learn the reason before the store detaches them.

use std::sync::Arc;

use glocal_core::mqtt::stored::{End, Request, StoredReceivers};
use glocal_core::name::NodeId;
use glocal_core::queue::session::SessionHandle;
use glocal_core::tenant::Tenant;
use glocal_core::time::Time;
use serde::{Deserialize, Serialize};

use super::QuestionError;
use super::agent_name;
use crate::session::home_port::Port;
use crate::shared::Shared;

/// Selects stored sessions of one client. An unknown field is refused, because ignoring it could delete more sessions
/// than the requester intends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Selection {
    /// `<region>/<agent>`, or the `uid` of a certificate without a name.
    pub agent: String,
    /// Client id; `None` for all.
    pub client_id: Option<String>,
}

/// Response to [`super::Question::EndStored`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ended {
    /// Number of deleted sessions.
    pub sessions: u64,
    /// Number of messages that were queued for these sessions.
    pub messages: u64,
}

/// Request for a store, with the in-memory sessions that must close when the stored ones are deleted.
#[derive(Debug)]
pub struct EndCommand {
    tenant: Arc<Tenant>,
    end: End,
    in_memory: Vec<Arc<SessionHandle>>,
}

impl EndCommand {
    /// Queues the request, and closes the connections. Only the task of the store may call this.
    pub fn execute(self, shared: &Shared, now: Time) {
        let caller = Port::open(shared, self.tenant).caller();
        shared.reliable.home.push_session_control(shared, &caller, Request::End(Arc::new(self.end)), None, now);
        for handle in self.in_memory {
            handle.disconnect();
        }
    }
}

impl Selection {
    /// Checks the name of the client.
    ///
    /// # Errors
    /// [`QuestionError::Client`].
    pub fn check(&self) -> Result<(), QuestionError> {
        let is_uid = !self.agent.is_empty() && self.agent.bytes().all(|byte| byte.is_ascii_hexdigit());
        if is_uid || NodeId::parse(&self.agent).is_ok() {
            return Ok(());
        }
        Err(QuestionError::Client(self.agent.clone()))
    }

    /// Returns the command for this broker's store, whose response carries the `ticket`. This scans all sessions of the
    /// tenant.
    #[must_use]
    pub fn command(&self, shared: &Shared, tenant: Arc<Tenant>, ticket: u64, by: &str) -> EndCommand {
        // A session without a connection can have a part in memory, too: its shared subscriptions, or its delayed will.
        let in_memory = shared.session_registry.handles(tenant.key(), |handle| self.includes(handle));
        let owner = format!("{}/{}", tenant.id(), self.agent).into();
        let end = End { ticket, owner, client_id: self.client_id.as_deref().map(Box::from), by: by.into() };
        EndCommand { tenant, end, in_memory }
    }

    fn includes(&self, handle: &SessionHandle) -> bool {
        let principal = handle.principal();
        handle.is_among(StoredReceivers::Persistent)
            && self.client_id.as_deref().is_none_or(|id| handle.client_id() == Some(id))
            && agent_name(principal).unwrap_or_else(|| principal.uid()) == self.agent
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inquiry::Question;

    #[test]
    fn a_selection_names_one_client_and_has_no_unknown_fields() {
        let is_valid = |agent: &str| Selection { agent: agent.to_owned(), client_id: None }.check().is_ok();
        assert!(["plant/press-7", "3fa9c2aa3fa9c2aa"].into_iter().all(is_valid));
        assert!(!["", "plant", "plant/", "plant/*", "plant/press-7 a", "acme/plant/press-7"].into_iter().any(is_valid));
        let parse =
            |more: &str| serde_json::from_str::<Question>(&format!(r#"{{"ask":"end-stored","agent":"a/b"{more}}}"#));
        assert!(parse("").is_ok() && parse(r#","client_id":"x""#).is_ok());
        assert!(parse(r#","clientid":"x""#).is_err());
    }
}
