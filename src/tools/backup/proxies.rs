//! Saves the files of the proxies that keep their records in a broker's directory, and tells how to start them after a
//! restore.
//!
//! The files can be anywhere. A restore puts them beside the record, so the saved record names those places.

use std::path::{Path, PathBuf};

use glocal_core::text::shell_word;
use glocal_enroll::folder::{CERTIFICATE, KEY, MARK, ROOT};
use glocal_fabric::words::quoted_path;
use glocal_protocol::proxies::{self, DIRECTORY, Record};
use glocal_proxy::mqtt::BROKER_FILE;

/// A proxy in a backup. All places are relative to `state_dir`.
pub(crate) struct Saved {
    pub(crate) name: String,
    /// Place and text of its record.
    pub(crate) record: (PathBuf, Vec<u8>),
    /// Each file, with its place.
    pub(crate) files: Vec<(PathBuf, PathBuf)>,
}

/// Returns the proxies of a broker, or the name of one whose files are not known.
pub(crate) fn all(state: &Path) -> Vec<Result<Saved, String>> {
    let save =
        |found: proxies::RecordFile| found.record.and_then(|record| save(state, &found.name, record)).ok_or(found.name);
    proxies::below(state).into_iter().map(save).collect()
}

fn save(state: &Path, name: &str, old: Record) -> Option<Saved> {
    let place = |file: &str| Path::new(name).join(file);
    let tls = old.tls.as_ref().map(|_| (place("tls.pem"), place("tls.key")));
    let new =
        Record { options: old.options, logins: place("logins"), devices: place("devices"), tls, problems: Vec::new() };
    let mut files = vec![(old.logins, new.logins.clone())];
    if let Some(((chain, key), (new_chain, new_key))) = old.tls.zip(new.tls.clone()) {
        files.extend([(chain, new_chain), (key, new_key)]);
    }

    let records = state.join(DIRECTORY);
    let devices = records.join(old.devices);
    let folders = devices.read_dir().ok()?.flatten().map(|entry| PathBuf::from(entry.file_name()));
    let of_folders = folders.flat_map(|folder| [KEY, CERTIFICATE, ROOT, MARK].map(|file| folder.join(file)));
    let present = of_folders.chain([BROKER_FILE.into()]).filter(|file| devices.join(file).is_file());
    files.extend(present.map(|file| (devices.join(&file), new.devices.join(file))));

    let below = |place: PathBuf| Path::new(DIRECTORY).join(place);
    Some(Saved {
        name: name.to_owned(),
        record: (below(format!("{name}.json").into()), serde_json::to_vec_pretty(&new).ok()?),
        files: files.into_iter().map(|(file, place)| (records.join(file), below(place))).collect(),
    })
}

/// Returns the commands that start the restored proxies of a broker.
#[must_use]
pub fn proxy_commands(state: &Path) -> Vec<String> {
    let command = |record: Record| {
        let mut files = vec![("--logins", record.logins), ("--devices", record.devices)];
        files.extend(record.tls.into_iter().flat_map(|(chain, key)| [("--tls-cert", chain), ("--tls-key", key)]));
        let options = record.options.iter().map(shell_word);
        let files =
            files.into_iter().map(|(flag, file)| format!("{flag} {}", quoted_path(&state.join(DIRECTORY).join(file))));
        format!("glocal proxy --dir {} {}", quoted_path(state), Vec::from_iter(options.chain(files)).join(" "))
    };
    proxies::below(state).into_iter().filter_map(|found| found.record).map(command).collect()
}
