//! Explanation of a broker's decision to admit a certificate, step by step.
//!
//! The steps are those of a broker's handshake: the file, the names, the path to the root, the bundle, the dates, the
//! issuer's binding, revocation and role. The list ends with the first failed step and its deny reason.

use glocal_core::access::bundle::{Bundle, Connection};
use glocal_core::access::identity::{LeafName, Principal, Role, leaf_name};
use glocal_core::deny::Deny;
use glocal_core::time::UnixTime;
use glocal_pki::{Roots, Usage, VerifiedChain};
use glocal_wire::bundle::Envelope;
use rustls_pki_types::CertificateDer;

use crate::bundle;
use crate::inspect::{date, hex, inspect};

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

/// Works as [`explain`], but ignores the expiry of a bundle with a re-signer, which renews only the copies of brokers.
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
    let mut answer = Explanation { steps: Vec::new(), principal: None };
    let Some((leaf, others)) = presented.split_first() else {
        return answer.fail("file", "it holds no certificate", Some(Deny::NoCertificate));
    };
    let subject = match inspect(leaf) {
        Ok(certificate) => certificate,
        Err(error) => return answer.fail("file", error.to_string(), Some(Deny::CertMalformed)),
    };
    let parts: Vec<String> =
        subject.subject.iter().map(|a| format!("{}={} ({})", a.name, a.value, a.string_type)).collect();
    let parts = if parts.is_empty() { "an empty subject".to_owned() } else { parts.join(" · ") };
    answer.pass("file", format!("{} certificate(s); the leaf's subject is {parts}", presented.len()));
    // A broker uses only the roots in its bundle.
    let listed = checked.as_ref().ok().and_then(|bundle| roots.listed_in(&bundle.head().roots));
    let names = leaf_name(leaf);
    if let Ok(name) = &names {
        answer.pass("names", named(name));
    }
    let verified = match glocal_pki::verify(listed.as_ref().unwrap_or(roots), presented, Usage::Client, now) {
        Ok(verified) => verified,
        Err(deny) => {
            let step = if names == Err(deny) { "names" } else { "chain" };
            return answer.fail(step, glocal_pki::refusal_text(deny), Some(deny));
        }
    };
    let issuer = verified.issuer;
    let ignored = match others.iter().filter(|der| glocal_pki::key_of(der) != Some(issuer)).count() {
        0 => String::new(),
        count => format!("; {count} other certificate(s) in the file ignored"),
    };
    answer.pass("chain", format!("leads to a trusted root; the key that signed it is {issuer}{ignored}"));
    match checked {
        Ok(checked) => admission(answer, verified, &checked, now),
        Err(error) => answer.fail("bundle", error.to_string(), None),
    }
}

fn named(name: &LeafName) -> String {
    let mut text = format!("tenant '{}'", name.tenant);
    match (&name.region, &name.agent) {
        (Some(region), Some(agent)) => text.push_str(&format!(", region '{region}', agent '{agent}'")),
        _ => text.push_str(
            ", without a name: OU or CN is missing or malformed, so it has no inbox and cannot be a \
         node",
        ),
    }
    if let Some(node) = &name.node {
        text.push_str(&format!(", node name '{node}'"));
    }
    text
}

/// Adds the steps that depend on the bundle.
fn admission(mut answer: Explanation, verified: VerifiedChain, bundle: &Bundle, now: UnixTime) -> Explanation {
    let VerifiedChain { leaf: name, issuer, fingerprint, .. } = verified;
    let head = bundle.head();
    let fabric = &head.fabric;
    let expires = date(head.expires);
    let bundle_text = format!("fabric '{fabric}', epoch {}, version {}, expires {expires}", head.epoch, head.version);
    // A broker's leaf with a tenant as its O is only for connections of that tenant.
    let own = name.node.is_some().then(|| bundle.admit_node(&name, issuer, Connection::New, now));
    let for_tenant =
        own == Some(Err(Deny::IssuerBinding)) && bundle.admit_tenant_leaf(&name, issuer, Connection::New, now).is_ok();
    let decision = if for_tenant {
        Ok(Role::Node)
    } else if let Some(own) = own {
        own.map(|_| Role::Node)
    } else {
        bundle.admit_client(&name, issuer, Connection::New, now)
    };
    let dates = format!("valid from {} to {}", date(name.not_before), date(name.not_after));
    let kind = if name.node.is_some() { "node" } else { "agent" };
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
