//! Tests that every key refuses wrong types, and every kind refuses wrong values.

use super::super::keys::EDGE_KEYS;
use super::*;

/// TOML values of all types.
const TYPES: [&str; 7] = ["true", "7", "\"?\"", "1.5", "2020-01-01", "[7]", "{ x = 1 }"];

/// Returns true if a kind may accept this value of `TYPES`.
fn may_be_good(kind: &Kind, value: &str) -> bool {
    match kind {
        Kind::Bool => value == "true",
        Kind::Integer { .. } | Kind::SizePerSecond { .. } | Kind::Duration { .. } => value == "7",
        Kind::Path | Kind::SecretPem { .. } | Kind::Names => value == "\"?\"",
        _ => false,
    }
}

#[test]
fn every_key_refuses_every_wrong_type() {
    for (keys, parent) in [(KEYS, ""), (EDGE_KEYS, "edges[0].")] {
        for key in keys {
            for value in TYPES {
                let skeleton = if parent.is_empty() { "" } else { "[[edges]]\n" };
                let text = format!("{skeleton}{} = {value}\n", key.name);
                let lines = errors_or_none(compile_with(&text, &[], &[]));
                let path = format!(": {parent}{}", key.name);
                let is_refused = lines
                    .iter()
                    .any(|line| line.contains(&path) && !line.contains("is missing") && !line.contains("must be true"));
                let known = key.name == "global_controller_port" && value == "7";
                assert!(
                    is_refused || known || may_be_good(&key.kind, value),
                    "{}: {value} was not refused: {lines:?}",
                    key.name
                );
            }
        }
    }
}

fn errors_or_none(result: Result<Loaded, ConfigErrors>) -> Vec<String> {
    if result.is_ok() { Vec::new() } else { errors(result) }
}

fn refused(lines: &str) -> String {
    let lines = errors(with(lines));
    assert_eq!(lines.len(), 1, "{lines:?}");
    lines[0].split_once(": ").unwrap().1.to_owned()
}

#[test]
fn types_and_values_are_checked() {
    let huge = "9".repeat(60);
    for (key, value, expected) in [
        ("is_agent", r#""false""#, r#": expected true or false, found the string "false""#),
        ("broker_port", "1.5", ": expected an integer from 0 to 65535, found a float"),
        ("log_format", "2020-01-01", r#": expected "text" or "json", found a date"#),
        ("broker_superuser_tenants", "true", ": expected a list of tenant ids, found true"),
        ("broker_superuser_tenants", r#"["a", 1]"#, "[1]: expected a string, found the integer 1"),
        (
            "lame_duck_ms",
            "-1",
            ": expected an integer from 0 to 600000, or as much time with a unit, found the integer -1",
        ),
        (
            "lame_duck_ms",
            &huge,
            ": expected an integer from 0 to 600000, or as much time with a unit, found an integer",
        ),
        (
            "log_level",
            r#""debgu""#,
            r#": the string "debgu" is not "error", "warn", "info", "debug" or "trace"; did you mean "debug"?"#,
        ),
        ("listen_address", r#""localhost""#, r#": expected an IP address, found the string "localhost""#),
        (
            "ops_listen",
            r#""127.0.0.1""#,
            r#": expected an IP address and port, or "off", found the string "127.0.0.1""#,
        ),
        (
            "broker_superuser_tenants",
            r#""a,,b""#,
            r#": "" is not valid: a tenant id has 1 to 63 ASCII letters, digits, '_' and '-', and begins with a letter or digit"#,
        ),
        ("broker_superuser_tenants", r#"["a", "a"]"#, r#"[1]: "a" is in the list twice"#),
    ] {
        assert_eq!(refused(&format!("{key} = {value}\n")), format!("{key}{expected}"));
    }
}

#[test]
fn paths_are_whole_and_of_any_length() {
    let unexpanded = "begins with '~', which is not expanded here: write the full path";
    assert_eq!(refused("state_dir = \"~/state\"\n"), format!("state_dir: the string \"~/state\" {unexpanded}"));
    assert_eq!(refused("node_key_file = \"~root/key\"\n"), format!("node_key_file: the path {unexpanded}"));
    assert!(with(&format!("state_dir = \"{}\"\n", "/a folder".repeat(100))).is_ok());
}

#[test]
fn sizes_and_durations_have_units_in_every_source() {
    let text = format!("{BASE}memory_bytes = '1.5 GiB'\nlame_duck_ms = '1.5 s'\nnats_tls_first_ms = 70\n");
    let overrides = [("tenant_memory_bytes", "500 MB")];
    let config = compile_with(&text, &overrides, &[("GLOCAL_BUSY_POLL_US", "0.1ms")]).unwrap().config;
    assert_eq!(config.memory_bytes, Some(3 << 29));
    assert_eq!(config.tenant_memory_bytes, Some(500_000_000));
    assert_eq!(config.lame_duck_ms, 1500);
    assert_eq!(config.nats_tls_first_ms, 70);
    assert_eq!(config.busy_poll_us, 100);
    assert!(refused("memory_bytes = '2G'\n").contains("write 2 GB for powers of 1000, or 2 GiB"));
    assert!(refused("lame_duck_ms = '1h'\n").contains("from 0 to 600000"));
}

#[test]
fn every_key_whose_name_has_a_unit_accepts_units() {
    for key in KEYS.iter().chain(EDGE_KEYS).filter(|key| matches!(key.kind, Kind::Integer { .. })) {
        let has_unit = ["_bytes", "bytes_per_s", "_ms", "_us", "_days"].iter().any(|unit| key.name.ends_with(unit));
        assert!(!has_unit, "{} needs the kind Size or Duration", key.name);
    }
}

#[test]
fn rates_have_units() {
    let rate = |value: &str| {
        with(&format!("[[edges]]\nname = \"e\"\npeer = \"a/b\"\nrate = {value}\n")).ok()?.config.edges[0]
            .rate_bits_per_second
    };
    for (text, bits) in [
        ("\"100 Mbit/s\"", 100_000_000),
        ("\"1Gbit/s\"", 1_000_000_000),
        ("\"64 kbit/s\"", 64_000),
        ("\"64000\"", 64_000),
        ("1000000", 1_000_000),
    ] {
        assert_eq!(rate(text), Some(bits), "{text}");
    }
    for bad in
        ["\"100 MB/s\"", "\"fast\"", "63999", "\"2000 Gbit/s\"", "\"99999999999999999999 Gbit/s\"", "\"-1\"", "0"]
    {
        assert_eq!(rate(bad), None, "{bad}");
    }
}

#[test]
fn addresses_have_hosts_and_ports() {
    for good in ["g:1", "g.example:32010", "10.0.0.1:1", "[::1]:65535"] {
        assert_eq!(HostPort::parse(good).map(|a| a.to_string()), Ok(good.to_owned()));
    }
    for bad in ["", "g", "g:", ":1", "g:0", "g:65536", "::1:5", "[g]:1", "g h:1", "http://g:1", "-g:1", "g:+1"] {
        assert!(HostPort::parse(bad).is_err(), "{bad}");
    }
}

#[test]
fn every_default_is_a_good_value() {
    // Defaults are converted like texts, so a bad one would be reported as an error of the file.
    assert!(with("[[edges]]\nname = \"e\"\npeer = \"a/b\"\n").is_ok());
    for key in KEYS.iter().chain(EDGE_KEYS) {
        assert!(key.doc.ends_with('.'), "{} is documented in whole sentences", key.name);
    }
}
