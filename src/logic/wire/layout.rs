//! The sizes, kinds and limits that the codecs of all frames share.

use glocal_core::limits::{CONTROL_BYTES_MAX, CONTROL_BYTES_MAX_BEFORE_HELLO};
use glocal_core::limits::{QUALIFIED_BYTES_MAX, RAW_BYTES_MAX};

/// Length of the field `len`, with which every frame begins. Its value does not count these bytes.
pub(crate) const LEN_BYTES: usize = 4;

/// Kind of a data frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum DataKind {
    /// Publish of a client. The name is raw or qualified.
    Publish = 0x40,
    /// Delivery to a client. The name is raw, or qualified if the subscription was qualified.
    Deliver = 0x41,
    /// Message between brokers in the tenant's lane. The name is raw.
    Relay = 0x42,
}

impl DataKind {
    /// Returns the kind with this code.
    #[must_use]
    pub const fn from_code(code: u8) -> Option<Self> {
        match code {
            0x40 => Some(Self::Publish),
            0x41 => Some(Self::Deliver),
            0x42 => Some(Self::Relay),
            _ => None,
        }
    }

    /// Returns the code of this kind in a frame.
    pub const fn code(self) -> u8 {
        self as u8
    }

    /// Returns the maximum length of the name in bytes.
    pub const fn name_bytes_max(self) -> usize {
        match self {
            Self::Publish | Self::Deliver => QUALIFIED_BYTES_MAX,
            Self::Relay => RAW_BYTES_MAX,
        }
    }
}

/// Length of a control frame's head: `len u32 · kind u8 · 0[3]`.
pub const CONTROL_HEAD_BYTES: usize = 8;

/// Current limits of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FrameLimits {
    /// Maximum body of a control frame, in bytes.
    pub control_bytes_max: usize,
    /// Maximum payload of a data frame, in bytes. `None` means that data frames are refused: before the `Hello` and on
    /// control streams.
    pub payload_bytes_max: Option<usize>,
}

impl FrameLimits {
    /// Limits before the peer's `Hello`: small control frames and no data.
    pub const BEFORE_HELLO: Self = Self { control_bytes_max: CONTROL_BYTES_MAX_BEFORE_HELLO, payload_bytes_max: None };

    /// Limits of a bridge's control stream after the `Hello`: no data.
    pub const CONTROL_ONLY: Self = Self { control_bytes_max: CONTROL_BYTES_MAX, payload_bytes_max: None };

    /// Returns the limits of a native session or a lane after the `Hello`.
    #[must_use]
    pub const fn open(max_payload: u32) -> Self {
        Self { control_bytes_max: CONTROL_BYTES_MAX, payload_bytes_max: Some(max_payload as usize) }
    }

    /// Returns true if a payload of this size is allowed now.
    pub(crate) fn has_capacity_for(&self, payload_bytes: usize) -> bool {
        self.payload_bytes_max.is_some_and(|max| payload_bytes <= max)
    }
}
