//! Writes queued frames to the data streams towards another broker. The scheduler picks the next piece (*slice*) among
//! the *lanes*, the queues of one tenant and class each. Each slice goes on the stream of its lane. A hash of the
//! tenant id selects that stream, so a lane never changes its stream, and its frames arrive in order.
//!
//! Small parts are copied into one buffer. QUIC walks a stream's unacknowledged pieces for every packet, so thousands
//! of small pieces cost several times as much as one more copy.
//!
//! On a metered edge, a frame may wait for others to share its packet. It also omits the fields that the previous frame
//! has had.

use bytes::{Bytes, BytesMut};
use glocal_core::hash::fnv1a;
use glocal_core::keys::TenantKey;
use glocal_core::limits::BRIDGE_STREAMS;
use glocal_core::mesh::edge::Pace;
use glocal_core::name::Class;
use glocal_core::queue::inbox::Lanes as _;
use glocal_core::queue::sched::Slice;
use glocal_core::tenant::{Tenant, Tenants};
use glocal_core::time::Time;
use glocal_wire::slice::{DeltaWriter, OpenHeader, SLICE_HEADER_BYTES, SliceHeader, SliceKind};
use hashbrown::HashMap;

use crate::limits::{LANE_IDLE_MS, SHARED_PAYLOAD_BYTES_MIN};
use crate::shared::Shared;
use crate::shared::link::{EdgeLanes, Link};

mod linger;

use linger::Linger;

/// Bytes for one data stream.
#[derive(Debug)]
pub struct StreamWrite {
    /// Tenant of the lanes. On a shared edge the lanes may belong to several tenants; this is the first one.
    pub tenant: TenantKey,
    /// Index of the stream, below [`BRIDGE_STREAMS`].
    pub stream: usize,
    /// Data to write, in order.
    pub parts: Vec<Bytes>,
}

/// Next step of a bridge with queued data.
#[derive(Debug)]
pub enum Due {
    /// Write this data now.
    Writes(Vec<StreamWrite>),
    /// The edge is shaped or metered, and may not send before this time.
    Later(Time),
}

#[derive(Debug)]
struct OutLane {
    id: u32,
    last_used: Time,
    deltas: DeltaWriter,
}

/// Lanes that this side has opened on one bridge, or on the tenants' connections beside it.
#[derive(Debug, Default)]
pub struct LaneWriter {
    /// Highest lane number so far. The reader requires increasing numbers, so none is used twice.
    newest_lane: u32,
    lanes: HashMap<(TenantKey, Class), OutLane>,
    /// Parts of the current slice. The vector is reused for each slice.
    parts: Vec<Bytes>,
    /// Headers and small parts that are not yet in a [`StreamWrite`]. [`Self::fill`] leaves it empty.
    joined: BytesMut,
    /// Bytes of slice headers written since the last [`Self::next`].
    header_bytes: usize,
    /// `Some` on a metered edge.
    linger: Option<Linger>,
    writes_deltas: bool,
}

/// Memory allocated at once for joined parts, in bytes. It keeps the list of pieces that quinn searches for every
/// packet short.
const JOINED_BYTES: usize = 64 * 1024;

impl LaneWriter {
    /// Creates the writer of a bridge.
    #[must_use]
    pub fn new(pace: Pace) -> Self {
        let writes_deltas = pace != Pace::Fast;
        Self { linger: (pace == Pace::Metered).then(Linger::default), writes_deltas, ..Self::default() }
    }

    /// Like [`Self::fill`], but reports when a shaped or metered edge may send again. Returns `None` if nothing is
    /// queued. After [`Due::Later`] the caller must arrange its own wake-up, since pushes do not wake it; see
    /// [`glocal_core::queue::inbox::Inbox::poll_drain`].
    pub fn next(
        &mut self,
        link: &Link,
        lanes: &mut EdgeLanes,
        shared: &Shared,
        now: Time,
        max_bytes: usize,
    ) -> Option<Due> {
        if let Some(until) = self.linger.as_mut().and_then(|linger| linger.waits_until(now)) {
            return Some(Due::Later(until));
        }

        let writes = self.fill(link, lanes, shared, now, max_bytes);
        if let Some(linger) = &mut self.linger
            && !writes.is_empty()
        {
            linger.wrote(lanes.is_empty(), now);
        }

        let slice_headers = std::mem::take(&mut self.header_bytes);
        if lanes.sched().shaped_rate().is_some() {
            // The scheduler has charged the content of the slices. Slice headers and packet overhead come on top.
            let bytes: usize = writes.iter().flat_map(|write| &write.parts).map(Bytes::len).sum();
            let headers = slice_headers + lanes.sched().header_bytes(bytes.saturating_sub(slice_headers));
            lanes.sched_mut().charge(headers, now);
        }

        if writes.is_empty() { lanes.sched_mut().ready_at(now).map(Due::Later) } else { Some(Due::Writes(writes)) }
    }

    /// Takes up to `max_bytes` from the lanes and returns the writes in order. Checks again that the edge allows each
    /// tenant, because the queued data may be older than a change of the tenant set.
    pub fn fill(
        &mut self,
        link: &Link,
        lanes: &mut EdgeLanes,
        shared: &Shared,
        now: Time,
        max_bytes: usize,
    ) -> Vec<StreamWrite> {
        let mut writes: Vec<StreamWrite> = Vec::new();
        let mut filled = 0;
        if self.joined.capacity() == 0 {
            self.joined.reserve(JOINED_BYTES);
        }
        let tenants = shared.tenants();
        let is_dedicated = link.edge().is_dedicated();
        // The last tenant that passed the check. Consecutive slices often belong to one tenant.
        let mut checked = None;
        writes.extend(self.reset_purged(lanes, &tenants));

        while filled < max_bytes {
            self.parts.clear();
            let Some(slice) = lanes.next_slice(now, &mut self.parts) else { break };
            let may_send = |key| checked == Some(key) || link.edge().may_send(key);
            let Some(tenant) = tenants.by_key(slice.tenant).filter(|tenant| may_send(tenant.key())) else {
                self.flush_joined(writes.last_mut());
                self.refuse_slice(link, lanes, &tenants, &slice, &mut writes);
                continue;
            };
            checked = Some(slice.tenant);

            // Consecutive slices share a write if they go to the same stream of the same connection.
            let stream = stream_of(tenant.id().as_str());
            let key = slice.tenant.own();
            let is_same_stream = |last: &StreamWrite| last.stream == stream && (!is_dedicated || last.tenant == key);
            if !writes.last().is_some_and(is_same_stream) {
                self.flush_joined(writes.last_mut());
                writes.push(StreamWrite { tenant: key, stream, parts: Vec::new() });
            }

            if self.writes_deltas && self.write_deltas(&slice, tenant, now) {
                // The full size counts, so that `max_bytes` also limits the number of frames that one call compares.
                filled += SLICE_HEADER_BYTES + slice.bytes;
                continue;
            }
            let before = self.joined.len();
            self.write_header(slice.tenant, slice.class, tenant.id().as_str(), slice.bytes, now);
            filled += self.joined.len() - before + slice.bytes;
            self.append_parts(writes.last_mut());
        }

        self.flush_joined(writes.last_mut());
        lanes.count_drops(&tenants);
        link.request_credit(lanes, shared);
        writes
    }

    /// Writes the parts of a slice as delta slices. Returns false if it needs the plain form.
    fn write_deltas(&mut self, slice: &Slice, tenant: &Tenant, now: Time) -> bool {
        // The size of a delta slice shows which fields repeat, so a tenant without compression gets none.
        if !slice.begins_frame || !tenant.section().compresses() {
            return false;
        }
        let Some(lane) = self.lanes.get_mut(&(slice.tenant, slice.class)) else { return false };
        lane.last_used = now;
        self.header_bytes += SLICE_HEADER_BYTES;
        let written = lane.deltas.write(lane.id, &self.parts.concat(), &mut self.joined);
        debug_assert!(written.is_ok(), "slices are cut to leave room for the open header: {written:?}");
        true
    }

    /// Drops a slice of a tenant that the edge no longer carries, and all other queued data of that tenant.
    #[cold]
    fn refuse_slice(
        &mut self,
        link: &Link,
        lanes: &mut EdgeLanes,
        tenants: &Tenants,
        slice: &Slice,
        writes: &mut Vec<StreamWrite>,
    ) {
        if let Some(tenant) = tenants.by_key(slice.tenant) {
            lanes.count_refused(link.edge(), tenant, slice.class, 1);
            // The peer may hold the beginning of a frame whose rest will never come.
            if let Some(reset) = self.reset_tenant(slice.tenant, tenant.id().as_str()) {
                writes.push(reset);
            }
        }
        lanes.purge(slice.tenant, tenants);
    }

    /// Appends the parts of one slice after its header: small parts joined, large parts as they are.
    fn append_parts(&mut self, mut write: Option<&mut StreamWrite>) {
        let mut parts = std::mem::take(&mut self.parts);
        for part in parts.drain(..) {
            if part.len() < SHARED_PAYLOAD_BYTES_MIN {
                self.joined.extend_from_slice(&part);
            } else {
                self.flush_joined(write.as_deref_mut());
                if let Some(write) = write.as_deref_mut() {
                    write.parts.push(part);
                }
            }
        }
        // Reuses the memory for the next slice.
        self.parts = parts;
    }

    /// Moves the joined bytes to the end of `write`.
    fn flush_joined(&mut self, write: Option<&mut StreamWrite>) {
        if let Some(write) = write
            && !self.joined.is_empty()
        {
            write.parts.push(self.joined.split().freeze());
        }
    }

    /// Writes the header of a slice. The first slice of a lane also opens the lane, and names its tenant and class.
    fn write_header(&mut self, tenant: TenantKey, class: Class, id: &str, bytes: usize, now: Time) {
        let out = &mut self.joined;
        let open = OpenHeader { class, tenant: id };
        let (lane, kind, extra) = match self.lanes.get_mut(&(tenant, class)) {
            Some(lane) => {
                lane.last_used = now;
                (lane.id, SliceKind::Data, 0)
            }
            None => {
                self.newest_lane += 1;
                let lane = OutLane { id: self.newest_lane, last_used: now, deltas: DeltaWriter::default() };
                self.lanes.insert((tenant, class), lane);
                let kind = if tenant.is_granted() { SliceKind::OpenGranted } else { SliceKind::Open };
                (self.newest_lane, kind, open.encoded_bytes())
            }
        };
        let len = u32::try_from(bytes + extra).unwrap_or(u32::MAX);
        let encoded = SliceHeader { lane, len, kind }.encode_into(out);
        debug_assert!(encoded.is_ok(), "slices are cut to leave room for the open header: {encoded:?}");
        self.header_bytes += SLICE_HEADER_BYTES + extra;
        if extra > 0 {
            let encoded = open.encode_into(out);
            debug_assert!(encoded.is_ok(), "tenant ids have the form of lane tenants: {encoded:?}");
        }
    }

    /// Resets the lanes of tenants that the edge stopped allowing since the last call. This must come before new data
    /// of these tenants.
    fn reset_purged(&mut self, lanes: &mut EdgeLanes, tenants: &Tenants) -> Vec<StreamWrite> {
        let purged = lanes.take_purged();
        purged.iter().filter_map(|key| self.reset_tenant(*key, tenants.by_key(*key)?.id().as_str())).collect()
    }

    /// Resets all open lanes of a purged tenant. The last frame may be incomplete.
    fn reset_tenant(&mut self, tenant: TenantKey, id: &str) -> Option<StreamWrite> {
        let tenant = tenant.own();
        let mut lanes: Vec<_> = tenant.lanes().filter_map(|key| Some(self.lanes.remove(&key)?.id)).collect();
        lanes.sort_unstable();
        let parts: Vec<_> = lanes.into_iter().map(reset).collect();
        (!parts.is_empty()).then(|| StreamWrite { tenant, stream: stream_of(id), parts })
    }

    /// Forgets the lanes of a tenant that has moved to another connection, where they are opened again. Lane numbers
    /// continue, since they must increase on each stream.
    pub fn forget(&mut self, tenant: TenantKey) {
        for key in tenant.lanes() {
            self.lanes.remove(&key);
        }
    }

    /// Resets the lanes that have been empty and unused for [`LANE_IDLE_MS`], so that both sides can free their state.
    pub fn sweep(&mut self, lanes: &mut EdgeLanes, shared: &Shared, now: Time) -> Vec<StreamWrite> {
        let tenants = shared.tenants();
        let mut writes = self.reset_purged(lanes, &tenants);
        let is_idle = |(tenant, class): &(TenantKey, Class), lane: &mut OutLane| {
            now >= lane.last_used.plus_millis(LANE_IDLE_MS) && lanes.sched().lane_backlog(*tenant, *class) == 0
        };
        let mut idle: Vec<_> = self.lanes.extract_if(is_idle).collect();
        // Sorted, because the order of the map differs between processes.
        idle.sort_unstable_by_key(|(_, lane)| lane.id);
        for ((tenant, class), lane) in idle {
            lanes.forget_lane(tenant, class);
            if let Some(held) = tenants.by_key(tenant) {
                let tenant = tenant.own();
                writes.push(StreamWrite { tenant, stream: stream_of(held.id().as_str()), parts: vec![reset(lane.id)] });
            }
        }
        writes
    }

    /// Returns the number of open lanes.
    pub fn lane_count(&self) -> usize {
        self.lanes.len()
    }
}

/// Returns the slice that closes a lane.
fn reset(lane: u32) -> Bytes {
    let mut header = BytesMut::new();
    let encoded = SliceHeader { lane, len: 0, kind: SliceKind::Reset }.encode_into(&mut header);
    debug_assert!(encoded.is_ok(), "a reset has no length: {encoded:?}");
    header.freeze()
}

/// Returns the stream of a tenant's lanes: FNV-1a hash of the tenant id.
fn stream_of(tenant: &str) -> usize {
    let hash = fnv1a(tenant.bytes());
    usize::try_from(hash % BRIDGE_STREAMS as u64).unwrap_or(0)
}
