//! Describes in words, for the audit log, which rules, grants and revocations a tenant's administrator has added or
//! removed.

use std::collections::BTreeSet;

use glocal_core::access::bundle::Section;

/// Returns an item for each rule, grant and revocation that has come or gone.
pub(super) fn describe(old: &Section, new: &Section) -> Vec<String> {
    let tenant = &new.tenant;
    let (before, after) = (permissions(old), permissions(new));
    let mut items: Vec<_> = before.difference(&after).map(|one| format!("removed from {tenant}: {one}")).collect();
    items.extend(after.difference(&before).map(|one| format!("added to {tenant}: {one}")));
    if old.owner_only_replies != new.owner_only_replies {
        items.push(format!("changed owner_only_replies of {tenant} to {}", new.owner_only_replies));
    }
    items.extend(old.lacking(&new.revocations).map(|one| format!("revoked in {tenant}: {one}")));
    items
}

fn permissions(section: &Section) -> BTreeSet<String> {
    let grants = section.grants.iter().map(|grant| format!("grant {}: {grant}", grant.name));
    section.rules.iter().map(|rule| format!("rule {rule}")).chain(grants).collect()
}
