//! Parses and validates an entry of a stream's `sources` or `mirror`. The entry names the stream to replicate (the
//! *origin*), its store, and the messages to take.

use glocal_core::jetstream::{ApiError, ErrorKind, is_valid_name};
use glocal_core::name::{RawFilter, SiteName};
use glocal_core::site::{ALL_SITES, api_prefix, store_of_api};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use siphasher::sip::SipHasher13;

use super::transform::Transform;
use super::{is_default, unknown_settings};
use crate::clock;
use crate::limits::{CONFIG_FILTERS_MAX, STREAM_FILTER_TOKENS_MAX};
use crate::protocol::Start;

/// Stream that a source or mirror replicates. The fields are those of nats-server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Origin {
    pub(crate) name: String,
    #[serde(skip_serializing_if = "is_default")]
    opt_start_seq: u64,
    #[serde(skip_serializing_if = "is_default")]
    opt_start_time: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) filter_subject: String,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) subject_transforms: Vec<SubjectTransform>,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) external: Option<External>,
    /// Short form of `external`. [`Self::normalise`] converts it to `external`.
    #[serde(skip_serializing_if = "is_default")]
    domain: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SubjectTransform {
    src: String,
    dest: String,
}

/// Store of an origin.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct External {
    pub(crate) api: String,
    /// Accepted without effect, because replication needs no deliver subject.
    pub(crate) deliver: String,
}

/// Error kinds for an entry. nats-server uses different error codes for mirrors and for sources.
#[derive(Clone, Copy, Debug)]
pub(super) struct OriginErrorKinds {
    name: ErrorKind,
    two_starts: ErrorKind,
    two_filters: ErrorKind,
    filter: ErrorKind,
    overlap: ErrorKind,
    transform: ErrorKind,
}

impl OriginErrorKinds {
    pub(super) const SOURCE: Self = Self {
        name: ErrorKind::SourceName,
        two_starts: ErrorKind::InvalidStreamConfig,
        two_filters: ErrorKind::SourceTwoFilters,
        filter: ErrorKind::SourceFilter,
        overlap: ErrorKind::SourceFiltersOverlap,
        transform: ErrorKind::SourceTransform,
    };
    pub(super) const MIRROR: Self = Self {
        name: ErrorKind::MirrorName,
        two_starts: ErrorKind::MirrorWithTwoStarts,
        two_filters: ErrorKind::MirrorTwoFilters,
        filter: ErrorKind::MirrorFilter,
        overlap: ErrorKind::MirrorFiltersOverlap,
        transform: ErrorKind::MirrorTransform,
    };
}

impl Origin {
    /// Refuses a request if one of its origins has an unknown key. Ignoring the key could replicate the wrong messages.
    pub(super) fn check_keys(settings: &Map<String, Value>) -> Result<(), ApiError> {
        let sources = settings.get("sources").and_then(Value::as_array).into_iter().flatten();
        let mut entries = sources.chain(settings.get("mirror")).filter_map(Value::as_object);
        match entries.find_map(|entry| unknown_settings::<Self>(entry).into_iter().next()) {
            Some(key) => {
                Err(ApiError::stream_config(format!("the setting '{key}' of a source or mirror is not supported")))
            }
            None => Ok(()),
        }
    }

    /// Normalises the entry, so that equivalent entries compare equal.
    pub(super) fn normalise(&mut self) {
        self.external.take_if(|external| is_default(external));
        if self.external.is_none() && !self.domain.is_empty() {
            let api = api_prefix(&std::mem::take(&mut self.domain));
            self.external = Some(External { api, deliver: String::new() });
        }
        if let Some(ns) = self.opt_start_time.as_deref().and_then(clock::parse) {
            self.opt_start_time = if ns == 0 { None } else { Some(clock::format_rfc3339(ns)) };
        }
    }

    pub(super) fn check(&self, errors: OriginErrorKinds) -> Result<(), ApiError> {
        if !is_valid_name(&self.name) {
            return Err(errors.name.into());
        }
        if !self.domain.is_empty() {
            return Err(ApiError::stream_config("an origin has either 'domain' or 'external'"));
        }
        if let Some(external) = &self.external
            && store_of_api(&external.api).is_none()
        {
            return Err(ApiError::stream_config(format!(
                "'{}' names no site: 'external.api' is '$JS.<site>.API', '$JS.home.API' or '$JS.*.API'",
                external.api.escape_debug()
            )));
        }
        if let Some(time) = &self.opt_start_time {
            clock::parse(time).ok_or_else(|| ApiError::stream_config("'opt_start_time' is no time in RFC 3339"))?;
            if self.opt_start_seq != 0 {
                return Err(ApiError::new(errors.two_starts, "an origin has either a start seq or a start time"));
            }
        }
        if !self.filter_subject.is_empty() && !self.subject_transforms.is_empty() {
            return Err(errors.two_filters.into());
        }
        let transforms = self.parse_transforms(errors)?;
        let mut rest = transforms.as_slice();
        while let [first, later @ ..] = rest {
            if later.iter().any(|other| other.from.overlaps(&first.from)) {
                return Err(errors.overlap.into());
            }
            rest = later;
        }
        Ok(())
    }

    /// Returns the transforms of a validated entry. An entry without a filter has the single rule `>`.
    pub(crate) fn transforms(&self) -> Result<Vec<Transform>, ApiError> {
        self.parse_transforms(OriginErrorKinds::SOURCE)
    }

    fn parse_transforms(&self, errors: OriginErrorKinds) -> Result<Vec<Transform>, ApiError> {
        let refusal = |kind: ErrorKind, text: &str, reason: &str| {
            ApiError::new(kind, format!("{}: '{}' {reason}", kind.description(), text.escape_debug()))
        };
        let mut transforms = Vec::new();
        for (source, destination) in self.rules() {
            if source.split('.').count() > STREAM_FILTER_TOKENS_MAX {
                return Err(refusal(
                    errors.filter,
                    source,
                    &format!("has more than {STREAM_FILTER_TOKENS_MAX} tokens"),
                ));
            }
            let from = RawFilter::parse(source.as_bytes());
            let from = from.map_err(|error| refusal(errors.filter, source, &error.to_string()))?;
            let transform = Transform::parse(from, destination);
            transforms.push(transform.map_err(|reason| refusal(errors.transform, destination, &reason))?);
        }
        Ok(transforms)
    }

    /// Returns the filter and the destination of each rule.
    pub(crate) fn rules(&self) -> impl Iterator<Item = (&str, &str)> {
        let listed = self.subject_transforms.iter().map(|transform| (&*transform.src, &*transform.dest));
        let single = if self.subject_transforms.is_empty() { Some((&*self.filter_subject, "")) } else { None };
        listed.chain(single).map(|(source, destination)| (if source.is_empty() { ">" } else { source }, destination))
    }

    /// Refuses more rules than a configuration may have subjects.
    pub(super) fn check_count<'o>(origins: impl Iterator<Item = &'o Self>) -> Result<(), ApiError> {
        if origins.flat_map(Self::rules).count() <= CONFIG_FILTERS_MAX {
            return Ok(());
        }
        Err(ApiError::stream_config(format!("the origins of a stream have at most {CONFIG_FILTERS_MAX} filters")))
    }

    /// Returns a hash of the entry's rules. The origin uses it to distinguish this replica from others.
    pub(crate) fn rules_hash(&self) -> u64 {
        let lines: Vec<_> = self.rules().map(|rule| <[&str; 2]>::from(rule).join(" ")).collect();
        SipHasher13::new().hash(lines.join("\n").as_bytes())
    }

    /// Returns the name of the origin's store: a site, `home` or [`ALL_SITES`]. Returns `None` if the origin is in the
    /// same store as the replicating stream.
    pub(crate) fn store(&self) -> Option<&str> {
        store_of_api(&self.external.as_ref()?.api)
    }

    pub(crate) fn is_for_all_sites(&self) -> bool {
        self.store() == Some(ALL_SITES)
    }

    /// Returns true if two entries of a stream in the store `own` can read the same stream.
    pub(crate) fn shares_stream(&self, other: &Self, own: &str) -> bool {
        let stores = [self, other].map(|entry| entry.store().unwrap_or(own));
        let overlap_at_site = stores.contains(&ALL_SITES) && !stores.contains(&SiteName::HOME);
        self.name == other.name && (overlap_at_site || stores.first() == stores.last())
    }

    /// Returns the subjects of the origin, if its name is that of a bucket or an object store.
    pub(crate) fn bucket_subjects(&self) -> Option<RawFilter> {
        let subjects = match self.name.split_once('_')? {
            ("KV", bucket) => format!("$KV.{bucket}.>"),
            ("OBJ", bucket) => format!("$O.{bucket}.>"),
            _ => return None,
        };
        RawFilter::parse(subjects.as_bytes()).ok()
    }

    pub(crate) fn start(&self) -> Start {
        match (self.opt_start_seq, self.opt_start_time.as_deref().and_then(clock::parse)) {
            (0, None) => Start::First,
            (0, Some(ns)) => Start::Time(ns),
            (seq, _) => Start::Sequence(seq),
        }
    }

    /// Returns true if two entries replicate the same messages of the same stream, ignoring their start positions.
    pub(super) fn has_same_selection(&self, other: &Self) -> bool {
        self.name == other.name && self.store() == other.store() && self.rules().eq(other.rules())
    }
}
