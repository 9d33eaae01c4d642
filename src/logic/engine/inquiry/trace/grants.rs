//! Explains *grants*, the permissions that one tenant gives to another, in a *trace*, the dry run of a publish.
//!
//! The holder of a grant learns its permissions, and nothing about the subscribers of the granting tenant. An
//! administrator learns which grants let other tenants read the subject or send requests to it.

use glocal_core::access::bundle::{Grant, GrantAccess};
use glocal_core::name::RawName;
use glocal_core::policy::{Permit, Rule, Write};

use super::{Step, Tracer};
use crate::deliver::unreached::Missed;
use crate::inquiry::Rank;
use crate::limits::{CALL_MS, TRACE_LISTED_MAX};

/// Note for a refused subject of another tenant. It must not reveal whether that tenant exists.
pub(super) const MISSING_GRANT_NOTE: &str =
    "another tenant's name needs a grant of that tenant, and a broker that serves both tenants; no grant covers '$JS.'";

/// Explains the refusal of a granted subject by the rules of the publisher's own tenant.
pub(super) fn describe_missing_rule(grantor: &str) -> String {
    format!(
        "{grantor} has granted this name, but the rules of the publisher's tenant refuse it; they need an allow rule \
         with from = \"{grantor}\", and no such deny rule"
    )
}

impl Tracer<'_> {
    /// Explains a permitted publish to a subject of another tenant.
    pub(super) fn explain_foreign(&self, permit: &Permit<Write<'_>>, step: &mut Step) {
        let path_hidden = "the publish is allowed, but the name is not the tenant's own, so its way is not shown";
        let (Rule::Grant(name), Some(owner)) = (permit.rule(), permit.tenant()) else {
            step.stop("other-tenant", path_hidden.to_owned());
            return;
        };
        let raw = permit.object().0.raw();
        let id = owner.id();
        match owner.section().request_grant(permit.principal().tenant(), raw) {
            Some(grant) => {
                let name = &grant.name;
                let seconds = CALL_MS / 1_000;
                let text = format!(
                    "the grant '{name}' of {id} allows this request, and its first answer within {seconds} s comes back through this broker"
                );
                step.stop("other-tenant", text);
                step.notes.push(format!(
                    "request and answer use the edges of {id}; if no answer comes, ask {id} to trace '{}' from this broker",
                    raw.as_str()
                ));
            }
            None => {
                step.stop("other-tenant", path_hidden.to_owned());
                step.notes.push(format!(
                    "the grant '{name}' carries no answers; requests and confirmed publishes need one with access = \"request\""
                ));
            }
        }
        if Missed::under_grant(self.shared, owner, owner.table().routes()).is_some() {
            step.stop("edge-down", format!("the home of {id} is out of reach, so its streams store nothing from here"));
        }
    }

    /// Lists for an administrator the grants with which other tenants may read or call the subject. The subscribers of
    /// these tenants are not shown.
    pub(super) fn list_grants(&self, name: RawName<'_>, step: &mut Step) {
        if self.asker.rank != Rank::Administrator {
            return;
        }
        let section = self.tenant.section();
        let valid = section.grants.iter().filter(|grant| !grant.has_expired(self.date));
        let receives = |access: GrantAccess| access.subscribes() || access == GrantAccess::Request;
        let matching = valid.filter(|grant| receives(grant.access) && grant.filter.matches(name));
        for Grant { name, tenant, access, .. } in matching.clone().take(TRACE_LISTED_MAX) {
            step.notes.push(if *access == GrantAccess::Request {
                format!("the grant '{name}' lets {tenant} send requests to this name; each gets the first answer")
            } else {
                format!(
                    "the grant '{name}' lets {tenant} read this name; only operators and superusers see its subscribers"
                )
            });
        }
        let more = matching.skip(TRACE_LISTED_MAX).count();
        if more > 0 {
            step.notes.push(format!("{more} more grants cover this name; 'glocal tenant show' lists all"));
        }
    }
}
