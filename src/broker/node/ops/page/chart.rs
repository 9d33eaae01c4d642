//! Time series for a chart on the dashboard: a total over the last minutes, and its largest parts.

use std::collections::{BTreeMap, VecDeque};

use glocal_core::time::Time;
use serde_json::{Value, json};

use super::table::smallest_by;
use crate::limits::{PAGE_HISTORY_MS, PAGE_LEADERS_MAX, PAGE_SAMPLE_MS_MIN};

/// Number of parts that a chart shows. More colours cannot be told apart.
const LINES_MAX: usize = 5;

/// Samples of the last [`PAGE_HISTORY_MS`], the oldest first.
#[derive(Debug, Default)]
pub(super) struct Chart(VecDeque<Point>);

#[derive(Debug)]
struct Point {
    at: Time,
    total: f64,
    /// The [`PAGE_LEADERS_MAX`] largest parts, with their names.
    leaders: Vec<(String, f64)>,
}

impl Chart {
    /// Adds a sample. `name` is called only for the largest parts.
    pub(super) fn add<P>(
        &mut self,
        at: Time,
        total: f64,
        parts: impl Iterator<Item = (P, f64)>,
        name: impl Fn(P) -> String,
    ) {
        let parts = parts.filter(|(_, value)| *value > 0.0);
        let leaders = smallest_by(parts, PAGE_LEADERS_MAX, |(_, one), (_, other)| other.total_cmp(one));
        let leaders = leaders.into_iter().map(|(part, value)| (name(part), value)).collect();
        self.0.retain(|point| at < point.at.plus_millis(PAGE_HISTORY_MS));
        self.0.push_back(Point { at, total, leaders });
    }

    /// Returns true if the last sample is old enough for another one. This limits the number of samples.
    pub(super) fn is_due(&self, now: Time) -> bool {
        self.0.back().is_none_or(|last| now >= last.at.plus_millis(PAGE_SAMPLE_MS_MIN))
    }

    /// Returns the ages of the samples, their totals, and the lines of the parts with the highest peaks or the latest
    /// lead.
    pub(super) fn report(&self, now: Time) -> Value {
        let points: Vec<_> = self.0.iter().filter(|point| now < point.at.plus_millis(PAGE_HISTORY_MS)).collect();
        let line = |name: &str| {
            let values: Vec<_> = points.iter().map(|point| point.part(name).map(rounded)).collect();
            json!({ "name": name, "values": values })
        };
        json!({
            "ages_ms": points.iter().map(|point| now.micros_since(point.at) / 1000).collect::<Vec<_>>(),
            "total": points.iter().map(|point| rounded(point.total)).collect::<Vec<_>>(),
            "lines": shown_names(&points).into_iter().map(line).collect::<Vec<_>>(),
        })
    }
}

impl Point {
    /// Returns the value of a part, or `None` if it was too small to be kept.
    fn part(&self, name: &str) -> Option<f64> {
        if let Some((_, value)) = self.leaders.iter().find(|(leader, _)| leader == name) {
            return Some(*value);
        }
        // A list that is not full has every non-zero part.
        if self.leaders.len() < PAGE_LEADERS_MAX { Some(0.0) } else { None }
    }
}

/// Returns the names of the lines to show. They always include the currently largest part, so that a past flood cannot
/// hide a smaller, ongoing one.
fn shown_names<'p>(points: &[&'p Point]) -> Vec<&'p str> {
    let mut peaks = BTreeMap::new();
    for (name, value) in points.iter().flat_map(|point| &point.leaders) {
        let peak = peaks.entry(name.as_str()).or_insert(0.0);
        *peak = value.max(*peak);
    }
    if let Some((leader, _)) = points.last().and_then(|point| point.leaders.first()) {
        peaks.insert(leader, f64::INFINITY);
    }
    let highest =
        smallest_by(peaks.into_iter(), LINES_MAX, |one, other| other.1.total_cmp(&one.1).then(one.0.cmp(other.0)));
    highest.into_iter().map(|(name, _)| name).collect()
}

/// Rounds to one decimal, which keeps the JSON short.
fn rounded(value: f64) -> f64 {
    (value * 10.0).round() / 10.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chart_shows_the_present_leader_and_past_peaks_and_forgets_old_samples() {
        let mut chart = Chart::default();
        let many = (1..=100).map(|number| (number, f64::from(number)));
        chart.add(Time(0), 5050.0, many, |number| format!("t{number}"));
        chart.add(Time::from_millis(2000), 0.5, [("new", 0.5)].into_iter(), str::to_owned);

        let report = chart.report(Time::from_millis(3000));
        assert_eq!(report["ages_ms"], json!([3000, 1000]));
        assert_eq!(report["lines"][0], json!({ "name": "new", "values": [null, 0.5] }));
        assert_eq!(report["lines"][1], json!({ "name": "t100", "values": [100.0, 0.0] }));
        assert_eq!(report["lines"].as_array().unwrap().len(), LINES_MAX);

        assert_eq!(chart.report(Time::from_millis(PAGE_HISTORY_MS))["total"], json!([0.5]));
        chart.add(Time::from_millis(PAGE_HISTORY_MS), 0.0, std::iter::empty(), str::to_owned);
        assert_eq!(chart.0.len(), 2);
    }
}
