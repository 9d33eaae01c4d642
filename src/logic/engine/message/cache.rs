//! Bounded cache for the results of lookups by subject (*name*), such as its subscribers and the decision of policy.
//! Each client session has one, and so has the traffic of each tenant and class from other brokers.
//!
//! It has at most [`CACHE_ENTRIES_MAX`] entries, plus one on trial, and [`CACHE_BYTES_MAX`] bytes, charged to the
//! tenant. When it is full or its [`Owner`] has no memory left, it evicts entries one by one, but only a few, since
//! evicting thousands would take long. If the new entry still does not fit, it removes all entries, and frees them over
//! several time slices (*turns*).
//!
//! Many names are used only once, such as reply subjects. So from [`CACHE_ENTRIES_AT_ONCE`] entries on, a new name
//! stays only if it was seen before. Otherwise the next new name replaces it (as in `TinyLFU`, Einziger and Friedman
//! 2014). The Bloom filter of seen names has false positives. Each new name therefore checks one entry, and evicts it
//! if it has long been unused.
//!
//! A decision holds for one generation of the tenant's whole table, not for a part of it. This is simpler, but costs
//! busy tenants with many short-lived subscriptions some time.

use std::hash::BuildHasher;
use std::sync::Arc;

use glocal_core::limits::CACHE_BYTES_FREE;
use glocal_core::quota::memory::{Account, Owner, Reserved, Trim as _};
use glocal_core::quota::work::Work;
use glocal_core::table::Match;
use hashbrown::{DefaultHashBuilder, HashTable};

use crate::limits::{CACHE_BYTES_MAX, CACHE_ENTRIES_AT_ONCE, CACHE_ENTRIES_MAX};

/// Maximum number of cache entries that are evicted for a new one. If that is not enough, all are.
const CACHE_EVICTED_MAX: usize = 64;
/// Memory of the largest cache entry that is dropped at once, in bytes. A larger one is dropped over several turns.
const CACHE_DROPPED_BYTES_MAX: usize = 64 * 1024;
/// Work of a cache entry that is evicted, in units, without the subscriptions in it.
const WORK_EVICTED: u32 = 15;

/// Cached value.
pub(crate) trait Value {
    /// Drops as much of the value as the current turn has time for. Returns true if more is left.
    fn dismantle(&mut self, _work: &mut Work) -> bool {
        false
    }
}

impl Value for Match {
    fn dismantle(&mut self, work: &mut Work) -> bool {
        Self::dismantle(self, work)
    }
}

/// Key of an entry: a number and a text.
pub(crate) type Key<'k> = (u64, &'k [u8]);

/// Blocked Bloom filter of recent names, with two bits for each hash. Its false positive rate is one in fifty.
#[derive(Debug, Default)]
struct RecentNames {
    bits: Vec<u64>,
    count: usize,
    /// Number of times that the filter was reset. It is the cache's clock.
    period: u32,
}

impl RecentNames {
    /// Number of names after which the filter is reset.
    const NAMES_MAX: usize = 2 * CACHE_ENTRIES_MAX;
    const BITS_PER_NAME: usize = 8;
    const WORDS: usize = Self::NAMES_MAX * Self::BITS_PER_NAME / u64::BITS as usize;
    /// Number of hash bits that select one bit of a word.
    const BIT_INDEX_BITS: u32 = u64::BITS.ilog2();
    const BIT_INDEX_MASK: u64 = (1 << Self::BIT_INDEX_BITS) - 1;

    /// Adds a name. Returns true if it was added before.
    fn note(&mut self, hash: u64) -> bool {
        if self.bits.is_empty() || self.count == Self::NAMES_MAX {
            self.bits.clear();
            self.bits.resize(Self::WORDS, 0);
            self.count = 0;
            self.period = self.period.wrapping_add(1);
        }

        // Both bits are in one word, so a check reads only one cache line.
        let first_bit = hash & Self::BIT_INDEX_MASK;
        let second_bit = (hash >> Self::BIT_INDEX_BITS) & Self::BIT_INDEX_MASK;
        let mask: u64 = (1 << first_bit) | (1 << second_bit);
        let index = usize::try_from((hash >> (2 * Self::BIT_INDEX_BITS)) % Self::WORDS as u64).unwrap_or(0);
        let Some(word) = self.bits.get_mut(index) else { return false };
        let is_known = *word & mask == mask;
        *word |= mask;
        if !is_known {
            self.count += 1;
        }
        is_known
    }

    const fn bytes(&self) -> usize {
        self.bits.len() * size_of::<u64>()
    }
}

#[derive(Debug)]
struct Entry<V> {
    hash: u64,
    number: u64,
    text: Box<[u8]>,
    value: V,
    bytes: usize,
    /// [`RecentNames::period`] of the last use.
    used_in: u32,
}

impl<V> Entry<V> {
    fn key(&self) -> Key<'_> {
        (self.number, &self.text)
    }
}

#[derive(Debug)]
pub(crate) struct Cache<V> {
    entries: Vec<Entry<V>>,
    /// Positions in `entries`. Each entry has exactly one, under [`Entry::hash`].
    index: HashTable<usize>,
    hasher: DefaultHashBuilder,
    /// Position of the last entry that was found or added.
    last: usize,
    /// Position of the next entry to evict.
    next_victim: usize,
    /// Size in bytes of all entries.
    bytes: usize,
    memory: Option<Reserved>,
    /// True if the tenant had no memory for the newest entry. That entry is then the only one, and is not charged.
    is_uncharged: bool,
    recent_names: RecentNames,
    /// True if the next new entry replaces the last one.
    is_last_on_trial: bool,
    /// Removed entries that must still be dropped, and their size in bytes.
    removed: Vec<Entry<V>>,
    removed_bytes: usize,
}

impl<V: Value> Cache<V> {
    /// Returns an empty cache. Its memory is charged to `account`, and counts for the share of `owner`.
    pub(crate) fn new(account: Option<Arc<Account>>, owner: Owner) -> Self {
        Self {
            entries: Vec::new(),
            index: HashTable::new(),
            hasher: DefaultHashBuilder::default(),
            last: 0,
            next_victim: 0,
            bytes: 0,
            memory: account.map(|account| Reserved::owned_by(account, owner)),
            is_uncharged: false,
            recent_names: RecentNames::default(),
            is_last_on_trial: false,
            removed: Vec::new(),
            removed_bytes: 0,
        }
    }

    /// Returns the position of a key.
    #[inline(always)]
    pub(crate) fn position(&mut self, key: Key<'_>) -> Option<usize> {
        // Messages in a row mostly have the same name.
        match self.entries.get(self.last) {
            Some(last) if last.number == key.0 && *last.text == *key.1 => Some(self.last),
            _ => self.look_up(key),
        }
    }

    fn look_up(&mut self, key: Key<'_>) -> Option<usize> {
        let has_key = |at: &usize| self.entries.get(*at).is_some_and(|entry| entry.key() == key);
        self.last = self.index.find(self.hasher.hash_one(key), has_key).copied()?;
        self.entries.get_mut(self.last)?.used_in = self.recent_names.period;
        Some(self.last)
    }

    /// Returns the value at a position.
    #[inline]
    pub(crate) fn get(&self, place: usize) -> Option<&V> {
        self.entries.get(place).map(|entry| &entry.value)
    }

    /// Returns the value at a position for changes.
    #[inline]
    pub(crate) fn get_mut(&mut self, place: usize) -> Option<&mut V> {
        self.entries.get_mut(place).map(|entry| &mut entry.value)
    }

    /// Returns the value that was found or added last.
    pub(crate) fn last(&self) -> Option<&V> {
        self.get(self.last)
    }

    /// Adds a value of `bytes` bytes, or replaces the one with the same key, and returns its position. If the tenant
    /// has no memory left, the value is the only entry until [`Self::drop_uncharged`]. Earlier removed entries must
    /// have been dropped ([`Self::drop_removed`]).
    pub(crate) fn put(&mut self, key: Key<'_>, value: V, bytes: usize) -> usize {
        let bytes = bytes + size_of::<Entry<V>>() + key.1.len();
        if self.is_last_on_trial {
            self.is_last_on_trial = false;
            self.remove(self.entries.len().saturating_sub(1));
        }
        let replaced = self.position(key);
        if let Some(place) = replaced {
            self.remove(place);
        }
        self.evict_next_if_unused();

        let hash = self.hasher.hash_one(key);
        let may_stay = replaced.is_some() || self.entries.len() < CACHE_ENTRIES_AT_ONCE;
        let is_on_trial = !may_stay && !self.recent_names.note(hash);
        // An entry on trial has a place of its own, so that a name that is used once does not evict one of a full
        // cache.
        let entries_max = if is_on_trial { CACHE_ENTRIES_MAX + 1 } else { CACHE_ENTRIES_MAX };
        self.evict_for(bytes, entries_max);

        self.bytes += bytes;
        self.last = self.entries.len();
        self.is_last_on_trial = is_on_trial;
        let used_in = self.recent_names.period;
        self.entries.push(Entry { hash, number: key.0, text: Box::from(key.1), value, bytes, used_in });
        let entries = &self.entries;
        self.index.insert_unique(hash, self.last, |at| entries.get(*at).map_or(0, |entry| entry.hash));
        self.last
    }

    /// Moves on to the next entry, and evicts it if it was not used during a whole period.
    fn evict_next_if_unused(&mut self) {
        self.next_victim = if self.next_victim + 1 < self.entries.len() { self.next_victim + 1 } else { 0 };
        let period = self.recent_names.period;
        if self.entries.get(self.next_victim).is_some_and(|entry| period.wrapping_sub(entry.used_in) > 1) {
            self.remove(self.next_victim);
        }
    }

    /// Evicts entries until one more of `bytes` bytes fits. If a few evictions are not enough, all entries are removed.
    fn evict_for(&mut self, bytes: usize, entries_max: usize) {
        for _ in 0..CACHE_EVICTED_MAX {
            let fits = self.entries.len() < entries_max && self.bytes + bytes <= CACHE_BYTES_MAX;
            if self.entries.is_empty() || (fits && self.reserve(self.bytes + bytes)) {
                break;
            }
            if self.next_victim >= self.entries.len() {
                self.next_victim = 0;
            }
            self.remove(self.next_victim);
            self.next_victim += 1;
        }
        if self.bytes + bytes > CACHE_BYTES_MAX || !self.reserve(self.bytes + bytes) {
            self.clear();
            self.is_uncharged = !self.reserve(bytes);
        }
    }

    /// Returns true if the only entry is not charged to the tenant.
    pub(crate) const fn is_uncharged(&self) -> bool {
        self.is_uncharged
    }

    /// Reserves `more` bytes beside the entries until the next one is added. Returns false and changes nothing if the
    /// tenant has no memory left.
    pub(crate) fn keep_capacity(&mut self, more: usize) -> bool {
        self.reserve(self.bytes + more)
    }

    /// Removes an entry that is not charged to the tenant, after its use. Then drops entries as
    /// [`Self::drop_removed`] does.
    #[inline]
    pub(crate) fn drop_uncharged(&mut self, work: &mut Work) -> bool {
        if self.is_uncharged {
            self.clear();
        }
        self.drop_removed(work)
    }

    /// Drops removed entries, as many as the current turn has time for. Returns true if more are left.
    #[inline]
    pub(crate) fn drop_removed(&mut self, work: &mut Work) -> bool {
        while let Some(last) = self.removed.last_mut() {
            if last.value.dismantle(work) || work.is_spent() {
                return true;
            }
            work.add(WORK_EVICTED);
            self.removed.pop();
            self.removed.trim();
        }
        if self.removed_bytes > 0 {
            self.removed_bytes = 0;
            self.release_memory();
        }
        false
    }

    /// Removes the entry at a position. The last entry moves there.
    fn remove(&mut self, place: usize) {
        let Some(last) = self.entries.last().map(|entry| entry.hash) else { return };
        let Some(hash) = self.entries.get(place).map(|entry| entry.hash) else { return };

        // The index must follow the `swap_remove` below.
        if let Ok(known) = self.index.find_entry(hash, |at| *at == place) {
            known.remove();
        }
        let end = self.entries.len() - 1;
        if let Some(at) = self.index.find_mut(last, |at| *at == end) {
            *at = place;
        }

        let removed = self.entries.swap_remove(place);
        self.bytes -= removed.bytes;
        self.trim();
        // A small entry is dropped at once. Dropping a large one may take longer than a turn.
        if removed.bytes > CACHE_DROPPED_BYTES_MAX {
            self.removed_bytes += removed.bytes;
            self.removed.push(removed);
        }
    }

    /// Frees the capacity of evicted entries, which are no longer charged.
    fn trim(&mut self) {
        let capacity = self.entries.capacity();
        self.entries.trim();
        if self.entries.capacity() < capacity {
            let entries = &self.entries;
            self.index.shrink_to(entries.capacity(), |at| entries.get(*at).map_or(0, |entry| entry.hash));
        }
    }

    /// Removes all entries.
    pub(crate) fn clear(&mut self) {
        self.removed.append(&mut self.entries);
        if !self.is_uncharged {
            self.removed_bytes += self.bytes;
        }
        self.entries = Vec::new();
        self.index = HashTable::new();
        self.bytes = 0;
        self.is_uncharged = false;
        self.recent_names = RecentNames::default();
        self.is_last_on_trial = false;
        self.release_memory();
    }

    /// Gives back the memory of dropped entries.
    fn release_memory(&mut self) {
        let is_given_back = self.is_uncharged || self.reserve(self.bytes);
        debug_assert!(is_given_back, "less is always granted");
    }

    /// Charges memory above the free part of each session to the account. Removed entries count until they are dropped.
    /// Returns false if there is none left.
    fn reserve(&mut self, bytes: usize) -> bool {
        let bytes = bytes + self.removed_bytes + self.recent_names.bytes();
        self.memory.as_mut().is_none_or(|memory| memory.resize_in_steps(bytes.saturating_sub(CACHE_BYTES_FREE)))
    }
}

#[cfg(test)]
mod tests {
    use glocal_core::keys::TenantKey;
    use glocal_core::limits::TURN_WORK;
    use glocal_core::quota::memory::{MemoryLimits, Pool};

    use super::*;

    const CLIENT: Owner = Owner::Client(1);

    impl Value for usize {}

    fn put(cache: &mut Cache<usize>, n: usize, bytes: usize) -> usize {
        cache.put((1, n.to_string().as_bytes()), n, bytes)
    }

    /// Adds this many names, so that all stay.
    fn put_twice(cache: &mut Cache<usize>, count: usize) {
        for n in (0..count).chain(0..count) {
            put(cache, n, 10);
        }
    }

    fn get(cache: &mut Cache<usize>, n: usize) -> Option<usize> {
        cache.position((1, n.to_string().as_bytes())).and_then(|place| cache.get(place).copied())
    }

    #[test]
    fn everything_is_found_by_number_and_text_until_it_is_replaced() {
        let mut cache = Cache::new(None, CLIENT);
        put_twice(&mut cache, 1_000);
        assert!((0..1_000).all(|n| get(&mut cache, n) == Some(n)));
        assert_eq!((get(&mut cache, 1_000), cache.position((2, b"1"))), (None, None));
        assert!(
            cache.put((1, b"7"), 77, 20) < 1_000 && get(&mut cache, 7) == Some(77) && get(&mut cache, 8) == Some(8)
        );
        let held: usize = cache.entries.iter().map(|entry| entry.bytes).sum();
        assert_eq!((cache.bytes, cache.entries.len(), cache.index.len()), (held, 1_000, 1_000));
    }

    #[test]
    fn names_are_cached_from_their_second_use_on() {
        let mut cache = Cache::new(None, CLIENT);
        for n in 0..2_000 {
            put(&mut cache, n, 0);
            assert_eq!(get(&mut cache, n), Some(n));
        }
        assert!(cache.entries.len() < 2 * CACHE_ENTRIES_AT_ONCE, "{} stay", cache.entries.len());
        let mut cache = Cache::new(None, CLIENT);
        for n in (0..10_000).cycle().take(30_000) {
            if get(&mut cache, n).is_none() {
                put(&mut cache, n, 0);
            }
        }
        assert!((0..10_000).all(|n| get(&mut cache, n) == Some(n)));
    }

    // tier: complete
    #[test]
    fn names_that_never_repeat_neither_pile_up_nor_evict_those_in_use() {
        const IN_USE: usize = 100;
        let mut cache = Cache::new(None, CLIENT);
        put_twice(&mut cache, IN_USE);
        for n in IN_USE..400_000 {
            put(&mut cache, n, 0);
            assert_eq!(get(&mut cache, n % IN_USE), Some(n % IN_USE));
        }
        assert!(cache.entries.len() < CACHE_ENTRIES_MAX / 8, "{} stay", cache.entries.len());
    }

    #[test]
    fn it_forgets_one_for_another_when_it_is_full() {
        let mut cache = Cache::new(None, CLIENT);
        let all = CACHE_ENTRIES_MAX + 1_000;
        for _ in 0..2 {
            (0..all).for_each(|n| _ = put(&mut cache, n, 0));
        }
        assert_eq!((cache.entries.len(), cache.index.len()), (CACHE_ENTRIES_MAX, CACHE_ENTRIES_MAX));
        let found = (0..all).filter(|n| get(&mut cache, *n).inspect(|found| assert_eq!(found, n)).is_some()).count();
        assert_eq!(found, CACHE_ENTRIES_MAX);
        (0..4).for_each(|n| _ = put(&mut cache, n, CACHE_BYTES_MAX / 3));
        assert!(cache.bytes <= CACHE_BYTES_MAX && get(&mut cache, 3) == Some(3));
        let held: usize = cache.entries.iter().map(|entry| entry.bytes).sum();
        assert_eq!((cache.bytes, cache.index.len()), (held, cache.entries.len()));
    }

    #[test]
    fn the_tenant_pays_and_without_room_nothing_is_kept_for_long() {
        let pool = Arc::new(Pool::new(MemoryLimits::of_node(4 * 1024 * 1024)));
        let account = pool.open(TenantKey(1));
        let mut cache = Cache::new(Some(Arc::clone(&account)), CLIENT);
        put(&mut cache, 0, 100);
        assert_eq!(account.reserved(), 0, "a few names are part of the session");
        for n in 0..10_000 {
            put(&mut cache, n, 1_000);
            put(&mut cache, n, 1_000);
            assert!(account.reserved() + CACHE_BYTES_FREE >= cache.bytes);
        }
        assert!(cache.entries.len() < 5_000 && get(&mut cache, 9_999) == Some(9_999), "{}", cache.entries.len());
        put(&mut cache, 0, 3_000_000);
        assert_eq!((get(&mut cache, 0), cache.entries.len()), (Some(0), 1));
        assert!(account.reserved() > 400_000, "removed entries still take memory: {}", account.reserved());
        assert!(!cache.drop_uncharged(&mut Work::default()));
        assert_eq!((account.reserved(), cache.entries.len()), (0, 0));
    }

    #[test]
    fn the_caches_of_one_owner_leave_memory_for_the_sessions_of_others() {
        for owner in [CLIENT, Owner::OtherBrokers] {
            let account = Arc::new(Pool::new(MemoryLimits::of_node(8 << 20))).open(TenantKey(1));
            let mut caches: Vec<_> = (0..4).map(|_| Cache::new(Some(Arc::clone(&account)), owner)).collect();
            for cache in &mut caches {
                for n in 0..4_000 {
                    put(cache, n / 2, 1_000);
                }
            }
            assert!(account.reserve(1 << 20), "{owner:?} has {} bytes", account.reserved());
        }
    }

    struct Large(usize);

    impl Value for Large {
        fn dismantle(&mut self, work: &mut Work) -> bool {
            while self.0 > 0 && !work.is_spent() {
                work.add(1);
                self.0 -= 1;
            }
            self.0 > 0
        }
    }

    #[test]
    fn large_entries_are_dropped_in_several_turns() {
        let turn = usize::try_from(TURN_WORK).unwrap();
        let mut cache = Cache::new(None, CLIENT);
        for bytes in [CACHE_DROPPED_BYTES_MAX, 1] {
            cache.put((1, b"a"), Large(3 * turn), bytes);
        }
        let turns = |cache: &mut Cache<Large>| (0..).take_while(|_| cache.drop_uncharged(&mut Work::default())).count();
        assert_eq!(turns(&mut cache), 3, "the first one was replaced");
        cache.clear();
        assert_eq!((turns(&mut cache), cache.removed.len()), (3, 0));
    }

    #[test]
    fn removed_entries_leave_no_memory_behind() {
        let mut cache = Cache::new(None, CLIENT);
        put_twice(&mut cache, 1_000);
        for _ in 0..990 {
            cache.remove(0);
        }
        assert!(cache.entries.capacity() <= 128 && cache.index.capacity() <= 256);
        assert_eq!((0..1_000).filter_map(|number| get(&mut cache, number)).count(), 10);

        put_twice(&mut cache, 1_000);
        cache.clear();
        while cache.drop_removed(&mut Work::default()) {}
        assert!(cache.removed.capacity() <= 128, "{}", cache.removed.capacity());
    }
}
