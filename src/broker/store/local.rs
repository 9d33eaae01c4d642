//! Gives a broker its stream store, and runs the store's blocking work on threads.
//!
//! There are two threads for commits, one for checkpoints, and one for maintenance. With PostgreSQL, two more serve the
//! lease and the vacuums. Reads use a few of the runtime's blocking threads.

use std::path::Path;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, TrySendError, sync_channel};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use glocal_core::limits::STORE_CACHE_BYTES;
use glocal_core::name::TenantId;
use glocal_os::handoff;
use glocal_stream::home::Track;
use glocal_stream::store::{CommitError, KeyRange, OwnError, ReadError, Role, Rows, Store, TenantChanges, Term};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot, watch};

use crate::backend::Backend;
use crate::embedded::Embedded;
use crate::limits::{Limits, STORE_READS_MAX, STORE_RETRY_MS};
use crate::postgres::Postgres;
use crate::{CellStatus, Database, DiskUse, EncryptedStore, StoreError, TenantState};

/// Length of the pause after a maintenance step, as a multiple of the step's duration. Maintenance thus runs for about
/// a quarter of the time.
const MAINTENANCE_PAUSE_FACTOR: u32 = 3;

/// This broker's encrypted store: in a directory of this machine, or in the database of its cell.
///
/// Dropping it waits for the running commit. An embedded store then makes a checkpoint.
#[derive(Debug)]
pub struct Local {
    pub(crate) encrypted: Arc<EncryptedStore>,
    /// The threads start at the first use.
    threads: OnceLock<Result<Threads, StoreError>>,
    /// One permit for each track, for the single slot in its queue of commits.
    commits: [Arc<Semaphore>; 2],
    reads: Semaphore,
    /// Limits concurrent calls of `own`. These can wait for a commit, so they must not use the permits of reads.
    owns: Semaphore,
    role: watch::Sender<Role>,
    /// Set if the system has refused to lower the priority of checkpoints.
    priority_error: Arc<OnceLock<std::io::Error>>,
}

#[derive(Debug)]
struct Threads {
    queues: [SyncSender<Commit>; 2],
    /// Wakes the maintenance thread. Dropping this sender stops the thread.
    maintenance: SyncSender<()>,
    handles: Vec<JoinHandle<()>>,
}

#[derive(Debug)]
struct Commit {
    changes: Vec<TenantChanges>,
    result: oneshot::Sender<Result<(), CommitError>>,
    permit: OwnedSemaphorePermit,
}

impl Local {
    /// Returns the store in `state_dir`, without I/O. The first commit creates the database and the master key.
    #[must_use]
    pub fn new(state_dir: impl AsRef<Path>, key_file: impl AsRef<Path>) -> Self {
        Self::with_cache(state_dir.as_ref(), key_file.as_ref(), STORE_CACHE_BYTES)
    }

    /// Same as [`Self::new`], with a cache of this size for the database.
    #[must_use]
    pub fn with_cache(state_dir: &Path, key_file: &Path, cache_bytes: usize) -> Self {
        let tables = Backend::Embedded(Box::new(Embedded::new(state_dir).with_cache(cache_bytes)));
        Self::with(tables, key_file, watch::Sender::new(Role::Embedded))
    }

    /// Returns the store of a cell for the broker with this name, without I/O. It stands by until after
    /// [`Self::start`].
    #[must_use]
    pub fn in_cell(database: Database, broker: String, key_file: &Path, memory_bytes: usize) -> Self {
        let role = watch::Sender::new(Role::Standby);
        let mut cell = Postgres::new(database, broker, key_file.to_owned(), role.clone());
        cell.limits = Limits::of_cell(memory_bytes);
        Self::with(Backend::Postgres(Box::new(cell)), key_file, role)
    }

    pub(crate) fn with(tables: Backend, key_file: &Path, role: watch::Sender<Role>) -> Self {
        Self {
            encrypted: Arc::new(EncryptedStore::new(tables, key_file.to_owned())),
            threads: OnceLock::new(),
            commits: std::array::from_fn(|_| Arc::new(Semaphore::new(1))),
            reads: Semaphore::new(STORE_READS_MAX),
            owns: Semaphore::new(STORE_READS_MAX),
            role,
            priority_error: Arc::default(),
        }
    }

    /// Returns the system's error if checkpoints run with the priority of commits.
    pub fn priority_error(&self) -> Option<&std::io::Error> {
        self.priority_error.get()
    }

    /// Joins the cell, so that this broker takes over when it is needed. An embedded store needs no start.
    ///
    /// # Errors
    /// A thread could not be started.
    pub fn start(&self) -> Result<(), StoreError> {
        if self.encrypted.tables.cell().is_some() {
            self.queues()?;
        }
        Ok(())
    }

    /// Sets whether a tenant names this broker as a member of its cell. A broker that no tenant names hands the store
    /// over. It takes the store only while no named broker runs, to serve operators' commands, and its role then stays
    /// [`Role::Standby`].
    pub fn set_candidate(&self, is_candidate: bool) {
        if let Some(cell) = self.encrypted.tables.cell() {
            cell.set_spare(!is_candidate);
        }
    }

    /// Hands the streams of a cell over permanently, before the broker stops. Does not wait for the successor.
    pub async fn retire(&self) {
        if self.encrypted.tables.cell().is_some() {
            let encrypted = Arc::clone(&self.encrypted);
            // After a failure, the other brokers take over as they would after a crash.
            let _ = tokio::task::spawn_blocking(move || encrypted.retire()).await;
        }
    }

    /// Returns the state of the cell, without I/O. Returns `None` for an embedded store.
    pub fn cell_status(&self) -> Option<CellStatus> {
        self.encrypted.tables.cell().map(Postgres::status)
    }

    /// Returns the role of this broker, and its changes.
    pub fn role(&self) -> watch::Receiver<Role> {
        self.role.subscribe()
    }

    /// Returns true if no other broker can have changed the store, without I/O. The home must check this before each
    /// response.
    pub fn may_answer(&self) -> bool {
        self.encrypted.tables.cell().is_none_or(Postgres::may_answer)
    }

    /// Returns true shortly before a handover, without I/O. The home must then send no response before its commit.
    pub fn is_leaving(&self) -> bool {
        self.encrypted.is_leaving()
    }

    /// Sets the generation of a tenant's home, from the bundle. The store refuses rows of other generations.
    pub fn set_generation(&self, tenant: &TenantId, generation: u32) {
        self.encrypted.set_generation(tenant, generation);
    }

    /// Sets whether a tenant without rows may start in any generation. A store with streams must wait for their import.
    pub fn set_may_start_empty(&self, tenant: &TenantId, may_start_empty: bool) {
        self.encrypted.set_may_start_empty(tenant, may_start_empty);
    }

    /// Returns true if the home must refuse new messages, without I/O. The value is at most a second old.
    pub fn is_full(&self) -> bool {
        self.encrypted.tables.is_full()
    }

    /// Returns the store's last periodic measurement of [`Self::disk_use`], without I/O. It is at most a second old.
    pub fn measured_disk_use(&self) -> Option<DiskUse> {
        *self.encrypted.tables.embedded()?.measured.lock()
    }

    /// Returns true if checkpoints lag so far that all commits will soon wait, without I/O. The home should slow large
    /// writers.
    pub fn is_behind(&self) -> bool {
        self.encrypted.tables.lag().is_behind()
    }

    /// Sets whether small tenants share the store with a flood, without I/O. Checkpoints then yield the processor.
    pub fn set_should_yield(&self, should_yield: bool) {
        if let Some(files) = self.encrypted.tables.embedded() {
            files.courtesy().set_should_yield(should_yield);
        }
    }

    /// Waits until the store has caught up. It may be behind again when this returns.
    pub async fn caught_up(&self) {
        self.encrypted.tables.lag().caught_up().await;
    }

    /// Returns true while the files of the embedded store are damaged, unreadable or of a later release. It does no
    /// I/O.
    pub fn has_failed(&self) -> bool {
        self.encrypted.tables.embedded().is_some_and(Embedded::has_failed)
    }

    /// Returns the names of the files that were deleted or replaced while the store was open, including a deleted
    /// master key.
    pub fn lost_files(&self) -> Vec<String> {
        let mut names = self.encrypted.tables.embedded().map(Embedded::lost_files).unwrap_or_default();
        names.extend(self.encrypted.master.lost_file().map(|path| path.display().to_string()));
        names
    }

    /// Returns a warning for the operator about each sign of missing messages. Only the files that were suspect at the
    /// start are checked.
    pub fn warnings(&self) -> Vec<String> {
        self.encrypted.warnings()
    }

    /// Checks the master key without opening the database. Returns the path of its file if the first commit must create
    /// it.
    ///
    /// # Errors
    /// The file is unusable, or it is missing although there is a database.
    pub fn inspect_key(&self) -> Result<Option<&Path>, StoreError> {
        self.encrypted.master.inspect(!self.encrypted.tables.is_absent())
    }

    /// Returns the tenants that have rows. This needs no key, and no thread if there is no database.
    ///
    /// # Errors
    /// The database does not open.
    pub async fn tenants(&self) -> Result<Vec<TenantId>, OwnError> {
        if self.encrypted.tables.is_absent() { Ok(Vec::new()) } else { Ok(self.run(EncryptedStore::tenants).await?) }
    }

    /// Returns the tenants that have rows in the embedded store and were not closed for a move.
    ///
    /// # Errors
    /// The database does not open.
    pub async fn unclosed_tenants(&self) -> Result<Vec<TenantId>, OwnError> {
        let has_files = self.encrypted.tables.embedded().is_some_and(|files| !files.is_absent());
        if has_files { Ok(self.run(EncryptedStore::unclosed_tenants).await?) } else { Ok(Vec::new()) }
    }

    /// Returns the tenants that have a head in the embedded store.
    ///
    /// # Errors
    /// The database does not open.
    pub async fn tenant_states(&self) -> Result<Vec<(TenantId, TenantState)>, StoreError> {
        let has_files = self.encrypted.tables.embedded().is_some_and(|files| !files.is_absent());
        if has_files { self.run(EncryptedStore::tenant_states).await } else { Ok(Vec::new()) }
    }

    /// Returns the store for a caller that may block, and has no runtime.
    ///
    /// # Errors
    /// A thread could not be started.
    pub fn blocking(&self) -> Result<&EncryptedStore, StoreError> {
        self.queues()?;
        Ok(&self.encrypted)
    }

    /// Measures the space of the embedded store. Returns `None` for a cell, and while the store has no open files.
    pub async fn disk_use(&self) -> Option<DiskUse> {
        let encrypted = Arc::clone(&self.encrypted);
        tokio::task::spawn_blocking(move || encrypted.tables.embedded()?.disk_use()).await.ok().flatten()
    }

    /// Runs work that blocks, such as an operator's command, on a thread of the runtime.
    ///
    /// # Errors
    /// `work` failed, or a thread could not be started.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&EncryptedStore) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        // The work may leave maintenance jobs, which need their thread.
        self.queues()?;
        let encrypted = Arc::clone(&self.encrypted);
        tokio::task::spawn_blocking(move || work(&encrypted)).await.map_err(StoreError::thread)?
    }

    /// Same as [`Store::commit`]. A commit on the other track can run meanwhile.
    ///
    /// # Errors
    /// [`CommitError`].
    pub async fn commit_in(&self, track: Track, changes: Vec<TenantChanges>) -> Result<(), CommitError> {
        // The commit owns the permit, so the slot stays taken even if this future is dropped.
        let permit = Arc::clone(of_track(&self.commits, track)).acquire_owned().await.map_err(StoreError::thread)?;
        let (result, outcome) = oneshot::channel();
        let commit = Commit { changes, result, permit };
        of_track(self.queues()?, track).try_send(commit).map_err(|error| match error {
            // The error must not keep the permit.
            TrySendError::Full(_) => StoreError::thread(TrySendError::Full(())),
            TrySendError::Disconnected(_) => StoreError::thread(TrySendError::Disconnected(())),
        })?;
        outcome.await.map_err(|error| CommitError::Unknown(Arc::new(StoreError::thread(error))))?
    }

    /// Returns the queues of commits. The first call starts the threads.
    fn queues(&self) -> Result<&[SyncSender<Commit>; 2], StoreError> {
        match self.threads.get_or_init(|| self.start_threads()) {
            Ok(threads) => Ok(&threads.queues),
            Err(error) => Err(error.clone()),
        }
    }

    fn start_threads(&self) -> Result<Threads, StoreError> {
        let (sparse_queue, sparse) = sync_channel(1);
        let (backlog_queue, backlogs) = sync_channel(1);
        let (maintenance, end) = sync_channel(1);
        let (announcer, checkpoints) = sync_channel(1);
        let [after_sparse, after_backlog, after_maintenance] = std::array::from_fn(|_| announcer.clone());
        let priority_error = Arc::clone(&self.priority_error);
        let mut handles = vec![
            self.spawn("store", move |store| run_commits(store, &sparse, &after_sparse))?,
            self.spawn("store-backlog", move |store| run_commits(store, &backlogs, &after_backlog))?,
            self.spawn("store-chores", move |store| run_maintenance(store, &end, &after_maintenance))?,
            self.spawn("store-move", move |store| run_checkpoints(store, &checkpoints, &priority_error))?,
        ];
        if self.encrypted.tables.cell().is_some() {
            let maintenance = maintenance.clone();
            handles.push(self.spawn("store-lease", move |store| hold_lease(store, &maintenance))?);
            handles.push(self.spawn("store-vacuum", vacuum)?);
        }
        Ok(Threads { queues: [sparse_queue, backlog_queue], maintenance, handles })
    }

    fn spawn(
        &self,
        name: &str,
        work: impl FnOnce(&EncryptedStore) + Send + 'static,
    ) -> Result<JoinHandle<()>, StoreError> {
        let store = Arc::clone(&self.encrypted);
        std::thread::Builder::new().name(name.to_owned()).spawn(move || work(&store)).map_err(StoreError::thread)
    }
}

impl Store for Local {
    async fn own(&self, tenant: &TenantId) -> Result<Term, OwnError> {
        if let Some(result) = self.encrypted.own_empty(tenant) {
            return Ok(result?);
        }
        let _permit = self.owns.acquire().await;
        let tenant = tenant.clone();
        // An earlier call may have opened the database meanwhile.
        match self.encrypted.own_empty(&tenant) {
            Some(result) => Ok(result?),
            None => Ok(self.run(move |encrypted| encrypted.own(&tenant)).await?),
        }
    }

    async fn read(&self, tenant: &TenantId, ranges: &[KeyRange], bytes_max: usize) -> Result<Rows, ReadError> {
        if self.encrypted.is_empty(tenant) {
            return Ok(Rows::default());
        }
        let _permit = self.reads.acquire().await;
        let tenant = tenant.clone();
        let ranges = ranges.to_vec();
        Ok(self.run(move |encrypted| encrypted.read(&tenant, &ranges, bytes_max)).await?)
    }

    async fn commit(&self, changes: &[TenantChanges]) -> Result<(), CommitError> {
        self.commit_in(Track::Sparse, changes.to_vec()).await
    }
}

impl Drop for Local {
    fn drop(&mut self) {
        if let Some(Ok(Threads { queues, maintenance, handles })) = self.threads.take() {
            if let Some(cell) = self.encrypted.tables.cell() {
                cell.stop();
            }
            // The other threads end when their channels are closed.
            drop(queues);
            drop(maintenance);
            for handle in handles {
                let _ = handle.join();
            }
            self.encrypted.finish();
        }
    }
}

const fn of_track<T>([sparse, backlog]: &[T; 2], track: Track) -> &T {
    match track {
        Track::Sparse => sparse,
        Track::Backlog => backlog,
    }
}

/// Runs commits until the store is dropped.
fn run_commits(encrypted: &EncryptedStore, commits: &Receiver<Commit>, checkpoints: &SyncSender<()>) {
    for Commit { changes, result, permit } in commits {
        let committed = encrypted.commit(&changes);
        // On an idle broker, this thread also sends the responses, which is faster than waking a worker for them.
        handoff::wake_and_poll(|| {
            // The caller may have stopped waiting.
            let _ = result.send(committed);
            drop(permit);
        });
        announce_checkpoint(encrypted, checkpoints);
    }
}

fn announce_checkpoint(encrypted: &EncryptedStore, checkpoints: &SyncSender<()>) {
    if encrypted.tables.lag().is_due() {
        // A full channel has the announcement already.
        let _ = checkpoints.try_send(());
    }
}

/// Runs checkpoints until the threads of commits and maintenance have ended.
fn run_checkpoints(
    encrypted: &EncryptedStore,
    announcements: &Receiver<()>,
    priority_error: &OnceLock<std::io::Error>,
) {
    // Only Linux applies `nice` to the calling thread instead of the whole process.
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::process::nice(crate::limits::CHECKPOINT_NICENESS) {
        priority_error.get_or_init(|| error.into());
    }
    for () in announcements {
        while encrypted.tables.lag().is_due() {
            encrypted.tables.run_due_checkpoint();
        }
    }
}

/// Keeps the lease until the store is dropped. After a takeover, the maintenance thread opens the store.
fn hold_lease(encrypted: &EncryptedStore, maintenance: &SyncSender<()>) {
    if let Some(cell) = encrypted.tables.cell() {
        cell.hold(|| _ = maintenance.try_send(()));
    }
}

/// Keeps the tables of a cell small until the store is dropped.
fn vacuum(encrypted: &EncryptedStore) {
    if let Some(cell) = encrypted.tables.cell() {
        cell.run_vacuums();
    }
}

/// Runs maintenance jobs until the store is dropped. The pause after a step is proportional to the step's duration, up
/// to `STORE_RETRY_MS`, regardless of the home's load.
fn run_maintenance(encrypted: &EncryptedStore, end: &Receiver<()>, checkpoints: &SyncSender<()>) {
    let idle_pause = Duration::from_millis(STORE_RETRY_MS);
    let mut pause = Duration::ZERO;
    while end.recv_timeout(pause) != Err(RecvTimeoutError::Disconnected) {
        let began = Instant::now();
        let has_more = encrypted.run_maintenance();
        pause = if has_more { idle_pause.min(MAINTENANCE_PAUSE_FACTOR * began.elapsed()) } else { idle_pause };
        announce_checkpoint(encrypted, checkpoints);
    }
}
