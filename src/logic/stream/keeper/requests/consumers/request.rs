//! Parses the bodies of requests about consumers. Unknown keys and nulls are ignored, see [`read_json`].
//!
//! The names of the structs appear in the JSON errors that clients get.

use glocal_core::jetstream::ApiError;
use serde::Deserialize;
use serde_json::{Map, Value};

use crate::config::read_json;

/// Request to create or update a consumer.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Create {
    pub(super) stream_name: String,
    pub(super) config: Map<String, Value>,
    pub(super) action: Intent,
    pub(super) pedantic: bool,
}

/// Change that a [`Create`] allows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(from = "String")]
pub(super) enum Intent {
    /// The default for a missing or unknown action.
    #[default]
    CreateOrUpdate,
    Create,
    Update,
}

/// Request about an existing consumer.
#[derive(Debug)]
pub(super) enum Request {
    Info {
        /// Requests the consumer's position, and its open messages from this sequence on.
        place_from: Option<u64>,
    },
    Delete,
    Pause {
        /// End of the pause in RFC 3339 format. `None` resumes the consumer.
        until: Option<String>,
    },
    Reset {
        seq: u64,
        /// True if the sequence may lie before the messages that the deliver policy has chosen.
        ignores_policy: bool,
    },
    Unpin {
        group: String,
    },
    ListDead {
        offset: usize,
    },
    Redrive,
    /// Any other action. It is refused only after the checks of the sender and the consumer.
    Unknown,
}

/// Keys of all kinds of [`Request`]. A value of the wrong type is an error even if the action does not use its key.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Options {
    offset: usize,
    pause_until: Option<String>,
    seq: u64,
    group: String,
    glocal_place_from: Option<u64>,
    glocal_any_policy: bool,
}

impl From<String> for Intent {
    fn from(action: String) -> Self {
        match action.as_str() {
            "create" => Self::Create,
            "update" => Self::Update,
            _ => Self::CreateOrUpdate,
        }
    }
}

impl Request {
    /// Parses a request. `action` is the token of its subject before the names of the stream and the consumer.
    pub(super) fn read(action: &str, body: &[u8]) -> Result<Self, ApiError> {
        let options: Options = read_json(body)?;
        Ok(match action {
            "INFO" => Self::Info { place_from: options.glocal_place_from },
            "DELETE" => Self::Delete,
            "PAUSE" => Self::Pause { until: options.pause_until },
            "RESET" => Self::Reset { seq: options.seq, ignores_policy: options.glocal_any_policy },
            "UNPIN" => Self::Unpin { group: options.group },
            "DEAD" => Self::ListDead { offset: options.offset },
            "REDRIVE" => Self::Redrive,
            _ => Self::Unknown,
        })
    }

    /// Returns true if the request may name the consumer of a source or mirror.
    pub(super) const fn is_allowed_for_copy(&self) -> bool {
        matches!(self, Self::Info { .. } | Self::Delete | Self::ListDead { .. })
    }
}
