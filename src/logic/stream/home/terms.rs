//! The terms on which a home serves one tenant.

use std::sync::Arc;

use glocal_core::access::bundle::MqttTerms;
use glocal_core::quota::rate::RateLimits;

use crate::keeper::{Permissions, Quota, Sites};

/// Everything that the bundle and the broker's settings say about one tenant's store.
#[derive(Clone)]
pub struct Terms {
    /// Limits of the streams.
    pub quota: Quota,
    /// Share of the home's work, relative to the other tenants.
    pub weight: u32,
    /// Rates for the work that the tenant causes without a publish, such as redeliveries.
    pub rates: RateLimits,
    /// Which of the tenant's stores this is, and which sites the tenant has.
    pub sites: Sites,
    /// True if the store is about to be removed. None of its changes is deferred then.
    pub is_draining: bool,
    /// Limits of MQTT sessions. A store that begins with `None` has only streams.
    pub mqtt: Option<MqttTerms>,
    /// True if the shares of MQTT are reserved in the quota even before the first MQTT client.
    pub expects_mqtt: bool,
    /// Permissions of the store, through which it looks up those of the clients on whose behalf it works. Without them,
    /// the store refuses the work of sources, mirrors, `subject_transform` and `republish`, and refuses new schedules
    /// and dead letters when they are due.
    pub permissions: Option<Arc<dyn Permissions>>,
}

impl Terms {
    /// Returns the terms of a home without sites, rates, MQTT sessions and permissions.
    #[must_use]
    pub fn new(quota: Quota) -> Self {
        Self {
            quota,
            weight: 1,
            rates: RateLimits::NONE,
            sites: Sites::default(),
            is_draining: false,
            mqtt: None,
            expects_mqtt: false,
            permissions: None,
        }
    }
}

impl std::fmt::Debug for Terms {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Terms").field("quota", &self.quota).field("sites", &self.sites).finish_non_exhaustive()
    }
}
