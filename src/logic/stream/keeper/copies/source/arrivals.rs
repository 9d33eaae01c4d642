//! Buffers and decompresses the replication batches that have arrived for a source or mirror.
//!
//! Responses arrive between steps, outside the tenant's turn. On arrival, a compressed (*packed*) batch therefore only
//! reserves its memory, and a later step decompresses it. All later batches wait behind it.

use super::{Run, batch_bytes};
use crate::keeper::SourceId;
use crate::keeper::copies::host::{Copies, Parts};
use crate::protocol::{CopyBatch, Packed, Request};

#[derive(Debug)]
pub(in crate::keeper) enum Arrival {
    Plain(Box<CopyBatch>),
    Packed(Packed),
}

impl Arrival {
    /// Returns this arrival's contribution to [`Run::batch_bytes`].
    pub(super) fn bytes(&self) -> u64 {
        match self {
            Self::Plain(batch) => batch_bytes(batch),
            Self::Packed(packed) => super::SOURCE_BYTES + packed.bytes(),
        }
    }
}

impl Run {
    /// Returns true if the requests of the run allow packed batches.
    pub(super) const fn accepts_packed(&self) -> bool {
        self.number & Request::TAKES_PACKED != 0
    }

    /// Returns true if no complete batch waits.
    pub(super) fn is_drained(&self) -> bool {
        self.batches.is_empty() && self.arrivals.is_empty()
    }

    pub(super) fn push_plain(&mut self, batch: CopyBatch) {
        if self.arrivals.is_empty() { self.queue(batch) } else { self.defer(Arrival::Plain(Box::new(batch))) }
    }

    pub(super) fn defer(&mut self, arrival: Arrival) {
        self.batch_bytes += arrival.bytes();
        self.arrivals.push_back(arrival);
    }

    fn queue(&mut self, batch: CopyBatch) {
        self.batch_bytes += batch_bytes(&batch);
        self.clock_ns = Some(batch.origin_state.clock_ns);
        self.batches.push_back(batch);
    }

    /// Ends the run after the batches in its queue.
    fn drop_arrivals(&mut self) {
        self.batch_bytes -= self.arrivals.drain(..).map(|arrival| arrival.bytes()).sum::<u64>();
        self.has_hole = true;
    }
}

impl Copies<'_> {
    /// Moves the first arrival of a copy into its queue.
    pub(super) fn take_arrival(&mut self, id: SourceId) {
        // Decoded messages take more memory than their batch has reserved.
        let has_capacity = self.sources().held_bytes <= self.held_bytes_max();
        let Parts { cache, sources, .. } = self.parts();
        let Some(run) = sources.source_mut(id).ok().and_then(|source| source.run_mut()) else { return };
        let Some(arrival) = run.arrivals.pop_front() else { return };
        run.batch_bytes -= arrival.bytes();
        let batch = match arrival {
            Arrival::Plain(batch) => Some(*batch),
            Arrival::Packed(packed) if has_capacity || run.batches.is_empty() => {
                cache.cost += packed.cost();
                CopyBatch::unpack(&packed).filter(|batch| batch.number == run.number)
            }
            Arrival::Packed(_) => {
                run.has_overflowed = true;
                None
            }
        };
        match batch {
            Some(batch) => run.queue(batch),
            None => run.drop_arrivals(),
        }
        // This makes the next step process the origin's clock.
        run.has_news = true;
        sources.recount(id);
    }
}
