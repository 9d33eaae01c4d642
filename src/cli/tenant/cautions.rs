//! Warns of the effects of new rules that their file does not show.

use glocal_client::ConnectOptions;
use glocal_core::access::bundle::{AgentRule, Section, TenantPart};
use glocal_core::access::identity::Principal;
use glocal_enroll::Chain;
use glocal_enroll::api::ClientInfo;
use glocal_fabric::words::some;

use super::desk::Desk;
use crate::failure::with_hint;
use crate::output::{complain, note};
use crate::rules::SCHEDULES_STAY;

pub(super) fn warn_of_file(part: &TenantPart, held: &TenantPart) {
    warn_of_one_access(&part.rules);
    if part.revocations.iter().any(|one| !held.revocations.contains(one)) {
        complain(
            "warning",
            "brokers cannot tell if a revocation hits a certificate; compare region and client with the output of \
             'glocal pki show', including their letter case. A revocation cannot be taken back",
        );
        complain("note", SCHEDULES_STAY);
    }
}

/// Returns true if a closed tenant is open afterwards.
pub(super) fn opens(before: &TenantPart, after: &TenantPart) -> bool {
    AgentRule::are_closed(&before.rules) && !AgentRule::are_closed(&after.rules)
}

/// Refuses a closed tenant in which this administrator could send no further request, and prints the rules that it needs. The controller
/// refuses other such rules by itself.
pub(super) fn check_own_rights(options: &ConnectOptions, after: &Section) -> anyhow::Result<()> {
    let Some(chain) = Chain::of(options).ok().filter(|_| AgentRule::are_closed(&after.rules)) else { return Ok(()) };
    let name = chain.name();
    let Some((region, agent)) = name.region.as_ref().zip(name.agent.as_ref()) else { return Ok(()) };
    let own = Principal::announced(name.tenant.clone(), name.region.clone(), name.agent.clone());
    let Err(refusal) = after.check_reach(&own) else { return Ok(()) };
    for access in ["read", "write"] {
        let agent = format!("region = \"{region}\"\nagent = \"{agent}\"");
        let rule = format!("[[rule]]\n{agent}\neffect = \"allow\"\naccess = \"{access}\"\nfilter = \">\"\n ");
        rule.lines().for_each(|line| note(line.trim()));
    }
    Err(with_hint(
        refusal.into(),
        "nothing was changed; administrators need rules, too, so add the two above to the file",
    ))
}

/// Names the clients that lose all rights in a closed tenant.
pub(super) async fn warn_of_closing(desk: &Desk, before: &Section, after: &Section) {
    if !AgentRule::are_closed(&after.rules) {
        return;
    }
    let was_closed = AgentRule::are_closed(&before.rules);
    if !was_closed {
        complain(
            "note",
            "'unlisted' closes this tenant's own topics; those that other tenants open to it stay open to each of its clients",
        );
    }
    let Some(clients) = desk.clients().await else {
        return complain("note", "the clients were not checked; those without an allow rule lose all rights");
    };
    let has_rule = |section: &Section, client: &ClientInfo| {
        let mut parts = client.name.rsplit('/');
        let (agent, region) = (parts.next(), parts.next());
        section.rules.iter().any(|rule| !rule.deny && !rule.is_closing() && rule.selects(region, agent))
    };
    let loses = |client: &&ClientInfo| (!was_closed || has_rule(before, client)) && !has_rule(after, client);
    let names =
        some(clients.iter().filter(|client| client.state != "revoked").filter(loses).map(|client| &client.name));
    if !names.is_empty() {
        complain(
            "warning",
            &format!("these clients lose all rights, and the copies that they have made stop: {names}"),
        );
    }
}

/// Warns if the rules confine a fleet only in reading, or only in writing.
fn warn_of_one_access(rules: &[AgentRule]) {
    let allows = || rules.iter().filter(|rule| !rule.deny);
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
