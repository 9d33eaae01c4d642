//! Bodies of the control frames with which brokers acknowledge messages, or report that messages were lost or
//! undeliverable. All these frames are sent inside [`super::Routed`].

use bincode::{Decode, Encode};

/// Cumulative acknowledgement from a target, for the messages of one origin and reliable class.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Delivered {
    /// Code of the message class.
    pub class: u8,
    /// Incarnation of the origin.
    pub incarnation: u64,
    /// Sequence number up to which all messages are in all queues of the target's sessions.
    pub through: u64,
    /// True if the target holds back later messages because one is missing.
    pub gap: bool,
}

/// Request for the number of received copies in an unacknowledged class. It follows the copies in the same lane.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct LossQuery {
    /// Code of the message class.
    pub class: u8,
    /// Incarnation of the origin.
    pub incarnation: u64,
    /// Number of copies that the origin has sent so far.
    pub copies: u64,
}

/// Response to a [`LossQuery`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct LossReport {
    /// Code of the message class.
    pub class: u8,
    /// Incarnation of the origin.
    pub incarnation: u64,
    /// Number of copies from the `LossQuery`.
    pub copies: u64,
    /// Number of copies received since the start of the target.
    pub received: u64,
}

/// Notice to the origin that a target has no subscriber for a request in an unacknowledged class.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Unserved {
    /// Code of the message class.
    pub class: u8,
    /// Incarnation of the origin.
    pub incarnation: u64,
    /// Session of the requester at the origin.
    pub session: u64,
    /// Sequence number of the request among that session's messages of the class.
    pub seq: u64,
    /// Queue groups without a member at the target.
    pub groups: Vec<String>,
    /// True if a plain subscriber at the target received the request.
    pub plain: bool,
}

/// Notice to the origin that a full lane dropped messages of a reliable class.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Overflowed {
    /// Code of the message class.
    pub class: u8,
    /// Incarnation of the origin.
    pub incarnation: u64,
    /// Sequence number of the first dropped message.
    pub seq: u64,
}

/// Notice to the origin that an edge on the path can never carry a message of a reliable class to a target.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Unsendable {
    /// Code of the message class.
    pub class: u8,
    /// Incarnation of the origin.
    pub incarnation: u64,
    /// Sequence number of the message.
    pub seq: u64,
    /// Node id of the target.
    pub target: String,
}

/// Notice to the origin that a queue group has no member at the target. The origin chooses another member.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Memberless {
    /// Code of the message class.
    pub class: u8,
    /// Incarnation of the origin.
    pub incarnation: u64,
    /// Sequence number of the message.
    pub seq: u64,
    /// Queue group.
    pub group: String,
}

/// Notice to a home that no session has received a message or status of a consumer.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Undelivered {
    /// Reply token of the message.
    pub token: u64,
    /// Subject to which the message was sent, which is the reply subject of the pull.
    pub inbox: String,
    /// Reply subject of the message, or empty.
    pub reply: String,
}
