//! Chooses the name of a *site*, a tenant's further stream store on one broker, and describes a site as text and as
//! JSON.

use glocal_core::access::bundle::Site;
use glocal_core::name::{NodeId, SiteName};
use glocal_fabric::plan::{TenantPlan, site_name};
use glocal_settings::human::show_size;
use serde_json::{Value, json};

use crate::shared::terminal::failure::usage;

/// Returns the name for a site: the `given` name, else its current name, else the name of its broker's region.
pub(crate) fn name_of(
    tenant: Option<&TenantPlan>,
    broker: &NodeId,
    given: Option<&SiteName>,
) -> anyhow::Result<SiteName> {
    let known = tenant.and_then(|tenant| tenant.site_at(broker)).map(|site| &site.name);
    match given.or(known) {
        Some(name) => Ok(name.clone()),
        None => site_name(broker.region().as_str())
            .map_err(|error| usage(error.to_string(), "give the site a name with --as")),
    }
}

/// Returns the broker and the quotas of a site as text.
pub(crate) fn describe(Site { terms, .. }: &Site) -> String {
    let size = show_size(terms.stream_bytes);
    format!("on {}, at most {size}, {} streams, {} consumers", terms.home, terms.streams_max, terms.consumers_max)
}

/// Returns the name, the broker and the quotas of a site as JSON.
pub(crate) fn document(Site { name, terms }: &Site) -> Value {
    json!({
        "name": name.as_str(),
        "broker": terms.home.to_string(),
        "stream_bytes": terms.stream_bytes,
        "streams_max": terms.streams_max,
        "consumers_max": terms.consumers_max,
    })
}
