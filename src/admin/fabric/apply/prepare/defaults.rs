//! Fills in the defaults of a fabric's *plan* that depend on earlier applies: each tenant's *home*, which stores its
//! streams, and the *re-signer*, which renews the signed rules.
//!
//! A default never takes a tenant's streams away, and never gives a running fabric a re-signer.
//!
//! The file `bundle/default-homes` lists the tenants, one per line, that got their home by default: when the plan had
//! only one broker, or because of an MQTT port.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use glocal_core::access::bundle::{Bundle, Home};
use glocal_core::limits::{BUNDLE_BYTES_MAX, PEM_BYTES_MAX};
use glocal_core::name::{NodeId, TenantId};
use glocal_files::SECRET;

use super::Work;
use super::signing::EarlierBundles;
use crate::error::ApplyError;
use crate::files::{FileError, state_lines};
use crate::node_config::SIGNING_CERTIFICATE;
use crate::plan::Plan;
use crate::plan::tenants_of;
use crate::words::join_first_few;

const DEFAULT_HOMES: &str = "bundle/default-homes";

impl Work<'_> {
    /// Returns the plan with the defaults of this directory.
    pub(super) fn settled_plan(&mut self, known: &EarlierBundles) -> Result<Plan, ApplyError> {
        let mut plan = self.plan.clone();
        if let Some(last) = known.last() {
            self.withhold_resigner(&mut plan, last)?;
            self.report_new_streams(last);
        }
        self.keep_homes(&mut plan, known)?;
        Ok(plan)
    }

    /// Removes the default re-signer if the running fabric has none. Certifying a re-signer needs the root key, and
    /// cannot be undone.
    fn withhold_resigner(&mut self, plan: &mut Plan, last: &Bundle) -> Result<(), ApplyError> {
        if !self.plan.resigner_is_default {
            return Ok(());
        }
        let default = self.plan.nodes.iter().find(|node| Some(&node.id) == self.plan.resigner.as_ref());
        let Some(default) = default else { return Ok(()) };
        if last.head().resigner.is_some() || last.head().nodes.is_empty() {
            return Ok(());
        }
        let certificate = Path::new("nodes").join(default.directory()).join(SIGNING_CERTIFICATE);
        if self.read(&certificate, PEM_BYTES_MAX)?.is_some() {
            return Ok(());
        }
        plan.resigner = None;
        let remedy = format!("set resigner = \"{}\" in the plan, which needs root/root.key once", default.id);
        if let Some(tenant) = plan.tenants.iter().find(|tenant| !tenant.administrators.is_empty()) {
            let text = format!("has no re-signer, but the administrators of '{}' need one; {remedy}", tenant.id);
            self.conflict(Path::new("bundle/bundle.glocal"), text);
        }
        self.notes.push(format!(
            "resigner: by default {} would renew the bundle, but this fabric has no re-signer and stays without one. To get \
             one, {remedy}. To go on with 'glocal fabric sign', set resigner = \"off\"",
            default.id
        ));
        Ok(())
    }

    /// Adds a note about the existing tenants that get streams because of a default.
    fn report_new_streams(&mut self, last: &Bundle) {
        let had_none = |id: &TenantId| last.section(id.as_str()).is_some_and(|section| section.streams.is_none());
        let by_default = self.plan.tenants.iter().filter(|tenant| self.plan.omitted.home.contains_key(&tenant.id));
        let gaining: Vec<_> = by_default.filter(|tenant| tenant.streams.is_some() && had_none(&tenant.id)).collect();
        if let Some(terms) = gaining.first().and_then(|tenant| tenant.streams.as_ref()) {
            let broker = match self.plan.nodes.len() {
                1 => format!("the only broker, {},", terms.home),
                _ => "the broker with the highest role".to_owned(),
            };
            self.notes.push(format!(
                "home: by default {broker} stores streams on its disk for these tenants: {}. To prevent it, set \
                 home = \"off\"",
                join_first_few(gaining.iter().map(|tenant| &tenant.id))
            ));
        }
    }

    /// Lets tenants keep their default home, even after the plan has gained more brokers.
    fn keep_homes(&mut self, plan: &mut Plan, known: &EarlierBundles) -> Result<(), ApplyError> {
        let path = PathBuf::from(DEFAULT_HOMES);
        let existing = self.read(&path, BUNDLE_BYTES_MAX)?;
        let mut entitled = match parse(existing.as_deref().unwrap_or_default()) {
            Ok(listed) => listed,
            Err(text) => {
                self.conflict(&path, text);
                return Ok(());
            }
        };
        let single_broker_bundle = known.last().filter(|last| last.head().nodes.len() == 1);
        let with_streams =
            single_broker_bundle.into_iter().flat_map(Bundle::sections).filter(|section| section.streams.is_some());
        entitled.extend(with_streams.map(|section| section.tenant.clone()));

        // With only one broker, the plan's default already names the home.
        let kept =
            if self.plan.nodes.len() == 1 { BTreeSet::new() } else { self.restore_homes(plan, known, &entitled) };
        if let Some(tenant) = kept.first()
            && single_broker_bundle.is_some()
            && let Some(home) = known.homes.last(tenant)
        {
            self.notes
                .push(format!("home: the streams of these tenants stay on {home}: {}", join_first_few(kept.iter())));
        }
        // This file is written before the bundle, which then no longer shows that the homes were defaults.
        if existing.is_some() || !kept.is_empty() {
            let text: String = kept.iter().map(|tenant| format!("{tenant}\n")).collect();
            self.put(path, "tenants that keep their default home".to_owned(), existing, text.into_bytes(), SECRET);
        }
        Ok(())
    }

    /// Gives each tenant without a `home` setting its last home, if it is `entitled` or needs a home for MQTT, and if
    /// that broker still serves the tenant. Returns the tenants with a default home.
    fn restore_homes(
        &mut self,
        plan: &mut Plan,
        known: &EarlierBundles,
        entitled: &BTreeSet<TenantId>,
    ) -> BTreeSet<TenantId> {
        // The tenants of each broker are computed only once.
        let mut served: BTreeMap<&NodeId, BTreeSet<TenantId>> = BTreeMap::new();
        let mut kept = BTreeSet::new();
        for tenant in &mut plan.tenants {
            let Some(homeless) = self.plan.omitted.home.get(&tenant.id) else { continue };
            // A cell is never a default.
            if let Some(home @ Home::Broker(broker)) = known.homes.last(&tenant.id)
                && (entitled.contains(&tenant.id) || tenant.streams.is_some())
                && self.plan.node(broker).is_some()
                && served
                    .entry(broker)
                    .or_insert_with(|| tenants_of(self.plan, broker).into_iter().collect())
                    .contains(&tenant.id)
            {
                tenant.streams = Some(homeless.quotas.terms_at(home.clone()));
            }
            if tenant.streams.is_some() {
                kept.insert(tenant.id.clone());
            } else if let Some(problem) = &homeless.unused_quota_error {
                let text = format!("{}: {}", problem.path, problem.message);
                self.conflicts.push(FileError { path: problem.location.to_string().into(), text });
            }
        }
        kept
    }
}

fn parse(file: &[u8]) -> Result<BTreeSet<TenantId>, String> {
    let wrong = |number| format!("line {number} is not the id of a tenant; restore the file");
    state_lines(file)?.into_iter().map(|(number, line)| TenantId::parse(&line).map_err(|_| wrong(number))).collect()
}
