//! Converts one raw value to a checked value, by the kind of its key.

use std::path::{Path, PathBuf};

use glocal_core::access::pem::looks_like_key;
use glocal_core::access::sink::Sink;
use glocal_core::limits::{CONFIG_LIST_MAX, CONFIG_RATE_BITS_MAX, CONFIG_RATE_BITS_MIN, CONFIG_SINKS_MAX};
use glocal_core::name::{HostPort, Label, NodeId, TenantId, check_host};
use glocal_settings::units::{UnitError, parse_bit_rate, parse_duration_in, parse_size, parse_size_per_second};
use glocal_settings::{Raw, RawValue, shown, suggest};
use glocal_store::DatabaseUrl;

use super::glob::TenantGlob;
use super::schema::{Key, Kind};
use super::table::Value;
use super::value::{Secret, SecretSource, shared_name};
use super::{Place, Problem};

/// Context of a conversion, with the list for its errors.
pub(super) struct Context<'a> {
    pub(super) file: &'a Path,
    /// Source of the value. A line of the file stands for any line.
    pub(super) source: Place,
    pub(super) problems: &'a mut Vec<Problem>,
}

impl Context<'_> {
    pub(super) fn place(&self, line: usize) -> Place {
        if let Place::File { .. } = self.source { Place::line(self.file, line) } else { self.source.clone() }
    }

    pub(super) fn report(&mut self, line: usize, path: &str, message: impl Into<String>) {
        let place = self.place(line);
        self.problems.push(Problem::new(place, path, message));
    }

    fn report_item(&mut self, item: &Item<'_>, message: &str) {
        self.report(item.line, &item.path, format!("\"{}\" {message}", shown(item.text)));
    }

    /// Joins a path to the directory of the file. Refuses `~`, because only a shell replaces it. Otherwise it would
    /// become a directory name.
    fn join(&self, text: &str) -> Result<PathBuf, Wrong> {
        if text.starts_with('~') {
            let why = "begins with '~', which is not expanded here: write the full path";
            return Err(Wrong::Value(why.to_owned()));
        }
        Ok(self.file.parent().unwrap_or_else(|| Path::new("")).join(text))
    }
}

/// Converts a value that is not a table. Reports a value of the wrong kind and returns `None`.
pub(super) fn convert(key: &Key, raw: &Raw, path: &str, context: &mut Context<'_>) -> Option<Value> {
    if key.kind.is_list() {
        return convert_list(key, raw, path, context);
    }
    let wrong = match scalar(&key.kind, &raw.value, context) {
        Ok(value) => return Some(value),
        Err(wrong) => wrong,
    };
    // A refused URL may contain a password.
    let is_url = matches!(key.kind, Kind::Database);
    let found = raw.value.describe(key.is_secret() || is_url);
    let message = match wrong {
        Wrong::Type => format!("expected {}, found {found}", key.kind.expected()),
        Wrong::Value(message) if is_url => format!("the URL {message}"),
        Wrong::Value(message) if key.is_secret() => format!("the value {message}"),
        Wrong::Value(message) => format!("{found} {message}"),
    };
    context.report(raw.line, path, message);
    None
}

enum Wrong {
    /// The value has another type, or is out of range.
    Type,
    /// The value has the right type, but is refused for this reason.
    Value(String),
}

impl From<UnitError> for Wrong {
    fn from(error: UnitError) -> Self {
        match error {
            UnitError::Malformed => Self::Type,
            UnitError::Ambiguous(reason) => Self::Value(reason),
        }
    }
}

fn scalar(kind: &Kind, raw: &RawValue, context: &Context<'_>) -> Result<Value, Wrong> {
    match kind {
        Kind::Bool => raw.boolean().map(Value::Bool).ok_or(Wrong::Type),
        Kind::Integer { min, max } => raw.integer(&(*min..=*max)).map(Value::Integer).ok_or(Wrong::Type),
        Kind::Size { min, max } => Ok(Value::Integer(raw.quantity(&(*min..=*max), parse_size)?)),
        Kind::SizePerSecond { max } => Ok(Value::Integer(raw.quantity(&(1..=*max), parse_size_per_second)?)),
        Kind::Duration { unit, max } => {
            Ok(Value::Integer(raw.quantity(&(0..=*max), |text| parse_duration_in(text, *unit))?))
        }
        Kind::Rate => Ok(Value::Integer(raw.quantity(&(CONFIG_RATE_BITS_MIN..=CONFIG_RATE_BITS_MAX), parse_bit_rate)?)),
        _ => textual(kind, text(raw)?, context),
    }
}

/// Converts a text, or one entry of a list.
fn textual(kind: &Kind, text: &str, context: &Context<'_>) -> Result<Value, Wrong> {
    let named = |error: glocal_core::name::NameError| Wrong::Value(format!("is not valid: {error}"));
    match kind {
        Kind::Choice(words) => match words.iter().find(|word| **word == text) {
            Some(word) => Ok(Value::Word(word)),
            None => match suggest(text, words.iter().copied()) {
                Some(near) => Err(Wrong::Value(format!("is not {}; did you mean \"{near}\"?", kind.expected()))),
                None => Err(Wrong::Type),
            },
        },
        Kind::Label => Label::parse(text).map(Value::Label).map_err(named),
        Kind::Node => NodeId::parse(text)
            .map(Value::Node)
            .map_err(|_| Wrong::Value("is not a node id <region>/<agent> of two names".to_owned())),
        Kind::Tenant | Kind::Tenants => TenantId::parse(text).map(Value::Tenant).map_err(named),
        Kind::Globs => TenantGlob::parse(text).map(Value::Glob).map_err(Wrong::Value),
        Kind::Names => shared_name(text).map(Value::Name).map_err(Wrong::Value),
        Kind::Sinks => Sink::parse(text).map(Value::Sink).map_err(|e| Wrong::Value(e.to_string())),
        Kind::Origins => origin(text).map(Value::Text).map_err(Wrong::Value),
        Kind::Addresses => HostPort::parse(text).map(Value::Address).map_err(|e| Wrong::Value(e.to_string())),
        Kind::Ip => text.parse().map(Value::Ip).map_err(|_| Wrong::Type),
        Kind::Listen if text == "off" => Ok(Value::Listen(None)),
        Kind::Listen => text.parse().map(|address| Value::Listen(Some(address))).map_err(|_| Wrong::Type),
        Kind::Host => {
            check_host(text).map(|host| Value::Text(host.to_owned())).map_err(|e| Wrong::Value(e.to_string()))
        }
        Kind::Database => DatabaseUrl::parse(text).map(Value::Database).map_err(Wrong::Value),
        Kind::Path if text.is_empty() => Err(Wrong::Type),
        Kind::Path => context.join(text).map(Value::Path),
        Kind::SecretPem if text.is_empty() => Err(Wrong::Type),
        Kind::SecretPem if text.contains(PEM_MARK) => {
            Ok(Value::Secret(SecretSource::Inline(Secret::new(text.to_owned()))))
        }
        Kind::SecretPem if looks_like_key(text) => {
            Err(Wrong::Value("looks like a key in base64; give the PEM text with its BEGIN line, or a path".to_owned()))
        }
        Kind::SecretPem => context.join(text).map(|file| Value::Secret(SecretSource::File(file))),
        _ => Err(Wrong::Type),
    }
}

/// Text that distinguishes PEM text from a path.
const PEM_MARK: &str = "-----BEGIN ";

/// Converts the value of `<key>_file`, which is always a path.
pub(super) fn convert_secret_file(raw: &Raw, path: &str, context: &mut Context<'_>) -> Option<Value> {
    let file = text(&raw.value).and_then(|text| match text {
        text if text.is_empty() || looks_like_key(text) => Err(Wrong::Type),
        text => context.join(text),
    });
    let message = match file {
        Ok(file) => return Some(Value::Secret(SecretSource::File(file))),
        Err(Wrong::Value(message)) => format!("the path {message}"),
        Err(Wrong::Type) => format!("expected a path, found {}", raw.value.describe(true)),
    };
    context.report(raw.line, path, message);
    None
}

fn convert_list(key: &Key, raw: &Raw, path: &str, context: &mut Context<'_>) -> Option<Value> {
    let before = context.problems.len();
    let items = list_items(key, raw, path, context);
    let max = if matches!(key.kind, Kind::Sinks) { CONFIG_SINKS_MAX } else { CONFIG_LIST_MAX };
    if items.len() > max {
        context.report(raw.line, path, format!("has more than {max} entries"));
    }
    if context.problems.len() > before {
        return None;
    }
    let mut values = Vec::new();
    for (index, item) in items.iter().enumerate() {
        match textual(&key.kind, item.text, context) {
            Ok(value) => values.push(value),
            Err(Wrong::Value(message)) => context.report_item(item, &message),
            Err(Wrong::Type) => context.report_item(item, "is not valid"),
        }
        if items.iter().take(index).any(|earlier| earlier.text == item.text) {
            context.report_item(item, "is in the list twice");
        }
    }
    (context.problems.len() == before).then_some(Value::List(values))
}

/// Entry of a list as text.
struct Item<'a> {
    line: usize,
    path: String,
    text: &'a str,
}

/// Returns the entries of an array, or of a text with separators, which is Cresco's format. Reports values of other types.
fn list_items<'a>(key: &Key, raw: &'a Raw, path: &str, context: &mut Context<'_>) -> Vec<Item<'a>> {
    let mut items = Vec::new();
    match &raw.value {
        RawValue::List(list) => {
            for (index, item) in list.iter().enumerate() {
                let path = format!("{path}[{index}]");
                match &item.value {
                    RawValue::Text(text) => items.push(Item { line: item.line, path, text }),
                    other => {
                        context.report(item.line, &path, format!("expected a string, found {}", other.describe(false)));
                    }
                }
            }
        }
        RawValue::Text(text) | RawValue::Loose(text) if text.trim().is_empty() => {}
        RawValue::Text(text) | RawValue::Loose(text) => {
            let separators: &[char] = if matches!(key.kind, Kind::Sinks) { &[';', ','] } else { &[','] };
            let text = text.trim().strip_suffix(separators).unwrap_or_else(|| text.trim());
            items.extend(text.split(separators).map(|text| Item {
                line: raw.line,
                path: path.to_owned(),
                text: text.trim(),
            }));
        }
        other => {
            let message = format!("expected {}, found {}", key.kind.expected(), other.describe(false));
            context.report(raw.line, path, message);
        }
    }
    items
}

fn text(raw: &RawValue) -> Result<&str, Wrong> {
    raw.text().ok_or(Wrong::Type)
}

/// Checks a web origin: scheme, host and optional port, in the form that browsers send (RFC 6454 section 6.2).
fn origin(text: &str) -> Result<String, String> {
    let rest = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://"));
    match rest {
        Some(host) if !host.is_empty() && !host.contains(['/', '*', ' ', '@', '?', '#']) => Ok(text.to_lowercase()),
        _ => Err("is not an origin, such as https://dashboard.example:8443, without a path".to_owned()),
    }
}
