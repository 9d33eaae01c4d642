//! Hints for failed requests to another tenant's subjects, which need a *grant*: a permission from that tenant.

use glocal_client::{Client, Denied};
use glocal_core::deny::Deny;
use glocal_core::text::shell_word;

/// Returns the tenant of a qualified subject, unless it is the client's own tenant.
pub(crate) fn owner<'s>(client: &Client, subject: &'s str) -> Option<&'s str> {
    let tenant = subject.strip_prefix("T.")?.split('.').next()?;
    if tenant == client.whoami().tenant { None } else { Some(tenant) }
}

/// Returns a hint for a refused request to `subject`, if `subject` is a qualified name.
pub(crate) fn refusal_hint(subject: &str, denied: &Denied) -> Option<String> {
    if !subject.starts_with("T.") {
        return None;
    }
    let reason = Deny::ALL.iter().find(|reason| reason.code() == denied.code)?;
    let hint = match reason {
        Deny::UnknownClass => {
            "a qualified name is T.<tenant>.<class>.<name>; the classes are live, tele, ctrl and bulk"
        }
        // The request's subject was allowed, but its reply subject was refused.
        Deny::CrossTenant if denied.subject != subject => {
            "the grant for this subject does not allow responses; ask its owner for one with access = \"request\""
        }
        Deny::CrossTenant => {
            "this needs a valid grant from the other tenant, and a broker that serves both tenants; check the \
             tenant's name, too"
        }
        Deny::DenyList | Deny::NotInAllowList => {
            "the rules of your own tenant refuse this; a rule covers another tenant's subjects if it has from = \"TENANT\""
        }
        Deny::ConfinedTenant => {
            "connect to a broker outside the other tenant's sites, such as its home; docs/concepts/paths.md says what works at a site"
        }
        Deny::SealedElsewhere => "connect to a broker that is a member of the sealed tenant",
        _ => return None,
    };
    Some(hint.to_owned())
}

/// Returns a hint for a request to another tenant that got no response.
pub(crate) fn timeout_hint(owner: &str, subject: &str) -> String {
    let trace = shell_word(subject);
    format!(
        "{owner} may have received it, or has no responder for this subject; 'glocal trace {trace}' shows your grant"
    )
}
