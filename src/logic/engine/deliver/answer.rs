//! Delivers the replies to [calls](glocal_core::call): requests to another tenant, the *owner*, which has granted
//! access. These replies are the only messages that pass from one tenant into another.
//!
//! A reply is a message of the owner until it reaches the caller's broker. That broker delivers it only to the calling
//! session, under the reply subject that this session has given. The owner chooses nothing but headers and payload.

use std::sync::Arc;

use glocal_core::access::bundle::GrantAccess;
use glocal_core::call::{ReplySubject, is_reply_subject};
use glocal_core::count::Drop as DropReason;
use glocal_core::guard::{Guard, off};
use glocal_core::limits::WORK_TABLE_NODE;
use glocal_core::mesh::routes::{BrokerIndex, Routes};
use glocal_core::name::Destination;
use glocal_core::sender;
use glocal_core::table::Withholding;
use glocal_core::tenant::Tenant;
use glocal_core::time::Time;

use crate::deliver::batch::Batch;
use crate::limits::WORK_KEPT;
use crate::message::Message;
use crate::shared::Shared;
use crate::shared::calls::Call;

/// Returns true if messages to `name` use the tenant's lanes for granted messages. Only replies do, and only if the
/// tenant grants requests. Otherwise it could use such names to get the extra bandwidth of these lanes.
pub(crate) fn is_granted(tenant: &Tenant, name: &str) -> bool {
    is_reply_subject(name) && tenant.section().grants.iter().any(|grant| grant.access == GrantAccess::Request)
}

/// Returns the other broker that waits for a reply. A broker that the tenant has never reached is treated as one that
/// does not exist.
#[cold]
pub(crate) fn caller_broker(shared: &Shared, routes: &Routes, name: &str) -> Option<BrokerIndex> {
    let broker = shared.brokers().index(&ReplySubject::parse(name)?.broker)?;
    let is_known = routes.is_routed_or_missed(broker) || routes.outages().edge(broker).is_some();
    (broker != shared.own && is_known).then_some(broker)
}

/// Hands a message to its caller, if it replies to a call from this broker. Returns true if the caller got a copy.
#[inline]
pub(crate) fn hand_over(shared: &Shared, message: &Message<'_>, now: Time, batch: &mut Batch) -> bool {
    is_reply_subject(message.destination.raw().as_str())
        && !message.groups_only
        && answer_call(shared, message, now, batch)
}

#[cold]
/// Takes the open call that a reply names, and delivers the reply if the owner still grants that call.
fn answer_call(shared: &Shared, message: &Message<'_>, now: Time, batch: &mut Batch) -> bool {
    let Some(name) = ReplySubject::parse(message.destination.raw().as_str()) else { return false };
    if name.broker != shared.node {
        return false;
    }
    batch.work.add(WORK_KEPT);
    let owner = message.tenant;

    // A third tenant with wide grants can see the request, and write to its reply subject.
    let is_of_owner = message.sender.info.tenant == owner.id().as_str();
    let call = if is_of_owner { shared.calls.take(name.ticket, owner.key().own(), now) } else { None };
    let is_granted = |call: &Call| {
        owner.section().request_grant(call.tenant.id(), call.name.name()).is_some() || off(Guard::AnswerGrant)
    };
    let Some(call) = call.filter(is_granted) else {
        message.counters().dropped(DropReason::Unasked, 1);
        return false;
    };

    // Copies of the owner's message must not share bytes with that of the caller.
    batch.begin();
    let is_delivered = deliver(&call, message, now, batch);
    batch.begin();
    is_delivered
}

/// Delivers a reply as a message of the caller's tenant. If the caller's lane is full, the reply is dropped, so that a
/// caller never slows the owner.
fn deliver(call: &Call, answer: &Message<'_>, now: Time, batch: &mut Batch) -> bool {
    let tenant = &call.tenant;
    let inbox = call.inbox.name();
    let class = answer.destination.class();
    let cleaned = sender::without(answer.headers);
    let message = Message {
        tenant,
        destination: Destination::of(tenant.id(), class, inbox),
        // The caller's library could reply in turn, to a name of its own tenant.
        reply: if off(Guard::AnswerReply) { answer.reply } else { b"" },
        headers: cleaned.as_deref().unwrap_or(answer.headers),
        shown: None,
        ..*answer
    };

    let table = tenant.table();
    let (subs, nodes) = table.subscriptions_of(call.session, class, inbox);
    batch.work.add(nodes.saturating_mul(WORK_TABLE_NODE));
    let Some(session) = subs.first().map(|sub| sub.session()) else {
        answer.counters().dropped(DropReason::Unasked, 1);
        return false;
    };
    if let Err(reason) = tenant.section().check_delivery(session.principal(), inbox) {
        let copy = Withholding { reason, subscriber: Arc::clone(session.principal()), copies: 1 };
        tenant.note_withheld(inbox, [&copy], now);
        return false;
    }
    if class.is_reliable() && !batch.all_have_capacity(std::iter::once(session), &message, now) {
        message.counters().dropped(DropReason::Congested, 1);
        return false;
    }
    batch.deliver_to_each(&subs, &message)
}
