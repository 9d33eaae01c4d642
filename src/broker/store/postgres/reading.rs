//! Reads rows from PostgreSQL, and merges them with the *memtable*, the changes in memory since the last checkpoint.
//!
//! The memtable belongs to the snapshot, but the table may already contain a later checkpoint. So each row reflects its
//! state at some moment during the read. The data keys in the snapshot's head can decrypt all these rows, because a
//! change of the head waits for the older snapshots.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

use bytes::Bytes;
use glocal_stream::store::{KeyRange, Row, Rows};
use tokio_postgres::types::Type;

use super::failure::{column, number};
use super::lease::FencingToken;
use super::statement::Call;
use super::{Postgres, StatementLength, View};
use crate::StoreError;
use crate::address::{Address, address, key_in};
use crate::embedded::snapshot::advance_past;
use crate::limits::{PAGE_BYTES_MAX, PAGE_RANGES_MAX, PAGE_ROWS_MAX};

/// Factor by which each statement of a read may return more bytes than the previous one.
const PAGE_GROWTH_FACTOR: usize = 4;

const READ: Call = Call { function: "glocal_read", columns: "part, key, value" };

/// State of the store after one commit.
pub(crate) struct Snapshot<'a> {
    pub(super) store: &'a Postgres,
    pub(crate) view: View,
}

/// Range of the table's keys.
pub(super) struct Bounds {
    pub(super) start: Vec<u8>,
    pub(super) end: Vec<u8>,
    pub(super) is_backward: bool,
}

/// Result of one statement.
pub(super) struct Page {
    /// Position of the range, key, and value.
    pub(super) rows: Vec<(usize, Vec<u8>, Bytes)>,
    /// True if more rows may follow the last one.
    pub(super) is_truncated: bool,
}

impl Snapshot<'_> {
    /// Reads encrypted rows, with the rules of [`glocal_stream::store::Store::read`].
    pub(crate) fn rows(&self, space: u64, ranges: &[KeyRange], bytes_max: usize) -> Result<Rows, StoreError> {
        let memtable = &self.view.memtable;
        let mut unread: VecDeque<_> = ranges.iter().copied().filter(|range| range.start < range.end).collect();
        let mut rows = Vec::new();
        let mut bytes = 0;
        let mut page_bytes_min = 1;
        'pages: while !unread.is_empty() && (bytes < bytes_max || rows.is_empty()) {
            let page_bytes = bytes_max.saturating_sub(bytes).max(page_bytes_min);
            // The memtable may hide all rows of a page. Growing pages keep the number of statements small.
            page_bytes_min = page_bytes.saturating_mul(PAGE_GROWTH_FACTOR);
            for (covered, mut found) in self.stored_page(space, &unread, page_bytes)? {
                let Some(rest) = unread.front_mut() else { break };
                found.extend(memtable.rows(space, covered).map(|(key, value)| Row { key, value: value.clone() }));
                found.sort_by(|a, b| if covered.is_backward { b.key.cmp(&a.key) } else { a.key.cmp(&b.key) });
                for row in found {
                    if bytes >= bytes_max && !rows.is_empty() {
                        break 'pages;
                    }
                    advance_past(rest, row.key);
                    bytes += row.value.len();
                    rows.push(row);
                }
                if covered.is_backward {
                    rest.end = covered.start;
                } else {
                    rest.start = covered.end;
                }
                if rest.start >= rest.end {
                    unread.pop_front();
                }
            }
        }
        Ok(Rows { rows, rest: unread.into() })
    }

    /// Returns the spaces with rows that are not in `named`. Only the gaps between the named spaces are read, so most
    /// stores need a single statement.
    pub(crate) fn spaces_except(&self, named: &BTreeSet<u64>) -> Result<BTreeSet<u64>, StoreError> {
        let mut found: BTreeSet<_> = self.view.memtable.spaces().filter(|space| !named.contains(space)).collect();
        // Space 0 has the catalog.
        let starts = [1].into_iter().chain(named.iter().map(|space| space.saturating_add(1)));
        let ends = named.iter().copied().chain([u64::MAX]);
        let mut gaps: VecDeque<_> =
            starts.zip(ends).filter(|(start, end)| start < end).map(|(start, end)| start..end).collect();
        let bounds = |gap: &Range<u64>| Bounds {
            start: gap.start.to_be_bytes().into(),
            end: gap.end.to_be_bytes().into(),
            is_backward: false,
        };
        while !gaps.is_empty() {
            let requested: Vec<_> = gaps.iter().take(PAGE_RANGES_MAX).map(bounds).collect();
            // A size limit of one byte returns only the first row in any of the gaps.
            let page = self.store.read_page(self.view.token, &requested, 1)?;
            let Some((part, key, _)) = page.rows.first() else {
                gaps.drain(..requested.len());
                continue;
            };
            gaps.drain(..requested.len().min(*part));
            let Some(gap) = gaps.pop_front() else { break };
            // A key that is too short has no space.
            let space = key.first_chunk().copied().map(u64::from_be_bytes).filter(|space| gap.contains(space));
            if let Some(space) = space {
                found.insert(space);
                gaps.push_front(space + 1..gap.end);
            }
        }
        Ok(found)
    }

    /// Returns the first ranges, each with its stored rows that the memtable does not hide. The last range may be
    /// shortened.
    fn stored_page(
        &self,
        space: u64,
        ranges: &VecDeque<KeyRange>,
        bytes_max: usize,
    ) -> Result<Vec<(KeyRange, Vec<Row>)>, StoreError> {
        let memtable = &self.view.memtable;
        let mut parts: Vec<_> = ranges.iter().take(PAGE_RANGES_MAX).map(|range| (*range, Vec::new())).collect();
        let mut positions = Vec::new();
        let mut requested = Vec::new();
        for (position, (range, _)) in parts.iter().enumerate() {
            if let Some(KeyRange { start, end, is_backward }) = memtable.skip_deleted(space, *range) {
                positions.push(position);
                requested.push(Bounds {
                    start: address(space, start).into(),
                    end: address(space, end).into(),
                    is_backward,
                });
            }
        }
        if requested.is_empty() {
            return Ok(parts);
        }

        let page = self.store.read_page(self.view.token, &requested, bytes_max)?;
        let damaged = || StoreError::Corrupted("a key in the table glocal_rows is damaged".to_owned());
        let mut last = None;
        for (part, key, value) in page.rows {
            let position = *positions.get(part).ok_or_else(damaged)?;
            let (range, rows) = parts.get_mut(position).ok_or_else(damaged)?;
            let key = Address::try_from(key).ok().and_then(|address| key_in(space, &address));
            let key = key.filter(|key| range.contains(key)).ok_or_else(damaged)?;
            if !memtable.hides(space, key) {
                rows.push(Row { key, value });
            }
            last = Some((position, key));
        }
        if page.is_truncated
            && let Some((position, key)) = last
        {
            parts.truncate(position + 1);
            match parts.last_mut() {
                Some((range, _)) if range.is_backward => range.start = key,
                Some((range, _)) => range.end = key.next(),
                None => {}
            }
        }
        Ok(parts)
    }
}

impl Postgres {
    /// Reads rows of the table until they total `bytes_max` bytes. Returns at least one row if any exists.
    pub(super) fn read_page(
        &self,
        token: FencingToken,
        ranges: &[Bounds],
        bytes_max: usize,
    ) -> Result<Page, StoreError> {
        let starts: Vec<_> = ranges.iter().map(|range| range.start.as_slice()).collect();
        let ends: Vec<_> = ranges.iter().map(|range| range.end.as_slice()).collect();
        let backward: Vec<_> = ranges.iter().map(|range| range.is_backward).collect();
        let bytes_max = bytes_max.clamp(1, PAGE_BYTES_MAX);
        let limits = [bytes_max, PAGE_ROWS_MAX].map(|limit| (limit as u64).cast_signed());
        let values = [
            (&starts as _, Type::BYTEA_ARRAY),
            (&ends as _, Type::BYTEA_ARRAY),
            (&backward as _, Type::BOOL_ARRAY),
            (&limits[0] as _, Type::INT8),
            (&limits[1] as _, Type::INT8),
        ];

        let mut rows = Vec::new();
        let mut bytes = 0;
        for row in
            self.call(token, READ, &values, StatementLength::Long).map_err(|failure| self.store_error(failure))?
        {
            let value = Bytes::copy_from_slice(column(&row, 2)?);
            bytes += value.len();
            rows.push((usize::try_from(number(&row, 0)?).unwrap_or(usize::MAX), column(&row, 1)?, value));
        }
        Ok(Page { is_truncated: bytes >= bytes_max || rows.len() >= PAGE_ROWS_MAX, rows })
    }
}
