//! Passes the queued *jobs* of a native or NATS session, its messages for queue groups, to other members when the
//! broker stops.
//!
//! The lanes of these sessions hold encoded frames, and nothing else remembers the messages. So this module decodes the
//! frames again, which costs a running broker nothing. A frame that was partly written is never passed on.

use std::collections::BTreeMap;
use std::sync::Arc;

use glocal_core::count::Drop as DropReason;
use glocal_core::name::{Class, Destination};
use glocal_core::queue::sched::{Drops, QueuedFrame};
use glocal_core::queue::session::{Dialect, SessionHandle, Subscription};
use glocal_core::sender;
use glocal_core::tenant::Tenant;
use glocal_core::time::Time;
use glocal_wire::frame::{FrameLimits, Next, next_frame};
use glocal_wire::nats::client::{ClientLimits, ServerNext, ServerOp, next_server_op};

use crate::deliver::device::{Device, Job, anonymous_sender};
use crate::deliver::drain::AWAITED_CLASSES;
use crate::driver::{Command, Members};
use crate::limits::WORK_SESSION_COPY;
use crate::message::sender::Sender;
use crate::session::client::Effects;
use crate::shared::Shared;

/// Limits for frames that this broker has encoded itself.
const NO_LIMITS: ClientLimits =
    ClientLimits { line_bytes_max: u32::MAX as usize, payload_bytes_max: u32::MAX as usize };

/// Progress of a closing session that passes its jobs on.
#[derive(Debug)]
pub struct Handover {
    shared: Arc<Shared>,
    tenant: Arc<Tenant>,
    session: Arc<SessionHandle>,
    sender: Arc<Sender>,
    /// The session's subscriptions in queue groups, by the id that its frames have.
    members: BTreeMap<MemberId, Arc<Subscription>>,
    /// Number of jobs so far, which distributes them over the members.
    turn: u64,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum MemberId {
    Native(u32),
    Nats(Vec<u8>),
}

/// Decoded frame for a subscription.
struct Delivery<'f> {
    member: MemberId,
    /// Name in the form of the subscription's filter.
    name: &'f [u8],
    reply: &'f [u8],
    headers: &'f [u8],
    payload: &'f [u8],
}

impl Handover {
    /// Begins the handover of a session. Returns `None` if it can have no jobs to pass on. The frames for a NATS client
    /// without headers lack a part of their messages.
    #[must_use]
    pub fn begin(shared: &Arc<Shared>, session: &Arc<SessionHandle>, members: &Members) -> Option<Self> {
        let id = match session.dialect() {
            Dialect::Native => |sub: &Subscription| MemberId::Native(sub.sid()),
            Dialect::Nats { headers: true } => |sub: &Subscription| MemberId::Nats(sub.tag().to_vec()),
            Dialect::Nats { headers: false } | Dialect::Mqtt => return None,
        };
        if members.is_empty() || !has_queued(session) {
            return None;
        }
        Some(Self {
            shared: Arc::clone(shared),
            tenant: shared.tenant(session.principal().tenant().as_str())?,
            session: Arc::clone(session),
            sender: anonymous_sender(shared, session),
            members: members.0.lock().iter().map(|sub| (id(sub), Arc::clone(sub))).collect(),
            turn: 0,
        })
    }

    /// Returns the commands after which this broker knows the members at other brokers. It learns them only for a
    /// publisher, and remembers them for a while after that has closed.
    #[must_use]
    pub fn find_members(&self) -> [Command; 2] {
        let session = self.session.id();
        [Command::PublishFrom { session, tenant: self.tenant.key() }, Command::CloseSession { session }]
    }

    /// Empties the session's lanes for one turn. Returns the time of the next turn, or `None` at the end. Messages that
    /// no other member takes are counted as dropped, and expired ones are added to `drops`.
    pub fn take_turn(&mut self, now: Time, drops: &mut Drops, effects: &mut Effects) -> Option<Time> {
        effects.batch.work.begin();
        let next_turn = self.empty_lanes(now, drops, effects);
        self.session.inbox().with(|lanes| lanes.charge_memory());
        effects.flush(&self.shared, now);
        next_turn
    }

    fn empty_lanes(&mut self, now: Time, drops: &mut Drops, effects: &mut Effects) -> Option<Time> {
        // `live` comes last, because only it can wait for a full lane.
        for class in [Class::Ctrl, Class::Bulk, Class::Live] {
            loop {
                if effects.batch.work.is_spent() {
                    return Some(now);
                }
                if let Some(until) = effects.batch.must_wait(&self.tenant, now) {
                    return Some(until);
                }
                let Some(frame) = self.session.inbox().with(|lanes| lanes.pop_frame(class, now, drops)) else { break };
                // A pinned frame is a response to the client, and no message.
                if !frame.pinned {
                    self.hand_on_run(&frame, class, now, effects);
                }
            }
        }
        None
    }

    /// Hands on the jobs in a run of frames.
    fn hand_on_run(&mut self, frame: &QueuedFrame, class: Class, now: Time, effects: &mut Effects) {
        let bytes = [&frame.bytes[..], frame.tail.as_deref().unwrap_or_default()].concat();
        effects.batch.work.add_bytes(bytes.len());
        let age_ms = u32::try_from(now.micros_since(frame.queued_at) / 1_000).unwrap_or(u32::MAX);
        let ttl_ms = frame.ttl_ms.map(|ttl_ms| ttl_ms.saturating_sub(age_ms).max(1));

        let mut lost = u64::from(frame.frames);
        let mut rest = bytes.as_slice();
        while let Some((delivery, length)) = self.decode(rest) {
            rest = rest.get(length..).unwrap_or_default();
            effects.batch.work.add(WORK_SESSION_COPY);
            if delivery.and_then(|delivery| self.hand_on(&delivery, class, ttl_ms, now, effects)) == Some(true) {
                lost = lost.saturating_sub(1);
            }
        }
        self.session.meter().expired.add(lost);
        self.tenant.counters().class(class).dropped(DropReason::Gone, lost);
    }

    /// Returns the first frame if it may be a job, and its length. Returns `None` at the end of `bytes`.
    fn decode<'f>(&self, bytes: &'f [u8]) -> Option<(Option<Delivery<'f>>, usize)> {
        if self.session.dialect() != Dialect::Native {
            let ServerNext::Op { op, bytes: length } = next_server_op(bytes, &NO_LIMITS).ok()? else { return None };
            let ServerOp::Msg { subject, sid, reply, headers, payload } = op else { return Some((None, length)) };
            let member = MemberId::Nats(sid.to_vec());
            return Some((Some(Delivery { member, name: subject, reply, headers, payload }), length));
        }
        let limits = FrameLimits::open(self.shared.max_payload_bytes);
        let Next::Data { frame, frame_bytes: length } = next_frame(bytes, &limits).ok()? else { return None };
        let fields = frame.ext.fields();
        // A member gets a frame of its own. A store redelivers its messages itself.
        let sid = fields.subs.and_then(|subs| subs.iter().next()).filter(|_| fields.shown.is_none());
        let (name, reply, headers, payload) = (frame.name, frame.reply, frame.headers, frame.payload);
        Some((sid.map(|sid| Delivery { member: MemberId::Native(sid), name, reply, headers, payload }), length))
    }

    /// Returns `None` if the message is no job, and otherwise true if another member takes it.
    fn hand_on(
        &mut self,
        delivery: &Delivery<'_>,
        class: Class,
        ttl_ms: Option<u32>,
        now: Time,
        effects: &mut Effects,
    ) -> Option<bool> {
        let Self { shared, tenant, session, sender, members, turn } = self;
        let member = members.get(&delivery.member)?;
        let qualified = shared.policy().translate(session.principal(), Some(class), delivery.name).ok()?.text;
        let destination = Destination::qualify(tenant.id(), class, &qualified).ok()?;
        // A push consumer shows a NATS client the subject of the stored message, which the filter does not match.
        if destination.tenant() != tenant.id().as_str() || !member.raw().matches(destination.raw()) {
            return None;
        }

        let Delivery { reply, headers, payload, .. } = *delivery;
        // The header with the sender is valid only if this broker has written it.
        let without_sender = if member.wants_sender() { None } else { sender::without(headers) };
        let headers = without_sender.as_deref().unwrap_or(headers);
        let job = Job { group: member.queue()?, class, name: destination.raw(), reply, headers, payload, ttl_ms };
        *turn += 1;
        Some(Device { shared, tenant, session, sender }.hand_on(job, *turn, now, &mut effects.batch))
    }
}

/// Returns true if a session's lanes have messages that delay a shutdown.
#[must_use]
pub fn has_queued(session: &SessionHandle) -> bool {
    session.inbox().with(|lanes| AWAITED_CLASSES.into_iter().any(|class| lanes.oldest_queued_at(class).is_some()))
}
