//! Desk for the administrators of one tenant: a session of this node that answers their requests.
//!
//! The session belongs to the node's own principal for the tenant, and speaks the native protocol with the engine, like a client
//! without a connection. So requests arrive from all brokers, at the tenant's expense. A request is believed for its signature
//! alone, and not for the session or broker that it came from.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use glocal_core::access::bundle::{TENANT_REQUESTS, TenantAnswer, TenantRequest};
use glocal_core::access::identity::Principal;
use glocal_core::limits::{
    RELIABLE_TICK_MS, TENANT_CHANGE_SECONDS, TENANT_CHANGES_BURST, TENANT_REQUEST_BYTES_MAX, TENANT_REQUEST_PAUSE_MS,
};
use glocal_core::name::{Class, REPLY_TOKEN, TenantId};
use glocal_core::queue::sched::{Drops, SessionLanes};
use glocal_core::quota::rate::TokenBucket;
use glocal_engine::driver::Command;
use glocal_engine::session::client::Effects;
use glocal_engine::session::machine::Machine;
use glocal_engine::session::native::NativeSession;
use glocal_wire::bundle::{SignedRequest, encode_answer};
use glocal_wire::control::{Control, Hello, PROTOCOL_VERSION, Subscribe};
use glocal_wire::data::{DataHead, DataKind};
use glocal_wire::frame::{FrameLimits, Next, next_frame};
use rustls_pki_types::CertificateDer;
use tokio::sync::oneshot;

use super::serves;
use crate::context::effects::{Source, carry_out};
use crate::context::reloader::resigner::Waiting;
use crate::context::{Context, turns};
use crate::trust::unix_now;

struct Desk {
    context: Context,
    tenant: TenantId,
    machine: NativeSession,
    effects: Effects,
    /// Frames that were taken from the session's queue.
    input: BytesMut,
    /// Changes that the tenant may still make, in seconds of [`TENANT_CHANGE_SECONDS`].
    changes: TokenBucket,
}

struct Request {
    class: Option<Class>,
    reply: Bytes,
    payload: Bytes,
}

/// Answers the tenant's requests until it has no administrators, or until this node is not the re-signer any more.
pub(super) async fn serve(context: Context, tenant: TenantId) {
    if let Some(tenant) = context.shared.tenant(tenant.as_str()) {
        turns::pay_as(&tenant);
    }
    let mut news = context.changes.subscribe();
    let mut desk = Desk::open(context.clone(), tenant.clone()).await;
    while serves(context.trust().bundle(), &context, &tenant) {
        tokio::select! {
            () = context.stop.cancelled() => break,
            _ = news.changed() => {}
            request = desk.next() => {
                let Some(request) = request else { break };
                desk.on_request(request).await;
                tokio::time::sleep(Duration::from_millis(TENANT_REQUEST_PAUSE_MS)).await;
            }
        }
    }
    let close = Command::CloseSession { session: desk.machine.id() };
    context.control_for(desk.machine.principal(), vec![close]).await;
    if let Some(resigner) = context.reloader.resigner() {
        resigner.administration.desks.lock().remove(&tenant);
    }
}

impl Desk {
    async fn open(context: Context, tenant: TenantId) -> Self {
        let principal = Arc::new(Principal::internal(tenant.clone()));
        let machine = NativeSession::new(Arc::clone(&context.shared), principal, 0, None);
        let changes = TokenBucket::new(1, TENANT_CHANGES_BURST * TENANT_CHANGE_SECONDS, context.clock.now());
        let mut desk = Self { context, tenant, machine, effects: Effects::default(), input: BytesMut::new(), changes };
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
        desk.say(&frames).await;
        desk
    }

    /// Passes frames to the session, as a client would send them.
    async fn say(&mut self, mut frames: &[u8]) {
        loop {
            let now = self.context.clock.now();
            let used = self.machine.on_bytes(frames, now, &mut self.effects);
            let source = Source {
                principal: self.machine.principal(),
                session: self.machine.id(),
                remote: self.context.config().native_tcp,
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
    async fn next(&mut self) -> Option<Request> {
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
                        (lanes.fill(TENANT_REQUEST_BYTES_MAX, now, &mut parts, &mut Drops::new()) > 0).then_some(())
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
        // The node may write names that the sender may not, so it writes only reply subjects.
        if !request.reply.starts_with(format!("{REPLY_TOKEN}.").as_bytes()) {
            return;
        }
        let authentic = self.authenticate(&request.payload);
        let answer = match &authentic {
            Ok((sender, request)) => self.answer(sender, request).await,
            Err(refusal) => Err(refusal.clone()),
        };
        if let Err(refusal) = &answer
            && let Some(tenant) = self.context.shared.tenant(self.tenant.as_str())
            && tenant.lines().denials.allow(self.context.clock.now())
        {
            let sender = authentic.map_or_else(|_| "unknown".to_owned(), |(sender, _)| sender.to_string());
            tracing::warn!(tenant = %self.tenant, %sender, "a request for the tenant's section was refused: {refusal}");
        }

        let bytes_max = self.context.shared.max_payload_bytes as usize;
        let payload = match encode_answer(&answer) {
            Ok(payload) if payload.len() <= bytes_max => payload,
            _ => encode_answer(&Err("the answer is too large".to_owned())).unwrap_or_default(),
        };
        let mut frame = BytesMut::new();
        let head = DataHead::new(DataKind::Publish, request.class);
        let encoded = head.encode_into(&mut frame, &[], &request.reply, &[], &[], &payload);
        debug_assert!(encoded.is_ok(), "an answer fits into a frame: {encoded:?}");
        self.say(&frame).await;
    }

    /// Verifies the certificate and signature of a request. Its sender need not be an administrator.
    fn authenticate(&self, payload: &[u8]) -> Result<(Principal, TenantRequest), String> {
        let signed = SignedRequest::decode(payload).map_err(|error| error.to_string())?;
        let chain: Vec<_> = signed.chain.iter().map(|der| CertificateDer::from(der.as_slice())).collect();
        let leaf = chain.first().ok_or("the request has no certificate")?;
        let refused = |reason| format!("the certificate is refused: {}", glocal_pki::refusal_text(reason));
        let sender = self.context.trust().identify_client(&chain, unix_now()).map_err(refused)?;
        if !glocal_pki::has_signed(leaf, &signed.signed_bytes(), &signed.signature) {
            return Err("the signature does not belong to the request and its certificate".to_owned());
        }
        Ok((sender, signed.request().map_err(|error| error.to_string())?))
    }

    /// Checks a request, and waits until its change is in force.
    async fn answer(&mut self, sender: &Principal, request: &TenantRequest) -> Result<TenantAnswer, String> {
        let left = "the tenant has left the fabric";
        let trust = self.context.trust();
        let section = trust.bundle().section(self.tenant.as_str()).ok_or(left)?;
        request.check(section, sender, unix_now()).map_err(|refusal| refusal.to_string())?;
        if let Some(change) = request.change.clone() {
            let wait = self.changes.take(TENANT_CHANGE_SECONDS, self.context.clock.now());
            wait.map_err(|micros| format!("too many changes: try again in {} s", micros.div_ceil(1_000_000)))?;
            let (done, result) = oneshot::channel();
            let resigner = self.context.reloader.resigner().ok_or("this node is not the re-signer")?;
            resigner.administration.waiting.lock().push(Waiting { administrator: sender.clone(), change, done });
            let result = tokio::select! {
                () = self.context.stop.cancelled() => Err("the re-signer is stopping".to_owned()),
                result = result => result.unwrap_or_else(|_| Err("the request was lost".to_owned())),
            };
            if result.is_err() {
                // Only changes that take effect count towards the tenant's rate.
                self.changes.refund(TENANT_CHANGE_SECONDS);
            }
            result?;
        }
        let bundle = Arc::clone(self.context.trust().bundle());
        let found = bundle.section(self.tenant.as_str()).zip(bundle.section_digest(self.tenant.as_str()));
        let (section, digest) = found.ok_or(left)?;
        Ok(TenantAnswer { version: bundle.head().version, digest, part: section.part() })
    }
}
