//! Summarizes several rounds of a benchmark as medians and ranges, in text and in JSON.

use serde_json::{Map, Value, json};

/// Returns the median, or zero for an empty list.
pub fn median(values: &[f64]) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let at = |index: usize| sorted.get(index).copied().unwrap_or_default();
    match sorted.len() {
        0 => 0.0,
        len if len % 2 == 1 => at(len / 2),
        len => f64::midpoint(at(len / 2 - 1), at(len / 2)),
    }
}

/// Returns the least and the greatest value, or zeros for an empty list.
pub fn min_and_max(values: &[f64]) -> (f64, f64) {
    let least = values.iter().copied().reduce(f64::min).unwrap_or_default();
    let greatest = values.iter().copied().reduce(f64::max).unwrap_or_default();
    (least, greatest)
}

/// Returns median, least and greatest for a line of text.
pub fn spread(values: &[f64], digits: usize) -> String {
    let (least, greatest) = min_and_max(values);
    format!("{:.digits$} ({least:.digits$}–{greatest:.digits$})", median(values))
}

/// Returns the values of several rounds as a JSON object.
pub fn rounds_json(values: &[f64]) -> Value {
    let (least, greatest) = min_and_max(values);
    json!({ "median": median(values), "min": least, "max": greatest, "rounds": values })
}

/// Returns the CPU per million operations, by process. Each round has a list of processes with their seconds.
pub fn cpu_json(rounds: &[Vec<(String, f64)>]) -> Value {
    let names = rounds.first().into_iter().flatten().map(|(name, _)| name);
    Value::Object(names.map(|name| (name.clone(), rounds_json(&cpu_of(rounds, name)))).collect::<Map<_, _>>())
}

/// Returns the same values as [`cpu_json`], as lines of text.
pub fn cpu_lines(rounds: &[Vec<(String, f64)>], unit: &str) -> Vec<String> {
    let names = rounds.first().into_iter().flatten().map(|(name, _)| name);
    names.map(|name| format!("  CPU of {name}: {} s {unit}", spread(&cpu_of(rounds, name), 2))).collect()
}

fn cpu_of(rounds: &[Vec<(String, f64)>], name: &str) -> Vec<f64> {
    rounds.iter().flatten().filter(|(known, _)| known == name).map(|(_, seconds)| *seconds).collect()
}

/// Returns a rate with a suitable unit.
pub fn per_second(value: f64, unit: &str) -> String {
    match value {
        v if v >= 1e9 => format!("{:.2} G{unit}/s", v / 1e9),
        v if v >= 1e6 => format!("{:.2} M{unit}/s", v / 1e6),
        v if v >= 1e3 => format!("{:.1} k{unit}/s", v / 1e3),
        v => format!("{v:.0} {unit}/s").replace("  ", " "),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_median_is_the_middle_or_between_the_two_middle_ones() {
        assert_eq!((median(&[]), median(&[3.0]), median(&[9.0, 1.0, 2.0])), (0.0, 3.0, 2.0));
        assert_eq!(median(&[4.0, 1.0, 2.0, 100.0]), 3.0);
        assert_eq!(spread(&[2.0, 1.25, 30.0], 1), "2.0 (1.2–30.0)");
        assert_eq!(spread(&[], 0), "0 (0–0)");
    }

    #[test]
    fn rates_are_short() {
        assert_eq!(per_second(12_345_678.0, "B"), "12.35 MB/s");
        assert_eq!((per_second(99.6, "B"), per_second(1_500.0, "")), ("100 B/s".to_owned(), "1.5 k/s".to_owned()));
    }
}
