//! Shares processor time fairly among tenants, by choosing whose work gets the next *turn* (a short time slice).
//!
//! Connections with work to do, and requests to the control task, wait in the queue of their tenant. Only a fixed
//! number of them run at once: each needs a free slot. The slot is given to the waiting tenant that has used the least
//! processor time for its weight. So a tenant with a thousand busy sessions has one share, and a single busy tenant may
//! use all slots. The caller measures the time after each turn. A tenant is not compensated for idle time (start-time
//! fair queueing, Goyal, Vin and Cheng, 1996).
//!
//! Only the ratio of the weights matters. So the clients without a known tenant have the lowest weight of any tenant. A
//! change of a weight resets the used time of all tenants, because that time was measured on the old scale.
//!
//! The queues need no limit, because each task of a tenant queues one item at a time.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

use hashbrown::HashMap;

use crate::keys::TenantKey;

/// Account that pays for a turn: a tenant, or `None` for all clients together whose tenant is not known yet.
pub type Payer = Option<TenantKey>;

/// Processor time that a payer has used.
#[derive(Clone, Copy, Debug)]
pub struct Usage {
    /// Account that pays.
    pub payer: Payer,
    /// Weight of the tenant. Zero counts as one.
    pub weight: u32,
    /// Processor time in nanoseconds.
    pub nanos: u64,
}

/// Processor time divided by the weight, in nanoseconds with [`FRACTION_BITS`] fractional bits.
type VirtualTime = u128;

/// Precision of [`VirtualTime`], in bits: even a turn of a microsecond counts for a tenant with the largest weight.
const FRACTION_BITS: u32 = 20;

/// Queues of waiting work, and the processor time that each payer has used. `C` is the waiting item, such as a
/// connection.
#[derive(Debug)]
pub struct Turns<C> {
    slots: usize,
    /// Number of slots that are taken.
    admitted: usize,
    payers: HashMap<Payer, Queue<C>>,
    /// Payers with a queue, ordered by a lower bound of their used time.
    order: BinaryHeap<Reverse<(VirtualTime, Payer)>>,
    /// Used time of the payer that received the latest slot.
    virtual_now: VirtualTime,
    /// Number of payers above which idle ones are removed, except those that have used more time than `virtual_now`.
    payers_max: usize,
    /// Lowest weight of the tenants that were charged since the last change of a weight.
    least_weight: Option<u32>,
}

#[derive(Debug)]
struct Queue<C> {
    /// Processor time that the payer has used.
    used_time: VirtualTime,
    /// Weight of the tenant at its last charge.
    weight: Option<u32>,
    waiting: VecDeque<C>,
    running: usize,
}

impl<C> Queue<C> {
    fn new(used_time: VirtualTime) -> Self {
        Self { used_time, weight: None, waiting: VecDeque::new(), running: 0 }
    }
}

impl<C> Turns<C> {
    /// Smallest value of `payers_max`.
    const PAYERS_MIN: usize = 64;

    /// Returns empty queues. At most `slots` connections run at once.
    #[must_use]
    pub fn new(slots: usize) -> Self {
        Self {
            slots,
            admitted: 0,
            payers: HashMap::new(),
            order: BinaryHeap::new(),
            virtual_now: 0,
            payers_max: Self::PAYERS_MIN,
            least_weight: None,
        }
    }

    /// Appends a connection to the queue of its payer. A payer gains nothing from idle time: it then counts as having
    /// used at least as much as the payer that received the latest slot.
    pub fn wait(&mut self, payer: Payer, connection: C) {
        let queue = self.payers.entry(payer).or_insert_with(|| Queue::new(0));
        if queue.waiting.is_empty() {
            if queue.running == 0 {
                queue.used_time = queue.used_time.max(self.virtual_now);
            }
            self.order.push(Reverse((queue.used_time, payer)));
        }
        queue.waiting.push_back(connection);
    }

    /// Returns the next connection to run, if a slot is free; see [`Self::finish`] and [`Self::release`].
    pub fn admit(&mut self) -> Option<C> {
        if self.admitted >= self.slots {
            return None;
        }
        loop {
            let Reverse((known, payer)) = self.order.pop()?;
            let Some(queue) = self.payers.get_mut(&payer) else { continue };
            if queue.used_time > known {
                // The payer has used more time since this entry was made, so another one may have used less.
                self.order.push(Reverse((queue.used_time, payer)));
                continue;
            }
            let Some(connection) = queue.waiting.pop_front() else { continue };
            queue.running += 1;
            self.admitted += 1;
            self.virtual_now = queue.used_time;
            if !queue.waiting.is_empty() {
                self.order.push(Reverse((queue.used_time, payer)));
            }
            return Some(connection);
        }
    }

    /// Completes a turn and charges its `usage`. `admitted` is the payer in whose queue the connection has waited. It
    /// differs from the payer of the turn if the tenant became known in this turn. A connection that has more to do is
    /// passed as `again`. The slot stays taken until [`Self::release`].
    pub fn finish(&mut self, admitted: Payer, usage: Usage, again: Option<C>) {
        // The connection is queued while its payer still counts as running. Otherwise the payer would count as having
        // been idle.
        if let Some(connection) = again {
            self.wait(usage.payer, connection);
        }
        if let Some(queue) = self.payers.get_mut(&admitted) {
            queue.running = queue.running.saturating_sub(1);
        }
        self.charge(usage);
    }

    /// Charges processor time to a payer outside of its turns.
    pub fn charge(&mut self, usage: Usage) {
        let Usage { payer, weight, nanos } = usage;
        if nanos == 0 {
            return;
        }
        let virtual_now = self.virtual_now;
        let mut queue = self.payers.entry(payer).or_insert_with(|| Queue::new(virtual_now));
        if payer.is_some() && queue.weight != Some(weight) {
            // Earlier charges were on another scale if this tenant's weight has changed, or if no weight was known.
            if queue.weight.is_some() || self.least_weight.is_none() {
                self.reset_used_times();
            }
            self.least_weight = Some(self.least_weight.unwrap_or(weight).min(weight));
            queue = self.payers.entry(payer).or_insert_with(|| Queue::new(virtual_now));
            queue.weight = Some(weight);
        }

        let weight = if payer.is_some() { weight } else { self.least_weight.unwrap_or(1) };
        queue.used_time += (VirtualTime::from(nanos) << FRACTION_BITS) / VirtualTime::from(weight.max(1));
        if self.payers.len() > self.payers_max {
            self.remove_idle_payers();
        }
    }

    /// Removes the idle payers that are not ahead of `virtual_now`. They would be raised to it anyway, so their
    /// entries hold no information.
    fn remove_idle_payers(&mut self) {
        let virtual_now = self.virtual_now;
        self.payers.retain(|_, queue| queue.running > 0 || !queue.waiting.is_empty() || queue.used_time > virtual_now);
        // Doubling the threshold makes the cost of this scan constant on average.
        self.payers_max = Self::PAYERS_MIN.max(2 * self.payers.len());
    }

    /// Resets the used time of all payers to `virtual_now`, and forgets their weights.
    #[cold]
    fn reset_used_times(&mut self) {
        let virtual_now = self.virtual_now;
        for queue in self.payers.values_mut() {
            queue.used_time = virtual_now;
            queue.weight = None;
        }
        self.order = self.order.drain().map(|Reverse((_, payer))| Reverse((virtual_now, payer))).collect();
        self.least_weight = None;
    }

    /// Returns true if nothing waits.
    pub fn is_idle(&self) -> bool {
        self.order.is_empty()
    }

    /// Returns true if nothing waits, and at most one slot is taken.
    pub fn is_last_turn(&self) -> bool {
        self.is_idle() && self.admitted <= 1
    }

    /// Frees a slot.
    pub fn release(&mut self) {
        self.admitted = self.admitted.saturating_sub(1);
    }
}

#[cfg(test)]
mod tests;
