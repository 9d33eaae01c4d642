//! Parses a stream's settings `subject_transform` and `republish`. The first rewrites the subjects of incoming
//! messages, and the second publishes stored messages again.

use glocal_core::jetstream::{ApiError, ErrorKind};
use glocal_core::name::RawFilter;
use serde::{Deserialize, Serialize};

use super::{Transform, is_default};

/// Value of `subject_transform` or `republish`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Mapping {
    pub(super) src: String,
    pub(super) dest: String,
    /// True if republished messages have no payload.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) headers_only: bool,
}

/// Both settings of a stream, parsed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Mappings {
    /// Rule for the subjects under which publishes are stored.
    pub(crate) input: Option<Transform>,
    /// Rule for the subjects under which stored messages are published again.
    pub(crate) output: Option<Transform>,
}

impl Mapping {
    /// Parses the value of `subject_transform`.
    pub(super) fn as_input(&self) -> Result<Transform, ApiError> {
        let from = self.source().map_err(|reason| {
            ApiError::new(ErrorKind::TransformSource, format!("stream transform source: invalid subject: {reason}"))
        })?;
        Transform::parse(from, &self.dest).map_err(|reason| {
            let reason = format!("stream transform: invalid mapping destination: 'dest' {reason}");
            ApiError::new(ErrorKind::TransformDestination, reason)
        })
    }

    /// Parses the value of `republish`.
    pub(super) fn as_output(&self) -> Result<Transform, ApiError> {
        let transform = self
            .source()
            .and_then(|from| Transform::parse(from, &self.dest).map_err(|reason| format!("'dest' {reason}")));
        transform.map_err(|reason| {
            ApiError::stream_config(format!("stream configuration for republish is not valid: {reason}"))
        })
    }

    fn source(&self) -> Result<RawFilter, String> {
        let text = if self.src.is_empty() { ">" } else { &self.src };
        RawFilter::parse(text.as_bytes()).map_err(|error| format!("'src' {error}"))
    }
}

impl Mappings {
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Transform> {
        self.input.iter().chain(&self.output)
    }
}
