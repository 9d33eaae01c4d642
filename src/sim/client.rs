//! Simulates one client, with its session at the broker, the bytes in transit, and the responses that it expects.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::{BufMut, BytesMut};
use glocal_core::name::Class;
use glocal_core::queue::inbox::Lanes as _;
use glocal_core::queue::sched::Drops;
use glocal_core::time::Time;
use glocal_engine::session::machine::Machine as _;
use glocal_engine::session::native::{Effects, NativeSession};
use glocal_wire::control::{Control, FEATURE_UNREACHED, Hello, PROTOCOL_VERSION, Subscribe, Unreached, Unsubscribe};
use glocal_wire::data::{DataFrame, DataHead, DataKind};
use glocal_wire::frame::{FrameLimits, Next, next_frame};

use crate::oracle::{Delivered, MessageId, Subscription, Violation, ensure};

/// First bytes of every valid payload.
const MARK: &[u8; 4] = b"MSG!";
/// Size of the shortest payload: the mark, and the message's id, which consists of publisher, class and count.
pub(crate) const PAYLOAD_BYTES_MIN: usize = 4 + 4 + 1 + 4;
/// Largest payload that a client accepts, in bytes.
const PAYLOAD_BYTES_MAX: u32 = 1 << 20;
/// Largest control frame that a client accepts, in bytes.
const CONTROL_FRAME_BYTES_MAX: usize = 1 << 16;
/// Access code in the refusal of a subscription.
const READ_ACCESS: u8 = 0;
/// Access code in the refusal of a publish.
const WRITE_ACCESS: u8 = 1;

/// One client.
#[derive(Debug)]
pub(crate) struct Client {
    /// Client number.
    pub(crate) number: u32,
    /// Broker of the client.
    pub(crate) node: usize,
    /// Session at the broker.
    pub(crate) session: NativeSession,
    /// Output of the session's last turn.
    pub(crate) effects: Effects,
    /// Bytes the client has written.
    pub(crate) written: BytesMut,
    /// Bytes that arrived at the broker.
    pub(crate) arrived: BytesMut,
    /// Number of commands that have not taken effect.
    pub(crate) pending_commands: usize,
    /// True if the last batch is not flushed yet.
    pub(crate) has_unflushed_batch: bool,
    /// Bytes from the broker that do not form a complete frame yet.
    received: BytesMut,
    /// Prefix of its reply subjects.
    pub(crate) inbox: String,
    /// Expected acknowledgements.
    pub(crate) acks: BTreeSet<u64>,
    /// Notices about publishes that did not reach a broker, by sequence number. `None` if the client did not request
    /// them.
    pub(crate) unreached: Option<BTreeMap<u64, Vec<Unreached>>>,
    /// Expected refusals: [`READ_ACCESS`] with the id of a subscription, or [`WRITE_ACCESS`] with the sequence number
    /// of a publish.
    pub(crate) refusals: BTreeSet<(u8, u64)>,
    /// Publishes that were refused as `congested`. `None` if the client sends too little to cause congestion.
    pub(crate) congested: Option<BTreeSet<u64>>,
    /// Subscriptions without a confirmation.
    pub(crate) unconfirmed: BTreeSet<u32>,
    /// Requests for which the broker reported no responders.
    pub(crate) unanswered: BTreeSet<u64>,
    /// Messages that the broker has not read, each with the position of its frame's end in all written bytes.
    pub(crate) unread: VecDeque<(u64, MessageId)>,
    /// Number of bytes that the broker has read.
    pub(crate) read_bytes: u64,
    /// Total number of bytes that the client has written.
    written_bytes: u64,
    /// Requests: number and message.
    pub(crate) requests: Vec<(u64, MessageId)>,
    next_sid: u32,
    /// Number of the next publish.
    pub(crate) next_seq: u64,
    /// Number of messages published in each class.
    published_counts: [u32; 4],
}

/// Message to publish.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Publish<'p> {
    /// Name as written.
    pub(crate) name: &'p str,
    /// Class if the name has none.
    pub(crate) class: Class,
    /// Reply subject.
    pub(crate) reply: &'p str,
    /// Size of the payload in bytes.
    pub(crate) payload_bytes: usize,
    /// True if the client requests an acknowledgement.
    pub(crate) numbered: bool,
}

/// Frame that the client received.
#[derive(Debug)]
pub(crate) enum ReceivedFrame {
    /// A control frame.
    Control(Control),
    /// A message.
    Message(Delivered),
}

impl Client {
    /// Returns a client that has written its hello.
    pub(crate) fn new(
        number: u32,
        node: usize,
        session: NativeSession,
        echo: bool,
        wants_outage_notices: bool,
    ) -> Self {
        let mut client = Self {
            number,
            node,
            session,
            effects: Effects::default(),
            written: BytesMut::new(),
            arrived: BytesMut::new(),
            pending_commands: 0,
            has_unflushed_batch: false,
            received: BytesMut::new(),
            inbox: String::new(),
            acks: BTreeSet::new(),
            unreached: if wants_outage_notices { Some(BTreeMap::new()) } else { None },
            refusals: BTreeSet::new(),
            congested: None,
            unconfirmed: BTreeSet::new(),
            unanswered: BTreeSet::new(),
            unread: VecDeque::new(),
            read_bytes: 0,
            written_bytes: 0,
            requests: Vec::new(),
            next_sid: 1,
            next_seq: 1,
            published_counts: [0; 4],
        };
        let features = if wants_outage_notices { FEATURE_UNREACHED } else { 0 };
        let hello = Hello { versions: vec![PROTOCOL_VERSION], features, client: "sim".into(), default_class: 0, echo };
        client.write(&hello.into());
        client
    }

    fn write(&mut self, control: &Control) {
        let before = self.written.len();
        let encoded = control.encode_into(&mut self.written);
        self.written_bytes += (self.written.len() - before) as u64;
        debug_assert!(encoded.is_ok(), "the simulator writes valid frames: {encoded:?}");
    }

    /// Subscribes, and returns the subscription's number. With `refused`, the client expects a refusal.
    pub(crate) fn subscribe(&mut self, text: &str, sub: &Subscription, refused: bool) -> u32 {
        let sid = self.next_sid;
        self.next_sid += 1;
        let body = Subscribe { sid, filter: text.to_owned(), queue: sub.queue.clone(), local_only: sub.local_only };
        self.write(&body.into());
        if refused {
            self.refusals.insert((READ_ACCESS, u64::from(sid)));
        } else {
            self.unconfirmed.insert(sid);
        }
        sid
    }

    /// Unsubscribes, now or after `max` deliveries.
    pub(crate) fn unsubscribe(&mut self, sid: u32, max: Option<u64>) {
        self.write(&Unsubscribe { sid, max }.into());
    }

    /// Publishes, and returns the message's id and the frame's number. With `refused`, the client expects a refusal.
    pub(crate) fn publish(&mut self, publish: &Publish<'_>, refused: bool) -> (MessageId, u64) {
        let mut count = 0;
        if let Some(published) = self.published_counts.get_mut(publish.class.index()) {
            *published += 1;
            count = *published;
        }
        let id = (self.number, publish.class.code(), count);
        let mut payload = BytesMut::with_capacity(publish.payload_bytes);
        payload.put_slice(MARK);
        payload.put_u32_le(id.0);
        payload.put_u8(id.1);
        payload.put_u32_le(id.2);
        payload.resize(publish.payload_bytes.max(PAYLOAD_BYTES_MIN), padding_byte(id));
        let seq = self.next_seq;
        self.next_seq += 1;
        let numbered = publish.numbered || refused || !publish.reply.is_empty();
        let head = DataHead { seq: numbered.then_some(seq), ..DataHead::new(DataKind::Publish, Some(publish.class)) };
        let name = publish.name.as_bytes();
        let reply = publish.reply.as_bytes();
        let before = self.written.len();
        let encoded = head.encode_into(&mut self.written, &[], name, reply, b"", &payload);
        self.written_bytes += (self.written.len() - before) as u64;
        self.unread.push_back((self.written_bytes, id));
        debug_assert!(encoded.is_ok(), "the simulator writes valid frames: {encoded:?}");
        if refused {
            self.refusals.insert((WRITE_ACCESS, seq));
        } else if numbered && (publish.class.is_reliable() || (self.unreached.is_some() && reply.is_empty())) {
            self.acks.insert(seq);
        }
        (id, seq)
    }

    /// Returns true if nothing is in transit in either direction and no command is pending.
    pub(crate) fn is_quiet(&self) -> bool {
        let idle = self.session.handle().is_some_and(|handle| handle.inbox().with(|lanes| lanes.is_empty()));
        let is_read = self.written.is_empty() && self.arrived.is_empty() && !self.effects.more;
        is_read && self.pending_commands == 0 && !self.has_unflushed_batch && idle
    }

    /// Checks that the client has received every expected response.
    pub(crate) fn check_responses(&self) -> Result<(), Violation> {
        let number = self.number;
        ensure!(self.acks.is_empty(), "client {number} was not acknowledged {:?}", self.acks);
        ensure!(self.refusals.is_empty(), "client {number} was not refused {:?}", self.refusals);
        ensure!(self.unconfirmed.is_empty(), "client {number} was not confirmed {:?}", self.unconfirmed);
        ensure!(self.received.is_empty(), "client {number} holds half a frame");
        Ok(())
    }

    /// Reads up to `max_bytes` from the session's egress. Returns the frames, and the messages that were dropped for
    /// their age. Fails if the broker sends an invalid frame.
    pub(crate) fn read(&mut self, max_bytes: usize, now: Time) -> Result<(Vec<ReceivedFrame>, Drops), Violation> {
        let mut parts = Vec::new();
        let mut drops = Drops::new();
        if let Some(handle) = self.session.handle() {
            handle.inbox().with(|lanes| lanes.fill(max_bytes, now, &mut parts, &mut drops));
        }
        for part in &parts {
            self.received.extend_from_slice(part);
        }
        let mut out = Vec::new();
        loop {
            let used = match next_frame(&self.received, &FrameLimits::open(PAYLOAD_BYTES_MAX)) {
                Ok(Next::Need(_)) => return Ok((out, drops)),
                Ok(Next::Control { kind, body, frame_bytes }) => {
                    let control = Control::decode(kind, body, CONTROL_FRAME_BYTES_MAX).ok().flatten();
                    out.push(ReceivedFrame::Control(control.ok_or_else(|| self.garbled("control"))?));
                    frame_bytes
                }
                Ok(Next::Data { frame, frame_bytes }) => {
                    out.push(decode_delivery(&frame).ok_or_else(|| self.garbled("data"))?);
                    frame_bytes
                }
                Err(error) => return Err(self.garbled(&error.to_string())),
            };
            let _ = self.received.split_to(used);
        }
    }

    fn garbled(&self, what: &str) -> Violation {
        Violation(format!("client {} was sent garbage: {what}", self.number))
    }
}

/// Returns the padding byte of a message's payload. It depends on the id, so that corruption is detected.
const fn padding_byte(id: MessageId) -> u8 {
    let [a, ..] = id.0.to_le_bytes();
    let [b, ..] = id.2.to_le_bytes();
    a.wrapping_mul(31) ^ b ^ id.1
}

fn decode_delivery(frame: &DataFrame<'_>) -> Option<ReceivedFrame> {
    let fields = frame.ext.fields();
    let text = |bytes: &[u8]| std::str::from_utf8(bytes).ok().map(str::to_owned);
    Some(ReceivedFrame::Message(Delivered {
        name: text(frame.name)?,
        sids: fields.subs?.iter().collect(),
        sender: fields.sender_text?.to_owned(),
        class: frame.class?,
        reply: text(frame.reply)?,
        id: id_in_payload(frame.payload),
        payload_bytes: frame.payload.len(),
        redelivered: fields.redelivered,
    }))
}

/// Returns the id in a payload, if the payload is complete.
fn id_in_payload(payload: &[u8]) -> Option<MessageId> {
    let (mark, rest) = payload.split_first_chunk::<4>()?;
    let (publisher, rest) = rest.split_first_chunk::<4>()?;
    let (class, rest) = rest.split_first()?;
    let (count, rest) = rest.split_first_chunk::<4>()?;
    let id = (u32::from_le_bytes(*publisher), *class, u32::from_le_bytes(*count));
    // A comparison of slices is fast even without optimisation. All bytes are equal if a shift by one changes nothing.
    let is_filled =
        rest.split_first().is_none_or(|(first, others)| *first == padding_byte(id) && rest.starts_with(others));
    if mark == MARK && is_filled { Some(id) } else { None }
}
