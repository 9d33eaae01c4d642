//! Limits that several modules of this crate share, each with its unit and its reason. Limits that several crates share
//! are in [`glocal_core::limits`].

use glocal_core::limits::EXT_BYTES_MAX;

/// Maximum number of queue groups of one target broker in one data frame. With the longest names they fill
/// [`TARGETS_BYTES_MAX`]; the other groups follow in further messages.
pub const TARGET_GROUPS_MAX: usize = 250;
/// Maximum number of subscriptions in one delivery to a session. Further ones follow in further frames, perhaps in a
/// later turn.
pub const DELIVERY_SUBS_MAX: usize = 4_096;
/// Smallest payload that all targets share instead of copying it into each target's chunk, in bytes.
pub const SHARED_PAYLOAD_BYTES_MIN: usize = 4 * 1024;
/// Minimum number of matching sessions at which sessions with equal subscriptions form a fan-out group. The frame of a
/// small message is then written once for the whole group.
pub const FANOUT_SESSIONS_MIN: usize = 8;
/// Maximum size of small frames that are queued as one entry, in bytes. A full lane drops them together.
pub const RUN_BYTES_MAX: usize = 4 * 1024;
/// Largest initial capacity of a chunk of frames, in bytes: the input of a full read, with larger headers.
pub const CHUNK_BYTES_MAX: usize = 96 * 1024;
/// Maximum number of presence records that wait in one tenant's lane of one edge before a full list replaces them.
pub const PRESENCE_PENDING_MAX: usize = 65_536;
/// Maximum number of brokers that a message may pass before it is dropped: loops end even if routes are wrong.
pub const HOPS_MAX: u8 = 16;
/// Maximum number of `live` and `tele` requests that are kept for one tenant, so that they can be redirected to another
/// member of a queue group. The oldest are dropped first.
pub const REQUESTS_KEPT_MAX: usize = 4_096;
/// Maximum total size of the requests that are kept for redirection, in bytes.
pub const REQUESTS_BYTES_MAX: usize = 1024 * 1024;
/// Time for which a request is kept for redirection, in milliseconds: enough for a round trip.
pub const REQUESTS_KEPT_MS: u64 = 2_000;
/// Maximum number of unacknowledged allowed sets on one bridge, so that a peer that never responds cannot use up
/// memory.
pub const ALLOWED_UPDATES_MAX: usize = 8;
/// Maximum number of allowed sets that a peer may send on one bridge in a minute: they rarely change.
pub const ALLOWED_UPDATES_PER_MINUTE_MAX: u32 = 120;
/// Time that a peer has to send a requested head or section, in milliseconds. Then the request is retransmitted.
pub const BUNDLE_TRANSFER_MS_MAX: u64 = 60_000;
/// Maximum number of subjects in the routing cache of a session or of a lane of a bridge: the working set of a busy
/// publisher.
pub const CACHE_ENTRIES_MAX: usize = 16_384;
/// Number of names that are cached at their first use. In a fuller cache, a new name stays only if it is used twice.
pub const CACHE_ENTRIES_AT_ONCE: usize = 128;
/// Memory of one routing cache, in bytes: a name with many subscribers must not take its memory a thousand times.
pub const CACHE_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Memory that the batch of one session or data stream holds before it is flushed to its targets, in bytes with the
/// bookkeeping of frames. One read brings less, unless it is a burst to many subscriptions.
pub const BATCH_BYTES_MAX: usize = 1024 * 1024;
/// Time after a bridge's start in which a dedicated edge counts a tenant as carried without its connection, in
/// milliseconds. Its lanes wait and keep their limits. The time is enough for two dials with a pause. Then the tenant's
/// routes avoid the edge.
pub const TENANT_CONNECTION_MS_MAX: u64 = 2_000;
/// Longest pause between two liveness checks that counts as silence of the peer, in milliseconds. A busy machine delays
/// a check by some ten milliseconds; if the pause is longer, this process did not run, and received packets wait to be
/// read.
pub const LIVENESS_GAP_MS_MAX: u64 = 250;
/// Maximum number of edge records that are sent to one bridge at once. The rest waits, and newer states replace older
/// ones.
pub const LINK_RECORDS_AT_ONCE: usize = 64;
/// Part of a data frame's extension block that is kept for the fields other than the target list, in bytes.
const EXT_FIXED_BYTES: usize = 272;

/// Longest encoded target list of one data frame, in bytes.
pub const TARGETS_BYTES_MAX: usize = EXT_BYTES_MAX - EXT_FIXED_BYTES;
/// Maximum number of advisories per tenant and second. The next advisory reports the number of omitted ones.
pub const ADVISORIES_PER_SECOND: u32 = 100;
/// Size of the advisories about one tenant's sessions that wait for its turns, in bytes. Further ones are omitted.
pub const SESSION_ADVISORIES_BYTES_MAX: usize = 256 * 1024;
/// Maximum number of error texts per second that a session receives for rate-limited messages without a requested
/// acknowledgement. The counters include all refusals.
pub const RATE_TEXTS_PER_SECOND: u32 = 4;

/// Timeout for the response to a call, in milliseconds. A service export of nats-server has the same default.
pub const CALL_MS: u64 = 120_000;
/// Timeout for the response to a call while its tenant is near a limit for open calls, in milliseconds.
pub const CALL_SHORT_MS: u64 = 30_000;
/// Maximum number of one session's calls without a response. Asynchronous publishers of NATS clients keep up to 4,000
/// open.
pub const SESSION_CALLS_MAX: usize = 8_192;
/// Number of its tenant's expired calls that a new call frees. So a busy tenant frees them in its own turns.
pub const CALLS_FREED_PER_CALL: usize = 4;

/// Maximum size of one tenant's messages of one class that wait for its home, in bytes. Above it, their publishers
/// wait.
pub const HOME_QUEUE_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Size of a tenant's messages for its home above which the tenant's timed work is deferred, in bytes. Only republished
/// messages can fill the queue this far.
pub const HOME_OVERFULL_BYTES: usize = 2 * HOME_QUEUE_BYTES_MAX;
/// Size of a tenant's waiting messages above which republished ones wait, too, in bytes. It suffices for a batch and
/// for all unsent messages.
pub const HOME_REPUBLISHED_BYTES_MAX: usize = 8 * HOME_QUEUE_BYTES_MAX;
/// Work after which a home sends the rest of a tenant's responses in later turns, in units: about the responses of a
/// full commit.
pub const HOME_SEND_WORK_MAX: u32 = 40_000;
/// Bytes that a home takes from each class of a tenant's queue at once, so that publishes do not starve pulls.
pub const HOME_TAKEN_BYTES_MAX: usize = 64 * 1024;
/// Maximum size of one tenant's responses that wait for capacity in the mesh, in bytes, and at most a quarter of the
/// tenant's memory. Further responses that cannot be sent are dropped.
pub const HOME_OUTBOX_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Longest time that a response waits for capacity in the mesh, in milliseconds, unless the path is merely slow.
pub const HOME_OUTBOX_MS_MAX: u64 = 30_000;
/// Maximum size of one tenant's responses that are held until other brokers have learnt the subjects of its streams, in
/// bytes. Further responses are sent at once.
pub const HOME_HELD_BYTES_MAX: usize = 256 * 1024;
/// Pause before the session's broker retransmits a pull that the home has abandoned, in milliseconds.
pub const PULL_REPEAT_MS: u64 = 100;
/// Maximum number of reply subjects that the review of a session's pulls visits in one turn.
pub const PULL_REVIEW_INBOXES_MAX: usize = 32;

/// Maximum number of inquiries of one tenant that wait at one broker. The inquiries of its administrators have a
/// separate queue.
pub const INQUIRIES_WAITING_MAX: usize = 16;
/// Largest inquiry, in bytes: a subject and the names of a thousand brokers.
pub const INQUIRY_BYTES_MAX: usize = 64 * 1024;
/// Maximum number of tenants that a broker lists for a superuser, who then queries each broker about each of them.
pub const INQUIRY_TENANTS_MAX: usize = 32;
/// Age at which a reading is too old for current rates, in milliseconds. A client that has stopped publishing must not
/// be reported as the source of a flood.
pub const USAGE_STALE_MS: u64 = 3_000;
/// Maximum number of closed sessions of a tenant that are kept for the next reading.
pub const USAGE_ENDED_MAX: usize = 256;
/// Maximum number of subscribers, of full lanes and of blocking edges that one broker lists in a trace.
pub const TRACE_LISTED_MAX: usize = 20;
/// Minimum delay of a subscriber or of an acknowledgement that a trace reports, in milliseconds.
pub const TRACE_WAITED_MS: u64 = 1_000;
/// Maximum work of the search for similar subjects, in compared characters: some milliseconds.
pub const TRACE_SIMILAR_WORK_MAX: usize = 2_000_000;

/// Minimum timeout of a probe in a data stream, in milliseconds: twice [`glocal_core::limits::SILENT_MS_MIN`], since a
/// reader may wait for the control task, and QUIC itself never does.
pub const PATH_DEAD_MS_MIN: u64 = 2_000;
/// Timeout of a probe per tenant of the bridge, in microseconds. The total applies if it exceeds [`PATH_DEAD_MS_MIN`].
/// On a new bridge, a probe waits behind the presence records of all tenants.
pub const PATH_DEAD_TENANT_MICROS: u64 = 100;
/// Maximum number of lanes that one peer may hold open on one bridge, unless the tenants of its edge need more.
pub const BRIDGE_LANES_MAX: usize = 65_536;
/// Idle time after which both ends reset and forget an empty lane of a bridge, in milliseconds.
pub const LANE_IDLE_MS: u64 = 60_000;
/// Maximum number of sender handles announced in one lane.
pub const LANE_HANDLES_MAX: usize = 65_536;
/// Memory of one announced broker, in bytes: its entry in the table of its lane.
pub const BROKER_HANDLE_BYTES: usize = 48;
/// Memory of one announced sender, in bytes: its names, once as announced and once as delivered.
pub const SENDER_HANDLE_BYTES: usize = 512;
/// Memory of the brokers and senders that a broker announces in all lanes of one edge, in bytes. Above it, the largest
/// lanes are reset. It is less than half of [`BRIDGE_HELD_BYTES_MAX`], since the two ends are never in the same state.
pub const EDGE_HANDLES_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Memory per bridge of partial frames and of announced brokers and senders, in bytes. A peer that needs more loses the
/// bridge.
pub const BRIDGE_HELD_BYTES_MAX: usize = 160 * 1024 * 1024;
const _: () = assert!(EDGE_HANDLES_BYTES_MAX + glocal_core::limits::EDGE_UNFINISHED_BYTES_MAX < BRIDGE_HELD_BYTES_MAX);

/// Maximum number of allow rules to which one filter is narrowed. Each part is compared with the others, and is a
/// subscription.
pub const MQTT_NARROWED_MAX: usize = 63;
/// Maximum number of narrowed parts for all filters of one packet. One turn checks each part against the policy.
pub const MQTT_NARROWED_PACKET_MAX: usize = 2048;
/// Maximum number of topic aliases of a client, as in Mosquitto. Each keeps a name in memory.
pub const MQTT_TOPIC_ALIASES_MAX: u16 = 10;
/// Maximum number of a client's publishes that wait for their acknowledgement. It is the broker's Receive Maximum.
pub const MQTT_RECEIVE_MAX: u16 = 1024;
/// Longest wait for the acknowledgement of a stream, in milliseconds. The publish is then refused.
pub const MQTT_COMMIT_MS_MAX: u64 = 30_000;
/// Longest wait of a publish for brokers whose acknowledgement is optional, in milliseconds. An undetected outage must
/// not stall a publisher.
pub const MQTT_TIMEOUT_MS_MAX: u64 = 1_000;
/// Longest wait of a native publish for other brokers if a session store keeps it for them, in milliseconds. Commands
/// wait longer.
pub const MQTT_QUEUED_ACK_MS_MAX: u64 = 3_000;
/// Time for which a broker remembers the unacknowledged publishes of a clean session after a refusal, in milliseconds.
/// Paho waits up to two minutes before it reconnects.
pub const MQTT_REPEAT_MS_MAX: u64 = 600_000;
/// Memory for one tenant's remembered publishes, in bytes. Beyond it, a retransmission is published like a new message.
pub const MQTT_REPEATS_BYTES_MAX: usize = 1024 * 1024;
/// Longest wait of a new session for an older one at another broker, beyond the round trip, in milliseconds.
pub const MQTT_TAKEOVER_MS_MAX: u64 = 1_000;
/// Longest round trip that the wait of a takeover allows for, in milliseconds. Clients give up on `CONNACK` after 5 to
/// 30 s.
pub const MQTT_TAKEOVER_ROUND_TRIP_MS_MAX: u64 = 3_000;
/// Longest wait of a will until the edges have sent the earlier messages of its connection, in milliseconds: 250 kB at
/// 1 Mbit/s.
pub const MQTT_WILL_WAIT_MS_MAX: u64 = 2_000;
/// Longest wait of a client's next connection until other brokers have received the will of its previous connection, in
/// milliseconds. An outage must not lock the client out.
pub const MQTT_WILL_CONFIRM_MS_MAX: u64 = 1_000;
/// Interval at which a session polls the edges while a will waits, in milliseconds. Polling is needed because edges
/// wake no session.
pub const MQTT_WILL_POLL_MS: u64 = 10;

/// Size of the frames of one lane of a bridge that wait for processor time, in bytes with their bookkeeping. Above it
/// data frames are dropped. A tenant sends as much in some milliseconds.
pub const LANE_BEHIND_BYTES_MAX: usize = 1024 * 1024;
/// Work of an operation, in units, without its bytes.
pub const WORK_OPERATION: u32 = 15;
/// Work of a publish, or of a frame of another broker, whose copies are not prepared, in units. It is added to
/// [`WORK_OPERATION`] and to the work of its copies.
pub const WORK_PUBLISH: u32 = 35;
/// Work of adding or removing a subscription, in units: a turn has time for a hundred of them.
pub const WORK_SUBSCRIPTION: u32 = 200;
/// Work of a ping, in units.
pub const WORK_PING: u32 = 30;
/// Work for one byte of the JSON in a pull.
pub const WORK_PULL_BYTE: u32 = 2;
/// Maximum number of copies that are prepared together for the messages of one route: work on all of them at once fits
/// into a turn.
pub const PREPARED_COPIES_MAX: usize = 4_096;
/// Work of a routing decision for a name, in units, without the search for its subscribers.
pub const WORK_DECISION: u32 = 150;
/// Work of a message that is kept until other brokers have acknowledged it, in units.
pub const WORK_KEPT: u32 = 150;
/// Number of members of a queue group that are checked for one unit of work, if the first choice may not receive the
/// message.
pub const MEMBERS_PER_WORK: usize = 4;
/// Work of a subscription that a native copy names, in units.
pub const WORK_NAMED: u32 = 2;
/// Work of any other copy for a session, in units, without its bytes.
pub const WORK_SESSION_COPY: u32 = 18;
/// Work of a copy for an edge, in units.
pub const WORK_EDGE_COPY: u32 = 20;
/// Work of sealing or opening a frame, in units, without its bytes.
pub const WORK_SEAL: u32 = 40;

/// Initial time for which dials try the tunnel before UDP, in milliseconds. It doubles until a bridge over UDP lives
/// longer.
pub const TUNNEL_FIRST_MS: u64 = 3_600_000;
/// Longest time for which dials try the tunnel before UDP, in milliseconds.
pub const TUNNEL_FIRST_MS_MAX: u64 = 24 * TUNNEL_FIRST_MS;
