//! Finds the next frame in a receive buffer.
//!
//! [`next_frame`] checks the kind and size in the head of a frame before it requests more bytes. It borrows from the
//! buffer and never allocates. If the frame is incomplete, it returns the number of bytes that the buffer must have.
//! Readers should grow the buffer with the bytes received, not with the announced length.

use crate::FrameError;
use crate::control::is_control_kind;
use crate::data::{DataFrame, PREFIX_BYTES, Prefix, SEQ_BYTES};
pub use crate::layout::{CONTROL_HEAD_BYTES, FrameLimits};
use crate::layout::{DataKind, LEN_BYTES};

/// Lowest kind of a data frame. All lower kinds are control frames.
const DATA_KIND_MIN: u8 = DataKind::Publish.code();

/// First frame in a buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "a view lives on the stack of the loop that reads the buffer")]
pub enum Next<'a> {
    /// The frame is incomplete. The buffer must have at least this many bytes.
    Need(usize),
    /// A control frame, for [`crate::control::Control::decode`].
    Control {
        /// Kind of the frame: known, or one that may be skipped.
        kind: u8,
        /// Encoded body.
        body: &'a [u8],
        /// Length of the whole frame. The caller must remove this many bytes from the buffer.
        frame_bytes: usize,
    },
    /// A data frame.
    Data {
        /// Decoded view.
        frame: DataFrame<'a>,
        /// Length of the whole frame. The caller must remove this many bytes from the buffer.
        frame_bytes: usize,
    },
}

/// Returns the first frame of `buffer`.
///
/// # Errors
/// [`FrameError`] as soon as the received bytes show it.
#[inline]
pub fn next_frame<'a>(buffer: &'a [u8], limits: &FrameLimits) -> Result<Next<'a>, FrameError> {
    match head(buffer, limits)? {
        FrameHead::Need(bytes) => Ok(Next::Need(bytes)),
        FrameHead::Control { kind, frame_bytes } => match buffer.get(CONTROL_HEAD_BYTES..frame_bytes) {
            Some(body) => Ok(Next::Control { kind, body, frame_bytes }),
            None => Ok(Next::Need(frame_bytes)),
        },
        FrameHead::Data(prefix) => match buffer.get(..prefix.frame_bytes) {
            Some(bytes) => {
                Ok(Next::Data { frame: DataFrame::from_parts(&prefix, bytes)?, frame_bytes: prefix.frame_bytes })
            }
            None => Ok(Next::Need(prefix.frame_bytes)),
        },
    }
}

/// Returns the length of the first frame of `buffer`, or, if the frame's head is incomplete, the number of bytes needed
/// to read that head. Decodes only the head.
///
/// # Errors
/// [`FrameError`] as soon as the received bytes show it.
pub fn needed_bytes(buffer: &[u8], limits: &FrameLimits) -> Result<usize, FrameError> {
    Ok(match head(buffer, limits)? {
        FrameHead::Need(bytes) => bytes,
        FrameHead::Control { frame_bytes, .. } => frame_bytes,
        FrameHead::Data(prefix) => prefix.frame_bytes,
    })
}

/// Returns true if a complete frame is a data frame, false if it is a control frame.
#[must_use]
pub fn is_data(frame: &[u8]) -> bool {
    frame.get(LEN_BYTES).is_some_and(|kind| *kind >= DATA_KIND_MIN)
}

/// Result of reading the start of a frame.
enum FrameHead {
    Need(usize),
    Control { kind: u8, frame_bytes: usize },
    Data(Prefix),
}

/// Reads and checks the head of a frame.
#[inline]
fn head(buffer: &[u8], limits: &FrameLimits) -> Result<FrameHead, FrameError> {
    // No frame is shorter than the head of a control frame, and both kinds begin with the length and the kind.
    let Some(&[l0, l1, l2, l3, kind, z0, z1, z2]) = buffer.first_chunk::<CONTROL_HEAD_BYTES>() else {
        return Ok(FrameHead::Need(CONTROL_HEAD_BYTES));
    };
    if kind >= DATA_KIND_MIN {
        return data_head(buffer, kind, limits);
    }
    if !is_control_kind(kind) {
        return Err(FrameError::UnknownKind(kind));
    }
    if (z0 | z1 | z2) != 0 {
        return Err(FrameError::Reserved);
    }
    let frame_bytes = (u32::from_le_bytes([l0, l1, l2, l3]) as usize).saturating_add(LEN_BYTES);
    let bytes = frame_bytes.checked_sub(CONTROL_HEAD_BYTES).ok_or(FrameError::Truncated)?;
    // The announced size is refused at once, so that no caller buffers the body first.
    if bytes > limits.control_bytes_max {
        return Err(FrameError::ControlTooLarge { bytes, max: limits.control_bytes_max });
    }
    Ok(FrameHead::Control { kind, frame_bytes })
}

#[inline]
fn data_head(buffer: &[u8], kind: u8, limits: &FrameLimits) -> Result<FrameHead, FrameError> {
    // The kind is enough for this refusal, so it does not wait for the rest of the prefix.
    let Some(max) = limits.payload_bytes_max else {
        return Err(match DataKind::from_code(kind) {
            Some(_) => FrameError::UnexpectedData,
            None => FrameError::UnknownKind(kind),
        });
    };
    let Some(bytes) = buffer.first_chunk::<PREFIX_BYTES>() else {
        return Ok(FrameHead::Need(PREFIX_BYTES));
    };
    let prefix = Prefix::read(bytes)?;
    if prefix.payload_bytes <= max {
        return Ok(FrameHead::Data(prefix));
    }
    // The error contains the sequence number of the publish, so wait until it has arrived.
    let seq = buffer.get(PREFIX_BYTES..).and_then(|rest| rest.first_chunk()).map(|seq| u64::from_le_bytes(*seq));
    if prefix.has_seq() && seq.is_none() {
        return Ok(FrameHead::Need(PREFIX_BYTES + SEQ_BYTES));
    }
    Err(FrameError::PayloadTooLarge {
        bytes: prefix.payload_bytes,
        max,
        seq: if prefix.has_seq() { seq } else { None },
        frame_bytes: prefix.frame_bytes,
    })
}

#[cfg(test)]
mod tests;
