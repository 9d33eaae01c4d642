//! `glocal revoke`: revokes all certificates of a client or a broker, or those in a tenant's CRL.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context as _;
use glocal_controller::directory::reports;
use glocal_controller::directory::tokens::issued_names;
use glocal_controller::names::Holder;
use glocal_core::access::bundle::{Bundle, Occasion, Revocation, Section};
use glocal_core::access::identity::LeafName;
use glocal_core::limits::PLAN_BYTES_MAX;
use glocal_core::mesh::reachability::{Graph, brokers_of, lost_paths};
use glocal_core::name::{NodeId, TenantId};
use glocal_enroll::Chain;
use glocal_enroll::api::TokenInfo;
use glocal_fabric::bundle::Revocations;
use glocal_fabric::plan::node_name;
use glocal_fabric::safeguard::Consent;
use glocal_fabric::words::{join, join_first_few};
use glocal_protocol::revision::Revision;
use serde_json::json;

use crate::shared::control::actor::{Actor, Common};
use crate::shared::control::consent::AdministratorArgs;
use crate::shared::control::controller::{Control, advised, tenant_id, with_tenant_id};
use crate::shared::control::reach::{self, Reporter};
use crate::shared::control::revocation::{self, revocations_of};
use crate::shared::control::{client_list, tokens};
use crate::shared::terminal::failure::{usage, with_hint};
use crate::shared::terminal::input::{agrees, is_interactive};
use crate::shared::terminal::output::{self, complain, counted};
use crate::shared::terminal::runtime::block_on;

mod enrolled;
pub(crate) mod group;

const EXAMPLES: &str = "\
Examples:
  glocal revoke --agent acme/plant/press-7
  glocal revoke --agent acme/plant/press-7 --wait 5m   fails unless every broker confirms it
  glocal revoke --agent 'acme/plant/press-*'      all known clients with this prefix
  glocal revoke --enrolled-by acme/hq/bob         all clients that joined with bob's tokens
  glocal revoke --broker plant/b1
  glocal revoke --tenant beta --crl beta.crl      for a tenant with its own CA

Each broker closes the holder's connections when it receives the change, and the holder cannot
renew. Open tokens for this identity, and the tokens that it has created, become invalid.
For a group, the exit code is 1 if the controller may not know all of the group's clients.
A revocation cannot be undone, but the same identity can join again with a new token.
On another machine than the controller's, or with --context, an administrator can revoke clients of
its own tenant.";

/// Arguments of `glocal revoke`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, group = clap::ArgGroup::new("holder").required(true))]
pub(crate) struct Args {
    /// Revokes all certificates issued to this client so far. A final '*' selects all known clients with this prefix.
    #[arg(long, visible_alias = "client", value_name = "TENANT/REGION/NAME", group = "holder")]
    agent: Option<String>,
    /// Revokes all clients that the tokens of this administrator have enrolled.
    #[arg(long, value_name = "TENANT/REGION/NAME", group = "holder")]
    enrolled_by: Option<String>,
    /// Revokes all certificates issued to this broker so far.
    #[arg(long, value_name = "REGION/NAME", group = "holder", value_parser = node_name)]
    broker: Option<NodeId>,
    /// Tenant whose own CA has signed the CRL.
    #[arg(long, group = "holder", requires = "crl")]
    tenant: Option<String>,
    /// Revokes the certificates in this CRL, in PEM or DER.
    #[arg(long, value_name = "FILE", requires = "tenant")]
    crl: Option<PathBuf>,
    /// Revokes a client even if its name looks misspelt, and does not ask before it revokes your own identity.
    #[arg(long, requires = "agent")]
    force: bool,
    /// Does not ask for confirmation. A script needs this flag to revoke a group of clients.
    #[arg(short, long, conflicts_with_all = ["broker", "tenant"])]
    yes: bool,
    #[command(flatten)]
    consent: AdministratorArgs,
    #[command(flatten)]
    common: Common,
}

/// Runs the command.
pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    let Args { agent, broker, tenant, crl, force, enrolled_by, yes, consent, common } = args;
    let consent = consent.consent();
    let json = common.json;
    let prefix = agent.as_deref().and_then(|agent| agent.strip_suffix('*')).map(group::Selector::Prefix);
    if let Some(choice) = prefix.or(enrolled_by.as_deref().map(group::Selector::EnrolledBy)) {
        return group::run(choice, yes || force, &consent, &common);
    }
    if let Some(agent) = agent {
        return match common.actor()? {
            Actor::Operator(control) => {
                let control = control.with(consent);
                control.installation.as_owner(|| of_agent(&control, &agent, force, json))
            }
            Actor::Administrator(options) => as_administrator(&options, &agent, force, &consent, &common),
        };
    }
    if common.connect.has_context_flag() {
        return Err(usage(
            "only the operator revokes brokers and applies CRLs",
            "run this on the controller's machine, without --context",
        ));
    }
    let control = common.change.control()?.with(consent);
    match (broker, tenant.zip(crl)) {
        (Some(broker), _) => control.installation.as_owner(|| of_broker(&control, &broker, json)),
        (None, Some((tenant, file))) => of_crl(&control, &tenant, &file, json),
        (None, None) => Err(usage("nothing to revoke", "pass --agent, --broker, or --tenant with --crl")),
    }
}

fn parse_agent(text: &str) -> anyhow::Result<(TenantId, NodeId)> {
    match Holder::agent(text) {
        Ok(Holder::Agent(tenant, place)) => Ok((tenant, place)),
        Ok(Holder::Broker(_)) => Err(usage("this is a broker", "use --broker")),
        Err(mistake) => Err(usage(
            mistake.to_string(),
            "name one client, such as acme/plant/press-7; 'glocal token list --json' has the names",
        )),
    }
}

fn of_agent(control: &Control, agent: &str, force: bool, json: bool) -> anyhow::Result<ExitCode> {
    let turn = control.turn()?;
    let plan = control.directory.applied()?;
    // After a restore, the rules in force can have tenants and regions that the plan lacks.
    let bundle = control.directory.bundle()?;
    let is_in_force = agent.split('/').next().is_some_and(|tenant| bundle.section(tenant).is_some());
    let name = if is_in_force { agent.to_owned() } else { with_tenant_id(&plan, agent)? };
    let (tenant, place) = parse_agent(&name)?;
    let issuers = bundle.section(tenant.as_str()).into_iter().flat_map(|section| &section.issuers);
    let mut regions: BTreeSet<_> = issuers.flat_map(|issuer| &issuer.regions).collect();
    regions.extend(plan.tenant(tenant.as_str()).into_iter().flat_map(|tenant| &tenant.regions));
    // The queued messages of a closed region's client are delivered, until the client turns out to be stolen.
    let was_revoked = bundle.revoked_before(&tenant, place.region(), place.agent(), false).is_some();
    anyhow::ensure!(
        was_revoked || regions.contains(place.region()),
        "'{tenant}' has no region '{}', only {}",
        place.region(),
        join_first_few(regions.iter())
    );
    let tokens = control.decide(|issuer| Ok(issuer.tokens(Some(&tenant))?))?;
    // The controller cannot know the clients of a tenant's own CA.
    if !force && plan.tenant(tenant.as_str()).is_some_and(|tenant| !tenant.has_own_ca()) {
        let mut known = issued_names(&control.directory)?;
        known.extend(plan.agents.iter().map(|one| format!("{}/{}/{}", one.tenant, one.region, one.name)));
        check_spelling(&name, &tokens, known)?;
    }
    let of_agent = revocations_of(control, &[Holder::Agent(tenant.clone(), place.clone())])?;
    let revocations = Revocations::of_clients(&tenant, of_agent, Occasion::Theft);
    let changed = turn.revoke(revocations, control.change()).map_err(advised)?;
    drop(turn);
    warn_of_open_tokens(&tokens, &name);
    let spread = control.spread(&changed)?.without_tokens_of(&tenant, &place);
    let enrolled = control.decide(|issuer| Ok(issuer.enrolled(&tenant, Some(&place))?));
    let enrolled = enrolled.with_context(|| format!("{name} is revoked, but its clients were not looked up"))?.names;
    let open = spread.lacking(&changed.plan, Some(&tenant));
    let revoked_brokers = spread.revoked(&changed.plan, &tenant);
    let mut done = lines(&name, &enrolled);
    done.extend(still_connects(&name, &open));
    done.extend(may_connect(&name, &revoked_brokers));
    let details = json!({
        "revoked": name,
        "enrolled_by_it": enrolled,
        "still_connects_at": open,
        "revoked_brokers": revoked_brokers,
    });
    spread.print(&changed, &done, details, json)
}

fn as_administrator(
    options: &glocal_client::ConnectOptions,
    agent: &str,
    force: bool,
    consent: &Consent,
    common: &Common,
) -> anyhow::Result<ExitCode> {
    let (wait, json) = (common.change.wait, common.json);
    let (tenant, place) = parse_agent(agent)?;
    if let Ok(chain) = Chain::of(options) {
        check_target(chain.name(), &tenant, &place, force)?;
    }
    // List the tokens before revoking, because the administrator may revoke itself. A fabric without a controller has
    // no tokens.
    let actor = Actor::Administrator(Box::new(options.clone()));
    let tokens = tokens::list(&actor).ok();
    let enrolled = if tokens.is_some() { enrolled::find(&actor, &tenant, Some(&place)).ok() } else { None };
    let enrolled = Vec::from_iter(enrolled.into_iter().flat_map(|found| found.names));
    let reporter = block_on(Reporter::open(options, wait))?;
    if let Some(Reporter { regions, .. }) = &reporter {
        let region = place.region().to_string();
        // The region may have closed, while messages of this client are still queued.
        anyhow::ensure!(
            force || regions.contains(&region),
            "'{tenant}' has no region '{region}', only {}",
            join_first_few(regions.iter())
        );
    }
    if !force && let Some(tokens) = &tokens {
        // A token's record expires long before its clients do, so the list of clients is needed too.
        let clients = client_list::list(&actor, Some(tenant.as_str())).unwrap_or_default();
        check_spelling(agent, tokens, clients.into_iter().map(|client| client.name).collect())?;
    }
    let version =
        revocation::revoke_as_administrator(options, &tenant, std::slice::from_ref(&place), Occasion::Theft, consent)?;
    warn_of_open_tokens(&tokens.unwrap_or_default(), agent);
    let open = match &reporter {
        Some(reporter) => block_on(async { Ok(reporter.pending(version).await) })?,
        None => None,
    };
    let revoked_brokers = reporter.map(|reporter| reporter.revoked);
    let document = json!({
        "version": version,
        "revoked": agent,
        "enrolled_by_it": enrolled,
        "still_connects_at": open,
        "revoked_brokers": revoked_brokers,
    });
    let code = output::print(json, &document, |out| {
        out.lines(lines(agent, &enrolled))?;
        out.lines(may_connect(agent, revoked_brokers.as_deref().unwrap_or_default()))?;
        out.line(&format!("bundle {} is in force at the controller, which passes it on", Revision(version)))?;
        match &open {
            Some(open) => out.lines(still_connects(agent, open)),
            None => out.line(&format!("{agent} still connects at each broker that is cut off from the controller")),
        }
    })?;
    reach::require(wait, version, open.as_deref()).map(|()| code)
}

/// Returns the warning about brokers that have not confirmed a revocation, if there are any.
fn still_connects(holder: &str, brokers: &[String]) -> Option<String> {
    if brokers.is_empty() {
        return None;
    }
    let names = brokers.join(", ");
    Some(format!("{holder} still connects at {names}, until the change arrives there"))
}

/// Returns the warning about revoked brokers, if there are any. They receive no updates, and may still be running.
fn may_connect(holder: &str, brokers: &[String]) -> Option<String> {
    if brokers.is_empty() {
        return None;
    }
    let names = brokers.join(", ");
    Some(format!("{holder} may connect at revoked brokers, unless they are stopped: {names}"))
}

/// Refuses a client of another tenant. On a terminal, asks for confirmation before an administrator revokes itself.
fn check_target(own: &LeafName, tenant: &TenantId, place: &NodeId, force: bool) -> anyhow::Result<()> {
    if own.tenant != *tenant {
        let error = anyhow::anyhow!("you can revoke only clients of '{}'", own.tenant);
        return Err(with_hint(
            error,
            format!("ask an administrator of '{tenant}', or run this on the controller's machine"),
        ));
    }
    if own.region.as_ref() != Some(place.region()) || own.agent.as_ref() != Some(place.agent()) {
        return Ok(());
    }
    complain("warning", "this is your own name; only another administrator or the operator can let you join again");
    if force || !is_interactive() || agrees("Revoke yourself?")? {
        return Ok(());
    }
    anyhow::bail!("nothing was revoked")
}

/// Refuses an unknown client identity that resembles a known one. Otherwise a script with a typo would succeed while
/// the intended client stays valid.
fn check_spelling(name: &str, tokens: &[TokenInfo], mut known: Vec<String>) -> anyhow::Result<()> {
    for token in tokens {
        known.push(token.purpose.name.clone());
        known.extend_from_slice(&token.enrolled);
    }
    if known.iter().any(|one| one == name) {
        return Ok(());
    }
    // Compare only the last part, because a shared tenant and region would make all short names look similar.
    let (place, agent) = name.rsplit_once('/').unwrap_or_default();
    let neighbours =
        known.iter().filter_map(|one| one.strip_prefix(place)?.strip_prefix('/')).filter(|one| !one.ends_with('*'));
    let Some(similar) = glocal_settings::suggest(agent, neighbours) else {
        complain("warning", &format!("no known token has enrolled {name}, so check the name"));
        return Ok(());
    };
    let error = anyhow::anyhow!("no known token has enrolled {name}; did you mean {place}/{similar}?");
    Err(with_hint(error, "nothing was revoked; if the name is right, pass --force"))
}

/// Warns of open tokens with which the client could join again.
fn warn_of_open_tokens(tokens: &[TokenInfo], name: &str) {
    let own = tokens.iter().filter(|token| token.enrolled.iter().any(|enrolled| enrolled == name));
    for token in own.filter(|token| token.state == "open") {
        let id = &token.id;
        complain(
            "warning",
            &format!("it has joined with token {id}, which is still open; 'glocal token delete {id}' ends that"),
        );
    }
}

fn lines(name: &str, enrolled: &[String]) -> Vec<String> {
    let mut lines = vec![format!("revoked {name}")];
    if !enrolled.is_empty() {
        lines.push(format!(
            "its tokens have enrolled these clients, which this does not revoke: {}",
            join(enrolled.iter())
        ));
        lines.push(format!("'glocal revoke --enrolled-by {name}' revokes them"));
    }
    lines
}

fn of_broker(control: &Control, broker: &NodeId, json: bool) -> anyhow::Result<ExitCode> {
    let turn = control.turn()?;
    let plan = control.directory.applied()?;
    let bundle = control.directory.bundle()?;
    anyhow::ensure!(
        plan.node(broker).is_some() || bundle.node(broker).is_some(),
        "there is no broker '{broker}'; the brokers are: {}",
        join_first_few(plan.nodes.iter().map(|node| &node.id))
    );
    anyhow::ensure!(
        plan.controller().is_none_or(|controller| controller.id != *broker),
        "{broker} is the controller; if its keys are stolen, see 'glocal fabric rekey --help'"
    );
    let revocations = Revocations {
        of_brokers: revocations_of(control, &[Holder::Broker(broker.clone())])?,
        ..Revocations::default()
    };
    let changed = turn.revoke(revocations, control.change()).map_err(advised)?;
    drop(turn);
    reports::forget(&control.directory, broker);
    warn_of_lost_paths(&bundle, broker);
    complain(
        "note",
        &format!("stop {broker} if you can: until its bundle expires, it serves its own clients by the old rules"),
    );
    let spread = control.spread(&changed)?;
    let ends = plan.edges_of(broker).flat_map(|edge| [&edge.dial, &edge.accept]);
    let neighbours: Vec<_> = ends.filter(|end| *end != broker).map(NodeId::to_string).collect();
    let mut open = spread.lacking(&plan, None);
    open.retain(|name| neighbours.contains(name));
    let mut done = vec![format!("revoked {broker}; 'glocal token create --broker {broker}' lets it join again")];
    done.extend(still_connects(&broker.to_string(), &open));
    spread.print(&changed, &done, json!({"revoked": broker.to_string(), "still_connects_at": open}), json)
}

/// Warns about the brokers whose only path passes through the revoked broker.
fn warn_of_lost_paths(bundle: &Bundle, revoked: &NodeId) {
    const WARNINGS_MAX: usize = 10;
    let mut lost = Vec::new();
    for section in bundle.sections() {
        let before = Graph::of_tenant(bundle.head(), section);
        if before.neighbours(revoked).count() > 1 {
            let mut others = brokers_of(bundle.head(), section);
            others.remove(revoked);
            lost.extend(lost_paths(section, &others, &before, &before.clone().without(revoked)));
        }
    }
    for paths in lost.iter().take(WARNINGS_MAX) {
        complain("warning", &format!("until {revoked} joins again, this cuts off {paths}"));
    }
    if lost.len() > WARNINGS_MAX {
        complain("warning", &format!("further groups of brokers without a path: {}", lost.len() - WARNINGS_MAX));
    }
}

fn of_crl(control: &Control, tenant: &str, file: &Path, json: bool) -> anyhow::Result<ExitCode> {
    let shown = file.display();
    let crl =
        glocal_fabric::files::read_existing(file, PLAN_BYTES_MAX).with_context(|| format!("cannot read '{shown}'"))?;
    control.installation.as_owner(|| {
        let turn = control.turn()?;
        let tenant = tenant_id(&control.directory.applied()?, tenant)?;
        let bundle = control.directory.bundle()?;
        let section =
            bundle.section(tenant.as_str()).with_context(|| format!("the controller lacks the rules of '{tenant}'"))?;
        let listed = glocal_fabric::crl::revocations(section, &crl).with_context(|| shown.to_string())?;
        let new = section.missing_revocations(&listed).count();
        let count = listed.len();
        let holds = glocal_fabric::crl::holds(&crl);
        let dropped = dropped_from_crl(section, &listed);
        let revocations = Revocations::of_clients(&tenant, listed, Occasion::Theft);
        let changed = turn.revoke(revocations, control.change()).map_err(advised)?;
        drop(turn);
        let spread = control.spread(&changed)?;
        let open = spread.lacking(&changed.plan, Some(&tenant));
        let mut done = vec![format!("the CRL lists {}, {new} of them new", counted(count, "certificate"))];
        done.extend(holds_are_permanent(holds, dropped));
        done.extend(still_connects("each client in the CRL", &open));
        let revoked_brokers = spread.revoked(&changed.plan, &tenant);
        done.extend(may_connect("each client in the CRL", &revoked_brokers));
        let details = json!({
            "listed": count,
            "new": new,
            "on_hold": holds.imposed,
            "still_connects_at": open,
            "revoked_brokers": revoked_brokers,
        });
        spread.print(&changed, &done, details, json)
    })
}

/// Returns the number of certificates of the tenant's own CAs that are revoked here, but that this CRL does not list.
fn dropped_from_crl(section: &Section, listed: &[Revocation]) -> usize {
    let own_cas: Vec<_> = glocal_pki::Roots::own_cas(section).iter().flat_map(glocal_pki::Roots::keys).collect();
    let listed: std::collections::HashSet<_> = listed.iter().collect();
    let is_of_own_ca = |one: &&Revocation| matches!(one, Revocation::Serial { issuer, .. } if own_cas.contains(issuer));
    section.revocations.iter().filter(is_of_own_ca).filter(|one| !listed.contains(one)).count()
}

/// Returns a notice if the CRL imposes or lifts certificate holds. A complete CRL lifts a hold by omitting its entry.
fn holds_are_permanent(holds: glocal_fabric::crl::Holds, dropped: usize) -> Option<String> {
    let fact = if holds.imposed > 0 {
        format!("the CRL has {} on hold", counted(holds.imposed, "certificate"))
    } else if holds.lifted + dropped > 0 {
        format!("the CRL does not list {} revoked before", counted(holds.lifted.max(dropped), "certificate"))
    } else {
        return None;
    };
    Some(format!("{fact}. A hold is permanent here, so a client whose hold is lifted needs a new certificate"))
}
