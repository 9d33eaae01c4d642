//! Ends a broker's record when its clock shows another day, and keeps stored sizes off the days that only a wrong clock
//! has shown.
//!
//! A message that is counted on a wrong day is still counted once. A size on a wrong day would be billed in addition.

use super::{Day, Record};

/// Memory of how a broker has come to its present day.
#[derive(Debug, Default)]
pub struct Calendar {
    /// The day before the latest change, unless that change was a correction of the clock.
    came_from: Option<Day>,
}

impl Calendar {
    /// Returns the record that has ended, and those of the days between it and `next`. These get the sizes of `latest`.
    pub fn turn(&mut self, mut ended: Record, latest: &Record, next: Day, random: impl FnMut() -> u32) -> Vec<Record> {
        let day = ended.heading.day;
        // Midnight may pass while the clock is wrong.
        let is_correction = self.came_from.is_some_and(|from| (0..=1).contains(&(next.0 - from.0)));
        self.came_from = (!is_correction && next != day).then_some(day);
        let mut records = latest.sizes_under(ended.heading).fill_pause(next, random);
        if is_correction || next < day {
            ended.withdraw_sizes();
            records.iter_mut().for_each(Record::withdraw_sizes);
        }
        records.push(ended);
        records
    }
}
