//! Limits of *sites* (a tenant's further stream stores, each on one broker), and of the mirrors and sources that copy streams
//! between stores.

use super::MAX_PAYLOAD_BYTES_CEILING;

/// Maximum number of sites of a tenant. A source for all sites keeps a position for each.
pub const SITES_MAX: usize = 256;
/// Maximum number of sources in the configuration of a stream. A source for all sites counts once.
pub const SOURCES_MAX: usize = 64;
/// Maximum number of origins of one stream, after the sources for all sites are expanded: two such sources.
pub const STREAM_SOURCES_MAX: usize = 2 * SITES_MAX;
/// Maximum number of streams in the header `Glocal-Path`. It bounds the header, and ends any loop.
pub const COPY_PATH_MAX: usize = 8;
/// Size of a batch of copied messages, in bytes: small enough not to delay other traffic. A larger message goes alone.
pub const COPY_BATCH_BYTES: usize = 64 * 1024;
/// Largest encoding of a batch, in bytes. Beside the largest payload it has room for headers, subject, position and outlook.
pub const COPY_ENCODED_BYTES_MAX: usize = MAX_PAYLOAD_BYTES_CEILING as usize + 2 * COPY_BATCH_BYTES;
/// Size of the parts of a batch on a link that has not shown itself to be fast, in bytes: 3 s at 50 kbit/s.
pub const COPY_PART_BYTES: usize = 16 * 1024;
/// Time for which a timely confirmation shows that a link is fast, in milliseconds. A mobile link can become thin at any moment.
pub const COPY_FAST_LINK_MS: u64 = 5_000;
/// Smallest batch that is compressed, in bytes. Smaller ones consist mostly of ids, which do not shrink.
pub const PACKED_BYTES_MIN: usize = 256;
/// Least saving for which a batch travels compressed, in percent.
pub const PACKED_SAVING_PERCENT_MIN: usize = 10;
/// Maximum number of batches that are not tried after one that has not shrunk. It bounds the work for random payloads.
pub const PACKED_PAUSE_BATCHES_MAX: usize = 31;
/// Unpacked bytes for each further block of a compressed batch. It bounds the time to unpack. Zstandard makes no smaller blocks.
pub const PACKED_BLOCK_BYTES_MIN: usize = 8 * 1024;
/// Smallest window of a copy, in bytes: one batch travels while another one is committed.
pub const COPY_WINDOW_BYTES_MIN: usize = 2 * COPY_BATCH_BYTES;
/// Largest window of a copy, in bytes: four times what a link of 100 Mbit/s and 40 ms holds.
pub const COPY_WINDOW_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Longest time that the request of a copy waits at an origin without new messages, in milliseconds.
pub const COPY_IDLE_MS: u64 = 5_000;
/// Maximum number of copies that one survey of a store lists. The sums cover all.
pub const SURVEY_COPIES_MAX: usize = 512;
/// Maximum number of streams that one survey of a store lists.
pub const SURVEY_STREAMS_MAX: usize = 512;
/// Maximum number of messages in a batch, and of its ranges of deleted sequences. It bounds the memory of a decoded batch.
pub const COPY_BATCH_ITEMS_MAX: usize = 1024;
/// Least time between two batches that are not full, in milliseconds. Without it, each publish would have a batch of its own.
pub const COPY_LINGER_MS: u64 = 5;
/// Time for the confirmation of a batch above which the window shrinks, in milliseconds. It keeps the queues of a slow link short.
pub const COPY_CONFIRMATION_MS: u64 = 1000;
/// Time after its last request at which an origin stops sending to a copy, in milliseconds.
pub const COPY_RUN_MS: u64 = 60_000;
/// Number of ranges in which an origin notes the deletions that the mirror of a bucket lacks. Further ones widen a range.
pub const COPY_DELETION_RANGES_MAX: usize = 32;
/// Pause between two reports of deletions to one mirror, in microseconds for each message that the first one has passed.
pub const COPY_DELETION_PAUSE_US: u64 = 10;
/// Longest identity of the creator of a copy, in bytes.
pub const COPY_CREATOR_BYTES_MAX: usize = 4096;
/// Memory of one tenant for batches that its copies have not stored yet, in bytes. Beyond it, a copy asks for them again.
pub const COPY_HELD_BYTES_MAX: u64 = 32 * 1024 * 1024;
/// Shortest pause before a copy asks again after a refusal or a loss, in milliseconds. Further refusals double it.
pub const COPY_PAUSE_MS_MIN: u64 = 250;
/// Time between two looks of a full copy for room, in milliseconds. A look reads no row and sends nothing.
pub const COPY_ROOM_MS: u64 = 200;
/// Longest time that a site waits for the home's consent to the subjects of a stream, in milliseconds. Clients wait for 5 s.
pub const CLAIM_WAIT_MS_MAX: u64 = 3_000;
/// Time between two requests of a full copy, in milliseconds. They keep its lag true, and each costs the link one window.
pub const COPY_FULL_MS: u64 = 30_000;
/// Interval at which a publisher looks whether its site has read the subjects of its streams, in milliseconds.
pub const SITE_OPENING_RETRY_MS: u64 = 10;
/// Largest body of a search for streams in which a site's broker looks for the subject of a bucket, in bytes.
pub const SITE_SEARCH_BYTES_MAX: usize = 2048;
/// Maximum number of a tenant's purges of mirrors that wait for their origins. A further one ends the wait of the oldest.
pub const MIRROR_PURGES_MAX: usize = 256;
/// Maximum number of missing streams that a site remembers for `glocal status`, because the home asks for them.
pub const EXPECTED_STREAMS_MAX: usize = 32;
/// Maximum number of differences between a tenant's home and its sites in one survey.
pub const SURVEY_GAPS_MAX: usize = 32;
/// Factor by which a name's uncollected bytes at a site must exceed those of another writer, before it has to leave room for that one.
pub const BACKLOG_EXCESS_FACTOR: u64 = 4;
/// Maximum number of writers that a site tells apart for one tenant. Further ones have no reserve, and share one account.
pub const BACKLOG_WRITERS_MAX: usize = 16_384;
/// Maximum number of parts into which a site divides the uncollected messages of one stream. It credits a part when the home has all of it.
pub const BACKLOG_PARTS_MAX: usize = 16;
/// Length of the periods in which a site counts what each name writes, in nanoseconds.
pub const RESERVE_PERIOD_NS: u64 = 6 * 3_600 * 1_000_000_000;
/// Number of these periods that count for a writer's reserve: the running one, and a whole day before it.
pub const RESERVE_PERIODS: usize = 5;
/// Time for which a site waits before it stores the counts of a stream's writers again, in milliseconds for each writer. A thousand
/// writers then cost about 4 kB/s while their counts grow quickly.
pub const RESERVE_SAVE_MS_PER_WRITER: u64 = 10;
/// Number of writers of a stream up to which a site does not wait for that.
pub const RESERVE_SAVED_AT_ONCE_MAX: usize = 64;
