//! Finds problems in certificates and in the bundle.

use glocal_core::outcome::ClientNames;
use glocal_core::text::shell_word;
use glocal_core::time::UnixTime;
use glocal_protocol::bundle::AwaitedSection;
use glocal_protocol::certificates::EndingCertificates;
use glocal_protocol::health::Reason;
use glocal_protocol::problems::builder::{Step, counted};
use glocal_protocol::problems::{Level, Problem};
use glocal_protocol::status::BundleStatus;

use super::facts::{ControllerRelation, Facts, OwnCertificate};

/// Remaining validity below which the expiry of the broker's certificate or of the bundle is critical, in seconds.
/// Either expiry stops every client.
const URGENT_S: i64 = 24 * 60 * 60;
const PLAN_MACHINE: &str = "on the machine with the plan";

pub(super) fn find(facts: &Facts) -> Vec<Problem> {
    let mut found = Vec::new();
    found.extend(facts.certificate.as_ref().map(|certificate| own_certificate(facts, certificate)));
    found.extend(facts.clients.expired.iter().map(|(tenant, clients)| expired_certificates(tenant, clients)));
    found.extend(
        facts.clients.not_yet_valid.iter().map(|(tenant, clients)| not_yet_valid_certificates(tenant, clients)),
    );
    found.extend(facts.clients.expiring.iter().map(expiring_certificates));
    let Some(bundle) = &facts.bundle else { return found };
    found.extend(bundle_expiry(facts, bundle));
    found.extend(bundle.awaited.iter().map(|section| awaited_rules(facts, section)));
    found.extend(bundle.undone.iter().map(|tenant| undone_changes(facts, tenant)));
    // A refused file that is retried is already reported as a remark.
    let pending = facts.texts(&[Reason::FileRefused]);
    for refused in bundle.refused.iter().filter(|refused| !pending.contains(&refused.to_string())) {
        let title = format!("A bundle from {} was refused ({})", refused.from, refused.reason);
        let problem =
            Problem::new(Level::Warning, Reason::BundleRefused, title, &refused.detail, facts.glocal_command("status"));
        found.push(problem.text(format!("refused bundle from {refused}")));
    }
    found
}

fn expiry_level(facts: &Facts, ends: UnixTime) -> Level {
    Level::critical_if(ends.0.saturating_sub(facts.date.0) < URGENT_S)
}

fn own_certificate(facts: &Facts, OwnCertificate { remark, ends, is_ahead }: &OwnCertificate) -> Problem {
    let (level, title) = if *is_ahead {
        (Level::Critical, "This broker's certificate is not valid yet")
    } else if facts.date > *ends {
        (Level::Critical, "This broker's certificate has expired")
    } else {
        (expiry_level(facts, *ends), "This broker's certificate ends soon")
    };
    let step = match facts.controller_relation {
        ControllerRelation::Alone => Step::at("glocal fabric apply PLAN --out DIR --renew", PLAN_MACHINE),
        ControllerRelation::Controller | ControllerRelation::Follower { .. } => {
            Step::at("glocal status", "at the controller")
        }
    };
    Problem::new(level, Reason::OwnCertificate, title, remark, step).text(remark)
}

fn list_clients(tenant: &str) -> Step {
    Step::at(format!("glocal clients --tenant {}", shell_word(tenant)), "at the controller")
}

fn expired_certificates(tenant: &str, clients: &ClientNames) -> Problem {
    let title = format!("Certificates have ended: {} of {tenant}", counted(clients.names.len() as u64, "client"));
    let cause =
        format!("{clients}; renew each certificate and let its application load the new file, or revoke the client");
    let text = format!("certificates of {tenant} have ended, so these clients are refused: {cause}");
    let problem = Problem::new(Level::Critical, Reason::CertificatesEnded, title, cause, list_clients(tenant));
    problem.text(text).tenant(tenant).clients(clients)
}

fn not_yet_valid_certificates(tenant: &str, clients: &ClientNames) -> Problem {
    let title =
        format!("Certificates are not valid yet: {} of {tenant}", counted(clients.names.len() as u64, "client"));
    let cause = format!("{clients}; correct this broker's clock, or renew them if the controller's clock was ahead");
    let text = format!("certificates of {tenant} have not begun, so these clients are refused: {cause}");
    let problem =
        Problem::new(Level::Critical, Reason::CertificatesEarly, title, cause, Step::shell("date".to_owned()));
    problem.text(text).tenant(tenant).clients(clients)
}

fn expiring_certificates(ending: &EndingCertificates) -> Problem {
    let tenant = &ending.tenant;
    let title = format!("Certificates end soon: {} of {tenant}", counted(ending.clients as u64, "client"));
    let problem = Problem::new(Level::Warning, Reason::CertificatesEnd, title, ending.text(), list_clients(tenant));
    let problem = problem.text(format!("certificates of {tenant} end soon: {}", ending.text())).tenant(tenant);
    let clients = ending.first.iter().map(|client| client.agent.clone()).collect();
    Problem { clients, clients_omitted: ending.clients.saturating_sub(ending.first.len()), ..problem }
}

fn bundle_expiry(facts: &Facts, bundle: &BundleStatus) -> Option<Problem> {
    const EXPIRED: (&str, &str) = ("The bundle has expired", "the bundle has expired, so new sessions are refused");
    let ((title, text), effect) = match bundle.state.as_str() {
        "fresh" => return None,
        "ageing" => (("The bundle expires soon", "the bundle ends soon"), "After that, brokers refuse new sessions."),
        "grace" => (EXPIRED, "New sessions are refused, and open ones are closed a day later."),
        _ => (EXPIRED, "All sessions are refused."),
    };
    let ends = UnixTime(bundle.expires);
    let cause = format!(
        "Its expiry time is {ends}. {effect} Start the controller, or sign the bundle and copy it to a broker."
    );
    let step = Step::at("glocal fabric sign DIR", PLAN_MACHINE);
    Some(Problem::new(expiry_level(facts, ends), Reason::BundleEnds, title, cause, step).text(text))
}

fn awaited_rules(facts: &Facts, section: &AwaitedSection) -> Problem {
    let tenant = &section.tenant;
    let title = format!("The new rules of {tenant} have not arrived");
    let cause = format!("This broker awaits {section}.");
    let level = Level::critical_if(!section.in_force);
    let problem = Problem::new(level, Reason::RulesAwaited, title, cause, facts.glocal_command("edges"));
    problem.text(format!("the new rules of {tenant} have not arrived")).tenant(tenant)
}

/// Returns the problem of a bundle that lacks changes which the tenant's administrators have made.
fn undone_changes(facts: &Facts, tenant: &str) -> Problem {
    let text = format!(
        "not in force: changes by administrators of {tenant}; give this bundle to the re-signer, which adds them again"
    );
    let title = format!("Changes by administrators of {tenant} are not in force");
    Problem::new(Level::Warning, Reason::RulesUndone, title, &text, facts.glocal_command("status"))
        .text(text)
        .tenant(tenant)
}
