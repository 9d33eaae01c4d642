//! Limits that several modules of this crate share, each with its unit and its reason. Limits that several crates share
//! are in [`glocal_core::limits`].
//!
//! `COPY_` limits concern replication by sources and mirrors. A *cost* measures work, in the bytes whose writing would
//! take as long.

use glocal_core::limits::{LISTEN_REPEAT_MS, MAX_PAYLOAD_BYTES_CEILING, SITES_MAX};

/// Maximum size of one tenant's unsent republished messages, advisories and responses, in bytes. The limit is also at
/// most an eighth of the tenant's memory. Above it, the tenant's streams wait.
pub const HOME_UNSENT_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// Time without delivery or credit after which a home resets a session's window, in milliseconds. This recovers from
/// lost credit.
pub const WINDOW_IDLE_MS: u64 = 30_000;
/// Time after which a home drops a listener that has not been announced again, in milliseconds: three announcements.
pub const LISTENER_SILENT_MS_MAX: u64 = 3 * LISTEN_REPEAT_MS;
/// Maximum number of listeners of a consumer without a queue group: one step copies a message for all of them.
pub const PLAIN_LISTENERS_MAX: usize = 8;
/// Maximum number of consumers with one deliver subject: a new listener visits all in one step.
pub const SUBJECT_CONSUMERS_MAX: usize = 256;
/// Size of the deliveries that a consumer with `flow_control` sends before the client's first response, in bytes.
pub const UNANSWERED_BYTES_MIN: u64 = 2 * 1024 * 1024;

/// Estimated memory of one filter in a session store and in the routing table, without its text, in bytes.
pub const MQTT_STORED_FILTER_BYTES: u64 = 1024;
/// Maximum number of entries or receivers that a session store handles in one step.
pub const MQTT_STEP_ITEMS_MAX: usize = 64;
/// Cost after which a step stops appending a message to further queues.
pub const MQTT_FAN_OUT_COST_MAX: u64 = 8 * COMMIT_QUANTUM_BYTES;
/// Longest wait of a new subscription at a site for the retained messages of the home, in milliseconds.
pub const MQTT_VALUES_WAIT_MS_MAX: u64 = 3_000;
/// Age at which a growing queue between stores drops the messages that only QoS 0 subscriptions match, in milliseconds.
pub const MQTT_PEER_LOSSY_MS_MAX: u64 = 2_000;
/// Longest silence between the requests of a peer session, in milliseconds.
pub const MQTT_PEER_IDLE_MS_MAX: u64 = 60_000;

/// Time without a finished message after which a queue with a backlog is stuck, in milliseconds. A longer lease extends
/// it.
pub const QUEUE_STUCK_MS: u64 = 60_000;
/// Number of tenants and consumers after which a survey lets the home do other work: about a millisecond.
pub const SURVEY_STEP_ITEMS: usize = 4096;
/// Maximum number of queues that a survey lists. It keeps those that need attention most.
pub const SURVEY_QUEUES_MAX: usize = 2000;
/// Maximum number of one tenant's queues in a survey, so that a tenant cannot hide the queues of others.
pub const SURVEY_TENANT_QUEUES_MAX: usize = 100;

/// Maximum number of origins of one stream, after each source that stands for all sites is expanded. The limit allows
/// two such sources.
pub const STREAM_SOURCES_MAX: usize = 2 * SITES_MAX;
/// Size of a batch of replicated messages, in bytes: small enough not to delay other traffic. A larger message is sent
/// alone.
pub const COPY_BATCH_BYTES: usize = 64 * 1024;
/// Maximum size of an encoded batch, in bytes: the largest payload, plus space for headers, subject, position and the
/// origin's state.
pub const COPY_ENCODED_BYTES_MAX: usize = MAX_PAYLOAD_BYTES_CEILING as usize + 2 * COPY_BATCH_BYTES;
/// Size of the parts of a batch until a link has proved to be fast, in bytes: 3 s at 50 kbit/s.
pub const COPY_PART_BYTES: usize = 16 * 1024;
/// Smallest window of a source or mirror, in bytes: one batch is in transit while another is committed.
pub const COPY_WINDOW_BYTES_MIN: usize = 2 * COPY_BATCH_BYTES;
/// Longest time that a replication request waits at an origin without new messages, in milliseconds.
pub const COPY_IDLE_MS: u64 = 5_000;
/// Maximum number of sources and mirrors that one survey of a store lists. The totals include all of them.
pub const SURVEY_COPIES_MAX: usize = 512;
/// Maximum number of streams that one survey of a store lists.
pub const SURVEY_STREAMS_MAX: usize = 512;
/// Maximum number of messages in a batch, and of its ranges of deleted sequences. It bounds the memory of a decoded
/// batch.
pub const COPY_BATCH_ITEMS_MAX: usize = 1024;
/// Minimum time between two batches that are not full, in milliseconds. Without it, each publish would get its own
/// batch.
pub const COPY_LINGER_MS: u64 = 5;
/// Maximum length of the identity of the creator of a source or mirror, in bytes.
pub const COPY_CREATOR_BYTES_MAX: usize = 4096;
/// Initial backoff of a source or mirror after a refusal or a loss, in milliseconds. Further refusals double it.
pub const COPY_PAUSE_MS_MIN: u64 = 250;
/// Interval at which a full source or mirror polls for free capacity, in milliseconds. A poll reads no row and sends
/// nothing.
pub const COPY_CAPACITY_POLL_MS: u64 = 200;
/// Time between two requests of a full source or mirror, in milliseconds. The requests keep its lag up to date, and
/// each costs the link one window.
pub const COPY_FULL_REQUEST_INTERVAL_MS: u64 = 30_000;
/// Maximum number of a tenant's purges of mirrors that wait for their origins. One more purge cancels the oldest wait.
pub const MIRROR_PURGES_MAX: usize = 256;
/// Maximum number of streams that the home has requested but a site lacks, which the site remembers for `glocal
/// status`.
pub const EXPECTED_STREAMS_MAX: usize = 32;
/// Maximum number of differences between a tenant's home and its sites in one survey.
pub const SURVEY_GAPS_MAX: usize = 32;
/// Factor by which one writer's uncollected bytes at a site must exceed those of another writer, before it has to leave
/// capacity for the other writer.
pub const BACKLOG_EXCESS_FACTOR: u64 = 4;
/// Length of the periods in which a site counts the writes of each client identity, in nanoseconds.
pub const RESERVE_PERIOD_NS: u64 = 6 * 3_600 * 1_000_000_000;
/// Number of periods that count for a writer's reserve: the current period, and a whole day before it.
pub const RESERVE_PERIODS: usize = 5;

/// Maximum number of filters in the configuration of one stream or consumer: each is compared with all others in one
/// step.
pub const CONFIG_FILTERS_MAX: usize = 128;
/// Maximum number of tokens in a filter of a stream or consumer: it bounds the time of one comparison.
pub const STREAM_FILTER_TOKENS_MAX: usize = 16;
/// Maximum number of filters of all consumers of one stream: a publish may visit all. A consumer without a filter
/// counts as one.
pub const CONSUMER_FILTERS_MAX: usize = 4096;
/// Maximum number of requests in a set of changes: the tenant's other operations wait until all of them are checked.
pub const CHANGE_SET_MAX: usize = 1024;
/// Maximum number of filters in a set of changes: each is compared with those of all streams, or of all consumers of
/// its queue.
pub const CHANGE_SET_FILTERS_MAX: usize = 4096;
/// Maximum number of refusals that the response to a set of changes describes: the response must fit into a message.
pub const CHANGE_SET_REFUSALS_MAX: usize = 16;
/// Maximum number of streams that exchange subjects at once: they change in one step.
pub const MOVING_STREAMS_MAX: usize = 32;
/// Maximum memory for the list of a stream's subjects, in bytes. A request for more must use a narrower filter.
pub const SUBJECT_LIST_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Number of messages up to which a stream writes no summaries: a scan is fast, and a queue would delete them at once.
pub const UNSUMMARIZED_MESSAGES_MAX: u64 = 16_384;
/// Maximum number of groups of subjects in a summary: a search compares each with its filters.
pub const SUMMARY_GROUPS_MAX: usize = 128;
/// Maximum size of the patterns of a summary's groups, in bytes: a search may read the summaries of a whole stream.
pub const SUMMARY_PATTERNS_BYTES_MAX: usize = 4 * 1024;
/// Maximum size of a summary's tables of tokens, in bytes. It fits 1,024 short tokens.
pub const SUMMARY_TABLES_BYTES_MAX: usize = 7 * 1024;
/// Maximum size of a summary's Bloom filter, in bytes. A filter that would need more has more false positives.
pub const SUMMARY_BLOOM_BYTES_MAX: usize = 8 * 1024;
/// Highest first sequence of a stream: sequences must not overflow, and JavaScript must read them exactly.
pub const FIRST_SEQUENCE_MAX: u64 = 1 << 52;
/// Shortest time between two heartbeats of a pull, in milliseconds: one request must not cause a flood.
pub const HEARTBEAT_MS_MIN: u64 = 100;
/// Shortest lease, in milliseconds: a shorter lease would expire before its commit begins.
pub const LEASE_MS_MIN: u64 = 10;
/// Shortest time to live of a message or marker, in nanoseconds: the limit of NATS servers.
pub const TTL_NS_MIN: u64 = 1_000_000_000;
/// Longest time that a tenant's clock stays ahead of the wall clock, in nanoseconds. Small corrections keep times in
/// order.
pub const CLOCK_AHEAD_NS_MAX: u64 = 5_000_000_000;
/// Maximum number of dead messages that a consumer remembers. Older ones stay in the stream, and only a seek finds them
/// again.
pub const DEAD_MESSAGES_MAX: usize = 16_384;
/// Space above a tenant's quota that only dead letters may use, in bytes. Without a limit, they could fill the disk.
pub const DEAD_LETTER_RESERVE_BYTES: u64 = 16 * 1024 * 1024;
/// Maximum number of pulls that can wait at all consumers of a tenant: the home searches them when a client
/// disconnects.
pub const TENANT_PULLS_MAX: usize = 16_384;
/// Maximum size of the operations in one commit of a home, in bytes: a larger commit delays all its responses.
pub const COMMIT_BYTES_MAX: u64 = 128 * 1024;
/// Maximum number of operations in one commit of a home.
pub const COMMIT_OPERATIONS_MAX: usize = 512;
/// Cost of the steps in one turn of a tenant at its home, in bytes: a small part of a commit.
pub const COMMIT_QUANTUM_BYTES: u64 = 4 * 1024;
/// Maximum size of the messages in one commit of a cell, in bytes. See also [`CELL_SHARED_COMMIT_BYTES_MAX`].
pub const CELL_COMMIT_BYTES_MAX: u64 = 1024 * 1024;
/// Multiple of the usual cost and number of operations that a cell's commit may have: a database statement takes far
/// longer than a local sync.
pub const CELL_COMMIT_FACTOR: u64 = 4;
/// Maximum number of a tenant's long requests that run in the background. A further long request stays in the tenant's
/// queue, and blocks it.
pub const LONG_REQUESTS_MAX: usize = 64;
/// Number of long requests that run in round robin: each may hold [`SUBJECT_LIST_BYTES_MAX`].
pub const LONG_REQUESTS_RUNNING_MAX: usize = 4;
/// Cost of the steps after which a home yields the processor to sessions, in bytes: about as long as the turn of a
/// session.
pub const HOME_TURN_BYTES_MAX: u64 = 32 * 1024;
/// Cost of a home's turn while tenants with little work share the home with a backlogged tenant, in bytes. The shorter
/// turn lets their sessions run sooner.
pub const HOME_SHARED_TURN_BYTES_MAX: u64 = COMMIT_QUANTUM_BYTES;
/// Size of the waiting operations, and cost in one commit, up to which a tenant counts as having little work, in bytes.
/// Such tenants have their own sequence of commits, a *track*.
pub const SPARSE_BYTES_MAX: u64 = 16 * 1024;
/// Longest time that a backlogged tenant waits for one commit of the tenants with little work, in microseconds. A
/// longer commit is limited by the disk, not by the processor.
pub const GIVE_WAY_US_MAX: u64 = 4000;
/// Time for which a backlog's ready commit lets new commits of small tenants go first, in microseconds. It covers two
/// commits on a fast disk. A slower disk leaves no gap between them, so a longer wait would only cost the backlog its
/// turn.
pub const GIVE_WAY_TIMEOUT_US: u64 = 1000;
/// Maximum size of the messages in one commit of a cell while tenants with little work are active, in bytes: their
/// commits wait for its statement.
pub const CELL_SHARED_COMMIT_BYTES_MAX: u64 = 256 * 1024;
/// Size of the operations of one tenant that wait at its home, in bytes. Further ones wait in lanes, and slow their
/// publishers.
pub const UNDECIDED_BYTES_MAX: u64 = 256 * 1024;
/// Maximum number of single rows that a home reads together with a missing one: the store searches for each.
pub const ROWS_AHEAD_MAX: usize = 256;
/// Cost of a changed subject row, in bytes. These rows are scattered, so each makes the store write a separate page.
pub const SUBJECT_ROW_COST_BYTES: u64 = 1024;
/// Time after which a tenant's cache of stored rows is emptied, in milliseconds: an idle tenant has no cache.
pub const ROW_CACHE_MS: u64 = 1000;
/// Pause before a home repeats work that has failed, in milliseconds.
pub const STREAM_RETRY_MS: u64 = 1000;
/// Longest pause after one commit, in microseconds. Heavy load then gets 500 commits in a second.
pub const COMMIT_PAUSE_US_MAX: u64 = 2000;
/// Longest time that the confirmation of a source or mirror waits for another commit, in milliseconds. A site with a
/// reading every five minutes then makes no commit for it.
pub const DEFERRED_MS_MAX: u64 = 600_000;
/// Age of a tenant's oldest uncommitted change at which all its responses wait for a commit, in milliseconds. It limits
/// what a crash can lose with the consumer setting `glocal.sync`.
pub const UNSYNCED_MS_MAX: u64 = 100;
/// Time after which a running commit counts as slow, in milliseconds. New operations are then refused, because their
/// publishers would otherwise wait until the mesh closes the home as a slow reader.
pub const COMMIT_SLOW_MS: u64 = 1000;
/// Maximum number of schedules in one page of their list. A page reads each of their messages.
pub const SCHEDULE_PAGE_MAX: usize = 256;
/// Maximum number of messages that one page of schedules scans, so that the response is timely for a stream of any
/// size.
pub const SCHEDULE_PAGE_SCANNED_MAX: usize = 1 << 20;
/// Maximum size of the responses to gets that a tenant's rate limit delays, in bytes. Further gets are refused.
pub const HELD_GETS_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// Maximum size of the republished messages that a tenant's rate limit delays, in bytes. At this size, streams that
/// republish refuse new messages.
pub const OUTBOX_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// Interval at which a source, mirror or redrive polls for capacity in the outbox, in milliseconds.
pub const OUTBOX_POLL_MS: u64 = 200;
/// Number of restarts and imports for which a stream remembers the sequence at which it resumed. Each takes 16 bytes.
pub const RESUMPTIONS_MAX: usize = 8;
/// Number of earlier restarts and imports (*lives*) that a stream remembers for its sources and mirrors: one a day for
/// almost three years. Each takes 16 bytes.
pub const LIVES_MAX: usize = 1024;
/// Number of lives that a replicating stream remembers for all its origins together. Each takes 14 bytes of its row.
pub const ORIGIN_LIVES_MAX: usize = 32 * 1024;
/// Time for which a pull of a lower priority leaves the last messages to a pull of a higher one that was sent with it,
/// in milliseconds.
pub const PULL_PRIORITY_WAIT_MS: u64 = 10;
/// Maximum length of the id of a batch in bytes, as in nats-server.
pub const BATCH_ID_BYTES_MAX: usize = 64;
/// Time without a message after which an open batch is abandoned, in milliseconds.
pub const BATCH_IDLE_MS_MAX: u64 = 10_000;
/// Time for which a pinned worker may pause its pulls, in nanoseconds, as in nats-server.
pub const PIN_NS_DEFAULT: i64 = 120_000_000_000;
/// Maximum number of advisories that wait for one stream, besides one for each consumer that the tenant may have.
pub const WAITING_ADVISORIES_MAX: usize = 4096;
/// Longest value of a counter that is read, in characters. It bounds the time for parsing.
pub const COUNTER_CHARS_MAX: usize = 100;
/// Longest sum that the origins of a counter may cause, in characters. The margin to [`COUNTER_CHARS_MAX`] is too large
/// for any number of increments to exceed.
pub const COPIED_COUNTER_CHARS_MAX: usize = 80;
