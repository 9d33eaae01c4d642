//! Metrics of stream sources and mirrors, and of *sites*, a tenant's additional stream stores. The listener needs no
//! credentials, so no label names a stream.

use std::fmt;

use glocal_core::name::SiteName;
use glocal_protocol::status::SiteOutlook;
use glocal_stream::keeper::{CopyState, CopySums};
use prometheus_client::encoding::DescriptorEncoder;

use super::{NodeCollector, Samples, gauges, nonzero, one};

impl NodeCollector {
    /// Adds the sums over each tenant's sources and mirrors, by the store of their origins. The sums decrease when a
    /// source or mirror is deleted, so all are gauges.
    pub(super) fn copies(&self, e: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let tenants = self.context.shared.tenants();
        let mut all = Vec::new();
        for (key, site, sums) in &self.survey.copy_sums {
            let Some(tenant) = tenants.by_key(*key) else { continue };
            let origin = SiteName::store_name(site.as_ref()).to_owned();
            all.push((vec![("tenant", tenant.id().to_string()), ("origin", origin)], sums));
        }
        let by_state = all.iter().flat_map(|(labels, sums)| {
            let with_state = move |state: CopyState| [&labels[..], &[("state", state.code().to_owned())]].concat();
            CopyState::ALL.into_iter().map(with_state).zip(sums.by_state)
        });
        gauges(e, "stream_copies", "Sources and mirrors", nonzero(by_state))?;

        let each = |read: fn(&CopySums) -> u64| all.iter().map(|(labels, sums)| (labels.clone(), read(sums))).collect();
        gauges(e, "stream_copy_lag", "Messages that copies lacked at their last contact", each(|sums| sums.lag))?;
        let silence = each(|sums| sums.silent_ms / 1000);
        gauges(e, "stream_copy_silence_seconds", "Longest time since a copy has heard of its origin", silence)?;
        gauges(e, "stream_copy_messages", "Messages that copies have stored", each(|sums| sums.copied))?;
        gauges(e, "stream_copy_missed", "Messages that copies never get", each(|sums| sums.missed))?;
        gauges(e, "stream_copy_quarantined", "Refused messages that are set aside", each(|sums| sums.quarantined))?;
        let unsure = each(|sums| sums.maybe_missed);
        gauges(e, "stream_copy_maybe_missed", "Deleted messages that may have matched the filters of copies", unsure)?;
        gauges(e, "stream_copy_restarts", "Times that copies have begun again", each(|sums| sums.restarts))
    }

    /// Adds the forecast of how long this broker can work while disconnected, if it is a site.
    pub(super) fn sites(&self, e: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let Some(outlook) = &self.outlook else { return Ok(()) };
        let each = |read: fn(&SiteOutlook) -> Option<u64>| -> Samples {
            let labels = |site: &SiteOutlook| vec![("tenant", site.tenant.clone()), ("site", site.site.clone())];
            let growing = outlook.sites.iter().filter(|site| site.quota_lasts_s.is_some());
            growing.filter_map(|site| Some((labels(site), read(site)?))).collect()
        };
        let growth = each(|site| site.growth_bytes_per_hour);
        gauges(e, "site_growth_bytes_per_hour", "Present growth of a site's stored messages", growth)?;
        gauges(e, "site_quota_lasts_seconds", "Time until they reach its quota", each(|site| site.quota_lasts_s))?;
        let if_known = |value: Option<u64>| value.map(one).unwrap_or_default();
        gauges(e, "site_disk_room_bytes", "Room for the store on its disk", if_known(outlook.disk_room_bytes))?;
        gauges(e, "site_disk_lasts_seconds", "Time until its growth has taken that", if_known(outlook.disk_lasts_s))?;
        let until = one(u64::try_from(outlook.new_sessions_until).unwrap_or(0));
        gauges(e, "site_new_sessions_until_seconds", "End of the bundle or the certificate, seconds since 1970", until)
    }
}
