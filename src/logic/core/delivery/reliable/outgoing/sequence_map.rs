//! Map from increasing sequence numbers to values, for entries that mostly leave in the order of their arrival.
//!
//! A window holds thousands of messages, and a hash table would scatter them so that each access misses the cache. Here
//! they lie in sequence in a ring buffer. A value that is removed out of order leaves a gap. Gaps are closed when they
//! outnumber the values, so one message that is never acknowledged does not pin the slots of all later ones.

use std::collections::VecDeque;

use crate::quota::memory::Trim;

/// Values by sequence number.
#[derive(Debug)]
pub(super) struct SequenceMap<V> {
    /// Slots in ascending order. The first one is never a gap.
    slots: VecDeque<(u64, Option<V>)>,
    /// Number of slots without a value. It is at most half of all slots.
    gaps: usize,
}

impl<V> Default for SequenceMap<V> {
    fn default() -> Self {
        Self { slots: VecDeque::new(), gaps: 0 }
    }
}

impl<V> SequenceMap<V> {
    pub(super) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// Adds a value. Its number must be greater than all earlier ones.
    pub(super) fn push(&mut self, seq: u64, value: V) {
        debug_assert!(self.slots.back().is_none_or(|(last, _)| *last < seq), "sequence numbers increase");
        self.slots.push_back((seq, Some(value)));
    }

    pub(super) fn get(&self, seq: u64) -> Option<&V> {
        self.slots.get(self.position(seq)?)?.1.as_ref()
    }

    pub(super) fn get_mut(&mut self, seq: u64) -> Option<&mut V> {
        let position = self.position(seq)?;
        self.slots.get_mut(position)?.1.as_mut()
    }

    /// Removes a value, in amortised constant time after the search.
    pub(super) fn remove(&mut self, seq: u64) -> Option<V> {
        let position = self.position(seq)?;
        let value = self.slots.get_mut(position)?.1.take()?;
        self.gaps += 1;
        while self.slots.front().is_some_and(|(_, value)| value.is_none()) {
            self.slots.pop_front();
            self.gaps -= 1;
        }
        if self.gaps > self.slots.len() / 2 {
            self.slots.retain(|(_, value)| value.is_some());
            self.gaps = 0;
        }
        Some(value)
    }

    fn position(&self, seq: u64) -> Option<usize> {
        // Numbers are usually consecutive, so the distance from the first one is the position.
        let (first, _) = self.slots.front()?;
        let distance = usize::try_from(seq.checked_sub(*first)?).unwrap_or(usize::MAX);
        if self.slots.get(distance).is_some_and(|(found, _)| *found == seq) {
            return Some(distance);
        }
        self.slots.binary_search_by_key(&seq, |(found, _)| *found).ok()
    }
}

impl<V> Trim for SequenceMap<V> {
    fn trim(&mut self) {
        self.slots.trim();
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn it_equals_an_ordered_map_and_has_at_most_two_slots_for_each_value(
            steps in prop::collection::vec((any::<bool>(), 1..4_u64, 0..12_u64), 0..300),
        ) {
            let mut map = SequenceMap::default();
            let mut model = BTreeMap::new();
            let mut newest = 0_u64;
            for (adds, distance, age) in steps {
                if adds {
                    newest += distance;
                    map.push(newest, newest);
                    model.insert(newest, newest);
                } else {
                    let seq = newest.saturating_sub(age);
                    prop_assert_eq!(map.remove(seq), model.remove(&seq));
                }
                prop_assert!((0..=newest + 1).all(|seq| map.get(seq) == model.get(&seq)));
                prop_assert_eq!(map.is_empty(), model.is_empty());
                prop_assert!(map.slots.len() <= 2 * model.len());
            }
        }
    }
}
