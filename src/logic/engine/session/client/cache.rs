//! Caches, for each subject that a session publishes to, the decision of the access policy, the subscribers, and the
//! frame templates (*prepared copies*).
//!
//! A decision holds for one policy epoch and one generation of its tenant's table. Its key is the class and the name,
//! byte for byte as the client wrote it.
//!
//! Invalidation is lazy. Each lookup compares the entry's epoch and generation with the current ones, so a change of
//! the policy or the table does not have to visit the sessions.

use std::sync::Arc;

use glocal_core::access::identity::Principal;
use glocal_core::call::is_reply_subject;
use glocal_core::delivery::reliable::outgoing::Step;
use glocal_core::deny::Deny;
use glocal_core::home::HomeGroup;
use glocal_core::mesh::inboxes::is_inbox;
use glocal_core::mqtt::stored::Interest;
use glocal_core::name::{Class, Destination, OwnedName};
use glocal_core::policy::{Permit, Rule, Scope, Write};
use glocal_core::queue::session::{Dialect, SessionHandle};
use glocal_core::quota::work::Work;
use glocal_core::table::{FarStreams, Match};
use glocal_core::tenant::Tenant;
use glocal_core::time::Time;

use crate::deliver::answer;
use crate::deliver::batch::Prepared;
use crate::deliver::home::{HomeCopy, ReceivingStore};
use crate::limits::PREPARED_COPIES_MAX;
use crate::message::cache::{Key, Value};
use crate::message::matches::{MatchCache, Pause};
use crate::message::sender::Sender;
use crate::message::{Message, TargetGroups};
use crate::shared::Shared;

/// Permitted destination with its subscribers. It can only be made from a permit, and holds for one policy epoch and
/// one generation of the tenant's table.
#[derive(Debug)]
pub(crate) struct Resolution {
    /// Tenant of the destination, with its handle for granted messages if a grant permits the publish or its request.
    pub(super) tenant: Arc<Tenant>,
    /// Rule of the policy that permits it.
    pub(super) rule: Rule,
    /// True if a grant gives the session's requests a response.
    pub(super) takes_calls: bool,
    pub(super) class: Class,
    pub(super) name: OwnedName,
    epoch: u64,
    /// Subscribers.
    pub(super) found: Match,
    /// Copy for the tenant's home.
    pub(super) home: Option<HomeCopy>,
    /// True for an MQTT topic that no known stream, stored session or subscriber wants.
    pub(super) is_unwanted: bool,
    /// True for a reply to an inbox of the client's own tenant.
    pub(super) is_reply: bool,
    copies: Copies,
}

/// Prepared copies of a resolution, if it has any.
#[derive(Debug)]
enum Copies {
    /// Not prepared yet, since many names are published to only once.
    Unknown,
    /// Not prepared, since a copy depends on the individual message, as with queue groups.
    PerMessage,
    Prepared(Prepared),
}

impl Value for Resolution {
    fn dismantle(&mut self, work: &mut Work) -> bool {
        self.found.dismantle(work)
    }
}

/// Reason why a name is not resolved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unresolved {
    /// The publish is refused.
    Denied(Deny),
    /// The subscribers are not known yet.
    Unfound(Pause),
}

impl From<Pause> for Unresolved {
    fn from(pause: Pause) -> Self {
        Self::Unfound(pause)
    }
}

impl From<Deny> for Unresolved {
    fn from(reason: Deny) -> Self {
        Self::Denied(reason)
    }
}

impl Resolution {
    fn new(shared: &Shared, permit: &Permit<Write<'_>>, tenant: &Arc<Tenant>, mut found: Match, is_mqtt: bool) -> Self {
        let Write(destination) = permit.object();
        let rule = permit.rule().clone();
        let name = OwnedName::from(destination.raw());
        let is_guest = matches!(rule, Rule::Grant(_));
        let takes_calls =
            is_guest && tenant.section().request_grant(permit.principal().tenant(), name.name()).is_some();
        let is_granted = is_guest || answer::is_granted(tenant, name.name().as_str());
        let tenant = Arc::clone(if is_granted { tenant.granted() } else { tenant });

        let home = HomeCopy::of(shared, &tenant, destination.raw(), &found);
        let home = home.filter(|home| match home.group {
            HomeGroup::Serves => true,
            HomeGroup::Unknown if home.store == ReceivingStore::Lost => true,
            // A NATS client notices that no stream answers. An MQTT client would mistake the subscribers'
            // acknowledgement for a commit.
            HomeGroup::Unknown if is_mqtt => {
                home.is_unavailable || home.broker == shared.own || found.far_streams == FarStreams::Unknown
            }
            HomeGroup::Unknown => !(found.responders || found.far_responders),
        });
        if is_mqtt && home.is_some() && destination.class().is_reliable() {
            shared.far_topics.note(&tenant, &shared.node, destination.raw(), &found);
        }
        if home.is_some_and(|home| home.is_for_own_site()) {
            // The home counts as a broker with subscribers as soon as it has a stream. So each message during an
            // outage would count as lost.
            found.forget_presumed();
        }
        Self {
            is_reply: rule == Rule::Own && is_inbox(name.name().as_str()),
            tenant,
            rule,
            takes_calls,
            class: destination.class(),
            name,
            epoch: permit.epoch(),
            is_unwanted: is_mqtt && home.is_none_or(|home| home.is_speculative) && !found.has_receiver(),
            found,
            home,
            copies: Copies::Unknown,
        }
    }

    /// Returns true if the policy, the table and any prepared copies are still current.
    #[inline]
    fn holds(&self, shared: &Shared) -> bool {
        self.epoch == shared.policy_epoch()
            && self.found.generation == self.tenant.generation()
            && match &self.copies {
                Copies::Prepared(prepared) => prepared.is_current(shared.incarnation()),
                Copies::Unknown | Copies::PerMessage => true,
            }
    }

    /// Returns true for a reply to an inbox that no session here has.
    #[inline]
    pub(super) fn is_remote_reply(&self) -> bool {
        let mut subs = self.found.sessions.iter().flat_map(|target| &target.subs);
        self.is_reply && !subs.any(|sub| is_inbox(sub.raw().as_str()))
    }

    /// Returns the fields that all plain messages of a sender here have in common.
    pub(super) fn pattern<'r>(&'r self, sender: &'r Arc<Sender>, incarnation: u64) -> Message<'r> {
        let destination = Destination::of(self.tenant.id(), self.class, self.name.name());
        Message::template(&self.tenant, destination, sender, incarnation)
    }

    /// Counts the copies of one published message that subscribers here may not read.
    #[inline]
    pub(super) fn note_withheld(&self, now: Time) {
        if let Some(withheld) = &self.found.withheld {
            self.tenant.note_withheld(self.name.name(), withheld.at_origin(), now);
        }
    }

    /// Returns the approximate size in bytes of its heap memory, including prepared copies.
    fn bytes(&self) -> usize {
        /// Approximate size of one prepared copy.
        const COPY_BYTES: usize = 160;
        let targets = self.found.weight();
        self.name.name().as_str().len() + self.found.bytes() + targets.min(PREPARED_COPIES_MAX) * COPY_BYTES
    }

    /// Prepares the copies for all subscribers. Returns `None` if that is not possible for all plain messages.
    fn prepare(&self, shared: &Shared, sender: &Arc<Sender>, own: &SessionHandle) -> Option<Prepared> {
        let Match { sessions, groups, shares, unresolved, edges, unreached, observers, .. } = &self.found;
        let has_other_target = self.home.is_some() || is_reply_subject(self.name.name().as_str());
        if !groups.is_empty() || shares.is_some() || !unresolved.is_empty() || unreached.is_some() || has_other_target {
            return None;
        }
        if self.class.is_reliable() && !self.has_only_awaited_receivers(own) {
            return None;
        }
        let pattern = self.pattern(sender, shared.incarnation());
        // Only the general path takes a publish out of the usage, and counts a reply without an inbox.
        if !pattern.counts_as_usage() || (self.is_reply && !self.found.has_receiver()) {
            return None;
        }
        let sessions = sessions.iter().filter(|target| own.echo() || target.session.id() != own.id());
        let mut prepared = Prepared::new(sessions, &pattern)?;
        for edge in edges {
            let targets = edge.brokers.iter().map(|broker| TargetGroups {
                step: Step { back: 1, incarnation: shared.reliable.incarnation(*broker) },
                counts: !observers.contains(broker),
                ..TargetGroups::plain(*broker)
            });
            prepared.add_edge(shared, &edge.edge, &targets.collect::<Vec<_>>(), &pattern)?;
        }
        Some(prepared)
    }

    /// Returns true if a message of a reliable class needs no decision of its own for any receiver. That is so if each
    /// target broker is reachable, is not confined and must acknowledge the message, and no session store is involved.
    fn has_only_awaited_receivers(&self, own: &SessionHandle) -> bool {
        let Match { edges, missed, observers, lossy, speculative, queued, routes, .. } = &self.found;
        let are_awaited = missed.is_empty() && observers.is_empty() && lossy.is_empty() && speculative.is_empty();
        let mut brokers = edges.iter().flat_map(|edge| &edge.brokers);
        let has_confined = brokers.any(|broker| routes.confined_region(*broker).is_some());
        let is_for_store = own.dialect() == Dialect::Mqtt || *queued != Interest::NONE;
        are_awaited && !has_confined && !is_for_store && !self.tenant.key().is_granted()
    }
}

impl MatchCache<Resolution> {
    /// Returns the resolution of a name, and true if it was decided now instead of found in the cache. The search
    /// pauses at the end of the current turn.
    pub(crate) fn resolve(
        &mut self,
        shared: &Shared,
        principal: &Arc<Principal>,
        class: Class,
        text: &[u8],
        work: &mut Work,
    ) -> Result<(&Resolution, bool), Unresolved> {
        let is_mqtt = self.is_mqtt();
        self.find(
            key(class, text),
            |resolution| resolution.holds(shared),
            work,
            |search, work| {
                let policy = shared.policy();
                work.add(policy.sink_work(text.len()));
                // A topic is a raw name in every mode of naming.
                let translated =
                    if is_mqtt { text.into() } else { policy.translate(principal, Some(class), text)?.text };
                let destination = Destination::qualify(principal.tenant(), class, &translated);
                let permit = policy.authorize(principal, Write(destination.map_err(Deny::from)?))?;
                let Write(destination) = permit.object();
                let Scope::One(tenant) = permit.scope() else { return Err(Deny::AllTenants.into()) };
                let found = search.find(tenant, destination.class(), destination.raw(), work)?;
                let resolution = Resolution::new(shared, &permit, tenant, found, is_mqtt);
                let bytes = resolution.bytes();
                Ok((resolution, bytes))
            },
        )
    }

    /// Returns the session store's interest in a name, if a decision is cached. That may be outdated.
    pub(super) fn interest_in(&mut self, class: Class, text: &[u8]) -> Option<Interest> {
        self.get_mut(key(class, text)).map(|resolution| resolution.found.queued)
    }

    /// Returns the cached resolution of a name and its prepared copies, if it still holds and has them.
    #[inline(always)]
    pub(super) fn prepared(
        &mut self,
        shared: &Shared,
        sender: &Arc<Sender>,
        own: &SessionHandle,
        class: Class,
        text: &[u8],
    ) -> Option<(&Resolution, &Prepared)> {
        let resolution = self.get_mut(key(class, text))?;
        if !resolution.holds(shared) {
            return None;
        }
        if let Copies::Unknown = resolution.copies {
            resolution.copies = match resolution.prepare(shared, sender, own) {
                Some(prepared) => Copies::Prepared(prepared),
                None => Copies::PerMessage,
            };
        }
        match &resolution.copies {
            Copies::Prepared(prepared) => Some((resolution, prepared)),
            Copies::Unknown | Copies::PerMessage => None,
        }
    }
}

/// Returns the key of a decision: the class, and the name as the client wrote it.
fn key(class: Class, text: &[u8]) -> Key<'_> {
    (class.code().into(), text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{NOW, Node, principal};
    use glocal_core::queue::session::SessionHandle;

    fn alice() -> Arc<SessionHandle> {
        let principal = principal("tenantA", "alice", glocal_core::access::identity::Role::Tenant);
        let inbox = glocal_core::queue::inbox::Inbox::new(glocal_core::queue::sched::SessionLanes::default());
        Arc::new(SessionHandle::new(1, principal, true, inbox))
    }

    #[test]
    fn cached_names_are_found_by_class_and_bytes_while_their_decision_holds() {
        let mut node = Node::new(1);
        let session = alice();
        let mut cache = MatchCache::new(None, Arc::default(), None);
        let mut fresh = |node: &Node, class, text: &str| {
            let (resolution, fresh) =
                cache.resolve(&node.shared, session.principal(), class, text.as_bytes(), &mut Work::default()).unwrap();
            assert_eq!(
                (resolution.name.name().as_str(), resolution.class),
                (text.trim_start_matches("T.tenantA.ctrl."), class)
            );
            fresh
        };
        for text in ["a", "b", "c"] {
            assert!(fresh(&node, Class::Live, text) && !fresh(&node, Class::Live, text));
        }
        assert!(fresh(&node, Class::Ctrl, "a") && fresh(&node, Class::Ctrl, "T.tenantA.ctrl.a"));
        for text in ["a", "c", "b", "b", "a"] {
            assert!(!fresh(&node, Class::Live, text), "{text}");
        }
        let filter = glocal_core::name::Filter::qualify(session.principal().tenant(), b"b").unwrap();
        let permit = node.shared.policy().authorize(session.principal(), glocal_core::policy::Read(filter)).unwrap();
        let sid = 1;
        let tag = Box::default();
        let queue = None;
        let session = Arc::clone(&session);
        node.driver.apply(crate::driver::Command::Subscribe { session, sid, tag, permit, queue, local_only: false });
        node.driver.commit(NOW);
        assert!(fresh(&node, Class::Live, "b") && !fresh(&node, Class::Live, "b"), "another generation");
        assert!(fresh(&node, Class::Live, "a") && !fresh(&node, Class::Live, "a"));
    }
}
