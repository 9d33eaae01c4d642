//! Iterates over all filters of the trie, in no particular order.

use std::ops::ControlFlow;

use super::{Child, Trie};
use crate::table::leaf::Leaf;
use crate::table::tree::{Key, Value};

/// Callback for a filter and its subscribers. It returns `Break` to stop the walk.
type Visit<'v> = &'v mut dyn FnMut(&str, &Leaf) -> ControlFlow<()>;

impl Trie {
    /// Calls `visit` for each filter.
    pub(in crate::table) fn walk(&self, visit: Visit<'_>) -> ControlFlow<()> {
        walk_child(&self.wildcards, &mut String::new(), visit)?;
        self.literals.walk(&mut |filter, leaf| visit(filter.as_str(), leaf))
    }
}

/// Visits the filters that begin with `path`, in which every token, including the first, has a leading dot.
fn walk_child(child: &Child, path: &mut String, visit: Visit<'_>) -> ControlFlow<()> {
    match child {
        Child::Nothing => ControlFlow::Continue(()),
        Child::Here(leaf) => visit_leaf(leaf, path, visit),
        Child::Tail(leaf) => with_token(path, ">", |path| visit_leaf(leaf, path, visit)),
        Child::Node(node) => {
            visit_leaf(&node.here, path, visit)?;
            with_token(path, ">", |path| visit_leaf(&node.tail, path, visit))?;
            with_token(path, "*", |path| walk_child(&node.star, path, visit))?;
            node.children.walk(&mut |token, child| {
                with_token(path, &String::from_utf8_lossy(token.text()), |path| walk_child(child, path, visit))
            })
        }
    }
}

fn visit_leaf(leaf: &Leaf, path: &str, visit: Visit<'_>) -> ControlFlow<()> {
    match path.strip_prefix('.') {
        Some(filter) if !leaf.is_empty() => visit(filter, leaf),
        _ => ControlFlow::Continue(()),
    }
}

/// Calls `walk` with one more token in the path.
fn with_token(path: &mut String, token: &str, walk: impl FnOnce(&mut String) -> ControlFlow<()>) -> ControlFlow<()> {
    let length = path.len();
    path.push('.');
    path.push_str(token);
    let flow = walk(path);
    path.truncate(length);
    flow
}
