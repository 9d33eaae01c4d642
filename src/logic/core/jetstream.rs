//! Definitions of the JetStream API that the broker and its clients share: errors, status lines, and valid names of
//! streams and consumers.
//!
//! No other file may contain an error's number or compare the text of a status line. `tests/it/tidy/errors.rs` checks
//! this.

mod duration;
mod error;
pub mod forward;
mod status;

pub use duration::duration_ns;
pub use error::{ApiError, ErrorKind};
pub use status::StatusLine;

use crate::limits::STREAM_NAME_BYTES_MAX;

/// API level that the broker reports, which is that of nats-server 2.14. Clients check it before they use a feature.
pub const API_LEVEL: u32 = 4;

/// Key of a stream's metadata. The value `true` declares that the stream exists at every site.
pub const AT_SITES_KEY: &str = "glocal.at_sites";
/// Key of a stream's metadata. The value `false` refuses new schedules. It exists because no update can turn
/// `allow_msg_schedules` off.
pub const SCHEDULES_KEY: &str = "glocal.schedules";
/// Key of a stream's metadata with the maximum size, in bytes, of the quarantined messages of each site.
pub const QUARANTINE_KEY: &str = "glocal.quarantine";
/// Suffix that the command line appends to a stream's name, to form the first token of the subjects that hold the
/// stream's schedules.
pub const SCHEDULES_SUFFIX: &str = "-scheduled";
/// Key of a consumer's metadata that names the subject for dead letters.
pub const DEAD_LETTER_KEY: &str = "glocal.dead_letter";
/// Key of a consumer's metadata that sets `max_ack_pending_per_subject`, for client libraries that lack this setting.
pub const ORDER_KEY: &str = "glocal.max_ack_pending_per_subject";
/// Key of a consumer's metadata that selects which responses wait for a sync to disk.
pub const SYNC_KEY: &str = "glocal.sync";

/// Returns true if a stream or consumer may have this name: one token of a subject, without wildcards and slashes.
#[must_use]
pub fn is_valid_name(text: &str) -> bool {
    let is_forbidden = |c: char| c.is_whitespace() || c.is_control() || ".*>/\\".contains(c);
    !text.is_empty() && text.len() <= STREAM_NAME_BYTES_MAX && !text.contains(is_forbidden)
}
