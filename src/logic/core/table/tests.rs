//! Tests of the table against the reference matcher of filters.

use crate::fixtures::filter;
use crate::mesh::interest::Members;
use crate::name::ClassSet;
use std::collections::BTreeSet;

use proptest::prelude::*;

use super::trie::Trie;
use super::*;

fn interest(broker: u32) -> RemoteInterest {
    RemoteInterest {
        broker: BrokerIndex(broker),
        queue: None,
        classes: ClassSet::ALL,
        observer: false,
        members: Members::ONE,
        list: 0,
    }
}

/// Visitor that pauses each search after a number of nodes.
struct Finds {
    brokers: Vec<u32>,
    nodes: usize,
}

impl<'t> Visitor<'t> for Finds {
    fn node(&mut self) -> ControlFlow<()> {
        let Some(nodes) = self.nodes.checked_sub(1) else { return ControlFlow::Break(()) };
        self.nodes = nodes;
        ControlFlow::Continue(())
    }

    fn leaf(&mut self, leaf: &'t Leaf, _: bool) -> ControlFlow<()> {
        self.brokers.extend(leaf.remotes_after(None).map(|r| r.broker.0));
        ControlFlow::Continue(())
    }
}

fn found(trie: &Trie, name: &str, named: bool, nodes: usize) -> Vec<u32> {
    let mut brokers = Vec::new();
    let mut bookmark = Bookmark::default();
    loop {
        let mut finds = Finds { brokers, nodes };
        let ended = trie.search(RawName::parse(name.as_bytes()).unwrap(), named, bookmark, &mut finds);
        brokers = finds.brokers;
        match ended {
            ControlFlow::Break(next) => bookmark = next,
            ControlFlow::Continue(()) => break,
        }
    }
    brokers.sort_unstable();
    brokers
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(512))]

    /// The trie finds exactly the matching filters, each once. Additions, removals and pauses of the search do not
    /// change this.
    #[test]
    fn the_trie_finds_exactly_the_matching_filters(
        history in prop::collection::vec((any::<bool>(), "(a|b|\\*)(\\.(a|b|\\*)){0,3}(\\.>)?|>"), 1..40),
        names in prop::collection::vec("(a|b|c)(\\.(a|b|c)){0,4}", 8),
        nodes in 1usize..6,
    ) {
        let mut trie = Trie::default();
        let mut held = BTreeSet::new();
        let mut filters: Vec<RawFilter> = Vec::new();
        for (add, text) in history {
            let filter = filter(&text);
            let number = filters.iter().position(|f| *f == filter).unwrap_or_else(|| { filters.push(filter.clone()); filters.len() - 1 });
            let remote = interest(u32::try_from(number).unwrap());
            let before = trie.clone();
            trie.update(&filter, |leaf| { if add { leaf.insert_remote(&remote) } else { leaf.remove_remote(&remote) } });
            if add { held.insert(number); } else { held.remove(&number); }
            prop_assert_eq!(trie.len(), held.len());
            drop(before);
        }
        for name in &names {
            let raw = RawName::parse(name.as_bytes()).unwrap();
            for named in [false, true] {
                let fits = |f: &RawFilter| f.matches(raw) && !(named && f.as_str().starts_with(['*', '>']));
                let expected: Vec<u32> = held.iter().filter(|n| fits(&filters[**n])).map(|n| u32::try_from(*n).unwrap()).collect();
                prop_assert_eq!(found(&trie, name, named, nodes), expected, "{} {}", name, named);
            }
        }
    }
}

#[test]
fn a_published_table_is_untouched_by_the_next() {
    let mut first = Table::default();
    let filter = filter("a.>");
    first.add_remote(&filter, &interest(1));
    let mut second = first.clone();
    second.remove_remote(&filter, &interest(1));
    assert_eq!((first.filters(), second.filters()), (1, 0));
}
