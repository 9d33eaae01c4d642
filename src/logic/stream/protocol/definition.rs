//! Encodes the *definition* of a stream, which the home sends to each site, and the site's response.
//!
//! A definition is sent like a replication request.

use std::collections::BTreeMap;

use glocal_core::limits::STREAM_REQUEST_BYTES_MAX;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::request::read_text;
use super::{VERSION, read_versioned};
use crate::codec::Write;
use crate::limits::{COPY_CREATOR_BYTES_MAX, MOVING_STREAMS_MAX};

/// Tag of a definition. It takes the place of the purpose in a [`super::Request`].
const PURPOSE: u8 = 4;

/// Key under which the settings carry [`Definition::companions`].
const COMPANIONS_KEY: &str = "glocal_companions";
/// Key of an interim definition, which a home of 0.11.0 sends before a move of subjects. A site must not apply it.
const YIELDING_KEY: &str = "glocal_yielding";

/// Maximum size of the settings with their companions, in bytes. The site adds its own settings, and the total must fit
/// into a request.
const SETTINGS_BYTES_MAX: usize = STREAM_REQUEST_BYTES_MAX / 4 * 3;

/// Settings that a stream of the home requires of the stream with the same name at a site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Definition {
    /// Time of the last change in nanoseconds since 1970, or later if a clock was wrong.
    pub(crate) changed_ns: u64,
    /// Agent with whose permissions the site creates or updates its stream.
    pub(crate) author: String,
    /// Merge patch for the stream's configuration.
    pub(crate) settings: Map<String, Value>,
    /// Definitions of other streams, by name, that the site applies in the same step.
    #[serde(skip)]
    pub(crate) companions: BTreeMap<String, Self>,
    /// True if the settings have arrived with [`YIELDING_KEY`].
    #[serde(skip)]
    pub(crate) is_yielding: bool,
}

/// Successful response of a site, in JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Verdict {
    /// The site's stream has these settings.
    Taken,
    /// The site has other settings from a later definition, which has this time.
    HasLater(u64),
    /// The site has a stream of that name without the mark.
    HasOwn,
}

impl Definition {
    /// Returns true if the payload of a store's request claims to be a definition.
    pub(crate) fn is_definition(payload: &[u8]) -> bool {
        payload.starts_with(&[VERSION, PURPOSE])
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = vec![VERSION, PURPOSE];
        let mut settings = self.settings.clone();
        if !self.companions.is_empty() {
            settings.insert(COMPANIONS_KEY.to_owned(), serde_json::to_value(&self.companions).unwrap_or_default());
        }
        let settings = match serde_json::to_vec(&settings) {
            Ok(json) if json.len() <= SETTINGS_BYTES_MAX => json,
            // The companions are omitted, so the site applies one stream after the other.
            _ => serde_json::to_vec(&self.settings).unwrap_or_default(),
        };
        out.number(self.changed_ns).bytes(self.author.as_bytes()).bytes(&settings);
        out
    }

    /// Returns `None` if the payload is malformed, or exceeds a limit.
    pub(crate) fn decode(payload: &[u8]) -> Option<Self> {
        let mut read = read_versioned(payload)?;
        if read.number()? != u64::from(PURPOSE) {
            return None;
        }
        let changed_ns = read.number()?;
        let author = read_text(&mut read, COPY_CREATOR_BYTES_MAX)?;
        let settings = read.bytes().filter(|json| json.len() <= STREAM_REQUEST_BYTES_MAX)?;
        let mut settings: Map<String, Value> = serde_json::from_slice(settings).ok()?;
        let is_yielding = settings.remove(YIELDING_KEY).is_some();
        let companions = settings.remove(COMPANIONS_KEY).map(serde_json::from_value).transpose().ok()?;
        let companions: BTreeMap<_, _> = companions.unwrap_or_default();
        // The stream itself and its companions together must not exceed the limit.
        if !read.is_empty() || companions.len() >= MOVING_STREAMS_MAX {
            return None;
        }
        Some(Self { changed_ns, author, settings, companions, is_yielding })
    }
}
