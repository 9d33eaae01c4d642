//! Traverses the B-tree pages of redb's file as of one checkpoint, without redb and its cache, so that reads can skip
//! damaged pages.
//!
//! redb itself can only fail at a damaged page. A *walk* skips the page, and learns from the page's parent exactly
//! which addresses it held. Reads, the [quarantine](crate::quarantine) and the [copies of pages](crate::page_copies)
//! rely on this.

use std::io::{self, ErrorKind};
use std::ops::Range;

use glocal_stream::key::Kind;
use redb::BackendError;

use crate::address::{self, Address, address, space_of};
use crate::bookkeeping::read_header;
use crate::page::{Header, Page, PageRef, Table};
use crate::page_copies::Content;
use crate::verified::{PageSource, Verified};
use glocal_stream::store::KeyRange;
use redb::TableDefinition;

/// Tables after one checkpoint. A transaction of redb, or the lock of the database, must keep their pages from being
/// reused.
#[derive(Debug)]
pub(crate) struct Tree {
    file: Verified,
    header: Header,
}

/// Page of the tree, with the range of addresses that it and its descendants cover.
#[derive(Clone, Debug)]
struct Node {
    link: PageRef,
    addresses: Range<Address>,
}

/// Leaf of rows, or a damaged page with all leaves below it.
#[derive(Debug)]
pub(crate) struct Leaf {
    node: Node,
    /// `None` if the page is damaged.
    bytes: Option<Vec<u8>>,
}

impl Tree {
    /// Returns the tree of the last checkpoint. No checkpoint may run meanwhile.
    pub(crate) fn last(file: &Verified) -> Result<Self, BackendError> {
        Ok(Self { file: file.clone(), header: read_header(file)? })
    }

    /// Returns the leaves that may hold rows of a range, in ascending order, or in descending order if `is_backward`.
    pub(crate) fn leaves(
        &self,
        wanted: Range<Address>,
        is_backward: bool,
    ) -> impl Iterator<Item = Result<Leaf, BackendError>> {
        let mut stack = self.roots();
        std::iter::from_fn(move || {
            while let Some(node) = stack.pop() {
                let bytes = match self.load(node.link) {
                    Ok(Some((bytes, _))) => bytes,
                    Ok(None) => return Some(Ok(Leaf { node, bytes: None })),
                    Err(error) => return Some(Err(error)),
                };
                let page = node.page(&bytes);
                if page.is_leaf() && page.shape.table == Table::Rows {
                    return Some(Ok(Leaf { node, bytes: Some(bytes) }));
                }
                let mut children = node.children(page);
                children.retain(|child| child.leads_to(&wanted));
                if !is_backward {
                    children.reverse();
                }
                stack.extend(children);
            }
            None
        })
    }

    /// Reads all pages of rows, and returns true if none is damaged.
    pub(crate) fn is_undamaged(&self) -> Result<bool, BackendError> {
        self.leaves(address::ALL_ADDRESSES, false).try_fold(true, |is_whole, leaf| Ok(is_whole && !leaf?.is_lost()))
    }

    /// Updates the copies of the header and of the shared pages, and restores each page that is found damaged. If
    /// `is_thorough`, all shared pages are read, including those whose copy is up to date.
    pub(crate) fn copy_shared_pages(&self, is_thorough: bool) -> Result<(), BackendError> {
        let mut update = self.file.copies().update(is_thorough)?;
        update.add(0, &self.header.0, Content { checksum: 0, has_links: true })?;
        let mut stack = self.roots();
        while let Some(node) = stack.pop() {
            let Some(extent) = self.header.extent(node.link) else { continue };
            let kept = update.keep(extent.start, node.link.checksum);
            if kept.is_some_and(|content| !content.has_links) {
                continue;
            }
            let Some((bytes, origin)) = self.load(node.link)? else { continue };
            if origin == PageSource::Copy {
                self.file.restore(extent.start, &bytes)?;
            }
            let children = node.children(node.page(&bytes));
            if kept.is_none() {
                update.add(
                    extent.start,
                    &bytes,
                    Content { checksum: node.link.checksum, has_links: !children.is_empty() },
                )?;
            }
            stack.extend(children.into_iter().filter(Node::is_shared));
        }
        Ok(update.finish()?)
    }

    fn roots(&self) -> Vec<Node> {
        Vec::from_iter(self.header.tables().map(|link| Node { link, addresses: address::ALL_ADDRESSES }))
    }

    fn load(&self, link: PageRef) -> Result<Option<(Vec<u8>, PageSource)>, BackendError> {
        let Some(extent) = self.header.extent(link) else { return Ok(None) };
        let length = usize::try_from(extent.end - extent.start).map_err(|_| io::Error::from(ErrorKind::OutOfMemory))?;
        let mut bytes = vec![0; length];
        Ok(self.file.load(link, extent.start, &mut bytes)?.map(|origin| (bytes, origin)))
    }
}

impl Node {
    const fn page<'p>(&self, bytes: &'p [u8]) -> Page<'p> {
        Page { bytes, shape: self.link.shape }
    }

    /// Returns the children of this node. The children of a branch of rows divide its addresses at its separators.
    fn children(&self, page: Page<'_>) -> Vec<Self> {
        let links = page.links();
        if page.shape.table != Table::Rows {
            return links.into_iter().map(|link| Self { link, addresses: address::ALL_ADDRESSES }).collect();
        }

        let mut children = Vec::with_capacity(links.len());
        let mut start = self.addresses.start;
        for (position, link) in links.into_iter().enumerate() {
            let last = page.separator(position).and_then(|key| key.try_into().ok());
            let end = last.map_or(self.addresses.end, address::after);
            children.push(Self { link, addresses: start..end });
            start = end;
        }
        children
    }

    fn leads_to(&self, wanted: &Range<Address>) -> bool {
        matches!(self.link.shape.table, Table::List | Table::Rows)
            && self.addresses.start < wanted.end
            && wanted.start < self.addresses.end
    }

    /// Returns true if the page may hold rows of several kinds or streams, or catalog rows, which a home needs to open
    /// the tenant.
    fn is_shared(&self) -> bool {
        address::sole_kind(&self.addresses).is_none_or(Kind::is_catalog)
    }
}

impl Leaf {
    pub(crate) const fn addresses(&self) -> &Range<Address> {
        &self.node.addresses
    }

    pub(crate) const fn is_lost(&self) -> bool {
        self.bytes.is_none()
    }

    pub(crate) fn rows(&self) -> impl Iterator<Item = (Address, &[u8])> {
        let entries = self.bytes.iter().flat_map(|bytes| self.node.page(bytes).entries());
        entries.filter_map(|(key, value)| Some((key.try_into().ok()?, value)))
    }
}

pub(crate) const ROWS: TableDefinition<&Address, &[u8]> = TableDefinition::new("rows");

/// Returns the spaces that have rows on undamaged pages.
pub(crate) fn spaces(tree: &Tree) -> Result<Vec<u64>, redb::Error> {
    let mut spaces = Vec::new();
    // Space 0 never has rows.
    let mut next = Some(1);
    while let Some(from) = next {
        let first_space = |leaf: Leaf| leaf.rows().map(|(address, _)| space_of(&address)).find(|space| *space >= from);
        let mut leaves = tree.leaves(address(from, KeyRange::ALL.start)..address::ALL_ADDRESSES.end, false);
        let Some(space) = leaves.find_map(|leaf| leaf.map(first_space).transpose()).transpose()? else { break };
        spaces.push(space);
        next = space.checked_add(1);
    }
    Ok(spaces)
}
