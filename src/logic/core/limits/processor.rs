//! Limits of *turns*, the time slices in which a broker works for one tenant, and the estimated CPU cost of each
//! operation in units of work.

/// Budget of one turn on the processor, in units of about 10 ns ([`crate::quota::work`]): 200 µs.
pub const TURN_WORK: u32 = 20_000;
/// Processor time of turns on one thread after which the thread polls its sockets, in nanoseconds. A busy runtime polls
/// them only after 61 tasks, so new input would otherwise wait for 61 turns.
pub const TURNS_NANOS_MAX: u64 = 100_000;
/// Number of expired calls or reply routes that the control task frees between two rounds.
pub const SWEPT_ENTRIES_MAX: usize = 256;
/// Number of bytes of a name that are compared with one sink for one unit of work.
pub const SINK_BYTES_PER_WORK: usize = 2;
/// Number of bytes that are parsed or copied for one unit of work.
pub const BYTES_PER_WORK: usize = 64;
/// Work of a table node that a search visits, in units.
pub const WORK_TABLE_NODE: u32 = 10;
/// Maximum number of table nodes that are visited to find the subscription on which a requester waits for its response,
/// in order to send it a "no responders" status. An inbox is found after a few nodes. Sessions with thousands of
/// combined wildcards get no such status.
pub const OWN_SEARCH_NODES_MAX: u32 = 1_000;
/// Minimum work that a search does before it yields, in units, so that it makes progress even in exhausted turns.
pub const SEARCH_WORK_MIN: u32 = 1_000;
/// Work of a subscription that a search finds, in units.
pub const WORK_FOUND: u32 = 10;
/// Work of a member of a queue group that a search finds, in units.
pub const WORK_FOUND_MEMBER: u32 = 60;
/// Work of a found subscription that is dropped, in units.
pub const WORK_DROPPED: u32 = 1;
