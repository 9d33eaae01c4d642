//! Parses and checks a tenant's `ca` setting in a fabric's plan. The setting names the CAs that may issue certificates
//! to the tenant's clients.

use std::path::PathBuf;

use glocal_core::name::TenantId;
use glocal_settings::Reader;

use super::{Plan, TenantPlan};
use crate::plan::values::distinct;

/// Entry that stands for the region CAs.
const REGIONS: &str = "regions";

/// One entry of a tenant's `ca` setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CaPlan {
    /// The CAs of the tenant's regions.
    Regions,
    /// A file with certificates of the tenant's own CAs. The path includes the directory of the plan's file.
    File(PathBuf),
}

impl TenantPlan {
    /// Returns true if the CAs of its regions may issue its agents.
    pub fn has_region_cas(&self) -> bool {
        self.ca.is_empty() || self.ca.contains(&CaPlan::Regions)
    }

    /// Returns true if the tenant has a CA of its own.
    pub fn has_own_ca(&self) -> bool {
        self.ca.iter().any(|entry| matches!(entry, CaPlan::File(_)))
    }
}

pub(super) fn read_ca(table: &Reader<'_>) -> Vec<CaPlan> {
    let Some(entries) = table.strings("ca") else { return Vec::new() };
    if entries.is_empty() {
        table.at_key("ca").report(format!("list files with certificates of CAs, or \"{REGIONS}\"; or remove the key"));
    }
    for entry in entries.iter().filter(|entry| entry.value.is_empty()) {
        entry.report("is empty; write the path of a file");
    }
    let entry = |text: String| {
        if text == REGIONS { CaPlan::Regions } else { CaPlan::File(table.at.findings().directory().join(text)) }
    };
    distinct(&entries, "entry").into_iter().map(entry).collect()
}

/// Reports own CAs of tenants that cannot have one.
pub(super) fn check_own_cas(root: &Reader<'_>, plan: &Plan) {
    for table in root.tables("tenant") {
        let id = table.value("id").and_then(|id| TenantId::parse_namespace(id.value.text()?).ok());
        let Some(id) = id else { continue };
        if table.value("ca").is_none() {
            continue;
        }
        let Some(tenant) = plan.tenants.iter().find(|tenant| tenant.id == id && tenant.has_own_ca()) else { continue };
        let text = if plan.superusers.contains(&id) {
            "a superuser tenant cannot have its own CA, whose holder could read and write for every tenant"
        } else if plan.operator == id {
            "the operator's tenant cannot have its own CA"
        } else if tenant.regions.is_empty() {
            "needs at least one entry in regions: the places in which the CA may issue clients"
        } else {
            continue;
        };
        table.at_key("ca").report(text);
    }
}
