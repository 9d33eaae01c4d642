//! Validates the *mark*, the metadata that declares a stream to exist at every site, and derives the settings that the
//! home sends to the sites.

use glocal_core::jetstream::{AT_SITES_KEY, ApiError, SCHEDULES_KEY};
use glocal_core::name::SiteName;
use glocal_core::sender::SENDER_KEY;
use glocal_core::site::api_prefix;
use serde_json::{Map, Value, json};

use super::StreamConfig;
use crate::config::Origin;

impl StreamConfig {
    /// Returns true if the stream has the mark.
    pub(crate) fn is_at_sites(&self) -> bool {
        self.mark() == Some("true")
    }

    /// Returns true if this stream defines the subjects of the stream named `origin` at each site.
    pub(crate) fn defines_site_stream(&self, origin: &str) -> bool {
        self.name == origin && self.is_at_sites() && !self.is_bucket()
    }

    fn mark(&self) -> Option<&str> {
        self.metadata.0.as_ref()?.get(AT_SITES_KEY).map(String::as_str)
    }

    pub(crate) fn is_bucket(&self) -> bool {
        self.name.starts_with("KV_") || self.name.starts_with("OBJ_")
    }

    /// Returns true if the stream receives only its own publishes and the messages of its sites, with unchanged
    /// subjects.
    pub(crate) fn collects_only_sites(&self) -> bool {
        let is_from_sites = |source: &Origin| source.is_for_all_sites() && self.is_unfiltered_namesake(source);
        self.is_at_sites() && self.subject_transform.is_none() && self.origins().all(is_from_sites)
    }

    /// Refuses a mark on a stream whose messages would not be replicated between the home and the sites.
    pub(crate) fn check_mark(&self, is_at_home: bool) -> Result<(), ApiError> {
        let unmet = match self.mark() {
            None | Some("false") => None,
            Some("true") if self.allow_msg_counter => Some("a stream without counters".to_owned()),
            Some("true") if is_at_home => self.unmet_at_home(),
            Some("true") => self.unmet_at_site(),
            Some(_) => Some("the value \"true\" or \"false\"".to_owned()),
        };
        let Some(lack) = unmet else { return Ok(()) };
        Err(ApiError::stream_config(format!("the metadata '{AT_SITES_KEY}' needs {lack}")))
    }

    /// Returns the requirement that a marked stream at the home does not meet. The home holds the original of a bucket,
    /// and collects any other stream from all sites.
    fn unmet_at_home(&self) -> Option<String> {
        if self.is_bucket() {
            return if self.mirror.is_some() { Some("a bucket that is no mirror".to_owned()) } else { None };
        }
        let name = &self.name;
        let collects =
            self.sources.iter().any(|source| self.is_unfiltered_namesake(source) && source.is_for_all_sites());
        if self.subjects.is_empty() || !collects { Some(format!("subjects, and the source '{name}@*'")) } else { None }
    }

    /// Returns the requirement that a marked stream at a site does not meet. A site mirrors a bucket from the home, and
    /// takes publishes in any other stream.
    fn unmet_at_site(&self) -> Option<String> {
        if !self.is_bucket() {
            return if self.mirror.is_some() { Some("a stream that is no mirror".to_owned()) } else { None };
        }
        let name = &self.name;
        let mirrors_home = self
            .mirror
            .as_deref()
            .is_some_and(|mirror| self.is_unfiltered_namesake(mirror) && mirror.store() == Some(SiteName::HOME));
        if mirrors_home { None } else { Some(format!("a mirror of '{name}@home'")) }
    }

    /// Returns true if an origin has this stream's name, and all its messages are taken with unchanged subjects.
    fn is_unfiltered_namesake(&self, origin: &Origin) -> bool {
        origin.name == self.name && origin.rules().eq([(">", "")])
    }

    /// Returns the settings for the sites, as a merge patch. A site's log does not inherit limits that would delete
    /// messages.
    pub(crate) fn settings_for_sites(&self) -> Map<String, Value> {
        let settings = if self.is_bucket() {
            json!({
                "mirror": { "name": self.name, "external": { "api": api_prefix(SiteName::HOME) } },
                "mirror_direct": true,
                "allow_direct": true,
                "allow_rollup_hdrs": true,
                "max_age": self.max_age,
                "max_msgs_per_subject": self.max_msgs_per_subject,
                "metadata": { AT_SITES_KEY: "true" },
            })
        } else {
            json!({
                "subjects": self.subjects,
                "max_msg_size": self.max_msg_size,
                "duplicate_window": self.duplicate_window,
                "no_ack": self.no_ack,
                "allow_rollup_hdrs": self.allow_rollup_hdrs,
                "allow_atomic": self.allow_atomic,
                "allow_batched": self.allow_batched,
                "metadata": {
                    AT_SITES_KEY: "true",
                    SENDER_KEY: self.stores_sender().then_some("true"),
                    SCHEDULES_KEY: self.schedules_setting(),
                },
            })
        };
        let Value::Object(mut settings) = settings else { return Map::new() };
        // An update cannot disable these settings, so the patch lists them only if they are enabled.
        let irreversible = [
            ("allow_msg_ttl", self.allow_msg_ttl),
            ("allow_msg_schedules", self.allow_msg_schedules && !self.is_bucket()),
            ("deny_delete", self.deny_delete && self.is_bucket()),
        ];
        for (key, is_enabled) in irreversible {
            if is_enabled {
                settings.insert(key.to_owned(), Value::Bool(true));
            }
        }
        settings
    }
}
