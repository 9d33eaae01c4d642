//! `glocal status --revoked`: checks that a certificate is revoked at a running broker. Any uncertain case counts as
//! "not revoked".

use std::path::Path;
use std::process::ExitCode;

use anyhow::Context;
use glocal_core::access::bundle::Revocation;
use glocal_core::access::identity::{KeyId, LeafName, leaf_name};
use glocal_core::name::Label;
use glocal_core::text::hex;
use glocal_core::time::UnixTime;
use glocal_fabric::key_files::read_certificates;
use glocal_fabric::own_ca;
use glocal_protocol::Request;
use glocal_protocol::bundle::RefusedBundle;
use glocal_protocol::revision::Revision;
use glocal_protocol::status::{Revoked, Scope, Status};
use serde::Serialize;

use super::problems::List;
use crate::shared::machine::report::print_lines;
use crate::shared::machine::socket::{Broker, RESPONSE_TIMEOUT};
use crate::shared::terminal::failure::WithHint;
use crate::shared::terminal::output::{self, escape};

/// Output of `--json`.
#[derive(Serialize)]
struct Verdict<'s> {
    revoked: bool,
    node: &'s str,
    bundle: BundleInForce<'s>,
}

#[derive(Serialize)]
struct BundleInForce<'s> {
    epoch: u64,
    version: u64,
    refused: &'s [RefusedBundle],
}

/// Requests the broker's revocations, and compares them with the certificate in `file`.
pub(super) fn check(broker: Broker, file: &Path, json: bool) -> anyhow::Result<ExitCode> {
    let chain = read_certificates(file)?;
    let name = escape(file.as_os_str().as_encoded_bytes());
    let der = chain.first().with_context(|| format!("{name}: holds no certificate"))?;
    let leaf = leaf_name(der).map_err(|deny| anyhow::anyhow!("{name}: {}", deny.text("")))?;
    let issuer = own_ca::issuer_in(&chain, der)
        .with_context(|| format!("{name}: lacks the certificate of its CA"))
        .hint("append regions/<region>/ca.pem of the fabric directory, or the tenant's own CA, to the file")?;
    let status: Status = broker.ask(&Request::Status(None), RESPONSE_TIMEOUT)?.report;
    let bundle = &status.bundle;
    let is_revoked = bundle.revocations.iter().any(|revocation| covers(revocation, &leaf, issuer));
    let verdict = Verdict {
        revoked: is_revoked,
        node: &status.node,
        bundle: BundleInForce { epoch: bundle.epoch, version: bundle.version, refused: &bundle.refused },
    };
    output::print(json, &serde_json::to_value(verdict)?, |out| {
        let verdict = if is_revoked { "revoked" } else { "NOT revoked" };
        let revision = Revision(bundle.version).in_epoch(bundle.epoch);
        print_lines(out, [format!("{name}: {verdict} at {}, bundle {revision}", status.node)])?;
        print_lines(out, List::of(&status).bundle_problem_lines())?;
        if bundle.awaited.iter().any(|section| section.tenant == leaf.tenant.as_str()) {
            out.line(&format!("the new rules of {} have not arrived; copy this broker's bundle file", leaf.tenant))?;
        }
        Ok(())
    })?;
    Ok(if is_revoked { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Returns true if a revocation in a broker's status covers the leaf. A revocation without a tenant applies to brokers.
fn covers(Revoked { tenant, scope }: &Revoked, leaf: &LeafName, issuer: KeyId) -> bool {
    let is_same_tenant = match tenant {
        Some(tenant) => tenant == leaf.tenant.as_str(),
        None => leaf.node.is_some(),
    };
    if !is_same_tenant {
        return false;
    }
    match scope {
        Scope::Serial { issuer: revoked, serial } => *serial == hex(&leaf.serial) && *revoked == issuer.to_string(),
        Scope::IssuedBefore { region, agent, before } => {
            let (Ok(region), Ok(agent)) = (Label::parse(region), agent.as_deref().map(Label::parse).transpose()) else {
                return false;
            };
            Revocation::IssuedBefore { region, agent, before: UnixTime(*before) }.covers(leaf, issuer)
        }
        Scope::Unknown {} => false,
    }
}
