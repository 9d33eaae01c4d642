//! Tracks since when other brokers are out of reach, and decides which of them are within their grace periods. It does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use glocal_core::time::{Time, UnixTime};

use crate::limits::BROKER_SILENT_SECONDS;

/// Time that a broker gets after its return to call the controller and to resume replication, in milliseconds.
const RETURN_MS: u64 = BROKER_SILENT_SECONDS * 1000;
/// Shortest grace period whose absences must survive a restart of this broker, in seconds. Shorter ones begin again.
const DURABLE_PERIOD_S_MIN: u32 = 600;

/// Name under which a cell's database is absent. It has no slash, so it is no broker's name.
pub(crate) const DATABASE: &str = "database";

/// The brokers that are absent, or have just returned.
#[derive(Debug, Default)]
pub(crate) struct Absences {
    absent: BTreeMap<String, Absence>,
    /// Time of each recent return that was within the grace period.
    returned: BTreeMap<String, Time>,
}

#[derive(Clone, Copy, Debug)]
struct Absence {
    since: Time,
    since_date: UnixTime,
    period_s: u32,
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
}

impl Grace {
    /// Returns the seconds for which the effects of a broker's outage are still no problem.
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
        let resume = |(broker, since_date)| (broker, Absence { since: Time(0), since_date, period_s: 0 });
        Self { absent: saved.into_iter().map(resume).collect(), ..Self::default() }
    }

    /// Records the brokers that are absent now. `period_s` returns the grace period of a broker.
    pub(crate) fn note(&mut self, absent: BTreeSet<String>, period_s: impl Fn(&str) -> u32, now: Time, date: UnixTime) {
        let mut before = std::mem::take(&mut self.absent);
        for broker in absent {
            let period_s = period_s(&broker);
            let began = before.remove(&broker).unwrap_or(Absence { since: now, since_date: date, period_s });
            self.returned.remove(&broker);
            self.absent.insert(broker, Absence { period_s, ..began });
        }
        let in_time = before.into_iter().filter(|(_, absence)| absence.left_s(now, date).is_some());
        self.returned.extend(in_time.map(|(broker, _)| (broker, now)));
        self.returned.retain(|_, at| now < at.plus_millis(RETURN_MS));
    }

    /// Returns the outages that raise no alarm now.
    pub(crate) fn grace(&self, fabric_s: u32, now: Time, date: UnixTime) -> Grace {
        let away =
            self.absent.iter().filter_map(|(broker, absence)| Some((broker.clone(), absence.left_s(now, date)?)));
        let left_s = |at: &Time| at.plus_millis(RETURN_MS).micros_since(now).div_ceil(1_000_000);
        let returning = self.returned.iter().map(|(broker, at)| (broker.clone(), left_s(at)));
        Grace { fabric_ms: u64::from(fabric_s) * 1000, away: away.collect(), returning: returning.collect() }
    }

    /// Returns the start of each absence that must survive a restart.
    pub(crate) fn durable(&self) -> BTreeMap<String, UnixTime> {
        let long = self.absent.iter().filter(|(_, absence)| absence.period_s >= DURABLE_PERIOD_S_MIN);
        long.map(|(broker, absence)| (broker.clone(), absence.since_date)).collect()
    }
}

impl Absence {
    /// Uses the clock that has advanced more. The monotonic clock misses restarts, and the wall clock can be set back.
    fn left_s(&self, now: Time, date: UnixTime) -> Option<u64> {
        let by_date_s = u64::try_from(date.0.saturating_sub(self.since_date.0)).unwrap_or(0);
        let lasted_s = by_date_s.max(now.micros_since(self.since) / 1_000_000);
        u64::from(self.period_s).checked_sub(lasted_s).filter(|left_s| *left_s > 0)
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

    #[test]
    fn neither_a_restart_nor_a_clock_that_is_set_back_extends_a_period() {
        let mut first = Absences::default();
        left_s(&mut first, true, 0, 5000);
        assert_eq!(left_s(&mut first, true, 400, 0), Some(600));
        let mut second = Absences::resumed(first.durable());
        assert_eq!(left_s(&mut second, true, 0, 5700), Some(300));
    }
}
