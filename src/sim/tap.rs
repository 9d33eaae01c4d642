//! Parses and checks the bytes that one simulated broker sends to another, like a wiretap.
//!
//! It shares no code with the engine, so that a bug in the engine is not repeated here. It checks that every *lane*
//! (the flow of one tenant and class) belongs to a tenant that may cross, and counts the complete messages and the
//! retransmissions.

use std::collections::{BTreeMap, BTreeSet};

use crate::plan::Tenants;

/// Number of messages by (tenant, class).
pub(crate) type Counts = BTreeMap<(usize, u8), u64>;

/// Types of the extensions that name a message's origin, its incarnation and its sender.
const SOURCE_EXTENSIONS: [u8; 3] = [2, 3, 5];

/// Length of a slice's header, in bytes.
const SLICE_HEADER_BYTES: usize = 12;
/// Maximum length of a slice without its header, in bytes.
const SLICE_BYTES_MAX: usize = 16 * 1024;

/// Flag of a slice that opens a lane.
const OPEN: u8 = 1;
/// Flag of a slice that resets a lane.
const RESET: u8 = 2;
/// Flags of a slice that opens a lane for messages under a grant.
const OPEN_GRANTED: u8 = OPEN | 8;

/// Kind of the frame with a relayed message.
const RELAY: u8 = 0x42;
/// Flag of a data frame whose head is followed by a sequence number.
const HAS_SEQ: u8 = 1;
/// Flag of a data frame that has a time to live after its sequence number.
const HAS_TTL: u8 = 2;
/// Error in the bytes on the wire.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum WireFault {
    /// Lane of a tenant that the edge forbids.
    #[error("a lane of tenant '{0}' was opened on an edge that forbids it")]
    Forbidden(String),
    /// Violation of the protocol.
    #[error("the sender broke the protocol: {0}")]
    Broken(&'static str),
}

#[derive(Debug, Default)]
struct Lane {
    tenant: usize,
    class: u8,
    partial: Vec<u8>,
}

/// Parser state for one direction of one bridge.
#[derive(Debug)]
pub(crate) struct Tap {
    names: Vec<String>,
    allowed: Tenants,
    /// For each stream, the bytes of its incomplete slice.
    streams: Vec<Vec<u8>>,
    lanes: BTreeMap<u32, Lane>,
    /// For each stream, the highest lane number that was opened.
    newest: Vec<u32>,
    /// Number of complete messages.
    pub(crate) messages: Counts,
    /// Bytes of the frames of each tenant, including those of unfinished ones.
    pub(crate) bytes: BTreeMap<usize, u64>,
    /// Number of complete control frames about presence and edge exclusions.
    pub(crate) records: u64,
    /// Lane and identity of every message so far.
    seen: BTreeSet<(u32, Vec<u8>)>,
    /// Total size of the retransmitted frames, in bytes.
    pub(crate) retransmitted_bytes: usize,
}

impl Tap {
    /// Returns a parser for an edge that may carry `allowed`, over `streams` streams. `names` has the tenants' ids by
    /// number.
    pub(crate) fn new(names: Vec<String>, allowed: Tenants, streams: usize) -> Self {
        Self {
            names,
            allowed,
            streams: vec![Vec::new(); streams],
            lanes: BTreeMap::new(),
            newest: vec![0; streams],
            messages: Counts::new(),
            bytes: BTreeMap::new(),
            records: 0,
            seen: BTreeSet::new(),
            retransmitted_bytes: 0,
        }
    }

    /// Parses bytes of one stream. Fails if a lane is forbidden or the bytes violate the protocol.
    pub(crate) fn feed(&mut self, stream: usize, bytes: &[u8]) -> Result<(), WireFault> {
        let mut buffer = std::mem::take(self.streams.get_mut(stream).ok_or(WireFault::Broken("stream"))?);
        buffer.extend_from_slice(bytes);
        let mut rest = buffer.as_slice();
        while let Some((header, after)) = rest.split_first_chunk::<SLICE_HEADER_BYTES>() {
            let [i0, i1, i2, i3, l0, l1, l2, l3, flags, ..] = *header;
            let lane = u32::from_le_bytes([i0, i1, i2, i3]);
            let len = u32::from_le_bytes([l0, l1, l2, l3]) as usize;
            if len > SLICE_BYTES_MAX {
                return Err(WireFault::Broken("slice too long"));
            }
            let Some((data, after)) = after.split_at_checked(len) else { break };
            self.process_slice(stream, lane, flags, data)?;
            rest = after;
        }
        let left = rest.to_vec();
        if let Some(slot) = self.streams.get_mut(stream) {
            *slot = left;
        }
        Ok(())
    }

    /// Processes one complete slice, and counts the frames that it completes.
    fn process_slice(&mut self, stream: usize, lane: u32, flags: u8, data: &[u8]) -> Result<(), WireFault> {
        let data = match flags {
            0 => data,
            OPEN | OPEN_GRANTED => self.open(stream, lane, data)?,
            RESET => {
                let gone = self.lanes.remove(&lane).ok_or(WireFault::Broken("reset of no lane"))?;
                return if gone.partial.is_empty() { Ok(()) } else { Err(WireFault::Broken("reset inside a frame")) };
            }
            _ => return Err(WireFault::Broken("flags")),
        };
        let state = self.lanes.get_mut(&lane).ok_or(WireFault::Broken("bytes of no lane"))?;
        *self.bytes.entry(state.tenant).or_default() += data.len() as u64;
        state.partial.extend_from_slice(data);
        let mut rest = state.partial.as_slice();
        // A frame begins with the length of its rest, and its kind.
        while let Some((&[a, b, c, d, kind], _)) = rest.split_first_chunk::<5>() {
            let len = u32::from_le_bytes([a, b, c, d]) as usize + size_of::<u32>();
            let Some((frame, after)) = rest.split_at_checked(len) else { break };
            match kind {
                RELAY => {
                    *self.messages.entry((state.tenant, state.class)).or_default() += 1;
                    if identity(frame).is_some_and(|identity| !self.seen.insert((lane, identity))) {
                        self.retransmitted_bytes += len;
                    }
                }
                // Control frames about presence and edge exclusions.
                0x38 | 0x39 | 0x3c | 0x3d => self.records += 1,
                // The other control frames that a lane may carry.
                0x18 | 0x19 | 0x1d | 0x1e => {}
                _ => return Err(WireFault::Broken("a kind that no lane has")),
            }
            rest = after;
        }
        if rest.len() < state.partial.len() {
            state.partial = rest.to_vec();
        }
        Ok(())
    }

    /// Registers a lane from its open header. Returns the data that follows the header.
    fn open<'d>(&mut self, stream: usize, lane: u32, data: &'d [u8]) -> Result<&'d [u8], WireFault> {
        match self.newest.get_mut(stream) {
            Some(newest) if lane > *newest => *newest = lane,
            _ => return Err(WireFault::Broken("a lane number was used again")),
        }
        let (&[class, len], rest) = data.split_first_chunk::<2>().ok_or(WireFault::Broken("open"))?;
        let (name, rest) = rest.split_at_checked(usize::from(len)).ok_or(WireFault::Broken("open"))?;
        let name = String::from_utf8_lossy(name).into_owned();
        let tenant = self.names.iter().position(|n| *n == name);
        match tenant.filter(|t| self.allowed.contains(t)) {
            Some(tenant) => {
                self.lanes.insert(lane, Lane { tenant, class, partial: Vec::new() });
                Ok(rest)
            }
            None => Err(WireFault::Forbidden(name)),
        }
    }

    /// Returns the number of open lanes.
    pub(crate) fn lanes(&self) -> usize {
        self.lanes.len()
    }
}

/// Returns the fields of a data frame that all copies of one message share: its sequence number and its source. They
/// are readable in a sealed frame, too.
fn identity(frame: &[u8]) -> Option<Vec<u8>> {
    let (&[_, _, _, _, _, flags, .., e0, e1], rest) = frame.split_first_chunk::<16>()?;
    if flags & HAS_SEQ == 0 {
        return None;
    }
    let (seq, rest) = rest.split_first_chunk::<8>()?;
    let ttl_bytes = if flags & HAS_TTL == 0 { 0 } else { size_of::<u32>() };
    let mut extensions = rest.get(ttl_bytes..ttl_bytes + usize::from(u16::from_le_bytes([e0, e1])))?;
    let mut identity = seq.to_vec();
    while let Some((&[kind, l0, l1], rest)) = extensions.split_first_chunk::<3>() {
        let (value, rest) = rest.split_at_checked(usize::from(u16::from_le_bytes([l0, l1])))?;
        if SOURCE_EXTENSIONS.contains(&kind) {
            identity.extend_from_slice(value);
        }
        extensions = rest;
    }
    Some(identity)
}
