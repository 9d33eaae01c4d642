//! Explanation of a broker's decision to admit a certificate, step by step.
//!
//! The steps are those of a broker's handshake: the file, the names, the path to the root, the bundle, the dates, the
//! issuer's binding, revocation and role. The list ends with the first failed step and its deny reason.

use glocal_core::access::bundle::{Bundle, Connection};
use glocal_core::access::identity::{LeafName, Principal, Role, leaf_name};
use glocal_core::deny::Deny;
use glocal_core::text::hex;
use glocal_core::time::UnixTime;
use glocal_pki::{CaAdvice, OwnCaIndex, Roots, Usage, VerifiedChain};
use glocal_protocol::revision::Revision;
use glocal_wire::bundle::Envelope;
use rustls_pki_types::CertificateDer;
use x509_parser::x509::X509Version;

use crate::inspect::{date, inspect};
use crate::{bundle, pki};

const VERSION_1: &str = "it has X.509 version 1, and version 3 is needed; give 'openssl x509 -req' an -extfile with \
                         extendedKeyUsage=clientAuth";

/// One step and its result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// Name of the step, in one word.
    pub name: &'static str,
    /// True if the check succeeded.
    pub passed: bool,
    /// Details of the result.
    pub text: String,
    /// Deny reason of a failed step, if any.
    pub deny: Option<Deny>,
}

/// Steps and result of the decision.
#[derive(Clone, Debug)]
pub struct Explanation {
    /// Steps up to the first failed one.
    pub steps: Vec<Step>,
    /// Identity of the certificate, if it is admitted.
    pub principal: Option<Principal>,
}

impl Explanation {
    /// Returns true if a broker would admit the certificate.
    pub const fn is_admitted(&self) -> bool {
        self.principal.is_some()
    }

    /// Returns the deny reason, if any.
    pub fn deny(&self) -> Option<Deny> {
        self.steps.last().and_then(|step| step.deny)
    }

    fn pass(&mut self, name: &'static str, text: impl Into<String>) {
        self.steps.push(Step { name, passed: true, text: text.into(), deny: None });
    }

    /// Adds advice to the last step, unless the certificate was refused for another reason.
    fn with_advice(mut self, advice: Option<CaAdvice>) -> Self {
        let is_relevant = self.is_admitted() || self.deny() == Some(Deny::IssuerBinding);
        if let (Some(step), Some(advice)) = (self.steps.last_mut(), advice)
            && is_relevant
        {
            step.text = format!("{}; {advice}", step.text);
        }
        self
    }

    fn fail(mut self, name: &'static str, text: impl Into<String>, deny: Option<Deny>) -> Self {
        self.steps.push(Step { name, passed: false, text: text.into(), deny });
        self
    }
}

/// Explains the decision of a broker with `roots` and the bundle `envelope` about a presented chain, leaf first.
#[must_use]
pub fn explain(presented: &[CertificateDer<'_>], roots: &Roots, envelope: &Envelope, now: UnixTime) -> Explanation {
    decide(presented, roots, bundle::verify(envelope, roots, now), now)
}

/// Works like [`explain`], but ignores the expiry of a bundle that has a re-signer. The re-signer renews only the
/// brokers' copies, not this file.
pub(crate) fn explain_renewed(
    presented: &[CertificateDer<'_>],
    roots: &Roots,
    envelope: &Envelope,
    now: UnixTime,
) -> Explanation {
    let renewed = bundle::verify(envelope, roots, now).and_then(|checked| {
        let mut head = checked.head().clone();
        if head.resigner.is_some() {
            head.expires = head.expires.max(UnixTime(now.0.saturating_add(1)));
        }
        Ok(Bundle::assemble(head, bundle::decode_sections(envelope)?)?)
    });
    decide(presented, roots, renewed, now)
}

fn decide(
    presented: &[CertificateDer<'_>],
    roots: &Roots,
    checked: Result<Bundle, bundle::BundleFileError>,
    now: UnixTime,
) -> Explanation {
    let mut explanation = Explanation { steps: Vec::new(), principal: None };
    let Some((leaf, others)) = presented.split_first() else {
        return explanation.fail("file", "it holds no certificate", Some(Deny::NoCertificate));
    };
    let subject = match inspect(leaf) {
        Ok(certificate) => certificate,
        Err(error) => return explanation.fail("file", error.to_string(), Some(Deny::CertMalformed)),
    };
    let parts: Vec<String> =
        subject.subject.iter().map(|a| format!("{}={} ({})", a.name, a.value, a.string_type)).collect();
    let parts = if parts.is_empty() { "an empty subject".to_owned() } else { parts.join(" · ") };
    explanation.pass("file", format!("{} certificate(s); the leaf's subject is {parts}", presented.len()));
    // A broker uses only the roots in its bundle.
    let listed = checked.as_ref().ok().and_then(|bundle| roots.listed_in(&bundle.head().roots));
    let names = leaf_name(leaf);
    if let Ok(name) = &names {
        explanation.pass("names", named(name));
    }
    let roots = listed.as_ref().unwrap_or(roots);
    let verified = match &checked {
        Ok(bundle) => glocal_pki::verify_client(roots, bundle, presented, now),
        Err(_) => glocal_pki::verify(roots, presented, Usage::Client, now),
    };
    let verified = match verified {
        Ok(verified) => verified,
        Err(deny) => {
            let step = if names == Err(deny) { "names" } else { "chain" };
            let hint = checked.ok().and_then(|bundle| own_ca_hint(presented, deny, &bundle, now));
            let text = hint.unwrap_or_else(|| glocal_pki::refusal_text(deny).to_owned());
            return explanation.fail(step, text, Some(deny));
        }
    };
    let issuer = verified.issuer;
    let ignored = match others.iter().filter(|der| glocal_pki::key_of(der) != Some(issuer)).count() {
        0 => String::new(),
        count => format!("; {count} other certificate(s) in the file ignored"),
    };
    let end = if verified.is_by_own_ca() { "an own CA of its tenant" } else { "a trusted root" };
    let path = format!("leads to {end}; the key that signed it is {issuer}{ignored}");
    // The bridge port trusts only the roots, so a tenant's own CA cannot issue brokers.
    if verified.is_by_own_ca() && verified.leaf.node.is_some() {
        return explanation.fail("chain", format!("{path}. Such a CA cannot issue brokers"), Some(Deny::CertUntrusted));
    }
    explanation.pass("chain", path);
    match checked {
        Ok(checked) => {
            let advice =
                if verified.is_by_own_ca() { OwnCaIndex::new(&checked).advice(&checked, presented, now) } else { None };
            admission(explanation, verified, &checked, now).with_advice(advice)
        }
        Err(error) => explanation.fail("bundle", error.to_string(), None),
    }
}

/// Explains the usual mistakes in certificates that a tenant's own CA has issued.
fn own_ca_hint(presented: &[CertificateDer<'_>], deny: Deny, bundle: &Bundle, now: UnixTime) -> Option<String> {
    let leaf = presented.first()?;
    let name = leaf_name(leaf);
    if deny == Deny::CertMalformed {
        if pki::parse(leaf).ok()?.version() == X509Version::V1 {
            return Some(VERSION_1.to_owned());
        }
        if name.ok()?.serial.is_empty() {
            return Some("its serial number is 0; issue it with another one".to_owned());
        }
        return None;
    }
    if deny == Deny::CertUsage && name == Err(Deny::CertUsage) {
        return Some("it is the certificate of a CA; a client needs one with basicConstraints=CA:FALSE".to_owned());
    }
    if deny != Deny::CertUntrusted {
        return None;
    }
    if let Some(advice) = OwnCaIndex::new(bundle).advice(bundle, presented, now) {
        return Some(advice.to_string());
    }
    let section = bundle.section(name.ok()?.tenant.as_str()).filter(|section| !section.own_cas().is_empty())?;
    Some(format!(
        "no path to the root or to an own CA of tenant '{}': another CA has issued it, it breaks a name constraint, or \
         its signature is not one of RSA from 2048 bits, P-256, P-384, P-521 or Ed25519 with SHA-2",
        section.tenant
    ))
}

fn named(name: &LeafName) -> String {
    let mut text = format!("tenant '{}'", name.tenant);
    match (&name.region, &name.agent) {
        (Some(region), Some(agent)) => text.push_str(&format!(", region '{region}', client '{agent}'")),
        _ => text.push_str(
            ", without a name: OU or CN is missing or malformed, so it has no inbox and cannot be a \
         broker",
        ),
    }
    if let Some(node) = &name.node {
        text.push_str(&format!(", broker name '{node}'"));
    }
    text
}

/// Adds the steps that depend on the bundle.
fn admission(mut answer: Explanation, verified: VerifiedChain, bundle: &Bundle, now: UnixTime) -> Explanation {
    let VerifiedChain { leaf: name, issuer, fingerprint, .. } = verified;
    let head = bundle.head();
    let fabric = &head.fabric;
    let expires = date(head.expires);
    let bundle_text = format!("fabric '{fabric}', {}, expires {expires}", Revision(head.version).in_epoch(head.epoch));
    // A broker's leaf that names a tenant as its organisation (O) is valid only for that tenant's connections.
    let as_broker =
        if name.node.is_some() { Some(bundle.admit_node(&name, issuer, Connection::New, now)) } else { None };
    let for_tenant = as_broker == Some(Err(Deny::IssuerBinding))
        && bundle.admit_tenant_leaf(&name, issuer, Connection::New, now).is_ok();
    let decision = if for_tenant {
        Ok(Role::Node)
    } else if let Some(admitted) = as_broker {
        admitted.map(|_| Role::Node)
    } else {
        bundle.admit_client(&name, issuer, Connection::New, now)
    };
    let dates = format!("valid from {} to {}", date(name.not_before), date(name.not_after));
    let kind = if name.node.is_some() { "broker" } else { "client" };
    let region = name.region.as_ref().map_or("-", |r| r.as_str());
    let tenant = &name.tenant;
    let issued = date(name.not_before);
    // Each step has a text for a success and details for a failure.
    let steps = [
        ("bundle", bundle_text.clone(), bundle_text),
        ("dates", dates.clone(), dates),
        (
            "binding",
            format!("the bundle lets this issuer issue {kind}s of tenant '{tenant}' in region '{region}'"),
            format!("{kind} of tenant '{tenant}' in region '{region}', signed by {issuer}"),
        ),
        ("revocation", "not revoked".to_owned(), format!("serial {}, valid from {issued}", hex(&name.serial))),
    ];
    for (step, text, details) in steps {
        if let Err(deny) = decision
            && step_of(deny) == step
        {
            return answer.fail(step, format!("{} ({details})", deny.text(tenant.as_str())), Some(deny));
        }
        answer.pass(step, text);
    }
    match decision {
        Ok(role) => {
            let principal = Principal::from_leaf(name, role, issuer, fingerprint);
            let port = match (principal.node().is_some(), for_tenant) {
                (true, true) => "for its tenant's connections on dedicated edges",
                (true, false) => "on a bridge port",
                (false, _) => "on a client port",
            };
            answer.pass("role", format!("admitted {port} as {role}: {principal}"));
            answer.principal = Some(principal);
            answer
        }
        Err(deny) => {
            let text = deny.text(name.tenant.as_str());
            answer.fail("role", text, Some(deny))
        }
    }
}

const fn step_of(deny: Deny) -> &'static str {
    match deny {
        Deny::BundleExpired => "bundle",
        Deny::CertExpired | Deny::CertNotYetValid => "dates",
        Deny::UnknownTenant | Deny::UnknownNode | Deny::IssuerBinding => "binding",
        Deny::CertRevoked => "revocation",
        _ => "role",
    }
}
