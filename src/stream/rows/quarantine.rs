//! The stored facts about a quarantine, which holds the replicated messages that one stream has refused from one site.

use serde::{Deserialize, Serialize};

/// Marks a stream as a quarantine, and tells where its messages have come from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Quarantine {
    /// Number of the stream that has refused them.
    pub(crate) stream: u32,
    /// Name of the stream at the site.
    pub(crate) origin: String,
    /// Name of the site, or `home`.
    pub(crate) site: String,
    /// The site's broker when they arrived. It is `None` for the home.
    pub(crate) broker: Option<SiteBroker>,
}

/// Broker of a site. Each revocation changes this value, so it tells a stolen machine from its replacement without a clock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteBroker {
    /// `<region>/<name>`.
    pub name: String,
    /// Time before which its certificates are revoked, in seconds since 1970.
    pub revoked_before: Option<i64>,
}
