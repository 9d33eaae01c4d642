//! Records which settings a fabric's plan omits, so that their defaults can be filled in later. The defaults can depend
//! on the directory to which the plan is applied.

use std::collections::{BTreeMap, BTreeSet};

use glocal_core::access::bundle::{Home, StreamTerms};
use glocal_core::name::{Label, TenantId};
use glocal_settings::{At, Problem, Reader};

use super::Plan;

/// Message for a quota of a tenant without streams.
pub(super) const QUOTA_WITHOUT_HOME: &str =
    "has no effect without a home; set home to the broker that stores this tenant's streams";

/// Settings that a plan omits.
#[derive(Clone, Debug, Default)]
pub struct Omitted {
    /// Edges without `address`.
    pub(crate) address: BTreeSet<Label>,
    /// Tenants without `home`.
    pub(crate) home: BTreeMap<TenantId, Homeless>,
}

/// A tenant without the `home` setting.
#[derive(Clone, Debug)]
pub(crate) struct Homeless {
    pub(crate) quotas: Quotas,
    /// Error if the tenant has a quota and gets no home.
    pub(crate) unused_quota_error: Option<Box<Problem>>,
}

/// Quotas of a tenant's streams. A quota that the plan does not set is `None`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Quotas {
    stream_bytes: Option<u64>,
    streams_max: Option<u32>,
    consumers_max: Option<u32>,
}

impl Quotas {
    pub(super) fn read(table: &Reader<'_>) -> Self {
        // Clients read the quotas as signed numbers.
        let count = |key| table.number(key, 1..=i32::MAX.unsigned_abs());
        Self {
            stream_bytes: table.size("stream_bytes", 1..=i64::MAX.unsigned_abs()),
            streams_max: count("streams_max"),
            consumers_max: count("consumers_max"),
        }
    }

    /// Returns the position of the first quota in a tenant's table.
    pub(super) fn first_position<'a>(table: &Reader<'a>) -> Option<At<'a>> {
        let key =
            ["stream_bytes", "streams_max", "consumers_max"].into_iter().find(|key| table.value(key).is_some())?;
        Some(table.at_key(key))
    }

    /// Returns the terms of streams at this home.
    pub(crate) fn terms_at(self, home: Home) -> StreamTerms {
        let default = StreamTerms::new(home);
        StreamTerms {
            stream_bytes: self.stream_bytes.unwrap_or(default.stream_bytes),
            streams_max: self.streams_max.unwrap_or(default.streams_max),
            consumers_max: self.consumers_max.unwrap_or(default.consumers_max),
            ..default
        }
    }
}

impl Omitted {
    /// Finds the omitted settings. In a valid plan, the TOML tables and the parsed items have the same order.
    pub(super) fn of(root: &Reader<'_>, plan: &Plan) -> Self {
        let mut omitted = Self::default();
        for (table, edge) in root.tables("edge").iter().zip(&plan.edges) {
            if table.value("address").is_none() {
                omitted.address.insert(edge.name.clone());
            }
        }
        for (table, tenant) in root.tables("tenant").iter().zip(&plan.tenants) {
            if table.value("home").is_none() {
                let unused_quota_error =
                    Quotas::first_position(table).map(|at| Box::new(at.problem(QUOTA_WITHOUT_HOME)));
                omitted.home.insert(tenant.id.clone(), Homeless { quotas: Quotas::read(table), unused_quota_error });
            }
        }
        omitted
    }
}
