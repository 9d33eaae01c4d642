//! Defines the limits of the write-ahead log, the memtable, the files with large values, and the PostgreSQL backend.
//! Limits that the stream logic also needs are in [`glocal_core::limits`].

use glocal_stream::load::{LARGE_VALUE_BYTES, LOG_BYPASS_BYTES_MIN};

/// Unit in which a disk writes, in bytes. A power failure can destroy a whole block, so no write shares a block with
/// acknowledged data.
pub(crate) const BLOCK_BYTES: usize = 4096;
/// Longest time that a change stays in the memtable, in milliseconds. The space of deleted messages is reclaimed only
/// after the checkpoint.
pub(crate) const MEMTABLE_MS_MAX: u64 = 30_000;
/// Replaces [`MEMTABLE_MS_MAX`] in an embedded store whose checkpoint would free little space, because a checkpoint
/// writes far more than a commit.
pub(crate) const QUIET_MEMTABLE_MS_MAX: u64 = 1_200_000;
/// Amount of freed space that does not yet justify an early checkpoint, in bytes.
pub(crate) const QUIET_FREED_BYTES_MAX: usize = 256 * 1024;
/// Memtable size, as a multiple of a full memtable, at which the commits of a cell wait for the running checkpoint. The
/// home throttles large writers before that.
pub(crate) const MEMTABLE_OVERFILL: u64 = 2;
/// Number of logged rows, as a multiple of a full memtable, at which the commits of an embedded store wait for the
/// running checkpoint. The size of the log limits the bytes. One commit counts as at most one memtable. The home's
/// throttle admits about half this number of rows, and the pages that the checkpoint copies fit into the disk reserve.
pub(crate) const LOGGED_MEMTABLES_MAX: u64 = 6;
/// Size of the rows above which a start does not compact the database, in bytes: all tenants would wait for it.
pub(crate) const START_COMPACTION_BYTES_MAX: u64 = 128 * 1024 * 1024;
/// Number of rows of one kind and stream from which a checkpoint tries to build their pages at once.
pub(crate) const APPENDED_ROWS_MIN: usize = 16;
/// Maximum number of reads in one step of a compaction. A step stops earlier once it has found
/// [`Limits::compaction_step_bytes`] of live entries.
pub(crate) const COMPACTION_READS_MAX: usize = 8;
/// Maximum part of a segment that the file system must free at once, in bytes.
pub(crate) const FREED_BYTES_MAX: u64 = 1024 * 1024;
/// Nice value of the checkpoint thread, relative to the other threads. With it, the thread gets a quarter of a shared
/// core.
pub(crate) const CHECKPOINT_NICENESS: i32 = 5;
/// Time for which a checkpoint works before it [yields](crate::courtesy), in microseconds: as long as the turn of a
/// session.
pub(crate) const CHECKPOINT_SLICE_US: u64 = 200;
/// Total time that one checkpoint may yield, in microseconds. A flood fills the next memtable in less time.
pub(crate) const CHECKPOINT_YIELD_US_MAX: u64 = 200_000;
/// Time that a checkpoint may still yield once the next memtable is full, in microseconds. Small tenants need far
/// longer to fill the rest of the log.
pub(crate) const BEHIND_YIELD_US_MAX: u64 = 30_000;
/// Maximum number of pages that are quarantined individually. Each further damaged page quarantines its whole space,
/// because every checkpoint reads the margins of all quarantined pages.
pub(crate) const QUARANTINED_PAGES_MAX: usize = 1024;
/// Initial *margin* of a damaged page: the number of leaves on each side of it whose rows are not deleted.
pub(crate) const MARGIN_LEAVES_MIN: usize = 2;
/// Largest margin, in leaves. It exceeds the children of a branch, because a deletion can also merge branches.
pub(crate) const MARGIN_LEAVES_MAX: usize = 128;
/// Bytes by which the file of page copies may exceed twice the size of its live pages before it is rewritten.
pub(crate) const DEAD_COPIES_BYTES_MAX: u64 = 1024 * 1024;
/// Maximum number of discrepancies about missing rows that one step of a rotation settles. Each costs a read, for which
/// commits wait.
pub(crate) const DISCREPANCIES_STEP_MAX: usize = 8;

/// Sizes that are configurable, so that tests can reduce them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// Length of the log, in bytes, which is part of the file format. In a cell, the volume of commits that causes a
    /// checkpoint.
    pub(crate) log_bytes: usize,
    /// Size of the memtable's values that causes a checkpoint, in bytes.
    pub(crate) memtable_bytes: u64,
    /// Weight of the memtable that causes a checkpoint, in rows.
    pub(crate) memtable_rows: u64,
    /// Size of one tenant's held changes from which it may write no more rows to quarantined pages, in bytes. Each
    /// checkpoint stores them.
    pub(crate) held_bytes: usize,
    /// Size from which the value of a message is stored in a segment, in bytes. The database reuses the pages of
    /// smaller values.
    pub(crate) large_value_bytes: usize,
    /// Size of the large values from which a commit writes them to a segment itself, in bytes. That costs a second
    /// sync.
    pub(crate) batch_bytes: usize,
    /// Length at which a segment is closed for new values, in bytes.
    pub(crate) segment_bytes: u64,
    /// Dead bytes in all segments that are not worth a compaction.
    pub(crate) dead_bytes: u64,
    /// Bytes of one read of a compaction. A segment with fewer dead bytes is not worth its new file.
    pub(crate) compaction_step_bytes: u64,
}

impl Limits {
    pub(crate) const DEFAULT: Self = Self {
        log_bytes: 4 * 1024 * 1024,
        memtable_bytes: 1024 * 1024,
        memtable_rows: 4096,
        held_bytes: 1024 * 1024,
        large_value_bytes: LARGE_VALUE_BYTES,
        batch_bytes: LOG_BYPASS_BYTES_MIN,
        segment_bytes: 32 * 1024 * 1024,
        dead_bytes: 128 * 1024 * 1024,
        compaction_step_bytes: 1024 * 1024,
    };

    /// Returns the limits for a disk with `free_bytes` of free space. Deleted values stay on the disk until a
    /// checkpoint has counted them, and their segment is empty or compacted. On a small disk, this must happen before
    /// the free space runs out. So a segment may take a sixteenth of the free space, and dead bytes may take half.
    pub(crate) fn within(self, free_bytes: u64) -> Self {
        let part = |divisor: u64| (free_bytes / divisor).max(self.compaction_step_bytes);
        Self { segment_bytes: self.segment_bytes.min(part(16)), dead_bytes: self.dead_bytes.min(part(2)), ..self }
    }

    /// Returns the limits of a cell that may use `memory_bytes`. The memtable is large, because a row costs far more in
    /// PostgreSQL than in redb, and most jobs of a queue finish before a large memtable is full. The memory must hold
    /// both memtables, the buffers of their commits, and the statement of a checkpoint.
    pub(crate) const fn of_cell(memory_bytes: usize) -> Self {
        /// The memory holds this many memtables.
        const MEMTABLE_DIVISOR: u64 = 8;
        /// The memory holds this many logs.
        const LOG_DIVISOR: usize = 4;
        /// Bytes of the memtable for each row that it may have.
        const ROW_BYTES: u64 = 128;

        let memtable_bytes = memory_bytes as u64 / MEMTABLE_DIVISOR;
        Self {
            memtable_bytes,
            memtable_rows: memtable_bytes / ROW_BYTES,
            log_bytes: memory_bytes / LOG_DIVISOR,
            ..Self::DEFAULT
        }
    }
}

/// Time for which the active broker of a cell may respond to clients after sending a successful write, in milliseconds.
pub(crate) const LEASE_MS: u64 = 2500;
/// Time for which a standby must see the owner row unchanged, in milliseconds. The excess over the lease allows for
/// clocks that drift.
pub(crate) const TAKEOVER_MS: u64 = 3000;
/// Time without a write after which the active broker renews its lease, in milliseconds.
pub(crate) const RENEW_MS: u64 = 500;
/// Interval at which a standby polls the owner row, and the pause after a failed step of the lease, in milliseconds.
pub(crate) const POLL_INTERVAL_MS: u64 = 250;
/// Timeout for resolving the database's host name, in milliseconds. A resolver tries its second server after 5 s.
pub(crate) const LOOKUP_MS_MAX: u64 = 8000;
/// Maximum number of addresses of one host that are tried. Each unresponsive address delays a connection.
pub(crate) const HOST_ADDRESSES_MAX: usize = 8;
/// Time after which a broker looks for the schema of its tables again, and checks that they are logged, in
/// milliseconds.
pub(crate) const SCHEMA_CHECK_MS: u64 = 2000;
/// Writes to a table of a cell that are not worth a vacuum, in bytes.
pub(crate) const VACUUM_BYTES_MIN: u64 = 4 * 1024 * 1024;
/// Space that a row takes in PostgreSQL and in its index besides its key and value, in bytes.
pub(crate) const TUPLE_BYTES: usize = 100;
/// Timeout of each step of connecting after the lookup, and of a short statement, in milliseconds.
pub(crate) const RESPONSE_TIMEOUT_MS: u64 = 3000;
/// Longest wait for a checkpoint or a read while the lease is being renewed, in milliseconds.
pub(crate) const STATEMENT_MS_MAX: u64 = 60_000;
/// Time for which a failed commit or read is retried, in milliseconds. This hides a short restart of the database from
/// clients.
pub(crate) const RETRIES_MS_MAX: u64 = 5000;
/// Time between two attempts, and between two checks whether a statement is still wanted, in milliseconds.
pub(crate) const STATEMENT_PAUSE_MS: u64 = 100;
/// Time that the home gets to acknowledge its last commit before a handover, in milliseconds.
pub(crate) const HANDOVER_PAUSE_MS: u64 = 50;
/// Longest wait of an operator for the successor, in milliseconds.
pub(crate) const HANDOVER_MS_MAX: u64 = 10_000;
/// Longest wait of a broker that leaves, first for its running commit and then for the database, in milliseconds.
pub(crate) const RELEASE_MS_MAX: u64 = 1000;
/// Number of commits in the log of a cell that causes a checkpoint. Together with the size of the log, this limits the
/// work of a takeover.
pub(crate) const LOG_ROWS_MAX: u64 = 1024;
/// Maximum number of open connections without a statement: one for each read that can run, and one for commits.
pub(crate) const IDLE_CONNECTIONS_MAX: usize = STORE_READS_MAX + 1;
/// Size of the values after which one statement reads no further row, in bytes.
pub(crate) const PAGE_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum number of rows that one statement reads.
pub(crate) const PAGE_ROWS_MAX: usize = 8192;
/// Maximum number of ranges that one statement reads.
pub(crate) const PAGE_RANGES_MAX: usize = 256;
/// Maximum number of hosts in the URL of a database. Each unresponsive host delays a connection.
pub(crate) const DATABASE_HOSTS_MAX: usize = 8;
/// Maximum length of the database's password, in bytes. Tokens of cloud providers have about a thousand.
pub(crate) const PASSWORD_BYTES_MAX: usize = 8192;

/// Maximum number of reads that run at once. Each takes a thread.
pub(crate) const STORE_READS_MAX: usize = 4;
/// Size of the reserve file, in bytes. On a full disk the database needs this space even to delete.
pub(crate) const STORE_RESERVE_BYTES: u64 = 16 * 1024 * 1024;
/// Interval at which the store rechecks the disk, the key file or a database that did not open, in milliseconds.
pub(crate) const STORE_RETRY_MS: u64 = 1000;
/// Maximum size of a key file, in bytes: 31 keys, which fit into a request on the operators' socket.
pub(crate) const KEY_FILE_BYTES_MAX: usize = 2048;
