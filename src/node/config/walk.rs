//! Checks the values from the file, the environment and the overrides against the table of keys.

use std::collections::BTreeMap;
use std::path::Path;

use glocal_settings::{Entry, Parsed, Raw, RawValue, join, suggest};

use super::convert::{Context, convert, convert_secret_file};
use super::cresco::ignored;
use super::keys::{FILE_SUFFIX, KEYS, OTHER_VARIABLES};
use super::kubernetes::is_service_variable;
use super::schema::{Key, Kind, Presence};
use super::table::{Slot, Table, Value};
use super::{Note, Place, Problem};

/// Prefix of Glocal's environment variables.
pub(super) const GLOCAL_PREFIX: &str = "GLOCAL_";
/// Prefix of Cresco's environment variables.
pub(super) const CRESCO_PREFIX: &str = "CRESCO_";

/// Unchecked value with its source.
struct Candidate {
    source: Place,
    /// Name as it was written: the key itself, or `<key>_file`.
    name: String,
    raw: Raw,
}

/// Checks all sources against the table of keys.
pub(super) fn walk<'f>(
    file: &'f Path,
    parsed: Parsed,
    overrides: &[(String, String)],
    env: impl IntoIterator<Item = (String, String)>,
) -> (Table, Walker<'f>) {
    let mut env: Vec<(String, String)> = env.into_iter().collect();
    // The order decides which of two spellings of a variable is reported.
    env.sort();
    let mut walker = Walker { file, problems: parsed.problems, notes: Vec::new() };
    let layers = [
        walker.override_layer(overrides),
        walker.variable_layer(GLOCAL_PREFIX, &env),
        walker.variable_layer(CRESCO_PREFIX, &env),
        walker.file_layer(parsed.entries),
    ];
    let table = walker.table(KEYS, &layers, "", 1);
    (table, walker)
}

/// Check of the sources of a configuration, with its results.
pub(super) struct Walker<'f> {
    pub(super) file: &'f Path,
    pub(super) problems: Vec<Problem>,
    pub(super) notes: Vec<Note>,
}

fn loose(source: Place, name: String, text: &str) -> Candidate {
    Candidate { source, name, raw: Raw { line: 0, value: RawValue::Loose(text.to_owned()) } }
}

impl Walker<'_> {
    fn file_layer(&self, entries: Vec<Entry>) -> Vec<Candidate> {
        let source = |line| Place::line(self.file, line);
        entries.into_iter().map(|e| Candidate { source: source(e.line), name: e.key, raw: e.raw }).collect()
    }

    fn override_layer(&mut self, overrides: &[(String, String)]) -> Vec<Candidate> {
        let mut layer: Vec<Candidate> = Vec::new();
        for (name, text) in overrides {
            let source = Place::Override(name.clone());
            if layer.iter().any(|earlier| earlier.name == *name) {
                self.report(source, name, "is given twice");
            } else {
                layer.push(loose(source, name.clone(), text));
            }
        }
        layer
    }

    /// Returns the variables with one prefix. An unknown `CRESCO_` variable may be meant for Cresco, so it only causes a note.
    fn variable_layer(&mut self, prefix: &str, env: &[(String, String)]) -> Vec<Candidate> {
        let mut layer: Vec<Candidate> = Vec::new();
        for (variable, text) in env {
            let Some(name) = variable.strip_prefix(prefix) else { continue };
            if OTHER_VARIABLES.iter().any(|(other, _)| other == variable) || is_service_variable(variable, text) {
                continue;
            }
            let name = name.to_ascii_lowercase();
            let source = Place::Variable(variable.clone());
            if prefix == CRESCO_PREFIX && find(KEYS, &name).is_none() && ignored(&name).is_none() {
                let hint = near(KEYS, &name).map(|near| format!("; did you mean {near}?")).unwrap_or_default();
                self.note(source, "", format!("is not a key of this program and is ignored{hint}"));
            } else if layer.iter().any(|earlier| earlier.name == name) {
                self.report(source, &name, "is given twice, in different case");
            } else {
                layer.push(loose(source, name, text));
            }
        }
        layer
    }

    pub(super) fn report(&mut self, source: Place, path: &str, message: impl Into<String>) {
        self.problems.push(Problem::new(source, path, message));
    }

    fn note(&mut self, source: Place, path: &str, message: impl Into<String>) {
        self.notes.push(Note { warning: false, what: Problem::new(source, path, message) });
    }

    fn context(&mut self, source: &Place) -> Context<'_> {
        Context { file: self.file, source: source.clone(), problems: &mut self.problems }
    }

    /// Checks one table. The first layer that contains a key has precedence. Values in the file are checked even if
    /// another layer replaces them.
    fn table(&mut self, keys: &'static [Key], layers: &[Vec<Candidate>], parent: &str, line: usize) -> Table {
        for candidate in layers.iter().flatten() {
            if find(keys, &candidate.name).is_some() {
                continue;
            }
            let source = candidate.source.clone();
            let path = join(parent, &candidate.name);
            if parent.is_empty()
                && let Some(reason) = ignored(&candidate.name)
            {
                self.note(source, &path, format!("is ignored: {reason}"));
            } else {
                self.report(source, &path, unknown(keys, parent.is_empty(), candidate));
            }
        }

        let mut slots = BTreeMap::new();
        for key in keys {
            let mut slot = None;
            for layer in layers {
                let Some(candidate) = self.candidate(key, layer, parent) else { continue };
                if slot.is_none() {
                    slot = Some(self.slot(key, candidate, parent));
                } else if matches!(candidate.source, Place::File { .. }) {
                    self.convert(key, candidate, parent);
                }
            }
            let slot = slot.unwrap_or_else(|| self.absent(key, parent, line));
            slots.insert(key.name, slot);
        }
        Table { line, slots }
    }

    /// Returns the value of a key in one layer. For a secret, this may be the key of its file. Giving both is an error.
    fn candidate<'c>(&mut self, key: &Key, layer: &'c [Candidate], parent: &str) -> Option<&'c Candidate> {
        let mut given = layer.iter().filter(|candidate| is_name_of(key, &candidate.name));
        let first = given.next();
        if let (Some(first), Some(second)) = (first, given.next()) {
            let message = format!("is given together with {}; keep one", join(parent, &first.name));
            self.report(second.source.clone(), &join(parent, &second.name), message);
        }
        first
    }

    fn slot(&mut self, key: &'static Key, candidate: &Candidate, parent: &str) -> Slot {
        let value = self.convert(key, candidate, parent);
        let place = self.context(&candidate.source).place(candidate.raw.line);
        Slot { value, place: Some(place) }
    }

    fn convert(&mut self, key: &'static Key, candidate: &Candidate, parent: &str) -> Option<Value> {
        let path = join(parent, &candidate.name);
        if let Kind::Tables { keys, .. } = key.kind {
            return self.tables(key, keys, candidate, &path);
        }
        let mut context = self.context(&candidate.source);
        if candidate.name == key.name {
            convert(key, &candidate.raw, &path, &mut context)
        } else {
            convert_secret_file(&candidate.raw, &path, &mut context)
        }
    }

    fn tables(&mut self, key: &Key, keys: &'static [Key], candidate: &Candidate, path: &str) -> Option<Value> {
        let RawValue::List(items) = &candidate.raw.value else {
            let message = match &candidate.raw.value {
                RawValue::Loose(_) => "can only be given in a TOML file".to_owned(),
                other => format!("expected {}, found {}", key.kind.expected(), other.describe(false)),
            };
            self.context(&candidate.source).report(candidate.raw.line, path, message);
            return None;
        };
        let mut tables = Vec::new();
        for (index, item) in items.iter().enumerate() {
            let path = format!("{path}[{index}]");
            if let RawValue::Table(entries) = &item.value {
                let layer = self.file_layer(entries.clone());
                tables.push(Value::Table(self.table(keys, &[layer], &path, item.line)));
            } else {
                let message = format!("expected a table, found {}", item.value.describe(false));
                self.context(&candidate.source).report(item.line, &path, message);
            }
        }
        Some(Value::List(tables))
    }

    fn absent(&mut self, key: &'static Key, parent: &str, line: usize) -> Slot {
        let value = match key.presence {
            Presence::Required => {
                let message = format!("is missing; expected {}", key.kind.expected());
                self.report(Place::line(self.file, line), &join(parent, key.name), message);
                None
            }
            _ if matches!(key.kind, Kind::Tables { .. }) => Some(Value::List(Vec::new())),
            Presence::Absent(_) => None,
            Presence::Default(text) => self.constant(key, text),
        };
        Slot { value, place: None }
    }

    /// Converts a value from the table of keys itself.
    fn constant(&mut self, key: &Key, text: &str) -> Option<Value> {
        let raw = Raw { line: 0, value: RawValue::Loose(text.to_owned()) };
        convert(key, &raw, key.name, &mut self.context(&Place::file(self.file)))
    }
}

/// Returns true if `name` stands for this key. A secret also has the key of its file.
fn is_name_of(key: &Key, name: &str) -> bool {
    name == key.name || (key.is_secret() && name.strip_suffix(FILE_SUFFIX) == Some(key.name))
}

fn find(keys: &'static [Key], name: &str) -> Option<&'static Key> {
    keys.iter().find(|key| is_name_of(key, name))
}

/// Returns the message for a key that does not belong to a table.
fn unknown(keys: &'static [Key], at_top: bool, candidate: &Candidate) -> String {
    let name = candidate.name.as_str();
    if !at_top && find(KEYS, name).is_some() {
        return "unknown key here; it is a key of the file itself, to be given before the first [[edges]]".to_owned();
    }
    if at_top {
        for key in KEYS {
            if let Kind::Tables { keys: inner, .. } = key.kind
                && find(inner, name).is_some()
            {
                return format!("unknown key here; it is a key of [[{}]]", key.name);
            }
        }
    }
    match near(keys, name) {
        Some(near) => format!("unknown key; did you mean {near}?"),
        None => "unknown key".to_owned(),
    }
}

/// Returns the key that is most similar to a misspelled one.
fn near(keys: &'static [Key], name: &str) -> Option<&'static str> {
    suggest(name, keys.iter().map(|key| key.name))
}
