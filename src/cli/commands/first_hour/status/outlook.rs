//! Prints the forecast in `glocal status` for a *site*, an additional stream store of a tenant: how long the site can
//! operate without its link.

use glocal_core::time::UnixTime;
use glocal_protocol::status::{Outlook, SiteOutlook};
use glocal_settings::human::{show_duration, show_size};

/// Maximum number of sites that get a line.
const SITES_SHOWN: usize = 10;

pub(super) fn lines(outlook: &Outlook, now: UnixTime) -> Vec<String> {
    let mut lines: Vec<_> = outlook.sites.iter().take(SITES_SHOWN).map(site_line).collect();
    if outlook.sites.len() > SITES_SHOWN {
        lines.push(format!("site of {} more tenants; --json lists all", outlook.sites.len() - SITES_SHOWN));
    }
    if let Some(room_bytes) = outlook.disk_room_bytes {
        let lasts =
            outlook.disk_lasts_s.map(|seconds| format!(", which lasts {} at the store's growth", span(seconds)));
        lines.push(format!("disk: room for {}{}", show_size(room_bytes), lasts.unwrap_or_default()));
    }
    lines.push(sessions_line(outlook, now));
    lines
}

fn site_line(site: &SiteOutlook) -> String {
    let title = format!("site {} of {}", site.site, site.tenant);
    let quota = show_size(site.quota_bytes);
    let Some(stored_bytes) = site.stored_bytes else { return format!("{title}: quota {quota}, usage not known") };
    let growth = match (site.growth_bytes_per_hour, site.quota_lasts_s) {
        (Some(bytes), Some(seconds)) => format!("lasts {} at {} per hour", span(seconds), show_size(bytes)),
        (Some(_), None) => "not growing".to_owned(),
        (None, _) => "growth not measured yet".to_owned(),
    };
    format!("{title}: {} of {quota}, {growth}", show_size(stored_bytes))
}

fn sessions_line(outlook: &Outlook, now: UnixTime) -> String {
    let until = UnixTime(outlook.new_sessions_until);
    let cause = &outlook.limited_by;
    let open = UnixTime(outlook.open_sessions_until);
    match u64::try_from(until.0.saturating_sub(now.0)) {
        Ok(left_s @ 1..) => {
            format!(
                "without its link: new sessions for {}, until the {cause} ends at {until}; open ones at most until {open}",
                span(left_s)
            )
        }
        _ => format!("no new sessions since the {cause} ended at {until}; open ones at most until {open}"),
    }
}

/// Formats a forecast or an age. All times above one year get the same text.
pub(super) fn span(seconds: u64) -> String {
    const YEAR_S: u64 = 365 * 86_400;
    const NANOS_PER_SECOND: u64 = 1_000_000_000;
    if seconds > YEAR_S { "over a year".to_owned() } else { show_duration(seconds * NANOS_PER_SECOND) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_site_says_what_ends_when() {
        let site = SiteOutlook {
            tenant: "acme".to_owned(),
            site: "plant".to_owned(),
            stored_bytes: Some(1 << 20),
            quota_bytes: 1 << 30,
            growth_bytes_per_hour: Some(1 << 20),
            quota_lasts_s: Some(1023 * 3600),
            settled: true,
        };
        let outlook = Outlook {
            new_sessions_until: 86_400,
            limited_by: "bundle".to_owned(),
            open_sessions_until: 2 * 86_400,
            disk_room_bytes: Some(1 << 40),
            disk_lasts_s: Some(u64::MAX),
            settled: true,
            sites: vec![site],
        };
        let shown = lines(&outlook, UnixTime(0));
        assert_eq!(shown[0], "site plant of acme: 1 MiB of 1 GiB, lasts 42.6d at 1 MiB per hour");
        assert_eq!(shown[1], "disk: room for 1024 GiB, which lasts over a year at the store's growth");
        assert!(shown[2].starts_with("without its link: new sessions for 1d, until the bundle ends at 1970-01-02"));
        assert!(sessions_line(&outlook, UnixTime(86_400)).starts_with("no new sessions since the bundle ended"));
    }
}
