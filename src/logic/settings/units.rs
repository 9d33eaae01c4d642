//! Parses human-readable sizes, bit rates, durations and times. All settings and flags use these parsers.
//! [`exact_size`] formats a size so that it parses back unchanged.
//!
//! An ambiguous form, such as `10G` or a time without a zone, is refused with an error that explains both meanings.

use std::time::Duration;

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use toml::value::Datetime;

/// One microsecond.
pub const MICROSECOND: Duration = Duration::from_micros(1);
/// One millisecond.
pub const MILLISECOND: Duration = Duration::from_millis(1);
/// One second.
pub const SECOND: Duration = Duration::from_secs(1);
/// One day.
pub const DAY: Duration = Duration::from_secs(86_400);

/// Reason why a text is not a size, a rate, a duration or a time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UnitError {
    /// The text has an invalid form, or its value is too large. The caller must describe the values that it accepts.
    Malformed,
    /// The text has no single exact value. The reason continues a sentence that begins with the text.
    Ambiguous(String),
}

impl UnitError {
    /// Returns the reason, or `otherwise` for a malformed text.
    #[must_use]
    pub fn reason_or(self, otherwise: &str) -> String {
        match self {
            Self::Malformed => otherwise.to_owned(),
            Self::Ambiguous(reason) => reason,
        }
    }
}

/// Refuses a number with a unit whose decimal point could be a thousands separator, as in `1.000 days`. The parsers
/// below would read it as a fraction.
///
/// # Errors
/// [`UnitError::Ambiguous`].
pub fn check_grouping(text: &str) -> Result<(), UnitError> {
    // A group of thousands has exactly three digits, and the leading group has one to three, without a leading zero.
    let is_grouped = |(whole, fraction): &(&str, &str)| {
        (1..=3).contains(&whole.len()) && !whole.starts_with('0') && fraction.len() == 3 && !fraction.contains('.')
    };
    // A number without a unit is accepted: programs often print three decimals, and people rarely group such a number.
    if !text.contains(char::is_alphabetic) {
        return Ok(());
    }
    let numbers = text.split(|c: char| !c.is_ascii_digit() && c != '.');
    let Some((whole, fraction)) = numbers.filter_map(|number| number.split_once('.')).find(is_grouped) else {
        return Ok(());
    };
    // Suggest the same fraction with fewer or more than three decimals, which is not ambiguous.
    let short = format!("{whole}.{fraction}").trim_end_matches('0').trim_end_matches('.').to_owned();
    let exact = if fraction.ends_with('0') { short } else { format!("{whole}.{fraction}0") };
    Err(UnitError::Ambiguous(format!(
        "has a point that can mark thousands or a fraction; write {whole}{fraction} or {exact}"
    )))
}

/// Prefixes for the powers of 1000 or 1024, starting with the first power.
const PREFIXES: &str = "kmgtp";

/// Parses a number of bytes, such as `4096`, `10 GB` (powers of 1000) or `1.5 GiB` (powers of 1024). A fraction of a
/// byte is dropped.
///
/// # Errors
/// [`UnitError`].
pub fn parse_size(text: &str) -> Result<u64, UnitError> {
    let (number, unit) = number_and_unit(text)?;
    let lower = unit.to_ascii_lowercase();
    if ["", "b", "byte", "bytes"].contains(&lower.as_str()) {
        return multiply_decimal(number, 1);
    }
    let (power, rest) = split_prefix(&lower).ok_or(UnitError::Malformed)?;
    let prefix = unit.get(..1).unwrap_or_default().to_ascii_uppercase();
    let ambiguous = |meanings: &str| {
        let choice = format!("write {number} {prefix}B for powers of 1000, or {number} {prefix}iB for powers of 1024");
        Err(UnitError::Ambiguous(format!("{meanings}; {choice}")))
    };
    match rest {
        "" => ambiguous("can mean a decimal or a binary unit"),
        "b" if unit.ends_with('b') && unit != lower => ambiguous("can mean bits or bytes"),
        "b" => multiply_decimal(number, 1000u64.pow(power)),
        "i" | "ib" => multiply_decimal(number, 1024u64.pow(power)),
        _ => Err(UnitError::Malformed),
    }
}

/// Parses bytes per second: a size, with or without `/s`.
///
/// # Errors
/// [`UnitError`].
pub fn parse_size_per_second(text: &str) -> Result<u64, UnitError> {
    parse_size(text.trim().strip_suffix("/s").unwrap_or(text))
}

/// Parses bits per second, such as `64000`, `1.5 Gbit/s` or `100 Mbps`.
///
/// # Errors
/// [`UnitError`].
pub fn parse_bit_rate(text: &str) -> Result<u64, UnitError> {
    let (number, unit) = number_and_unit(text)?;
    let lower = unit.to_ascii_lowercase();
    let (power, rest) = split_prefix(&lower).unwrap_or((0, &lower));
    // `MBps` means bytes.
    let is_bits = unit.is_empty() || rest == "bit/s" || (rest == "bps" && unit.ends_with("bps"));
    if is_bits { multiply_decimal(number, 1000u64.pow(power)) } else { Err(UnitError::Malformed) }
}

/// Returns the power of a unit's prefix, and the rest of the unit.
fn split_prefix(unit: &str) -> Option<(u32, &str)> {
    PREFIXES.chars().zip(1..).find_map(|(prefix, power)| Some((power, unit.strip_prefix(prefix)?)))
}

/// Splits a text after its leading digits and point.
fn number_and_unit(text: &str) -> Result<(&str, &str), UnitError> {
    let text = text.trim();
    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let (number, unit) = text.split_at(end);
    if !number.contains(|c: char| c.is_ascii_digit()) {
        return Err(UnitError::Malformed);
    }
    if unit.strip_prefix(',').is_some_and(|rest| rest.starts_with(|c: char| c.is_ascii_digit())) {
        let reason = "has a comma, which can mark thousands or a fraction; write 1500 or 1.5";
        return Err(UnitError::Ambiguous(reason.to_owned()));
    }
    Ok((number, unit.trim_start()))
}

/// Multiplies a decimal number exactly. A fraction needs a factor above 1.
fn multiply_decimal(number: &str, factor: u64) -> Result<u64, UnitError> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if factor <= 1 && !fraction.is_empty() {
        return Err(UnitError::Malformed);
    }
    let digits: u128 = format!("{whole}{fraction}").parse().map_err(|_| UnitError::Malformed)?;
    let decimals = u32::try_from(fraction.len()).map_err(|_| UnitError::Malformed)?;
    let divisor = 10u128.checked_pow(decimals).ok_or(UnitError::Malformed)?;
    let product = digits.checked_mul(u128::from(factor)).ok_or(UnitError::Malformed)?;
    u64::try_from(product / divisor).map_err(|_| UnitError::Malformed)
}

/// Units of time with their names.
const TIME_UNITS: &[(Duration, &[&str])] = &[
    (Duration::from_nanos(1), &["ns", "nanosecond", "nanoseconds"]),
    (MICROSECOND, &["us", "\u{b5}s", "\u{3bc}s", "microsecond", "microseconds"]),
    (MILLISECOND, &["ms", "msec", "millisecond", "milliseconds"]),
    (SECOND, &["s", "sec", "secs", "second", "seconds"]),
    (Duration::from_secs(60), &["m", "min", "mins", "minute", "minutes"]),
    (Duration::from_secs(3600), &["h", "hr", "hrs", "hour", "hours"]),
    (DAY, &["d", "day", "days"]),
    (Duration::from_secs(7 * 86_400), &["w", "week", "weeks"]),
];

/// Parses a duration, such as `500ms`, `1.5h`, `2 days` or `1h 30m`. A number without a unit is a count of `bare_unit`.
///
/// # Errors
/// [`UnitError`].
pub fn parse_duration(text: &str, bare_unit: Duration) -> Result<Duration, UnitError> {
    let text = text.trim();
    if text.parse::<f64>().is_ok() {
        return scale_duration(text, bare_unit);
    }
    // A single number with a unit may have a sign or an exponent, like a number without a unit.
    let number = text.trim_end_matches(char::is_alphabetic);
    if number.trim_end().parse::<f64>().is_ok() {
        return scale_duration(number.trim_end(), time_unit(text.get(number.len()..).unwrap_or_default())?);
    }

    // Otherwise the text is a sum of terms, such as `1h 30m`.
    let mut sum = Duration::ZERO;
    let mut rest = text;
    loop {
        let (number, tail) = number_and_unit(rest)?;
        let (unit, tail) = tail.split_at(tail.find(|c: char| !c.is_alphabetic()).unwrap_or(tail.len()));
        sum = sum.checked_add(scale_duration(number, time_unit(unit)?)?).ok_or(UnitError::Malformed)?;
        if tail.is_empty() {
            return Ok(sum);
        }
        rest = tail;
    }
}

/// Parses a duration into a whole number of `unit`, for keys whose names end in a unit.
///
/// # Errors
/// [`UnitError`].
pub fn parse_duration_in(text: &str, unit: Duration) -> Result<u64, UnitError> {
    let nanos = parse_duration(text, unit)?.as_nanos();
    if !nanos.is_multiple_of(unit.as_nanos()) {
        let names = TIME_UNITS.iter().find(|(length, _)| *length == unit).and_then(|(_, names)| names.last());
        return Err(UnitError::Ambiguous(format!("is not a whole number of {}", names.unwrap_or(&"units"))));
    }
    nanos.checked_div(unit.as_nanos()).and_then(|count| u64::try_from(count).ok()).ok_or(UnitError::Malformed)
}

fn time_unit(name: &str) -> Result<Duration, UnitError> {
    if name == "M" {
        return Err(UnitError::Ambiguous("can mean minutes or months; write min, or a number of days".to_owned()));
    }
    let name = name.to_ascii_lowercase();
    if ["mo", "month", "months", "y", "yr", "year", "years"].contains(&name.as_str()) {
        return Err(UnitError::Ambiguous("has no fixed length; write a number of days, such as 30d".to_owned()));
    }
    let found = TIME_UNITS.iter().find(|(_, names)| names.contains(&name.as_str()));
    found.map(|(length, _)| *length).ok_or(UnitError::Malformed)
}

fn scale_duration(number: &str, unit: Duration) -> Result<Duration, UnitError> {
    let count: f64 = number.parse().map_err(|_| UnitError::Malformed)?;
    Duration::try_from_secs_f64(count * unit.as_nanos() as f64 / 1e9).map_err(|_| UnitError::Malformed)
}

/// Parses a time with a zone, as in RFC 3339 or TOML, or a date. A date means the start of this day in UTC.
///
/// # Errors
/// [`UnitError`].
pub fn parse_time(text: &str) -> Result<OffsetDateTime, UnitError> {
    let text = text.trim();
    if let Ok(time) = OffsetDateTime::parse(text, &Rfc3339) {
        return Ok(time);
    }
    let zoned = with_rfc3339_zone(text);
    let Ok(Datetime { date: Some(date), time, offset }) = zoned.parse() else { return Err(date_error(text)) };
    let complete = match (time, offset) {
        (None, _) => format!("{date}T00:00:00Z"),
        (Some(time), None) => {
            let reason =
                format!("has no time zone; write {date}T{time}Z for UTC, or add an offset such as +02:00 instead of Z");
            return Err(UnitError::Ambiguous(reason));
        }
        (Some(mut time), Some(offset)) => {
            time.second = time.second.or(Some(0));
            format!("{date}T{time}{offset}")
        }
    };
    OffsetDateTime::parse(&complete, &Rfc3339).map_err(|_| UnitError::Malformed)
}

/// Rewrites the zones that `date` and databases print: `UTC`, `+0200` and `+02`, also after a space.
fn with_rfc3339_zone(text: &str) -> String {
    if let Some(time) = text.strip_suffix("UTC").or_else(|| text.strip_suffix("GMT")) {
        return format!("{}Z", time.trim_end());
    }
    let (Some(colon), Some(sign)) = (text.find(':'), text.rfind(['+', '-'])) else { return text.to_owned() };
    if sign < colon {
        // This hyphen belongs to the date.
        return text.to_owned();
    }
    let (time, zone) = text.split_at(sign);
    let time = time.trim_end();
    match zone.split_at_checked("+02".len()) {
        Some((hours, "")) => format!("{time}{hours}:00"),
        Some((hours, minutes)) => format!("{time}{hours}:{}", minutes.strip_prefix(':').unwrap_or(minutes)),
        None => text.to_owned(),
    }
}

/// Returns the error for a text that is not an RFC 3339 date. Ambiguous forms such as `01/02/2026` get an explanation.
fn date_error(text: &str) -> UnitError {
    let parts: Vec<&str> = text.split([' ', 'T']).next().unwrap_or_default().split(['/', '.', '-']).collect();
    match parts.as_slice() {
        [first, _, _] if first.len() <= 2 && parts.iter().all(|part| part.parse::<u16>().is_ok()) => {
            UnitError::Ambiguous("can begin with the day or the month; write year-month-day, as 2026-05-01".to_owned())
        }
        _ => UnitError::Malformed,
    }
}

/// Formats a size in the largest unit that represents it exactly.
#[must_use]
pub fn exact_size(bytes: u64) -> String {
    let units = [("TiB", 40), ("GiB", 30), ("MiB", 20), ("KiB", 10)];
    let (unit, bits) = units.into_iter().find(|(_, bits)| bytes.trailing_zeros() >= *bits).unwrap_or(("B", 0));
    format!("{} {unit}", bytes >> bits)
}

#[cfg(test)]
mod tests;
