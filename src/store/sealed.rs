//! Tenants in the embedded database: terms, generations, and the encryption of each value.
//!
//! Each read and commit takes the tenant's data keys from the same snapshot as its rows, so no cache can be out of date after a
//! rotation, an import or a failed commit. Every change of the database holds the lock of the [`Writer`]; reads never do. The other
//! locks of this module are never held during I/O.

mod check;
mod chores;
mod transfer;

use std::collections::{HashMap, HashSet, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use glocal_core::guard::{self, Guard};
use glocal_core::limits::{STORE_RESERVE_BYTES, STORE_RETRY_MS};
use glocal_core::name::TenantId;
use glocal_stream::key::{Key, Kind};
use glocal_stream::store::{CommitError, KeyRange, Row, Rows, TenantChanges, Term};
use parking_lot::{FairMutex, FairMutexGuard, Mutex};

pub use self::check::Inspection;
use self::check::Space;
use self::chores::Chore;
use self::transfer::Backlog;
pub use self::transfer::Import;
use crate::embedded::{Edit, Embedded};
use crate::heads::Head;
use crate::master::Master;
use crate::snapshot::Snapshot;
use crate::{Keys, StoreError};

/// Encrypted database. Its public methods are the operator's commands; they block their thread.
#[derive(Debug)]
pub struct Sealed {
    pub(crate) tables: Embedded,
    pub(crate) master: Master,
    tenants: Mutex<Tenants>,
    writer: FairMutex<Writer>,
}

#[derive(Debug, Default)]
struct Tenants {
    all: HashMap<TenantId, Tenant>,
    /// Tenants in the running transaction. Their next term must wait for its end.
    writing: HashSet<TenantId>,
    /// True once [`Tenant::may_have_head`] is set for all stored tenants.
    are_listed: bool,
}

#[derive(Clone, Copy, Debug)]
struct Tenant {
    term: Term,
    /// Generation in the bundle.
    generation: u32,
    /// False before the first term, and after an operator's command has ended a term.
    is_owned: bool,
    /// False if the database certainly has nothing of this tenant.
    may_have_head: bool,
}

impl Tenants {
    fn entry(&mut self, tenant: &TenantId) -> &mut Tenant {
        let new = Tenant { term: Term(0), generation: 1, is_owned: false, may_have_head: false };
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
    chores: VecDeque<Chore>,
    /// Spaces that running imports fill. No head names them yet.
    imports: HashSet<u64>,
    /// Changes for running exports, by space.
    exports: HashMap<u64, Backlog>,
    /// Time of the last failure to open the database.
    failed_at: Option<Instant>,
}

impl Writer {
    fn new_head(&mut self, tenant: &TenantId, generation: u32, master: &Keys) -> Result<Head, StoreError> {
        with_keys(Head { space: self.new_space(), generation, ..Head::default() }, tenant, &Keys::random()?, master)
    }

    const fn new_space(&mut self) -> u64 {
        self.last_space += 1;
        self.last_space
    }
}

impl Sealed {
    pub(crate) fn new(state_dir: &Path, key_file: PathBuf) -> Self {
        let tables = Embedded::new(state_dir);
        let master = Master::new(key_file);
        Self { tables, master, tenants: Mutex::default(), writer: FairMutex::default() }
    }

    pub(crate) fn set_generation(&self, tenant: &TenantId, generation: u32) {
        self.tenants.lock().entry(tenant).generation = generation;
    }

    pub(crate) fn tenants(&self) -> Result<Vec<TenantId>, StoreError> {
        let entries = self.snapshot()?.entries()?;
        Ok(entries.into_iter().filter(|(_, entry)| entry.may_have_rows()).map(|(tenant, _)| tenant).collect())
    }

    /// Returns true if a tenant certainly has no rows, without I/O.
    pub(crate) fn is_empty(&self, tenant: &TenantId) -> bool {
        self.tenants.lock().is_empty(tenant)
    }

    /// Begins a term of a tenant without rows. Returns `None` if I/O is necessary.
    pub(crate) fn own_empty(&self, tenant: &TenantId) -> Option<Result<Term, StoreError>> {
        let verdict = self.master.recent()?;
        let mut tenants = self.tenants.lock();
        let state = tenants.is_empty(tenant).then(|| tenants.begin_term(tenant))?;
        Some(admit(tenant, None, state.generation).and(verdict).map(|()| state.term))
    }

    pub(crate) fn own(&self, tenant: &TenantId) -> Result<Term, StoreError> {
        let begun = {
            let mut tenants = self.tenants.lock();
            let is_free = tenants.are_listed && !tenants.writing.contains(tenant) && self.tables.health().is_ok();
            is_free.then(|| tenants.begin_term(tenant))
        };
        let state = match begun {
            Some(state) => state,
            None => self.writer().map(|_writer| self.tenants.lock().begin_term(tenant))?,
        };
        let head = admit(tenant, self.snapshot()?.head(tenant)?, state.generation)?;
        self.master.check(&self.tables)?;
        head.map(|head| self.master.open(tenant, &head)).transpose()?;
        Ok(state.term)
    }

    pub(crate) fn read(&self, tenant: &TenantId, ranges: &[KeyRange], bytes_max: usize) -> Result<Rows, StoreError> {
        let snapshot = self.snapshot()?;
        let state = *self.tenants.lock().entry(tenant);
        if !state.is_owned {
            return Err(StoreError::Unavailable(format!("the term of '{tenant}' is over")));
        }
        let Some(head) = admit(tenant, snapshot.head(tenant)?, state.generation)? else { return Ok(Rows::default()) };
        let keys = self.master.open(tenant, &head)?;
        let rows = snapshot.rows(head.space, ranges, bytes_max)?;
        let space = Space { tenant, head: &head, keys: &keys };
        for range in ranges {
            space.check_bounds(&snapshot, *range, &rows)?;
        }
        open_rows(&keys, tenant, rows)
    }

    pub(crate) fn commit(&self, changes: &[TenantChanges]) -> Result<(), CommitError> {
        let mut writer = self.writer()?;
        // The second half of the reserve is for acknowledgements and deletions alone.
        let has_messages =
            || changes.iter().flat_map(|change| &change.written).any(|row| row.key.kind == Kind::Message);
        if self.tables.is_full() && self.tables.reserve.bytes() < STORE_RESERVE_BYTES / 2 && has_messages() {
            return Err(CommitError::Full);
        }
        let result = self.seal_and_write(&mut writer, changes);
        self.tenants.lock().writing.clear();
        result
    }

    fn seal_and_write(&self, writer: &mut Writer, changes: &[TenantChanges]) -> Result<(), CommitError> {
        let snapshot = self.tables.snapshot()?;
        let mut heads = HashMap::new();
        let mut edits = Vec::new();
        let mut deposed = Vec::new();
        let mut master: Option<Result<Arc<Keys>, StoreError>> = None;
        for TenantChanges { tenant, term, deleted, written } in changes {
            let state = *self.tenants.lock().begin_write(tenant);
            let stored = match snapshot.head(tenant) {
                Err(StoreError::DamagedHead(_)) => {
                    deposed.push(tenant.clone());
                    continue;
                }
                stored => stored?.filter(|_| !heads.contains_key(tenant)),
            };
            let mut seal = |stored: Option<Head>| -> Result<_, StoreError> {
                let head = match admit(tenant, stored.or_else(|| heads.get(tenant).cloned()), state.generation)? {
                    Some(head) => head,
                    None => {
                        let master = master.get_or_insert_with(|| self.master.durable(&self.tables)).clone()?;
                        let head = writer.new_head(tenant, state.generation, &master)?;
                        heads.entry(tenant.clone()).or_insert(head).clone()
                    }
                };
                let written = seal_rows(&self.master.open(tenant, &head)?, tenant, written)?;
                Ok((head.space, Edit { deleted: deleted.clone(), written }))
            };
            // The next call of `own` tells the reason.
            match (state.is_owned && state.term == *term).then(|| seal(stored)) {
                Some(Ok(edit)) => edits.push(edit),
                _ => deposed.push(tenant.clone()),
            }
        }
        drop(snapshot);
        if !deposed.is_empty() {
            return Err(CommitError::Deposed(deposed));
        }
        self.tables.write(&Vec::from_iter(heads), &edits)?;
        for ((space, _), change) in edits.iter().zip(changes) {
            writer.exports.get_mut(space).into_iter().for_each(|backlog| backlog.push(change));
        }
        Ok(())
    }

    /// Ends the term of a tenant, and stores its new head.
    fn depose(&self, _writer: &mut Writer, tenant: &TenantId, head: Head) -> Result<(), StoreError> {
        self.tenants.lock().begin_write(tenant).is_owned = false;
        let result = self.tables.write(&[(tenant.clone(), head)], &[]);
        self.tenants.lock().writing.clear();
        result
    }

    /// Returns a snapshot, and opens the database if necessary. The caller must not hold the lock of the [`Writer`].
    fn snapshot(&self) -> Result<Snapshot<'_>, StoreError> {
        self.tables.snapshot().or_else(|_| self.writer().and_then(|_| self.tables.snapshot()))
    }

    /// Waits for the running transaction, and opens the database if necessary.
    fn writer(&self) -> Result<FairMutexGuard<'_, Writer>, StoreError> {
        let mut writer = self.writer.lock();
        if let Err(error) = self.tables.health() {
            if writer.failed_at.is_some_and(|time| time.elapsed() < Duration::from_millis(STORE_RETRY_MS)) {
                return Err(error);
            }
            self.tenants.lock().are_listed = false;
            // The outcome of the last commit may be unknown.
            writer.exports.values_mut().for_each(Backlog::abandon);
            self.tables.open().inspect_err(|_| writer.failed_at = Some(Instant::now()))?;
            self.tables.measure();
        }
        if !self.tenants.lock().are_listed {
            self.list(&mut writer)?;
        }
        Ok(writer)
    }

    /// Finds the stored tenants, and the work that a crash has interrupted.
    fn list(&self, writer: &mut Writer) -> Result<(), StoreError> {
        let snapshot = self.tables.snapshot()?;
        let mut named = writer.imports.clone();
        writer.chores.clear();
        for (tenant, entry) in snapshot.entries()? {
            self.tenants.lock().entry(&tenant).may_have_head = true;
            let Some(head) = entry.sound() else { continue };
            named.insert(head.space);
            writer.chores.extend(head.is_rotating.then_some(Chore::Reseal(tenant, KeyRange::ALL)));
        }
        let garbage = snapshot.garbage()?;
        writer.chores.extend(garbage.iter().filter(|space| !named.contains(space)).map(|space| Chore::Sweep(*space)));
        let used = named.into_iter().chain(garbage).chain(snapshot.spaces()?);
        writer.last_space = used.fold(writer.last_space, u64::max);
        self.tenants.lock().are_listed = true;
        Ok(())
    }

    /// Returns the head of a tenant that must have rows.
    fn stored(&self, tenant: &TenantId) -> Result<Head, StoreError> {
        let head = self.tables.snapshot()?.head(tenant)?.filter(Head::has_rows);
        head.ok_or_else(|| not_stored(tenant))
    }
}

fn not_stored(tenant: &TenantId) -> StoreError {
    StoreError::Command(format!("this broker stores no streams of '{tenant}'; ask its home"))
}

/// Checks that a home of this generation may serve a tenant. Returns the head if the tenant has rows.
///
/// A home starts empty only in generation 1. Otherwise the old and the new home could each write a history of their own.
fn admit(tenant: &TenantId, head: Option<Head>, generation: u32) -> Result<Option<Head>, StoreError> {
    let (stored, is_closed) = head.as_ref().map_or((1, false), |head| (head.generation, head.is_closed));
    if (stored == generation && !is_closed) || guard::off(Guard::Generation) {
        return Ok(head.filter(Head::has_rows));
    }
    Err(StoreError::Moved(match stored.cmp(&generation) {
        std::cmp::Ordering::Equal => {
            format!("the streams of '{tenant}' were closed for a move; name the new home in the plan")
        }
        std::cmp::Ordering::Less if head.as_ref().is_some_and(Head::has_rows) => format!(
            "the home of '{tenant}' has moved back here (generation {generation}), and this broker still has its streams \
             of generation {stored}; run 'glocal stream export' where the newest streams are, which may be here, and \
             then 'glocal stream import --replace' here"
        ),
        std::cmp::Ordering::Less => format!(
            "the home of '{tenant}' has moved here (generation {generation}); run 'glocal stream import', \
             or 'glocal stream erase' to start without streams"
        ),
        std::cmp::Ordering::Greater => format!(
            "the streams of '{tenant}' have generation {stored}, but the bundle has {generation}; load the newest bundle"
        ),
    }))
}

fn with_keys(head: Head, tenant: &TenantId, keys: &Keys, master: &Keys) -> Result<Head, StoreError> {
    Ok(Head { keys: master.seal_keys(tenant.as_str().as_bytes(), keys)?, is_rotating: keys.has_old(), ..head })
}

fn place(tenant: &TenantId, key: Key) -> Vec<u8> {
    [&key.encode(), tenant.as_str().as_bytes()].concat()
}

fn seal_rows(keys: &Keys, tenant: &TenantId, rows: &[Row]) -> Result<Vec<Row>, StoreError> {
    rows.iter().map(|row| Ok(Row { key: row.key, value: keys.seal(&place(tenant, row.key), &row.value)? })).collect()
}

fn open_row(keys: &Keys, tenant: &TenantId, row: &Row) -> Result<Row, StoreError> {
    let value = keys.open(&place(tenant, row.key), &row.value).ok_or(StoreError::Damaged(row.key))?;
    Ok(Row { key: row.key, value: value.into() })
}

fn open_rows(keys: &Keys, tenant: &TenantId, sealed: Rows) -> Result<Rows, StoreError> {
    let rows = sealed.rows.iter().map(|row| open_row(keys, tenant, row)).collect::<Result<_, _>>()?;
    Ok(Rows { rows, rest: sealed.rest })
}
