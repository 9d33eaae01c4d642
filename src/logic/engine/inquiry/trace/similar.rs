//! Finds subscription filters that resemble a subject, so that a *trace*, the dry run of a publish, can point out a
//! likely typing error.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;

use glocal_core::access::identity::Principal;
use glocal_core::name::{Filter, REPLY_TOKEN, RawName};
use glocal_core::policy::Read;
use glocal_core::tenant::Tenant;

use crate::limits::TRACE_SIMILAR_WORK_MAX;
use crate::shared::Shared;

/// Maximum number of similar subjects in a trace.
const TRACE_SIMILAR_MAX: usize = 5;
/// Maximum number of edits between a subject and a similar one.
const TRACE_EDITS_MAX: usize = 3;

/// Number of characters of a filter for which one more edit is tolerated.
const CHARS_PER_EDIT: usize = 10;

/// Work for visiting one subscription, in addition to the work for its characters.
const VISIT_WORK: usize = 20;
/// Work for one check of the policy, per rule of the tenant.
const RULE_WORK: usize = 10;

/// Returns the filters that are nearest to `name`, among those to which `reader` could subscribe itself. The search
/// stops after [`TRACE_SIMILAR_WORK_MAX`]. Reply subjects are omitted, because a client that knows one can forge
/// replies.
pub(super) fn filters(shared: &Shared, tenant: &Tenant, reader: &Arc<Principal>, name: RawName<'_>) -> Vec<String> {
    let policy = shared.policy();
    // A filter that already matches is no typing error: it belongs to an unreachable broker.
    let may_suggest = |text: &str| {
        let filter = Filter::qualify(tenant.id(), text.as_bytes());
        filter.is_ok_and(|filter| !filter.raw().matches(name) && policy.authorize(reader, Read(filter)).is_ok())
    };
    let policy_work = RULE_WORK * tenant.section().rules.len();
    let subject = name.as_str();

    let mut nearest = BTreeSet::new();
    let mut work = 0;
    tenant.table().walk(|filter, is_subscriber| {
        work += VISIT_WORK + filter.len() + subject.len();
        if is_subscriber
            && filter.split('.').next() != Some(REPLY_TOKEN)
            && let Some(edits) = edits(filter, subject, &mut work)
        {
            work += policy_work;
            if may_suggest(filter) {
                nearest.insert((edits, filter.to_owned()));
            }
            if nearest.len() > TRACE_SIMILAR_MAX {
                nearest.pop_last();
            }
        }
        if work < TRACE_SIMILAR_WORK_MAX { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    nearest.into_iter().map(|(_, filter)| filter).collect()
}

/// Replaces the wildcards of a filter by the subject's tokens at the same positions: `orders.*` and `odrers.new` give
/// `orders.new`.
fn fill_wildcards(filter: &str, subject: &str) -> String {
    let mut tokens = subject.split('.');
    let mut parts = Vec::new();
    for part in filter.split('.') {
        let token = tokens.next();
        parts.extend(if matches!(part, "*" | ">") { token } else { Some(part) });
        if part == ">" {
            parts.extend(tokens.by_ref());
        }
    }
    parts.join(".")
}

/// Returns the number of edits between a filter and a subject, if they are few for the filter's length. Wildcards and
/// the case of letters cost nothing.
fn edits(filter: &str, subject: &str, work: &mut usize) -> Option<usize> {
    let max = (1 + filter.len() / CHARS_PER_EDIT).min(TRACE_EDITS_MAX);
    let other = fill_wildcards(filter, subject);
    if subject.len().abs_diff(other.len()) > max {
        return None;
    }
    *work += subject.len() * other.len();
    let distance = strsim::osa_distance(&subject.to_lowercase(), &other.to_lowercase());
    if distance <= max { Some(distance) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcards_cost_no_edits() {
        for (filter, subject, wanted) in [
            ("orders.>", "ordres.eu.new", Some(1)),
            ("orders.*.new", "orders.eu.nwe", Some(1)),
            ("orders.>", "orders", Some(0)),
            ("orders.new", "ORDERS.new", Some(0)),
            ("images.*", "wages.may", None),
            ("invoices.>", "orders.new", None),
        ] {
            assert_eq!(edits(filter, subject, &mut 0), wanted, "{filter} {subject}");
        }
    }
}
