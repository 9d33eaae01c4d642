//! Queries the controller for the clients that it has enrolled.

use glocal_enroll::Chain;
use glocal_enroll::api::{self, ClientInfo};
use glocal_fabric::words::join_first_few;

use super::actor::{Actor, call};
use super::controller::tenant_id;
use crate::shared::terminal::failure::usage;
use crate::shared::terminal::output::complain;

/// Returns the clients that `actor` may see, optionally only those of one tenant.
pub(crate) fn list(actor: &Actor, tenant: Option<&str>) -> anyhow::Result<Vec<ClientInfo>> {
    match actor {
        Actor::Administrator(options) => {
            let own = Chain::of(options).map(|chain| chain.name().tenant.clone());
            if let Some(tenant) = tenant
                && let Ok(own) = own
                && tenant != own.as_str()
            {
                let text = format!("this context is of '{own}', and cannot list the clients of '{tenant}'");
                return Err(usage(text, "the operator sees all tenants, on the controller's machine"));
            }
            call(options, async |controller| controller.get(api::CLIENTS).await)
        }
        Actor::Operator(control) => control.installation.as_owner(|| {
            control.decide(|issuer| {
                let tenant = tenant.map(|name| tenant_id(issuer.plan, name)).transpose()?;
                Ok(issuer.clients(tenant.as_ref())?)
            })
        }),
    }
}

/// Warns about clients that their tenant's *rules for fleets*, which have placeholders such as `{agent}`, do not
/// confine to private subjects. `advice` is appended to the warning about clients that no rule covers.
pub(crate) fn warn_of_confinement<'c>(clients: impl Iterator<Item = &'c ClientInfo> + Clone, advice: &str) {
    let unconfined = |client: &ClientInfo| Some(format!("{} ({})", client.name, client.unconfined.as_ref()?));
    let free = join_first_few(clients.clone().filter_map(unconfined));
    if !free.is_empty() {
        complain("warning", &format!("no rule for a fleet confines {free}; {advice}"));
    }
    let twins =
        join_first_few(clients.filter_map(|client| Some(format!("{} and {}", client.name, client.twin.as_ref()?))));
    if !twins.is_empty() {
        complain(
            "warning",
            &format!("{{agent}} gives the same names to {twins}; choose another name, or add {{region}} to the rules"),
        );
    }
}
