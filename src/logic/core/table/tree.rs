//! Persistent map with text keys, optimized for millions of short texts.
//!
//! The map is a hash trie: each branch selects a child by the next two bits of the key's hash. Each leaf is a bucket of
//! a few entries in one allocation, so there is little memory besides keys and values. A change copies one bucket and
//! the branches above it (path copying). Shared versions are never modified.

use std::hash::BuildHasher;
use std::ops::ControlFlow;
use std::sync::Arc;

use foldhash::fast::FixedState;

/// Seed of the hash. It needs no secret: a tenant that produces collisions slows only its own table.
const HASHER: FixedState = FixedState::with_seed(0x676c_6f63_616c_0001);
/// Number of children of a branch, and of the hash bits that select one.
const CHILDREN: usize = 4;
const CHILD_BITS: u32 = 2;
/// Maximum number of entries in a bucket. It is small because each change copies the bucket.
const BUCKET_ENTRIES: usize = 8;
/// Number of entries at or below which a branch becomes a bucket again. The gap to the limit above avoids frequent
/// conversions.
const MERGE_ENTRIES: usize = BUCKET_ENTRIES / 2;

/// Key with a text.
pub(super) trait Key: Clone {
    /// Returns the text.
    fn text(&self) -> &[u8];
}

/// Value. Empty values are not stored.
pub(super) trait Value: Clone + Default {
    /// Returns true if the value is empty.
    fn is_empty(&self) -> bool;
}

/// Text with its hash and value.
#[derive(Clone, Debug)]
pub(super) struct Entry<K, V> {
    hash: u32,
    key: K,
    value: V,
}

impl<K: Key, V> Entry<K, V> {
    fn has_key(&self, hash: u32, text: &[u8]) -> bool {
        self.hash == hash && self.key.text() == text
    }
}

/// Persistent map.
#[derive(Clone, Debug, Default)]
pub(super) enum Tree<K, V> {
    /// No entries.
    #[default]
    Empty,
    /// A few entries, unsorted. There may be more if their hashes are equal.
    Bucket(Arc<[Entry<K, V>]>),
    /// Subtrees, by the next bits of the hash.
    Branch(Arc<[Self; CHILDREN]>),
}

fn hash(text: &[u8]) -> u32 {
    // The lower half, so that all machines have the same hash.
    u32::try_from(HASHER.hash_one(text) & u64::from(u32::MAX)).unwrap_or(0)
}

/// Returns the index of the child at a branch; `None` if all bits of the hash are used.
fn child_index(hash: u32, depth: u32) -> Option<usize> {
    let shifted = hash.checked_shr(depth * CHILD_BITS)?;
    usize::try_from(shifted).ok().map(|bits| bits % CHILDREN)
}

impl<K: Key, V: Value> Tree<K, V> {
    /// Returns true if there are no entries.
    pub(super) const fn is_empty(&self) -> bool {
        matches!(self, Self::Empty)
    }

    /// Returns the value of a text.
    pub(super) fn get(&self, text: &[u8]) -> Option<&V> {
        if self.is_empty() {
            return None;
        }
        let hash = hash(text);
        let mut tree = self;
        let mut depth = 0;
        loop {
            match tree {
                Self::Empty => return None,
                Self::Bucket(entries) => {
                    return entries.iter().find(|entry| entry.has_key(hash, text)).map(|entry| &entry.value);
                }
                Self::Branch(children) => tree = children.get(child_index(hash, depth)?)?,
            }
            depth += 1;
        }
    }

    /// Calls `visit` for each entry, in no order, until it breaks.
    pub(super) fn walk(&self, visit: &mut dyn FnMut(&K, &V) -> ControlFlow<()>) -> ControlFlow<()> {
        match self {
            Self::Empty => ControlFlow::Continue(()),
            Self::Bucket(entries) => entries.iter().try_for_each(|entry| visit(&entry.key, &entry.value)),
            Self::Branch(children) => children.iter().try_for_each(|tree| tree.walk(visit)),
        }
    }

    /// Changes the value of a text. A missing value starts empty, and `key` creates its key. A value that is empty
    /// afterwards is removed.
    pub(super) fn update(&mut self, text: &[u8], key: &dyn Fn() -> K, change: &mut dyn FnMut(&mut V)) {
        self.update_at(0, hash(text), text, key, change);
    }

    fn update_at(&mut self, depth: u32, hash: u32, text: &[u8], key: &dyn Fn() -> K, change: &mut dyn FnMut(&mut V)) {
        match self {
            Self::Branch(children) => {
                let Some(tree) = child_index(hash, depth).and_then(|index| Arc::make_mut(children).get_mut(index))
                else {
                    return;
                };
                tree.update_at(depth + 1, hash, text, key, change);
                // A branch can only merge if none of its children is a branch.
                if matches!(tree, Self::Empty | Self::Bucket(_)) {
                    self.merge();
                }
                return;
            }
            Self::Bucket(entries) => {
                if let Some(at) = entries.iter().position(|entry| entry.has_key(hash, text)) {
                    self.change_at(at, change);
                    return;
                }
            }
            Self::Empty => {}
        }

        // The key is not in the map.
        let mut value = V::default();
        change(&mut value);
        if !value.is_empty() {
            self.insert(depth, Entry { hash, key: key(), value });
        }
    }

    /// Changes an entry of this bucket.
    fn change_at(&mut self, at: usize, change: &mut dyn FnMut(&mut V)) {
        let Self::Bucket(entries) = self else { return };
        let Some(entry) = Arc::make_mut(entries).get_mut(at) else { return };
        change(&mut entry.value);
        if entry.value.is_empty() {
            let others = entries.iter().enumerate().filter(|(other, _)| *other != at);
            let rest: Arc<[_]> = others.map(|(_, entry)| entry.clone()).collect();
            *self = if rest.is_empty() { Self::Empty } else { Self::Bucket(rest) };
        }
    }

    /// Adds an entry. Its text must not be in the bucket yet.
    fn insert(&mut self, depth: u32, entry: Entry<K, V>) {
        match self {
            Self::Empty => *self = Self::Bucket(Arc::from([entry])),
            // A full bucket still grows if all bits of the hash are used, because it cannot split.
            Self::Bucket(entries) if entries.len() < BUCKET_ENTRIES || child_index(0, depth).is_none() => {
                let more = entries.iter().cloned().chain(std::iter::once(entry));
                *self = Self::Bucket(more.collect());
            }
            Self::Bucket(entries) => {
                // The bucket is full, so it splits into a branch.
                let mut parts: [Vec<Entry<K, V>>; CHILDREN] = Default::default();
                for entry in entries.iter().cloned().chain(std::iter::once(entry)) {
                    if let Some(part) = child_index(entry.hash, depth).and_then(|index| parts.get_mut(index)) {
                        part.push(entry);
                    }
                }
                *self = Self::Branch(Arc::new(parts.map(|part| Self::from_entries(depth + 1, part))));
            }
            Self::Branch(children) => {
                if let Some(tree) =
                    child_index(entry.hash, depth).and_then(|index| Arc::make_mut(children).get_mut(index))
                {
                    tree.insert(depth + 1, entry);
                }
            }
        }
    }

    /// Returns a tree of these entries.
    fn from_entries(depth: u32, entries: Vec<Entry<K, V>>) -> Self {
        if entries.is_empty() {
            return Self::Empty;
        }
        if entries.len() <= BUCKET_ENTRIES {
            return Self::Bucket(entries.into());
        }
        let mut tree = Self::Empty;
        for entry in entries {
            tree.insert(depth, entry);
        }
        tree
    }

    /// Turns this branch into a bucket if it has few entries.
    fn merge(&mut self) {
        let Self::Branch(children) = self else { return };
        let mut entry_count = 0;
        for tree in children.iter() {
            match tree {
                Self::Empty => {}
                Self::Bucket(entries) => entry_count += entries.len(),
                Self::Branch(_) => return,
            }
        }
        if entry_count > MERGE_ENTRIES {
            return;
        }

        // So few entries fit into one bucket, so the depth does not matter.
        let buckets =
            children.iter().filter_map(|tree| if let Self::Bucket(entries) = tree { Some(entries) } else { None });
        *self = Self::from_entries(0, buckets.flat_map(|entries| entries.iter().cloned()).collect());
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, HashMap};

    use proptest::prelude::*;

    use super::*;

    impl Key for Arc<str> {
        fn text(&self) -> &[u8] {
            self.as_bytes()
        }
    }

    impl Value for u32 {
        fn is_empty(&self) -> bool {
            *self == 0
        }
    }

    type Numbers = Tree<Arc<str>, u32>;

    fn set(tree: &mut Numbers, text: &str, number: u32) {
        tree.update(text.as_bytes(), &|| Arc::from(text), &mut |value| *value = number);
    }

    fn entries(tree: &Numbers) -> usize {
        match tree {
            Tree::Empty => 0,
            Tree::Bucket(entries) => {
                assert!(!entries.is_empty(), "an empty bucket is nothing");
                entries.len()
            }
            Tree::Branch(ways) => {
                let below = ways.iter().map(entries).sum();
                assert!(below > MERGE_ENTRIES, "few entries are one bucket");
                below
            }
        }
    }

    proptest! {
            #![proptest_config(ProptestConfig::with_cases(64))]

            #[test]
            fn it_is_a_map_with_persistent_versions(
                steps in prop::collection::vec((0..400u32, prop_oneof![Just(0u32), 1..9u32]), 1..1500),
            ) {
    let mut tree = Numbers::default();
    let mut held = BTreeMap::new();
                let mut older = Vec::new();
                for (at, (text, number)) in steps.iter().enumerate() {
                    set(&mut tree, &format!("t{text}"), *number);
                    if *number == 0 { held.remove(text); } else { held.insert(*text, *number); }
                    if at % 100 == 0 {
                        older.push((tree.clone(), held.clone()));
                    }
                }
                older.push((tree.clone(), held.clone()));
                for (tree, held) in &older {
                    prop_assert_eq!(entries(tree), held.len());
                    for text in 0..400 {
                        prop_assert_eq!(tree.get(format!("t{text}").as_bytes()), held.get(&text));
                    }
                }
                for text in held.keys() {
                    set(&mut tree, &format!("t{text}"), 0);
                }
                prop_assert!(tree.is_empty(), "nothing is left of it");
            }
        }

    #[test]
    fn texts_of_the_same_hash_are_distinguished() {
        let mut seen = HashMap::new();
        let mut pairs = Vec::new();
        for number in 0..400_000u32 {
            let text = number.to_string();
            if let Some(other) = seen.insert(hash(text.as_bytes()), text.clone()) {
                pairs.push((other, text));
            }
        }
        assert!(!pairs.is_empty(), "some texts share the bits of a hash");
        let mut tree = Numbers::default();
        for (number, (a, b)) in (1u32..).zip(&pairs) {
            set(&mut tree, a, number);
            set(&mut tree, b, number + 1_000);
        }
        for (number, (a, b)) in (1u32..).zip(&pairs) {
            assert_eq!((tree.get(a.as_bytes()), tree.get(b.as_bytes())), (Some(&number), Some(&(number + 1_000))));
            set(&mut tree, a, 0);
            assert_eq!((tree.get(a.as_bytes()), tree.get(b.as_bytes())), (None, Some(&(number + 1_000))));
        }
    }

    #[test]
    fn more_than_a_bucket_of_one_hash_is_one_bucket() {
        let mut tree = Numbers::default();
        let count = u32::try_from(2 * BUCKET_ENTRIES).unwrap();
        for value in 1..=count {
            tree.insert(0, Entry { hash: 7, key: Arc::from(value.to_string()), value });
        }
        assert_eq!(entries(&tree), 2 * BUCKET_ENTRIES);
        let mut at = &tree;
        let mut depth = 0;
        while let Tree::Branch(ways) = at {
            at = &ways[child_index(7, depth).unwrap()];
            depth += 1;
        }
        assert!(matches!(at, Tree::Bucket(entries) if entries.len() == 2 * BUCKET_ENTRIES));
    }
}
