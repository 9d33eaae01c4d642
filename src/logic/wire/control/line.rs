//! Bodies of the frames with which a broker shares its downlink among the lanes of its peers.

use bincode::{Decode, Encode};

/// Credit for one lane.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct LineCredit {
    /// Tenant id, plain or opaque.
    pub tenant: String,
    /// True for the tenant's lane of granted messages.
    pub is_granted: bool,
    /// Code of the class.
    pub class: u8,
    /// Number of bytes of the lane's frames, in addition to all earlier credit.
    pub bytes: u32,
}

/// Request to send more on the receiver's downlink.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct LineRequest {
    /// Requested credit.
    pub lanes: Vec<LineCredit>,
}

/// Permission to send more on the sender's downlink.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct LineGrant {
    /// Granted credit.
    pub lanes: Vec<LineCredit>,
}
