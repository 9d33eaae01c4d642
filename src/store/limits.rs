//! Limits of the log, the memtable and the segments. Those that a home knows, too, are in [`glocal_core::limits`].

/// Unit in which a disk writes, in bytes. A power cut can destroy all of a block, so no write shares one with answered data.
pub(crate) const BLOCK_BYTES: usize = 4096;
/// Longest time that a change stays in the memtable, in milliseconds. The space of deleted messages returns only afterwards.
pub(crate) const MEMTABLE_MS_MAX: u64 = 30_000;
/// Weight of a row with a random key, in rows: a checkpoint writes a page for it alone.
pub(crate) const SCATTERED_ROW_WEIGHT: u64 = 16;
/// Weight of a deleted range besides its rows, in rows. It keeps the pages that one checkpoint copies well below the reserve.
pub(crate) const RANGE_WEIGHT: u64 = 4;
/// Assumed number of rows in a deleted range whose keys do not tell it.
pub(crate) const UNCOUNTED_RANGE_ROWS: u64 = 64;
/// Size of the rows above which a start does not compact the database, in bytes: all tenants would wait for it.
pub(crate) const START_COMPACTION_BYTES_MAX: u64 = 128 * 1024 * 1024;
/// Number of rows of one kind and stream from which a checkpoint tries to build their pages at once.
pub(crate) const APPENDED_ROWS_MIN: usize = 16;
/// Maximum number of reads in one step of a compaction. A step ends earlier when it has found as many live bytes as one read has.
pub(crate) const COMPACTION_READS_MAX: usize = 8;
/// Number of fences from which each further one takes a whole space. To find a fence, the database must be opened again.
pub(crate) const FENCES_MAX: usize = 64;

/// Sizes that tests make small.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// Length of the log, in bytes. It is part of the format.
    pub(crate) log_bytes: usize,
    /// Size of the memtable's values that causes a checkpoint, in bytes. Commits wait for a checkpoint, so it must be short.
    pub(crate) memtable_bytes: u64,
    /// Weight of the memtable that causes a checkpoint, in rows.
    pub(crate) memtable_rows: u64,
    /// Size of one tenant's held changes from which it may write no more rows behind a fence, in bytes. Each checkpoint stores them.
    pub(crate) held_bytes: usize,
    /// Size from which the value of a message goes to a segment, in bytes. The database reuses the pages of smaller ones.
    pub(crate) large_value_bytes: usize,
    /// Size of the large values from which a commit writes them to a segment itself, in bytes. That costs a second sync.
    pub(crate) batch_bytes: usize,
    /// Length from which a segment takes no more values, in bytes.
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
        large_value_bytes: 512,
        batch_bytes: 64 * 1024,
        segment_bytes: 32 * 1024 * 1024,
        dead_bytes: 128 * 1024 * 1024,
        compaction_step_bytes: 1024 * 1024,
    };
}
