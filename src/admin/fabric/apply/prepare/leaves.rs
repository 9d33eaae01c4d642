//! Issues and renews the leaf certificates of brokers and clients (*agents*) when a fabric's plan is applied, and warns
//! of old or revoked ones.
//!
//! A renewal certifies the key of the old certificate again, so it needs only the key of the CA. A revoked certificate
//! is never renewed, because its key may be stolen.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use glocal_core::access::bundle::{Bundle, Connection};
use glocal_core::access::identity::{KeyId, LeafName, leaf_name};
use glocal_core::name::{Label, NodeId};
use glocal_core::time::UnixTime;
use glocal_files::PUBLIC;
use rustls_pki_types::{CertificateDer, ServerName};

use super::{Authority, Pair, Planned, Work};
use crate::apply::{Action, Item, Renew, Write};
use crate::error::ApplyError;
use crate::files::FileError;
use crate::inspect::date;
use crate::key_files::{find_certificates, read_certificates, start_of_validity};
use crate::pki::{self, DAY_SECONDS, LeafKind, LeafRequest};
use crate::words::join_first_few;

/// Directories that are searched for certificates which the plan does not name.
const SEARCHED_DIRECTORIES: [&str; 3] = ["agents", "nodes", "revoked"];

/// Advice for a certificate that does not match the plan.
const REISSUE_HINT: &str = "move it away, and it will be issued again";

/// A certificate in the directory.
pub(super) struct Leaf {
    pub(super) path: PathBuf,
    pub(super) name: LeafName,
    pub(super) issuer: KeyId,
    /// True if this apply issues the certificate because its file is missing.
    pub(super) is_new: bool,
}

/// All known certificates, and the ones about which the operator must be warned.
#[derive(Default)]
pub(super) struct Leaves {
    pub(super) all: Vec<Leaf>,
    /// Certificates of the plan that are revoked.
    revoked: Vec<PathBuf>,
    /// Expiry times and paths of the certificates that need a renewal.
    due: BTreeSet<(UnixTime, PathBuf)>,
    /// Number of certificates in `due` that the plan does not name.
    due_unplanned: usize,
    /// Certificates of the plan that are not due, but too short for its `away_days`.
    short_lived: Vec<PathBuf>,
}

impl Work<'_> {
    /// Reads, issues or renews a leaf. Its file contains the leaf and the region CA, in the order for a TLS handshake.
    pub(super) fn leaf(
        &mut self,
        files: [PathBuf; 2],
        what: &str,
        request: &LeafRequest,
        ca: &Authority,
        bundle: &Bundle,
    ) -> Result<(), ApplyError> {
        let now = self.now;
        let [path, key_path] = files;
        let start = start_of_validity(Some(bundle), request, now);
        let controller = self.plan.controller_address();
        let cas = [std::slice::from_ref(&ca.der), self.history.retired_cas(&request.region)].concat();
        let pair = self.pair(
            Planned { path: path.clone(), what: format!("certificate of {what}") },
            Planned { path: key_path.clone(), what: format!("private key of {what}") },
            |der| {
                check_leaf(der, request, &cas)?;
                // A controller renews a certificate whose hosts have changed.
                if controller.is_some() { Ok(()) } else { check_hosts(der, request) }
            },
            ca.signer("issued"),
            pki::new_key,
            |signer, key| Ok(signer.chain_of(pki::issue_from(signer, request, key, start, now, controller.as_ref())?)),
        )?;
        let Some(Pair { der, key }) = pair else { return Ok(()) };
        let name = leaf_name(&der).map_err(|deny| FileError::at(&path)(deny.text("")))?;

        // The last two items are the key and the certificate.
        let is_kept = |path: &Path| {
            self.items.iter().rev().take(2).any(|item| item.path == path && item.action() == Action::Kept)
        };
        let retired = self.history.retired_cas(&request.region).iter().find(|ca| pki::is_signed_by(&der, ca));
        let leaf = Leaf { is_new: !is_kept(&path), path, name, issuer: pki::key_id(retired.unwrap_or(&ca.der))? };
        let is_retired = retired.is_some();
        if bundle.revokes(&leaf.name, leaf.issuer) {
            self.leaves.revoked.push(leaf.path.clone());
        } else if leaf.is_new {
            if is_kept(&key_path) {
                self.warnings.extend(existing_key_warning(&leaf, what, request, bundle));
            }
        } else if is_retired && key.is_some() {
            // The next step of the rekey replaces this key, so the new CA must not certify it.
        } else if (is_retired || self.needs_renewal(&leaf, &der, request, bundle))
            && let Some(write) = self.renewal(&leaf.name, &der, request, ca, bundle)?
            && let Some(item) = self.items.last_mut()
        {
            item.write = Some(write);
        }
        self.leaves.all.push(leaf);
        Ok(())
    }

    /// Returns true if this apply renews a leaf of the plan. If the leaf is due but `--renew` was not given, records it
    /// for a warning.
    fn needs_renewal(&mut self, leaf: &Leaf, der: &CertificateDer<'_>, request: &LeafRequest, bundle: &Bundle) -> bool {
        let has_other_neighbours = matches!(&request.kind,
            LeafKind::Node { neighbours, .. } if *neighbours != glocal_pki::neighbours::from_certificate(der));
        let is_due =
            self.is_due(&leaf.name, bundle) || self.is_outdated(&leaf.name, der, request) || has_other_neighbours;
        let is_short_lived = self.is_short_lived(&leaf.name);
        if self.options.renew != Renew::Nothing {
            return is_due || is_short_lived;
        }
        if is_due {
            self.leaves.due.insert((leaf.name.not_after, leaf.path.clone()));
        } else if is_short_lived {
            self.leaves.short_lived.push(leaf.path.clone());
        }
        false
    }

    /// Finds the certificates that the plan does not name, such as those of `glocal pki issue`.
    pub(super) fn other_leaves(&mut self, regions: &[(Label, Authority)], bundle: &Bundle) -> Result<(), ApplyError> {
        if !self.found {
            return Ok(());
        }
        let mut paths = find_certificates(self.out, &SEARCHED_DIRECTORIES);
        for item in &self.items {
            paths.remove(&item.path);
        }
        for path in paths {
            // The apply did not create these files, so it ignores any that is not a leaf of this fabric.
            let chain = read_certificates(&self.out.join(&path)).unwrap_or_default();
            let Some(der) = chain.first() else { continue };
            let Ok(name) = leaf_name(der) else { continue };
            let ca = regions
                .iter()
                .find(|(region, ca)| name.region.as_ref() == Some(region) && pki::is_signed_by(der, &ca.der));
            let Some((_, ca)) = ca else { continue };
            let leaf = Leaf { path, name, issuer: pki::key_id(&ca.der)?, is_new: false };
            if let Some(request) = self.unplanned_renewal_request(&leaf, bundle)
                && self.is_due(&leaf.name, bundle)
            {
                if self.options.renew != Renew::All {
                    self.leaves.due.insert((leaf.name.not_after, leaf.path.clone()));
                    self.leaves.due_unplanned += 1;
                } else if let Some(write) = self.renewal(&leaf.name, der, &request, ca, bundle)? {
                    let what = format!("certificate of {}, not in the plan", leaf.owner());
                    self.items.push(Item { path: leaf.path.clone(), what, write: Some(write) });
                }
            }
            self.leaves.all.push(leaf);
        }
        Ok(())
    }

    /// Returns the renewal request for a certificate outside the plan. Returns `None` if the file was renamed after
    /// `glocal pki issue` wrote it, or if brokers would refuse the certificate for any reason other than its age.
    fn unplanned_renewal_request(&self, leaf: &Leaf, bundle: &Bundle) -> Option<LeafRequest> {
        let Leaf { path, name, issuer, .. } = leaf;
        let region = name.region.clone()?;
        let agent = name.agent.clone()?;
        if path.starts_with("revoked") || !path.ends_with(format!("{agent}@{region}.pem")) {
            return None;
        }
        let while_valid = self.now.min(name.not_after);
        let kind = if name.node.is_none() {
            bundle.admit_client(name, *issuer, Connection::New, while_valid).ok()?;
            LeafKind::Agent
        } else if name.tenant == self.plan.operator {
            // A broker's hosts come from the plan, so a broker outside the plan is not renewed.
            return None;
        } else {
            bundle.admit_tenant_leaf(name, *issuer, Connection::New, while_valid).ok()?;
            LeafKind::node(Vec::new())
        };
        // A renewal never extends a deliberately short lifetime.
        let days = u32::try_from((name.not_after.0 - name.not_before.0) / DAY_SECONDS).unwrap_or(1);
        let days = days.clamp(1, self.plan.leaf_days);
        Some(LeafRequest { tenant: name.tenant.clone(), region, agent, kind, days })
    }

    /// Returns true if two thirds of a leaf's lifetime have passed.
    fn is_due(&self, name: &LeafName, bundle: &Bundle) -> bool {
        let mut start = name.not_before;
        if has_administrators(name, bundle) {
            // Renewals of this leaf keep the first start of validity, so its age counts from the last renewal.
            start = start.max(UnixTime(name.not_after.0 - i64::from(self.plan.leaf_days) * DAY_SECONDS));
        }
        is_ageing(start, name.not_after, self.now)
    }

    /// Returns true if the plan has a controller, and the leaf names a different controller address or different hosts,
    /// or is not valid yet because a clock was ahead.
    fn is_outdated(&self, name: &LeafName, der: &CertificateDer<'_>, request: &LeafRequest) -> bool {
        let named = glocal_pki::controller::from_certificate(der);
        let Some(controller) = self.plan.renewed_controller_address(named.as_ref()) else { return false };
        let has_other_names = named != Some(controller) || check_hosts(der, request).is_err();
        has_other_names || name.not_before > self.now
    }

    /// Returns the file with a new certificate for the key of `old`, or `None` after a conflict.
    fn renewal(
        &mut self,
        name: &LeafName,
        old: &CertificateDer<'_>,
        request: &LeafRequest,
        ca: &Authority,
        bundle: &Bundle,
    ) -> Result<Option<Write>, ApplyError> {
        let Some(signer) = &ca.ca else {
            let conflict =
                FileError::at(&ca.key_path)(format!("is missing, but the {} must renew certificates", ca.name));
            if !self.conflicts.contains(&conflict) {
                self.conflicts.push(conflict);
            }
            return Ok(None);
        };
        // The certificate may have a revocation that the directory lacks: one by administrators, or one made after a
        // backup. If the start of validity is kept, that revocation also covers the renewal.
        let is_resigner = name.node.is_some() && name.node == self.plan.resigner;
        let is_in_doubt = !is_resigner && self.options.running.as_ref().is_some_and(|running| running.is_in_doubt);
        let start = if (is_in_doubt || has_administrators(name, bundle)) && name.not_before <= self.now {
            name.not_before
        } else {
            start_of_validity(Some(bundle), request, self.now)
        };
        let controller = self.plan.renewed_controller_address(glocal_pki::controller::from_certificate(old).as_ref());
        let renewed = pki::issue_from(signer, request, &pki::public_key(old)?, start, self.now, controller.as_ref())?;
        let bytes = pki::all_to_pem(&signer.chain_of(renewed)).into_bytes();
        Ok(Some(Write { bytes, mode: PUBLIC, replace: true }))
    }

    /// Adds one warning for all revoked certificates of the plan, and one for each reason of a renewal.
    pub(super) fn warn_of_leaves(&mut self) {
        let Leaves { revoked, due, due_unplanned, short_lived, .. } = &self.leaves;
        if !short_lived.is_empty() {
            let files = join_first_few(short_lived.iter().map(|path| path.display()));
            self.warnings.push(format!("certificates are too short for away_days ({files}); apply again with --renew"));
        }
        if !revoked.is_empty() {
            self.warnings.push(format!(
                "revoked, but still in the plan, and never renewed: {}. Remove the name from the plan; or move \
                 certificate and key away and apply, to get new ones",
                join_first_few(revoked.iter().map(|path| path.display()))
            ));
        }
        let Some((first_end, _)) = due.first() else { return };
        let expired = due.iter().filter(|(end, _)| *end < self.now).count();
        let state = match (expired, due.len() - expired) {
            (0, ageing) => {
                format!("{ageing} past two thirds of their lifetime, the first expires at {}", date(*first_end))
            }
            (_, 0) => format!("{expired} expired, the first at {}", date(*first_end)),
            (_, ageing) => format!("{expired} expired, the first at {}, and {ageing} expire soon", date(*first_end)),
        };
        let flag = match due_unplanned {
            0 => "--renew".to_owned(),
            count => format!("--renew-all, as the plan does not name {count} of them"),
        };
        let files = join_first_few(due.iter().map(|(_, path)| path.display()));
        self.warnings.push(format!("certificates need a renewal: {state} ({files}); apply again with {flag}"));
    }
}

impl Leaf {
    /// Returns the agent or broker of the certificate, in words.
    pub(super) fn owner(&self) -> String {
        let LeafName { tenant, region, agent, node, .. } = &self.name;
        let kind = if node.is_some() { "node" } else { "agent" };
        let [region, agent] = [region, agent].map(|part| part.as_ref().map_or("-", Label::as_str));
        format!("{kind} {region}/{agent} of '{tenant}'")
    }
}

/// Returns a warning if a new certificate for an existing key could escape a revocation. `what` names the holder.
fn existing_key_warning(leaf: &Leaf, what: &str, request: &LeafRequest, bundle: &Bundle) -> Option<String> {
    let is_node = leaf.name.node.is_some();
    if bundle.revoked_before(&request.tenant, &request.region, &request.agent, is_node).is_some() {
        return Some(format!(
            "{}: certifies the existing key, although earlier certificates of {what} are revoked. If this key \
             was stolen, delete both files and apply again",
            leaf.path.display()
        ));
    }
    if has_administrators(&leaf.name, bundle) {
        return Some(format!(
            "{}: certifies the existing key. If administrators of the tenant have revoked {what}, the new \
             certificate escapes their revocation; then delete both files and apply again",
            leaf.path.display()
        ));
    }
    None
}

/// Returns true if two thirds of the time from `start` to `end` have passed.
pub(super) const fn is_ageing(start: UnixTime, end: UnixTime, now: UnixTime) -> bool {
    now.0 >= end.0 - (end.0 - start.0) / 3
}

fn has_administrators(name: &LeafName, bundle: &Bundle) -> bool {
    bundle.section(name.tenant.as_str()).is_some_and(|section| !section.administrators.agents.is_empty())
}

/// Checks that an existing leaf has the requested names, and that one of `cas` has issued it.
fn check_leaf(der: &CertificateDer<'_>, request: &LeafRequest, cas: &[CertificateDer<'_>]) -> Result<(), String> {
    let name = leaf_name(der).map_err(|deny| deny.text(""))?;
    let node = match &request.kind {
        LeafKind::Agent => None,
        LeafKind::Node { .. } => Some(NodeId::new(request.region.clone(), request.agent.clone())),
    };
    if name.tenant != request.tenant
        || name.region.as_ref() != Some(&request.region)
        || name.agent.as_ref() != Some(&request.agent)
        || name.node != node
    {
        let kind = if node.is_some() { "broker" } else { "client" };
        let LeafRequest { tenant, region, agent, .. } = request;
        return Err(format!("is not of {kind} CN={agent}, OU={region}, O={tenant}; {REISSUE_HINT}"));
    }
    if !cas.iter().any(|ca| pki::is_signed_by(der, ca)) {
        return Err(format!("is not issued by the present CA of region '{}'; {REISSUE_HINT}", request.region));
    }
    Ok(())
}

/// Checks that a broker's leaf names exactly the requested hosts.
fn check_hosts(der: &CertificateDer<'_>, request: &LeafRequest) -> Result<(), String> {
    let LeafKind::Node { hosts, .. } = &request.kind else { return Ok(()) };
    let is_named = |host: &str| ServerName::try_from(host).is_ok_and(|name| glocal_pki::names_host(der, &name));
    if let Some(host) = hosts.iter().find(|host| !is_named(host)) {
        return Err(format!("does not name host '{host}'; {REISSUE_HINT}"));
    }
    let names = pki::parse(der).map_err(|error| error.to_string())?;
    let names = names.subject_alternative_name().ok().flatten().map_or(0, |ext| ext.value.general_names.len());
    // One of the names is the node's own URI, and each host of a neighbour has one.
    if names != hosts.len() + 1 + 2 * glocal_pki::neighbours::from_certificate(der).len() {
        return Err(format!("has other host names than {}; {REISSUE_HINT}", hosts.join(", ")));
    }
    Ok(())
}
