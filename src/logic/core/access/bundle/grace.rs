//! Grace periods: how long a broker may be unreachable before that is reported as a problem. They affect neither routes
//! nor permissions.
//!
//! The bundle's head has no space for further fields, so each section carries the fabric's period and the periods of
//! its own brokers.

use std::collections::BTreeMap;

use super::extensions::GRACE_PERIODS;
use super::{Bundle, Extension, Section};

/// Name under which the extension lists the fabric's period.
const ALL_BROKERS: &str = "*";

/// Grace periods, in seconds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GracePeriods {
    /// Default period, for brokers without an individual one.
    pub fabric_s: u32,
    /// Periods of single brokers, by `<region>/<name>`.
    pub brokers_s: BTreeMap<String, u32>,
}

impl GracePeriods {
    /// Returns the period of a broker, in seconds.
    #[must_use]
    pub fn of(&self, broker: &str) -> u32 {
        self.brokers_s.get(broker).copied().unwrap_or(self.fabric_s)
    }

    /// Returns true if the plan sets no period.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.fabric_s == 0 && self.brokers_s.is_empty()
    }

    /// Adds the periods in a section. Malformed entries are skipped, because they do not justify refusing the tenant.
    fn add(&mut self, section: &Section) {
        let text = section.extension(GRACE_PERIODS).and_then(|bytes| std::str::from_utf8(bytes).ok());
        for (name, seconds) in text.unwrap_or_default().split(',').filter_map(|entry| entry.split_once('=')) {
            let Ok(seconds) = seconds.parse() else { continue };
            if name == ALL_BROKERS {
                self.fabric_s = seconds;
            } else {
                self.brokers_s.insert(name.to_owned(), seconds);
            }
        }
    }
}

impl Section {
    /// Returns the fabric's grace period, and those of the tenant's brokers.
    #[must_use]
    pub fn grace_periods(&self) -> GracePeriods {
        let mut periods = GracePeriods::default();
        periods.add(self);
        periods
    }

    /// Sets the grace periods. Without any, the section has no such extension.
    pub fn set_grace_periods(&mut self, periods: &GracePeriods) {
        self.extensions.retain(|extension| extension.kind != GRACE_PERIODS);
        if periods.is_empty() {
            return;
        }
        let mut entries = vec![format!("{ALL_BROKERS}={}", periods.fabric_s)];
        entries.extend(periods.brokers_s.iter().map(|(broker, seconds)| format!("{broker}={seconds}")));
        self.extensions.push(Extension { kind: GRACE_PERIODS, critical: false, bytes: entries.join(",").into_bytes() });
        self.extensions.sort_by_key(|extension| extension.kind);
    }
}

impl Bundle {
    /// Returns the grace periods in the sections that this broker has.
    #[must_use]
    pub fn grace_periods(&self) -> GracePeriods {
        let mut periods = GracePeriods::default();
        for section in self.sections() {
            periods.add(section);
        }
        periods
    }
}
