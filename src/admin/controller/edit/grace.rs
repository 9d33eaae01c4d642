//! Edits the grace periods in a plan.

use glocal_core::access::bundle::Bundle;
use glocal_core::name::NodeId;
use glocal_fabric::plan::{GRACE_PERIOD, period_text};
use toml_edit::Table;

use super::{Draft, EditError, set_value};

impl Draft {
    /// Sets the fabric's grace period. A period of 0 is the default, and needs no setting.
    pub fn set_grace_period(&mut self, seconds: u32) {
        set_period(&mut self.document, if seconds > 0 { Some(seconds) } else { None });
    }

    /// Sets or removes a broker's own grace period.
    ///
    /// # Errors
    /// [`EditError`] if the plan has no such broker.
    pub fn set_grace_period_of(&mut self, broker: &NodeId, seconds: Option<u32>) -> Result<(), EditError> {
        let unknown = || EditError(format!("the fabric has no broker {broker}; 'glocal status' lists its brokers"));
        set_period(self.find("node", "name", &broker.to_string()).ok_or_else(unknown)?, seconds);
        Ok(())
    }

    /// Copies the grace periods that differ between the backup's bundle (`signed`) and the newest bundle into the plan.
    pub(super) fn recover_grace_periods(&mut self, signed: &Bundle, newest: &Bundle) {
        let (old, new) = (signed.grace_periods(), newest.grace_periods());
        // A restored controller may lack sections, and with them their periods.
        if newest.sections().next().is_none() {
            return;
        }
        let is_complete = newest.sections().count() == newest.head().sections.len();
        if old.fabric_s != new.fabric_s {
            self.set_grace_period(new.fabric_s);
        }
        // A period that is missing from the newest bundle counts as removed only if all sections have arrived.
        let mut brokers: Vec<_> = new.brokers_s.keys().collect();
        if is_complete {
            brokers.extend(old.brokers_s.keys());
        }
        for broker in brokers {
            let period = new.brokers_s.get(broker);
            if period != old.brokers_s.get(broker)
                && let Some(table) = self.find("node", "name", broker)
            {
                set_period(table, period.copied());
            }
        }
    }
}

/// Sets or removes the grace period in a table of the plan.
fn set_period(table: &mut Table, seconds: Option<u32>) {
    match seconds {
        Some(seconds) => set_value(table, GRACE_PERIOD, period_text(seconds)),
        None => drop(table.remove(GRACE_PERIOD)),
    }
}
