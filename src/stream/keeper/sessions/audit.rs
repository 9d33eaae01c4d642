//! Recounts the session store from its rows, see [`crate::keeper::audit`].

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::keeper::Keeper;
use crate::keeper::audit::{Findings, rows_of_kind};
use crate::key::{Key, Kind};

impl Keeper {
    /// Audits the session store. The keeper is open, and `rows` have all its changes.
    pub(in crate::keeper) fn audit_sessions(&self, rows: &BTreeMap<Key, Bytes>, findings: &mut Findings) {
        let Some(sessions) = &self.sessions else { return };
        let has_queues = rows_of_kind(rows, Kind::Queued).next().is_none() || sessions.last_number > 0;
        findings.require("queued entries have had a session", has_queues);
    }
}
