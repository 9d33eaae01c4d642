//! `glocal status --revoked`: checks that a running broker revokes a certificate. Every doubt counts as "not revoked".

use std::path::Path;
use std::process::ExitCode;

use anyhow::Context;
use glocal_core::access::bundle::Revocation;
use glocal_core::access::identity::{KeyId, LeafName, leaf_name};
use glocal_core::name::Label;
use glocal_core::time::UnixTime;
use glocal_fabric::inspect::hex;
use glocal_fabric::issue::read_certificates;
use glocal_fabric::own_ca;
use serde_json::{Value, json};

use super::{Broker, DEADLINE, list, text, troubles};
use crate::cli::WithHint;
use crate::cli::output::{self, escape};

/// Asks the broker for its revocations, and compares them with the certificate in `file`.
pub(super) fn check(broker: Broker, file: &Path, json: bool) -> anyhow::Result<ExitCode> {
    let chain = read_certificates(file)?;
    let name = escape(file.as_os_str().as_encoded_bytes());
    let der = chain.first().with_context(|| format!("{name}: holds no certificate"))?;
    let leaf = leaf_name(der).map_err(|deny| anyhow::anyhow!("{name}: {}", deny.text("")))?;
    let issuer = own_ca::issuer_in(&chain, der)
        .with_context(|| format!("{name}: lacks the certificate of its CA"))
        .hint("append regions/<region>/ca.pem of the fabric directory, or the tenant's own CA, to the file")?;
    let status = broker.answer("status", DEADLINE)?;
    let bundle = status.get("bundle").filter(|bundle| bundle.get("revocations").is_some());
    let bundle = bundle
        .context("this broker does not report its revocations")
        .hint("upgrade it, or run 'glocal pki verify --bundle' with bundle.glocal in its state directory")?;
    let is_revoked = list(bundle, "revocations").iter().any(|revocation| covers(revocation, &leaf, issuer));
    let value = json!({
        "revoked": is_revoked,
        "node": status.get("node"),
        "bundle": {"epoch": bundle.get("epoch"), "version": bundle.get("version"), "refused": bundle.get("refused")},
    });
    output::print(json, &value, |out| {
        let verdict = if is_revoked { "revoked" } else { "NOT revoked" };
        let version = format!("{}.{}", text(bundle, "epoch"), text(bundle, "version"));
        out.line(&format!("{name}: {verdict} at {}, bundle {version}", text(&status, "node")))?;
        out.lines(troubles(&status))?;
        if list(bundle, "awaited").iter().any(|section| text(section, "tenant") == leaf.tenant.as_str()) {
            out.line(&format!("the new section of {} has not arrived; copy this broker's bundle file", leaf.tenant))?;
        }
        Ok(())
    })?;
    Ok(if is_revoked { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Returns true if a revocation in a broker's status covers the leaf. One without a tenant is for brokers.
fn covers(revocation: &Value, leaf: &LeafName, issuer: KeyId) -> bool {
    let field = |key| revocation.get(key).and_then(Value::as_str);
    if !field("tenant").map_or(leaf.node.is_some(), |tenant| tenant == leaf.tenant.as_str()) {
        return false;
    }
    if let Some(serial) = field("serial") {
        return serial == hex(&leaf.serial) && field("issuer") == Some(&issuer.to_string());
    }
    let by_date = || {
        let region = Label::parse(field("region")?).ok()?;
        let agent = field("agent").map(Label::parse).transpose().ok()?;
        let before = UnixTime(revocation.get("before")?.as_i64()?);
        Some(Revocation::IssuedBefore { region, agent, before })
    };
    by_date().is_some_and(|revocation| revocation.covers(leaf, issuer))
}
