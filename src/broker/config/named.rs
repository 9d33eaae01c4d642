//! Lists the file paths that a configuration refers to, for backups. The paths are derived from the table of settings,
//! so a backup automatically includes the file of a new setting.

use std::path::{Path, PathBuf};

use super::schema::Kind;
use super::table::{Table, Value};
use super::{ConfigErrors, Location, SecretSource};

/// The paths of a configuration, and the settings whose values do not come from its file.
#[derive(Clone, Debug, Default)]
pub struct NamedPaths {
    /// Each path with its setting, such as `node_key_file`, or `edges.0.certificates.1.key` in a list of tables.
    pub paths: Vec<(String, PathBuf)>,
    /// Settings other than paths whose values come from `-D` or the environment.
    pub outside: Vec<String>,
}

/// Returns the paths of a configuration, including default paths. The arguments are those of [`super::compile`].
///
/// # Errors
/// Syntax errors in the file. Settings with an invalid value are omitted.
pub fn named(
    text: &str,
    file: &Path,
    overrides: &[(String, String)],
    env: impl IntoIterator<Item = (String, String)>,
) -> Result<NamedPaths, ConfigErrors> {
    let parsed = super::parse(text, file)?;
    let findings = glocal_settings::Findings::new(file, parsed.problems);
    let (table, _) = super::walk::walk(&findings, &parsed.entries, overrides, env);
    let mut named = NamedPaths::default();
    named.add(&table, "");
    Ok(named)
}

impl NamedPaths {
    fn add(&mut self, table: &Table, prefix: &str) {
        for (key, slot) in &table.slots {
            match (&slot.value, slot.kind) {
                (Some(Value::Path(path)), _) => self.paths.push((format!("{prefix}{key}"), path.clone())),
                (Some(Value::Secret(SecretSource::File(path))), Kind::SecretPem { file_key }) => {
                    self.paths.push((format!("{prefix}{file_key}"), path.clone()));
                }
                (Some(Value::List(items)), Kind::Tables { .. }) => {
                    for (index, item) in items.iter().enumerate() {
                        if let Value::Table(table) = item {
                            self.add(table, &format!("{prefix}{key}.{index}."));
                        }
                    }
                }
                _ if matches!(slot.place, Some(Location::Override(_) | Location::Variable(_))) => {
                    self.outside.push((*key).to_owned());
                }
                _ => {}
            }
        }
    }
}
