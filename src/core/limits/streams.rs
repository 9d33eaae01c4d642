//! Limits for durable streams.

/// Longest name of a stream or consumer, in bytes: the limit of NATS servers.
pub const STREAM_NAME_BYTES_MAX: usize = 255;
/// Largest body of a request of the JetStream API, in bytes: the home parses it in one step, and keeps configurations in memory.
pub const STREAM_REQUEST_BYTES_MAX: usize = 32 * 1024;
/// Maximum number of filters in the configuration of one stream or consumer: each is compared with all others in one step.
pub const CONFIG_FILTERS_MAX: usize = 128;
/// Maximum number of tokens in a filter of a stream or consumer: it bounds the time of one comparison.
pub const STREAM_FILTER_TOKENS_MAX: usize = 16;
/// Number of filters that the streams of a tenant may have together, for each stream of its quota: a publish may visit all.
pub const FILTERS_PER_STREAM: usize = 8;
/// Maximum number of filters of all consumers of one stream: a publish may visit all. A consumer without a filter counts as one.
pub const CONSUMER_FILTERS_MAX: usize = 4096;
/// Maximum number of requests in a set of changes: the tenant's other operations wait until all of them are checked.
pub const CHANGE_SET_MAX: usize = 1024;
/// Maximum number of filters in such a set: each is compared with those of all streams, or of all consumers of its queue.
pub const CHANGE_SET_FILTERS_MAX: usize = 4096;
/// Maximum number of refusals that the answer to such a set describes: it must fit into a message.
pub const CHANGE_SET_REFUSALS_MAX: usize = 16;
/// Maximum number of streams that exchange subjects at once: they change in one step.
pub const MOVING_STREAMS_MAX: usize = 32;
/// Maximum memory for the list of a stream's subjects, in bytes. A request for more must use a narrower filter.
pub const SUBJECT_LIST_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Number of messages up to which a stream writes no summaries: a scan is fast, and a queue would delete them at once.
pub const UNSUMMARIZED_MESSAGES_MAX: u64 = 16_384;
/// Maximum number of groups of subjects in a summary: a search compares each with its filters.
pub const SUMMARY_GROUPS_MAX: usize = 128;
/// Maximum size of the patterns of these groups, in bytes: a search may read the summaries of a whole stream.
pub const SUMMARY_PATTERNS_BYTES_MAX: usize = 4 * 1024;
/// The same limit for a summary's tables of tokens, in bytes. It fits 1,024 short tokens.
pub const SUMMARY_TABLES_BYTES_MAX: usize = 7 * 1024;
/// The same limit for a summary's Bloom filter, in bytes. A filter that would need more errs more often.
pub const SUMMARY_BLOOM_BYTES_MAX: usize = 8 * 1024;
/// Maximum number of tokens in the different subjects of a summary: one step sorts them all.
pub const SUMMARY_TOKENS_MAX: usize = 16 * 1024;
/// Maximum size of these subjects, in bytes. Searches scan messages with larger ones.
pub const SUMMARY_SUBJECTS_BYTES_MAX: usize = 256 * 1024;
/// Maximum number of unknown settings that one answer names: the answer must fit into a message.
pub const UNKNOWN_SETTINGS_MAX: usize = 32;
/// Longest name of an unknown setting in an answer, in characters: the client chooses it.
pub const UNKNOWN_SETTING_CHARS_MAX: usize = 32;
/// Highest first sequence of a stream: sequences must not overflow, and JavaScript must read them exactly.
pub const FIRST_SEQUENCE_MAX: u64 = 1 << 52;
/// Shortest time between two heartbeats of a pull, in milliseconds: one request must not cause a flood.
pub const HEARTBEAT_MS_MIN: u64 = 100;
/// Shortest lease, in milliseconds: a shorter one would end before its commit begins.
pub const LEASE_MS_MIN: u64 = 10;
/// Shortest period of a repeated schedule, in nanoseconds: one publish must not cause a flood.
pub const SCHEDULE_PERIOD_NS_MIN: u64 = 1_000_000_000;
/// Shortest time to live of a message or marker, in nanoseconds: the limit of NATS servers.
pub const TTL_NS_MIN: u64 = 1_000_000_000;
/// Maximum number of messages in the answer to one direct get, and of the filters in its `multi_last`.
pub const DIRECT_GET_MESSAGES_MAX: usize = 1024;
/// Size from which such an answer gets no further message, in bytes: it is sent at once, without flow control.
pub const DIRECT_GET_BYTES_MAX: usize = 1024 * 1024;
/// Longest time that a tenant's clock stays ahead of the wall clock, in nanoseconds. Small corrections keep times in order.
pub const CLOCK_AHEAD_NS_MAX: u64 = 5_000_000_000;
/// Earliest wall-clock time to which a tenant's clock goes back, in nanoseconds: 2026. Machines without a clock start in 1970.
pub const CLOCK_TRUSTED_NS_MIN: u64 = 1_767_225_600_000_000_000;
/// Longest reason in the headers of a dead letter, in characters: a worker chooses it, and it is stored above the quota.
pub const DEAD_REASON_CHARS_MAX: usize = 256;
/// Maximum number of dead messages that a consumer remembers. Older ones stay in the stream, and only a seek finds them again.
pub const DEAD_MESSAGES_MAX: usize = 16_384;
/// Space above a tenant's quota that only dead letters may use, in bytes. Without a limit, copies could fill the disk.
pub const DEAD_LETTER_RESERVE_BYTES: u64 = 16 * 1024 * 1024;
/// Default time in which a repeated message id is recognised, in nanoseconds.
pub const DUPLICATE_WINDOW_NS_DEFAULT: u64 = 120_000_000_000;
/// Shortest time in which a repeated message id is recognised, in nanoseconds: the limit of NATS servers.
pub const DUPLICATE_WINDOW_NS_MIN: u64 = 100_000_000;
/// Longest time in which a repeated message id is recognised, in nanoseconds. The home keeps the ids in the tenant's memory.
pub const DUPLICATE_WINDOW_NS_MAX: u64 = 24 * 3_600_000_000_000;
/// Maximum value of a consumer's `max_ack_pending`, and the number of messages that it can hold back: all are in memory.
pub const ACK_PENDING_MAX: i64 = 16_384;
/// Default number of pulls that can wait at one consumer.
pub const PULLS_WAITING_DEFAULT: i64 = 512;
/// Maximum number of pulls that can wait at one consumer.
pub const PULLS_WAITING_MAX: i64 = 4096;
/// Default size of all stored messages of a tenant, in bytes.
pub const STREAM_BYTES_DEFAULT: u64 = 1 << 30;
/// Maximum number of pulls that can wait at all consumers of a tenant: the home searches them when a client has gone.
pub const TENANT_PULLS_MAX: usize = 16_384;
/// Default number of streams that a tenant may have.
pub const STREAMS_DEFAULT: u32 = 1000;
/// Default number of consumers that a tenant may have.
pub const CONSUMERS_DEFAULT: u32 = 10_000;
/// Number of acknowledged deliveries that the home remembers for each tenant, to answer a repeated acknowledgement again.
pub const FINISHED_DELIVERIES_MAX: usize = 65_536;
/// Maximum size of the operations in one commit of a home, in bytes: larger commits delay all answers in them.
pub const COMMIT_BYTES_MAX: u64 = 128 * 1024;
/// Maximum number of operations in one commit of a home.
pub const COMMIT_OPERATIONS_MAX: usize = 512;
/// Cost of the steps in one turn of a tenant at its home, in bytes: a small part of a commit.
pub const COMMIT_QUANTUM_BYTES: u64 = 4 * 1024;
/// Maximum size of the messages in one commit of a cell, in bytes. See also [`CELL_SHARED_COMMIT_BYTES_MAX`].
pub const CELL_COMMIT_BYTES_MAX: u64 = 1024 * 1024;
/// Multiple of the usual cost and number of operations that such a commit may have: a statement takes far longer than a local sync.
pub const CELL_COMMIT_FACTOR: u64 = 4;
/// Room that a store has left when it falls behind, in bytes: about one memtable.
pub const BEHIND_ROOM_BYTES: u64 = 1024 * 1024;
/// Divisor of the part of this room that is still free. A tenant that has written as much waits for the checkpoint.
pub const BEHIND_ROOM_PARTS: u64 = 4;
/// Room that a row of weight 1 takes, in bytes: a memtable also has a limit of rows.
pub const BEHIND_ROW_BYTES_MIN: u64 = 256;
/// Weight of a row with a random key, in rows: a checkpoint writes a page for it alone.
pub const SCATTERED_ROW_WEIGHT: u64 = 16;
/// Weight of a deleted range besides its rows, in rows. It keeps the pages that one checkpoint copies well below the reserve.
pub const RANGE_WEIGHT: u64 = 4;
/// Assumed number of rows in a deleted range whose keys do not tell it.
pub const UNCOUNTED_RANGE_ROWS: u64 = 64;
/// Maximum number of long requests of a tenant that have left its queue. A further one stays there, and the others wait for it.
pub const LONG_REQUESTS_MAX: usize = 64;
/// Number of these requests that run in turns: each may hold [`SUBJECT_LIST_BYTES_MAX`].
pub const LONG_REQUESTS_RUNNING_MAX: usize = 4;
/// Maximum size of a tenant's publishes that are held behind a long one, in bytes. Above it, the tenant's queue waits.
pub const HELD_PUBLISHES_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// Number of steps for which deletions by a stream's own rules precede the tenant's operations. The rest runs beside them.
pub const SETTLING_STEPS_MAX: u64 = 1024;
/// Number of such steps for each publish to a stream that is behind, so that it catches up.
pub const SETTLING_STEPS_MIN: u64 = 8;
/// Maximum number of damaged rows that the home logs for one tenant, and that a check names.
pub const DAMAGED_ROWS_MAX: usize = 1000;
/// Shortest time between two lines in the log about the lost messages of a tenant, in milliseconds.
pub const LOST_LOG_MS: u64 = 60_000;
/// Cost of the steps after which a home leaves the processor to sessions, in bytes: about as long as the turn of a session.
pub const HOME_TURN_BYTES_MAX: u64 = 32 * 1024;
/// Cost of one such turn while tenants with little work share the home with a backlog, in bytes. Their sessions then run sooner.
pub const HOME_SHARED_TURN_BYTES_MAX: u64 = COMMIT_QUANTUM_BYTES;
/// Size of the waiting operations, and cost in one commit, up to which a tenant counts as having little work, in bytes. Such tenants
/// have their own sequence of commits, a *track*.
pub const SPARSE_BYTES_MAX: u64 = 16 * 1024;
/// Longest wait of a backlog for one commit of that track, in microseconds. A longer commit waits for the disk, and not for the processor.
pub const GIVE_WAY_US_MAX: u64 = 4000;
/// Time for which a backlog's ready commit lets new commits of small tenants go first, in microseconds. It covers two commits on a
/// fast disk. A slower disk leaves no gap between them, so a longer wait would only cost the backlog its turn.
pub const GIVE_WAY_PATIENCE_US: u64 = 1000;
/// Maximum size of the messages in one commit of a cell while that track is in use, in bytes: its commits wait for such a statement.
pub const CELL_SHARED_COMMIT_BYTES_MAX: u64 = 256 * 1024;
/// Size of the operations of one tenant that wait at its home, in bytes. Further ones wait in lanes, and slow their publishers.
pub const UNDECIDED_BYTES_MAX: u64 = 256 * 1024;
/// Size of the rows that a home reads at once, in bytes. The home decodes them in one step.
pub const STREAM_READ_BYTES: usize = 64 * 1024;
/// Maximum number of single rows that a home reads together with a missing one: the store searches for each.
pub const ROWS_AHEAD_MAX: usize = 256;
/// Cost of a changed row of a subject, in bytes. These rows lie anywhere, so each makes the store write a page of its own.
pub const SUBJECT_ROW_COST_BYTES: u64 = 1024;
/// Memory by which a tenant's cache of stored rows may grow before it is emptied, in bytes.
pub const ROW_CACHE_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// The same limit for a tenant with little memory, in bytes: the rows of one read.
pub const ROW_CACHE_BYTES_MIN: u64 = 256 * 1024;
/// Time after which a tenant's cache of stored rows is emptied, in milliseconds: an idle tenant has no cache.
pub const ROW_CACHE_MS: u64 = 1000;
/// Pause before a home repeats work that has failed, in milliseconds.
pub const STREAM_RETRY_MS: u64 = 1000;
/// Pause that each operation in a commit adds before the next one, in microseconds: less than a round trip with a sync.
pub const COMMIT_PAUSE_US_PER_OPERATION: u64 = 150;
/// Longest such pause after one commit, in microseconds. Heavy load then gets 500 commits in a second.
pub const COMMIT_PAUSE_US_MAX: u64 = 2000;
/// Pauses that an idle home saves up, in microseconds, so that a short burst waits only for the disk.
pub const COMMIT_BURST_US: u64 = 20_000;
/// Longest time that a change without an answer waits for a commit, in milliseconds. With the commit itself, 100 ms are enough.
pub const COMMIT_DELAY_MS_MAX: u64 = 50;
/// Longest time that the confirmation of a source or mirror waits for another commit, in milliseconds. A site with a reading every
/// five minutes then makes no commit for it.
pub const DEFERRED_MS_MAX: u64 = 600_000;
/// Cost of such confirmations from which they get a commit of their own, in bytes: about a hundred deletions, or 128 KiB of messages.
pub const DEFERRED_COST_BYTES_MAX: u64 = 16 * 1024;
/// Age of a tenant's oldest unstored change from which all its answers wait for a commit, in milliseconds. It bounds what a crash
/// forgets with the consumer's setting `glocal.sync`.
pub const UNSYNCED_MS_MAX: u64 = 100;
/// Time after which a running commit counts as slow, in milliseconds. New operations are then refused, because their publishers
/// would otherwise wait until the mesh closes the home as a slow reader.
pub const COMMIT_SLOW_MS: u64 = 1000;
/// Maximum number of acknowledgements in the header of one publish: one step finishes all of them.
pub const PUBLISH_ACKS_MAX: usize = 64;

/// Maximum number of schedules in one page of their list. A page reads each of their messages.
pub const SCHEDULE_PAGE_MAX: usize = 256;

/// Maximum number of messages that one page of schedules passes, so that its answer comes in time from a stream of any size.
pub const SCHEDULE_PAGE_SCANNED_MAX: usize = 1 << 20;
/// Maximum size of the answers to a tenant's gets that wait for its rate limit, in bytes. Further gets are refused.
pub const HELD_GETS_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// Maximum size of a tenant's republished messages that wait for its rate limit, in bytes. Then no stream that republishes takes more.
pub const OUTBOX_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// Time between two looks of a copy or a redrive for room among these messages, in milliseconds.
pub const OUTBOX_ROOM_MS: u64 = 200;
/// Longest time that a rate limit keeps a served pull with `no_wait` open, in milliseconds. Clients wait five times as long.
pub const PACED_PULL_MS_MAX: u64 = 1000;
/// Longest time that a request for information waits until its stream has deleted expired messages, in milliseconds.
pub const EXPIRY_WAIT_MS_MAX: u64 = 1000;
/// Number of starts and imports for which a stream remembers the sequence with which it went on. Each takes 16 bytes.
pub const RESUMPTIONS_MAX: usize = 8;
/// Number of starts and imports before these that a stream remembers for its copies: one a day for almost three years. Each takes 16 bytes.
pub const LIVES_MAX: usize = 1024;
/// Number of such starts and imports (*lives*) that a copying stream remembers of all its origins together. Each takes 14 bytes of
/// its row.
pub const ORIGIN_LIVES_MAX: usize = 32 * 1024;
/// Longest time for which a mirror waits until its origin expires what the mirror has expired, in nanoseconds. A slow link can delay a batch as long.
pub const MIRROR_EARLY_NS_MAX: u64 = 60_000_000_000;
/// Time for which a pull of a lower priority leaves the last messages to a pull of a higher one that was sent with it, in milliseconds.
pub const PULL_PRIORITY_WAIT_MS: u64 = 10;

/// Maximum number of messages in an atomic batch, as in nats-server. One step stores all of them.
pub const ATOMIC_BATCH_MESSAGES_MAX: usize = 1000;
/// Maximum size of an atomic batch in bytes. Its commit delays other tenants as long as one message of the largest size can.
pub const ATOMIC_BATCH_BYTES_MAX: u64 = 8 * 1024 * 1024;
/// Maximum number of open atomic batches of one stream, as in nats-server.
pub const ATOMIC_BATCHES_MAX: usize = 50;
/// Maximum number of open fast batches of one stream, as in nats-server.
pub const FAST_BATCHES_MAX: usize = 1000;
/// Maximum number of messages of a fast batch between two confirmations, as in nats-server.
pub const FAST_BATCH_FLOW_MAX: u64 = 500;
/// Maximum length of the id of a batch in bytes, as in nats-server.
pub const BATCH_ID_BYTES_MAX: usize = 64;
/// Time without a message after which an open batch is given up, in milliseconds.
pub const BATCH_IDLE_MS_MAX: u64 = 10_000;
/// Maximum length of the name of a priority group in bytes, as in nats-server.
pub const PRIORITY_GROUP_BYTES_MAX: usize = 16;
/// Highest number for the priority of a pull, as in nats-server. The lowest number is served first.
pub const PULL_PRIORITY_MAX: i64 = 9;
/// Time for which a pinned worker may pause its pulls, in nanoseconds, as in nats-server.
pub const PIN_NS_DEFAULT: i64 = 120_000_000_000;
/// Maximum number of advisories that wait for one stream, besides one for each consumer that the tenant may have.
pub const WAITING_ADVISORIES_MAX: usize = 4096;

/// Longest value of a counter that is read, in characters. It bounds the time for parsing.
pub const COUNTER_CHARS_MAX: usize = 100;
/// Longest sum that the origins of a counter may cause, in characters. No number of increments takes it to [`COUNTER_CHARS_MAX`].
pub const COPIED_COUNTER_CHARS_MAX: usize = 80;
