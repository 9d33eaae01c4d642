//! Reports on the stores for operators: usage, sessions, and the reasons why streams are not served.

use std::collections::BTreeMap;
use std::fmt;

use glocal_core::keys::TenantKey;
use glocal_core::limits::USAGE_ROWS_MAX;
use glocal_core::mqtt::stored::StoreState;
use glocal_core::name::TenantId;
use glocal_engine::inquiry::usage::{Query, Sort};
use glocal_stream::home::{Faults, Survey};
use glocal_stream::keeper::{SessionsReport, Totals};

use crate::{Environment, Host};

/// Sums over all tenants of the home.
#[derive(Clone, Copy, Debug, Default)]
pub struct Figures {
    /// Usage, and the counters since the start.
    pub totals: Totals,
    /// Faults since the start.
    pub faults: Faults,
}

/// Reason why the home does not serve streams. It is shown as one line for operators.
#[derive(Clone, Debug)]
pub struct HomeRefusal {
    /// Tenant of the streams, or `None` if the reason concerns the whole cell.
    pub tenant: Option<TenantId>,
    /// Text for operators.
    pub reason: String,
}

impl fmt::Display for HomeRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.tenant {
            Some(tenant) => write!(f, "streams of '{tenant}': {}", self.reason),
            None => f.write_str(&self.reason),
        }
    }
}

/// Size of the stored messages of each open tenant whose site this broker is; `None` while its rows are not read.
pub type SiteBytes = BTreeMap<TenantKey, Option<u64>>;

impl<E: Environment> Host<E> {
    /// Returns the sums over all tenants.
    pub fn figures(&mut self) -> Figures {
        self.update_all_ledgers();
        Figures { totals: self.ledger.with_counters(self.home.totals()), faults: self.home.faults() }
    }

    /// Does the next step of a survey.
    pub fn survey(&mut self, survey: &mut Survey) {
        self.home.survey(survey, self.environment.now());
    }

    /// Lists the first MQTT sessions of a tenant. Returns `None` if its store has not loaded them.
    pub fn survey_sessions(&self, tenant: TenantKey, query: Query) -> Option<SessionsReport> {
        // A tenant without rows is not opened until it stores something.
        let state = self.shared.tenants().by_key(tenant).map(|tenant| tenant.session_store());
        if state == Some(StoreState::Open) && !self.served.contains_key(&tenant) {
            return Some(SessionsReport::default());
        }
        let now = self.environment.now();
        self.home.survey_sessions(tenant, query.limit.min(USAGE_ROWS_MAX), query.sort == Sort::Drops, now)
    }

    /// Returns the usage of this broker's sites.
    pub fn site_bytes(&self) -> SiteBytes {
        let sites = self.served.iter().filter(|(_, served)| served.site.is_some() && served.has_streams);
        sites.map(|(key, _)| (*key, self.home.totals_of(*key).map(|totals| totals.bytes))).collect()
    }

    /// Returns the reasons why streams are not served: those of single tenants, and then that of the whole cell.
    /// `holder` is the broker that holds the database of a cell.
    pub fn refusals(&self, holder: Option<&str>) -> Vec<HomeRefusal> {
        let of_tenant = |(tenant, reason): (TenantKey, &str)| {
            Some(HomeRefusal { tenant: Some(self.id(tenant)?), reason: reason.to_owned() })
        };
        let of_tenants = self.home.refusals().chain(self.mismatches()).filter_map(of_tenant);
        let of_cell = holder.and_then(|holder| self.foreign_holder(holder));
        of_tenants.chain(of_cell.map(|reason| HomeRefusal { tenant: None, reason })).collect()
    }

    /// Brings the ledger up to date for a tenant. It must be called before the home forgets the tenant's counts.
    pub(crate) fn update_ledger(&mut self, tenant: TenantKey) {
        if let Some(totals) = self.home.totals_of(tenant) {
            self.ledger.note(tenant, &totals);
        }
    }

    pub(crate) fn update_all_ledgers(&mut self) {
        for tenant in self.served.keys().copied().collect::<Vec<_>>() {
            self.update_ledger(tenant);
        }
    }
}
