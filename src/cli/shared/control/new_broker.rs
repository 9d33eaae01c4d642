//! Adds a broker to the plan and creates its token, for `glocal token create` and `glocal fabric add broker`.

pub(crate) mod site;

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context as _;
use glocal_controller::edit::Draft;
use glocal_controller::edit::NewBroker;
use glocal_controller::issuer::Issuer;
use glocal_core::limits::TOKEN_SECONDS_MAX;
use glocal_core::listener::{Listener, PORT_DEFAULT};
use glocal_core::name::NodeId;
use glocal_enroll::api::{CreatedToken, Extras, Purpose};
use glocal_fabric::Plan;
use glocal_fabric::plan::{NodePlan, loopback, node_name, sections_of, tenants_of};
use glocal_fabric::words::{join, join_first_few};

use super::consent::CutOffArgs;
use super::controller::{ChangeArgs, Control, tenant_ids};
use super::ports::{PortArgs, host};
use super::tokens::show_new;
use crate::shared::terminal::failure::{WithHint as _, usage};
use crate::shared::terminal::output::{complain, note};

/// Flags of a new broker and its token.
#[derive(Debug, clap::Args)]
pub(crate) struct BrokerArgs {
    /// Name or address at which clients and brokers dial the broker; repeat for several. Without it, the broker listens
    /// on loopback.
    #[arg(long = "host", value_name = "HOST", value_delimiter = ',', value_parser = host)]
    hosts: Vec<String>,
    /// Tenants that the broker serves; by default the fabric's only tenant. Each gets the broker's region, and may
    /// cross its edge.
    #[arg(long, value_name = "TENANT", value_delimiter = ',', alias = "tenant")]
    tenants: Vec<String>,
    /// Broker that the new one dials; the controller by default.
    #[arg(long, value_name = "REGION/NAME", value_parser = node_name)]
    via: Option<NodeId>,
    /// For a link that is billed by the byte: keeps the edge quiet while it is idle, and batches a steady flow of
    /// stored messages for up to 4 s.
    #[arg(long)]
    metered: bool,
    #[command(flatten)]
    ports: PortArgs,
    /// TCP port, such as 32021, of an HTTP proxy through which devices that reach only this broker join and renew; none
    /// by default.
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    enroll_proxy_port: Option<u16>,
    #[command(flatten)]
    as_site: site::Args,
    #[command(flatten)]
    pub(crate) cut_off: CutOffArgs,
    /// Validity of the token, at most 30 days; a number alone means seconds.
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = validity)]
    pub(crate) ttl: Duration,
}

fn validity(text: &str) -> Result<Duration, String> {
    glocal_settings::human::duration(text, Duration::from_secs(TOKEN_SECONDS_MAX.unsigned_abs()))
}

/// Runs `glocal fabric add broker`.
pub(crate) fn add_broker(id: &NodeId, args: &BrokerArgs, change: &ChangeArgs, json: bool) -> anyhow::Result<ExitCode> {
    let control = change.control()?.with(args.cut_off.consent());
    show_new(&control.installation.as_owner(|| create_for_broker(&control, id, args, 1))?, json)
}

/// Adds the broker to the plan, waits for the change to reach the other brokers, and creates the broker's token.
pub(crate) fn create_for_broker(
    control: &Control,
    id: &NodeId,
    args: &BrokerArgs,
    uses: u32,
) -> anyhow::Result<CreatedToken> {
    let purpose = Purpose { broker: true, name: id.to_string() };
    Issuer::check_settings(&purpose, uses, args.ttl.as_secs())?;
    let broker =
        NewBroker { enroll_proxy_port: args.enroll_proxy_port, ..args.ports.broker(id.clone(), args.hosts.clone()) };
    let has_joined = glocal_controller::directory::reports::read(&control.directory, id).is_some();
    let before = control.directory.applied()?;
    let changed = control.edit(|draft| add_to_draft(control, draft, &broker, args))?;
    let no_token = || format!("{id} is in the plan, but no token was made");
    let spread = control.spread(&changed).with_context(no_token)?;
    if spread.needs_attention() {
        spread.lines().iter().for_each(|line| note(line));
    }
    spread.require("then run the same command again, or run it now without --wait").with_context(no_token)?;
    print_served_tenants(&before, &changed.plan, id);
    // A site needs no warning about partitions, because it keeps working during an outage.
    if !args.as_site.is_site {
        print_partition_risks(&changed.plan, id);
    }
    args.as_site.print_sites(&changed.plan, id);
    if has_joined {
        complain(
            "warning",
            &format!(
                "{id} has joined before, and its old key stays valid; 'glocal revoke --broker {id}' ends it and this token"
            ),
        );
    }
    let created = control.decide(|issuer| {
        for open in issuer.tokens(None)?.iter().filter(|token| token.purpose == purpose && token.state == "open") {
            complain(
                "warning",
                &format!("token {0} for {id} is still open; 'glocal token delete {0}' ends it", open.id),
            );
        }
        Ok(issuer.create_token(purpose, uses, args.ttl.as_secs(), Extras::default(), None)?)
    });
    created.with_context(no_token)
}

/// Adds a broker to the draft of a plan, with its tenants, its edge and its sites.
fn add_to_draft(control: &Control, draft: &mut Draft, broker: &NewBroker, args: &BrokerArgs) -> anyhow::Result<()> {
    let id = &broker.id;
    let plan = draft.before();
    let is_loopback_only = plan.controller().is_some_and(|controller| controller.listen.is_loopback());
    if is_loopback_only && let Some(host) = args.hosts.iter().find(|host| loopback(host).is_none()) {
        let error = anyhow::anyhow!("the controller listens on loopback, so a broker at {host} could not reach it");
        return Err(error).hint("docs/start/join.md says how to open the fabric to other machines");
    }
    let is_new = plan.node(id).is_none();
    if is_new && args.hosts.is_empty() && broker.port.is_none() {
        check_default_port(plan)?;
    }

    let mut tenants = tenant_ids(plan, &args.tenants)?;
    if is_new && tenants.is_empty() {
        let [only] = plan.tenants.as_slice() else {
            return Err(usage(
                "--tenants is missing",
                "name the tenants of this broker; 'glocal fabric tenants' lists all",
            ));
        };
        tenants.push(only.id.clone());
    }

    draft.add_broker(broker, &tenants, args.via.as_ref())?;
    if args.metered {
        draft.meter_edges(id)?;
    }
    args.as_site.add(control, draft, id, &tenants)
}

/// Refuses a second broker on the default loopback ports. The plan's validation would also refuse it, but with one
/// error per port and without naming the flags to use.
fn check_default_port(plan: &Plan) -> anyhow::Result<()> {
    let conflicts = |node: &&NodePlan| {
        let is_on_loopback = node.listen.is_loopback() && node.hosts.iter().all(|host| loopback(host).is_some());
        is_on_loopback && node.ports.get(Listener::Native) == Some(PORT_DEFAULT)
    };
    let Some(other) = plan.nodes.iter().find(conflicts) else { return Ok(()) };
    Err(usage(
        format!("without --host, the new broker would listen on loopback, where {} has the default ports", other.id),
        "for another machine, pass its name or address as --host; for the same one, pass --port and --nats-port",
    ))
}

fn neighbours<'p>(plan: &'p Plan, id: &'p NodeId) -> impl Iterator<Item = &'p NodeId> {
    plan.edges_of(id).flat_map(|edge| [&edge.dial, &edge.accept]).filter(move |end| *end != id)
}

/// Prints the tenants that a new broker serves, and those that its neighbours gain because of it.
fn print_served_tenants(before: &Plan, plan: &Plan, id: &NodeId) {
    note(&format!("{id} serves {}", join(tenants_of(plan, id).iter())));
    for peer in neighbours(plan, id) {
        let had: BTreeSet<_> = sections_of(before, peer).into_iter().collect();
        let gained = join_first_few(sections_of(plan, peer).iter().filter(|tenant| !had.contains(*tenant)));
        if !gained.is_empty() {
            complain("warning", &format!("{peer} is on the way, so it also serves {gained}"));
        }
    }
}

/// Prints the tenants that the loss of a new broker's neighbour would partition.
fn print_partition_risks(plan: &Plan, id: &NodeId) {
    let splits = plan.single_points_of_failure();
    for peer in neighbours(plan, id) {
        let Some(tenants) = splits.get(peer) else { continue };
        let tenants = join_first_few(tenants.iter());
        complain(
            "note",
            &format!("the loss of {peer} splits {tenants}; 'glocal fabric add edge' adds a way around it"),
        );
    }
}
