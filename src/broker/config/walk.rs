//! Reads every known setting from the file, the environment and the `-D` overrides, and reports unknown settings.

use std::collections::BTreeMap;

use glocal_settings::{At, Entry, Findings, Raw, RawValue, Reader, suggest};

use super::convert::{convert, convert_secret_file};
use super::cresco::ignore_reason;
use super::keys::{KEYS, OTHER_VARIABLES};
use super::kubernetes::is_service_variable;
use super::schema::{Key, Kind, Presence};
use super::table::{Slot, Table, Value};
use super::{Location, Note, Problem};

/// Prefix of Glocal's environment variables.
pub(super) const GLOCAL_PREFIX: &str = "GLOCAL_";
/// Prefix of Cresco's environment variables.
pub(super) const CRESCO_PREFIX: &str = "CRESCO_";

/// One source of settings beside the file: the `-D` overrides, or the variables with one prefix. Each entry comes with
/// its location.
type Layer = Vec<(Entry, Location)>;

/// Checks all sources against the table of keys.
pub(super) fn walk<'f>(
    findings: &'f Findings<'f>,
    entries: &[Entry],
    overrides: &[(String, String)],
    env: impl IntoIterator<Item = (String, String)>,
) -> (Table, Vec<Note>) {
    let mut env: Vec<(String, String)> = env.into_iter().collect();
    // Sorting makes it deterministic which of two spellings of a variable is reported.
    env.sort();
    let mut walker = Walker { findings, notes: Vec::new() };
    // The layers are in the order of their precedence.
    let outside =
        [walker.overrides(overrides), walker.variables(GLOCAL_PREFIX, &env), walker.variables(CRESCO_PREFIX, &env)];
    let layers = outside
        .each_ref()
        .map(|layer| Vec::from_iter(layer.iter().map(|(entry, source)| Reader::for_override(entry, source, findings))));
    let table = walker.table(KEYS, &layers, &Reader::root(entries, findings));
    (table, walker.notes)
}

struct Walker<'f> {
    findings: &'f Findings<'f>,
    notes: Vec<Note>,
}

impl Walker<'_> {
    fn overrides(&self, overrides: &[(String, String)]) -> Layer {
        let mut layer = Layer::new();
        for (name, text) in overrides {
            self.add(&mut layer, Location::Override(name.clone()), name, text, "is given twice");
        }
        layer
    }

    /// Returns the variables with one prefix. An unknown `CRESCO_` variable may be meant for Cresco, so it only causes
    /// a note.
    fn variables(&mut self, prefix: &str, env: &[(String, String)]) -> Layer {
        let mut layer = Layer::new();
        for (variable, text) in env {
            let Some(name) = variable.strip_prefix(prefix) else { continue };
            if OTHER_VARIABLES.iter().any(|(other, _)| other == variable) || is_service_variable(variable, text) {
                continue;
            }
            let name = name.to_ascii_lowercase();
            let source = Location::Variable(variable.clone());
            if prefix == CRESCO_PREFIX && !has_key(KEYS, &name) && ignore_reason(&name).is_none() {
                let near = suggest(&name, KEYS.iter().map(|key| key.name));
                let hint = near.map(|near| format!("; did you mean {near}?")).unwrap_or_default();
                self.note(Problem::new(source, "", format!("is not a key of this program and is ignored{hint}")));
            } else {
                self.add(&mut layer, source, &name, text, "is given twice, in different case");
            }
        }
        layer
    }

    /// Adds a setting to a layer. If the layer already has the setting, reports the message `twice` instead.
    fn add(&self, layer: &mut Layer, source: Location, name: &str, text: &str, twice: &str) {
        if layer.iter().any(|(earlier, _)| earlier.key == name) {
            return self.findings.report(Problem::new(source, name, twice));
        }
        let raw = Raw { line: 0, value: RawValue::Loose(text.to_owned()) };
        layer.push((Entry { key: name.to_owned(), line: 0, raw }, source));
    }

    fn note(&mut self, problem: Problem) {
        self.notes.push(Note { is_warning: false, problem });
    }

    /// Checks one table of the file. The first layer that contains a setting takes precedence, and every layer takes
    /// precedence over the file. Values in the file are checked even if a layer overrides them.
    fn table(&mut self, keys: &'static [Key], layers: &[Vec<Reader<'_>>], file: &Reader<'_>) -> Table {
        let mut slots = BTreeMap::new();
        for key in keys {
            // Look the setting up in every layer, so that no layer later reports it as unknown.
            let outside: Vec<_> = layers.iter().filter_map(|layer| find_value(key, layer)).collect();
            let in_file = find_value(key, std::slice::from_ref(file)).map(|given| self.slot(key, given));
            let slot = outside.into_iter().next().map(|given| self.slot(key, given)).or(in_file);
            slots.insert(key.name, slot.unwrap_or_else(|| default_slot(key, file)));
        }
        for reader in layers.iter().flatten() {
            self.report_unknown(reader);
        }
        self.report_unknown(file);
        Table { line: file.at.location().line_number().unwrap_or(1), slots }
    }

    fn slot(&mut self, key: &'static Key, UncheckedValue { at, is_file_of_secret }: UncheckedValue<'_>) -> Slot {
        let place = Some(at.location());
        let value = match key.kind {
            Kind::Tables { keys, .. } => self.tables(key, keys, at),
            _ if is_file_of_secret => convert_secret_file(at),
            _ => convert(key, at),
        };
        Slot { kind: &key.kind, value, place }
    }

    fn tables<'a>(&mut self, key: &Key, keys: &'static [Key], at: At<'a, &'a RawValue>) -> Option<Value> {
        if matches!(at.value, RawValue::Loose(_)) {
            at.report("can only be given in a TOML file");
            return None;
        }
        let readers = at.list(&key.kind.expected())?.into_iter().filter_map(|item| Reader::from_value(item, "a table"));
        Some(Value::List(readers.map(|reader| Value::Table(self.table(keys, &[], &reader))).collect()))
    }

    fn report_unknown(&mut self, reader: &Reader<'_>) {
        let is_at_top = reader.at.path().is_empty();
        for entry in reader.unknown() {
            let name = entry.value.key.as_str();
            let ignored_because = if is_at_top { ignore_reason(name) } else { None };
            match ignored_because {
                Some(reason) => self.note(entry.problem(format!("is ignored: {reason}"))),
                None => {
                    entry.report(misplaced_message(name, is_at_top).unwrap_or_else(|| reader.describe_unknown(name)));
                }
            }
        }
    }
}

/// Unchecked value of a key.
struct UncheckedValue<'a> {
    at: At<'a, &'a RawValue>,
    /// True if this is the value of `<key>_file`.
    is_file_of_secret: bool,
}

/// Returns the value of a setting in one layer. A secret may also be given as `<key>_file`. Giving both is an error.
fn find_value<'a>(key: &Key, layer: &[Reader<'a>]) -> Option<UncheckedValue<'a>> {
    let mut found = Vec::new();
    for name in key.names() {
        let values = layer.iter().filter_map(|reader| reader.value(name));
        found.extend(values.map(|at| UncheckedValue { at, is_file_of_secret: name != key.name }));
    }
    found.sort_by_key(|given| given.at.location());
    if let [first, second] = found.as_slice() {
        second.at.report(format!("is given together with {}; keep one", first.at.path()));
    }
    found.into_iter().next()
}

/// Returns the slot of a setting that no source gives. Reports the setting if it is required.
fn default_slot(key: &'static Key, table: &Reader<'_>) -> Slot {
    let at = table.at_key(key.name);
    let value = match key.presence {
        Presence::Required => {
            at.report(format!("is missing; expected {}", key.kind.expected()));
            None
        }
        _ if matches!(key.kind, Kind::Tables { .. }) => Some(Value::List(Vec::new())),
        Presence::Absent(_) => None,
        Presence::Port(port) => Some(Value::Integer(port.into())),
        Presence::Default(text) => convert(key, at.with(&RawValue::Loose(text.to_owned()))),
    };
    Slot { kind: &key.kind, value, place: None }
}

fn has_key(keys: &[Key], name: &str) -> bool {
    keys.iter().flat_map(Key::names).any(|known| known == name)
}

/// Returns the message for a key that belongs to another table.
fn misplaced_message(name: &str, is_at_top: bool) -> Option<String> {
    if !is_at_top {
        let text = "unknown key here; it is a key of the file itself, to be given before the first [[edges]]";
        return if has_key(KEYS, name) { Some(text.to_owned()) } else { None };
    }
    let owner = KEYS.iter().find(|key| matches!(key.kind, Kind::Tables { keys, .. } if has_key(keys, name)))?;
    Some(format!("unknown key here; it is a key of [[{}]]", owner.name))
}
