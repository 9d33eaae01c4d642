//! Encrypts each stored value with its tenant's data key, and checks that this broker may write the tenant. A *term*
//! numbers each period of ownership, and a *generation* each move of the tenant to another broker.
//!
//! Each read and commit takes the tenant's data keys from the same snapshot as its rows, so no cache can be out of date
//! after a rotation, an import or a failed commit. Every change of the database holds the lock of the [`Writer`]; reads
//! never do. The other locks of this module are never held during I/O.

mod backup;
mod check;
mod commit;
mod handover;
mod maintenance;
mod orphans;
mod rotation;
mod transfer;

use std::collections::{HashMap, HashSet, VecDeque};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::{Duration, Instant};

use glocal_core::guard::{self, Guard};
use glocal_core::name::TenantId;
use glocal_stream::key::Key;
use glocal_stream::store::{KeyRange, Row, Rows, Term};
use parking_lot::{FairMutex, FairMutexGuard, Mutex};

pub use self::backup::{TenantState, verify_export};
pub use self::check::Inspection;
use self::maintenance::MaintenanceJob;
use self::orphans::ORPHANS_HINT;
use self::rotation::Rotation;
use self::transfer::Backlog;
pub use self::transfer::Import;
use crate::backend::{Backend, Snapshot};
use crate::heads::TenantHead;
use crate::limits::STORE_RETRY_MS;
use crate::master::Master;
use crate::{Keys, StoreError};

/// Encrypted database. Its public methods are the operator's commands; they block their thread.
#[derive(Debug)]
pub struct EncryptedStore {
    pub(crate) tables: Backend,
    pub(crate) master: Master,
    tenants: Mutex<Tenants>,
    writer: FairMutex<Writer>,
    has_orphans: AtomicBool,
    /// Number of handovers that are being prepared.
    leavings: AtomicUsize,
}

#[derive(Debug, Default)]
struct Tenants {
    all: HashMap<TenantId, Tenant>,
    /// Tenants in the running transaction. They cannot begin a new term until the transaction finishes.
    writing: HashSet<TenantId>,
    /// True once [`Tenant::may_have_head`] is set for all stored tenants.
    are_listed: bool,
}

#[derive(Clone, Copy, Debug)]
struct Tenant {
    term: Term,
    generation: Generation,
    /// False before the first term, and after an operator's command has ended a term.
    is_owned: bool,
    /// False if the database certainly has no data of this tenant.
    may_have_head: bool,
    /// True if a commit was refused because of a damaged page, until `own` has reported that.
    has_met_damage: bool,
}

/// Generation of a store in the bundle.
#[derive(Clone, Copy, Debug)]
struct Generation {
    number: u32,
    /// True if the store needs no import after a move, because it has no streams.
    may_start_empty: bool,
}

impl Generation {
    const fn of_streams(number: u32) -> Self {
        Self { number, may_start_empty: false }
    }
}

impl Tenants {
    fn entry(&mut self, tenant: &TenantId) -> &mut Tenant {
        let generation = Generation::of_streams(1);
        let new = Tenant { term: Term(0), generation, is_owned: false, may_have_head: false, has_met_damage: false };
        self.all.entry(tenant.clone()).or_insert(new)
    }

    fn begin_term(&mut self, tenant: &TenantId) -> Tenant {
        let state = self.entry(tenant);
        state.term = Term(state.term.0 + 1);
        state.is_owned = true;
        *state
    }

    fn begin_write(&mut self, tenant: &TenantId) -> &mut Tenant {
        self.writing.insert(tenant.clone());
        let state = self.entry(tenant);
        state.may_have_head = true;
        state
    }

    fn is_empty(&mut self, tenant: &TenantId) -> bool {
        self.are_listed && !self.entry(tenant).may_have_head
    }
}

/// State that changes together with the database.
#[derive(Debug, Default)]
struct Writer {
    /// Highest space in use. Space 0 never has rows.
    last_space: u64,
    maintenance: VecDeque<MaintenanceJob>,
    /// Tenants whose rotation has kept the old keys, with the number of rows that it could not read.
    stalled: HashMap<TenantId, u64>,
    /// Spaces that running imports fill. No head names them yet.
    imports: HashSet<u64>,
    /// Changes for running exports, by space.
    exports: HashMap<u64, Backlog>,
    /// Time of the last failure to open the database.
    failed_at: Option<Instant>,
}

impl Writer {
    fn new_head(&mut self, tenant: &TenantId, generation: u32, master: &Keys) -> Result<TenantHead, StoreError> {
        let head = TenantHead { space: self.new_space(), generation, ..TenantHead::default() };
        with_keys(head, tenant, &Keys::random()?, master)
    }

    const fn new_space(&mut self) -> u64 {
        self.last_space += 1;
        self.last_space
    }
}

impl EncryptedStore {
    pub(crate) fn new(tables: Backend, key_file: PathBuf) -> Self {
        Self {
            tables,
            master: Master::new(key_file),
            tenants: Mutex::default(),
            writer: FairMutex::default(),
            has_orphans: AtomicBool::new(false),
            leavings: AtomicUsize::new(0),
        }
    }

    pub(crate) fn set_generation(&self, tenant: &TenantId, generation: u32) {
        self.tenants.lock().entry(tenant).generation.number = generation;
    }

    pub(crate) fn set_may_start_empty(&self, tenant: &TenantId, may_start_empty: bool) {
        self.tenants.lock().entry(tenant).generation.may_start_empty = may_start_empty;
    }

    pub(crate) fn tenants(&self) -> Result<Vec<TenantId>, StoreError> {
        let entries = self.snapshot()?.entries()?;
        Ok(entries.into_iter().filter(|(_, entry)| entry.may_have_rows()).map(|(tenant, _)| tenant).collect())
    }

    pub(crate) fn unclosed_tenants(&self) -> Result<Vec<TenantId>, StoreError> {
        let entries = self.snapshot()?.entries()?.into_iter();
        let heads = entries.filter_map(|(tenant, entry)| Some((tenant, entry.sound()?)));
        Ok(heads.filter(|(_, head)| head.has_rows() && !head.is_closed).map(|(tenant, _)| tenant).collect())
    }

    /// Returns true if a tenant certainly has no rows, without I/O.
    pub(crate) fn is_empty(&self, tenant: &TenantId) -> bool {
        !self.is_standby() && self.tenants.lock().is_empty(tenant)
    }

    /// Begins a term of a tenant without rows. Returns `None` if I/O is necessary.
    pub(crate) fn own_empty(&self, tenant: &TenantId) -> Option<Result<Term, StoreError>> {
        let key_check = self.master.recent()?;
        if self.is_standby() {
            return None;
        }
        let mut tenants = self.tenants.lock();
        if !tenants.is_empty(tenant) {
            return None;
        }
        let state = tenants.begin_term(tenant);
        let admitted = check_generation(tenant, None, state.generation);
        Some(admitted.and(key_check).map(|()| state.term))
    }

    /// Begins a term of a tenant, and checks its generation and its keys.
    pub(crate) fn own(&self, tenant: &TenantId) -> Result<Term, StoreError> {
        let state = self.begin_term(tenant)?;
        // Without this error, the home would retry the change at once, which would fail the next commit for all
        // tenants.
        if std::mem::take(&mut self.tenants.lock().entry(tenant).has_met_damage) {
            return Err(StoreError::Corrupted(format!(
                "too many changes of '{tenant}' belong on a damaged page of streams.redb; restore a backup with \
                 'glocal stream import --replace'"
            )));
        }
        let head = check_generation(tenant, self.snapshot()?.head(tenant)?, state.generation)?;

        // A wrong key must be detected now, before the home accepts messages.
        self.master.check(&self.tables)?;
        if let Some(head) = head {
            self.master.open(tenant, &head)?;
        }
        Ok(state.term)
    }

    /// Begins a term as soon as no commit of the old one can be stored any more.
    fn begin_term(&self, tenant: &TenantId) -> Result<Tenant, StoreError> {
        let mut tenants = self.tenants.lock();
        // A tenant need not wait for a transaction that changes only other tenants.
        if tenants.are_listed && !tenants.writing.contains(tenant) && self.tables.health().is_ok() {
            return Ok(tenants.begin_term(tenant));
        }
        // The writer's lock must be taken before `tenants`.
        drop(tenants);
        let _writer = self.writer()?;
        Ok(self.tenants.lock().begin_term(tenant))
    }

    pub(crate) fn read(&self, tenant: &TenantId, ranges: &[KeyRange], bytes_max: usize) -> Result<Rows, StoreError> {
        let snapshot = self.snapshot()?;
        let state = *self.tenants.lock().entry(tenant);
        if !state.is_owned {
            return Err(StoreError::TermOver(tenant.clone()));
        }

        let Some(head) = check_generation(tenant, snapshot.head(tenant)?, state.generation)? else {
            return Ok(Rows::default());
        };
        let keys = self.master.open(tenant, &head)?;
        open_rows(&keys, tenant, snapshot.rows(head.space, ranges, bytes_max)?)
    }

    /// Ends the term of a tenant, and stores its new head.
    fn end_term(&self, _writer: &mut Writer, tenant: &TenantId, head: TenantHead) -> Result<(), StoreError> {
        self.tenants.lock().begin_write(tenant).is_owned = false;
        let result = self.tables.write(&[(tenant.clone(), head)], Vec::new());
        self.tenants.lock().writing.clear();
        result
    }

    /// Releases the writer's lock after an operator's command, and waits for the checkpoint that stores its heads.
    fn finish_command(&self, writer: FairMutexGuard<'_, Writer>) {
        drop(writer);
        self.tables.await_checkpoint();
    }

    /// Returns a snapshot, and opens the database if necessary. The caller must not hold the lock of the [`Writer`].
    fn snapshot(&self) -> Result<Snapshot<'_>, StoreError> {
        if let Ok(snapshot) = self.tables.snapshot() {
            return Ok(snapshot);
        }
        let _writer = self.writer()?;
        self.tables.snapshot()
    }

    /// Waits for the running transaction, and opens the database if necessary.
    fn writer(&self) -> Result<FairMutexGuard<'_, Writer>, StoreError> {
        let mut writer = self.writer.lock();
        if let Err(error) = self.tables.health() {
            // Opening is slow. Without a backoff, every caller would retry it.
            if writer.failed_at.is_some_and(|time| time.elapsed() < Duration::from_millis(STORE_RETRY_MS)) {
                return Err(error);
            }
            self.tenants.lock().are_listed = false;
            // The outcome of the last commit may be unknown.
            for backlog in writer.exports.values_mut() {
                backlog.abandon();
            }
            match self.tables.open() {
                Ok(true) => self.end_all_terms(&mut writer),
                Ok(false) => {}
                // A standby gets no backoff: its check is cheap, and a takeover must not be delayed.
                Err(error @ StoreError::Standby(_)) => return Err(error),
                Err(error) => {
                    writer.failed_at = Some(Instant::now());
                    return Err(error);
                }
            }
            self.tables.measure();
        }
        if !self.tenants.lock().are_listed {
            self.scan_tenants(&mut writer)?;
            if let Some(cell) = self.tables.cell() {
                cell.activate();
            }
        }
        Ok(writer)
    }

    /// Finds the stored tenants, and the work that a crash has interrupted.
    fn scan_tenants(&self, writer: &mut Writer) -> Result<(), StoreError> {
        let snapshot = self.tables.snapshot()?;
        let mut named = writer.imports.clone();
        writer.maintenance.clear();
        writer.stalled.clear();
        let entries = snapshot.entries()?;
        if !self.orphans_in(writer, &snapshot, &entries)?.is_empty() {
            tracing::warn!("the store has rows whose head is missing; {ORPHANS_HINT}");
        }
        for (tenant, entry) in entries {
            self.tenants.lock().entry(&tenant).may_have_head = true;
            let Some(head) = entry.sound() else { continue };
            named.insert(head.space);
            if head.is_rotating {
                writer.maintenance.push_back(MaintenanceJob::Rotate(Rotation::new(tenant)));
            }
        }

        let garbage = snapshot.garbage()?;
        for space in &garbage {
            // The space of a running import is listed as garbage, too.
            if !named.contains(space) {
                writer.maintenance.push_back(MaintenanceJob::Sweep(*space));
            }
        }

        // A new space must be empty, so spaces with rows count even if no head names them.
        let used = named.into_iter().chain(garbage).chain([snapshot.last_space()?]);
        writer.last_space = used.fold(writer.last_space, u64::max);
        self.tenants.lock().are_listed = true;
        Ok(())
    }

    /// Returns the head of a tenant that must have rows.
    fn stored_head(&self, tenant: &TenantId) -> Result<TenantHead, StoreError> {
        let head = self.tables.snapshot()?.head(tenant)?.filter(TenantHead::has_rows);
        head.ok_or_else(|| not_stored(tenant))
    }
}

fn not_stored(tenant: &TenantId) -> StoreError {
    StoreError::Command(format!("this broker stores no streams of '{tenant}'; ask its home or a site"))
}

/// Checks that a home of this generation may serve a tenant. Returns the head if the tenant has rows.
///
/// A home may start empty only in generation 1. Otherwise the histories of the old and the new home could diverge.
fn check_generation(
    tenant: &TenantId,
    head: Option<TenantHead>,
    Generation { number: generation, may_start_empty }: Generation,
) -> Result<Option<TenantHead>, StoreError> {
    let stored = head.as_ref().map_or(1, |head| head.generation);
    if may_start_empty && stored < generation && !head.as_ref().is_some_and(TenantHead::has_rows) {
        return Ok(None);
    }
    let is_closed = head.as_ref().is_some_and(|head| head.is_closed);
    if (stored == generation && !is_closed) || guard::off(Guard::Generation) {
        return Ok(head.filter(TenantHead::has_rows));
    }
    Err(StoreError::Moved(match stored.cmp(&generation) {
        std::cmp::Ordering::Equal => {
            format!("the streams of '{tenant}' were closed for a move; name their new broker in the plan")
        }
        std::cmp::Ordering::Less if head.as_ref().is_some_and(TenantHead::has_rows) => format!(
            "a store of '{tenant}' has generation {generation}, and this broker still has its streams of generation \
             {stored}. If the tenant was added with --fresh, they are another organisation's: run 'glocal stream \
             erase', and never import them. If the store has moved back here, run 'glocal stream export' where the \
             newest streams are, which may be here, and then 'glocal stream import --replace' here"
        ),
        std::cmp::Ordering::Less => format!(
            "a store of '{tenant}' has moved here (generation {generation}); run 'glocal stream import', \
             or 'glocal stream erase' to start without streams"
        ),
        std::cmp::Ordering::Greater => format!(
            "the streams of '{tenant}' have generation {stored}, but the bundle has {generation}; load the newest bundle"
        ),
    }))
}

/// Returns `head` with the tenant's data keys, encrypted under the master key.
fn with_keys(head: TenantHead, tenant: &TenantId, keys: &Keys, master: &Keys) -> Result<TenantHead, StoreError> {
    Ok(TenantHead { keys: master.seal_keys(tenant.as_str().as_bytes(), keys)?, is_rotating: keys.has_old(), ..head })
}

/// Binds a value to its key and tenant, so that it does not decrypt anywhere else.
fn associated_data(tenant: &TenantId, key: Key) -> Vec<u8> {
    [&key.encode(), tenant.as_str().as_bytes()].concat()
}

fn seal_rows(keys: &Keys, tenant: &TenantId, rows: &[Row]) -> Result<Vec<Row>, StoreError> {
    let mut sealer = keys.sealer(rows.iter().map(|row| row.value.len()))?;
    // One buffer serves all rows: only its leading key is replaced.
    let mut associated = associated_data(tenant, KeyRange::ALL.start);
    let mut sealed = Vec::with_capacity(rows.len());
    for row in rows {
        if let Some(key) = associated.first_chunk_mut() {
            *key = row.key.encode();
        }
        sealed.push(Row { key: row.key, value: sealer.seal(&associated, &row.value)? });
    }
    Ok(sealed)
}

fn open_row(keys: &Keys, tenant: &TenantId, row: &Row) -> Result<Row, StoreError> {
    let value = keys.open(&associated_data(tenant, row.key), &row.value).ok_or(StoreError::Damaged(row.key))?;
    Ok(Row { key: row.key, value: value.into() })
}

fn open_rows(keys: &Keys, tenant: &TenantId, sealed: Rows) -> Result<Rows, StoreError> {
    let rows = sealed.rows.iter().map(|row| open_row(keys, tenant, row)).collect::<Result<_, _>>()?;
    Ok(Rows { rows, rest: sealed.rest })
}
