//! Forecasts how long a *site*, a tenant's further stream store, can work while it is disconnected: until its quotas or
//! its disk are full, or its bundle or its certificate expire.

use std::time::Duration;

use glocal_core::limits::BUNDLE_GRACE_SECONDS;
use glocal_core::name::TenantId;
use glocal_core::tenant::Tenant;
use glocal_core::time::Time;
use glocal_host::SiteBytes;
use glocal_protocol::status::{Outlook, SiteOutlook};
use glocal_store::DiskUse;

use crate::context::Context;
use crate::context::home::growth::{Growth, Rate, seconds_until_full};

/// Time for which a report waits for a busy store. It is well below the deadline of the request.
const STORE_TIMEOUT: Duration = Duration::from_secs(1);

/// Sizes of the store at one time.
#[derive(Debug, Default)]
struct Sizes {
    /// Stored bytes of each site, or `None` if the home's task has not responded.
    sites: Option<SiteBytes>,
    disk: Option<DiskUse>,
}

/// Returns the forecast for one tenant or for all, or `None` if this broker is not a site of any of them.
pub(super) async fn outlook(context: &Context, only: Option<&TenantId>) -> Option<Outlook> {
    if context.streams.has_database() || !is_site(context, only) {
        return None;
    }
    let sizes = measure(context).await;
    let context = context.clone();
    // The work grows with the number of tenants, so it stays outside the threads of sessions.
    let mut outlook = tokio::task::spawn_blocking(move || report(&context, &sizes)).await.ok()?;
    outlook.sites.retain(|site| only.is_none_or(|only| only.as_str() == site.tenant));
    Some(outlook)
}

fn is_site(context: &Context, only: Option<&TenantId>) -> bool {
    let trust = context.trust();
    let mut shown = trust.bundle().sections().filter(|section| only.is_none_or(|only| *only == section.tenant));
    shown.any(|section| section.store_at(trust.node()).is_some_and(|store| store.site.is_some()))
}

async fn measure(context: &Context) -> Sizes {
    let sites = tokio::time::timeout(STORE_TIMEOUT, context.streams.site_bytes());
    let disk = tokio::time::timeout(STORE_TIMEOUT, context.streams.store().disk_use());
    let (sites, disk) = tokio::join!(sites, disk);
    Sizes { sites: sites.ok().flatten(), disk: disk.ok().flatten() }
}

fn report(context: &Context, sizes: &Sizes) -> Outlook {
    let mut growth = context.streams.growth.lock();
    let now = context.clock.now();
    if let Some(open) = &sizes.sites {
        // Discard the sizes of tenants whose rows are not loaded. An import may replace the rows, which must not count
        // as growth.
        growth.tenants.retain(|tenant, _| open.get(tenant).is_some_and(Option::is_some));
    }
    let tenants = context.shared.tenants();
    let mut sites: Vec<_> =
        tenants.iter().filter_map(|tenant| site_outlook(context, tenant, sizes, &mut growth, now)).collect();
    sites.sort_by_key(|site| site.quota_lasts_s.unwrap_or(u64::MAX));

    // The faster of two rates counts: files are larger than their messages, but include the newest ones only after a
    // checkpoint.
    let of_files = sizes.disk.and_then(|disk| growth.files.note(now, disk.used_bytes));
    let of_messages = sites.iter().filter_map(|site| site.growth_bytes_per_hour).fold(0, u64::saturating_add);
    let bytes_per_hour = of_files.map_or(0, Rate::bytes_per_hour).max(of_messages);

    let trust = context.trust();
    let bundle_ends = trust.bundle().head().expires.0;
    let certificate_ends = trust.identity_ends().0;
    Outlook {
        new_sessions_until: bundle_ends.min(certificate_ends),
        limited_by: if certificate_ends < bundle_ends { "certificate" } else { "bundle" }.to_owned(),
        open_sessions_until: bundle_ends.saturating_add(BUNDLE_GRACE_SECONDS),
        disk_room_bytes: sizes.disk.map(|disk| disk.room_bytes),
        disk_lasts_s: sizes.disk.and_then(|disk| seconds_until_full(disk.room_bytes, bytes_per_hour)),
        settled: of_files.is_some_and(Rate::is_settled),
        sites,
    }
}

/// Returns the forecast for a tenant's site on this broker, if it has one, and records the site's size.
fn site_outlook(
    context: &Context,
    tenant: &Tenant,
    sizes: &Sizes,
    growth: &mut Growth,
    now: Time,
) -> Option<SiteOutlook> {
    let section = tenant.section();
    let store = section.store_at(&context.shared.node)?;
    let name = store.site?;
    let quota_bytes = store.terms.stream_bytes;
    // `None` means that the size is unknown.
    let (stored_bytes, rate) = match sizes.sites.as_ref().map(|sites| sites.get(&tenant.key()).copied()) {
        Some(Some(Some(bytes))) => (Some(bytes), growth.tenants.entry(tenant.key()).or_default().note(now, bytes)),
        // A tenant with rows is opened at the start, so a tenant that is not open stores nothing.
        Some(None) => (Some(0), None),
        // The rows are not loaded yet, or the home has not responded.
        Some(Some(None)) | None => (None, None),
    };
    let free_bytes = quota_bytes.saturating_sub(stored_bytes.unwrap_or(0));
    Some(SiteOutlook {
        tenant: tenant.id().to_string(),
        site: name.to_string(),
        stored_bytes,
        quota_bytes,
        growth_bytes_per_hour: rate.map(Rate::bytes_per_hour),
        quota_lasts_s: rate.and_then(|rate| seconds_until_full(free_bytes, rate.bytes_per_hour())),
        settled: rate.is_some_and(Rate::is_settled),
    })
}
