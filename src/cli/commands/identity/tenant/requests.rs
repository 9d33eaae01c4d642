//! Checks the steps of a tenant file, and sends them to the home. The dry run and the apply use the same check, which
//! runs the home's own code.
//!
//! The home checks and applies all steps as one *set of changes*. A set has a limited size. The steps of a larger
//! one are sent one by one, in an order that has succeeded on a local copy of the home's settings, the *rehearsal*.

use std::time::Duration;

use glocal_client::{ErrorKind, PublishError, RequestError, StreamError};
use glocal_core::name::SiteName;
use glocal_settings::ConfigErrors;
use glocal_tenant::rehearsal::{Outcome, check_locally, encode, find_order, rehearsal};
use glocal_tenant::steps::{HomeState, Step, Steps};
use serde::Deserialize as _;
use serde_json::Value;

use crate::shared::streams::home::Home;
use crate::shared::terminal::failure::{rehint, with_hint};
use crate::shared::terminal::output::{complain, counted, escape};

/// Timeout for the refusal of an unknown site. A site that exists may be unreachable, and then does not respond.
const SITE_TIMEOUT: Duration = Duration::from_secs(2);

/// Mode in which checked steps are sent.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum SendMode {
    Together,
    /// One by one, in this order of indices into the list of steps.
    Singly(Vec<usize>),
}

/// Checks the steps without changing anything. With `asks_home`, the home does the check, which requires the
/// permissions for the steps.
pub(super) async fn check(home: &Home, held: &HomeState, all: &Steps, asks_home: bool) -> anyhow::Result<SendMode> {
    let steps = &all.steps;
    if steps.is_empty() {
        return Ok(SendMode::Singly(Vec::new()));
    }
    if asks_home {
        match send_set(home, steps, false).await {
            Err(error) if is_too_large(&error) => {}
            response => {
                let response = response.map_err(|error| refusal_of_set(home, steps, error))?;
                ensure_accepted(&Outcome::deserialize(response)?, steps)?;
                return Ok(SendMode::Together);
            }
        }
    }
    // The home has not checked the set, so the steps are checked on a local copy of its settings.
    let mut rehearsal = rehearsal(held, known_sites(home, all).await)?;
    let as_one_set = check_locally(&mut rehearsal, steps);
    if let Some(outcome) = &as_one_set {
        ensure_accepted(outcome, steps)?;
    }
    if as_one_set.is_none() || asks_home {
        let limitation = "the changes are too many for one request";
        let order = find_order(&mut rehearsal, steps).map_err(|errors| {
            with_hint(
                errors.into(),
                format!("{limitation}, so they are made one by one; split this change into two applies"),
            )
        })?;
        let risk = "your rights are checked only then, and a moved subject is without a stream for a moment";
        complain("note", &format!("{limitation}, so they are made one by one; {risk}"));
        return Ok(SendMode::Singly(order));
    }
    Ok(SendMode::Together)
}

/// Sends the steps. After a failure, prints the steps that have succeeded.
pub(super) async fn apply(home: &Home, steps: &[Step], way: &SendMode) -> anyhow::Result<()> {
    let mut made = Vec::new();
    let result = match way {
        SendMode::Together => apply_together(home, steps, &mut made).await,
        SendMode::Singly(order) => apply_singly(home, steps, order, &mut made).await,
    };
    if result.is_err() && !made.is_empty() {
        print_completed(made.iter().filter_map(|index| steps.get(*index)));
    }
    result
}

/// Prints the steps that an apply has completed before it failed.
pub(super) fn print_completed<'s>(steps: impl Iterator<Item = &'s Step>) {
    for line in steps.flat_map(|step| &step.lines) {
        complain("note", &format!("done: {}", escape(line.as_bytes())));
    }
    complain("note", "for the rest, remove the cause, and run the same command again");
}

async fn apply_together(home: &Home, steps: &[Step], made: &mut Vec<usize>) -> anyhow::Result<()> {
    let response = send_set(home, steps, true).await.map_err(|error| {
        let repeat = "the home may have made some of the changes: 'glocal tenant diff' shows the rest; run the same \
                      command again to apply them";
        let error = home.advised("the changes of the streams", error);
        rehint(error, |hint| Some(hint.map_or_else(|| repeat.to_owned(), |hint| format!("{hint}; {repeat}"))))
    })?;
    let outcome = Outcome::deserialize(response)?;
    made.clone_from(&outcome.made);
    Ok(ensure_accepted(&outcome, steps)?)
}

async fn apply_singly(home: &Home, steps: &[Step], order: &[usize], made: &mut Vec<usize>) -> anyhow::Result<()> {
    for (index, step) in order.iter().filter_map(|index| Some((*index, steps.get(*index)?))) {
        home.ask(&step.title, &step.request, step.body.clone()).await?;
        made.push(index);
    }
    Ok(())
}

/// Sends all steps as one set. The home applies them if `makes` is true, and otherwise only checks them.
async fn send_set(home: &Home, steps: &[Step], makes: bool) -> Result<Value, StreamError> {
    let (request, body) = encode(steps);
    home.streams.change_set(request, body, makes).await
}

fn is_too_large(error: &StreamError) -> bool {
    error.kind() == Some(ErrorKind::MessageTooLarge)
        || matches!(error, StreamError::Request(RequestError::Publish(PublishError::TooLarge { .. })))
}

fn refusal_of_set(home: &Home, steps: &[Step], error: StreamError) -> anyhow::Error {
    let is_denied = matches!(error, StreamError::Request(RequestError::Denied(_)));
    let about = match steps.first() {
        Some(first) if is_denied => &*first.title,
        _ => "the check of the streams",
    };
    home.advised(about, error)
}

/// Returns the sites that the steps refer to, except those that the home reports as unknown.
async fn known_sites(home: &Home, steps: &Steps) -> Vec<SiteName> {
    let mut known = Vec::new();
    for site in steps.stores.iter().filter_map(|store| SiteName::parse_store(store).ok()?) {
        let Ok(streams) = home.streams.at_site(site.as_str()) else { continue };
        let response = tokio::time::timeout(SITE_TIMEOUT, streams.api("USAGE", Value::Null)).await;
        if !matches!(response, Ok(Err(error)) if error.kind() == Some(ErrorKind::UnknownSite)) {
            known.push(site);
        }
    }
    known
}

/// Fails with the refusals of a set of changes, and prints how many refusals the home has omitted.
fn ensure_accepted(outcome: &Outcome, steps: &[Step]) -> Result<(), ConfigErrors> {
    if let more @ 1.. = outcome.omitted() {
        complain("note", &format!("the errors below leave out {}", counted(more as u64, "further table")));
    }
    outcome.require_success(steps)
}
