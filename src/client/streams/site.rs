//! Checks and formats the names of a tenant's stream stores: `home` for the main store, or the name of a *site*, a
//! further store.

use glocal_core::name::SiteName;

/// Checks the name of a site, or `home`. The name must be valid as one token of a subject.
pub(super) fn check(site: &str) -> Result<(), String> {
    SiteName::parse_store(site)
        .map(drop)
        .map_err(|error| format!("'{}' is no name of a site: {error}", site.escape_debug()))
}

/// Returns `NAME@SITE`, or the name alone.
pub(crate) fn title(name: &str, site: Option<&str>) -> String {
    match site {
        Some(site) => format!("{name}@{site}"),
        None => name.to_owned(),
    }
}
