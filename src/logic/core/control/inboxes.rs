//! Announces the [reply inboxes](crate::mesh::inboxes) of this broker's clients. Inboxes that are likely to be
//! short-lived are announced only after a delay.

use std::collections::BTreeMap;

use super::Control;
use super::subscriptions::SubRecord;
use crate::keys::TenantKey;
use crate::limits::{INBOX_DELAY_MS, INBOX_THIN_DELAY_MS};
use crate::mesh::inboxes::{InboxWait, is_inbox};
use crate::name::ClassSet;
use crate::policy::{Permit, Read, Rule};
use crate::time::Time;

/// Inboxes that are not announced yet, by session and subscription number. Each has the time of its announcement.
pub(super) type Unannounced = BTreeMap<(u64, u32), Time>;

/// Returns true if a subscription is an inbox on which the client may get the messages of other clients.
pub(super) fn is_announced(permit: &Permit<Read>) -> bool {
    let Read(filter) = permit.object();
    *permit.rule() == Rule::Own
        && is_inbox(filter.raw().as_str())
        && filter.classes() == ClassSet::ALL
        && permit
            .tenant()
            .is_some_and(|tenant| !tenant.section().is_only_for_responses(permit.principal(), filter.raw()))
}

impl Control {
    /// Announces a new inbox, now or after its delay.
    pub(super) fn add_inbox(&mut self, tenant: TenantKey, record: &SubRecord) {
        let has_wildcard = record.sub.raw().tokens().any(|token| matches!(token, "*" | ">"));
        // Each announcement of a thin broker costs traffic on a scarce link, so all its inboxes are delayed.
        let delay_ms = if self.mesh.inbox_scope(tenant).is_thin {
            INBOX_THIN_DELAY_MS
        } else if has_wildcard {
            // An inbox with a wildcard serves many requests, so it is announced at once.
            self.interest.add(tenant, record.interest());
            return;
        } else {
            INBOX_DELAY_MS
        };
        self.unannounced.insert((record.sub.session().id(), record.sub.sid()), self.mesh.now.plus_millis(delay_ms));
    }

    /// Withdraws an inbox whose subscription was removed.
    pub(super) fn remove_inbox(&mut self, tenant: TenantKey, record: &SubRecord) {
        if self.unannounced.remove(&(record.sub.session().id(), record.sub.sid())).is_none() {
            self.interest.remove(tenant, record.interest());
        }
    }

    /// Announces the inboxes of a session without further delay, because its client may pass one on in a payload.
    pub fn announce_inboxes_of(&mut self, session: u64) {
        let waiting = self.unannounced.range((session, 0)..=(session, u32::MAX)).map(|(key, _)| *key).collect();
        self.announce_inboxes(waiting);
    }

    /// Announces the inboxes whose delay is over.
    pub(super) fn announce_due_inboxes(&mut self) {
        let due = self.unannounced.iter().filter(|(_, at)| **at <= self.mesh.now).map(|(key, _)| *key).collect();
        self.announce_inboxes(due);
    }

    fn announce_inboxes(&mut self, inboxes: Vec<(u64, u32)>) {
        for (session, sid) in inboxes {
            self.unannounced.remove(&(session, sid));
            let Some(record) = self.subscriptions.find(session, sid) else { continue };
            for tenant in record.reach.tenants() {
                self.interest.add(*tenant, record.interest());
            }
        }
    }

    /// Records that a publisher of `tenant` replies to a remote inbox. The publisher must wait until
    /// [`Self::are_inboxes_ready`] returns true.
    pub fn reply_from(&mut self, tenant: TenantKey) {
        self.interest.reply_from(&mut self.mesh, &self.presence, tenant);
    }

    /// Returns true if the inboxes of each reachable broker are known, or were awaited for long enough.
    #[must_use]
    pub fn are_inboxes_ready(&self, tenant: TenantKey, wait: InboxWait) -> bool {
        self.interest.are_inboxes_ready(&self.mesh, tenant, wait)
    }
}
