//! Parses and validates the raw value of one setting, according to the setting's kind.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use glocal_core::access::pem::looks_like_key;
use glocal_core::access::sink::Sink;
use glocal_core::limits::{EDGE_RATE_BITS_MAX, EDGE_RATE_BITS_MIN};
use glocal_core::name::{Label, NodeId, TenantId, check_host};
use glocal_settings::units::{parse_bit_rate, parse_duration_in, parse_size, parse_size_per_second};
use glocal_settings::{At, RawValue, ValueError, shown, suggest};
use glocal_store::DatabaseUrl;

use super::glob::TenantGlob;
use super::schema::{Key, Kind};
use super::table::Value;
use super::value::{EdgeAddress, Secret, SecretSource, proxy, shared_name};

/// Maximum number of entries in one list of a configuration, such as an edge's addresses. No realistic file has more.
const CONFIG_LIST_MAX: usize = 100_000;
/// Maximum number of entries in `broker_cross_tenant_sinks`. The limit is low, because each subject of another tenant
/// is compared with all entries.
const CONFIG_SINKS_MAX: usize = 256;

/// Converts a value that is not a table. Reports a value of the wrong kind and returns `None`.
pub(super) fn convert<'a>(key: &Key, at: At<'a, &'a RawValue>) -> Option<Value> {
    if key.kind.is_list() {
        return convert_list(key, at);
    }
    let directory = at.findings().directory();
    if matches!(key.kind, Kind::Size { .. } | Kind::SizePerSecond { .. } | Kind::Duration { .. } | Kind::Rate) {
        at.warn_if_ambiguous_separator();
    }
    let wanted = key.kind.expected();
    let convert = |raw| convert_scalar(&key.kind, raw, directory);
    let converted = match key.kind {
        // A refused URL may contain a password.
        Kind::Database | Kind::Proxy => at.convert_secret("the URL", &wanted, convert),
        Kind::SecretPem { .. } => at.convert_secret("the value", &wanted, convert),
        _ => at.convert(&wanted, convert),
    };
    converted.map(|at| at.value)
}

fn convert_scalar(kind: &Kind, raw: &RawValue, directory: &Path) -> Result<Value, ValueError> {
    match kind {
        Kind::Bool => raw.boolean().map(Value::Bool).ok_or(ValueError::Type),
        Kind::Integer { min, max } => raw.integer(&(*min..=*max)).map(Value::Integer).ok_or(ValueError::Type),
        Kind::Size { min, max } => Ok(Value::Integer(raw.quantity(&(*min..=*max), parse_size)?)),
        Kind::SizePerSecond { max } => Ok(Value::Integer(raw.quantity(&(1..=*max), parse_size_per_second)?)),
        Kind::Duration { unit, max } => {
            Ok(Value::Integer(raw.quantity(&(0..=*max), |text| parse_duration_in(text, *unit))?))
        }
        Kind::Rate => Ok(Value::Integer(raw.quantity(&(EDGE_RATE_BITS_MIN..=EDGE_RATE_BITS_MAX), parse_bit_rate)?)),
        _ => convert_text(kind, text(raw)?, directory),
    }
}

/// Converts a text, or one entry of a list.
fn convert_text(kind: &Kind, text: &str, directory: &Path) -> Result<Value, ValueError> {
    let named = |error: glocal_core::name::NameError| ValueError::Value(format!("is not valid: {error}"));
    match kind {
        Kind::Choice(words) => match words.iter().find(|word| **word == text) {
            Some(word) => Ok(Value::Word(word)),
            None => match suggest(text, words.iter().copied()) {
                Some(near) => Err(ValueError::Value(format!("is not {}; did you mean \"{near}\"?", kind.expected()))),
                None => Err(ValueError::Type),
            },
        },
        Kind::Label => Label::parse(text).map(Value::Label).map_err(named),
        Kind::Node => NodeId::parse(text)
            .map(Value::Node)
            .map_err(|_| ValueError::Value("is not a broker's name <region>/<name>".to_owned())),
        Kind::Tenant | Kind::Tenants => TenantId::parse(text).map(Value::Tenant).map_err(named),
        Kind::Globs => TenantGlob::parse(text).map(Value::Glob).map_err(ValueError::Value),
        Kind::Names => shared_name(text).map(Value::Name).map_err(ValueError::Value),
        Kind::Sinks => Sink::parse(text).map(Value::Sink).map_err(|error| ValueError::Value(error.to_string())),
        Kind::Origins => parse_origin(text).map(Value::Text).map_err(ValueError::Value),
        Kind::Addresses => EdgeAddress::parse(text).map(Value::Address).map_err(ValueError::Value),
        Kind::Proxy => proxy(text).map(Value::Proxy).map_err(ValueError::Value),
        Kind::Text => Ok(Value::Text(text.to_owned())),
        Kind::Ip => text.parse().map(Value::Ip).map_err(|_| ValueError::Type),
        Kind::Listen if text == "off" => Ok(Value::Listen(None)),
        Kind::Listen => text.parse().map(|address| Value::Listen(Some(address))).map_err(|_| ValueError::Type),
        Kind::Host => check_host(text)
            .map(|host| Value::Text(host.to_owned()))
            .map_err(|error| ValueError::Value(error.to_string())),
        Kind::Database => {
            DatabaseUrl::parse(text).map(Value::Database).map_err(|error| ValueError::Value(error.to_string()))
        }
        Kind::Path if text.is_empty() => Err(ValueError::Type),
        Kind::Path => resolve_path(directory, text).map(Value::Path),
        Kind::SecretPem { .. } if text.is_empty() => Err(ValueError::Type),
        Kind::SecretPem { .. } if text.contains(PEM_MARK) => {
            Ok(Value::Secret(SecretSource::Inline(Secret::new(text.to_owned()))))
        }
        Kind::SecretPem { .. } if looks_like_key(text) => Err(ValueError::Value(
            "looks like a key in base64; give the PEM text with its BEGIN line, or a path".to_owned(),
        )),
        Kind::SecretPem { .. } => resolve_path(directory, text).map(|file| Value::Secret(SecretSource::File(file))),
        _ => Err(ValueError::Type),
    }
}

/// Text that distinguishes PEM text from a path.
const PEM_MARK: &str = "-----BEGIN ";

/// Converts the value of `<key>_file`, which is always a path.
pub(super) fn convert_secret_file<'a>(at: At<'a, &'a RawValue>) -> Option<Value> {
    let directory = at.findings().directory();
    let file = at.convert_secret("the path", "a path", |raw| match text(raw)? {
        text if text.is_empty() || looks_like_key(text) => Err(ValueError::Type),
        text => resolve_path(directory, text),
    });
    Some(Value::Secret(SecretSource::File(file?.value)))
}

/// Joins a path to the directory of the file. Refuses a leading `~`, which only a shell expands, and which would
/// otherwise become a directory name.
fn resolve_path(directory: &Path, text: &str) -> Result<PathBuf, ValueError> {
    if text.starts_with('~') {
        let why = "begins with '~', which is not expanded here: write the full path";
        return Err(ValueError::Value(why.to_owned()));
    }
    Ok(directory.join(text))
}

fn convert_list<'a>(key: &Key, at: At<'a, &'a RawValue>) -> Option<Value> {
    let items = list_items(key, at.clone())?;
    let max = if matches!(key.kind, Kind::Sinks) { CONFIG_SINKS_MAX } else { CONFIG_LIST_MAX };
    if items.len() > max {
        at.report(format!("has more than {max} entries"));
        return None;
    }
    let mut values = Vec::new();
    let mut seen = BTreeSet::new();
    for item in &items {
        let report = |reason: &str| item.report(format!("\"{}\" {reason}", shown(&item.value)));
        let is_duplicate = !seen.insert(&item.value);
        if is_duplicate {
            report("is in the list twice");
        }
        match convert_text(&key.kind, &item.value, at.findings().directory()) {
            Ok(_) if is_duplicate => {}
            Ok(value) => values.push(value),
            Err(ValueError::Value(reason)) => report(&reason),
            Err(ValueError::Type) => report("is not valid"),
        }
    }
    if values.len() == items.len() { Some(Value::List(values)) } else { None }
}

/// Returns the entries of an array, or of a text with separators, which is Cresco's format. Reports values of other
/// types.
fn list_items<'a>(key: &Key, at: At<'a, &'a RawValue>) -> Option<Vec<At<'a, String>>> {
    let Some(text) = at.value.text().map(str::trim) else {
        // Collect into a vector first, so that all invalid entries are reported, not only the first.
        let items: Vec<_> = at.list(&key.kind.expected())?.into_iter().map(At::string).collect();
        return items.into_iter().collect();
    };
    if text.is_empty() {
        return Some(Vec::new());
    }
    let separators: &[char] = if matches!(key.kind, Kind::Sinks) { &[';', ','] } else { &[','] };
    let text = text.strip_suffix(separators).unwrap_or(text);
    Some(text.split(separators).map(|item| at.with(item.trim().to_owned())).collect())
}

fn text(raw: &RawValue) -> Result<&str, ValueError> {
    raw.text().ok_or(ValueError::Type)
}

/// Checks a web origin: scheme, host and optional port, in the form that browsers send (RFC 6454 section 6.2).
fn parse_origin(text: &str) -> Result<String, String> {
    let rest = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://"));
    match rest {
        Some(host) if !host.is_empty() && !host.contains(['/', '*', ' ', '@', '?', '#']) => Ok(text.to_lowercase()),
        _ => Err("is not an origin, such as https://dashboard.example:8443, without a path".to_owned()),
    }
}
