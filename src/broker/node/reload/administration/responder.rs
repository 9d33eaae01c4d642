//! Serves the requests with which one tenant's administrators manage its rules, through an internal session of this
//! broker.
//!
//! The session belongs to the node's own principal for the tenant, and speaks the native protocol with the engine, like
//! a client without a connection. So requests arrive from all brokers, at the tenant's expense.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use glocal_core::access::bundle::TENANT_REQUESTS;
use glocal_core::access::identity::Principal;
use glocal_core::limits::{RELIABLE_TICK_MS, TENANT_REQUEST_BYTES_MAX, TENANT_REQUEST_PAUSE_MS};
use glocal_core::listener::Listener;
use glocal_core::name::{Class, REPLY_TOKEN, TenantId};
use glocal_core::queue::sched::{Drops, SessionLanes};
use glocal_engine::driver::Command;
use glocal_engine::session::client::Effects;
use glocal_engine::session::machine::Machine;
use glocal_engine::session::native::NativeSession;
use glocal_wire::bundle::encode_answer;
use glocal_wire::control::{Control, Hello, PROTOCOL_VERSION, Subscribe};
use glocal_wire::data::{DataHead, DataKind};
use glocal_wire::frame::{FrameLimits, Next, next_frame};

use super::request::answer_administrator;
use super::signs_changes_of;
use crate::context::Context;
use crate::effects::{Caller, carry_out};
use crate::turns;

/// Internal session that receives the requests of one tenant's administrators.
struct Responder {
    context: Context,
    tenant: TenantId,
    machine: NativeSession,
    effects: Effects,
    /// Frames that were taken from the session's queue.
    input: BytesMut,
}

/// Request of an administrator, as the session has delivered it.
struct Request {
    class: Option<Class>,
    reply: Bytes,
    payload: Bytes,
}

/// Serves the tenant's requests until it has no administrators, or until this node is no longer the re-signer.
pub(super) async fn serve(context: Context, tenant: TenantId) {
    if let Some(tenant) = context.shared.tenant(tenant.as_str()) {
        turns::pay_as(&tenant);
    }
    let mut changes = context.changes.subscribe();
    let mut responder = Responder::open(context.clone(), tenant.clone()).await;
    while signs_changes_of(context.trust().bundle(), &context, &tenant) {
        tokio::select! {
            () = context.stop.cancelled() => break,
            _ = changes.changed() => {}
            request = responder.next_request() => {
                let Some(request) = request else { break };
                responder.on_request(request).await;
                tokio::time::sleep(Duration::from_millis(TENANT_REQUEST_PAUSE_MS)).await;
            }
        }
    }
    let close = Command::CloseSession { session: responder.machine.id() };
    context.control_for(responder.machine.principal(), vec![close]).await;
    if let Some(resigner) = context.reloader.resigner() {
        resigner.administration.responders.lock().remove(&tenant);
    }
}

impl Responder {
    /// Opens the session, and subscribes to the tenant's requests.
    async fn open(context: Context, tenant: TenantId) -> Self {
        let principal = Arc::new(Principal::internal(tenant.clone()));
        let machine = NativeSession::new(Arc::clone(&context.shared), principal, 0, None);
        let mut responder = Self { context, tenant, machine, effects: Effects::default(), input: BytesMut::new() };
        let hello = Hello {
            versions: vec![PROTOCOL_VERSION],
            features: 0,
            client: "re-signer".to_owned(),
            default_class: Class::Ctrl.code(),
            echo: false,
        };
        let subscribe = Subscribe { sid: 1, filter: TENANT_REQUESTS.to_owned(), queue: None, local_only: false };
        let mut frames = BytesMut::new();
        for frame in [Control::from(hello), subscribe.into()] {
            let encoded = frame.encode_into(&mut frames);
            debug_assert!(encoded.is_ok(), "own control frames are within their limits: {encoded:?}");
        }
        responder.send_frames(&frames).await;
        responder
    }

    /// Passes frames to the session, as a client would send them.
    async fn send_frames(&mut self, mut frames: &[u8]) {
        loop {
            let now = self.context.clock.now();
            let used = self.machine.on_bytes(frames, now, &mut self.effects);
            let source = Caller {
                principal: self.machine.principal(),
                session: self.machine.id(),
                remote: self.context.config().address(Listener::Native),
            };
            carry_out(&self.context, &source, &mut self.effects, now, drop).await;
            let Ok(used) = used else { return };
            frames = frames.get(used..).unwrap_or_default();
            if frames.is_empty() && !self.effects.more {
                return;
            }
            if self.effects.waits {
                tokio::time::sleep(Duration::from_millis(RELIABLE_TICK_MS)).await;
            }
        }
    }

    /// Waits for the next request. Returns `None` if the session has ended.
    async fn next_request(&mut self) -> Option<Request> {
        let handle = Arc::clone(self.machine.handle()?);
        loop {
            match next_frame(&self.input, &FrameLimits::open(self.context.shared.max_payload_bytes)).ok()? {
                Next::Control { frame_bytes, .. } => self.input.advance(frame_bytes),
                Next::Data { frame, frame_bytes } => {
                    let reply = Bytes::copy_from_slice(frame.reply);
                    let payload = Bytes::copy_from_slice(frame.payload);
                    let request = Request { class: frame.class, reply, payload };
                    self.input.advance(frame_bytes);
                    return Some(request);
                }
                Next::Need(_) => {
                    let now = self.context.clock.now();
                    let mut parts = Vec::new();
                    let mut take = |lanes: &mut SessionLanes| {
                        let filled = lanes.fill(TENANT_REQUEST_BYTES_MAX, now, &mut parts, &mut Drops::new());
                        if filled > 0 { Some(()) } else { None }
                    };
                    poll_fn(|cx| handle.inbox().poll_drain(cx, &mut take)).await?;
                    for part in &parts {
                        self.input.extend_from_slice(part);
                    }
                }
            }
        }
    }

    async fn on_request(&mut self, request: Request) {
        // The node may publish to subjects that the sender may not, so it responds only to genuine reply subjects.
        if !request.reply.starts_with(format!("{REPLY_TOKEN}.").as_bytes()) {
            return;
        }
        let bytes_max = self.context.shared.max_payload_bytes as usize;
        let answer = answer_administrator(&self.context, &self.tenant, &request.payload, bytes_max).await;
        let payload = match encode_answer(&answer) {
            Ok(payload) if payload.len() <= bytes_max => payload,
            _ => encode_answer(&Err("the answer is too large".to_owned())).unwrap_or_default(),
        };
        let mut frame = BytesMut::new();
        let head = DataHead::new(DataKind::Publish, request.class);
        let encoded = head.encode_into(&mut frame, &[], &request.reply, &[], &[], &payload);
        debug_assert!(encoded.is_ok(), "an answer fits into a frame: {encoded:?}");
        self.send_frames(&frame).await;
    }
}
