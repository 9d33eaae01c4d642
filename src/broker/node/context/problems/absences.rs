//! Tracks how long other brokers have been unreachable, and decides which of them are within their grace periods. It
//! does no I/O.
//!
//! Each outage gets a full grace period, unless the broker is flapping: it keeps returning too briefly to catch up. The
//! outages of such a *series* are added up, and the time between them is subtracted.

use std::collections::{BTreeMap, BTreeSet};

use glocal_core::time::{Time, UnixTime};

use crate::limits::BROKER_SILENT_SECONDS;

/// Time that a broker gets after its return to call the controller and to resume replication, in milliseconds.
const CATCH_UP_MS: u64 = BROKER_SILENT_SECONDS * 1000;
/// Minimum grace period for which an absence is saved across a restart of this broker, in seconds. Shorter periods
/// start again.
const DURABLE_PERIOD_S_MIN: u32 = 600;

/// Number of outages in a series that each get a full grace period. An upgrade may need a second restart.
const SERIES_FREE_OUTAGES: u32 = 2;

/// Name under which outages of a cell's database are tracked. It has no slash, so it cannot be a broker's name.
pub(crate) const DATABASE: &str = "database";

/// The brokers that are absent, or have just returned.
#[derive(Debug, Default)]
pub(crate) struct Absences {
    absent: BTreeMap<String, Absence>,
    /// The last absence of each broker that has returned less than [`CATCH_UP_MS`] ago.
    returned: BTreeMap<String, Return>,
}

#[derive(Clone, Copy, Debug)]
struct Return {
    at: Time,
    /// True if the broker returned within its grace period.
    was_in_time: bool,
    /// The series up to this return.
    series: Series,
}

/// Outages with short returns between them.
#[derive(Clone, Copy, Debug, Default)]
struct Series {
    outages: u32,
    /// Total time absent minus the time present in between, in seconds.
    excess_s: u64,
}

#[derive(Clone, Copy, Debug)]
struct Absence {
    since: Time,
    since_date: UnixTime,
    period_s: u32,
    /// The series before this absence.
    earlier: Series,
}

/// The outages that raise no alarm at one moment.
#[derive(Clone, Debug, Default)]
pub(crate) struct Grace {
    /// Grace period of the fabric, in milliseconds.
    pub(crate) fabric_ms: u64,
    /// Absent brokers within their periods, with the remaining seconds.
    pub(crate) away: BTreeMap<String, u64>,
    /// Brokers that have just returned in time, with the seconds that they have left to catch up.
    pub(crate) returning: BTreeMap<String, u64>,
    /// Brokers that have just returned, but whose series of outages has used up their period.
    pub(crate) flapping: BTreeSet<String>,
}

impl Grace {
    /// Returns the seconds for which the effects of a broker's outage still raise no alarm.
    pub(crate) fn left_s(&self, broker: &str) -> Option<u64> {
        self.away.get(broker).or_else(|| self.returning.get(broker)).copied()
    }

    pub(crate) fn covers(&self, broker: &str) -> bool {
        self.left_s(broker).is_some()
    }
}

impl Absences {
    /// Continues the absences that an earlier run has saved.
    pub(crate) fn resumed(saved: BTreeMap<String, UnixTime>) -> Self {
        let resume = |(broker, since_date)| {
            (broker, Absence { since: Time(0), since_date, period_s: 0, earlier: Series::default() })
        };
        Self { absent: saved.into_iter().map(resume).collect(), ..Self::default() }
    }

    /// Records the brokers that are absent now. `period_s` returns the grace period of a broker.
    pub(crate) fn note(&mut self, absent: BTreeSet<String>, period_s: impl Fn(&str) -> u32, now: Time, date: UnixTime) {
        let mut before = std::mem::take(&mut self.absent);
        for broker in absent {
            let period_s = period_s(&broker);
            let earlier = self.returned.remove(&broker).map(|returned| returned.series_at(now)).unwrap_or_default();
            let began = before.remove(&broker).unwrap_or(Absence { since: now, since_date: date, period_s, earlier });
            self.absent.insert(broker, Absence { period_s, ..began });
        }
        // The brokers left in `before` have returned. Without a grace period, each outage has already raised an alarm.
        for (broker, absence) in before.into_iter().filter(|(_, absence)| absence.period_s > 0) {
            let Series { outages, excess_s } = absence.earlier;
            let series =
                Series { outages: outages.saturating_add(1), excess_s: excess_s + absence.lasted_s(now, date) };
            self.returned.insert(broker, Return { at: now, was_in_time: absence.left_s(now, date).is_some(), series });
        }
        self.returned.retain(|_, returned| now < returned.at.plus_millis(CATCH_UP_MS));
    }

    /// Returns the outages that raise no alarm now.
    pub(crate) fn grace(&self, fabric_s: u32, now: Time, date: UnixTime) -> Grace {
        let mut grace = Grace { fabric_ms: u64::from(fabric_s) * 1000, ..Grace::default() };
        for (broker, absence) in &self.absent {
            if let Some(left_s) = absence.left_s(now, date) {
                grace.away.insert(broker.clone(), left_s);
            }
        }
        for (broker, returned) in &self.returned {
            if returned.was_in_time {
                let left_s = returned.at.plus_millis(CATCH_UP_MS).micros_since(now).div_ceil(1_000_000);
                grace.returning.insert(broker.clone(), left_s);
            } else if returned.series.outages > SERIES_FREE_OUTAGES && broker != DATABASE {
                grace.flapping.insert(broker.clone());
            }
        }
        grace
    }

    /// Returns the start of each absence that must survive a restart.
    pub(crate) fn durable(&self) -> BTreeMap<String, UnixTime> {
        let long = self.absent.iter().filter(|(_, absence)| absence.period_s >= DURABLE_PERIOD_S_MIN);
        long.map(|(broker, absence)| (broker.clone(), absence.since_date)).collect()
    }
}

impl Absence {
    /// Returns the remaining grace period in seconds, or `None` if it has expired.
    fn left_s(&self, now: Time, date: UnixTime) -> Option<u64> {
        let earlier_s = if self.earlier.outages >= SERIES_FREE_OUTAGES { self.earlier.excess_s } else { 0 };
        u64::from(self.period_s).checked_sub(earlier_s + self.lasted_s(now, date)).filter(|left_s| *left_s > 0)
    }

    /// Returns the duration of the absence by the clock that has advanced more. The monotonic clock misses restarts,
    /// and the wall clock can be set back.
    fn lasted_s(&self, now: Time, date: UnixTime) -> u64 {
        let by_date_s = u64::try_from(date.0.saturating_sub(self.since_date.0)).unwrap_or(0);
        by_date_s.max(now.micros_since(self.since) / 1_000_000)
    }
}

impl Return {
    /// Returns the series that an absence continues if it begins `now`. After [`CATCH_UP_MS`], a new series begins.
    fn series_at(self, now: Time) -> Series {
        if now >= self.at.plus_millis(CATCH_UP_MS) {
            return Series::default();
        }
        let present_s = now.micros_since(self.at) / 1_000_000;
        Series { excess_s: self.series.excess_s.saturating_sub(present_s), ..self.series }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the rest of a period of 1,000 s.
    fn left_s(absences: &mut Absences, is_absent: bool, uptime_s: u64, date: i64) -> Option<u64> {
        let now = Time::from_millis(uptime_s * 1000);
        absences.note(is_absent.then(|| "ship".to_owned()).into_iter().collect(), |_| 1000, now, UnixTime(date));
        absences.grace(0, now, UnixTime(date)).left_s("ship")
    }

    #[test]
    fn each_outage_has_its_own_period_and_a_return_has_time_to_catch_up() {
        let absences = &mut Absences::default();
        assert_eq!(left_s(absences, true, 0, 0), Some(1000));
        assert_eq!(left_s(absences, false, 900, 900), Some(120));
        assert_eq!(left_s(absences, false, 1020, 1020), None);
        assert_eq!(left_s(absences, true, 2000, 2000), Some(1000));
        assert_eq!(left_s(absences, true, 3000, 3000), None);
        assert_eq!(left_s(absences, false, 3001, 3001), None, "the alarm ends when the broker has called");
    }

    /// Returns the first second from which a site with a period of a minute is always an alarm, within an hour of this
    /// rhythm.
    fn alarm_from_s(down_s: u64, up_s: u64) -> Option<u64> {
        let mut absences = Absences::default();
        let mut from_s = None;
        for second in 0..3_600 {
            let (now, date) = (Time::from_millis(second * 1000), UnixTime(i64::try_from(second).unwrap()));
            let is_absent = second % (down_s + up_s) < down_s;
            absences.note(is_absent.then(|| "site".to_owned()).into_iter().collect(), |_| 60, now, date);
            let grace = absences.grace(60, now, date);
            let is_alarm = if is_absent { !grace.covers("site") } else { grace.flapping.contains("site") };
            from_s = if is_alarm { from_s.or(Some(second)) } else { None };
        }
        from_s
    }

    #[test]
    fn outages_add_up_if_a_broker_is_absent_most_of_the_time() {
        assert_eq!(alarm_from_s(40, 6), Some(92));
        assert!(alarm_from_s(40, 30).is_some_and(|from_s| from_s < 600));
        assert_eq!([alarm_from_s(20, 30), alarm_from_s(55, 125)], [None; 2]);
    }

    #[test]
    fn neither_a_restart_nor_a_clock_that_is_set_back_extends_a_period() {
        let mut first = Absences::default();
        left_s(&mut first, true, 0, 5000);
        assert_eq!(left_s(&mut first, true, 400, 0), Some(600));
        let mut second = Absences::resumed(first.durable());
        assert_eq!(left_s(&mut second, true, 0, 5700), Some(300));
    }
}
