//! Tests of the parsers for sizes, rates, durations and times.

use super::*;

fn reason<T: std::fmt::Debug>(result: Result<T, UnitError>) -> String {
    result.unwrap_err().reason_or("malformed")
}

#[test]
fn sizes_have_decimal_and_binary_units() {
    for (text, bytes) in [
        ("77", 77),
        ("16B", 16),
        ("512 bytes", 512),
        ("512KiB", 512 << 10),
        ("1.5 GiB", 3 << 29),
        ("1 TiB", 1 << 40),
        ("1\u{a0}mib", 1 << 20),
        ("256Mi", 256 << 20),
        ("10 GB", 10_000_000_000),
        ("10gb", 10_000_000_000),
        ("4.35 kB", 4350),
        ("0.1 KiB", 102),
        ("18446744073709551615", u64::MAX),
    ] {
        assert_eq!(parse_size(text), Ok(bytes), "{text}");
    }
    for bad in ["", "MiB", ".", "-1", "1.5", "1.2.3 MB", "1 Mbit", "1 MB/s", "1 é", "99999999999999999 MiB"] {
        assert_eq!(parse_size(bad), Err(UnitError::Malformed), "{bad}");
    }
    assert_eq!(parse_size_per_second("1.5 MB/s"), Ok(1_500_000));
    assert_eq!(parse_size_per_second("1 KiB"), Ok(1024));
}

#[test]
fn ambiguous_sizes_name_their_meanings() {
    assert!(reason(parse_size("10G")).ends_with("write 10 GB for powers of 1000, or 10 GiB for powers of 1024"));
    assert!(reason(parse_size("10 Gb")).starts_with("can mean bits or bytes"));
    assert!(reason(parse_size("1,500 MB")).starts_with("has a comma"));
}

#[test]
fn a_point_before_three_digits_is_ambiguous() {
    for (text, advice) in [("1.000 days", "1000 or 1"), ("10.500MB", "10500 or 10.5"), ("1h 1.125s", "1125 or 1.1250")]
    {
        assert!(reason(check_grouping(text)).ends_with(advice), "{text}");
    }
    for text in ["1.5 GiB", "0.250 s", "1.1250 GiB", "1024.000 kB", "1.500", "30d"] {
        assert_eq!(check_grouping(text), Ok(()), "{text}");
    }
}

#[test]
fn bit_rates_are_never_bytes() {
    for text in ["1500000", "1500 kbit/s", "1.5Mbit/s", "1.5 Mbps", "1500000 bit/s"] {
        assert_eq!(parse_bit_rate(text), Ok(1_500_000), "{text}");
    }
    for bad in ["1 MB/s", "1 MBps", "1 M"] {
        assert_eq!(parse_bit_rate(bad), Err(UnitError::Malformed), "{bad}");
    }
}

#[test]
fn durations_have_short_and_long_units() {
    for (text, millis) in [
        ("2.5", 2500),
        ("1e3", 1_000_000),
        ("+.5", 500),
        ("1e3ms", 1000),
        ("5s", 5000),
        (" 5 S ", 5000),
        ("2000µs", 2),
        ("10m", 600_000),
        ("1.5h", 5_400_000),
        ("1h30m", 5_400_000),
        ("1 hour 30 minutes", 5_400_000),
        ("2 days", 172_800_000),
        ("1w", 604_800_000),
    ] {
        assert_eq!(parse_duration(text, SECOND), Ok(Duration::from_millis(millis)), "{text}");
    }
    for bad in ["", "s", "-1", "-1s", "nan", "inf", "infs", "1e30", "1h30", "1:30", "1 2", "5 parsecs"] {
        assert_eq!(parse_duration(bad, SECOND), Err(UnitError::Malformed), "{bad}");
    }
    assert!(reason(parse_duration("1M", SECOND)).contains("minutes or months"));
    assert!(reason(parse_duration("1 year", SECOND)).contains("number of days"));
    assert!(reason(parse_duration("1,5 h", SECOND)).starts_with("has a comma"));
}

#[test]
fn a_bare_number_counts_in_the_unit_of_its_key() {
    assert_eq!(parse_duration_in("250", MILLISECOND), Ok(250));
    assert_eq!(parse_duration_in("1.1s", MILLISECOND), Ok(1100));
    assert_eq!(parse_duration_in("2 weeks", DAY), Ok(14));
    assert_eq!(reason(parse_duration_in("36h", DAY)), "is not a whole number of days");
}

#[test]
fn times_need_a_zone_and_dates_do_not() {
    for text in [
        "2026-05-01",
        "2026-05-01T00:00:00Z",
        "2026-05-01t00:00:00.000z",
        "2026-05-01 00:00:00Z",
        "2026-05-01T00:00Z",
        "2026-05-01 00:00:00 UTC",
        "2026-05-01T02:00:00+02:00",
        "2026-05-01 02:00:00 +0200",
        "2026-04-30 22:00:00-02",
    ] {
        assert_eq!(parse_time(text).map(OffsetDateTime::unix_timestamp), Ok(1_777_593_600), "{text}");
    }
    for bad in ["", "tomorrow", "2026-02-30", "08:00:00", "2026-05-01T25:00:00Z", "2026-05-01T00:00:00+é"] {
        assert_eq!(parse_time(bad), Err(UnitError::Malformed), "{bad}");
    }
    assert!(reason(parse_time("2026-05-01 08:00:00")).starts_with("has no time zone; write 2026-05-01T08:00:00Z"));
    assert!(reason(parse_time("01/05/2026")).contains("the day or the month"));
}
