//! Closes a broker's usage record when the date changes, and withdraws stored sizes from days that resulted only from a
//! wrong clock.
//!
//! A message that is counted on a wrong day is still counted only once. But a stored size on a wrong day would be
//! billed as an additional day.

use super::{Day, Record};

/// The broker's last change of date, which is needed to recognise a correction of the clock.
#[derive(Debug, Default)]
pub struct Calendar {
    /// The day before the latest change, unless that change was a correction of the clock.
    previous_day: Option<Day>,
}

impl Calendar {
    /// Changes the date to `next`. Returns the record `closed`, and records for the days between it and `next`, which
    /// get the stored sizes of `latest`.
    pub fn change_day(
        &mut self,
        mut closed: Record,
        latest: &Record,
        next: Day,
        random: impl FnMut() -> u32,
    ) -> Vec<Record> {
        let day = closed.heading.day;
        // A correction returns to the previous date, or to the day after it if midnight passed while the clock was
        // wrong.
        let is_correction = self.previous_day.is_some_and(|from| (0..=1).contains(&(next.0 - from.0)));
        self.previous_day = if !is_correction && next != day { Some(day) } else { None };
        let mut records = latest.sizes_with_heading(closed.heading).fill_downtime(next, random);
        if is_correction || next < day {
            closed.withdraw_sizes();
            records.iter_mut().for_each(Record::withdraw_sizes);
        }
        records.push(closed);
        records
    }
}
