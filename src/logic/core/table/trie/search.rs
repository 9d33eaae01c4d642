//! Searches the trie for all filters that match a subject. The search can pause at any node, and continue there in the
//! same table.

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
    Node(Way),
}

/// Path to a node: the number of tokens of the name, and a bit for each token that was matched by `*`. A name has at
/// most 128 tokens.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::table) struct Way {
    tokens: u32,
    stars: u128,
}

struct Search<'v, V> {
    visitor: &'v mut V,
    /// Tokens matched by `*` on the current path. Bits beyond the current node are undefined.
    stars: u128,
    /// Path to the place where the search has paused, until that is reached again.
    back: Option<Way>,
    /// True if filters that begin with a wildcard are skipped.
    named: bool,
}

impl Trie {
    /// Calls the visitor for each filter that matches `name`, starting at `bookmark`. With `named`, filters that begin
    /// with a wildcard are skipped. Returns the place where the visitor has stopped the search, if it did.
    pub(in crate::table) fn search<'t, V: Visitor<'t>>(
        &'t self,
        name: RawName<'_>,
        named: bool,
        bookmark: Bookmark,
        visitor: &mut V,
    ) -> ControlFlow<Bookmark> {
        let back = match bookmark {
            Bookmark::Node(way) => Some(way),
            Bookmark::Literal => {
                let literal = self.literals.get(name.as_str().as_bytes());
                if literal.is_some_and(|leaf| visitor.leaf(leaf, false).is_break()) {
                    return ControlFlow::Break(Bookmark::Literal);
                }
                None
            }
        };
        let mut search = Search { visitor, stars: 0, back, named };
        search.child(&self.wild, Some(name.as_str()), 0)
    }
}

impl<'t, V: Visitor<'t>> Search<'_, V> {
    fn child(&mut self, child: &'t Child, rest: Option<&str>, tokens: u32) -> ControlFlow<Bookmark> {
        if child.is_empty() {
            return ControlFlow::Continue(());
        }
        let is_named_start = self.named && tokens == 0;
        let back = self.back.filter(|way| way.tokens > tokens);
        if back.is_none() {
            self.back = None;
            let leaf = match (child, rest) {
                (Child::Here(leaf), None) | (Child::Tail(leaf), Some(_)) => Some(leaf),
                (Child::Node(node), None) => Some(&node.here),
                (Child::Node(node), Some(_)) => Some(&node.tail),
                _ => None,
            };
            let leaf = leaf.filter(|leaf| !leaf.is_empty() && !is_named_start);
            let has_leading_star = tokens > 0 && self.stars & 1 != 0;
            if self.visitor.node().is_break()
                || leaf.is_some_and(|leaf| self.visitor.leaf(leaf, has_leading_star).is_break())
            {
                return ControlFlow::Break(Bookmark::Node(Way { tokens, stars: self.stars }));
            }
        }
        let (Child::Node(node), Some(rest)) = (child, rest) else { return ControlFlow::Continue(()) };
        let (token, rest) = split_token(rest);
        let star = 1 << tokens;
        if back.is_none_or(|way| way.stars & star == 0) {
            self.stars &= !star;
            if let Some(word) = node.children.get(token.as_bytes()) {
                self.child(word, rest, tokens + 1)?;
            }
        }
        if is_named_start || node.star.is_empty() {
            return ControlFlow::Continue(());
        }
        self.stars |= star;
        self.child(&node.star, rest, tokens + 1)
    }
}
