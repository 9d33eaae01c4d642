//! Protocol machine of one NATS client session. It speaks the NATS text protocol and uses the same client core as
//! native sessions.
//!
//! The tenant comes from the certificate. Users, passwords, tokens and keys in CONNECT grant nothing. Subjects are
//! qualified like all raw names, so a client sees only the subjects of its own tenant. A refusal is reported as a
//! permissions violation and leaves the session open. A protocol error ends the session.

use core::net::SocketAddr;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use glocal_core::access::identity::{Principal, Role};
use glocal_core::count::Drop as DropReason;
use glocal_core::deny::{Access, Deny};
use glocal_core::jetstream::API_LEVEL;
use glocal_core::limits::{HEADERS_BYTES_MAX, SESSION_SUBSCRIPTIONS_MAX, WORK_TABLE_NODE};
use glocal_core::name::{Class, Label, REPLY_TOKEN, RawName};
use glocal_core::queue::session::{Dialect, SessionHandle};
use glocal_core::quota::work::Work;
use glocal_core::time::Time;
use glocal_wire::nats::{
    CLASS_HEADER, ConnectOptions, NatsEncodeError, NatsError, NatsLimits, Next, OK, Op, PING, PONG, PlainPub, Refusal,
    ServerInfo, encode_msg_into, encode_no_responders_into, header_value, next_op,
};
use memchr::memmem;

use crate::driver::Command;
use crate::limits::{WORK_OPERATION, WORK_PING, WORK_SUBSCRIPTION};
use crate::message::Body;
use crate::session::client::{Client, Effects, Identity, Outgoing, Unpublished};
use crate::session::machine::{CloseReason, Machine};
use crate::shared::Shared;

mod streams;

/// Work of a request of a NATS client for its own account, in units.
const WORK_USER_INFO: u32 = 700;

/// Server version in INFO. Clients derive features from it. Each feature up to this version works, or is refused by
/// name.
const ADVERTISED_VERSION: &str = "2.14.0";
/// Subject of the request for the client's own identity.
pub(crate) const USER_INFO: &[u8] = b"$SYS.REQ.USER.INFO";
/// Alias under which clients see the advisories of their tenant.
const ADVISORY_ALIAS: &[u8] = b"$ADV.";

/// Address of the NATS listener, as reported in INFO.
#[derive(Clone, Debug)]
pub struct Listening {
    /// Host name or address.
    pub host: String,
    /// Port number.
    pub port: u16,
}

/// Returns the INFO of this node for one connection. `client_id` is random, so that it does not reveal the number of
/// clients.
#[must_use]
pub fn info(shared: &Shared, listening: &Listening, client_id: u64, client_ip: &str) -> ServerInfo {
    ServerInfo {
        server_id: shared.node.to_string(),
        server_name: shared.node.to_string(),
        version: ADVERTISED_VERSION.to_owned(),
        go: "rust".to_owned(),
        host: listening.host.clone(),
        port: listening.port,
        headers: true,
        max_payload: shared.max_payload_bytes,
        proto: 1,
        tls_required: true,
        tls_verify: true,
        client_id,
        client_ip: client_ip.to_owned(),
        jetstream: true,
        api_lvl: Some(API_LEVEL),
        connect_urls: Vec::new(),
        ldm: false,
    }
}

/// One NATS session.
#[derive(Debug)]
pub struct NatsSession {
    identity: Identity,
    info: ServerInfo,
    /// True if the client began with TLS. INFO is then sent inside TLS.
    tls_first: bool,
    /// True if the client has the addresses of other brokers, or there are none.
    has_broker_urls: bool,
    /// `None` until the client has sent CONNECT.
    client: Option<Client>,
    options: ConnectOptions,
    /// True if the client's library can refuse a response with a key that nats-server does not have.
    refuses_added_keys: bool,
    /// Subscription numbers by the client's ids. Not a hash table, because its growth would stop the session for
    /// milliseconds.
    subscriptions: BTreeMap<Box<[u8]>, u32>,
    next_sid: u32,
    new_inbox: NewInbox,
}

/// State of the reply inboxes to which a client has subscribed since its inboxes were last announced on its behalf.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NewInbox {
    /// There is no such inbox.
    Absent,
    /// The client has not published since it subscribed.
    Unused,
    /// The client's next publish was an ordinary request, whose reply follows its route.
    Used,
}

impl NatsSession {
    /// Creates a session of `principal`, connected from `remote`, that has not sent CONNECT. If `tls_first` is true,
    /// INFO has not been sent either. `info` has the addresses of other brokers, which are sent only after the first
    /// PONG.
    #[must_use]
    pub fn new(
        shared: Arc<Shared>,
        principal: Arc<Principal>,
        info: ServerInfo,
        tls_first: bool,
        remote: Option<SocketAddr>,
    ) -> Self {
        Self {
            identity: Identity::new(shared, principal, remote),
            has_broker_urls: info.connect_urls.is_empty(),
            info,
            tls_first,
            client: None,
            options: ConnectOptions::default(),
            refuses_added_keys: false,
            subscriptions: BTreeMap::new(),
            next_sid: 1,
            new_inbox: NewInbox::Absent,
        }
    }

    /// Returns false if the operation must be repeated later.
    fn on_op(&mut self, op: Op<'_>, now: Time, effects: &mut Effects) -> Result<bool, NatsError> {
        match op {
            Op::Connect(json) => self.on_connect(json, now, effects)?,
            Op::Ping if self.client.is_none() => return Err(NatsError::BeforeConnect),
            // Clients take a PONG as proof that all earlier messages have arrived.
            Op::Ping => {
                self.answer(Class::Live, Bytes::from_static(PONG), now, effects);
                self.send_broker_urls(now, effects);
            }
            Op::Pong => {}
            Op::Sub { subject, queue, sid } => self.on_sub(subject, queue, sid, now, effects),
            Op::Unsub { sid, max } => self.on_unsub(sid, max, effects),
            Op::Pub { subject, reply, payload } => {
                let outgoing = Outgoing { name: subject, reply, payload, ..Outgoing::default() };
                return Ok(self.on_publish(outgoing, now, effects));
            }
            Op::Hpub { subject, reply, headers, payload } => {
                let outgoing = Outgoing { name: subject, reply, headers, payload, ..Outgoing::default() };
                return Ok(self.on_publish(outgoing, now, effects));
            }
        }
        Ok(true)
    }

    fn on_connect(&mut self, json: &[u8], now: Time, effects: &mut Effects) -> Result<(), NatsError> {
        if self.client.is_some() {
            return Err(NatsError::UnknownOperation);
        }
        self.options = ConnectOptions::parse(json)?;
        self.check_login()?;
        self.refuses_added_keys = self.options.lang == streams::STRICT_LANGUAGE;
        let tenant = self.identity.tenant().ok_or(NatsError::BeforeConnect)?;
        let dialect = Dialect::Nats { headers: self.options.headers };
        self.client = Some(Client::open(&self.identity, tenant, dialect, Class::Live, self.options.echo, now));
        self.write_ok(effects);
        Ok(())
    }

    /// Refuses an administrator or a superuser behind a proxy's port without a login. Each input is checked, because a
    /// client can become an administrator during its session.
    fn check_login(&self) -> Result<(), NatsError> {
        if !self.options.has_no_login {
            return Ok(());
        }
        let principal = &self.identity.principal;
        let is_administrator =
            self.identity.tenant().is_some_and(|tenant| tenant.section().is_administrator(principal));
        if is_administrator || principal.role() == Role::Superuser { Err(NatsError::NeedsLogin) } else { Ok(()) }
    }

    fn write_ok(&self, effects: &mut Effects) {
        if self.options.verbose {
            effects.replies.extend_from_slice(OK);
        }
    }

    fn on_sub(&mut self, subject: &[u8], queue: &[u8], sid: &[u8], now: Time, effects: &mut Effects) {
        let Some(client) = &self.client else { return };
        if self.subscriptions.contains_key(sid) {
            return self.write_ok(effects);
        }
        let qualified = advisory_filter(self.identity.principal.tenant().as_str(), subject);
        let text = qualified.as_deref().unwrap_or(subject);
        let queue_text = std::str::from_utf8(queue);
        let queue_name = queue_text.ok().filter(|name| !name.is_empty());
        let mut tokens = subject.split(|byte| *byte == b'.');
        let is_inbox = tokens.next() == Some(REPLY_TOKEN.as_bytes()) && !matches!(tokens.next(), Some(b"*" | b">"));

        let subscribed = if queue_text.is_err() || self.subscriptions.len() >= SESSION_SUBSCRIPTIONS_MAX {
            Err(Deny::Limit)
        } else {
            client.subscribe(&self.identity, text, queue_name, self.next_sid, sid, is_inbox, effects)
        };
        match subscribed {
            Ok(()) => {
                self.subscriptions.insert(Box::from(sid), self.next_sid);
                self.next_sid = self.next_sid.wrapping_add(1);
                if is_inbox {
                    self.new_inbox = NewInbox::Unused;
                }
                self.write_ok(effects);
            }
            Err(reason) => {
                let text = self.identity.refuse(Access::Read, subject, reason, now, effects);
                let refusal = Refusal::Subscription { subject, queue, reason: &text };
                refusal.encode_into(&mut effects.replies);
            }
        }
    }

    fn on_unsub(&mut self, sid: &[u8], max: Option<u64>, effects: &mut Effects) {
        if let Some(number) = self.subscriptions.get(sid) {
            let session = self.identity.id;
            effects.commands.push(Command::Unsubscribe { session, sid: *number, max });
            if max.is_none() {
                self.subscriptions.remove(sid);
            }
            if let Some(client) = &mut self.client {
                client.note_unsubscribe();
            }
        }
        self.write_ok(effects);
    }

    /// Forgets subscriptions that were refused or have reached their maximum. The client may then reuse their ids.
    fn forget_ended(&mut self) {
        let Some(client) = &self.client else { return };
        for sub in client.handle().take_ended() {
            // The client may already use the id for a newer subscription.
            if self.subscriptions.get(sub.tag()).is_some_and(|known| *known == sub.sid()) {
                self.subscriptions.remove(sub.tag());
            }
        }
    }

    /// Returns false if the publish must be repeated later.
    fn on_publish(&mut self, outgoing: Outgoing<'_>, now: Time, effects: &mut Effects) -> bool {
        let marked = if self.refuses_added_keys { streams::ask_for_nats_keys(&outgoing) } else { None };
        let mut outgoing = Outgoing { headers: marked.as_deref().unwrap_or(outgoing.headers), ..outgoing };
        let subject = outgoing.name;
        let reply = outgoing.reply;
        if !reply.is_empty() && subject == USER_INFO {
            effects.batch.work.add(WORK_USER_INFO);
            self.answer_user_info(reply, now, effects);
            self.write_ok(effects);
            return true;
        }

        // Only a pedantic client is refused for wildcards in the subject of a publish.
        let is_invalid_subject = self.options.pedantic && has_wildcard(subject);
        let class = class_of(outgoing.headers);
        let Some(client) = &mut self.client else { return true };
        let checked = if is_invalid_subject { Err(Deny::MalformedName) } else { class };
        let published = match checked {
            Ok(class) => {
                outgoing.class = class;
                client.offer_preferring_site(&self.identity, &outgoing, now, effects)
            }
            // An invalid publish also takes tokens from the rate limiter.
            Err(reason) => match client.pay(&outgoing, now) {
                Ok(()) => {
                    client.done();
                    Err(Unpublished::Denied(subject, reason))
                }
                Err(unpaid) => Err(unpaid),
            },
        };

        match published {
            Ok(published) => {
                self.write_ok(effects);
                if published.no_responders && self.options.no_responders {
                    let write = |out: &mut BytesMut, sid: &[u8]| encode_no_responders_into(out, reply, sid, subject);
                    self.answer_request(reply, published.class, now, effects, write);
                }
                true
            }
            Err(unpublished) => self.on_unpublished(unpublished, subject, is_invalid_subject, now, effects),
        }
    }

    /// Answers a publish that was not accepted. Returns false if it must be repeated later.
    fn on_unpublished(
        &mut self,
        unpublished: Unpublished<'_>,
        subject: &[u8],
        is_invalid_subject: bool,
        now: Time,
        effects: &mut Effects,
    ) -> bool {
        match unpublished {
            Unpublished::Wait(until) => {
                effects.wait(until);
                return false;
            }
            Unpublished::Later => return false,
            Unpublished::Denied(..) if is_invalid_subject => {
                Refusal::InvalidPublishSubject.encode_into(&mut effects.replies);
            }
            Unpublished::Denied(subject, reason) => {
                let text = self.identity.refuse(Access::Write, subject, reason, now, effects);
                let is_invalid = self.options.pedantic && reason == Deny::MalformedName;
                let refusal = if is_invalid {
                    Refusal::InvalidPublishSubject
                } else {
                    Refusal::Publish { subject, reason: &text }
                };
                refusal.encode_into(&mut effects.replies);
            }
            Unpublished::Over { retry_after_ms, is_reported: true } => {
                let text = self.identity.refuse(Access::Write, subject, Deny::Rate, now, effects);
                let reason = &format!("{text}, try again in {retry_after_ms} ms");
                Refusal::Publish { subject, reason }.encode_into(&mut effects.replies);
            }
            Unpublished::Over { .. } => {}
        }
        true
    }

    /// Sends the message that `write` builds to the session's own subscription for `reply`, if there is one.
    fn answer_request(
        &self,
        reply: &[u8],
        class: Class,
        now: Time,
        effects: &mut Effects,
        write: impl FnOnce(&mut BytesMut, &[u8]) -> Result<(), NatsEncodeError>,
    ) {
        let (Some(tenant), Ok(name)) = (self.identity.tenant(), RawName::parse(reply)) else { return };
        let table = tenant.table();
        let (found, nodes) = table.own_subscription(name, self.identity.id);
        effects.batch.work.add(nodes.saturating_mul(WORK_TABLE_NODE));
        if let Some(sub) = found {
            let mut answer = BytesMut::new();
            let encoded = write(&mut answer, sub.tag());
            debug_assert!(encoded.is_ok(), "names that were parsed can be written: {encoded:?}");
            self.answer(class, answer.freeze(), now, effects);
        }
    }

    /// Sends a response to the client, behind the messages that its earlier publishes have caused.
    fn answer(&self, class: Class, answer: Bytes, now: Time, effects: &mut Effects) {
        let Some(client) = &self.client else { return };
        effects.flush(&self.identity.shared, now);
        // If the responses overflow, the session's task closes the session.
        let _ = client.handle().inbox().push_batch(|lanes| lanes.push_response(class, answer, now));
    }

    /// Sends a second INFO with the addresses of other brokers, once, if the client supports it.
    fn send_broker_urls(&mut self, now: Time, effects: &mut Effects) {
        if self.has_broker_urls {
            return;
        }
        self.has_broker_urls = true;
        if self.options.protocol > 0 {
            let mut line = BytesMut::new();
            let encoded = self.info.encode_into(&mut line);
            debug_assert!(encoded.is_ok(), "INFO is plain JSON: {encoded:?}");
            self.answer(Class::Live, line.freeze(), now, effects);
        }
    }

    fn answer_user_info(&self, reply: &[u8], now: Time, effects: &mut Effects) {
        let principal = &self.identity.principal;
        let body = serde_json::json!({
            "server": { "name": self.identity.shared.node.to_string(), "ver": ADVERTISED_VERSION },
            "data": {
                "user": principal.agent().map_or_else(|| principal.uid(), ToString::to_string),
                "account": principal.tenant().to_string(),
                "tenant": principal.tenant().to_string(),
                "role": principal.role().to_string(),
                "region": principal.region().map(Label::as_str),
                "agent": principal.agent().map(Label::as_str),
                "uid": principal.uid(),
                "max_payload": self.identity.shared.max_payload_bytes,
                "max_subscriptions": SESSION_SUBSCRIPTIONS_MAX,
            },
        });
        let body = body.to_string();
        let write = |out: &mut BytesMut, sid: &[u8]| encode_msg_into(out, reply, sid, b"", b"", body.as_bytes());
        self.answer_request(reply, Class::Live, now, effects, write);
    }
}

impl Machine for NatsSession {
    type End = NatsError;

    fn id(&self) -> u64 {
        self.identity.id
    }

    fn principal(&self) -> &Arc<Principal> {
        &self.identity.principal
    }

    fn handle(&self) -> Option<&Arc<SessionHandle>> {
        self.client.as_ref().map(Client::handle)
    }

    fn greet(&mut self, out: &mut BytesMut) {
        if self.tls_first {
            let encoded = ServerInfo { connect_urls: Vec::new(), ..self.info.clone() }.encode_into(out);
            debug_assert!(encoded.is_ok(), "INFO is plain JSON: {encoded:?}");
        }
    }

    fn on_bytes(&mut self, buffer: &[u8], now: Time, effects: &mut Effects) -> Result<usize, NatsError> {
        effects.begin(buffer.len());
        self.check_login()?;
        self.forget_ended();
        let used = self.process_ops(buffer, now, effects);
        if let Some(client) = &mut self.client {
            client.finish_input(effects);
        }
        used
    }

    fn tend(&mut self, now: Time, effects: &mut Effects) -> Option<Time> {
        self.client.as_mut()?.tend(&self.identity, now, effects)
    }

    fn forget(&mut self, work: &mut Work) -> bool {
        self.client.as_mut().is_some_and(|client| client.forget(work))
    }

    fn probe(&self, _number: u64, out: &mut BytesMut) {
        out.extend_from_slice(PING);
    }

    fn write_shutdown(&self, _grace_ms: u32, out: &mut BytesMut) {
        let info = ServerInfo { ldm: true, ..self.info.clone() };
        let encoded = info.encode_into(out);
        debug_assert!(encoded.is_ok(), "INFO is plain JSON: {encoded:?}");
    }

    fn write_error(&self, end: &NatsError, out: &mut BytesMut) {
        end.refusal().encode_into(out);
    }

    fn write_close(&self, reason: CloseReason, out: &mut BytesMut) {
        let refusal = match reason {
            CloseReason::Silent => Refusal::StaleConnection,
            CloseReason::Late => Refusal::AuthenticationTimeout,
            // Clients know about the shutdown from lame duck mode, so the close needs no error.
            CloseReason::Deny(Deny::ShuttingDown) => return self.end_pulls(out),
            // After an error, some clients would not connect again.
            CloseReason::Deny(Deny::Disconnected) => return,
            // Other brokers may still serve the tenant. This is the only error after which all clients try them.
            CloseReason::Deny(Deny::SealedElsewhere | Deny::UnknownTenant) if self.client.is_some() => {
                Refusal::StaleConnection
            }
            CloseReason::Deny(Deny::SealedElsewhere) => Refusal::ServedElsewhere,
            CloseReason::Deny(Deny::CertExpired | Deny::BundleExpired) => Refusal::AuthenticationExpired,
            CloseReason::Deny(Deny::CertRevoked) => Refusal::AuthenticationRevoked,
            CloseReason::Deny(Deny::Limit) => Refusal::TooManyTenantConnections,
            CloseReason::Deny(Deny::Memory) => Refusal::InsufficientResources,
            CloseReason::Deny(_) => Refusal::AuthorizationViolation,
        };
        refusal.encode_into(out);
    }
}

impl NatsSession {
    /// Processes operations until the input is incomplete, the turn ends or an operation must wait. Returns the number
    /// of bytes consumed. An operation that must wait is not consumed, so the next call parses it again.
    fn process_ops(&mut self, buffer: &[u8], now: Time, effects: &mut Effects) -> Result<usize, NatsError> {
        let mut used = 0;
        loop {
            let limits = match self.client {
                Some(_) => NatsLimits::open(self.identity.shared.max_payload_bytes, self.options.headers),
                None => NatsLimits::BEFORE_CONNECT,
            };

            // Runs of plain publishes bypass the general parser.
            while let Some(bytes) = self.try_fast_path(buffer.get(used..).unwrap_or_default(), &limits, now, effects) {
                used += bytes;
            }

            let rest = buffer.get(used..).unwrap_or_default();
            match next_op(rest, &limits) {
                Ok(Next::Need(bytes)) => {
                    effects.needs = bytes;
                    return Ok(used);
                }
                _ if effects.ends_turn() => {
                    effects.more = true;
                    return Ok(used);
                }
                Ok(Next::Op { op, bytes }) => {
                    if !self.prepare_op(&op, now, effects) {
                        return Ok(used);
                    }

                    effects.batch.work.add(work_of(&op));
                    effects.batch.work.add_bytes(bytes);
                    if !self.on_op(op, now, effects)? {
                        return Ok(used);
                    }
                    used += bytes;
                }
                Err(error) => match error.skip_bytes() {
                    Some(bytes) => {
                        effects.batch.work.add(WORK_OPERATION);
                        error.refusal().encode_into(&mut effects.replies);
                        used += bytes;
                    }
                    None => {
                        self.count_fault(&error);
                        return Err(error);
                    }
                },
            }
        }
    }

    /// Queues the commands that must precede an operation, and charges it to the rate limit of commands. Returns false
    /// if the operation must be repeated later.
    #[inline]
    fn prepare_op(&mut self, op: &Op<'_>, now: Time, effects: &mut Effects) -> bool {
        if self.new_inbox != NewInbox::Absent {
            self.announce_inboxes_before(op, effects);
        }

        // Earlier subscriptions must take effect before a publish is routed or a ping is answered.
        let awaits_commands = matches!(op, Op::Pub { .. } | Op::Hpub { .. } | Op::Ping);
        if awaits_commands && !effects.commands.is_empty() {
            return false;
        }

        let is_command = matches!(op, Op::Sub { .. } | Op::Unsub { .. } | Op::Ping);
        match &mut self.client {
            Some(client) if is_command => client.may_command(now, effects),
            _ => true,
        }
    }

    /// Announces new inboxes at once if the client may pass one on in a payload, where a reply has no route to follow.
    fn announce_inboxes_before(&mut self, op: &Op<'_>, effects: &mut Effects) {
        let may_pass_on = match op {
            // After a flush, the client relies on its subscriptions.
            Op::Ping => true,
            // In nats-py, the PING of a flush overtakes the SUB. So the first publish must count, too, unless it is an
            // ordinary request.
            Op::Pub { reply, payload, .. } | Op::Hpub { reply, payload, .. } if self.new_inbox == NewInbox::Unused => {
                self.new_inbox = NewInbox::Used;
                reply.is_empty() || memmem::find(payload, REPLY_TOKEN.as_bytes()).is_some()
            }
            _ => false,
        };
        if may_pass_on {
            self.new_inbox = NewInbox::Absent;
            effects.commands.push(Command::AnnounceInboxes { session: self.identity.id });
        }
    }

    /// Processes a publish at the front of `rest` if it needs no response and its copies are prepared. Returns its
    /// length in bytes.
    #[inline]
    fn try_fast_path(&mut self, rest: &[u8], limits: &NatsLimits, now: Time, effects: &mut Effects) -> Option<usize> {
        let client = self.client.as_mut()?;
        // A pedantic client needs no check here: only subjects that have passed the general path have prepared copies.
        if self.options.verbose || self.new_inbox == NewInbox::Unused {
            return None;
        }
        let PlainPub { subject, headers, payload, tail, bytes } = PlainPub::split(rest, limits)?;
        let class = class_of(headers).ok()?;
        let body = Body { headers, payload, nats_tail: tail };
        client.offer_plain(&self.identity, class, subject, body, now, effects).then_some(bytes)
    }

    fn count_fault(&self, error: &NatsError) {
        if let (NatsError::PayloadTooLarge { .. }, Some(tenant)) = (error, self.identity.tenant()) {
            tenant.counters().deny(Access::Write, Deny::PayloadTooLarge);
            tenant.counters().class(Class::Live).dropped(DropReason::TooLarge, 1);
        }
    }
}

/// Returns the work of an operation, without its bytes and results.
const fn work_of(op: &Op<'_>) -> u32 {
    match op {
        Op::Sub { .. } | Op::Unsub { .. } => WORK_SUBSCRIPTION,
        Op::Ping => WORK_PING,
        _ => WORK_OPERATION,
    }
}

/// Returns the class that the headers select, or `None` if they select none.
#[inline]
fn class_of(headers: &[u8]) -> Result<Option<Class>, Deny> {
    if headers.is_empty() {
        return Ok(None);
    }
    if headers.len() > HEADERS_BYTES_MAX {
        return Err(Deny::HeadersTooLarge);
    }
    match header_value(headers, CLASS_HEADER) {
        None => Ok(None),
        Some(name) => std::str::from_utf8(name).ok().and_then(Class::from_name).map(Some).ok_or(Deny::UnknownClass),
    }
}

fn has_wildcard(subject: &[u8]) -> bool {
    subject.split(|b| *b == b'.').any(|token| token == b"*" || token == b">")
}

/// Translates the advisory alias in a subject to the real filter.
fn advisory_filter(tenant: &str, subject: &[u8]) -> Option<Vec<u8>> {
    let rest = subject.strip_prefix(ADVISORY_ALIAS)?;
    Some([format!("T.{tenant}.ctrl.advisory.").as_bytes(), rest].concat())
}

#[cfg(test)]
mod tests;
