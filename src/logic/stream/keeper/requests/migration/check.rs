//! Handles `MIGRATE.CHECK`, which lists the settings of a stream or consumer that a migration from a nats-server would
//! refuse or change. It changes nothing.

use glocal_core::jetstream::ApiError;
use glocal_core::name::RawFilter;
use serde_json::{Map, Value, json};

use super::{Request, read_migrated};
use crate::config::{ConsumerConfig, StreamConfig, unknown_settings};
use crate::keeper::requests::consumers::check_reach;
use crate::keeper::requests::draft::Draft;
use crate::keeper::state::catalog::Stream;
use crate::keeper::{Keeper, Operation, Progress, StepError, done};
use crate::rows::{StateRow, StreamRow};

/// Findings about one configuration.
#[derive(Debug, Default)]
struct Findings {
    /// Reasons for refusals.
    refused: Vec<String>,
    /// Names of the settings that get another value, or have no effect.
    changed: Vec<String>,
}

impl Findings {
    /// Returns the value of a successful check, or records the refusal.
    fn ok_or_record<T>(&mut self, result: Result<T, ApiError>) -> Option<T> {
        match result {
            Ok(value) => Some(value),
            Err(error) => {
                self.refused.push(error.description);
                None
            }
        }
    }
}

impl Keeper {
    /// Serves `CHECK` for a stream, or for a consumer if the request has one.
    pub(super) fn check_migration(
        &mut self,
        name: &str,
        request: &Request,
        operation: &Operation,
    ) -> Result<Progress<Value>, StepError> {
        let mut findings = Findings::default();
        let mut settings = request.config.clone();
        // Parsing stops at the first unsupported setting, so these settings are reported and removed first.
        while let Some((key, error)) = StreamConfig::unsupported(&settings) {
            findings.refused.push(error.description);
            settings.remove(key);
        }
        let parsed = findings.ok_or_record(read_migrated(name, &settings));

        if let Some(consumer) = &request.consumer {
            let (config, filters) = parsed.unwrap_or_default();
            let stream = Stream::new(StreamRow::new(config, 0), filters.into(), StateRow::default());
            let Findings { refused, changed } = self.check_migrated_consumer(consumer, &stream, operation);
            return Ok(Progress::Done(json!({ "refused": refused, "changed": changed })));
        }

        // Report how far an earlier attempt has got.
        let existing_id = findings.ok_or_record(self.find_migrated(name, &request.origin)).flatten();
        let existing = existing_id.map(|id| self.catalog.stream(id)).transpose()?;
        let migration = existing.and_then(|stream| stream.row.migration.clone());
        let bytes = existing.map_or(0, |stream| stream.state.bytes);

        if let Some((config, filters)) = parsed {
            done!(self.check_migrated_stream(name, &config, &filters, operation, &mut findings)?);
            findings
                .changed
                .extend(self.ignored_by(&config).chain(config.overridden_settings(&settings)).map(str::to_owned));
            findings.changed.extend(unknown_settings::<StreamConfig>(&settings));
        }
        let Findings { refused, changed } = findings;
        Ok(Progress::Done(json!({ "refused": refused, "changed": changed, "migration": migration, "bytes": bytes })))
    }

    /// Runs the checks of a new stream, and records all refusals instead of stopping at the first.
    fn check_migrated_stream(
        &mut self,
        name: &str,
        config: &StreamConfig,
        filters: &[RawFilter],
        operation: &Operation,
        findings: &mut Findings,
    ) -> Result<Progress, StepError> {
        // A new stream is checked as if it had one replica so far.
        if let Err(error) = self.check_replicas(config, 1) {
            let remedy = "the operator can set stream_ignore_replicas at the store's broker, and restart it";
            findings.refused.push(format!("{}: {remedy}", error.description));
        }
        match self.check_migrator(config, filters, operation) {
            Err(StepError::Refused(error)) => findings.refused.push(error.description),
            result => drop(done!(result?)),
        }
        findings.ok_or_record(self.check_mark(config, None));
        findings.ok_or_record(self.check_max_bytes(config, None));
        findings.ok_or_record(self.check_config(config, 0));
        match self.check_subjects(&Draft::default(), self.catalog.any_id(name), config, filters) {
            Err(StepError::Refused(error)) => findings.refused.push(format!("in Glocal, {}", error.description)),
            result => done!(result?),
        }
        Ok(Progress::Done(()))
    }

    fn check_migrated_consumer(
        &self,
        settings: &Map<String, Value>,
        stream: &Stream,
        operation: &Operation,
    ) -> Findings {
        let mut findings = Findings::default();
        let read = ConsumerConfig::read(settings).and_then(|config| config.complete(&stream.row.config));
        let Some(config) = findings.ok_or_record(read) else { return findings };
        let filters = findings.ok_or_record(config.filters()).unwrap_or_default();
        // A stream has no filters only if its configuration was invalid, which the stream's own check reports.
        if !stream.filters.is_empty() {
            findings.ok_or_record(check_reach(stream, &config, &filters, &[], operation));
        }
        findings.ok_or_record(self.check_config(&config, 0));
        let ignored = config.ignored().filter(|name| !(self.quota.is_replicated && *name == "num_replicas"));
        findings.changed.extend(ignored.chain(config.overridden_settings(settings)).map(str::to_owned));
        findings.changed.extend(unknown_settings::<ConsumerConfig>(settings));
        findings
    }
}
