//! Tests of the schedulers: rules of the lanes, shares, and a model that checks every byte.

mod bound;
mod bursts;
mod caps;
mod gate;
mod granted;
mod lanes;
mod line;
mod memory;
mod model;
mod shares;
mod weights;
mod window;

use bytes::Bytes;

use super::classes::{ClassQueue, ClassSlice, Pressure};
use super::*;

const ZERO: Time = Time(0);
const A: TenantKey = TenantKey(1);
const B: TenantKey = TenantKey(2);
const C: TenantKey = TenantKey(3);

static ZEROS: [u8; 65_536] = [0; 65_536];

fn frame(len: usize) -> QueuedFrame {
    QueuedFrame::new(Bytes::from_static(&ZEROS).slice(..len))
}

/// Small deterministic generator: the same seed gives the same test.
struct Random(u64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        self.0 >> 33
    }

    /// Returns 16 B to 64 KiB. Every power of two is equally likely.
    fn frame_bytes(&mut self) -> usize {
        let ceiling = 32u64 << (self.next() % 12);
        usize::try_from(ceiling / 2 + self.next() % (ceiling / 2 + 1)).unwrap()
    }
}

/// Lanes of one tenant with their configuration.
struct ClassLanes {
    config: ClassConfig,
    queue: ClassQueue,
}

impl ClassLanes {
    fn new(config: ClassConfig) -> Self {
        Self { config, queue: ClassQueue::default() }
    }

    fn push(&mut self, class: Class, frame: QueuedFrame, now: Time) -> Pushed {
        self.queue.push(&self.config, class, frame, Pressure { excess: 0, is_memory_short: false }, now)
    }

    fn pop_slice(&mut self, max: usize, now: Time, out: &mut Vec<Bytes>, drops: &mut Drops) -> Option<ClassSlice> {
        self.queue.pop_slice(&self.config, max, None, now, out, drops)
    }
}

fn slice_of(hdwrr: &mut Hdwrr) -> Option<Slice> {
    hdwrr.next_slice(ZERO, &mut Vec::new(), &mut Drops::new())
}

fn push(hdwrr: &mut Hdwrr, tenant: TenantKey, class: Class, len: usize) {
    let pushed = hdwrr.push(tenant, class, frame(len), ZERO, &mut Drops::new());
    assert_eq!(pushed, Pushed::Queued);
}
