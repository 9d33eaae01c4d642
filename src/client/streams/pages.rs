//! Joins the pages of a list that can change while it is read.
//!
//! The JetStream API pages by offset. A deletion before the offset would therefore hide an item, and a creation would
//! duplicate one. To prevent both, each page overlaps the end of the previous page, and only the items after the last
//! known item are added. If a page contains no known item, deletions have shifted the list by more than the overlap,
//! and the reader steps back.

use std::collections::BTreeSet;

use serde_json::Value;

/// Number of items by which a page overlaps the previous one. Short pages overlap by at most half.
const OVERLAP: usize = 8;

/// The items collected so far, and the offset of the next page.
#[derive(Debug, Default)]
pub(super) struct Pages {
    items: Vec<Value>,
    names: BTreeSet<String>,
    offset: usize,
    /// Number of items by which the offset steps back if the next page has no known item; 0 if that page has no
    /// overlap.
    stride: usize,
    /// Number of steps back so far. It is limited to the number of items, so that wrong responses cannot cause an
    /// endless loop.
    steps_back: usize,
    is_done: bool,
}

impl Pages {
    /// Returns `None` after the last page.
    pub(super) const fn next_offset(&self) -> Option<usize> {
        if self.is_done { None } else { Some(self.offset) }
    }

    /// Adds the page at [`Self::next_offset`] of a list that now has `total` items.
    pub(super) fn add(&mut self, page: Vec<Value>, total: u64) {
        let names = Vec::from_iter(page.iter().map(name_of));
        let last_known = names.iter().rposition(|name| name.as_ref().is_some_and(|name| self.names.contains(name)));
        let has_lost_position = last_known.is_none() && self.stride > 0 && self.offset > 0;
        if has_lost_position && self.steps_back < self.items.len() {
            self.steps_back += 1;
            self.offset = self.offset.saturating_sub(self.stride);
            return;
        }

        let length = page.len();
        // An overlap is useful only if its items can be recognised by name.
        let overlap = if names.iter().all(Option::is_some) { OVERLAP.min(length / 2) } else { 0 };
        let first_new = last_known.map_or(0, |known| known + 1);
        for (item, name) in page.into_iter().zip(names).skip(first_new) {
            self.names.extend(name);
            self.items.push(item);
        }
        let end = self.offset + length;
        // An empty page ends the list too, so that a wrong total cannot cause an endless loop.
        self.is_done = length == 0 || end as u64 >= total;
        self.offset = end - overlap;
        self.stride = if overlap > 0 { length - overlap } else { 0 };
    }

    pub(super) fn into_items(self) -> Vec<Value> {
        self.items
    }
}

/// Returns a key that identifies an item within its list, if the item has one.
fn name_of(item: &Value) -> Option<String> {
    if let Some(name) = item.as_str() {
        return Some(name.to_owned());
    }
    let keys = ["/name", "/config/name", "/stream", "/consumer", "/seq"];
    let parts = Vec::from_iter(keys.iter().filter_map(|key| item.pointer(key)).map(Value::to_string));
    if parts.is_empty() { None } else { Some(parts.join(" ")) }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Reads a list in pages of 256, and changes it after the first one.
    fn read(mut list: Vec<u64>, change: impl FnOnce(&mut Vec<u64>)) -> Vec<u64> {
        let (mut pages, mut change) = (Pages::default(), Some(change));
        while let Some(offset) = pages.next_offset() {
            pages.add(list.iter().skip(offset).take(256).map(|seq| json!({ "seq": seq })).collect(), list.len() as u64);
            change.take().into_iter().for_each(|change| change(&mut list));
        }
        pages.into_items().iter().map(|item| item["seq"].as_u64().unwrap()).collect()
    }

    #[test]
    fn an_item_that_stays_comes_once_whatever_changes_before_it() {
        for length in [0, 1, 256, 257, 1025, 10_001] {
            let all = Vec::from_iter(1000..1000 + length);
            assert_eq!(read(all.clone(), |_| ()), all);
            for count in [1, 8, 9, 255].map(|count: usize| count.min(all.len())) {
                assert_eq!(read(all.clone(), |list| drop(list.drain(..count))), all, "{length} - {count}");
                assert_eq!(
                    read(all.clone(), |list| drop(list.splice(..0, 0..count as u64))),
                    all,
                    "{length} + {count}"
                );
            }
        }
    }
}
