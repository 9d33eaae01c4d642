//! Search in constant time for a tenant whose queue is among the longest for its weight.

use hashbrown::HashMap;

use crate::keys::TenantKey;

/// Queues shorter than this power of two for their weight are not tracked: such short ones never reach a limit.
const RANK_MIN: u8 = 10;

/// Number of tenants for which an empty rank keeps its memory.
const RANK_KEEP: usize = 4;

/// Tenants by rank, the power of two of (held bytes / weight). The longest queue is at most twice as long as any in the
/// top rank.
#[derive(Debug)]
pub(super) struct LongestQueues {
    ranks: [Vec<TenantKey>; 64],
    places: HashMap<TenantKey, usize>,
    /// Ranks with tenants, one bit for each.
    used: u64,
}

impl Default for LongestQueues {
    fn default() -> Self {
        Self { ranks: std::array::from_fn(|_| Vec::new()), places: HashMap::new(), used: 0 }
    }
}

impl LongestQueues {
    /// Returns the rank of a queue; zero if it is too short to be tracked.
    pub(super) fn rank(held: usize, weight: u32) -> u8 {
        let rank = (held as u64 / u64::from(weight.max(1))).checked_ilog2().unwrap_or(0);
        u8::try_from(rank).ok().filter(|rank| *rank >= RANK_MIN).unwrap_or(0)
    }

    pub(super) fn set(&mut self, tenant: TenantKey, from: u8, to: u8) {
        let before = match self.ranks.get_mut(usize::from(to)) {
            Some(list) if to > 0 => {
                list.push(tenant);
                self.used |= 1 << to;
                self.places.insert(tenant, list.len() - 1)
            }
            _ => self.places.remove(&tenant),
        };
        if from > 0
            && let Some(place) = before
            && let Some(list) = self.ranks.get_mut(usize::from(from))
            && place < list.len()
        {
            list.swap_remove(place);
            if let Some(moved) = list.get(place) {
                self.places.insert(*moved, place);
            }
            if list.is_empty() {
                // The rank of a single busy tenant changes all the time.
                if list.capacity() > RANK_KEEP {
                    *list = Vec::new();
                }
                self.used &= !(1 << from);
            }
        }
    }

    pub(super) fn top(&self) -> Option<TenantKey> {
        let rank = self.used.checked_ilog2()?;
        self.ranks.get(usize::try_from(rank).ok()?)?.last().copied()
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.places.len()
    }
}
