//! Isolation matrix: every operation, with own, foreign, granted and malformed names, in all roles, protocols and
//! naming modes, and over 0 to 3 hops. Each cell has a message that must arrive or must not.
//!
//! `run/tests/isolation_matrix_test.sh` starts it with other cells. [`oracle`] has the expected results. [`effects`]
//! has the cells for headers and stored messages, [`devices`] those for MQTT, and [`calls`] those for requests under a
//! grant.
//!
//! tier: complete

use std::collections::BTreeMap;

use self::actor::Outcome;
use self::cells::{Cell, Operation};
use self::oracle::{answered, published, subscribed};
use self::stage::{Stage, samples};
use crate::support::node::Mode;

mod actor;
mod calls;
mod cells;
pub(crate) mod devices;
mod effects;
pub(crate) mod entry;
mod oracle;
mod stage;
mod tiers;

/// Number of cells in a normal run.
const CELLS: usize = 500;
/// Number of cells that are tried at the same time.
const BATCH: usize = 2_000;

/// Returns the outcome that the tables demand.
fn expected(cell: &Cell, samples: &[String]) -> Outcome {
    let mode = cell.mode;
    let role = cell.role;
    match cell.operation {
        Operation::Publish(class, text) => {
            Outcome { arrived: published(mode, role, class, text).into_iter().collect(), ..Outcome::default() }
        }
        Operation::Subscribe { text, .. } => {
            let heard = subscribed(mode, role, text, samples);
            Outcome { accepted: heard.is_some(), heard: heard.into_iter().flatten().collect(), ..Outcome::default() }
        }
        Operation::Request(request) => {
            let number = answered(mode, role, *request).then(|| cell.number.to_string());
            Outcome { heard: number.into_iter().collect(), ..Outcome::default() }
        }
    }
}

/// Returns a description of the difference between both outcomes, if there is one.
fn difference(cell: &Cell, expected: &Outcome, found: &Outcome) -> Option<String> {
    if let Operation::Request(_) = cell.operation {
        // A refused request reaches nobody, and a client that may send it gets its answer.
        let is_right = found.heard == expected.heard && found.arrived.is_empty() == expected.heard.is_empty();
        return (!is_right).then(|| format!("arrived at {:?}, answers {:?}", found.arrived, found.heard));
    }
    let leaks = found.arrived.difference(&expected.arrived).chain(found.heard.difference(&expected.heard));
    let lost = expected.arrived.difference(&found.arrived).chain(expected.heard.difference(&found.heard));
    let (leaks, lost): (Vec<_>, Vec<_>) = (leaks.collect(), lost.collect());
    let text = match (found.accepted, expected.accepted) {
        (true, false) => "accepted, ",
        (false, true) => "refused, ",
        _ => "",
    };
    (found != expected).then(|| format!("{text}leaked {leaks:?}, lost {lost:?}"))
}

/// Tries the cells. Prints each failure, and totals for each mode. Returns the number of failures.
async fn try_cells(cells: Vec<Cell>, mut stage: Stage) -> usize {
    let mut modes: BTreeMap<Mode, Vec<(Cell, Outcome)>> = BTreeMap::new();
    let samples = samples();
    let mut failures = 0;
    for cell in cells {
        let expected = expected(&cell, &samples);
        modes.entry(cell.mode).or_default().push((cell, expected));
    }
    for (mode, cells) in modes {
        stage.enter(mode).await;
        let before = failures;
        for batch in cells.chunks(BATCH) {
            let outcomes = stage.try_all(batch).await;
            for (cell, expected) in batch {
                let found = outcomes.get(&cell.number).cloned().unwrap_or_default();
                if let Some(text) = difference(cell, expected, &found) {
                    println!("FAIL  {cell}: {text}\n      run/tests/isolation_matrix_test.sh --cell {}", cell.number);
                    failures += 1;
                }
            }
        }
        println!("{:<12} {:>6} cells, {} failed", format!("{mode:?}"), cells.len(), failures - before);
    }
    failures
}

/// Returns a number from the environment.
fn setting(name: &str, default: usize) -> usize {
    std::env::var(name).map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{name} is no number: {text}")))
}

#[tokio::test(flavor = "multi_thread")]
async fn no_message_leaks_and_none_is_refused_without_reason() {
    let cells = cells::all();
    let count = setting("MATRIX_CELLS", CELLS);
    let seed = setting("MATRIX_SEED", 1);
    let cells = match setting("MATRIX_CELL", 0) {
        0 => cells::choose(cells, count, seed as u64),
        number => vec![cells[number - 1].clone()],
    };
    let stage = Stage::start(&std::env::var("MATRIX_GUARDS_OFF").unwrap_or_default()).await;
    let failures = try_cells(cells, stage).await;
    assert_eq!(failures, 0, "cells failed, seed {seed}");
}
