//! Sends the broker's own messages on behalf of an MQTT session: takeovers of sessions at other brokers.
//!
//! These messages have the session as their true sender, and reach no subscriber. The client chooses neither their
//! names nor their targets, so it needs no permission for them.
//!
//! The messages that a member of a queue group hands on are the exception: they reach one other member. Native and NATS
//! sessions hand messages on, too.

use std::sync::Arc;

use glocal_core::access::identity::Principal;
use glocal_core::hash::mix;
use glocal_core::limits::WORK_FOUND;
use glocal_core::mesh::routes::BrokerIndex;
use glocal_core::mqtt::session_group;
use glocal_core::mqtt::share::ShareId;
use glocal_core::mqtt::stored::StoredReceivers;
use glocal_core::name::{Class, Destination, QueueGroup, RawName};
use glocal_core::queue::session::{SessionHandle, Subscription};
use glocal_core::table::{Member, choose};
use glocal_core::tenant::Tenant;
use glocal_core::time::Time;

use crate::deliver::batch::Batch;
use crate::deliver::health;
use crate::deliver::publish::{TargetBroker, publish_to_broker, queue_for_broker};
use crate::deliver::queued::queue_unawaited;
use crate::limits::{WORK_DECISION, WORK_KEPT};
use crate::message::Message;
use crate::message::sender::Sender;
use crate::shared::Shared;

/// Message for a queue group that its chosen member has not got.
#[derive(Clone, Copy)]
pub(crate) struct Job<'j> {
    pub(crate) group: &'j QueueGroup,
    pub(crate) class: Class,
    pub(crate) name: RawName<'j>,
    pub(crate) reply: &'j [u8],
    pub(crate) headers: &'j [u8],
    pub(crate) payload: &'j [u8],
    pub(crate) ttl_ms: Option<u32>,
}

/// Session for which the broker sends.
#[derive(Clone, Copy)]
pub(crate) struct Device<'d> {
    pub(crate) shared: &'d Shared,
    pub(crate) tenant: &'d Arc<Tenant>,
    pub(crate) session: &'d Arc<SessionHandle>,
    pub(crate) sender: &'d Arc<Sender>,
}

impl<'d> Device<'d> {
    /// Returns the other reachable brokers at which a session has subscribed to a session's name.
    pub(crate) fn brokers_with_session(self, name: RawName<'_>) -> Vec<BrokerIndex> {
        let found = self.tenant.table().find(Class::Ctrl, name, &self.tenant.section());
        found.group(session_group()).iter().flat_map(|group| &group.remotes).map(|remote| remote.broker).collect()
    }

    /// Sends a takeover message to the session with this name at another broker. Returns false if there is no route or
    /// the send window is full.
    pub(crate) fn send_takeover(
        self,
        broker: BrokerIndex,
        name: RawName<'_>,
        payload: &[u8],
        now: Time,
        batch: &mut Batch,
    ) -> bool {
        let table = self.tenant.table();
        let target = TargetBroker::member(broker, session_group());
        let message = self.message(name, payload);
        table.routes().hop(broker).is_some()
            && publish_to_broker(self.shared, self.session, table.routes(), target, &message, now, batch).is_ok()
    }

    /// Gives a job to another member. Returns false if there is none. The persistent members of an MQTT share are the
    /// last choice.
    ///
    /// The message only moves within its tenant's memory, so it needs no capacity check. `turn` numbers the session's
    /// jobs from 1, and spreads the choice.
    pub(crate) fn hand_on(self, job: Job<'_>, turn: u64, now: Time, batch: &mut Batch) -> bool {
        let Self { shared, tenant, session, sender } = self;
        let Job { group, class, name, reply, headers, payload, ttl_ms } = job;
        let found = tenant.table().find(class, name, &tenant.section());
        batch.work.add(WORK_DECISION + WORK_KEPT);
        batch.work.add_many(found.weight(), WORK_FOUND);

        let is_other = |sub: &Subscription| !sub.has_reached_max() && sub.session().id() != session.id();
        let health = |broker| health::of_path(shared, tenant, class, broker, now);
        let seed = mix(session.id()).wrapping_add(turn);
        let share = ShareId::of(group.as_str());
        let member_of = |group| choose(found.group(group)?, seed, is_other, health).map(|member| (group, member));
        let far_stand_ins = found.shares.as_ref().map(|_| share.stand_in_group());
        let member = member_of(group).or_else(|| member_of(far_stand_ins.as_ref()?));
        let message = Message {
            reply,
            reply_token: if reply.is_empty() { None } else { Some(session.id()) },
            headers,
            payload,
            ttl_ms,
            seq: turn,
            redelivered: true,
            groups_only: true,
            ..Message::template(tenant, Destination::of(tenant.id(), class, name), sender, shared.incarnation())
        };
        batch.begin();
        match member {
            Some((_, Member::Local(sub))) => batch.deliver_to(sub, &message),
            Some((group, Member::Remote(broker))) => {
                let target = TargetBroker::member(broker, group);
                queue_for_broker(shared, session, &found.routes, target, &message, now, batch);
                true
            }
            None => {
                found.stands_in_for(share)
                    && queue_unawaited(shared, &message, StoredReceivers::None, &[share], now).is_ok()
            }
        }
    }

    fn message(self, name: RawName<'d>, payload: &'d [u8]) -> Message<'d> {
        let destination = Destination::of(self.tenant.id(), Class::Ctrl, name);
        let pattern = Message::template(self.tenant, destination, self.sender, self.shared.incarnation());
        Message { payload, groups_only: true, ..pattern }
    }
}

/// Returns the sender of the jobs that `session` hands on. Their publishers are no longer known, and the session must
/// not appear as their sender. So they get an anonymous one, as when a stream republishes a message.
pub(crate) fn anonymous_sender(shared: &Shared, session: &SessionHandle) -> Arc<Sender> {
    let anonymous = Principal::announced(session.principal().tenant().clone(), None, None);
    Sender::local(shared.numbers.next_sender(), shared.own, session.id(), &anonymous)
}
