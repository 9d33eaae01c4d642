//! Tracks the tenants whose streams may be lost, because this broker has started without the store that it once had as
//! their *home* (main store) or *site* (further store).
//!
//! Such a broker has an empty store, and would confirm publishes that no stream stores. Any of three signs reveals the
//! loss: the broker is a controller whose fabric is older than its `state_dir`, its controller reports that it has run
//! before, or the master key is still in `state_dir`. The file `missing-streams` then lists the tenants, one per line,
//! until the operator has imported, erased or confirmed each one. Until then, their publishes fail unless a known
//! stream stores them. An empty file means that no streams are missing.
//!
//! A store that has only MQTT sessions is listed, too, but starts empty and refuses nothing.
//!
//! A broker that first starts during a network partition cannot query the controller. The file `unasked-streams` then
//! lists the tenants until the controller has responded.
//!
//! The list is also deleted when the operator restores the store's files. [`NO_STORE_FILE`] distinguishes a restored
//! store from an empty one that the home has created.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use glocal_config::Config;
use glocal_core::access::bundle::{Bundle, Store};
use glocal_core::format;
use glocal_core::name::TenantId;
use glocal_engine::shared::Shared;
use glocal_files::SECRET;
use glocal_store::NO_STORE_FILE;
use parking_lot::Mutex;

use super::Streams;
use crate::state_dir::STORE_FILE;

const FILE: &str = "missing-streams";
const UNASKED_FILE: &str = "unasked-streams";
/// Number of tenants that the warning names.
const NAMED_TENANTS_MAX: usize = 5;

/// Records that the fabric of a controller is new, so that its first start reports no missing streams.
///
/// # Errors
/// The error of the file system.
pub fn note_new_fabric(state_dir: &Path) -> io::Result<()> {
    glocal_files::replace(&state_dir.join(FILE), b"", SECRET)
}

/// Returns true if no broker has started in this directory, and it has neither a store nor [`NO_STORE_FILE`].
#[must_use]
pub fn is_unused(state_dir: &Path) -> bool {
    ["incarnation", STORE_FILE, NO_STORE_FILE].iter().all(|name| !state_dir.join(name).exists())
}

/// Records the controller's report that this broker has run before. If the directory is unused, the first start then
/// reports the broker's streams as missing.
///
/// # Errors
/// The error of the file system.
pub fn note_earlier_run(state_dir: &Path) -> io::Result<()> {
    if !is_unused(state_dir) {
        return Ok(());
    }
    glocal_files::make_secret_directories(state_dir)?;
    glocal_files::replace(&state_dir.join(NO_STORE_FILE), b"", SECRET)
}

/// Adds tenants to the list of a stopped broker, because the backup from which it is restored lacks their streams.
///
/// # Errors
/// The error of the file system.
pub fn note_lacking(state_dir: &Path, tenants: impl IntoIterator<Item = TenantId>) -> io::Result<()> {
    let file = state_dir.join(FILE);
    let mut all = read(&file)?;
    all.extend(tenants);
    write(&file, &all)
}

/// Notes that the first start of a home or site has not reached its controller.
///
/// # Errors
/// The error of the file system.
pub fn note_unasked(state_dir: &Path) -> io::Result<()> {
    glocal_files::make_secret_directories(state_dir)?;
    glocal_files::replace(&state_dir.join(UNASKED_FILE), b"", SECRET)
}

/// Returns true if the controller has not yet reported whether this broker has run before.
#[must_use]
pub fn is_unasked(state_dir: &Path) -> bool {
    state_dir.join(UNASKED_FILE).exists()
}

/// Handles the controller's delayed response. If the broker has run before, the streams of its tenants count as missing
/// from now on.
///
/// # Errors
/// The error of the file system.
pub async fn on_controller_response(streams: &Streams, shared: &Shared, has_run: bool) -> io::Result<()> {
    for tenant in streams.missing.take_unasked(has_run)? {
        if let Some(key) = shared.tenant(tenant.as_str()).map(|tenant| tenant.key()) {
            streams.reopen(key).await;
        }
    }
    Ok(())
}

/// Writes the list if the store is gone. It must run before the first incarnation is stored.
pub(crate) fn detect(config: &Config, bundle: &Bundle) -> io::Result<()> {
    let has = |name| config.state_dir.join(name).exists();
    let file = config.state_dir.join(FILE);
    let note = config.state_dir.join(NO_STORE_FILE);
    // The operator has restored the store.
    if has(NO_STORE_FILE) && has(STORE_FILE) {
        for list in [FILE, UNASKED_FILE].into_iter().filter(|list| has(list)) {
            glocal_files::remove(&config.state_dir.join(list))?;
        }
        return glocal_files::remove(&note);
    }
    let has_store = has_any_store(config);
    let has_orphaned_key = !has_store && has("stream-key");
    if has(FILE) {
        // An empty list is kept while a master key has no store. Otherwise the next start would report the loss again.
        let is_done = !has_orphaned_key && read(&file)?.is_empty();
        return if is_done { glocal_files::remove(&file) } else { Ok(()) };
    }
    // A broker stores its incarnation at each start, so this is the first start in this directory.
    let is_blank_start = !has_store && !has("incarnation");
    let has_run_before = config.controller.is_some() || has(NO_STORE_FILE);
    let list = if has_orphaned_key || (is_blank_start && has_run_before) {
        file
    } else if is_blank_start && has(UNASKED_FILE) {
        config.state_dir.join(UNASKED_FILE)
    } else {
        return Ok(());
    };
    write(&list, &stored_here(config, bundle).collect())?;
    glocal_files::replace(&note, b"", SECRET)
}

/// Returns true if the broker has a database, or any file of an embedded store. An incomplete store counts, because
/// it refuses all tenants itself, and reports the reason.
fn has_any_store(config: &Config) -> bool {
    let has = |name| config.state_dir.join(name).exists();
    // The segments of values have numbers as names.
    let has_segments = config.state_dir.join("streams.values").read_dir().is_ok_and(|mut files| {
        files.any(|file| file.is_ok_and(|file| file.file_name().to_string_lossy().parse::<u64>().is_ok()))
    });
    has(STORE_FILE) || has("streams.log") || has_segments || config.stream_store.is_some()
}

/// Returns the tenants that the bundle assigns to this broker's embedded store.
fn stored_here<'b>(config: &'b Config, bundle: &'b Bundle) -> impl Iterator<Item = TenantId> + 'b {
    let is_embedded = |store: Store<'_>| !store.terms.home.is_cell();
    let here = bundle.sections().filter(move |section| section.any_store_at(&config.node).is_some_and(is_embedded));
    here.map(|section| section.tenant.clone())
}

fn read(file: &Path) -> io::Result<BTreeSet<TenantId>> {
    let text = match std::fs::read_to_string(file) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(BTreeSet::new()),
        text => text?,
    };
    let lines =
        format::after_version_line(&text, format::FIRST).map_err(|newer| io::Error::other(newer.to_string()))?;
    Ok(lines.lines().filter_map(|line| TenantId::parse_namespace(line).ok()).collect())
}

fn write(file: &Path, tenants: &BTreeSet<TenantId>) -> io::Result<()> {
    let lines: Vec<_> = tenants.iter().flat_map(|tenant| [tenant.as_str(), "\n"]).collect();
    glocal_files::replace(file, lines.concat().as_bytes(), SECRET)
}

/// Tenants of a running broker whose streams are missing.
#[derive(Debug)]
pub(crate) struct MissingStreams {
    file: PathBuf,
    tenants: Mutex<BTreeSet<TenantId>>,
}

impl MissingStreams {
    /// Reads the list, and logs its warning.
    pub(crate) fn load(state_dir: &Path) -> Self {
        let file = state_dir.join(FILE);
        let tenants = read(&file).unwrap_or_else(|error| {
            tracing::warn!("{} cannot be read: {error}", file.display());
            BTreeSet::new()
        });
        let missing = Self { file, tenants: Mutex::new(tenants) };
        if let Some(warning) = missing.warning(|_| true) {
            tracing::warn!("{warning}");
        }
        missing
    }

    /// Returns true if the streams of a tenant are missing.
    pub(crate) fn contains(&self, tenant: &TenantId) -> bool {
        self.tenants.lock().contains(tenant)
    }

    /// Returns true if a tenant's streams are missing, or if the controller has not yet reported whether they are. It
    /// reads a small file.
    pub(crate) fn is_undecided(&self, tenant: &TenantId) -> bool {
        // The controller's response moves a tenant from the file to the list, so the file is read first.
        let Ok(unasked) = read(&self.file.with_file_name(UNASKED_FILE)) else { return true };
        unasked.contains(tenant) || self.contains(tenant)
    }

    /// Returns the warning about the listed tenants that `is_shown` selects, or `None` if there are none.
    pub(crate) fn warning(&self, is_shown: impl Fn(&TenantId) -> bool) -> Option<String> {
        let tenants = self.tenants.lock();
        let shown: Vec<_> = tenants.iter().filter(|tenant| is_shown(tenant)).map(TenantId::as_str).collect();
        // A long list is abbreviated.
        let mut names = shown.get(..NAMED_TENANTS_MAX).unwrap_or(&shown).join(", ");
        if shown.len() > NAMED_TENANTS_MAX {
            names = format!("{names} and {} more", shown.len() - NAMED_TENANTS_MAX);
        }
        if shown.is_empty() {
            return None;
        }
        Some(format!(
            "this broker has started without its store, so earlier streams of {names} are missing, with their MQTT \
             sessions. At a home or a site, publishes fail unless a known stream takes them; restore each tenant \
             with 'glocal stream import --replace', or go on without \
             them with 'glocal stream confirm'"
        ))
    }

    /// Deletes the list of tenants that await the controller's response. If `are_missing` is true, adds them to the
    /// missing tenants, and returns them.
    fn take_unasked(&self, are_missing: bool) -> io::Result<BTreeSet<TenantId>> {
        let file = self.file.with_file_name(UNASKED_FILE);
        let added = if are_missing { read(&file)? } else { BTreeSet::new() };
        if !added.is_empty() {
            let mut tenants = self.tenants.lock();
            let all = tenants.union(&added).cloned().collect();
            write(&self.file, &all)?;
            *tenants = all;
        }
        glocal_files::remove(&file)?;
        if let Some(warning) = self.warning(|tenant| added.contains(tenant)) {
            tracing::warn!("{warning}");
        }
        Ok(added)
    }

    /// Removes the tenant `only` from the list, or all tenants if it is `None`. Returns the removed tenants.
    pub(crate) fn resolve(&self, only: Option<&TenantId>) -> io::Result<Vec<TenantId>> {
        let mut tenants = self.tenants.lock();
        let file = self.file.with_file_name(UNASKED_FILE);
        let (decided, unasked): (BTreeSet<_>, BTreeSet<_>) =
            read(&file)?.into_iter().partition(|tenant| only.is_none_or(|only| only == tenant));
        if !decided.is_empty() {
            write(&file, &unasked)?;
        }
        let (settled, rest): (BTreeSet<_>, BTreeSet<_>) =
            tenants.iter().cloned().partition(|tenant| only.is_none_or(|only| only == tenant));
        if !settled.is_empty() {
            write(&self.file, &rest)?;
            if rest.is_empty() && self.file.with_file_name(STORE_FILE).exists() {
                // An empty list would hide the next loss.
                glocal_files::remove(&self.file)?;
            }
            *tenants = rest;
        }
        Ok(settled.into_iter().collect())
    }
}
