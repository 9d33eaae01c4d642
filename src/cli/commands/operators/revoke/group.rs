//! Revokes several clients of one tenant in one change: those with a prefix, or those that one administrator has
//! enrolled.
//!
//! A revocation names one client, so only the client identities that the controller knows can be revoked. If its
//! records may be incomplete, the command revokes the known clients, reports the gaps, and fails.

use std::collections::BTreeSet;
use std::process::ExitCode;

use anyhow::anyhow;
use glocal_controller::directory::tokens::issued_names;
use glocal_core::access::bundle::Occasion;
use glocal_core::name::{NodeId, TenantId};
use glocal_enroll::Chain;
use glocal_enroll::api::TokenInfo;
use glocal_fabric::safeguard::Consent;
use serde_json::json;

use super::enrolled::{self, EnrolledClients};
use super::{parse_agent, still_connects};
use crate::shared::control::actor::{Actor, Common};
use crate::shared::control::controller::{advised, with_tenant_id};
use crate::shared::control::revocation::{revocations, revoke};
use crate::shared::control::{client_list, reach, tokens};
use crate::shared::terminal::failure::with_hint;
use crate::shared::terminal::input::require_consent;
use crate::shared::terminal::output::{self, complain, counted, note};

/// Selection of clients, as given on the command line.
#[derive(Clone, Copy, Debug)]
pub(super) enum Selector<'c> {
    /// `<tenant>/<region>/<beginning of a name>`.
    Prefix(&'c str),
    /// `<tenant>/<region>/<name>` of an administrator.
    EnrolledBy(&'c str),
}

/// A [`Selector`] whose tenant has been resolved to its id.
struct Group {
    tenant: TenantId,
    prefix: String,
    /// Administrator that enrolled the clients, or `None` for a selection by prefix.
    enrolled_by: Option<NodeId>,
}

impl Group {
    fn of(choice: Selector<'_>, actor: &Actor) -> anyhow::Result<Self> {
        // Append a letter so that the prefix parses as a client identity. The letter is removed again below.
        let name = match choice {
            Selector::Prefix(prefix) => format!("{prefix}x"),
            Selector::EnrolledBy(name) => name.to_owned(),
        };
        let mut name = match actor {
            Actor::Operator(control) => with_tenant_id(&control.directory.applied()?, &name)?,
            Actor::Administrator(_) => name,
        };
        let (tenant, place) = parse_agent(&name)?;
        if matches!(choice, Selector::EnrolledBy(_)) {
            return Ok(Self { prefix: format!("{tenant}/"), tenant, enrolled_by: Some(place) });
        }
        name.pop();
        Ok(Self { tenant, prefix: name, enrolled_by: None })
    }

    fn has_token(&self, token: &TokenInfo) -> bool {
        !token.purpose.broker
            && token.purpose.name.starts_with(&self.prefix)
            && (self.enrolled_by.is_none() || token.by == self.enrolled_by.as_ref().map(ToString::to_string))
    }

    /// Returns the group's clients that are not revoked yet, and the gaps in the controller's records.
    fn find(&self, actor: &Actor) -> anyhow::Result<EnrolledClients> {
        let mut clients = client_list::list(actor, Some(self.tenant.as_str()))?;
        let mut found = enrolled::find(actor, &self.tenant, self.enrolled_by.as_ref())?;
        let names = &mut found.names;
        if self.enrolled_by.is_none() {
            clients.retain(|client| client.state != "revoked" || !client.earlier_keys.is_empty());
            names.extend(clients.into_iter().map(|client| client.name).filter(|name| name.starts_with(&self.prefix)));
        }
        match actor {
            Actor::Operator(control) if self.enrolled_by.is_none() => {
                let (plan, bundle) = (control.directory.applied()?, control.directory.bundle()?);
                let planned = plan
                    .agents
                    .iter()
                    .filter(|one| bundle.revoked_before(&one.tenant, &one.region, &one.name, false).is_none());
                let planned = planned.map(|one| format!("{}/{}/{}", one.tenant, one.region, one.name));
                // The queued messages of a closed region's client are delivered until it is revoked for a theft.
                let is_routine = |name: &String| {
                    parse_agent(name).is_ok_and(|(tenant, place)| bundle.is_revoked_routinely(&tenant, &place))
                };
                let retired = issued_names(&control.directory)?.into_iter().filter(is_routine);
                names.extend(planned.chain(retired).filter(|name| name.starts_with(&self.prefix)));
            }
            Actor::Operator(_) => {}
            Actor::Administrator(options) => {
                let own = glocal_devices::agent_name(&Chain::of(options)?);
                if names.remove(&own) {
                    complain("note", &format!("your own name stays; 'glocal revoke --agent {own}' ends it"));
                }
            }
        }
        Ok(found)
    }
}

pub(super) fn run(
    choice: Selector<'_>,
    is_confirmed: bool,
    consent: &Consent,
    common: &Common,
) -> anyhow::Result<ExitCode> {
    let actor = common.actor()?;
    let group = Group::of(choice, &actor)?;
    let found = group.find(&actor)?;
    let listed = &found.names;
    let open: Vec<_> = tokens::list(&actor)?.into_iter().filter(|token| token.state == "open").collect();
    let (ended, others): (Vec<_>, Vec<_>) = open.iter().partition(|token| group.has_token(token));
    if listed.is_empty() && ended.is_empty() {
        ensure_complete(&found)?;
        let error = anyhow!("this fits no open token, and no client that is not revoked yet");
        return Err(with_hint(error, "nothing was revoked; 'glocal clients' and 'glocal token list' show the names"));
    }
    // Check the revocation first, so that no token is deleted for a revocation that would be refused.
    if let Actor::Operator(control) = &actor {
        let check = || {
            let revocations = revocations(control, &group.tenant, &identities_of(listed)?, Occasion::Theft)?;
            control.directory.check_revocations(&revocations, consent).map_err(advised)
        };
        control.installation.as_owner(check)?;
    }
    if !is_confirmed {
        listed.iter().for_each(|name| note(&format!("would revoke {name}")));
        let (clients, tokens) = (counted(listed.len(), "client"), counted(ended.len(), "token"));
        require_consent(
            &[format!("this revokes {clients} with their queued MQTT messages, and ends {tokens}")],
            false,
        )?;
    }
    // Delete the tokens before the revocation, so that no client can join after it.
    for token in &ended {
        tokens::delete_token(&actor, &token.id)?;
    }
    if group.enrolled_by.is_none() {
        warn_of_wider_tokens(&group, &others);
    }

    // Query again, because a token may have enrolled another client before it was deleted.
    let names = listed | &group.find(&actor)?.names;
    let places = identities_of(&names)?;
    let wait = common.change.wait;
    let revoked = if places.is_empty() {
        None
    } else {
        Some(revoke(&actor, &group.tenant, &places, Occasion::Theft, consent, wait)?)
    };
    let open = revoked.as_ref().and_then(|revoked| revoked.unconfirmed_brokers.as_deref());
    let ids: Vec<_> = ended.iter().map(|token| &token.id).collect();
    let version = revoked.as_ref().map(|revoked| revoked.version);
    let document = json!({
        "version": version,
        "revoked_clients": names,
        "deleted_tokens": ids,
        "still_connects_at": open,
        "unknown_enroller": found.unknown,
        "unchecked": found.gaps,
    });
    output::print(common.json, &document, |out| {
        out.lines(ids.iter().map(|id| format!("token {id} has ended")))?;
        out.lines(names.iter().map(|name| format!("revoked {name}")))?;
        out.lines(still_connects("each of them", open.unwrap_or_default()))
    })?;
    ensure_complete(&found)?;
    if let Some(version) = version {
        reach::require(wait, version, open)?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Warns of the open tokens with a shorter prefix than the group's, which can still enrol clients into the group.
fn warn_of_wider_tokens(group: &Group, tokens: &[&TokenInfo]) {
    for TokenInfo { id, purpose, .. } in tokens {
        if purpose.name.strip_suffix('*').is_some_and(|start| group.prefix.starts_with(start)) {
            complain(
                "warning",
                &format!("token {id} for {} is still open; 'glocal token delete {id}' ends it", purpose.name),
            );
        }
    }
}

/// Fails if the group may have further clients.
fn ensure_complete(found: &EnrolledClients) -> anyhow::Result<()> {
    let mut lines = found.gaps.clone();
    if !found.unknown.is_empty() {
        lines.push(format!(
            "the controller does not know who has enrolled these clients, because their records lack the enroller or \
             were lost in a restore: {}",
            found.unknown.join(", ")
        ));
    }
    if lines.is_empty() {
        return Ok(());
    }
    let hint = "more clients may belong to this group, and can still connect; revoke each suspect client with \
                --agent";
    Err(with_hint(anyhow!(lines.join("\n")), hint))
}

fn identities_of(names: &BTreeSet<String>) -> anyhow::Result<Vec<NodeId>> {
    names.iter().map(|name| Ok(parse_agent(name)?.1)).collect()
}
