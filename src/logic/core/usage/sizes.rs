//! Chooses the stored sizes of one broker on one day, for which a wrong clock or a restore can leave conflicting
//! records.

use hashbrown::HashMap;

use super::{Heading, RecordEnd};

/// Bytes in each store, by the index of its sum and the number of the store's name.
pub(super) type Sizes = HashMap<(usize, usize), u64>;

/// Stored sizes in one broker's records for one day.
#[derive(Debug, Default)]
pub(super) struct DaySizes {
    /// The highest sizes that the broker has measured, if it ran on that day.
    measured: Option<Sizes>,
    /// The lowest sizes that the broker has carried over, if it assumed that it was not running on that day.
    carried: Option<Sizes>,
}

impl DaySizes {
    /// Adds the sizes of one record. Ignores a record whose sizes were withdrawn, which the size 0 marks.
    pub(super) fn add(&mut self, heading: Heading, sizes: Sizes) {
        let is_withdrawn = sizes.values().any(|bytes| *bytes == 0);
        if is_withdrawn {
            return;
        }
        // Records for days of downtime are created closed, and never change.
        let is_downtime = heading.revision == 0 && matches!(heading.ending, RecordEnd::Stopped | RecordEnd::Unknown);
        if !is_downtime {
            raise_peaks(self.measured.get_or_insert_default(), sizes);
        } else if let Some(carried) = &mut self.carried {
            for (store, bytes) in carried {
                *bytes = sizes.get(store).copied().unwrap_or(0).min(*bytes);
            }
        } else {
            self.carried = Some(sizes);
        }
    }

    /// Returns the measured sizes, or the carried ones if the broker has measured none.
    pub(super) fn chosen(self) -> Sizes {
        self.measured.or(self.carried).unwrap_or_default()
    }
}

/// Keeps the higher size of each store.
pub(super) fn raise_peaks(peaks: &mut Sizes, sizes: impl IntoIterator<Item = ((usize, usize), u64)>) {
    for (store, bytes) in sizes {
        let peak = peaks.entry(store).or_default();
        *peak = bytes.max(*peak);
    }
}
