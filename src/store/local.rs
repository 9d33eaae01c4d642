//! Threads of the embedded store: one for commits and chores, and a few of the runtime's blocking threads for reads.

use std::path::Path;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use glocal_core::limits::{STORE_READS_MAX, STORE_RETRY_MS};
use glocal_core::name::TenantId;
use glocal_stream::store::{CommitError, KeyRange, OwnError, ReadError, Rows, Store, TenantChanges, Term};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use crate::{Sealed, StoreError};

/// Encrypted store in a directory of this machine. Dropping it waits for the running commit.
#[derive(Debug)]
pub struct Local {
    pub(crate) sealed: Arc<Sealed>,
    /// Thread for commits, which starts at the first use.
    thread: OnceLock<std::io::Result<(SyncSender<Commit>, JoinHandle<()>)>>,
    /// Place in the queue of the thread.
    commits: Arc<Semaphore>,
    reads: Semaphore,
    /// Calls of `own` can wait for a commit, so they must not take the threads of reads.
    owns: Semaphore,
}

#[derive(Debug)]
struct Commit {
    changes: Vec<TenantChanges>,
    result: oneshot::Sender<Result<(), CommitError>>,
    _place: OwnedSemaphorePermit,
}

impl Local {
    /// Returns the store in `state_dir`, without I/O. The first commit creates the database and the master key.
    #[must_use]
    pub fn new(state_dir: impl AsRef<Path>, key_file: impl AsRef<Path>) -> Self {
        Self {
            sealed: Arc::new(Sealed::new(state_dir.as_ref(), key_file.as_ref().to_owned())),
            thread: OnceLock::new(),
            commits: Arc::new(Semaphore::new(1)),
            reads: Semaphore::new(STORE_READS_MAX),
            owns: Semaphore::new(STORE_READS_MAX),
        }
    }

    /// Sets the generation of a tenant's home, from the bundle. The store refuses rows of other generations.
    pub fn set_generation(&self, tenant: &TenantId, generation: u32) {
        self.sealed.set_generation(tenant, generation);
    }

    /// Returns true if the home must refuse new messages, without I/O. The value is at most a second old.
    pub fn is_full(&self) -> bool {
        self.sealed.tables.is_full()
    }

    /// Checks the master key without opening the database. Returns the path of its file if the first commit must create it.
    ///
    /// # Errors
    /// The file is unusable, or it is missing although there is a database.
    pub fn inspect_key(&self) -> Result<Option<&Path>, StoreError> {
        self.sealed.master.inspect(!self.sealed.tables.is_absent())
    }

    /// Returns the tenants that have rows. This needs no key, and no thread if there is no database.
    ///
    /// # Errors
    /// The database does not open.
    pub async fn tenants(&self) -> Result<Vec<TenantId>, OwnError> {
        if self.sealed.tables.is_absent() { Ok(Vec::new()) } else { Ok(self.run(Sealed::tenants).await?) }
    }

    /// Runs work that blocks, such as an operator's command, on a thread of the runtime.
    ///
    /// # Errors
    /// The error of `work`, or the lack of a thread.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Sealed) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        self.queue()?;
        let sealed = Arc::clone(&self.sealed);
        tokio::task::spawn_blocking(move || work(&sealed)).await.map_err(no_thread)?
    }

    fn queue(&self) -> Result<&SyncSender<Commit>, StoreError> {
        let thread = self.thread.get_or_init(|| {
            let (queue, commits) = sync_channel(1);
            let sealed = Arc::clone(&self.sealed);
            Ok((queue, std::thread::Builder::new().name("store".to_owned()).spawn(move || serve(&sealed, &commits))?))
        });
        thread.as_ref().map(|(queue, _)| queue).map_err(no_thread)
    }
}

impl Store for Local {
    async fn own(&self, tenant: &TenantId) -> Result<Term, OwnError> {
        if let Some(result) = self.sealed.own_empty(tenant) {
            return Ok(result?);
        }
        let _place = self.owns.acquire().await;
        let tenant = tenant.clone();
        // An earlier call may have opened the database meanwhile.
        match self.sealed.own_empty(&tenant) {
            Some(result) => Ok(result?),
            None => Ok(self.run(move |sealed| sealed.own(&tenant)).await?),
        }
    }

    async fn read(&self, tenant: &TenantId, ranges: &[KeyRange], bytes_max: usize) -> Result<Rows, ReadError> {
        if self.sealed.is_empty(tenant) {
            return Ok(Rows::default());
        }
        let _place = self.reads.acquire().await;
        let tenant = tenant.clone();
        let ranges = ranges.to_vec();
        Ok(self.run(move |sealed| sealed.read(&tenant, &ranges, bytes_max)).await?)
    }

    async fn commit(&self, changes: &[TenantChanges]) -> Result<(), CommitError> {
        let place = Arc::clone(&self.commits).acquire_owned().await.map_err(no_thread)?;
        let (result, outcome) = oneshot::channel();
        self.queue()?.try_send(Commit { changes: changes.to_vec(), result, _place: place }).map_err(no_thread)?;
        outcome.await.map_err(|error| CommitError::Unknown(no_thread(error).to_string()))?
    }
}

impl Drop for Local {
    fn drop(&mut self) {
        if let Some(Ok((queue, thread))) = self.thread.take() {
            drop(queue);
            let _ = thread.join();
        }
    }
}

/// Runs commits until the store is dropped. Chores get at most a quarter of the time, however busy the home is.
fn serve(sealed: &Sealed, commits: &Receiver<Commit>) {
    let mut tends_at = Instant::now();
    loop {
        match commits.recv_timeout(tends_at.saturating_duration_since(Instant::now())) {
            Ok(commit) => _ = commit.result.send(sealed.commit(&commit.changes)),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
        let began = Instant::now();
        let rest = Duration::from_millis(STORE_RETRY_MS);
        if began >= tends_at {
            let pause = if sealed.tend() { rest.min(3 * began.elapsed()) } else { rest };
            tends_at = Instant::now() + pause;
        }
    }
}

fn no_thread(error: impl std::fmt::Display) -> StoreError {
    StoreError::Unavailable(format!("a thread of the store failed: {error}"))
}
