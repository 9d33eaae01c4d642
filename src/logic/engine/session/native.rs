//! State machine of one client session in Glocal's native protocol. It reads the client's bytes, and returns responses
//! and other effects for the caller to carry out.
//!
//! It translates frames to calls of [`crate::session::client`], and results to frames. A refusal is answered and leaves
//! the session open. A protocol error ends the session.

use core::net::SocketAddr;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use glocal_core::access::identity::Principal;
use glocal_core::count::Drop as DropReason;
use glocal_core::deny::{Access, Deny};
use glocal_core::limits::{CONTROL_BYTES_MAX, QUALIFIED_BYTES_MAX, TEXT_BYTES_MAX};
use glocal_core::name::Class;
use glocal_core::queue::session::{Dialect, SessionHandle};
use glocal_core::quota::rate::Admission;
use glocal_core::quota::work::Work;
use glocal_core::time::Time;
use glocal_wire::FrameError;
use glocal_wire::control::{
    Ack, Control, Denied, Error, FEATURE_TRANSIT, FEATURE_UNREACHED, Goodbye, Hello, NoResponders, PONG_IN_TRANSIT,
    PONG_SENDING, PROTOCOL_VERSION, Ping, Pong, Subscribe, Welcome, clip,
};
use glocal_wire::data::{DataFrame, DataKind, PlainPublish};
use glocal_wire::frame::{FrameLimits, Next, next_frame};

use crate::driver::Command;
use crate::limits::{WORK_OPERATION, WORK_PING, WORK_SUBSCRIPTION};
use crate::message::Body;
use crate::message::encoder::append;
use crate::session::client::{Client, Identity, Outgoing, Published, Unpublished};
use crate::session::machine::{CloseReason, Machine};
use crate::shared::{Shared, transit};

pub use crate::session::client::Effects;

/// Suggested delay before a client retries after congestion, in milliseconds.
const RETRY_AFTER_MS: u32 = 1_000;

/// Reason why a session ends.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SessionEnd {
    /// The client broke the protocol.
    #[error("protocol error: {0}")]
    Frame(#[from] FrameError),
    /// A kind of frame that is not allowed in this state.
    #[error("protocol error: unexpected {0}")]
    Unexpected(&'static str),
    /// No protocol version in common.
    #[error("no protocol version in common, this broker speaks {PROTOCOL_VERSION}")]
    Version,
    /// The principal's tenant is not in the fabric.
    #[error("{}", Deny::UnknownTenant.template())]
    UnknownTenant,
}

impl SessionEnd {
    /// Stable code: log field and `code` of the error frame.
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Frame(error) => error.code(),
            Self::Unexpected(_) => "unexpected-frame",
            Self::Version => "version",
            Self::UnknownTenant => "unknown-tenant",
        }
    }
}

/// One native session.
#[derive(Debug)]
pub struct NativeSession {
    identity: Identity,
    inbox_prefix: String,
    admission: Option<Arc<Admission>>,
    /// `None` until the client has sent `Hello`. Until then, every other frame is a protocol error.
    client: Option<Client>,
    /// True if the client has asked for reports of delays.
    wants_transit: bool,
    /// Time of the next report, while the client's input is blocked or incomplete.
    reports_input_at: Option<Time>,
}

impl NativeSession {
    /// Creates a session of `principal`, connected from `remote`, that has not sent `Hello`. `random` is 64 random bits
    /// for its reply inbox prefix.
    #[must_use]
    pub fn new(shared: Arc<Shared>, principal: Arc<Principal>, random: u64, remote: Option<SocketAddr>) -> Self {
        let identity = Identity::new(shared, principal, remote);
        Self {
            inbox_prefix: identity.inbox_prefix(random),
            identity,
            admission: None,
            client: None,
            wants_transit: false,
            reports_input_at: None,
        }
    }

    /// Makes this the session of an HTTP connection. Its rate limits grant or refuse whole requests, whose beginnings
    /// the caller marks in `admission`.
    #[must_use]
    pub fn for_http(self, admission: Arc<Admission>) -> Self {
        Self { admission: Some(admission), ..self }
    }
}

impl Machine for NativeSession {
    type End = SessionEnd;

    fn id(&self) -> u64 {
        self.identity.id
    }

    fn principal(&self) -> &Arc<Principal> {
        &self.identity.principal
    }

    fn handle(&self) -> Option<&Arc<SessionHandle>> {
        self.client.as_ref().map(Client::handle)
    }

    /// Stops before a data frame or a ping while commands are waiting, so that earlier subscriptions take effect first.
    fn on_bytes(&mut self, buffer: &[u8], now: Time, effects: &mut Effects) -> Result<usize, SessionEnd> {
        effects.begin(buffer.len());
        let used = self.process_frames(buffer, now, effects);
        if let Some(client) = &mut self.client {
            client.finish_input(effects);
        }
        if self.wants_transit {
            let is_unfinished = used.as_ref().is_ok_and(|used| *used < buffer.len());
            self.report_input(is_unfinished, now, effects);
        }
        used
    }

    fn tend(&mut self, now: Time, effects: &mut Effects) -> Option<Time> {
        self.client.as_mut()?.tend(&self.identity, now, effects)
    }

    fn forget(&mut self, work: &mut Work) -> bool {
        self.client.as_mut().is_some_and(|client| client.forget(work))
    }

    fn probe(&self, number: u64, out: &mut BytesMut) {
        append(out, &Ping { token: number }.into());
    }

    fn write_shutdown(&self, grace_ms: u32, out: &mut BytesMut) {
        goodbye(Deny::ShuttingDown.code(), Deny::ShuttingDown.template(), grace_ms, out);
    }

    fn write_error(&self, end: &SessionEnd, out: &mut BytesMut) {
        let text = end.to_string();
        append(out, &Error { code: end.code().to_owned(), text: clip(text.as_bytes(), TEXT_BYTES_MAX) }.into());
    }

    fn write_close(&self, reason: CloseReason, out: &mut BytesMut) {
        match reason {
            CloseReason::Deny(reason) => {
                goodbye(reason.code(), &reason.text(self.identity.principal.tenant().as_str()), 0, out);
            }
            CloseReason::Silent => goodbye("silent", "silent for too long", 0, out),
            CloseReason::Late => {
                append(out, &Error { code: "no-hello".to_owned(), text: "no hello in time".to_owned() }.into());
            }
        }
    }
}

fn goodbye(code: &str, text: &str, grace_ms: u32, out: &mut BytesMut) {
    let text = clip(text.as_bytes(), TEXT_BYTES_MAX);
    append(out, &Goodbye { code: code.to_owned(), text, grace_ms }.into());
}

impl NativeSession {
    /// Processes frames until the input is incomplete, the turn ends or a frame must wait. Returns the number of bytes
    /// consumed. A frame that must wait is not consumed, so the next call parses it again.
    fn process_frames(&mut self, buffer: &[u8], now: Time, effects: &mut Effects) -> Result<usize, SessionEnd> {
        let mut used = 0;
        loop {
            let limits = match self.client {
                Some(_) => FrameLimits::open(self.identity.shared.max_payload_bytes),
                None => FrameLimits::BEFORE_HELLO,
            };

            // Runs of plain publishes bypass the general parser.
            while let Some(bytes) = self.try_fast_path(buffer.get(used..).unwrap_or_default(), &limits, now, effects) {
                used += bytes;
            }

            let rest = buffer.get(used..).unwrap_or_default();
            match next_frame(rest, &limits) {
                Ok(Next::Need(bytes)) => {
                    effects.needs = bytes;
                    return Ok(used);
                }
                Ok(_) if effects.ends_turn() => {
                    effects.more = true;
                    return Ok(used);
                }
                Ok(Next::Control { kind, body, frame_bytes }) => {
                    effects.batch.work.add(WORK_OPERATION);
                    effects.batch.work.add_bytes(frame_bytes);
                    match Control::decode(kind, body, limits.control_bytes_max)? {
                        Some(control) => {
                            if !self.may_process(&control, now, effects) {
                                return Ok(used);
                            }
                            self.on_control(control, now, effects)?;
                        }
                        None if self.client.is_none() => return Err(SessionEnd::Unexpected("frame before hello")),
                        // A frame of an unknown kind is skipped.
                        None => {}
                    }
                    used += frame_bytes;
                }
                Ok(Next::Data { frame, frame_bytes }) => {
                    // Earlier subscriptions must take effect before a publish is routed.
                    if !effects.commands.is_empty() {
                        return Ok(used);
                    }
                    effects.batch.work.add(WORK_OPERATION);
                    effects.batch.work.add_bytes(frame_bytes);
                    if !self.on_data(&frame, now, effects)? {
                        return Ok(used);
                    }
                    used += frame_bytes;
                }
                Err(error) => {
                    self.refuse_oversize(&error, now, effects);
                    return Err(error.into());
                }
            }
        }
    }

    /// Processes a publish at the front of `rest` if its copies are prepared. Returns its length in bytes.
    #[inline]
    fn try_fast_path(&mut self, rest: &[u8], limits: &FrameLimits, now: Time, effects: &mut Effects) -> Option<usize> {
        let client = self.client.as_mut()?;
        let PlainPublish { class, name, headers, payload, frame_bytes } = PlainPublish::split(rest, limits)?;
        let body = Body { headers, payload, nats_tail: b"" };
        client.offer_plain(&self.identity, class, name, body, now, effects).then_some(frame_bytes)
    }

    /// Tells a client that its input is still being read. Its pings wait behind that input, so it cannot ask.
    fn report_input(&mut self, is_unfinished: bool, now: Time, effects: &mut Effects) {
        if !is_unfinished {
            self.reports_input_at = None;
            return;
        }
        if self.reports_input_at.is_some_and(|time| time <= now) {
            self.reports_input_at = None;
            append(&mut effects.replies, &Pong { token: PONG_IN_TRANSIT }.into());
        }
        self.reports_input_at.get_or_insert(now.plus_millis(transit::NOTICE_INTERVAL_MS));
    }

    /// Tells a client that messages for which it may be waiting are delayed between brokers.
    fn report_transit(&self, now: Time, effects: &mut Effects) {
        if !self.wants_transit {
            return;
        }
        let Some(client) = &self.client else { return };
        if client.has_delayed_store(&self.identity, now, effects) {
            append(&mut effects.replies, &Pong { token: PONG_IN_TRANSIT }.into());
        } else if self.identity.shared.transit.has_outbound(client.tenant().key(), now) {
            append(&mut effects.replies, &Pong { token: PONG_SENDING }.into());
        }
    }

    fn refuse_oversize(&mut self, error: &FrameError, now: Time, effects: &mut Effects) {
        let FrameError::PayloadTooLarge { seq, .. } = error else { return };
        if let (Some(client), Some(tenant)) = (&self.client, self.identity.tenant()) {
            tenant.counters().class(client.default_class()).dropped(DropReason::TooLarge, 1);
        }
        let operation = Operation { access: Access::Write, subject: b"", id: seq.unwrap_or(0) };
        self.deny(operation, Deny::PayloadTooLarge, None, now, effects);
    }

    /// Returns false if a frame must be repeated later. This applies to commands above the session's rate limit, and to
    /// a ping while earlier commands are waiting.
    fn may_process(&mut self, control: &Control, now: Time, effects: &mut Effects) -> bool {
        let Some(client) = &mut self.client else { return true };
        match control {
            Control::Ping(_) if !effects.commands.is_empty() => false,
            Control::Ping(_) | Control::Subscribe(_) | Control::Unsubscribe(_) => client.may_command(now, effects),
            _ => true,
        }
    }

    fn on_control(&mut self, control: Control, now: Time, effects: &mut Effects) -> Result<(), SessionEnd> {
        match (control, &mut self.client) {
            (Control::Hello(hello), None) => self.on_hello(&hello, now, effects)?,
            (Control::Subscribe(subscribe), Some(_)) => {
                effects.batch.work.add(WORK_SUBSCRIPTION);
                self.on_subscribe(&subscribe, now, effects);
            }
            (Control::Unsubscribe(body), Some(client)) => {
                client.note_unsubscribe();
                effects.batch.work.add(WORK_SUBSCRIPTION);
                effects.commands.push(Command::Unsubscribe { session: self.id(), sid: body.sid, max: body.max });
            }
            (Control::Ping(ping), Some(client)) => {
                effects.batch.work.add(WORK_PING);
                client.tell_missed(effects);
                self.report_transit(now, effects);
                append(&mut effects.replies, &Pong { token: ping.token }.into());
            }
            (Control::Pong(_), Some(_)) => {}
            (control, _) => return Err(SessionEnd::Unexpected(control.name())),
        }
        Ok(())
    }

    fn on_hello(&mut self, hello: &Hello, now: Time, effects: &mut Effects) -> Result<(), SessionEnd> {
        if !hello.versions.contains(&PROTOCOL_VERSION) {
            return Err(SessionEnd::Version);
        }
        let tenant = self.identity.tenant().ok_or(SessionEnd::UnknownTenant)?;
        let class = Class::from_code(hello.default_class).unwrap_or(Class::Live);
        self.client = Some(Client::open(&self.identity, tenant, Dialect::Native, class, hello.echo, now));
        if let (Some(client), Some(admission)) = (&mut self.client, self.admission.take()) {
            client.admit_by(admission);
            client.handle().mark_http();
        }

        let features = hello.features & (FEATURE_UNREACHED | FEATURE_TRANSIT);
        self.wants_transit = features & FEATURE_TRANSIT != 0;
        if let Some(session) = self.handle()
            && features & FEATURE_UNREACHED != 0
        {
            session.enable_outage_notices();
        }

        let shared = &self.identity.shared;
        let principal = &self.identity.principal;
        let welcome = Welcome {
            version: PROTOCOL_VERSION,
            features,
            node: shared.node.to_string(),
            session: self.identity.id,
            tenant: principal.tenant().to_string(),
            role: principal.role().to_string(),
            region: principal.region().map(ToString::to_string),
            agent: principal.agent().map(ToString::to_string),
            uid: principal.uid(),
            max_payload: shared.max_payload_bytes,
            inbox: self.inbox_prefix.clone(),
        };
        append(&mut effects.replies, &welcome.into());
        Ok(())
    }

    fn on_subscribe(&mut self, subscribe: &Subscribe, now: Time, effects: &mut Effects) {
        let Some(client) = &self.client else { return };
        let text = subscribe.filter.as_bytes();
        let queue = subscribe.queue.as_deref();
        let subscribed =
            client.subscribe(&self.identity, text, queue, subscribe.sid, &[], subscribe.local_only, effects);
        if let Err(reason) = subscribed {
            let operation = Operation { access: Access::Read, subject: text, id: u64::from(subscribe.sid) };
            self.deny(operation, reason, None, now, effects);
        }
    }

    /// Returns false if the frame must be repeated later.
    fn on_data(&mut self, frame: &DataFrame<'_>, now: Time, effects: &mut Effects) -> Result<bool, SessionEnd> {
        if frame.kind != DataKind::Publish {
            return Err(SessionEnd::Unexpected("data frame of a broker"));
        }
        let Some(client) = &mut self.client else { return Err(SessionEnd::Unexpected("data frame")) };
        let outgoing = Outgoing {
            name: frame.name,
            reply: frame.reply,
            headers: frame.headers,
            payload: frame.payload,
            class: frame.class,
            ttl_ms: frame.ttl_ms,
            number: frame.seq,
            ..Outgoing::default()
        };
        let id = frame.seq.unwrap_or(0);
        match client.offer(&self.identity, &outgoing, now, effects) {
            Ok(published) => write_response(frame, published, client.handle(), effects),
            Err(Unpublished::Wait(until)) => {
                effects.wait(until);
                return Ok(false);
            }
            Err(Unpublished::Later) => return Ok(false),
            Err(Unpublished::Denied(subject, reason)) => {
                let retry_after_ms = (reason == Deny::Congested).then_some(RETRY_AFTER_MS);
                self.deny(Operation { access: Access::Write, subject, id }, reason, retry_after_ms, now, effects);
            }
            Err(Unpublished::Over { retry_after_ms, is_reported: true }) => {
                let operation = Operation { access: Access::Write, subject: frame.name, id };
                self.deny(operation, Deny::Rate, Some(retry_after_ms), now, effects);
            }
            Err(Unpublished::Over { .. }) => {}
        }
        Ok(true)
    }

    fn deny(
        &mut self,
        operation: Operation<'_>,
        reason: Deny,
        retry_after_ms: Option<u32>,
        now: Time,
        effects: &mut Effects,
    ) {
        let Operation { access, subject, id } = operation;
        let text = self.identity.refuse(access, subject, reason, now, effects);
        let denied = Denied {
            access: access as u8,
            id,
            subject: clip(subject, QUALIFIED_BYTES_MAX),
            code: reason.code().to_owned(),
            text: clip(text.as_bytes(), TEXT_BYTES_MAX),
            retry_after_ms,
        };
        append(&mut effects.replies, &denied.into());
    }
}

/// Publish or subscription, as a refusal names it.
#[derive(Clone, Copy)]
struct Operation<'o> {
    access: Access,
    subject: &'o [u8],
    /// Client's number for the publish or the subscription, or zero.
    id: u64,
}

/// Appends the responses to an accepted publish: its acknowledgement, and the notice that it has no responders.
fn write_response(frame: &DataFrame<'_>, published: Published, session: &SessionHandle, effects: &mut Effects) {
    // In `live` and `tele`, only the copy for a home is acknowledged, but the client cannot know which messages have
    // one.
    let is_acknowledged = published.class.is_reliable() || (session.wants_outage_notices() && frame.reply.is_empty());
    if let Some(seq) = frame.seq
        && is_acknowledged
        && !published.pending
    {
        append(&mut effects.replies, &Ack { seq, targets: published.targets }.into());
    }
    if published.no_responders {
        let body = NoResponders {
            seq: frame.seq.unwrap_or(0),
            subject: clip(frame.name, QUALIFIED_BYTES_MAX),
            reply: clip(frame.reply, QUALIFIED_BYTES_MAX),
        };
        append(&mut effects.replies, &body.into());
    }
}

/// Maximum memory for replies that a session keeps between its turns, in bytes.
const KEPT_REPLIES_BYTES: usize = 1024;

/// Takes the replies, which are queued ahead of the session's lanes. Copies them, because they may wait there for long
/// and must not hold a larger buffer.
#[must_use]
pub fn take_replies(effects: &mut Effects) -> Option<Bytes> {
    let replies = if effects.replies.is_empty() { None } else { Some(Bytes::copy_from_slice(&effects.replies)) };
    if effects.replies.capacity() > KEPT_REPLIES_BYTES {
        effects.replies = BytesMut::new();
    }
    effects.replies.clear();
    replies
}

// A refusal or a notice with two subjects and a text must fit into one control frame.
const _: () = assert!(CONTROL_BYTES_MAX >= QUALIFIED_BYTES_MAX * 2 + TEXT_BYTES_MAX);

#[cfg(test)]
mod tests;
