//! Definitions of the JetStream API that the broker and its clients share: errors, status lines, and valid names of
//! streams and consumers.
//!
//! No other file has the number of an error, or compares the text of a status line (`tests/it/tidy/errors.rs`).

mod duration;
mod error;
pub mod forward;
mod status;

pub use duration::duration_ns;
pub use error::{ApiError, ErrorKind};
pub use status::StatusLine;

use crate::limits::STREAM_NAME_BYTES_MAX;

/// Level of the API that clients are told: that of nats-server 2.14. They check it before they use a feature.
pub const API_LEVEL: u32 = 4;

/// Key of a stream's metadata whose value `true` says that the stream exists at every site.
pub const AT_SITES_KEY: &str = "glocal.at_sites";
/// Key of a stream's metadata whose value `false` refuses new schedules. No update can turn `allow_msg_schedules` off.
pub const SCHEDULES_KEY: &str = "glocal.schedules";
/// Key of a stream's metadata with the number of bytes up to which it sets aside the refused messages of each site.
pub const QUARANTINE_KEY: &str = "glocal.quarantine";
/// End of the first token of the subjects under which the schedules of a stream of the command line wait. It follows
/// the stream's name.
pub const SCHEDULES_SUFFIX: &str = "-scheduled";
/// Key of a consumer's metadata that names the subject for messages that were given up.
pub const DEAD_LETTER_KEY: &str = "glocal.dead_letter";
/// Key of a consumer's metadata for clients without the setting `max_ack_pending_per_subject`.
pub const ORDER_KEY: &str = "glocal.max_ack_pending_per_subject";
/// Key of a consumer's metadata that names the answers that wait for a sync.
pub const SYNC_KEY: &str = "glocal.sync";

/// Returns true if a stream or consumer may have this name: one token of a subject, without wildcards and slashes.
#[must_use]
pub fn is_name(text: &str) -> bool {
    let is_odd = |c: char| c.is_whitespace() || c.is_control() || ".*>/\\".contains(c);
    !text.is_empty() && text.len() <= STREAM_NAME_BYTES_MAX && !text.contains(is_odd)
}
