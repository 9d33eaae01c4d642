//! Decides whether this broker can serve a tenant's MQTT clients.
//!
//! A broker must be one of the tenant's stores, or it would acknowledge messages that exist only in memory. A tenant
//! without a home has no stores. It is the one exception: its clean sessions are admitted anywhere.

use glocal_core::access::bundle::Section;
use glocal_core::home_broker::HomeBroker;
use glocal_core::mqtt::stored::StoreState;
use glocal_core::name::NodeId;
use glocal_core::tenant::Tenant;
use glocal_core::time::Time;
use glocal_wire::mqtt::Code;

use super::MqttSession;
use super::end::MqttEnd;

/// Longest time that a `CONNECT` waits until its session store begins to open, in milliseconds.
const MQTT_STORE_WAIT_MS_MAX: u64 = 3_000;

impl MqttSession {
    /// Returns true if the client may connect now, and false if it must wait for the session store.
    pub(super) fn admit(&mut self, tenant: &Tenant, now: Time) -> Result<bool, MqttEnd> {
        let unavailable = |text| Err(MqttEnd::refused(Code::ServerUnavailable, text));
        if self.lacks_path_to_streams(tenant) {
            return unavailable(
                "no edge leads from this broker to the tenant's streams: connect to a broker of the device's region",
            );
        }
        if tenant.session_store() != StoreState::Off {
            return Ok(true);
        }
        let shared = &self.identity.shared;
        let section = tenant.section();
        if section.streams.is_none() {
            if self.options.is_persistent() {
                return unavailable(
                    "a persistent session needs a store: give the tenant a home, or use a clean session",
                );
            }
            return Ok(true);
        }

        // The first client opens a session store.
        let is_named = section.any_store_at(&shared.node).is_some_and(|store| !store.terms.home.is_cell());
        if is_named && self.store_deadline.is_none() {
            self.store_deadline = Some(now.plus_millis(MQTT_STORE_WAIT_MS_MAX));
            shared.reliable.home.note_wanted(tenant.key());
        }
        if self.store_deadline.is_some_and(|deadline| now < deadline) {
            return Ok(false);
        }
        unavailable(reason_without_store(&section, &shared.node))
    }

    /// Returns true for a device of another region, at a broker that has no path to the tenant's streams even with all
    /// edges up. All the device's publishes would be acknowledged without being stored.
    fn lacks_path_to_streams(&self, tenant: &Tenant) -> bool {
        let shared = &self.identity.shared;
        let section = tenant.section();
        let is_foreign = self.identity.principal.region().is_some_and(|region| region != shared.node.region());
        if !is_foreign || section.store_at(&shared.node).is_some() {
            return false;
        }
        let Some(terms) = section.streams.as_ref() else { return false };
        let table = tenant.table();
        let routes = table.routes();
        let home = HomeBroker::find(&terms.home, &shared.brokers(), routes);
        home.is_some_and(|home| routes.hop(home.broker).is_none() && routes.outages().edge(home.broker).is_none())
    }
}

/// Explains why a broker does not store the sessions of a tenant that has a home.
pub(super) fn reason_without_store(section: &Section, broker: &NodeId) -> &'static str {
    match section.any_store_at(broker) {
        Some(store) if store.terms.home.is_cell() => "this broker stands by: connect to the active broker of its cell",
        Some(_) => "the store of sessions is not available: 'glocal status' at this broker names the cause",
        None => "the plan gives this broker no store for the tenant's sessions: set its mqtt_port in the plan",
    }
}
