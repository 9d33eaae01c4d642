//! Saves the files of the proxies that keep their records in a broker's directory, and builds the commands that start
//! them after a restore.
//!
//! A proxy's files can be anywhere. A restore puts them beside the record, so the saved record names the new paths.

use std::path::{Path, PathBuf};

use glocal_core::text::shell_word;
use glocal_enroll::folder::{CERTIFICATE, KEY, MARK, ROOT};
use glocal_fabric::words::quoted_path;
use glocal_protocol::proxies::{self, DIRECTORY, Record};
use glocal_proxy::mqtt::BROKER_FILE;

/// A proxy in a backup. All paths in the backup are relative to `state_dir`.
pub(crate) struct Saved {
    pub(crate) name: String,
    /// Path and contents of the proxy's record.
    pub(crate) record: (PathBuf, Vec<u8>),
    /// Each file's current path, and its path in the backup.
    pub(crate) files: Vec<(PathBuf, PathBuf)>,
}

/// Returns the proxies of a broker. For a proxy whose files cannot be listed, the entry is `Err` with its name.
pub(crate) fn all(state: &Path) -> Vec<Result<Saved, String>> {
    let save =
        |found: proxies::RecordFile| found.record.and_then(|record| save(state, &found.name, record)).ok_or(found.name);
    proxies::records_in(state).into_iter().map(save).collect()
}

/// Lists one proxy's files, and rewrites its record for their restored paths.
fn save(state: &Path, name: &str, old: Record) -> Option<Saved> {
    let place = |file: &str| Path::new(name).join(file);
    let tls = if old.tls.is_some() { Some((place("tls.pem"), place("tls.key"))) } else { None };
    let new =
        Record { options: old.options, logins: place("logins"), devices: place("devices"), tls, problems: Vec::new() };
    let mut files = vec![(old.logins, new.logins.clone())];
    if let Some(((chain, key), (new_chain, new_key))) = old.tls.zip(new.tls.clone()) {
        files.extend([(chain, new_chain), (key, new_key)]);
    }

    let records = state.join(DIRECTORY);
    let devices = records.join(old.devices);
    files.extend(device_files(&devices)?.into_iter().map(|file| (devices.join(&file), new.devices.join(file))));

    let below = |place: PathBuf| Path::new(DIRECTORY).join(place);
    Some(Saved {
        name: name.to_owned(),
        record: (below(format!("{name}.json").into()), serde_json::to_vec_pretty(&new).ok()?),
        files: files.into_iter().map(|(file, place)| (records.join(file), below(place))).collect(),
    })
}

/// Returns the files in a proxy's directory of devices, relative to it. Returns `None` if it cannot be listed.
fn device_files(devices: &Path) -> Option<Vec<PathBuf>> {
    let folders = devices.read_dir().ok()?.flatten().map(|entry| PathBuf::from(entry.file_name()));
    let candidates = folders.flat_map(|folder| [KEY, CERTIFICATE, ROOT, MARK].map(|file| folder.join(file)));
    Some(candidates.chain([BROKER_FILE.into()]).filter(|file| devices.join(file).is_file()).collect())
}

/// Returns the commands that start the restored proxies of a broker.
#[must_use]
pub fn proxy_commands(state: &Path) -> Vec<String> {
    proxies::records_in(state)
        .into_iter()
        .filter_map(|found| found.record)
        .map(|record| start_command(state, record))
        .collect()
}

fn start_command(state: &Path, record: Record) -> String {
    let mut files = vec![("--logins", record.logins), ("--devices", record.devices)];
    files.extend(record.tls.into_iter().flat_map(|(chain, key)| [("--tls-cert", chain), ("--tls-key", key)]));
    let options = record.options.iter().map(shell_word);
    let file_options =
        files.into_iter().map(|(flag, file)| format!("{flag} {}", quoted_path(&state.join(DIRECTORY).join(file))));
    format!("glocal proxy --dir {} {}", quoted_path(state), Vec::from_iter(options.chain(file_options)).join(" "))
}
