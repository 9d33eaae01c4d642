//! Bodies of the control frames that announce which brokers have subscribers of a tenant (*presence*), and with which
//! filters (*interest*). Presence is passed from neighbour to neighbour. Interest is sent inside [`super::Routed`].

use bincode::{Decode, Encode};

/// Notice that a broker has, or no longer has, a subscriber of the lane's tenant.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Presence {
    /// Handle of the broker.
    pub origin: u32,
    /// Incarnation of the broker.
    pub incarnation: u64,
    /// Sequence number of the notice within the incarnation.
    pub seq: u64,
    /// True if there is a subscriber.
    pub present: bool,
}

/// Notice that one end of an edge excludes the lane's tenant although the bundle allows it, or lifts this exclusion.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct EdgeExclusion {
    /// Handle of the broker at that end.
    pub origin: u32,
    /// Incarnation of that broker.
    pub incarnation: u64,
    /// Sequence number of the notice for this edge within the incarnation.
    pub seq: u64,
    /// Name of the edge.
    pub edge: String,
    /// True if the tenant is forbidden.
    pub excluded: bool,
}

/// Digest of the presence records of all tenants that the edge carries, on the control stream.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct PresenceRoot {
    /// Combined digest of all tenants' presence records.
    pub root: u64,
}

/// Digest of the presence records of the lane's tenant.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct PresenceSum {
    /// Digest of the records.
    pub digest: u64,
}

/// Marks the end of the presence records of the lane's tenant that are sent after a new bridge is established.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct PresenceEnd {
    /// Number of records sent.
    pub sent: u32,
}

/// Checksum of a list of interest, for comparing two copies of the list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct InterestSum {
    /// Sum of the digests of all entries.
    pub digest: u64,
    /// Number of entries.
    pub count: u64,
}

/// Request to an origin for its interest in the lane's tenant, and for all later changes. The requester repeats it
/// before its lease expires.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct InterestPull {
    /// Number of the stream of responses; higher is newer.
    pub stream: u64,
    /// Number of responses received in this stream.
    pub taken: u64,
    /// Checksum of the list that the requester has.
    pub have: InterestSum,
    /// True to close the stream.
    pub end: bool,
}

/// A change of an origin's interest.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct InterestChange {
    /// True if the entry is added, false if it is removed.
    pub add: bool,
    /// Raw filter.
    pub filter: String,
    /// Classes, one bit each.
    pub classes: u8,
    /// Queue group.
    pub queue: Option<String>,
    /// True for an observer, which never counts as a responder.
    pub observer: bool,
}

/// One message of an interest stream from an origin to a broker that requested it.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct InterestUpdate {
    /// Number of the stream.
    pub stream: u64,
    /// Position in the stream; the first is 0.
    pub number: u64,
    /// 1 if a new list begins here, 2 if the requester's list is correct, otherwise 0.
    pub start: u8,
    /// Changes, in order.
    pub changes: Vec<InterestChange>,
    /// Checksum of the list if it is complete after these changes.
    pub complete: Option<InterestSum>,
}
