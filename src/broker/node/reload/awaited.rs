//! Reports which tenants still wait for their newer *section*, the tenant's part of the signed rules
//! (`glocal_core::access::bundle::HeldBundle`).

use std::collections::BTreeSet;

use glocal_core::limits::BUNDLE_AWAIT_SECONDS_MAX;
use glocal_os::clock::unix_now;
use glocal_protocol::bundle::AwaitedSection;

use crate::context::Context;

/// Time for which a section may be awaited before a broker logs it, in seconds. Neighbours normally pass sections on
/// much sooner.
const BUNDLE_AWAIT_NOTICE_SECONDS: i64 = 10;

/// Maximum number of tenants in one log line.
const LOGGED_TENANTS_MAX: usize = 8;

/// Returns the tenants that await their newer sections.
#[must_use]
pub fn awaited(context: &Context) -> Vec<AwaitedSection> {
    let holding = context.reloader.holding();
    let config = context.config();
    let describe = |section: glocal_core::access::bundle::Awaited<'_>| {
        let edges = config.edges.iter().filter(|edge| section.edges.contains(&edge.name));
        let carrying = edges.filter(|edge| edge.tenants.matches(section.tenant));
        AwaitedSection {
            tenant: section.tenant.to_string(),
            from: carrying.map(|edge| edge.peer.to_string()).collect(),
            until: section.until.0,
            in_force: !section.ended,
        }
    };
    holding.awaited().map(describe).collect()
}

/// Logs each awaited section once, and once more when the old section has expired.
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
    /// Logs the late sections that were not logged before.
    pub(super) fn log_late_sections(&mut self, context: &Context) {
        let sections = awaited(context);
        let now = unix_now().0;
        // Most sections arrive within a second after their head.
        let is_late =
            |section: &&AwaitedSection| now >= section.until - BUNDLE_AWAIT_SECONDS_MAX + BUNDLE_AWAIT_NOTICE_SECONDS;
        let late: Vec<_> = sections.iter().filter(is_late).collect();
        let key = |section: &AwaitedSection| Notice { tenant: section.tenant.clone(), in_force: section.in_force };
        let new: Vec<_> = late.iter().filter(|section| !self.logged.contains(&key(section))).collect();
        if let Some(first) = new.first() {
            let named = new.iter().take(LOGGED_TENANTS_MAX).map(ToString::to_string).collect::<Vec<_>>().join(", ");
            let count = new.len();
            let more = if new.len() > LOGGED_TENANTS_MAX { ", …" } else { "" };
            let tenant = &first.tenant;
            tracing::warn!(count, %tenant, "the bundle in force has newer rules that have not arrived: {named}{more}");
        }
        self.logged = late.into_iter().map(key).collect();
    }
}
