//! Has the steps of a tenant's file checked, and sends them. The dry run and the apply make the same check, and it is
//! the home's own code.
//!
//! The home checks and makes all steps as one *set of changes*. A home of release 0.8.0 knows no sets, and a set has a
//! limited size. The steps are then sent one by one, in an order that has worked on a copy of the home's settings, the
//! *rehearsal*.

use std::fmt::Write as _;
use std::time::Duration;

use glocal_client::{ErrorKind, PublishError, RequestError, StreamError};
use glocal_core::limits::MAX_PAYLOAD_BYTES_CEILING;
use glocal_core::name::SiteName;
use glocal_settings::{ConfigErrors, Problem};
use glocal_stream::keeper::{Quota, Rehearsal, Sites};
use serde::Deserialize;
use serde_json::{Value, json};

use super::steps::{Held, Step, Steps};
use crate::failure::{rehint, with_hint};
use crate::output::{complain, counted, escape};
use crate::stream::Home;

/// Longest wait for the refusal of an unknown site. A site that exists may be out of reach.
const SITE_PATIENCE: Duration = Duration::from_secs(2);

/// Way in which checked steps are sent.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Way {
    Together,
    /// One by one, with these positions in the list of steps.
    Singly(Vec<usize>),
}

/// Answer to a set of changes.
#[derive(Debug, Deserialize)]
struct Outcome {
    made: Vec<usize>,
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

/// Checks the steps, and changes nothing. With `asks_home`, that needs the rights for the steps.
pub(super) async fn check(home: &Home, held: &Held, all: &Steps, asks_home: bool) -> anyhow::Result<Way> {
    let steps = &all.steps;
    if steps.is_empty() {
        return Ok(Way::Singly(Vec::new()));
    }
    let mut limitation = "the home has a release before 0.9.0";
    if held.takes_sets() && asks_home {
        match send_set(home, steps, false).await {
            Err(error) if is_too_large(&error) => limitation = "the changes are too many for one request",
            answer => {
                Outcome::deserialize(answer.map_err(|error| refusal_of_set(home, steps, error))?)?.require(steps)?;
                return Ok(Way::Together);
            }
        }
    }
    let mut rehearsal = rehearsal(held, known_sites(home, all).await)?;
    if !check_locally(&mut rehearsal, steps)? || asks_home {
        let order = find_order(&mut rehearsal, steps).map_err(|errors| {
            with_hint(
                errors.into(),
                format!("{limitation}, so they are made one by one; split this change into two applies"),
            )
        })?;
        let risk = "your rights are checked only then, and a moved subject is without a stream for a moment";
        complain("note", &format!("{limitation}, so the changes are made one by one; {risk}"));
        return Ok(Way::Singly(order));
    }
    Ok(Way::Together)
}

/// Sends the steps. After a failure, it says which ones are done.
pub(super) async fn make(home: &Home, steps: &[Step], way: &Way) -> anyhow::Result<()> {
    let mut made = Vec::new();
    let result = match way {
        Way::Together => make_together(home, steps, &mut made).await,
        Way::Singly(order) => make_singly(home, steps, order, &mut made).await,
    };
    if result.is_err() && !made.is_empty() {
        tell_done(made.iter().filter_map(|index| steps.get(*index)));
    }
    result
}

/// Says what an apply has done before it has failed.
pub(super) fn tell_done<'s>(steps: impl Iterator<Item = &'s Step>) {
    for line in steps.flat_map(|step| &step.lines) {
        complain("note", &format!("done: {}", escape(line.as_bytes())));
    }
    complain("note", "for the rest, remove the cause, and run the same command again");
}

async fn make_together(home: &Home, steps: &[Step], made: &mut Vec<usize>) -> anyhow::Result<()> {
    let answer = send_set(home, steps, true).await.map_err(|error| {
        let repeat = "the home may have made some of the changes: 'glocal tenant diff' shows the rest; run the same \
                      command again to apply them";
        let error = home.advised("the changes of the streams", error);
        rehint(error, |hint| Some(hint.map_or_else(|| repeat.to_owned(), |hint| format!("{hint}; {repeat}"))))
    })?;
    let outcome = Outcome::deserialize(answer)?;
    made.clone_from(&outcome.made);
    Ok(outcome.require(steps)?)
}

async fn make_singly(home: &Home, steps: &[Step], order: &[usize], made: &mut Vec<usize>) -> anyhow::Result<()> {
    for (index, step) in order.iter().filter_map(|index| Some((*index, steps.get(*index)?))) {
        home.ask(&step.title, &step.request, step.body.clone()).await?;
        made.push(index);
    }
    Ok(())
}

async fn send_set(home: &Home, steps: &[Step], makes: bool) -> Result<Value, StreamError> {
    let (request, body) = encode(steps);
    home.streams.change_set(request, body, makes).await
}

/// Returns the request of a set, which is that of its first step, and its body.
fn encode(steps: &[Step]) -> (&str, String) {
    let mut body = String::new();
    for step in steps {
        // Writing to a string never fails.
        let _ = writeln!(body, "{} {}", step.request, step.body);
    }
    (steps.first().map_or("", |step| &step.request), body)
}

fn is_too_large(error: &StreamError) -> bool {
    error.kind() == Some(ErrorKind::MessageTooLarge)
        || matches!(error, StreamError::Request(RequestError::Publish(PublishError::TooLarge { .. })))
}

fn refusal_of_set(home: &Home, steps: &[Step], error: StreamError) -> anyhow::Error {
    let is_denied = matches!(error, StreamError::Request(RequestError::Denied(_)));
    let about = steps.first().filter(|_| is_denied).map_or("the check of the streams", |first| &first.title);
    home.advised(about, error)
}

/// Returns the sites that the steps name, without those that the home does not know.
async fn known_sites(home: &Home, steps: &Steps) -> Vec<SiteName> {
    let mut known = Vec::new();
    for site in steps.stores.iter().filter_map(|store| SiteName::parse_store(store).ok()?) {
        let Ok(streams) = home.streams.at_site(site.as_str()) else { continue };
        let answer = tokio::time::timeout(SITE_PATIENCE, streams.api("USAGE", Value::Null)).await;
        if !matches!(answer, Ok(Err(error)) if error.kind() == Some(ErrorKind::UnknownSite)) {
            known.push(site);
        }
    }
    known
}

/// Returns a copy of the home's settings. The streams and consumers that `held` lacks lower its limits.
pub(super) fn rehearsal(held: &Held, sites: Vec<SiteName>) -> anyhow::Result<Rehearsal> {
    let figure = |pointer: &str| held.usage.pointer(pointer).and_then(Value::as_u64);
    let limit = |key: &str, known: usize| {
        let unknown = figure(&format!("/{key}")).unwrap_or(0).saturating_sub(known as u64);
        let left = figure(&format!("/limits/{key}")).unwrap_or(u64::MAX).saturating_sub(unknown);
        u32::try_from(left).unwrap_or(u32::MAX)
    };
    let quota = Quota {
        bytes: figure("/limits/bytes").unwrap_or(u64::MAX),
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

/// Checks the steps as one set. Returns false if they are too many for that.
pub(super) fn check_locally(rehearsal: &mut Rehearsal, steps: &[Step]) -> Result<bool, ConfigErrors> {
    let (request, body) = encode(steps);
    let Ok(outcome) = Outcome::deserialize(rehearsal.check(request, body)) else { return Ok(false) };
    outcome.require(steps).map(|()| true)
}

/// Returns an order in which each step passes by itself.
pub(super) fn find_order(rehearsal: &mut Rehearsal, steps: &[Step]) -> Result<Vec<usize>, ConfigErrors> {
    let mut order = Vec::new();
    let mut waiting = Vec::from_iter(steps.iter().enumerate());
    loop {
        let before = order.len();
        let mut problems = Vec::new();
        waiting.retain(|(index, step)| {
            let answer = rehearsal.ask(&step.request, step.body.to_string());
            let refusal = answer.get("error").and_then(|error| Refusal::deserialize(error).ok());
            match &refusal {
                Some(refusal) => problems.push(refusal.at(step)),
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
    /// Fails with the refusals, each at the line of its table.
    fn require(&self, steps: &[Step]) -> Result<(), ConfigErrors> {
        if self.refused_total == 0 {
            return Ok(());
        }
        if let more @ 1.. = self.refused_total.saturating_sub(self.refused.len()) {
            complain("note", &format!("the errors below leave out {}", counted(more as u64, "further table")));
        }
        let problems = self.refused.iter().filter_map(|refusal| Some(refusal.at(steps.get(refusal.index)?)));
        Err(ConfigErrors::sorted(problems.collect()))
    }
}

impl Refusal {
    fn at(&self, Step { title, place, .. }: &Step) -> Problem {
        let advice = ErrorKind::of(self.code, self.err_code).and_then(advice).map(|advice| format!("; {advice}"));
        let cause = escape(self.description.as_bytes());
        let text = format!("{title}: {cause} ({}){}", self.err_code, advice.unwrap_or_default());
        Problem::new(place.place.clone(), place.path.clone(), text)
    }
}

/// Returns the next step after a refusal, in the words of the file.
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
