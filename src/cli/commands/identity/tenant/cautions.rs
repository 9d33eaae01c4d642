//! Warns of side effects of new rules that are not obvious from the tenant file, such as clients that lose their
//! permissions.

use std::time::Duration;

use glocal_client::ConnectOptions;
use glocal_core::access::bundle::{AgentRule, Section, TenantPart, TenantRefusal};
use glocal_core::access::identity::Principal;
use glocal_core::name::NodeId;
use glocal_enroll::Chain;
use glocal_enroll::api::ClientInfo;
use glocal_fabric::words::join_first_few;

use crate::shared::control::desk::AdminSession;
use crate::shared::terminal::failure::{rehint, with_hint};
use crate::shared::terminal::output::{complain, note};

pub(super) fn warn_of_file(part: &TenantPart, held: &TenantPart) {
    warn_of_one_sided_rules(&part.rules);
    if part.revocations.iter().any(|revocation| !held.revocations.contains(revocation)) {
        complain(
            "warning",
            "brokers cannot tell if a revocation hits a certificate; compare region and client with the output of \
             'glocal pki show', including their letter case. A revocation cannot be taken back",
        );
    }
}

/// Refuses rules that deny unlisted clients and would lock out this administrator, and prints the rules that the
/// administrator needs. The controller itself refuses other rules that cause a lockout.
pub(super) fn check_own_permissions(options: &ConnectOptions, after: &Section) -> anyhow::Result<()> {
    if !AgentRule::are_closed(&after.rules) {
        return Ok(());
    }
    let Some((identity, refusal)) = find_lock_out(options, after) else { return Ok(()) };
    print_rules(&identity);
    Err(with_hint(
        refusal.into(),
        "nothing was changed; administrators need rules, too, so add the two above to the file",
    ))
}

/// Explains to an administrator which rules it must add for itself, if a request about streams has failed because the
/// current rules lock it out of the brokers.
pub(super) async fn explain_lock_out<T>(
    options: &ConnectOptions,
    timeout: Duration,
    result: anyhow::Result<T>,
) -> anyhow::Result<T> {
    let Err(error) = result else { return result };
    // Only the controller's own port still responds to an administrator that is locked out.
    let Ok(session) = AdminSession::open(options.clone(), timeout).await else { return Err(error) };
    let held = if session.is_at_controller() { session.ask(None).await.ok() } else { None };
    // Only the section's rules matter here, so its other fields are zero.
    let section = held.map(|held| Section::new(session.tenant.clone(), [0; 32]).with_part(held.part, 0));
    session.close().await;
    let Some((identity, _)) = section.and_then(|section| find_lock_out(options, &section)) else { return Err(error) };
    print_rules(&identity);
    let hint = "you have no rules of your own yet. Run 'glocal tenant show > rules.toml', add the two rules above, and run \
                'glocal tenant apply rules.toml'. Then repeat this command, with these rules in its file, too";
    Err(rehint(error, |_| Some(hint.to_owned())))
}

/// Returns this client's identity and the refusal, if these rules would not let the client send any request.
fn find_lock_out(options: &ConnectOptions, section: &Section) -> Option<(NodeId, TenantRefusal)> {
    let chain = Chain::of(options).ok()?;
    let name = chain.name();
    let principal = Principal::announced(name.tenant.clone(), name.region.clone(), name.agent.clone());
    let identity = NodeId::new(name.region.clone()?, name.agent.clone()?);
    let refusal = section.check_no_lockout(&principal).err()?;
    Some((identity, refusal))
}

fn print_rules(own: &NodeId) {
    for access in ["read", "write"] {
        let agent = format!("region = \"{}\"\nagent = \"{}\"", own.region(), own.agent());
        let rule = format!("[[rule]]\n{agent}\neffect = \"allow\"\naccess = \"{access}\"\nfilter = \">\"\n ");
        rule.lines().for_each(|line| note(line.trim()));
    }
}

/// Warns of the clients that lose all permissions in a *closed* tenant, one that denies unlisted clients.
pub(super) async fn warn_of_closing(session: &AdminSession, before: &Section, after: &Section) {
    if !AgentRule::are_closed(&after.rules) {
        return;
    }
    let was_closed = AgentRule::are_closed(&before.rules);
    let Some(clients) = session.clients().await else {
        return complain("note", "the clients were not checked; those without an allow rule lose all rights");
    };
    let has_rule = |section: &Section, client: &ClientInfo| {
        let mut parts = client.name.rsplit('/');
        let (agent, region) = (parts.next(), parts.next());
        section.rules.iter().any(|rule| !rule.deny && !rule.is_closing() && rule.selects(region, agent))
    };
    let loses = |client: &&ClientInfo| (!was_closed || has_rule(before, client)) && !has_rule(after, client);
    let names = join_first_few(
        clients.iter().filter(|client| client.state != "revoked").filter(loses).map(|client| &client.name),
    );
    if !names.is_empty() {
        complain(
            "warning",
            &format!("these clients lose all rights, and the copies that they have made stop: {names}"),
        );
    }
}

/// Warns if the rules confine a fleet only in reading, or only in writing.
fn warn_of_one_sided_rules(rules: &[AgentRule]) {
    let allows = || rules.iter().filter(|rule| !rule.deny && !rule.is_confinement_marker());
    if !allows().any(AgentRule::is_for_fleet) {
        return;
    }
    for (write, access) in [(false, "read"), (true, "write")] {
        if !allows().any(|rule| rule.write == write) {
            let text = format!(
                "no allow rule has access = \"{access}\", so each device may {access} all names that no deny rule covers"
            );
            complain("warning", &text);
        }
    }
}
