//! Takes memory back from sessions whose `live` messages pile up, before other sessions run out of it.
//!
//! A session cannot drop single `live` messages, so it gives memory back only by being closed. The sessions that have
//! been stalled longest go first, and only while their tenant exceeds its limit. They are closed at once if the memory
//! is needed: by their own tenant, whose overdraft is running out, or by a tenant that is within its share. Otherwise
//! they have [`SLOW_CONSUMER_MS_MAX`] to read again.

use std::sync::atomic::Ordering;

use glocal_core::count::Drop as DropReason;
use glocal_core::keys::TenantKey;
use glocal_core::limits::SLOW_CONSUMER_MS_MAX;
use glocal_core::queue::session::SessionHandle;
use glocal_core::tenant::Tenant;
use glocal_core::time::Time;

use crate::shared::Shared;

/// Pause after a search of all tenants that has not ended the shortage, in milliseconds. It limits the work of the
/// tenants that search.
const FRUITLESS_PAUSE_MS: u64 = 100;

/// Frees memory if a session that has just got messages will soon lack it.
#[cold]
pub(crate) fn for_session(shared: &Shared, session: &SessionHandle, now: Time) {
    let Some(account) = session.account() else { return };
    if !account.exceeds_limit() {
        from_other_tenants(shared, now);
    } else if account.is_overdraft_low()
        && let Some(tenant) = shared.tenant(session.principal().tenant().as_str())
    {
        cut_stalled(shared, &tenant, 0, now);
    }
}

/// Frees memory if a tenant that has just added to the backlog of an edge will soon lack it.
#[cold]
pub(crate) fn for_edge(shared: &Shared, tenant: TenantKey, now: Time) {
    if shared.tenants().by_key(tenant).is_some_and(|tenant| !tenant.memory().exceeds_limit()) {
        from_other_tenants(shared, now);
    }
}

/// Ends a shortage of the whole broker, at the expense of the tenants that exceed their shares.
fn from_other_tenants(shared: &Shared, now: Time) {
    let tenants = shared.tenants();
    let pool = tenants.memory();
    if !pool.is_short() || now.0 < shared.reclaim_paused_until.load(Ordering::Relaxed) {
        return;
    }
    for other in tenants.iter() {
        cut_stalled(shared, other, 0, now);
    }
    if pool.is_short() {
        for link in shared.links().iter() {
            link.inbox().with(|lanes| lanes.shed(&tenants));
        }
    }
    if pool.is_short() {
        shared.reclaim_paused_until.store(now.plus_millis(FRUITLESS_PAUSE_MS).0, Ordering::Relaxed);
    }
}

/// Brings tenants back within their limits, at the expense of sessions that have stopped reading. Called about once a
/// second.
pub(crate) fn tick(shared: &Shared, now: Time) {
    for tenant in shared.tenants().iter() {
        cut_stalled(shared, tenant, SLOW_CONSUMER_MS_MAX, now);
    }
}

/// Cuts the lanes that exceed their share and have not been read for `stalled_ms`, until the tenant is within its
/// limit.
fn cut_stalled(shared: &Shared, tenant: &Tenant, stalled_ms: u64, now: Time) {
    let account = tenant.memory();
    if !account.exceeds_limit() {
        return;
    }

    let share_bytes = account.stalled_holder_max();
    let mut stalled = Vec::new();
    for session in shared.session_registry.handles(tenant.key().own(), |_| true) {
        if let Some(read_at) = session.inbox().with(|lanes| lanes.shrink_to_share(share_bytes, now))
            && now.micros_since(read_at) / 1_000 >= stalled_ms
        {
            stalled.push((read_at, session));
        }
    }
    stalled.sort_by_key(|(read_at, _)| *read_at);

    for (_, session) in stalled {
        if !account.exceeds_limit() {
            break;
        }
        session.inbox().with(|lanes| lanes.cut(DropReason::Memory));
        session.on_cut();
    }
}
