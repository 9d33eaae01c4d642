//! Entries that a batch of outgoing frames appends to the send queue of a session or of an *edge*, a link to another
//! broker. Each entry covers one frame, or several small ones.

use std::sync::Arc;

use bytes::Bytes;
use glocal_core::count::{ClassCounters, Drop as DropReason};
use glocal_core::name::Class;
use glocal_core::queue::sched::QueuedFrame;
use glocal_core::tenant::Tenant;

use crate::limits::RUN_BYTES_MAX;

/// Queue entry: one frame, or several small ones in a row.
#[derive(Debug)]
pub(super) struct Item<H> {
    pub(super) class: Class,
    /// Size of the entry's part of the target's chunk. Entries take their parts from the front, in order.
    pub(super) bytes: usize,
    /// Shared bytes that follow the part in the chunk.
    pub(super) tail: Option<Bytes>,
    pub(super) ttl_ms: Option<u32>,
    pub(super) tenant: Arc<Tenant>,
    pub(super) handles: H,
    /// True if the lane has passed a capacity check for these frames.
    admitted: bool,
    /// Value of `admitted` that later frames need to join this entry. `None` if it has a tail or a time to live.
    joins: Option<bool>,
    /// Sequence number of the first message, for edges.
    pub(super) seq: u64,
    /// Number of frames.
    pub(super) frames: u32,
    /// True if the messages count in the usage.
    is_counted: bool,
    payload_bytes: usize,
}

/// One frame that was appended to a target's chunk.
#[derive(Default)]
pub(super) struct Frame {
    pub(super) bytes: usize,
    pub(super) tail: Option<Bytes>,
    pub(super) ttl_ms: Option<u32>,
    pub(super) admitted: bool,
    pub(super) seq: u64,
    pub(super) is_counted: bool,
    pub(super) payload_bytes: usize,
}

impl Item<()> {
    /// Returns an entry for frames in shared memory instead of the target's own chunk.
    pub(super) fn shared(class: Class, tenant: &Arc<Tenant>, frame: QueuedFrame) -> Self {
        Self {
            class,
            bytes: 0,
            tail: Some(frame.bytes),
            ttl_ms: None,
            tenant: Arc::clone(tenant),
            handles: (),
            admitted: false,
            joins: None,
            seq: 0,
            frames: frame.frames,
            is_counted: frame.is_counted,
            payload_bytes: frame.payload_bytes as usize,
        }
    }
}

impl<H> Item<H> {
    /// Takes the bytes of this entry from the chunk and returns the queued frame.
    pub(super) fn into_frame(self, chunk: &mut Bytes) -> (Class, QueuedFrame, Arc<Tenant>) {
        let frame = match self.tail {
            Some(all) if self.bytes == 0 => QueuedFrame::new(all),
            tail => QueuedFrame { tail, ..QueuedFrame::new(chunk.split_to(self.bytes.min(chunk.len()))) },
        };
        let counted = self.is_counted.then_some(self.payload_bytes);
        let frame = frame
            .with_ttl_ms(self.ttl_ms)
            .with_frames(self.frames)
            .with_admitted(self.admitted)
            .with_counted_payload(counted);
        (self.class, frame, self.tenant)
    }

    /// Returns the counters for these frames.
    pub(super) fn counters(&self) -> &ClassCounters {
        self.tenant.counters().class(self.class)
    }

    /// Counts the frames as dropped because the target is gone.
    pub(super) fn count_dropped(&self) {
        self.counters().dropped(DropReason::Gone, u64::from(self.frames));
    }
}

/// Adds an entry for a frame in a target's chunk. Small frames in a row share one entry, which needs no allocation.
#[inline(always)]
pub(super) fn append<H>(
    items: &mut Vec<Item<H>>,
    frame: Frame,
    tenant: &Arc<Tenant>,
    class: Class,
    same: impl FnOnce(&H) -> bool,
    handles: impl FnOnce() -> H,
) {
    let Frame { bytes, tail, ttl_ms, admitted, seq, is_counted, payload_bytes } = frame;
    let joins = (tail.is_none() && ttl_ms.is_none()).then_some(admitted);
    if let Some(last) = items.last_mut()
        && joins.is_some()
        && last.joins == joins
        && last.class == class
        && last.is_counted == is_counted
        && last.bytes + bytes <= RUN_BYTES_MAX
        && Arc::ptr_eq(&last.tenant, tenant)
        && same(&last.handles)
    {
        last.bytes += bytes;
        last.frames += 1;
        last.payload_bytes += payload_bytes;
        return;
    }

    let tenant = Arc::clone(tenant);
    let handles = handles();
    items.push(Item {
        class,
        bytes,
        tail,
        ttl_ms,
        tenant,
        handles,
        admitted,
        joins,
        seq,
        frames: 1,
        is_counted,
        payload_bytes,
    });
}
