//! Records in the signed rules which *edges* (connections between brokers) are metered, that is, paid by the byte.
//!
//! The encoding of the bundle's head cannot be extended, so each tenant's section lists which of the tenant's edges are
//! metered.

use std::collections::BTreeSet;

use super::extensions::METERED_EDGES;
use super::{Bundle, Extension, Section};
use crate::name::Label;

impl Section {
    /// Returns the names of the tenant's edges whose links are paid by the byte.
    pub fn metered_edges(&self) -> impl Iterator<Item = &str> {
        let names = self.extension(METERED_EDGES).and_then(|bytes| std::str::from_utf8(bytes).ok());
        names.into_iter().flat_map(|names| names.split(','))
    }

    /// Sets the [`Self::metered_edges`]. Omits the extension if there are none.
    pub fn set_metered_edges(&mut self, edges: &BTreeSet<&Label>) {
        self.extensions.retain(|extension| extension.kind != METERED_EDGES);
        if edges.is_empty() {
            return;
        }
        let names: Vec<_> = edges.iter().map(|name| name.as_str()).collect();
        self.extensions.push(Extension { kind: METERED_EDGES, critical: false, bytes: names.join(",").into_bytes() });
        self.extensions.sort_by_key(|extension| extension.kind);
    }
}

impl Bundle {
    /// Returns true if any section that this broker holds lists the edge as metered.
    #[must_use]
    pub fn is_metered(&self, edge: &Label) -> bool {
        self.sections().any(|section| section.metered_edges().any(|name| name == edge.as_str()))
    }
}
