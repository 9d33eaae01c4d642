//! Errors of decoding and encoding native frames. A peer's malformed input and our own mistakes have different types.

use glocal_core::limits::TARGETS_MAX;

/// Malformed frame or slice from a peer. The connection must be closed, because later bytes cannot be trusted. Only
/// after [`FrameError::PayloadTooLarge`] is the start of the next frame known.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FrameError {
    /// The kind is unknown and may not be skipped.
    #[error("unknown frame kind {0:#04x}")]
    UnknownKind(u8),
    /// A data frame arrived before the `Hello` or on a control stream.
    #[error("data frame where none is allowed")]
    UnexpectedData,
    /// A reserved byte is not zero.
    #[error("reserved byte is not zero")]
    Reserved,
    /// The length fields of the frame contradict each other, or the frame ends too early.
    #[error("frame is shorter than its fields")]
    Truncated,
    /// There are bytes after the end of the frame or body.
    #[error("frame is longer than its fields")]
    Trailing,
    /// The body of a control frame exceeds its current limit.
    #[error("control frame of {bytes} bytes, at most {max} allowed")]
    ControlTooLarge {
        /// Announced size of the body.
        bytes: usize,
        /// Limit.
        max: usize,
    },
    /// The payload of a data frame exceeds the fabric's limit. All other sizes are valid so far, so the receiver may
    /// respond before it closes, or skip `frame_bytes` bytes.
    #[error("payload of {bytes} bytes, at most {max} allowed")]
    PayloadTooLarge {
        /// Announced size of the payload.
        bytes: usize,
        /// Limit.
        max: usize,
        /// Sequence number of the publish, if any.
        seq: Option<u64>,
        /// Announced length of the whole frame, including the length field.
        frame_bytes: usize,
    },
    /// A flag is unknown to this version.
    #[error("unknown data frame flags {0:#04x}")]
    UnknownFlags(u8),
    /// The class byte is unknown.
    #[error("unknown class {0:#04x}")]
    BadClass(u8),
    /// A frame that no broker has relayed has a hop count.
    #[error("hop count in a client's frame")]
    BadHops,
    /// A part of a data frame exceeds its limit.
    #[error("{part} of {bytes} bytes, at most {max} allowed")]
    PartTooLong {
        /// `name`, `reply`, `headers` or `ext`.
        part: &'static str,
        /// Announced length.
        bytes: usize,
        /// Limit.
        max: usize,
    },
    /// An extension is unknown to this version, and may not be skipped.
    #[error("unknown extension {0}")]
    UnknownExt(u8),
    /// An extension is not allowed in a frame of this kind.
    #[error("extension {0} in a frame of the wrong kind")]
    MisplacedExt(u8),
    /// An extension occurs twice.
    #[error("extension {0} is repeated")]
    DuplicateExt(u8),
    /// The value of an extension is malformed.
    #[error("extension {0} is malformed")]
    BadExt(u8),
    /// A frame has too many target brokers.
    #[error("more than {TARGETS_MAX} targets")]
    TooManyTargets,
    /// The body of a control frame is malformed.
    #[error("body of control frame {kind:#04x} is malformed")]
    BadBody {
        /// Kind of the frame.
        kind: u8,
    },
    /// A field of a control body is out of its range.
    #[error("field '{field}' of control frame {kind:#04x} is out of range")]
    BadField {
        /// Kind of the frame.
        kind: u8,
        /// Name of the field.
        field: &'static str,
    },
    /// The length of a slice exceeds its limit or does not match its flags.
    #[error("slice of {0} bytes is out of range")]
    BadSliceLength(u32),
    /// A slice flag is unknown to this version, or two flags exclude each other.
    #[error("unknown slice flags {0:#04x}")]
    BadSliceFlags(u8),
    /// A slice other than a probe has lane 0, or a probe has another lane.
    #[error("slice of lane 0")]
    LaneZero,
    /// The open header of a lane does not contain a valid tenant id.
    #[error("lane opened for no tenant id")]
    BadLaneTenant,
    /// The pieces of a delta slice are malformed, or do not decode to a frame head within its limit.
    #[error("delta slice is malformed")]
    BadDelta,
}

impl FrameError {
    /// Returns the stable code for log fields, metric labels and error frames.
    pub const fn code(&self) -> &'static str {
        match self {
            Self::UnknownKind(_) => "unknown-kind",
            Self::UnexpectedData => "unexpected-data",
            Self::Reserved => "reserved-not-zero",
            Self::Truncated => "frame-truncated",
            Self::Trailing => "frame-trailing",
            Self::ControlTooLarge { .. } => "control-too-large",
            Self::PayloadTooLarge { .. } => "payload-too-large",
            Self::UnknownFlags(_) => "unknown-flags",
            Self::BadClass(_) => "bad-class",
            Self::BadHops => "bad-hops",
            Self::PartTooLong { .. } => "part-too-long",
            Self::UnknownExt(_) => "unknown-ext",
            Self::MisplacedExt(_) => "misplaced-ext",
            Self::DuplicateExt(_) => "duplicate-ext",
            Self::BadExt(_) => "bad-ext",
            Self::TooManyTargets => "too-many-targets",
            Self::BadBody { .. } => "bad-body",
            Self::BadField { .. } => "bad-field",
            Self::BadSliceLength(_) => "bad-slice-length",
            Self::BadSliceFlags(_) => "bad-slice-flags",
            Self::LaneZero => "lane-zero",
            Self::BadLaneTenant => "bad-lane-tenant",
            Self::BadDelta => "bad-delta",
        }
    }
}

/// Error of encoding a frame that the peer would refuse. Always our own fault. The output is unchanged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EncodeError {
    /// The body of a control frame exceeds the limit.
    #[error("control body of {0} bytes is too large")]
    ControlTooLarge(usize),
    /// A field of a control body is out of its range.
    #[error("field '{field}' of control frame {kind:#04x} is out of range")]
    BadField {
        /// Kind of the frame.
        kind: u8,
        /// Name of the field.
        field: &'static str,
    },
    /// bincode refused the body. This never happens with our types.
    #[error("control body cannot be encoded")]
    Body,
    /// A part of a data frame exceeds its limit.
    #[error("{part} of {bytes} bytes is too long")]
    PartTooLong {
        /// `name`, `reply`, `headers`, `ext` or `payload`.
        part: &'static str,
        /// Length of the part.
        bytes: usize,
    },
    /// The class or hop count does not match the kind. Only a publish may omit the class, and only a relay has hops.
    #[error("class or hop count does not fit the kind of frame")]
    BadHead,
    /// An extension is not allowed in a frame of this kind, or is malformed or repeated.
    #[error("extensions do not fit the kind of frame")]
    BadExt,
    /// A frame has too many target brokers.
    #[error("more than {TARGETS_MAX} targets")]
    TooManyTargets,
    /// The lane or the length of a slice does not match its kind, or its tenant id is malformed.
    #[error("slice cannot be encoded")]
    BadSlice,
}
