//! Searches the trie for all filters that match a subject. The search can pause at any node, and continue there in the
//! same table.
//!
//! The search is depth-first. At each node it visits the matching leaf, then the child for the subject's next token,
//! then the child for `*`. So one bit for each token identifies a node. A [`Bookmark`] stores these bits instead of
//! references, and a resumed search follows them down from the root.

use std::ops::ControlFlow;

use super::{Child, Trie};
use crate::name::{RawName, split_token};
use crate::table::leaf::Leaf;
use crate::table::tree::Value;

/// Visitor of a search. Both functions can pause or end the search. It then continues with the same node or leaf.
pub(in crate::table) trait Visitor<'t> {
    /// Called before each node.
    fn node(&mut self) -> ControlFlow<()>;

    /// Called for each matching filter. `has_leading_star` is true if its first token is `*`.
    fn leaf(&mut self, leaf: &'t Leaf, has_leading_star: bool) -> ControlFlow<()>;
}

/// Point at which a search has paused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::table) enum Bookmark {
    /// At the filter without wildcards, which comes first.
    #[default]
    Literal,
    /// At a node of the trie.
    Node(NodePath),
}

/// Path to a node: the number of tokens of the name, and a bit for each token that was matched by `*`. A name has at
/// most 128 tokens.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::table) struct NodePath {
    tokens: u32,
    stars: u128,
}

struct Search<'v, V> {
    visitor: &'v mut V,
    /// Tokens matched by `*` on the current path. Bits beyond the current node are undefined.
    stars: u128,
    /// Path to the node at which the search has paused. It is cleared when the search reaches that node again.
    resume_at: Option<NodePath>,
    /// True if filters that begin with a wildcard are skipped.
    skips_leading_wildcards: bool,
}

impl Trie {
    /// Calls the visitor for each filter that matches `name`, starting at `bookmark`. With `skips_leading_wildcards`,
    /// filters that begin with a wildcard are skipped. Returns the place where the visitor has stopped the search, if
    /// it did.
    pub(in crate::table) fn search<'t, V: Visitor<'t>>(
        &'t self,
        name: RawName<'_>,
        skips_leading_wildcards: bool,
        bookmark: Bookmark,
        visitor: &mut V,
    ) -> ControlFlow<Bookmark> {
        let resume_at = match bookmark {
            Bookmark::Node(path) => Some(path),
            Bookmark::Literal => {
                if let Some(leaf) = self.literals.get(name.as_str().as_bytes())
                    && visitor.leaf(leaf, false).is_break()
                {
                    return ControlFlow::Break(Bookmark::Literal);
                }
                None
            }
        };
        let mut search = Search { visitor, stars: 0, resume_at, skips_leading_wildcards };
        search.child(&self.wildcards, Some(name.as_str()), 0)
    }
}

impl<'t, V: Visitor<'t>> Search<'_, V> {
    /// Searches the subtree at depth `tokens`. `rest` is the unmatched part of the subject, or `None` at its end.
    fn child(&mut self, child: &'t Child, rest: Option<&str>, tokens: u32) -> ControlFlow<Bookmark> {
        if child.is_empty() {
            return ControlFlow::Continue(());
        }
        let skips_wildcards = self.skips_leading_wildcards && tokens == 0;
        // Nodes above the bookmark were visited before the pause, so a resumed search only passes through them.
        let resume_at = self.resume_at.filter(|path| path.tokens > tokens);
        if resume_at.is_none() {
            self.resume_at = None;
            let leaf = if skips_wildcards { None } else { matching_leaf(child, rest) };
            if self.visit(leaf, tokens).is_break() {
                return ControlFlow::Break(Bookmark::Node(NodePath { tokens, stars: self.stars }));
            }
        }

        let (Child::Node(node), Some(rest)) = (child, rest) else { return ControlFlow::Continue(()) };
        let (token, rest) = split_token(rest);
        let star = 1 << tokens;
        // If the bookmark is below the `*` child, the literal child was finished before the pause.
        if resume_at.is_none_or(|path| path.stars & star == 0) {
            self.stars &= !star;
            if let Some(word) = node.children.get(token.as_bytes()) {
                self.child(word, rest, tokens + 1)?;
            }
        }

        if skips_wildcards || node.star.is_empty() {
            return ControlFlow::Continue(());
        }
        self.stars |= star;
        self.child(&node.star, rest, tokens + 1)
    }

    /// Passes the node at depth `tokens` and its matching leaf to the visitor.
    #[inline]
    fn visit(&mut self, leaf: Option<&'t Leaf>, tokens: u32) -> ControlFlow<()> {
        self.visitor.node()?;
        let Some(leaf) = leaf else { return ControlFlow::Continue(()) };
        let has_leading_star = tokens > 0 && self.stars & 1 != 0;
        self.visitor.leaf(leaf, has_leading_star)
    }
}

/// Returns the subscribers at a node that match: those of the filter that ends there if the subject ends too, and
/// otherwise those of `>`.
#[inline]
fn matching_leaf<'t>(child: &'t Child, rest: Option<&str>) -> Option<&'t Leaf> {
    let leaf = match (child, rest) {
        (Child::Here(leaf), None) | (Child::Tail(leaf), Some(_)) => leaf,
        (Child::Node(node), None) => &node.here,
        (Child::Node(node), Some(_)) => &node.tail,
        _ => return None,
    };
    if leaf.is_empty() { None } else { Some(leaf) }
}
