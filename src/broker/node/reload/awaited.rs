//! Tells operators which tenants still wait for their newer *section*, the tenant's part of the signed rules
//! (`glocal_core::access::bundle::HeldBundle`).

use std::collections::BTreeSet;

use glocal_core::limits::BUNDLE_AWAIT_SECONDS_MAX;
use glocal_os::clock::unix_now;
use glocal_protocol::bundle::AwaitedSection;

use crate::context::Context;

/// Time for which a section may be awaited before a broker logs it, in seconds: neighbours pass sections on within
/// moments.
const BUNDLE_AWAIT_NOTICE_SECONDS: i64 = 10;

/// Maximum number of tenants in one log line.
const NAMED: usize = 8;

/// Returns the tenants that await their newer sections.
#[must_use]
pub fn awaited(context: &Context) -> Vec<AwaitedSection> {
    let holding = context.reloader.holding();
    let config = context.config();
    let of = |section: glocal_core::access::bundle::Awaited<'_>| {
        let edges = config.edges.iter().filter(|edge| section.edges.contains(&edge.name));
        let carrying = edges.filter(|edge| edge.tenants.matches(section.tenant));
        AwaitedSection {
            tenant: section.tenant.to_string(),
            from: carrying.map(|edge| edge.peer.to_string()).collect(),
            until: section.until.0,
            in_force: !section.ended,
        }
    };
    holding.awaited().map(of).collect()
}

/// Logs awaited sections: each once, and once more when the old section has ended.
#[derive(Debug, Default)]
pub(super) struct Notices {
    logged: BTreeSet<Notice>,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Notice {
    tenant: String,
    in_force: bool,
}

impl Notices {
    pub(super) fn look(&mut self, context: &Context) {
        let sections = awaited(context);
        let now = unix_now().0;
        // Most sections arrive within a second after their head.
        let is_late = |of: &&AwaitedSection| now >= of.until - BUNDLE_AWAIT_SECONDS_MAX + BUNDLE_AWAIT_NOTICE_SECONDS;
        let late: Vec<_> = sections.iter().filter(is_late).collect();
        let key = |of: &AwaitedSection| Notice { tenant: of.tenant.clone(), in_force: of.in_force };
        let new: Vec<_> = late.iter().filter(|of| !self.logged.contains(&key(of))).collect();
        if let Some(first) = new.first() {
            let named = new.iter().take(NAMED).map(ToString::to_string).collect::<Vec<_>>().join(", ");
            let count = new.len();
            let more = if new.len() > NAMED { ", …" } else { "" };
            let tenant = &first.tenant;
            tracing::warn!(count, %tenant, "the bundle in force has newer rules that have not arrived: {named}{more}");
        }
        self.logged = late.into_iter().map(key).collect();
    }
}
