//! Queries the controller for the clients that an administrator has enrolled, and for gaps in the controller's records.

use std::collections::BTreeSet;

use glocal_core::name::{NodeId, TenantId};
use glocal_enroll::api::{self, Enrolled};

use crate::shared::control::actor::{Actor, call};

/// Result of the query to the controller.
pub(super) struct EnrolledClients {
    /// Clients that hold an unrevoked key, enrolled with one of the administrator's tokens.
    pub(super) names: BTreeSet<String>,
    /// Clients whose enroller is not known.
    pub(super) unknown: Vec<String>,
    /// Human-readable reasons why the list may be incomplete.
    pub(super) gaps: Vec<String>,
}

/// Returns the clients that the administrator `by` has enrolled. If `by` is `None`, the result contains only gaps.
pub(super) fn find(actor: &Actor, tenant: &TenantId, by: Option<&NodeId>) -> anyhow::Result<EnrolledClients> {
    let Enrolled { names, unknown, unrecorded_until, has_own_ca } = match actor {
        Actor::Operator(control) => {
            control.installation.as_owner(|| control.decide(|issuer| Ok(issuer.enrolled(tenant, by)?)))?
        }
        Actor::Administrator(options) => {
            let query = by.map(|by| format!("?region={}&name={}", by.region(), by.agent())).unwrap_or_default();
            let route = format!("{}{query}", api::ENROLLED);
            call(options, async |controller| controller.get(&route).await)?
        }
    };
    let mut gaps = Vec::new();
    if let Some(end) = unrecorded_until {
        gaps.push(format!(
            "the controller was restored, and knows a client that has joined after the backup only from its next renewal on; \
             such clients can work or renew until {end}"
        ));
    }
    // Tokens never issue certificates of the tenant's own CA, so this gap does not affect an administrator's clients.
    if has_own_ca && by.is_none() {
        gaps.push(format!("the controller does not know the clients of the own CA of '{tenant}'"));
    }
    Ok(EnrolledClients { names: names.into_iter().collect(), unknown, gaps })
}
