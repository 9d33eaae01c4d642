//! Shrinks collections that use little of their capacity, to free their memory.
//!
//! A collection is charged by its entries, but keeps the capacity of its largest size. A peer that fills one collection
//! after another would otherwise hold memory that is not accounted for.

use std::collections::VecDeque;
use std::hash::Hash;

use hashbrown::HashMap;

use crate::limits::LANE_KEEP_FRAMES;

/// Divisor of the capacity: a collection that uses less than that part shrinks.
const SPARSE_PARTS: usize = 4;

/// Capacity per entry after shrinking. The spare capacity keeps the next insertions from reallocating.
const HEADROOM_FACTOR: usize = 2;

/// Capacity up to which shrinking frees too little to be worth a reallocation.
const SMALL_CAPACITY_MAX: usize = 2 * LANE_KEEP_FRAMES;

/// Collection whose size a peer or a client controls.
pub trait Trim {
    /// Frees capacity if less than a quarter of it is used. Calling this after each removal takes constant time on
    /// average.
    fn trim(&mut self);
}

/// Returns the capacity to shrink to, or `None` if that is not worth a copy.
const fn trimmed_capacity(len: usize, capacity: usize) -> Option<usize> {
    if capacity > SMALL_CAPACITY_MAX && len < capacity / SPARSE_PARTS { Some(HEADROOM_FACTOR * len) } else { None }
}

impl<T> Trim for Vec<T> {
    #[inline]
    fn trim(&mut self) {
        if let Some(capacity) = trimmed_capacity(self.len(), self.capacity()) {
            self.shrink_to(capacity);
        }
    }
}

impl<T> Trim for VecDeque<T> {
    #[inline]
    fn trim(&mut self) {
        if let Some(capacity) = trimmed_capacity(self.len(), self.capacity()) {
            self.shrink_to(capacity);
        }
    }
}

impl<K: Eq + Hash, V> Trim for HashMap<K, V> {
    fn trim(&mut self) {
        // Removals can lower `capacity` without freeing anything, so the true capacity is estimated from the
        // allocation. Only half of it counts, because a hash table needs empty buckets and control bytes.
        let capacity = self.allocation_size() / size_of::<(K, V)>().max(1) / 2;
        if let Some(capacity) = trimmed_capacity(self.len(), capacity) {
            self.shrink_to(capacity);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capacity_follows_the_length_down_in_few_steps() {
        let mut queue: VecDeque<u32> = (0..100_000).collect();
        let mut map: HashMap<u32, u32> = queue.iter().map(|key| (*key, 0)).collect();
        let mut steps = 0;
        while let Some(key) = queue.pop_front() {
            let before = (queue.capacity(), map.allocation_size());
            map.remove(&key);
            map.trim();
            queue.trim();
            steps += usize::from((queue.capacity(), map.allocation_size()) != before);
            let kept = queue.len() + LANE_KEEP_FRAMES;
            assert!(queue.capacity() <= 4 * kept && map.allocation_size() <= 80 * kept, "{} are left", queue.len());
        }
        assert!(steps <= 24, "{steps}");
    }
}
