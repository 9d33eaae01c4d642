//! Orders problems so that a list can be cut anywhere: by severity, and then in turns. No tenant, cause or client with
//! many problems can push the only problem of another far down.

use std::collections::BTreeMap;

use glocal_protocol::problems::Problem;

/// Returns the problems in their order.
pub(super) fn fair(problems: Vec<Problem>) -> Vec<Problem> {
    // Each pass keeps the turns of the one before within its own groups.
    let problems = in_turns(problems, |one| (one.level, party(one), one.reason, owner(one)));
    let problems = in_turns(problems, |one| (one.level, party(one), one.reason));
    let mut problems = in_turns(problems, |one| (one.level, party(one)));
    problems.sort_by_key(|one| one.level);
    problems
}

/// Returns the one other broker that a problem is about, or else its tenant. A broker chooses the tenants in its report
/// by itself, so these must not give it more turns.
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
fn in_turns<G: Ord>(problems: Vec<Problem>, group: impl Fn(&Problem) -> G) -> Vec<Problem> {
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
