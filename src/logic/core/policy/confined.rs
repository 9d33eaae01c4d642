//! Refuses operations at a confined broker if the brokers outside its region would drop their messages.
//!
//! The outside brokers give the region only the permissions of the tenant's clients in that region, and trust no role
//! that it claims. Grants and superusers can exceed these permissions. Without this check, a publish beyond them would
//! be acknowledged and then dropped, and a subscription would receive nothing. The check serves honest clients;
//! security does not depend on it.

use super::{Operation, Permit, Policy, Rule};
use crate::access::identity::{Principal, Role};
use crate::deny::{Access, Deny};

impl Policy {
    /// Checks an operation that a grant or the role of a superuser has permitted.
    #[inline(never)]
    pub(super) fn check_confinement<O: Operation>(&self, permit: &Permit<O>) -> Result<(), Deny> {
        let Some((tenant, name)) = permit.tenant().zip(self.region.as_ref()) else { return Ok(()) };
        let section = tenant.section();
        let Some(region) = section.confined_region(name) else { return Ok(()) };

        let client: &Principal = &permit.principal;
        // True if the operation would also be allowed to an ordinary client, as which the outside brokers treat it.
        let needs_no_role = || permit.object.decide(self, &client.clone().with_role(Role::Tenant)).is_ok();
        let works = match permit.rule {
            // The broker admits only the tenant's clients of its region. A client of another region can only appear in
            // a trace.
            Rule::Own => client.region() != Some(name) || needs_no_role(),
            Rule::Superuser if O::ACCESS == Access::Write => needs_no_role() && permit.object.works_in(region, client),
            _ => permit.object.works_in(region, client),
        };
        if works { Ok(()) } else { Err(Deny::ConfinedTenant) }
    }
}
