//! Describes, for the audit log, which rules, grants and revocations a tenant's administrator has added or removed.

use std::collections::BTreeSet;

use glocal_core::access::bundle::Section;

/// Returns an audit item for each rule, grant and revocation that was added or removed.
pub(super) fn describe(old: &Section, new: &Section) -> Vec<String> {
    let tenant = &new.tenant;
    let before = permissions(old);
    let after = permissions(new);
    let mut items: Vec<_> =
        before.difference(&after).map(|permission| format!("removed from {tenant}: {permission}")).collect();
    items.extend(after.difference(&before).map(|permission| format!("added to {tenant}: {permission}")));
    if old.owner_only_replies != new.owner_only_replies {
        items.push(format!("changed owner_only_replies of {tenant} to {}", new.owner_only_replies));
    }
    items.extend(
        old.missing_revocations(&new.revocations).map(|revocation| format!("revoked in {tenant}: {revocation}")),
    );
    items
}

/// Returns the text of each rule and grant of a section.
fn permissions(section: &Section) -> BTreeSet<String> {
    let grants = section.grants.iter().map(|grant| format!("grant {}: {grant}", grant.name));
    section.rules.iter().map(|rule| format!("rule {rule}")).chain(grants).collect()
}
