//! Limits of *turns*, the time slices in which a broker works for one tenant, and the estimated CPU cost of each operation in units
//! of work.

/// Budget of one turn on the processor, in units of about 10 ns ([`crate::quota::work`]): 200 µs.
pub const TURN_WORK: u32 = 20_000;
/// Size of a match ([`Match::weight`](crate::table::Match::weight)) above which acknowledged messages of other brokers
/// are stored first, and then delivered in several turns.
pub const DELIVERED_AT_ONCE_MAX: usize = 1_024;
/// Size of answers to a client after which its turn ends, in bytes: a client that does not read them must not cause
/// many more.
pub const TURN_REPLIES_BYTES_MAX: usize = 8 * 1024;
/// Processor time of turns on one thread after which it polls its sockets, in nanoseconds. A busy runtime polls them
/// only after 61 tasks, and new input would wait for as many turns.
pub const TURNS_NANOS_MAX: u64 = 100_000;
/// The same if no other connection has work. It exceeds the time of a single message with cold caches, for which an additional poll
/// would also wake a second thread.
pub const TURNS_UNCONTESTED_NANOS_MAX: u64 = 300_000;
/// Number of running connections beyond one for each thread, so that no thread waits for the next one.
pub const TURN_PLACES_SPARE: usize = 1;
/// Number of expired calls or reply routes that the control task frees between two rounds.
pub const SWEPT_ENTRIES_MAX: usize = 256;
/// Number of bytes of a name that are compared with one sink for one unit of work.
pub const SINK_BYTES_PER_WORK: usize = 2;
/// Number of bytes that are parsed or copied for one unit of work.
pub const BYTES_PER_WORK: usize = 64;
/// Size of the frames of one lane of a bridge that wait for processor time, in bytes with their bookkeeping. Above it
/// data frames are dropped. A tenant sends as much in some milliseconds.
pub const LANE_BEHIND_BYTES_MAX: usize = 1024 * 1024;
/// Work of an operation, in units, without its bytes.
pub const WORK_OPERATION: u32 = 15;
/// Work of a byte of a control frame, in units: such frames have many small fields.
pub const WORK_CONTROL_BYTE: u32 = 1;
/// Work of a publish, or of a frame of another broker, whose copies are not prepared, in units. It is added to
/// [`WORK_OPERATION`] and to the work of its copies.
pub const WORK_PUBLISH: u32 = 35;
/// Work of a subscription that begins or ends, in units: a turn has time for a hundred of them.
pub const WORK_SUBSCRIPTION: u32 = 200;
/// Work of a ping, in units.
pub const WORK_PING: u32 = 30;
/// Work of a request of a NATS client for its own account, in units.
pub const WORK_USER_INFO: u32 = 700;
/// Work for one byte of the JSON in a pull.
pub const WORK_PULL_BYTE: u32 = 2;
/// Maximum number of copies that are prepared together for the messages of one route: work on all of them at once fits
/// into a turn.
pub const PREPARED_COPIES_MAX: usize = 4_096;
/// Work of a routing decision for a name, in units, without the search for its subscribers.
pub const WORK_DECISION: u32 = 150;
/// Work of a message that is kept until other brokers have acknowledged it, in units.
pub const WORK_KEPT: u32 = 150;
/// Work of a queue group that matches a message, in units, without the copy for its member.
pub const WORK_GROUP: u32 = 12;
/// Work of a queue group that a frame of another broker names, in units, without the copy for its member.
pub const WORK_GROUP_NAMED: u32 = 60;
/// Number of members of a queue group that are checked for one unit of work, if the first choice may not receive the
/// message.
pub const MEMBERS_PER_WORK: usize = 4;
/// Work of a prepared copy for a session, in units, without its bytes.
pub const WORK_PREPARED_COPY: u32 = 8;
/// Number of copies of one message for a NATS session after which the turn may end.
pub const NATS_COPIES_MAX: usize = 128;
/// Work of a subscription that a native copy names, in units.
pub const WORK_NAMED: u32 = 2;
/// Work of any other copy for a session, in units, without its bytes.
pub const WORK_SESSION_COPY: u32 = 18;
/// Work of a copy for an edge, in units.
pub const WORK_EDGE_COPY: u32 = 20;
/// Work of sealing or opening a frame, in units, without its bytes.
pub const WORK_SEAL: u32 = 40;
/// Work of a sealed frame that does not open, in units: a key may have been derived for it.
pub const WORK_SEAL_REFUSED: u32 = 400;
/// Work of a table node that a search visits, in units.
pub const WORK_TABLE_NODE: u32 = 10;
/// Maximum number of table nodes that are visited to find the subscription on which a requester waits for its answer,
/// so that it can be informed that there are no responders. An inbox is found after a few nodes. Sessions with
/// thousands of combined wildcards are not informed.
pub const OWN_SEARCH_NODES_MAX: u32 = 1_000;
/// Least work that a search does before it pauses, in units, so that it ends however full its turns are.
pub const SEARCH_WORK_MIN: u32 = 1_000;
/// Work of a subscription that a search finds, in units.
pub const WORK_FOUND: u32 = 10;
/// Work of a member of a queue group that a search finds, in units.
pub const WORK_FOUND_MEMBER: u32 = 60;
/// Work of a found subscription that is dropped, in units.
pub const WORK_DROPPED: u32 = 1;
/// Work of a cache entry that is evicted, in units, without the subscriptions in it.
pub const WORK_FORGOTTEN: u32 = 15;
/// Maximum number of writes of a session in one turn, about 50 µs each. Otherwise the turn of a client that reads fast
/// enough would never end.
pub const TURN_WRITES_MAX: usize = 4;
/// Number of announced senders that the thread of a bridge frees itself, in about 200 µs.
pub const FREED_SENDERS_MAX: usize = 500;
