//! The routing table's index of subject filters: a persistent trie for those with wildcards, and a map for those
//! without.
//!
//! Each level of the trie consumes one token. For example, `a.*.c` is stored under the child `a`, its `star` child, and
//! the child `c`. An update copies only the shared nodes on its path (path copying), so readers of an older table see
//! no change.

use std::sync::Arc;

use super::leaf::Leaf;
use super::tree::{Key, Tree, Value};
use crate::name::{RawFilter, split_token};

mod search;
mod walk;

pub(super) use search::{Bookmark, Visitor};

impl Key for RawFilter {
    fn text(&self) -> &[u8] {
        self.as_str().as_bytes()
    }
}

/// Maximum length of a token that is stored inline, in bytes.
const SHORT_BYTES: usize = 22;

/// Token of a filter.
#[derive(Clone, Debug)]
enum Token {
    Short { len: u8, bytes: [u8; SHORT_BYTES] },
    Long(Arc<[u8]>),
}

impl Token {
    fn new(text: &[u8]) -> Self {
        let mut bytes = [0; SHORT_BYTES];
        match (bytes.get_mut(..text.len()), u8::try_from(text.len())) {
            (Some(start), Ok(len)) => {
                start.copy_from_slice(text);
                Self::Short { len, bytes }
            }
            _ => Self::Long(Arc::from(text)),
        }
    }
}

impl Key for Token {
    fn text(&self) -> &[u8] {
        match self {
            Self::Short { len, bytes } => bytes.get(..usize::from(*len)).unwrap_or_default(),
            Self::Long(bytes) => bytes,
        }
    }
}

/// Subtree after a token. If it holds only one filter, which ends here or with `>`, it needs no allocated [`Node`].
#[derive(Clone, Debug, Default)]
enum Child {
    #[default]
    Nothing,
    /// Only filters that end here.
    Here(Leaf),
    /// Only filters that continue with `>` and end.
    Tail(Leaf),
    Node(Arc<Node>),
}

#[derive(Clone, Debug, Default)]
struct Node {
    /// Subscribers of the filter that ends at this node.
    here: Leaf,
    /// Subscribers of the filter that continues with `>`.
    tail: Leaf,
    /// Filters that continue with `*`.
    star: Child,
    /// Filters that continue with a literal token.
    children: Tree<Token, Child>,
}

impl Value for Child {
    fn is_empty(&self) -> bool {
        matches!(self, Self::Nothing)
    }
}

impl Child {
    /// Changes the leaf of the filter that continues with `rest`; `None` if it ends here.
    fn update(&mut self, rest: Option<&str>, change: &mut dyn FnMut(&mut Leaf)) {
        // A new filter starts in its compact form, if it has one.
        match (&mut *self, rest) {
            (Self::Nothing, None) => *self = Self::Here(Leaf::default()),
            (Self::Nothing, Some(">")) => *self = Self::Tail(Leaf::default()),
            _ => {}
        }
        // A compact form for this filter changes in place. Any other case expands to a node, and is compacted
        // afterwards.
        match (&mut *self, rest) {
            (Self::Here(leaf), None) | (Self::Tail(leaf), Some(">")) => {
                change(leaf);
                if leaf.is_empty() {
                    *self = Self::Nothing;
                }
            }
            _ => {
                let mut node = self.take_node();
                Arc::make_mut(&mut node).update(rest, change);
                *self = Self::compact(node);
            }
        }
    }

    /// Takes the contents as a node.
    fn take_node(&mut self) -> Arc<Node> {
        match std::mem::take(self) {
            Self::Nothing => Arc::default(),
            Self::Here(here) => Arc::new(Node { here, ..Node::default() }),
            Self::Tail(tail) => Arc::new(Node { tail, ..Node::default() }),
            Self::Node(node) => node,
        }
    }

    /// Returns the smallest form for the contents of a node.
    fn compact(node: Arc<Node>) -> Self {
        if !(node.star.is_empty() && node.children.is_empty()) {
            return Self::Node(node);
        }
        match (node.here.is_empty(), node.tail.is_empty()) {
            (true, true) => Self::Nothing,
            (false, true) => Self::Here(node.here.clone()),
            (true, false) => Self::Tail(node.tail.clone()),
            (false, false) => Self::Node(node),
        }
    }
}

impl Node {
    fn update(&mut self, rest: Option<&str>, change: &mut dyn FnMut(&mut Leaf)) {
        let Some(rest) = rest else { return change(&mut self.here) };
        match split_token(rest) {
            (">", None) => change(&mut self.tail),
            ("*", rest) => self.star.update(rest, change),
            (word, rest) => {
                let word = word.as_bytes();
                self.children.update(word, &|| Token::new(word), &mut |child| child.update(rest, change));
            }
        }
    }
}

/// Filters of one tenant.
#[derive(Clone, Debug, Default)]
pub(super) struct Trie {
    literals: Tree<RawFilter, Leaf>,
    /// Root of the trie of filters with wildcards.
    wildcards: Child,
    /// Number of non-empty leaves in `literals` and `wild` together.
    len: usize,
}

impl Trie {
    /// Returns the number of distinct filters.
    pub(super) const fn len(&self) -> usize {
        self.len
    }

    /// Returns the leaf of a filter without wildcards.
    pub(super) fn literal(&self, filter: &RawFilter) -> Option<&Leaf> {
        self.literals.get(filter.text())
    }

    /// Changes the leaf of `filter`. An empty leaf is removed.
    pub(super) fn update(&mut self, filter: &RawFilter, mut change: impl FnMut(&mut Leaf)) {
        let mut was_empty = true;
        let mut is_empty = true;
        let mut counted = |leaf: &mut Leaf| {
            was_empty = leaf.is_empty();
            change(leaf);
            is_empty = leaf.is_empty();
        };
        if filter.is_literal() {
            self.literals.update(filter.text(), &|| filter.clone(), &mut counted);
        } else {
            self.wildcards.update(Some(filter.as_str()), &mut counted);
        }
        match (was_empty, is_empty) {
            (true, false) => self.len += 1,
            (false, true) => self.len -= 1,
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A broker may hold millions of these.
    #[test]
    fn entries_are_small() {
        assert_eq!((size_of::<Leaf>(), size_of::<Token>(), size_of::<Child>()), (16, 24, 24));
        assert!(size_of::<Node>() <= 80);
    }
}
