//! The entry in the signed rules that names a tenant's *home*, which stores its streams. A home is one broker, or a
//! *cell* of brokers that share a database.
//!
//! The basic encoding of a section has a field for only one broker. A cell stores its first broker in that field, and
//! all its brokers in a critical extension. So a broker that does not support cells refuses the section, and the
//! encoding of other sections is unchanged.

use std::fmt;

use super::{BundleError, CELL, Extension, Section, StreamTerms};
use crate::limits::CELL_BROKERS_MAX;
use crate::name::NodeId;

/// Brokers that store a tenant's streams.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Home {
    /// One broker, with its embedded store.
    Broker(NodeId),
    /// Brokers with one database, of which one is active.
    Cell(Cell),
}

/// Brokers of a cell: 1 to [`CELL_BROKERS_MAX`], in strictly ascending order.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cell(Vec<NodeId>);

impl Home {
    /// Returns the cell of these brokers, or `None` if there are none or too many.
    #[must_use]
    pub fn cell(mut brokers: Vec<NodeId>) -> Option<Self> {
        brokers.sort_unstable();
        brokers.dedup();
        if brokers.is_empty() || brokers.len() > CELL_BROKERS_MAX {
            return None;
        }
        Some(Self::Cell(Cell(brokers)))
    }

    /// Returns the home's brokers, in ascending order. There is at least one.
    #[must_use]
    pub fn brokers(&self) -> &[NodeId] {
        match self {
            Self::Broker(broker) => std::slice::from_ref(broker),
            Self::Cell(Cell(brokers)) => brokers,
        }
    }

    /// Returns true if a broker belongs to the home.
    #[must_use]
    pub fn contains(&self, broker: &NodeId) -> bool {
        self.brokers().contains(broker)
    }

    /// Returns true for a cell, even if it has only one broker.
    #[must_use]
    pub const fn is_cell(&self) -> bool {
        matches!(self, Self::Cell(_))
    }

    /// Returns true if a broker can store the streams. It must belong to the home, and have a database exactly if the
    /// home is a cell.
    #[must_use]
    pub fn is_served_by(&self, broker: &NodeId, has_database: bool) -> bool {
        self.is_cell() == has_database && self.contains(broker)
    }

    /// Returns true if both homes have the same stored streams. A broker has only one database, so two cells with a
    /// common broker share their streams.
    #[must_use]
    pub fn shares_store_with(&self, other: &Self) -> bool {
        self.is_cell() == other.is_cell() && self.brokers().iter().any(|broker| other.contains(broker))
    }

    /// Returns the extension of a cell, which holds the comma-separated names of the brokers.
    fn to_extension(&self) -> Option<Extension> {
        let Self::Cell(Cell(brokers)) = self else { return None };
        let names: Vec<_> = brokers.iter().map(NodeId::to_string).collect();
        Some(Extension { kind: CELL, critical: true, bytes: names.join(",").into_bytes() })
    }

    /// Parses a cell from the comma-separated names of its brokers.
    #[must_use]
    pub fn parse_cell(names: &str) -> Option<Self> {
        // One name above the limit suffices for `cell` to refuse the list, and bounds the work.
        let brokers = names.split(',').take(CELL_BROKERS_MAX + 1).map(|name| NodeId::parse(name.trim()).ok());
        Self::cell(brokers.collect::<Option<_>>()?)
    }
}

impl From<NodeId> for Home {
    fn from(broker: NodeId) -> Self {
        Self::Broker(broker)
    }
}

/// Writes `r/a`, or `[r/a, r/b]` for a cell.
impl fmt::Display for Home {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Broker(broker) => broker.fmt(f),
            Self::Cell(Cell(brokers)) => {
                let names: Vec<_> = brokers.iter().map(NodeId::to_string).collect();
                write!(f, "[{}]", names.join(", "))
            }
        }
    }
}

impl Section {
    /// Sets the terms of the tenant's streams, together with the extension that their home needs.
    pub fn set_streams(&mut self, terms: Option<StreamTerms>) {
        self.extensions.retain(|extension| extension.kind != CELL);
        self.extensions.extend(terms.as_ref().and_then(|terms| terms.home.to_extension()));
        self.extensions.sort_by_key(|extension| extension.kind);
        self.streams = terms;
    }

    /// Completes the home of a decoded section from its extension. An extension that does not match the home is left
    /// for the bundle's validation to reject.
    pub fn complete_home(&mut self) {
        let names = self.extension(CELL).and_then(|bytes| std::str::from_utf8(bytes).ok());
        if let Some(cell) = names.and_then(Home::parse_cell)
            && let Some(terms) = &mut self.streams
            && terms.home.brokers().first() == cell.brokers().first()
        {
            terms.home = cell;
        }
    }

    /// Checks that the section has exactly the cell extension that its home requires.
    pub(super) fn check_home(&self) -> Result<(), BundleError> {
        let found = self.extensions.iter().find(|extension| extension.kind == CELL);
        let expected = self.streams.as_ref().and_then(|terms| terms.home.to_extension());
        if found == expected.as_ref() { Ok(()) } else { Err(BundleError::Cell(self.tenant.clone())) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{node, section};

    fn cell(names: &str) -> Home {
        Home::parse_cell(names).unwrap()
    }

    #[test]
    fn only_cells_with_a_common_broker_share_a_store() {
        assert!(cell("r/a,r/b").shares_store_with(&cell("r/b,r/c")));
        assert!(!cell("r/a,r/b").shares_store_with(&cell("r/c")));
        assert!(!cell("r/a").shares_store_with(&node("r/a").into()));
        assert!(Home::from(node("r/a")).shares_store_with(&node("r/a").into()));
    }

    #[test]
    fn a_cell_has_one_encoding_and_begins_with_the_plain_home() {
        let decoded = |plain: Option<&str>, critical, names: &str| {
            let mut section = section("acme", &[]);
            section.streams = plain.map(|home| StreamTerms::new(node(home)));
            section.extensions = vec![Extension { kind: CELL, critical, bytes: names.into() }];
            section.complete_home();
            section.check_home().ok().and(section.streams).map(|terms| terms.home)
        };
        assert_eq!(decoded(Some("r/a"), true, "r/a,r/b"), Some(cell("r/b, r/a")));
        assert_eq!(decoded(Some("r/a"), false, "r/a,r/b"), None);
        assert_eq!(decoded(Some("r/b"), true, "r/a,r/b"), None);
        assert_eq!(decoded(None, true, "r/a,r/b"), None);
        for names in ["", "r/b,r/a", "r/a,r/a", "r/a, r/b", "r/a,", "r/a,r/b,r/c,r/d,r/e,r/f,r/g,r/h,r/i"] {
            assert_eq!(decoded(Some("r/a"), true, names), None, "{names}");
        }
    }
}
