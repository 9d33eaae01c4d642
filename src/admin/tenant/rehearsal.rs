//! Validates the steps of an apply before they are sent. This *rehearsal* runs the home's own code on a local copy of
//! the home's settings.

use std::fmt::Write as _;

use glocal_client::ErrorKind;
use glocal_core::limits::MAX_PAYLOAD_BYTES_CEILING;
use glocal_core::name::SiteName;
use glocal_core::text::printable;
use glocal_settings::{ConfigErrors, Problem};
use glocal_stream::keeper::{Quota, Rehearsal, Sites};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::steps::{HomeState, Step};

/// The home's response to a set of changes.
#[derive(Debug, Deserialize)]
pub struct Outcome {
    /// Positions of the steps that the home has carried out.
    pub made: Vec<usize>,
    refused: Vec<Refusal>,
    refused_total: usize,
}

#[derive(Debug, Deserialize)]
struct Refusal {
    #[serde(default)]
    index: usize,
    code: u16,
    err_code: u64,
    description: String,
}

/// Encodes steps as one set of changes. Returns the request subject, which is that of the first step, and the body.
pub fn encode(steps: &[Step]) -> (&str, String) {
    let mut body = String::new();
    for step in steps {
        // Writing to a string never fails.
        let _ = writeln!(body, "{} {}", step.request, step.body);
    }
    (steps.first().map_or("", |step| &step.request), body)
}

/// Reason why the home's settings cannot be copied.
#[derive(Debug, thiserror::Error)]
pub enum RehearsalError {
    /// This release refuses a setting that the home has.
    #[error(transparent)]
    Refused(#[from] glocal_core::jetstream::ApiError),
    /// The configuration of a consumer is not a JSON object.
    #[error(transparent)]
    Malformed(#[from] serde_json::Error),
}

/// Returns a copy of the home's settings. The limits of the copy are lowered by the number of streams and consumers
/// that the home has but `held` lacks, and by the shares of MQTT.
pub fn rehearsal(held: &HomeState, sites: Vec<SiteName>) -> Result<Rehearsal, RehearsalError> {
    let figure = |pointer: &str| held.usage.pointer(pointer).and_then(Value::as_u64);
    let limit = |key: &str, known: usize| {
        let unknown = figure(&format!("/{key}")).unwrap_or(0).saturating_sub(known as u64);
        let left = figure(&format!("/limits/{key}")).unwrap_or(u64::MAX).saturating_sub(unknown);
        u32::try_from(left).unwrap_or(u32::MAX)
    };
    let mqtt_bytes = ["/limits/queued_bytes", "/limits/retained_bytes"].into_iter().filter_map(figure);
    let quota = Quota {
        bytes: mqtt_bytes.fold(figure("/limits/bytes").unwrap_or(u64::MAX), u64::saturating_sub),
        streams: limit("streams", held.streams.len()),
        consumers: limit("consumers", held.consumers.len()),
        payload_bytes: MAX_PAYLOAD_BYTES_CEILING,
        is_replicated: false,
        ignores_replicas: false,
        compresses: false,
    };
    let mut rehearsal = Rehearsal::new(quota, Sites { all: sites, ..Sites::default() });
    for config in held.streams.values() {
        rehearsal.add_stream(&json!(config))?;
    }
    for ((stream, _), config) in &held.consumers {
        rehearsal.add_consumer(stream, &serde_json::from_value(json!(config))?)?;
    }
    Ok(rehearsal)
}

/// Checks the steps as one set. Returns `None` if there are too many steps for one set.
pub fn check_locally(rehearsal: &mut Rehearsal, steps: &[Step]) -> Option<Outcome> {
    let (request, body) = encode(steps);
    Outcome::deserialize(rehearsal.check(request, body)).ok()
}

/// Returns an order in which each step succeeds as a separate request. Refused steps are retried until no step makes
/// progress.
pub fn find_order(rehearsal: &mut Rehearsal, steps: &[Step]) -> Result<Vec<usize>, ConfigErrors> {
    let mut order = Vec::new();
    let mut waiting = Vec::from_iter(steps.iter().enumerate());
    loop {
        let before = order.len();
        let mut problems = Vec::new();
        waiting.retain(|(index, step)| {
            let response = rehearsal.ask(&step.request, step.body.to_string());
            let refusal = response.get("error").and_then(|error| Refusal::deserialize(error).ok());
            match &refusal {
                Some(refusal) => problems.push(refusal.to_problem(step)),
                None => order.push(*index),
            }
            refusal.is_some()
        });
        if waiting.is_empty() {
            return Ok(order);
        }
        if order.len() == before {
            return Err(ConfigErrors::sorted(problems));
        }
    }
}

impl Outcome {
    /// Returns the number of refusals that the home has omitted from its response.
    pub const fn omitted(&self) -> usize {
        self.refused_total.saturating_sub(self.refused.len())
    }

    /// Fails with the refusals, each at the line of its table.
    pub fn require_success(&self, steps: &[Step]) -> Result<(), ConfigErrors> {
        if self.refused_total == 0 {
            return Ok(());
        }
        let problems = self.refused.iter().filter_map(|refusal| Some(refusal.to_problem(steps.get(refusal.index)?)));
        Err(ConfigErrors::sorted(problems.collect()))
    }
}

impl Refusal {
    fn to_problem(&self, Step { title, place, .. }: &Step) -> Problem {
        let advice = ErrorKind::of(self.code, self.err_code).and_then(advice).map(|advice| format!("; {advice}"));
        let cause = printable(self.description.as_bytes());
        let text = format!("{title}: {cause} ({}){}", self.err_code, advice.unwrap_or_default());
        Problem::new(place.location.clone(), place.path.clone(), text)
    }
}

/// Returns advice for a refusal, in terms of the tenant file.
const fn advice(kind: ErrorKind) -> Option<&'static str> {
    Some(match kind {
        ErrorKind::TooManyStreams | ErrorKind::TooManyConsumers | ErrorKind::NoStorage => {
            "'glocal stream usage' shows the quotas, which the operator can raise"
        }
        ErrorKind::QueueNotUnique | ErrorKind::QueueFilterNotUnique => {
            "each consumer of a queue needs subjects of its own, including consumers that are not in the file"
        }
        ErrorKind::BackoffTooLong => "deliveries must be at least the number of leases",
        ErrorKind::MirrorFixed => "a mirror's origin cannot be changed, so choose another name",
        ErrorKind::NotPermitted => "your permissions come from the current rules, not from the rules in the file",
        _ => return None,
    })
}
