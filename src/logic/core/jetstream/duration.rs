//! Parses durations in Go's syntax, which JetStream uses in headers and requests.

/// Parses a duration such as `1h30m` or `1.5s` into nanoseconds.
#[must_use]
pub fn duration_ns(text: &str) -> Option<u64> {
    const UNITS: [(&str, f64); 7] =
        [("ns", 1e-9), ("us", 1e-6), ("µs", 1e-6), ("ms", 1e-3), ("s", 1.0), ("m", 60.0), ("h", 3600.0)];
    let mut text = text.strip_prefix('+').unwrap_or(text);
    let mut seconds = 0.0;
    while !text.is_empty() {
        let unit_start = text.find(|c: char| !c.is_ascii_digit() && c != '.')?;
        let (number, rest) = text.split_at(unit_start);
        // The first match wins, so "ms" must precede "m" in `UNITS`.
        let (rest, unit) = UNITS.iter().find_map(|(name, unit)| Some((rest.strip_prefix(name)?, unit)))?;
        seconds += number.parse::<f64>().ok()? * unit;
        text = rest;
    }
    std::time::Duration::try_from_secs_f64(seconds).ok()?.as_nanos().try_into().ok()
}
