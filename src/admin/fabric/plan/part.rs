//! Parses and writes the TOML file for `glocal tenant`. It holds the part of the bundle that a tenant's administrators
//! may change.
//!
//! The file has the same tables as a plan, but without the settings that name the tenant. It can also declare streams,
//! which the caller reads.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::Path;

use glocal_core::access::bundle::{AgentRule, Revocation, SectionDigest, TenantAnswer, TenantPart};
use glocal_core::limits::{AGENT_RULES_MAX, GRANTS_MAX, REVOCATIONS_MAX};
use glocal_core::name::Label;
use glocal_core::text::{hex, parse_hex};
use glocal_protocol::revision::Revision;
use glocal_settings::{ConfigErrors, Problem, Reader};

use super::parse::{label, parse_with, read_grant, tenant};
use super::purpose::{Purpose, is_purpose, read_purpose};
use super::rules::{PlanOrigin, read_rules, read_unlisted};
use crate::inspect::date;
use crate::plan::values::read_tables;
use crate::words::quoted;

/// Settings of the file that concern the tenant's part of the bundle.
const KEYS: [&str; 7] = ["base", "owner_only_replies", "unlisted", "confine_sites", "rule", "grant", "revocation"];

/// The tenant's part in a file.
#[derive(Debug)]
pub struct PartFile {
    /// Digest of the section that the file was made from.
    pub base: Option<SectionDigest>,
    /// Rules, grants and revocations.
    pub part: TenantPart,
    /// Rules by purpose, which `part` lacks until the caller has expanded them.
    pub purposes: Vec<Purpose>,
    /// True if the file has any setting about the tenant's part of the bundle.
    pub is_given: bool,
    /// Warnings about the whole file.
    pub warnings: Vec<Problem>,
}

/// Parses a tenant's part, without its rules by purpose. Also returns the digest of the section that it was made from,
/// if the file has one, and the warnings.
///
/// # Errors
/// [`ConfigErrors`] with all mistakes, each with its line and key.
pub fn parse_part(text: &str, file: &str) -> Result<(Option<SectionDigest>, TenantPart, Vec<Problem>), ConfigErrors> {
    parse_tenant_file(text, file, |_| ()).map(|(file, ())| (file.base, file.part, file.warnings))
}

/// Works like [`parse_part`], and calls `read_more` to read additional settings.
///
/// # Errors
/// The same errors as [`parse_part`].
pub fn parse_tenant_file<T>(
    text: &str,
    file: &str,
    read_more: impl FnOnce(&Reader<'_>) -> T,
) -> Result<(PartFile, T), ConfigErrors> {
    parse_with(text, Path::new(file), |root| {
        let base =
            root.string("base").and_then(|at| at.parse(|text| digest(text).ok_or("is not the base that was shown")));
        let mut purposes = Vec::new();
        let part = read_part(root, &mut purposes);
        let more = read_more(root);
        let is_given = KEYS.into_iter().any(|key| root.value(key).is_some());
        let warnings = root.at.findings().take_warnings();
        Some((PartFile { base: base.map(|base| base.value), part, purposes, is_given, warnings }, more))
    })
}

fn read_part(root: &Reader<'_>, purposes: &mut Vec<Purpose>) -> TenantPart {
    let mut names = BTreeSet::new();
    let rules = read_tables(root, "rule", AGENT_RULES_MAX, |table| {
        let region = label(table, "region", false).map(|region| region.value);
        if is_purpose(table) {
            purposes.extend(read_purpose(table, region.as_ref()));
            return None;
        }
        read_rules(table, region.as_ref(), PlanOrigin::New)
    });
    let closing = if read_unlisted(root) { Some(AgentRule::closing_rules()) } else { None };
    let confining = if root.flag("confine_sites") == Some(true) { AgentRule::confinement_marker() } else { None };
    TenantPart {
        owner_only_replies: root.flag("owner_only_replies").unwrap_or(false),
        rules: rules.into_iter().chain(closing).flatten().chain(confining).collect(),
        grants: read_tables(root, "grant", GRANTS_MAX, |table| {
            read_grant(table, tenant(table, "to").map(|to| to.value), &mut names, PlanOrigin::New)
        }),
        revocations: read_tables(root, "revocation", REVOCATIONS_MAX, |table| {
            let region = label(table, "region", true);
            let agent = label(table, "agent", false);
            let before = table.required_time("before");
            let agent = agent.map(|agent| agent.value);
            Some(Revocation::IssuedBefore { region: region?.value, agent, before: before?.value })
        }),
    }
}

fn digest(text: &str) -> Option<SectionDigest> {
    parse_hex(text)?.try_into().ok()
}

/// Returns the file for the section in force. [`parse_part`] returns the same values, except for revocations by serial
/// number.
#[must_use]
pub fn render_part(answer: &TenantAnswer) -> String {
    let TenantAnswer { version, digest, part } = answer;
    let revision = Revision(*version);
    let mut text = format!(
        "# In force with bundle {revision}. 'glocal tenant apply' changes it.\nbase = {}\n\
         owner_only_replies = {}\n",
        quoted(&hex(digest)),
        part.owner_only_replies
    );
    let is_closed = AgentRule::are_closed(&part.rules);
    if is_closed {
        text.push_str("unlisted = \"deny\"\n");
    }
    if part.rules.iter().any(AgentRule::is_confinement_marker) {
        text.push_str("confine_sites = true\n");
    }
    for rule in part.rules.iter().filter(|rule| !(rule.is_confinement_marker() || is_closed && rule.is_closing())) {
        let region = rule.region.as_ref().map(Label::as_str);
        let agent = rule.agent_text();
        let [effect, access, filter] = [rule.effect(), rule.access(), rule.subjects()].map(Some);
        let values = [region, agent.as_deref(), effect, access, rule.grantor(), filter];
        push(&mut text, "rule", ["region", "agent", "effect", "access", "from", "filter"], values);
    }
    for grant in &part.grants {
        let end = grant.expires.map(date);
        let [name, to, access, filter] =
            [grant.name.as_str(), grant.tenant.as_str(), grant.access.as_str(), grant.filter.as_str()].map(Some);
        let values = [name, to, access, filter, end.as_deref().map(|end| end.trim_end_matches("T00:00:00Z"))];
        push(&mut text, "grant", ["name", "to", "access", "filter", "expires"], values);
    }
    if answer.left_out() > 0 {
        let _ = writeln!(text, "\n# {} further revocations are not shown. They stay in force.", answer.left_out());
    }
    for revocation in answer.revocations() {
        match revocation {
            // Writing to a string never fails.
            Revocation::Serial { .. } if revocation.stolen_ca().is_some() => {
                let _ = writeln!(text, "\n# The operator has revoked {revocation}.");
            }
            Revocation::Serial { serial, .. } => {
                let _ = writeln!(text, "\n# The certificate {} is revoked.", hex(serial));
            }
            Revocation::IssuedBefore { region, agent, before } => {
                let values = [Some(region.as_str()), agent.as_ref().map(Label::as_str), Some(&*date(*before))];
                push(&mut text, "revocation", ["region", "agent", "before"], values);
            }
        }
    }
    text
}

/// Appends a TOML table. Settings without a value are omitted.
fn push<const N: usize>(text: &mut String, name: &str, keys: [&str; N], values: [Option<&str>; N]) {
    let _ = writeln!(text, "\n[[{name}]]");
    for (key, value) in keys.iter().zip(values) {
        if let Some(value) = value {
            let _ = writeln!(text, "{key} = {}", quoted(value));
        }
    }
}
