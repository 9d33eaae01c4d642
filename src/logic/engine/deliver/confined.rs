//! Decides what leaves and what enters a [confined region](glocal_core::access::bundle::Confinement). The region is not
//! trusted: the brokers outside it check each message by its origin, its sender and its name. The store checks the
//! contents of requests and of replicated messages.
//!
//! | sender in the region | message | may leave if |
//! | --- | --- | --- |
//! | client | any, for subscribers or a store | the rules let this client write the name, and use the reply subject |
//! | client | reply | also, the requester's broker has sent the request into the region. Only that broker checks this |
//! | client's broker | flow control | always; the home knows the true origin and the client's permissions |
//! | client's broker | takeover of an MQTT session | the client is of the region |
//! | client of another tenant | any | a grant allows it, and the region may write the name |
//! | store | replication request | it is for the home |
//! | store or broker | response to one session | it has a reply's name, and shows only what the region may store |
//! | store or broker | advisory, republished message | the region may store the name |
//!
//! Records of presence need no check here: routes accept them only from brokers that lie behind their edge.

use glocal_core::access::bundle::Region;
use glocal_core::call::{ReplySubject, is_reply_subject};
use glocal_core::delivery::replies::{IN_TRANSIT_MS, ReplyRoute};
use glocal_core::deny::Deny;
use glocal_core::guard::{Guard, off};
use glocal_core::home::{ACK_PREFIX, FLOW_PREFIX, is_for_home};
use glocal_core::mesh::routes::{BrokerIndex, Confined};
use glocal_core::mqtt::REPLY_PREFIX;
use glocal_core::name::{NodeId, REPLY_TOKEN, RawName, SiteName};
use glocal_core::policy::{Rule, Write};
use glocal_core::sender;
use glocal_core::site::{
    Addressed, COPY_INBOX_PREFIX, COPY_PREFIX, home_form, is_bucket_subject, is_replication_subject,
};
use glocal_core::time::Time;
use glocal_wire::control::Control;

use crate::message::Message;
use crate::shared::Shared;

/// Kind of a message from a confined region, by what its frame claims.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OutboundKind {
    /// A client's publish or reply.
    Publish,
    /// Flow control, which a broker sends for one of its sessions.
    ForSession,
    /// Takeover of an MQTT session.
    Takeover,
    /// A store's replication request.
    CopyRequest,
    /// A store's response to one session.
    Answer,
    /// An advisory or a republished message.
    OfBroker,
}

impl OutboundKind {
    fn of(message: &Message<'_>, region: Region<'_>) -> Self {
        let name = message.destination.raw().as_str();
        if message.shown.is_some() {
            return Self::Answer;
        }
        if message.sender.is_nameless() {
            return if is_for_home(name) { Self::CopyRequest } else { Self::OfBroker };
        }
        let is_flow = home_form(name).starts_with(FLOW_PREFIX) && !is_replication_subject(name);
        if is_flow {
            Self::ForSession
        } else if message.groups_only && message.reply.is_empty() && region.is_own_session_subject(name) {
            Self::Takeover
        } else {
            Self::Publish
        }
    }
}

/// Returns true if a message that has entered the mesh in a confined region may go on.
pub(crate) fn may_leave(shared: &Shared, confined: &Confined, region: Region<'_>, message: &Message<'_>) -> bool {
    if off(Guard::Outwards) {
        return true;
    }
    let name = message.destination.raw();
    let claimed = &message.sender.info;
    let is_of_tenant = claimed.tenant == message.tenant.id().as_str();
    let is_of_region = claimed.region.as_deref() == Some(region.name().as_str());
    let is_store = is_of_tenant && message.sender.is_nameless();
    match OutboundKind::of(message, region) {
        OutboundKind::Publish if is_of_tenant => is_of_region && may_publish(shared, message),
        OutboundKind::Publish => is_of_region && region.may_write(name) && may_publish(shared, message),
        OutboundKind::ForSession | OutboundKind::Takeover => is_of_tenant && is_of_region,
        OutboundKind::CopyRequest => is_store && is_replication_from_home(name.as_str()),
        OutboundKind::Answer => {
            is_store && may_answer(region, message) && is_harmless_reply(confined, region, message.reply)
        }
        OutboundKind::OfBroker => {
            let has_true_sender = message.seal.is_some() || sender::claims_only_region(region, message.headers);
            let may_send = region.may_store(name) || is_reply(name.as_str());
            is_store && may_send && has_true_sender && is_harmless_reply(confined, region, message.reply)
        }
    }
}

/// Remembers that a request of this broker's client goes to a broker. If that is confined, its region may then reply.
pub(crate) fn note_request(confined: &Confined, target: BrokerIndex, message: &Message<'_>, now: Time) {
    let Some(reply) = str::from_utf8(message.reply).ok().filter(|reply| is_reply(reply)) else { return };
    // A store responds to one session, which needs no record.
    let is_for_clients = message.shown.is_none() && !is_for_home(message.destination.raw().as_str());
    if let Some(region) = confined.region_of(target)
        && is_for_clients
    {
        let route = ReplyRoute::direct(target, 0);
        message.tenant.remember_reply(&request_key(region, reply), route, IN_TRANSIT_MS, now);
    }
}

/// Returns true if a client of a region sends a reply to this broker, which has sent no such request there. The reply
/// may take another path than the request, so no relay could tell. The reply to a call has a ticket of its own.
pub(crate) fn is_unsolicited_reply(region: Region<'_>, message: &Message<'_>, now: Time) -> bool {
    let name = message.destination.raw().as_str();
    let needs_request =
        is_reply(name) && !is_reply_subject(name) && OutboundKind::of(message, region) == OutboundKind::Publish;
    needs_request && message.tenant.replies().find(&request_key(region, name), now).is_none() && !off(Guard::Outwards)
}

/// Returns the key of a request among the routes of replies. No subject has a space, so no route has this key.
fn request_key(region: Region<'_>, reply: &str) -> String {
    format!("{} {reply}", region.name())
}

/// Repeats the checks of the client's own broker.
fn may_publish(shared: &Shared, message: &Message<'_>) -> bool {
    let Ok(client) = message.sender.principal() else { return false };
    let policy = shared.policy();
    let rule = match policy.authorize_in_mesh(client, Write(message.destination)) {
        Ok(permit) => permit.rule().clone(),
        // A broker that only relays a sealed tenant gets these refusals only after the rules have allowed the name.
        Err(Deny::SealedElsewhere | Deny::NoKey) => Rule::Own,
        Err(_) => return false,
    };
    // The broker generates these reply subjects, and only a store or a called service can answer them.
    let is_generated = |reply: &str| reply.starts_with(REPLY_PREFIX) || is_reply_subject(reply);
    message.reply.is_empty()
        || str::from_utf8(message.reply).is_ok_and(is_generated)
        || policy.check_reply(client, message.tenant, &rule, message.destination.class(), message.reply).is_ok()
}

/// Returns true for a replication request to the home. Another site may run a release that would not check the request.
fn is_replication_from_home(name: &str) -> bool {
    home_form(name).starts_with(COPY_PREFIX) && Addressed::parse(name).is_none_or(|name| name.store == SiteName::HOME)
}

/// Returns true if a store's response goes to a permitted name, and shows only a subject that the region may store.
fn may_answer(region: Region<'_>, message: &Message<'_>) -> bool {
    let name = message.destination.raw();
    // The number of a session can be guessed, so a response could reach any of its subscriptions.
    let is_permitted_name =
        is_reply(name.as_str()) || name.as_str().starts_with(COPY_INBOX_PREFIX) || region.may_write(name);
    let may_show =
        |shown: &str| is_bucket_subject(shown) || RawName::parse_text(shown).is_ok_and(|shown| region.may_store(shown));
    is_permitted_name && message.shown.is_none_or(|shown| shown.is_empty() || may_show(shown))
}

/// Returns true if a receiver that responds to a reply subject does nothing that the region could not do itself.
fn is_harmless_reply(confined: &Confined, region: Region<'_>, reply: &[u8]) -> bool {
    let Ok(name) = RawName::parse(reply) else { return reply.is_empty() };
    match Addressed::parse(name.as_str()) {
        Some(addressed) => confined.of_site(addressed.store).is_some_and(|of| of.name() == region.name()),
        None => is_reply(name.as_str()) || region.may_write(name) || is_for_watcher(name.as_str()),
    }
}

/// Returns true for the reply subject of a delivery from a bucket, in the home's form. A site gives that form to the
/// consumers without acknowledgements. For any other stream, it could make a worker acknowledge a message of the home
/// that it has never got.
fn is_for_watcher(reply: &str) -> bool {
    reply.strip_prefix(ACK_PREFIX).is_some_and(|rest| rest.starts_with("KV_") || rest.starts_with("OBJ_"))
}

/// Returns true if a control frame from a broker of a confined region may go on to another broker.
pub(crate) fn may_control(region: Region<'_>, control: &Control) -> bool {
    use Control as C;
    let is_allowed = match control {
        // The receiver applies these only to what it exchanges with their origin.
        C::Delivered(_) | C::Memberless(_) | C::Unserved(_) | C::Undelivered(_) => true,
        C::LossQuery(_) | C::LossReport(_) | C::InterestPull(_) | C::InterestUpdate(_) => true,
        C::Unsendable(body) => NodeId::parse(&body.target).is_ok_and(|target| target.region() == region.name()),
        // It could slow the messages for any target. Without it, the origin's timer repeats a lost one.
        C::Overflowed(_) => false,
        // These never travel between distant brokers.
        C::Hello(_) | C::Welcome(_) | C::Subscribe(_) | C::Subscribed(_) | C::Unsubscribe(_) | C::Denied(_) => false,
        C::Ack(_) | C::NoResponders(_) | C::Ping(_) | C::Pong(_) | C::Goodbye(_) | C::Error(_) => false,
        C::Unreached(_) | C::BridgeHello(_) | C::AllowedSet(_) | C::Ready(_) | C::BridgeError(_) => false,
        C::TenantAttach(_) | C::TenantAttached(_) | C::AnnounceBroker(_) | C::AnnounceSender(_) => false,
        C::ForgetHandles(_) | C::Routed(_) | C::AllowedUpdate(_) | C::AllowedApplied(_) | C::PathProbeAck(_) => false,
        C::LinkPropose(_) | C::LinkAgree(_) | C::LinkKey(_) | C::LinkUp(_) | C::LinkDown(_) | C::LinkDigest(_) => false,
        C::LineRequest(_) | C::LineGrant(_) => false,
        C::LinkInventory(_) | C::LinkObserver(_) | C::LinkHome(_) | C::LinkSilence(_) => false,
        C::BundleNotice(_) | C::SectionOffer(_) | C::BundleGet(_) | C::BundlePart(_) => false,
        C::Presence(_) | C::PresenceEnd(_) | C::PresenceRoot(_) | C::PresenceSum(_) | C::EdgeExclusion(_) => false,
    };
    is_allowed || off(Guard::Outwards)
}

/// Returns true if a message may go to a broker. Its origin has chosen no other targets, unless it has older rules.
pub(crate) fn may_enter(shared: &Shared, confined: &Confined, target: BrokerIndex, message: &Message<'_>) -> bool {
    let Some(region) = confined.region_of(target) else { return true };
    let name = message.destination.raw();
    let is_in_region = |broker: BrokerIndex| confined.region_of(broker).is_some_and(|of| of.name() == region.name());
    // Stores respond only to requesters, and the name of a request chooses its store. No subscription attracts either.
    if message.shown.is_some() || is_for_home(name.as_str()) || off(Guard::Inwards) {
        true
    } else if let Some(answer) = ReplySubject::parse(name.as_str()) {
        answer.broker.region() == region.name()
    } else if is_reply(name.as_str()) {
        // The request may have taken another path. So a relay decides only if the reply would leave it for the region.
        let table = message.tenant.table();
        let next_region = table.routes().hop(target).map(|hop| hop.edge.peer().region());
        let is_far_relay =
            message.sender.origin() != shared.own && next_region.is_some_and(|next| next != region.name());
        is_far_relay || message.tenant.replies().origin_of(name.as_str()).is_some_and(is_in_region)
    } else {
        region.may_read(name)
    }
}

/// Returns true for the names that clients generate as reply subjects.
pub(crate) fn is_reply(name: &str) -> bool {
    name.split('.').next() == Some(REPLY_TOKEN)
}
