//! Checks of `glocal check` for the files that a configuration names. A starting broker performs the same checks.

use std::io::{self, ErrorKind};
use std::path::Path;

use glocal_client::dial::Proxy;
use glocal_config::{Config, Location, Note, Problem};
use glocal_core::access::bundle::Bundle;
use glocal_os::clock::unix_now;
use glocal_store::{Database, Keys};
use rustix::fs::{Access, AtFlags, CWD, accessat};

use super::stored::newest;
use super::{
    StartError, check_shared, check_tenant_leaves, first_trust, identity, key_remark, remarks, roots, signer,
    with_known_edges,
};
use crate::context::home;
use crate::state_dir;

/// Problems in the files of a configuration.
#[derive(Debug, Default)]
pub struct Findings {
    /// Problems that prevent a start, or that keep a home from serving its streams.
    pub errors: Vec<Problem>,
    /// True if an error is about a file that does not exist.
    pub lacks_files: bool,
    /// Remarks that do not prevent a start.
    pub notes: Vec<Note>,
}

/// Reads all files as at the start of a node. Changes nothing.
#[must_use]
pub fn check_files(config: &Config) -> Findings {
    let now = unix_now();
    let mut errors = Vec::new();
    let roots = collect_error(&mut errors, roots(config, now));
    let identity = collect_error(&mut errors, identity(config));
    let holding = match &roots {
        Some(roots) => collect_error(&mut errors, newest(config, roots, now).map_err(StartError::from)),
        None => None,
    };

    let mut notes = Vec::new();
    let mut completed = config.clone();
    // Without a bundle, the broker may be a home or a site, so problems of its store count as errors.
    let mut is_store = true;
    if let Some(roots) = roots
        && let Some(holding) = holding
    {
        let bundle = holding.bundle();
        is_store = is_store_in(config, bundle);
        notes.extend(cell_remark(config, bundle));
        let _ = collect_error(&mut errors, signer(config, &roots, bundle.head()));
        completed = with_known_edges(completed, bundle);
        notes.extend(remarks(&completed));
        let _ = collect_error(&mut errors, check_shared(config, bundle));
        if let Some(identity) = identity
            && let Some(trust) = collect_error(&mut errors, first_trust(config, roots, bundle, identity, now))
            && let Some(text) = trust.certificate_advice(now)
        {
            let problem = Problem::new(Location::file(&config.file), "node_certificate", text);
            notes.push(Note { is_warning: true, problem });
        }
    }
    let _ = collect_error(&mut errors, check_tenant_leaves(&completed, now));

    // `state_dir` and `ready_file` are checked after this line, because their missing directories are not missing input
    // files.
    let lacks_files = errors.iter().any(is_missing_file);
    let has_state_dir = collect_error(&mut errors, check_state_dir(&config.state_dir)).is_some();
    let _ = collect_error(&mut errors, check_ready_file(config));

    let further = if lacks_files { unreported_missing_files(config, &errors) } else { Vec::new() };
    let mut errors: Vec<_> = errors.iter().map(|error| error.problem(config)).chain(further).collect();
    if let Some(Err(error)) = config.proxy.as_ref().map(Proxy::check) {
        errors.push(Problem::new(Location::file(&config.file), "proxy_password_file", error.to_string()));
    }
    if let Some(database) = home::database(config) {
        errors.extend(check_cell(config, &database));
    } else if has_state_dir {
        for problem in local_store_problems(config) {
            if is_store { errors.push(problem) } else { notes.push(Note { is_warning: true, problem }) }
        }
    }
    notes.extend(key_remark(config));
    Findings { errors, lacks_files, notes }
}

/// Returns the problems of the master key and of the database in the state directory.
fn local_store_problems(config: &Config) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (key, checked) in [("stream_key_file", check_stream_key(config)), ("state_dir", check_store(config))] {
        if let Err(text) = checked {
            problems.push(Problem::new(Location::file(&config.file), key, text));
        }
    }
    problems
}

/// Returns the missing files that `known` does not mention. They were never read, because they depend on other missing
/// files.
fn unreported_missing_files(config: &Config, known: &[StartError]) -> Vec<Problem> {
    let mut further = Vec::new();
    for (key, file) in config.files() {
        let name = file.display().to_string();
        if !file.exists() && !known.iter().any(|error| error.input_file() == Some(name.as_str())) {
            further.push(Problem::new(Location::file(&config.file), key, format!("there is no file {name}")));
        }
    }
    further
}

/// Returns true if the bundle makes this broker a store of any tenant.
fn is_store_in(config: &Config, bundle: &Bundle) -> bool {
    bundle.sections().any(|section| section.any_store_at(&config.node).is_some())
}

/// Returns a warning for the first tenant whose home or site names this broker, but does not fit its store.
fn cell_remark(config: &Config, bundle: &Bundle) -> Option<Note> {
    let has_database = config.stream_store.is_some();
    let text = bundle.sections().find_map(|section| {
        let reason = glocal_host::placement::store_mismatch(&section.any_store_at(&config.node)?, has_database)?;
        Some(format!("streams of '{}': {reason}", section.tenant))
    })?;
    Some(Note { is_warning: true, problem: Problem::new(Location::file(&config.file), "stream_store", text) })
}

/// Checks that the directory can be created or written, and that the broker understands its files.
fn check_state_dir(dir: &Path) -> Result<(), StartError> {
    let existing = dir.ancestors().find(|path| path.symlink_metadata().is_ok()).unwrap_or(Path::new("."));
    check_writable_dir(existing).map_err(|source| StartError::StateDir { dir: dir.to_owned(), source })?;
    Ok(state_dir::check(dir)?)
}

/// Checks that the broker will be able to write its ready file.
pub(super) fn check_ready_file(config: &Config) -> Result<(), StartError> {
    let Some(file) = &config.ready_file else { return Ok(()) };
    let checked = if file.is_dir() { Err(ErrorKind::IsADirectory.into()) } else { check_creatable(config, file) };
    checked.map_err(|source| StartError::ReadyFile { file: file.clone(), source })
}

/// Checks the files of a cell's broker. `glocal stream init` also checks the database.
fn check_cell(config: &Config, database: &Database) -> Vec<Problem> {
    let key_file = home::key_file(config);
    let advice = "copy it from another broker of the cell, or run 'glocal stream init' for a new cell";
    let key = match Keys::read(&key_file) {
        Ok(Some(_)) => None,
        Ok(None) => Some(format!("the key file {} is missing; {advice}", key_file.display())),
        Err(error) => Some(error.report()),
    };
    let found = [
        ("stream_store_password_file", database.password().err().map(|error| error.report())),
        ("stream_key_file", key),
    ];
    let of_tls = config.stream_store.as_ref().and_then(|store| {
        home::database_tls(store, home::Leniency::default(), &glocal_store::SettingNames::CELL).err()
    });
    let found = of_tls.into_iter().chain(found.into_iter().filter_map(|(key, text)| Some((key, text?))));
    found.map(|(key, text)| Problem::new(Location::file(&config.file), key, text)).collect()
}

fn check_stream_key(config: &Config) -> Result<(), String> {
    let store = home::store(config);
    let Some(file) = store.inspect_key().map_err(|error| error.report())? else { return Ok(()) };
    check_creatable(config, file)
        .map_err(|error| format!("the key file {} is missing, and cannot be created: {error}", file.display()))
}

/// Checks that the database of streams, if there is one, is a file with contents that the broker may read and write.
/// The contents are not read, because a running broker changes them.
fn check_store(config: &Config) -> Result<(), String> {
    const RESTORE: &str =
        "move it away with streams.log and streams.values, and restore backups with 'glocal stream import'";
    let file = config.state_dir.join(state_dir::STORE_FILE);
    let name = file.display();
    match file.metadata() {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(format!("{name} cannot be read: {error}")),
        Ok(metadata) if !metadata.is_file() => Err(format!("{name} is not a file; {RESTORE}")),
        Ok(metadata) if metadata.len() == 0 => Err(format!("{name} is empty; {RESTORE}")),
        Ok(_) => accessat(CWD, &file, Access::READ_OK | Access::WRITE_OK, AtFlags::EACCESS)
            .map_err(|error| format!("{name} cannot be opened: {error}; let the broker's user read and write it")),
    }
}

/// Checks that the broker can create a file after it has created its `state_dir`.
fn check_creatable(config: &Config, file: &Path) -> io::Result<()> {
    let dir = file.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let is_made_first = !dir.exists() && config.state_dir.starts_with(dir);
    if is_made_first { Ok(()) } else { check_writable_dir(dir) }
}

fn check_writable_dir(dir: &Path) -> io::Result<()> {
    if !dir.metadata()?.is_dir() {
        return Err(ErrorKind::NotADirectory.into());
    }
    Ok(accessat(CWD, dir, Access::WRITE_OK | Access::EXEC_OK, AtFlags::EACCESS)?)
}

/// Returns the value of a result, or adds its error to the list.
fn collect_error<T>(errors: &mut Vec<StartError>, result: Result<T, StartError>) -> Option<T> {
    match result {
        Ok(value) => Some(value),
        Err(error) => {
            errors.push(error);
            None
        }
    }
}

fn is_missing_file(error: &StartError) -> bool {
    let mut causes = error.causes().filter_map(|cause| cause.downcast_ref::<std::io::Error>());
    causes.any(|error| error.kind() == ErrorKind::NotFound)
}
