//! The commands of `glocal fabric` that change a running fabric, such as `add` and `remove`. They run on the machine of
//! the *controller*, the broker that manages the fabric.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Context as _;
use glocal_controller::directory::Change;
use glocal_controller::edit::{CaFile, Draft, NewTenant, dropped_grants, removals};
use glocal_controller::names::opaque_id;
use glocal_core::limits::TENANT_WEIGHT_MAX;
use glocal_core::name::{Label, NodeId};
use glocal_fabric::apply::now;
use glocal_fabric::inspect::date;
use glocal_fabric::key_files::read_certificates;
use glocal_fabric::pki::{self, Ca};
use glocal_fabric::plan::{BadName, EdgePlan, TenantPlan, label_name, node_name, site_name, tenant_name};
use glocal_fabric::words::{join, join_first_few};
use glocal_fabric::{Plan, authorities};
use serde_json::{Value, json};

use self::drain::Drain;
use crate::shared::control::consent::{ConsentArgs, CutOffArgs};
use crate::shared::control::controller::{ChangeArgs, Control, advised, tenant_id};
use crate::shared::control::{new_broker, sites};
use crate::shared::terminal::failure::{WithHint as _, usage};
use crate::shared::terminal::input::{ask_to_go_on, is_interactive};
use crate::shared::terminal::output::{Out, complain, note};

pub(super) mod apply;
mod drain;
mod edge;
mod last_usage;
mod region;
mod site;

/// Flags of all these commands.
#[derive(Debug, clap::Args)]
pub(super) struct Common {
    #[command(flatten)]
    pub(super) change: ChangeArgs,
    /// Prints one JSON document.
    #[arg(long)]
    pub(super) json: bool,
}

#[derive(Debug, clap::Subcommand)]
pub(super) enum Add {
    /// Adds a tenant, or adds regions, brokers, administrators or CAs to a tenant. The edges between the tenant's
    /// brokers then carry it.
    #[command(after_help = "\
Examples:
  glocal fabric add tenant beta --regions hq,plant --administrators hq/boss
  glocal fabric add tenant beta --regions plant --brokers plant/b1
  glocal fabric add tenant acme --weight 3               three times the share of a default tenant
  glocal fabric add tenant gamma --ca gamma-ca.pem       its own CA issues its clients
  glocal fabric add tenant 'Delta Ltd' --opaque          brokers see only a random id")]
    Tenant(TenantArgs),
    /// Adds an edge. For an existing one, adds tenants or changes its rates.
    Edge(edge::Args),
    /// Adds a site: a further broker that stores a tenant's streams, even during an outage. For an existing site,
    /// changes its quotas.
    Site(site::Args),
    /// Adds a broker and prints its token, as 'glocal token create --broker' does.
    #[command(after_help = "Examples:\n  glocal fabric add broker plant/b1 --host b1.example --tenants acme")]
    Broker {
        /// Name of the broker. Its region is added if it is new.
        #[arg(value_name = "REGION/NAME", value_parser = node_name)]
        name: NodeId,
        #[command(flatten)]
        broker: new_broker::BrokerArgs,
        #[command(flatten)]
        common: Common,
    },
}

#[derive(Debug, clap::Args)]
pub(super) struct TenantArgs {
    /// Id of the tenant, the O= of its certificates. With --opaque, its real name.
    name: String,
    /// Regions of its clients; the controller's region by default.
    #[arg(long, value_name = "REGION", value_delimiter = ',', value_parser = label_name, alias = "region")]
    regions: Vec<Label>,
    /// Brokers of these regions that serve the tenant, besides the controller; all by default.
    #[arg(long, value_name = "REGION/NAME", value_delimiter = ',', value_parser = node_name)]
    brokers: Vec<NodeId>,
    /// Clients that may create tokens, revoke clients, and change the tenant's rules.
    #[arg(long, value_name = "REGION/NAME", value_delimiter = ',', value_parser = node_name)]
    administrators: Vec<NodeId>,
    /// Broker that stores its streams, or one broker of a cell; by default the controller, or another broker of its
    /// regions.
    #[arg(long, value_name = "REGION/NAME", value_parser = node_name)]
    home: Option<NodeId>,
    /// Its share of a congested edge, relative to the other tenants' weights; 1 for a new tenant.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=i64::from(TENANT_WEIGHT_MAX)))]
    weight: Option<u32>,
    /// Certificate of the tenant's own CA, which issues its clients. An existing tenant also keeps the regions' CAs.
    #[arg(long, value_name = "FILE")]
    ca: Option<PathBuf>,
    /// Gives the tenant a random id. Only the controller knows its name.
    #[arg(long)]
    opaque: bool,
    /// Does not ask before an existing tenant gets a further administrator or CA.
    #[arg(short, long)]
    yes: bool,
    /// Gives the tenant the stored messages of the removed tenant with this name.
    #[arg(long, conflicts_with_all = ["opaque", "fresh"])]
    restore: bool,
    /// Gives the tenant nothing of the removed tenant with this name. Each store of the removed tenant waits for
    /// 'glocal stream erase'.
    #[arg(long)]
    fresh: bool,
    #[command(flatten)]
    cut_off: CutOffArgs,
    #[command(flatten)]
    common: Common,
}

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  glocal fabric remove tenant beta
  glocal fabric remove broker plant/b1
  glocal fabric remove edge plant/b1 lab/b2              or by the name that 'glocal edges' shows
  glocal fabric remove site beta plant                   waits until the home has its messages
  glocal fabric remove region plant                      a closed site, with its brokers and clients

The certificates of a removed tenant or broker are revoked permanently, even if you add it again. So
are the grants to a removed tenant, and the certificates of a removed region's clients. Stored
messages stay at their home or site.")]
pub(super) struct RemoveArgs {
    /// Kind of the thing to remove.
    #[arg(value_parser = ["tenant", "broker", "edge", "site", "region"])]
    kind: String,
    /// Its name. For an edge, you can give the first of its two brokers instead. For a site, give its tenant.
    name: String,
    /// The second broker of an edge, or the name of a site.
    #[arg(value_name = "BROKER|SITE")]
    second: Option<String>,
    /// Does not ask for confirmation. A script needs this flag, or --force.
    #[arg(short, long)]
    yes: bool,
    /// Proceeds even if a site, or a broker with an MQTT port, may still hold messages that the home lacks.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    consent: ConsentArgs,
    #[command(flatten)]
    common: Common,
}

impl RemoveArgs {
    /// Returns true unless a flag gives the consent. `--force` does so only in a script, so that a person still sees
    /// the list of removals.
    fn needs_consent(&self) -> bool {
        !self.yes && (!self.force || is_interactive())
    }
}

pub(super) fn add(add: Add) -> anyhow::Result<ExitCode> {
    match add {
        Add::Tenant(args) => add_tenant(&args),
        Add::Site(args) => site::add(&args),
        Add::Broker { name, broker, common } => new_broker::add_broker(&name, &broker, &common.change, common.json),
        Add::Edge(args) => edge::add(&args),
    }
}

fn add_tenant(args: &TenantArgs) -> anyhow::Result<ExitCode> {
    let mut consent = args.cut_off.consent();
    if args.restore {
        consent.restore.extend(tenant_name(&args.name));
    } else if args.fresh {
        consent.fresh.extend(tenant_name(&args.name));
    }
    let control = args.common.change.control()?.with(consent);
    let own_ca = args.ca.as_deref().map(CaFile::read).transpose()?;
    control.installation.as_owner(|| {
        let edit = |draft: &mut Draft| {
            let ca = own_ca.as_ref().map(|file| file.path.clone());
            let tenant = NewTenant { ca, ..new_tenant(draft.before(), args)? };
            control.directory.add_own_cas(own_ca.as_slice())?;
            draft.add_tenant(&tenant)?;
            if let Some(weight) = args.weight {
                draft.set_tenant_weight(&tenant.id, weight);
            }
            Ok(())
        };
        let adds_trust = own_ca.is_some() || !args.administrators.is_empty();
        if adds_trust && !args.yes && control.directory.applied()?.tenant(&args.name).is_some() {
            control.confirm_edit(edit)?;
        }
        let changed = control.edit(edit)?;
        let tenant = changed.plan.tenant(&args.name).context("the plan lacks the new tenant")?;
        let document = tenant_document(&changed.plan, tenant);
        let home = match &tenant.streams {
            Some(terms) => format!("streams on {}", terms.home),
            None => "no streams".to_owned(),
        };
        let edges = edges_of(&changed.plan, tenant);
        let edges = if edges.is_empty() { "no edges".to_owned() } else { format!("edges {}", edges.join(", ")) };
        let mut done = vec![format!("tenant {}: in {}; {home}; {edges}", tenant.id, join(tenant.regions.iter()))];
        done.push(format!("served by {}", join(brokers_of(&changed.plan, tenant).iter())));
        if let Some(weight) = args.weight {
            done.push(format!("weight {weight}"));
        }
        if own_ca.is_some() {
            let root = control.directory.path("root/root.pem");
            done.push(format!(
                "its clients need O={} in their certificates, and {} to verify brokers",
                tenant.id,
                root.display()
            ));
        }
        control.conclude(&changed, &done, document, args.common.json)
    })
}

fn new_tenant(plan: &Plan, args: &TenantArgs) -> anyhow::Result<NewTenant> {
    let mut regions = args.regions.clone();
    let id = match plan.tenant(&args.name) {
        Some(known) if args.opaque && known.name.is_none() => {
            return Err(usage(
                format!("'{}' exists, and an id never changes", known.id),
                "add a new tenant with --opaque",
            ));
        }
        Some(known) => known.id.clone(),
        None if args.opaque && !args.name.trim().is_empty() => opaque_id()?,
        None => tenant_name(&args.name)
            .map_err(|error| usage(error.to_string(), "with --opaque, the name can be any text"))?,
    };
    if regions.is_empty() && plan.tenant(&args.name).is_none() {
        regions.extend(plan.controller().map(|controller| controller.id.region().clone()));
    }
    let name = if args.opaque { Some(args.name.clone()) } else { None };
    Ok(NewTenant {
        id,
        name,
        regions,
        brokers: args.brokers.clone(),
        administrators: args.administrators.clone(),
        home: args.home.clone(),
        ca: None,
    })
}

pub(super) fn remove(args: &RemoveArgs) -> anyhow::Result<ExitCode> {
    let RemoveArgs { kind, name, second, .. } = args;
    let wrong = |error: BadName| usage(error.to_string(), "'glocal fabric remove --help' has examples");
    let (peer, site) = match (kind.as_str(), second) {
        ("edge", Some(peer)) => (Some(node_name(peer).map_err(wrong)?), None),
        ("site", Some(site)) => (None, Some(site_name(site).map_err(wrong)?)),
        ("site", None) => {
            return Err(usage("a site needs two names", "write 'glocal fabric remove site TENANT SITE'"));
        }
        (_, Some(_)) => {
            return Err(usage(format!("only one {kind} can be removed at a time"), "run the command for each"));
        }
        (_, None) => (None, None),
    };
    if args.force && kind == "tenant" {
        return Err(usage("--force has no effect for a tenant", "leave it out"));
    }
    let control = args.common.change.control()?.with(args.consent.consent());
    if kind == "region" {
        let region = label_name(name).map_err(wrong)?;
        return control.installation.as_owner(|| region::remove(&control, &region, args));
    }
    let edit = |draft: &mut Draft| match (kind.as_str(), &site) {
        (_, Some(site)) => Ok(draft.remove_site(&tenant_id(draft.before(), name)?, site)?),
        ("tenant", _) => tenant_id(draft.before(), name).map(|id| draft.remove_tenant(&id)),
        ("broker", _) => Ok(draft.remove_broker(&node_name(name)?)?),
        _ => Ok(draft.remove_edge(&edge_of(draft.before(), name, peer.as_ref())?)?),
    };
    control.installation.as_owner(|| remove_by(&control, edit, args))
}

/// Checks the removal that `edit` describes, asks for confirmation, and applies it.
fn remove_by(
    control: &Control,
    edit: impl Fn(&mut Draft) -> anyhow::Result<()>,
    args: &RemoveArgs,
) -> anyhow::Result<ExitCode> {
    let turn = control.turn()?;
    let mut draft = turn.draft().map_err(advised)?;
    edit(&mut draft)?;
    turn.preview(Change { plan: Some(draft.text()), ..control.change() }).map_err(advised)?;
    // The lock is released before the prompt, because holding it would block the controller's renewals.
    drop(turn);
    let (old, new) = (draft.before(), control.directory.parse(&draft.text()).map_err(advised)?);
    let mut lost = removals(old, &new);
    lost.extend(control.directory.bundle().iter().flat_map(|bundle| dropped_grants(bundle, &new)));
    let drain = Drain::between(control, old, &new, args.force)?;
    drain.check()?;
    advise_exports(old, &new);
    if args.needs_consent() {
        confirm(&lost)?;
    }

    drain.run("nothing was changed")?;
    // A removal revokes access, so unlike `Control::edit` it does not depend on the controller's version.
    let turn = control.turn()?;
    let mut fresh = turn.draft().map_err(advised)?;
    edit(&mut fresh)?;
    let changed = turn.apply(Change { plan: Some(fresh.text()), ..control.change() }).map_err(advised)?;
    drop(turn);
    tell_remains(old, &args.kind, &args.name);
    region::note_remaining_clients(old, &new);
    let done: Vec<_> = lost.iter().map(|what| format!("removed {what}")).collect();
    let code = control.conclude(&changed, &done, json!({"removed": lost}), args.common.json)?;
    drain.confirm(&changed).map(|()| code)
}

fn advise_exports(old: &Plan, new: &Plan) {
    let removed = old.tenants.iter().filter(|tenant| new.tenant(tenant.id.as_str()).is_none());
    for TenantPlan { id, .. } in removed.filter(|tenant| tenant.streams.is_some()) {
        let advice =
            "a client of it can take its data along with 'glocal export DIR', which must come before the removal";
        let text = format!(
            "{id}: {advice}; if that was missed, add the tenant again with --restore, and give one client a new token"
        );
        complain("note", &text);
    }
}

/// Returns the edge with this name, or the one between two brokers.
fn edge_of(plan: &Plan, name: &str, peer: Option<&NodeId>) -> anyhow::Result<Label> {
    let is_meant = |edge: &&EdgePlan| match peer {
        None => edge.name.as_str() == name,
        Some(peer) => [[&edge.dial, &edge.accept], [&edge.accept, &edge.dial]]
            .iter()
            .any(|[a, b]| a.to_string() == name && *b == peer),
    };
    let known = || join_first_few(plan.edges.iter().map(|edge| &edge.name));
    let edge = plan
        .edges
        .iter()
        .find(is_meant)
        .with_context(|| format!("there is no such edge; the edges are: {}", known()))?;
    Ok(edge.name.clone())
}

/// Prints a note about what remains after a removal: a running broker, or a tenant's stored messages.
fn tell_remains(plan: &Plan, kind: &str, name: &str) {
    if kind == "broker" {
        complain("note", &format!("stop {name}: until its bundle expires, it serves its own clients by the old rules"));
    } else if kind == "tenant"
        && let Some(tenant) = plan.tenant(name)
        && let Some(terms) = &tenant.streams
    {
        let id = &tenant.id;
        let home = &terms.home;
        let text = format!("its stored messages stay on {home}; 'glocal stream erase {id}' there deletes them");
        complain("note", &text);
    }
}

/// Lists removals, and returns an error unless the user agrees on a terminal.
fn confirm(lost: &[String]) -> anyhow::Result<()> {
    for what in lost {
        note(&format!("would remove {what}"));
    }
    ask_to_go_on()
}

pub(super) fn tenants(common: &Common) -> anyhow::Result<ExitCode> {
    common.change.wait.refuse()?;
    let plan = common.change.control()?.directory.applied()?;
    let mut out = Out::new();
    let mut rows = Vec::new();
    let has_sites = plan.tenants.iter().any(TenantPlan::has_sites);
    for tenant in &plan.tenants {
        if common.json {
            out.json(&tenant_document(&plan, tenant))?;
            continue;
        }
        let name = tenant.name.clone().unwrap_or_else(|| tenant.id.to_string());
        let home = tenant.streams.as_ref().map_or_else(|| "-".to_owned(), |terms| terms.home.to_string());
        let administrators = join(tenant.administrators.iter());
        let mut row = vec![name, tenant.id.to_string(), join(tenant.regions.iter()), home, administrators];
        if has_sites {
            row.push(join(tenant.sites.iter().map(|site| &site.name)));
        }
        rows.push(row);
    }
    if !common.json {
        let mut titles = vec!["NAME", "ID", "REGIONS", "HOME", "ADMINISTRATORS"];
        if has_sites {
            titles.push("SITES");
        }
        out.table(&titles, &rows)?;
    }
    out.finish()
}

fn tenant_document(plan: &Plan, tenant: &TenantPlan) -> Value {
    json!({
        "id": tenant.id.as_str(),
        "name": tenant.name.as_deref().unwrap_or(tenant.id.as_str()),
        "weight": tenant.weight,
        "regions": tenant.regions.iter().map(Label::as_str).collect::<Vec<_>>(),
        "home": tenant.streams.as_ref().map(|terms| terms.home.to_string()),
        "cell": tenant.streams.as_ref().and_then(|terms| super::show::cell(&terms.home)),
        "sites": tenant.sites.iter().map(sites::document).collect::<Vec<_>>(),
        "administrators": tenant.administrators.iter().map(NodeId::to_string).collect::<Vec<_>>(),
        "brokers": brokers_of(plan, tenant),
        "edges": edges_of(plan, tenant),
        "sealed_at": tenant.sealed_at.iter().map(NodeId::to_string).collect::<Vec<_>>(),
    })
}

fn brokers_of(plan: &Plan, tenant: &TenantPlan) -> Vec<String> {
    let serving = plan.nodes.iter().filter(|node| node.is_controller() || plan.serves(node, tenant));
    serving.map(|node| node.id.to_string()).collect()
}

fn edges_of(plan: &Plan, tenant: &TenantPlan) -> Vec<String> {
    plan.edges.iter().filter(|edge| edge.tenants.contains(&tenant.id)).map(|edge| edge.name.to_string()).collect()
}

pub(super) fn renew_authorities(common: &Common) -> anyhow::Result<ExitCode> {
    let control = common.change.control()?;
    control.installation.as_owner(|| {
        let directory = control.directory.path("");
        if control.directory.rekey()?.is_some_and(|last| last.is_in_progress() && last.replaces_root) {
            return Err(usage("the root is being replaced", "run 'glocal fabric rekey --finish' first"));
        }
        let root = open_root(&control).hint("pass the root's key with --root-key FILE")?;
        let turn = control.turn()?;
        authorities::renew(&control.directory.applied()?, &directory, &root, now())?;
        control.directory.record("renewed the CAs of the regions and the bundle key")?;
        let changed = turn.apply(control.change()).map_err(advised)?;
        drop(turn);

        let renewed = authorities::list(&changed.plan, &directory)?;
        let root_ends = glocal_fabric::inspect::inspect(root.der())?.not_after;
        if renewed.iter().any(|ca| ca.ends > root_ends) {
            complain(
                "warning",
                &format!(
                    "the root ends at {}, and cannot be renewed; run 'glocal fabric rekey --root' before then",
                    date(root_ends)
                ),
            );
        }
        let done: Vec<_> =
            renewed.iter().map(|ca| format!("renewed {} until {}", ca.path.display(), date(ca.ends))).collect();
        let files: Vec<_> = renewed.iter().map(|ca| json!({"path": ca.path, "expires": date(ca.ends)})).collect();
        control.conclude(&changed, &done, json!({"renewed": files}), common.json)
    })
}

pub(super) fn open_root(control: &Control) -> anyhow::Result<Ca> {
    let file = |name| control.directory.path(format!("root/{name}"));
    let Some(key) = control.change().root_key else {
        return Ok(glocal_fabric::key_files::open_ca(&file("root.pem"), &file("root.key"))?.0);
    };
    let der = read_certificates(&file("root.pem"))?.into_iter().next().context("root/root.pem has no certificate")?;
    pki::key_from_pem(&key).and_then(|key| Ca::new(der, key)).context("--root-key")
}
