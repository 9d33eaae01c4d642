//! Redirects a request or a job of an unacknowledged class if its target broker has no subscriber left. A *job* is any
//! other message for a queue group. Its origin keeps it for a moment, so that another member can get it.
//!
//! Interest takes time to cross the mesh, and a member may leave meanwhile. The target then responds with
//! [`glocal_wire::control::Unserved`]. Each broker with members is tried at most once. If none is left, a requester is
//! informed.
//!
//! A job is kept only if its group has members at a further broker. It then carries a reply token, as every request
//! does.

use std::sync::Arc;

use glocal_core::delivery::reliable::outgoing::{Groups, Sending};
use glocal_core::limits::UNSERVED_GROUPS_MAX;
use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::name::{Class, QueueGroup};
use glocal_core::time::Time;
use glocal_wire::control::Unserved;
use smallvec::SmallVec;

use super::retransmit::{Replacement, Retransmitter};
use crate::deliver::routed;
use crate::message::{Message, TargetGroups};
use crate::shared::Shared;
use crate::shared::flows::{RequestKey, RequestTarget, StoredMessage};

/// Returns true if the origin keeps a message of another broker, and so expects a report if it is not delivered here.
pub(crate) fn is_kept(message: &Message<'_>) -> bool {
    // The origin of a granted message does not keep it, and would take the report for a wrong one.
    let is_marked = !message.reply.is_empty() || message.reply_token.is_some();
    is_marked && !message.tenant.key().is_granted()
}

/// Reports to the origin of a request that it was not delivered here. `groups` have no member left. `plain` is true if
/// the request reached plain subscribers.
pub(crate) fn report_unserved(shared: &Shared, message: &Message<'_>, mut groups: Vec<String>, plain: bool, now: Time) {
    groups.truncate(UNSERVED_GROUPS_MAX);
    let body = Unserved {
        class: message.destination.class().code(),
        incarnation: message.incarnation,
        session: message.sender.info.session,
        seq: message.seq,
        groups,
        plain,
    };
    routed::send(shared, message.tenant, message.sender.origin(), &body.into(), now);
}

impl Retransmitter<'_> {
    /// Processes the report that a target could not deliver a request. Chooses another member for each group, or
    /// informs the requester if no possible reply is left. Returns false if the request did not go to that target.
    pub(super) fn on_unserved(&mut self, from: BrokerIndex, body: &Unserved) -> bool {
        let Some(class) = Class::from_code(body.class) else { return false };
        let Some(flows) = self.shared.reliable.existing_flows(self.tenant.key()) else { return false };
        let mut requests = flows.requests.lock();
        let key = RequestKey { class: body.class, session: body.session, seq: body.seq };
        let Some(kept) = requests.kept.get_mut(&key) else { return false };
        let Some(position) = kept.targets.iter().position(|target| target.broker == from) else { return false };

        // The target is removed, so it can report only once, and only about the groups that it was given.
        let RequestTarget { plain, mut groups, .. } = kept.targets.remove(position);
        groups.retain(|group| body.groups.iter().any(|name| name == group.as_str()));
        let stored = Arc::new(kept.stored.redirected(from));
        let mut lost = usize::from(plain && !body.plain);
        let mut redirects: SmallVec<[(BrokerIndex, QueueGroup); 1]> = SmallVec::new();
        for group in groups {
            match self.choose_other_member(class, body.seq, &stored, &group) {
                Some(Replacement::Here) => {}
                Some(Replacement::There(other)) => redirects.push((other, group)),
                None => lost += 1,
            }
        }

        // The new targets may report in turn, so they are recorded before their copies are sent.
        if !redirects.is_empty() {
            kept.stored = Arc::clone(&stored);
        }
        for (broker, group) in &redirects {
            let groups = Groups::from_iter([group.clone()]);
            kept.targets.push(RequestTarget { broker: *broker, plain: false, groups });
        }
        drop(requests);

        for (target, group) in redirects {
            self.send_to_member(class, body.seq, &stored, target, group);
        }
        stored.lose_answers(self.tenant, class, lost, self.batch);
        true
    }

    /// Sends a message of an unacknowledged class to the member of a group at `target`.
    pub(super) fn send_to_member(
        &mut self,
        class: Class,
        seq: u64,
        stored: &Arc<StoredMessage>,
        target: BrokerIndex,
        group: QueueGroup,
    ) {
        let (groups, step) = (Groups::from_iter([group]), TargetGroups::plain(target).step);
        self.send(
            class,
            &[Sending { seq, target, groups, step, message: Arc::clone(stored), is_retransmission: false }],
        );
    }
}
