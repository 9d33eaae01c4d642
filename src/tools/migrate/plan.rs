//! Makes a dry run of a migration, which lists the settings that would be refused or changed, and the quota that is
//! needed.

use glocal_core::jetstream::is_valid_name;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::info::Stream;
use crate::reader::check_readable;
use crate::target::{Findings, Marks};
use crate::{MigrateError, Migration, Note};

/// Extra bytes that Glocal counts for each message, compared with a memory store of nats-server.
const MEMORY_STORE_SAVING_BYTES: u64 = 18;

/// Forecast for the selected streams.
#[derive(Debug, Serialize)]
pub struct Plan {
    /// Streams, by name.
    pub streams: Vec<StreamPlan>,
    /// Names of the server's internal streams, which are not migrated.
    pub left_out: Vec<String>,
    /// Limits of the tenant.
    pub needs: Vec<Need>,
}

/// Forecast for one stream.
#[derive(Debug, Serialize)]
pub struct StreamPlan {
    /// Name of the stream.
    pub stream: String,
    /// Progress of earlier runs.
    pub stage: Stage,
    /// Number of its messages on the server.
    pub messages: u64,
    /// Size of these messages as the quota counts it, in bytes.
    pub bytes: u64,
    /// Number of consumers to migrate.
    pub consumers: u64,
    /// Reasons why the stream cannot be migrated.
    pub refused: Vec<String>,
    /// Settings that get another value or have no effect, each with its value on the server.
    pub changed: Vec<String>,
    /// True if the stream cannot be read through the dialled server.
    #[serde(skip)]
    pub is_too_far: bool,
    /// State that is not migrated unchanged. Only [`Migration::survey`] fills this list.
    pub notes: Vec<Note>,
    /// Size that earlier runs have stored, in bytes.
    #[serde(skip)]
    stored_bytes: u64,
}

/// Progress of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Stage {
    /// The tenant has no copy of the stream yet.
    New,
    /// The tenant has a partial or complete copy, which is closed to clients.
    Closed,
    /// The stream is migrated, and open to clients.
    Open,
}

/// One limit of the tenant.
#[derive(Debug, Serialize)]
pub struct Need {
    /// Key of the limit in the plan.
    pub key: &'static str,
    /// Usage after the migration.
    pub needed: u64,
    /// Current value of the limit.
    pub limit: u64,
}

/// Amounts of the resources that a tenant's quota limits.
#[derive(Deserialize)]
struct Amounts {
    bytes: u64,
    streams: u64,
    consumers: u64,
}

/// Response of the store to `USAGE`.
#[derive(Deserialize)]
struct Usage {
    #[serde(flatten)]
    used: Amounts,
    limits: Amounts,
}

impl Plan {
    /// Returns true if nothing is refused, and the tenant's limits are high enough.
    #[must_use]
    pub fn is_possible(&self) -> bool {
        self.streams.iter().all(|stream| stream.refused.is_empty())
            && self.needs.iter().all(|need| need.needed <= need.limit)
    }
}

impl Migration {
    /// Returns the forecast. It changes nothing on either side.
    ///
    /// # Errors
    /// [`MigrateError`].
    pub async fn plan(&mut self) -> Result<Plan, MigrateError> {
        let all = self.account.stream_names().await?;
        if let Some(unknown) =
            self.selection.only.iter().chain(&self.selection.skipped).find(|name| !all.contains(name))
        {
            return Err(MigrateError::UnknownStream(unknown.clone()));
        }
        let mut streams = Vec::new();
        for name in self.selected().await? {
            let stream = self.account.stream(&name).await?;
            streams.push(self.plan_stream(&stream).await?);
        }

        let Usage { mut used, limits } = self.target.request("the tenant's usage", "USAGE", Value::Null).await?;
        for stream in streams.iter().filter(|stream| stream.stage != Stage::Open) {
            used.bytes = used.bytes.saturating_sub(stream.stored_bytes).saturating_add(stream.bytes);
            used.streams += u64::from(stream.stage == Stage::New);
            used.consumers += stream.consumers;
        }
        let needs = vec![
            Need { key: "stream_bytes", needed: used.bytes, limit: limits.bytes },
            Need { key: "streams_max", needed: used.streams, limit: limits.streams },
            Need { key: "consumers_max", needed: used.consumers, limit: limits.consumers },
        ];
        let left_out = all.into_iter().filter(|name| self.selection.leaves_out(name)).collect();
        Ok(Plan { streams, left_out, needs })
    }

    async fn plan_stream(&mut self, stream: &Stream) -> Result<StreamPlan, MigrateError> {
        let consumers = self.account.consumers(stream).await?;
        let is_in_memory = stream.config.get("storage").is_some_and(|storage| storage == "memory");
        let saved_bytes =
            if is_in_memory { stream.state.messages.saturating_mul(MEMORY_STORE_SAVING_BYTES) } else { 0 };
        let mut plan = StreamPlan {
            stream: stream.name().to_owned(),
            stage: Stage::New,
            messages: stream.state.messages,
            bytes: stream.state.bytes.saturating_add(saved_bytes),
            consumers: consumers.len() as u64,
            refused: Vec::new(),
            changed: Vec::new(),
            is_too_far: false,
            notes: Vec::new(),
            stored_bytes: 0,
        };
        if !is_valid_name(stream.name()) {
            plan.refused.push("no stream of Glocal can have this name".to_owned());
            return Ok(plan);
        }
        let findings = self.target.check(stream, None).await?;
        plan.stored_bytes = findings.bytes;
        plan.stage = match findings.migration {
            None => Stage::New,
            Some(Marks { opened_at: None }) => Stage::Closed,
            Some(Marks { opened_at: Some(_) }) => return Ok(StreamPlan { stage: Stage::Open, ..plan }),
        };
        plan.add("", &stream.config, findings);
        if let Err(error) = check_readable(&self.account, stream) {
            plan.refused.push(error.to_string());
            plan.is_too_far = true;
        }
        for consumer in &consumers {
            let findings = self.target.check(stream, Some(consumer)).await?;
            plan.add(&format!("consumer {}: ", consumer.name), &consumer.config, findings);
        }
        Ok(plan)
    }
}

impl StreamPlan {
    /// Adds the store's findings about `config`. `owner` is the prefix of each line, and is empty for the stream.
    fn add(&mut self, owner: &str, config: &Map<String, Value>, findings: Findings) {
        self.refused.extend(findings.refused.iter().map(|reason| format!("{owner}{reason}")));
        let with_value = |key: &String| format!("{owner}{key} = {}", config.get(key).unwrap_or(&Value::Null));
        self.changed.extend(findings.changed.iter().map(with_value));
    }
}
