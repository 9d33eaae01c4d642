//! Orders problems so that a list can be truncated fairly at any point: by severity, and then round-robin. A tenant,
//! cause or client with many problems cannot push the only problem of another far down.

use std::collections::BTreeMap;

use glocal_protocol::problems::Problem;

/// Returns the problems in their fair order.
pub(super) fn fair(problems: Vec<Problem>) -> Vec<Problem> {
    // Interleave from the finest grouping to the coarsest. Each pass is stable, so it keeps the previous order within
    // its groups.
    let problems = interleave(problems, |problem| (problem.level, party(problem), problem.reason, owner(problem)));
    let problems = interleave(problems, |problem| (problem.level, party(problem), problem.reason));
    let mut problems = interleave(problems, |problem| (problem.level, party(problem)));
    problems.sort_by_key(|problem| problem.level);
    problems
}

/// Returns the single other broker that a problem concerns, or else its tenant. A broker chooses which tenants its
/// report names, so naming more tenants must not give it more turns.
fn party(problem: &Problem) -> Option<String> {
    match problem.brokers.as_slice() {
        [broker] => Some(broker.clone()),
        _ => problem.tenant.clone(),
    }
}

fn owner(problem: &Problem) -> Option<String> {
    problem.clients.first().or(problem.stream.as_ref()).cloned()
}

/// Returns the first problem of each group, then the second of each, and so on.
fn interleave<G: Ord>(problems: Vec<Problem>, group: impl Fn(&Problem) -> G) -> Vec<Problem> {
    let mut counts = BTreeMap::<G, usize>::new();
    let mut ranked = Vec::with_capacity(problems.len());
    for problem in problems {
        let count = counts.entry(group(&problem)).or_default();
        *count += 1;
        ranked.push((*count, problem));
    }
    ranked.sort_by_key(|(turn, _)| *turn);
    ranked.into_iter().map(|(_, problem)| problem).collect()
}
