//! Gathers the clients whose publishes fail: all are refused, or they reach no stream and no subscriber.

use glocal_core::name::{Class, RawName};
use glocal_core::tenant::Tenant;

use super::super::facts::Publishers;
use super::View;

/// Returns the failing publishers of each tenant that has any.
pub(super) fn failing(view: &View<'_>) -> Vec<Publishers> {
    view.shown_tenants().filter_map(|tenant| of_tenant(view, tenant)).collect()
}

fn of_tenant(view: &View<'_>, tenant: &Tenant) -> Option<Publishers> {
    let publishers = &tenant.lines_so_far()?.publishers;
    let unreceived = publishers.unreceived(|subject| has_receiver_now(tenant, subject), view.now);
    let refused = publishers.refused(view.now);
    if unreceived.is_empty() && refused.is_empty() {
        return None;
    }
    Some(Publishers { tenant: tenant.id().to_string(), unreceived, refused })
}

/// Returns true if a subject certainly has a receiver now. A table that is not in sync assumes remote receivers for all
/// subjects.
fn has_receiver_now(tenant: &Tenant, subject: &[u8]) -> bool {
    let Ok(name) = RawName::parse(subject) else { return false };
    let found = tenant.table().find(Class::Ctrl, name, &tenant.section());
    let is_stored_here = found.homes.iter().any(|(broker, _)| broker.is_none());
    is_stored_here || found.is_stored_far || !found.sessions.is_empty() || (found.in_sync && found.has_receiver())
}
