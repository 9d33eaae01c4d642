//! Drives one client session of a deterministic load, in the native or the NATS protocol. It builds the bytes that the
//! client writes, and counts the messages that it reads.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use glocal_core::access::identity::Role;
use glocal_core::limits::MAX_PAYLOAD_BYTES_CEILING;
use glocal_core::name::TenantId;
use glocal_core::queue::session::SessionHandle;
use glocal_core::time::Time;
use glocal_engine::session::machine::Machine as _;
use glocal_engine::session::native::{Effects, NativeSession};
use glocal_engine::session::nats::{Listening, NatsSession, info};
use glocal_wire::control::{Control, Hello, PROTOCOL_VERSION, Subscribe};
use glocal_wire::data::{DataHead, DataKind};
use glocal_wire::frame::{FrameLimits, Next, next_frame};
use glocal_wire::nats::ConnectOptions;
use glocal_wire::nats::client::{self, ClientLimits, ServerNext, ServerOp};

use crate::broker::client_principal;
use crate::filters::site::Site;
use crate::oracle::Violation;

/// First agent number, so that all agent names have the same length.
const AGENT_NUMBER_MIN: usize = 1_000_000;

/// Returns the name of the agent with this number.
pub(super) fn agent_name(number: usize) -> String {
    format!("agent{}", AGENT_NUMBER_MIN + number)
}

/// Protocol of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// The native protocol.
    Native,
    /// The NATS text protocol.
    Nats,
}

impl Protocol {
    /// Returns the first bytes of a client.
    pub(super) fn hello(self) -> Result<Bytes, Violation> {
        let mut out = BytesMut::new();
        match self {
            Self::Native => {
                let versions = vec![PROTOCOL_VERSION];
                let hello = Hello { versions, features: 0, client: "load".into(), default_class: 0, echo: true };
                Control::from(hello).encode_into(&mut out).map_err(encode_violation)?;
            }
            // Client libraries disable `verbose`, so that the broker does not acknowledge each publish.
            Self::Nats => {
                let options = ConnectOptions { verbose: false, pedantic: false, ..ConnectOptions::default() };
                client::encode_connect_into(&mut out, &options);
            }
        }
        Ok(out.freeze())
    }

    pub(super) fn subscribe(self, filter: &str) -> Result<Bytes, Violation> {
        let mut out = BytesMut::new();
        match self {
            Self::Native => {
                let subscribe = Subscribe { sid: 1, filter: filter.into(), queue: None, local_only: false };
                Control::from(subscribe).encode_into(&mut out).map_err(encode_violation)?;
            }
            Self::Nats => client::encode_sub_into(&mut out, filter.as_bytes(), b"", b"1").map_err(encode_violation)?,
        }
        Ok(out.freeze())
    }

    /// Returns one message for each name.
    pub(super) fn publishes(self, names: &[String], payload_bytes: usize) -> Result<Bytes, Violation> {
        let mut out = BytesMut::new();
        let payload = vec![b'x'; payload_bytes];
        for name in names {
            let name = name.as_bytes();
            match self {
                Self::Native => {
                    let head = DataHead::new(DataKind::Publish, None);
                    head.encode_into(&mut out, &[], name, b"", b"", &payload).map_err(encode_violation)?;
                }
                Self::Nats => client::encode_pub_into(&mut out, name, b"", &payload).map_err(encode_violation)?,
            }
        }
        Ok(out.freeze())
    }

    /// Counts the messages in a client's input that have a complete payload.
    pub(super) fn count(self, mut bytes: &[u8], payload_bytes: usize) -> Result<usize, Violation> {
        let mut count = 0;
        let limits = FrameLimits::open(MAX_PAYLOAD_BYTES_CEILING);
        let limits_nats = ClientLimits { line_bytes_max: 4096, payload_bytes_max: MAX_PAYLOAD_BYTES_CEILING as usize };
        let is_whole = |payload: &[u8]| payload.len() == payload_bytes && payload.iter().all(|byte| *byte == b'x');
        while !bytes.is_empty() {
            let (used, whole) = match self {
                Self::Native => match next_frame(bytes, &limits).map_err(decode_violation)? {
                    Next::Data { frame, frame_bytes } => (frame_bytes, is_whole(frame.payload)),
                    Next::Control { frame_bytes, .. } => (frame_bytes, false),
                    Next::Need(_) => return Err(decode_violation("half a frame")),
                },
                Self::Nats => match client::next_server_op(bytes, &limits_nats).map_err(decode_violation)? {
                    ServerNext::Op { op: ServerOp::Msg { payload, .. }, bytes } => (bytes, is_whole(payload)),
                    ServerNext::Op { bytes, .. } => (bytes, false),
                    ServerNext::Need(_) => return Err(decode_violation("half an operation")),
                },
            };
            count += usize::from(whole);
            bytes = bytes.get(used..).unwrap_or_default();
        }
        Ok(count)
    }
}

fn encode_violation(error: impl std::fmt::Display) -> Violation {
    Violation(format!("the load cannot be written: {error}"))
}

fn decode_violation(what: impl std::fmt::Display) -> Violation {
    Violation(format!("a client was sent garbage: {what}"))
}

/// The broker's end of a client session.
#[derive(Debug)]
pub(super) enum Peer {
    Native(Box<NativeSession>),
    Nats(Box<NatsSession>),
}

impl Peer {
    /// Returns a session before its hello.
    pub(super) fn new(protocol: Protocol, site: &Site, tenant: usize, number: usize) -> Option<Self> {
        Self::of_agent(protocol, site, tenant, number, number)
    }

    /// Like [`Self::new`], but with the [`agent_name`] of another number.
    pub(super) fn of_agent(
        protocol: Protocol,
        site: &Site,
        tenant: usize,
        number: usize,
        agent: usize,
    ) -> Option<Self> {
        let id = TenantId::parse(&format!("tenant{tenant:06}")).ok()?;
        let number = u32::try_from(AGENT_NUMBER_MIN + number).ok()?;
        let principal =
            client_principal(&id, &site.shared.node, u32::try_from(AGENT_NUMBER_MIN + agent).ok()?, Role::Tenant)?;
        let shared = Arc::clone(&site.shared);
        Some(match protocol {
            Protocol::Native => Self::Native(Box::new(NativeSession::new(shared, principal, u64::from(number), None))),
            Protocol::Nats => {
                let listening = Listening { host: "localhost".to_owned(), port: 4222 };
                let info = info(&shared, &listening, u64::from(number), "127.0.0.1");
                Self::Nats(Box::new(NatsSession::new(shared, principal, info, false, None)))
            }
        })
    }

    /// Returns the session's egress, if it has received its hello.
    pub(super) fn handle(&self) -> Option<&Arc<SessionHandle>> {
        match self {
            Self::Native(session) => session.handle(),
            Self::Nats(session) => session.handle(),
        }
    }

    /// Processes the complete operations at the front of `buffer`. Returns their size in bytes.
    pub(super) fn on_bytes(&mut self, buffer: &[u8], now: Time, effects: &mut Effects) -> Result<usize, Violation> {
        match self {
            Self::Native(session) => session.on_bytes(buffer, now, effects).map_err(|end| session_ended(&end)),
            Self::Nats(session) => session.on_bytes(buffer, now, effects).map_err(|end| session_ended(&end)),
        }
    }
}

fn session_ended(end: &dyn std::fmt::Display) -> Violation {
    Violation(format!("a session has ended: {end}"))
}
