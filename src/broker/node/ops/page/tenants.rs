//! Computes each tenant's traffic rates on this broker, and builds the dashboard's table of tenants.

use std::collections::BTreeMap;

use glocal_core::keys::TenantKey;
use glocal_core::name::Class;
use glocal_core::tenant::{Tenant, Tenants};
use glocal_stream::home::Survey;
use glocal_stream::keeper::Storage;
use serde_json::Value;

use super::table::{self, Cell, Column, Query};

/// Traffic of the tenants that ever had any.
pub(super) type Traffics = BTreeMap<TenantKey, Traffic>;

/// Value of a counter at the last sample, and its rate.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Rate {
    pub(super) total: u64,
    /// Growth per second since the previous sample.
    pub(super) per_s: f64,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Traffic {
    published: Rate,
    published_bytes: Rate,
    relayed_in: Rate,
    delivered: Rate,
    pub(super) dropped: Rate,
    refused: u64,
}

struct Row<'s> {
    tenant: &'s Tenant,
    traffic: Traffic,
    storage: Option<&'s Storage>,
}

impl Rate {
    /// Records a new value of the counter, `seconds` after the previous one.
    pub(super) fn update(&mut self, total: u64, seconds: f64) {
        self.per_s = total.saturating_sub(self.total) as f64 / seconds;
        self.total = total;
    }
}

impl Traffic {
    /// Returns the rate of messages from clients and from other brokers.
    pub(super) fn incoming_per_s(&self) -> f64 {
        self.published.per_s + self.relayed_in.per_s
    }
}

/// Samples the counters of a tenant. `seconds` is the time since the previous sample.
pub(super) fn sample(tenant: &Tenant, traffics: &mut Traffics, seconds: f64) {
    let key = tenant.key();
    let counters = tenant.counters();
    let (mut published, mut published_bytes, mut relayed_in, mut delivered, mut dropped) = (0, 0, 0, 0, 0);
    for class in Class::ALL {
        let counters = counters.class(class);
        published += counters.published.value();
        published_bytes += counters.published_bytes.value();
        relayed_in += counters.relayed_in.value();
        delivered += counters.written.value();
        let drops = counters.drops_by_reason().filter(|(reason, _)| !reason.is_harmless());
        dropped += drops.map(|(_, count)| count).sum::<u64>();
    }
    let refused = counters.denials_by_reason().map(|(_, count)| count).sum();
    if published + relayed_in + delivered + dropped + refused == 0 {
        return;
    }

    let traffic = traffics.entry(key).or_default();
    traffic.published.update(published, seconds);
    traffic.published_bytes.update(published_bytes, seconds);
    traffic.relayed_in.update(relayed_in, seconds);
    traffic.delivered.update(delivered, seconds);
    traffic.dropped.update(dropped, seconds);
    traffic.refused = refused;
}

/// Returns the table of all tenants in this broker's bundle.
pub(super) fn table(tenants: &Tenants, traffics: &Traffics, survey: &Survey, query: &Query) -> Result<Value, String> {
    let columns: &[Column<Row<'_>>] = &[
        ("tenant", |row| Cell::text(row.tenant.id().as_str())),
        ("sessions", |row| Cell::count(row.tenant.session_count().into())),
        ("incoming", |row| Cell::Number(row.traffic.incoming_per_s())),
        ("published", |row| Cell::Number(row.traffic.published.per_s)),
        ("bytes", |row| Cell::Number(row.traffic.published_bytes.per_s)),
        ("delivered", |row| Cell::Number(row.traffic.delivered.per_s)),
        ("dropped", |row| Cell::count(row.traffic.dropped.total)),
        ("refused", |row| Cell::count(row.traffic.refused)),
        ("memory", |row| Cell::count((row.tenant.memory().used() + row.tenant.memory().reserved()) as u64)),
        ("stored", |row| Cell::count_if_known(row.storage.map(|storage| storage.bytes))),
        ("quota", |row| row.storage.map_or(Cell::Unknown, |storage| Cell::Number(used_fraction(storage)))),
        ("backlog", |row| Cell::count_if_known(row.storage.map(|storage| storage.backlog))),
    ];
    let rows = tenants.iter().map(|tenant| Row {
        tenant,
        traffic: traffics.get(&tenant.key()).copied().unwrap_or_default(),
        storage: survey.storage(tenant.key()),
    });
    table::select(rows, columns, query, 0)
}

/// Returns the used fraction of a tenant's quota for stored bytes.
fn used_fraction(storage: &Storage) -> f64 {
    (storage.bytes + storage.queued_bytes) as f64 / storage.quota.bytes.max(1) as f64
}

/// Returns the id of a tenant.
pub(super) fn name(tenants: &Tenants, key: TenantKey) -> &str {
    tenants.by_key(key).map_or("a removed tenant", |tenant| tenant.id().as_str())
}
