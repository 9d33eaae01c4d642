//! Joins the pages of a list that can change while it is read.
//!
//! The JetStream API pages by offset. So a deletion before the offset would hide an item, and a creation would repeat
//! one. Each page therefore begins a little before the end of the previous one, and counts only from the last known
//! item on.

use std::collections::BTreeSet;

use serde_json::Value;

/// Number of items that a page repeats, unless pages are short.
const OVERLAP: usize = 8;

/// The items so far, and the place of the next page.
#[derive(Debug, Default)]
pub(super) struct Pages {
    items: Vec<Value>,
    names: BTreeSet<String>,
    offset: usize,
    /// Distance of a step back; 0 if the next page need not have a known item.
    stride: usize,
    /// Steps back so far. They stay below the number of items, so that wrong answers cannot keep the list going.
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
        if last_known.is_none() && self.stride > 0 && self.offset > 0 && self.steps_back < self.items.len() {
            self.steps_back += 1;
            self.offset = self.offset.saturating_sub(self.stride);
            return;
        }

        let length = page.len();
        let overlap = if names.iter().all(Option::is_some) { OVERLAP.min(length / 2) } else { 0 };
        for (item, name) in page.into_iter().zip(names).skip(last_known.map_or(0, |known| known + 1)) {
            self.names.extend(name);
            self.items.push(item);
        }
        let end = self.offset + length;
        // An empty page ends the list too, so that a wrong total cannot keep it going.
        self.is_done = length == 0 || end as u64 >= total;
        self.offset = end - overlap;
        self.stride = if overlap > 0 { length - overlap } else { 0 };
    }

    pub(super) fn into_items(self) -> Vec<Value> {
        self.items
    }
}

/// Returns a text that tells an item from the others of its list, if it has one.
fn name_of(item: &Value) -> Option<String> {
    let keys = ["/name", "/config/name", "/stream", "/consumer", "/seq"];
    let parts = Vec::from_iter(keys.iter().filter_map(|key| item.pointer(key)).map(Value::to_string));
    item.as_str().map(str::to_owned).or_else(|| (!parts.is_empty()).then(|| parts.join(" ")))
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
