//! `glocal token`: makes, lists and deletes the tokens with which machines join.

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context as _;
use glocal_controller::edit::NewBroker;
use glocal_controller::issuer::Issuer;
use glocal_core::limits::TOKEN_SECONDS_MAX;
use glocal_core::listener::{Listener, PORT_DEFAULT};
use glocal_core::name::NodeId;
use glocal_enroll::api::{self, CreatedToken, Extras, NewToken, Purpose, TokenInfo};
use glocal_enroll::{Chain, Controller, EnrollError, Token};
use glocal_fabric::Plan;
use glocal_fabric::apply::now;
use glocal_fabric::plan::{NodePlan, loopback, node_name};
use glocal_fabric::plan::{sections_of, tenants_of};
use glocal_fabric::words::{join, some};
use serde_json::json;

use super::connect::ConnectArgs;
use super::consent::CutOffArgs;
use super::control::{ChangeArgs, Control, tenant_ids, with_tenant_id};
use super::init::{PortArgs, host};
use super::installation::DirArgs;
use super::output::{self, Out, complain, counted, note};
use super::retry::when_ready;
use super::runtime::block_on;
use super::{WithHint as _, usage};

mod site;

const EXAMPLES: &str = "\
Examples:
  glocal token create --agent acme/plant/press-7              valid once, for an hour
  glocal token create --agent 'acme/plant/press-*' --uses 200 --ttl 7d
  glocal token create --broker plant/b1 --host b1.example --tenants acme
  glocal token create --broker plant/b1 --host b1.example --mqtt-port 8883 --site
                                                              a site, which stores during an outage
  glocal token create --broker ship/b1 --host ship.local --metered
                                                              a broker on a mobile or satellite link
  glocal token create --agent acme/plant/meter-7 --days 730   a device that cannot renew by itself
  glocal token list
  glocal token delete 3f9a1c07be42

Run 'glocal join TOKEN' on the new machine. A token is a password: whoever has it first can join.
On the controller's machine, you act as the operator. Elsewhere, or with --context, you act as an
administrator of your tenant.";

const NO_CONTROLLER: &str = "\
use the context of an administrator that has joined with a token, or run this on the controller's machine, perhaps with --dir. \
An administrator from a tenant's own CA calls https://<controller>:<enroll_port>/glocal/v1/tokens with 'curl --cert'; see docs/start/join.md";

/// Arguments of `glocal token`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, subcommand_required = true, arg_required_else_help = true)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Creates a token, and prints it. For a broker, it also adds the broker and its edge to the fabric.
    #[command(after_help = EXAMPLES)]
    Create(Box<CreateArgs>),
    /// Lists tokens with their states, and the identities that joined with them.
    #[command(
        visible_alias = "ls",
        after_help = "Examples:\n  glocal token list\n  glocal token list --json | jq .enrolled"
    )]
    List(Common),
    /// Invalidates a token. Clients and brokers that joined with it stay, until you run 'glocal revoke'.
    #[command(visible_alias = "rm", after_help = "Examples:\n  glocal token delete 3f9a1c07be42")]
    Delete {
        /// Id from 'glocal token list', or the token itself.
        id: String,
        #[command(flatten)]
        common: Common,
    },
}

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("holder").required(true))]
struct CreateArgs {
    /// Name of the client. A final '*' becomes random letters.
    #[arg(long, value_name = "TENANT/REGION/NAME", group = "holder", conflicts_with_all = ["hosts", "tenants", "via", "metered", "port", "nats_port", "nats_ws_port", "http_port", "mqtt_port", "single_port", "enroll_proxy_port", "is_site", "site_name", "stream_bytes", "cut_off"])]
    agent: Option<String>,
    /// Name of the broker. Its region is added if it is new.
    #[arg(long, value_name = "REGION/NAME", group = "holder", value_parser = node_name)]
    broker: Option<NodeId>,
    #[command(flatten)]
    of_broker: BrokerArgs,
    /// Number of clients that can join with it.
    #[arg(long, value_name = "N", default_value_t = 1)]
    uses: u32,
    /// Validity of the client's certificate and of its renewals, up to the plan's leaf_days_max; leaf_days by default.
    #[arg(long, value_name = "DAYS", conflicts_with = "broker", value_parser = super::units::long_life)]
    days: Option<u32>,
    #[command(flatten)]
    common: Common,
}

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
    cut_off: CutOffArgs,
    /// Validity of the token, at most 30 days; a number alone means seconds.
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = validity)]
    ttl: Duration,
}

/// Flags of commands for both the operator and administrators.
#[derive(Debug, clap::Args)]
pub(crate) struct Common {
    /// Prints JSON.
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    pub(crate) change: ChangeArgs,
    #[command(flatten)]
    pub(crate) connect: ConnectArgs,
}

/// The role in which a command acts.
pub(crate) enum Actor {
    Operator(Box<Control>),
    Administrator(Box<glocal_client::ConnectOptions>),
}

impl Common {
    /// Returns the operator on the controller's machine, unless flags name a client.
    pub(crate) fn actor(&self) -> anyhow::Result<Actor> {
        Actor::choose(&self.change, &self.connect)
    }
}

/// Flags of commands for the operator and administrators that do not change the bundle.
#[derive(Debug, clap::Args)]
pub(crate) struct ActorArgs {
    #[command(flatten)]
    installation: DirArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

impl ActorArgs {
    /// Returns this machine's broker, which need not be a controller.
    pub(crate) fn installation(&self) -> anyhow::Result<super::installation::Installation> {
        self.installation.installation()
    }

    /// Works as [`Common::actor`].
    pub(crate) fn actor(&self) -> anyhow::Result<Actor> {
        Actor::choose(&ChangeArgs::at(self.installation.clone()), &self.connect)
    }
}

impl Actor {
    fn choose(change: &ChangeArgs, connect: &ConnectArgs) -> anyhow::Result<Self> {
        if connect.names_agent() {
            return Ok(Self::Administrator(Box::new(connect.options()?)));
        }
        match change.control() {
            Ok(control) => Ok(Self::Operator(Box::new(control))),
            // Without a context, the missing controller is the more likely mistake.
            Err(error) => connect.options().map(|options| Self::Administrator(Box::new(options))).map_err(|_| error),
        }
    }
}

fn validity(text: &str) -> Result<Duration, String> {
    super::units::duration(text, Duration::from_secs(TOKEN_SECONDS_MAX.unsigned_abs()))
}

/// Runs the command.
pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    match &args.command {
        Command::Create(args) if args.broker.is_some() => {}
        Command::Create(args) => args.common.change.wait.refuse()?,
        Command::List(common) | Command::Delete { common, .. } => common.change.wait.refuse()?,
    }
    match args.command {
        Command::Create(args) => show_new(&create(&args)?, args.common.json),
        Command::List(common) => show_list(&list(&common.actor()?)?, common.json),
        Command::Delete { id, common } => delete(&id, &common),
    }
}

/// Makes one call to the controller as an administrator.
pub(super) fn call<T>(
    options: &glocal_client::ConnectOptions,
    call: impl AsyncFn(&Controller) -> Result<T, EnrollError>,
) -> anyhow::Result<T> {
    block_on(async {
        super::renewal::before_use(options).await;
        super::renewal::after_rekey(options).await;
        let controller = match Controller::of(options) {
            Err(EnrollError::NotRenewable(_)) => {
                return Err(anyhow::anyhow!("this context's certificate names no controller")).hint(NO_CONTROLLER);
            }
            other => other?,
        };
        when_ready(|| call(&controller)).await
    })
}

fn create(args: &CreateArgs) -> anyhow::Result<CreatedToken> {
    if let Some(id) = &args.broker {
        let control = args.common.change.control()?.with(args.of_broker.cut_off.consent());
        return control.installation.as_owner(|| create_for_broker(&control, id, &args.of_broker, args.uses));
    }
    let agent = args.agent.clone().unwrap_or_default();
    let ttl_s = args.of_broker.ttl.as_secs();
    let actor = args.common.actor()?;
    let created =
        create_for_agent(&actor, NewToken { agent, uses: args.uses, ttl_s, days: args.days, chosen_names: false })?;
    if let Actor::Administrator(options) = &actor
        && Chain::of(options).is_ok_and(|chain| chain.ends().0 < now().0.saturating_add_unsigned(ttl_s))
    {
        complain("warning", "the token ends before its --ttl, together with your certificate");
    }
    Ok(created)
}

/// Makes a token for clients.
pub(super) fn create_for_agent(actor: &Actor, request: NewToken) -> anyhow::Result<CreatedToken> {
    match actor {
        Actor::Administrator(options) => call(options, async |controller| controller.post(api::TOKENS, &request).await),
        Actor::Operator(control) => control.installation.as_owner(|| {
            control.decide(|issuer| {
                let NewToken { agent, uses, ttl_s, days, chosen_names } = request;
                let purpose = Purpose { broker: false, name: with_tenant_id(issuer.plan, &agent)? };
                Ok(issuer.create_token(purpose, uses, ttl_s, Extras { days, chosen_names }, None)?)
            })
        }),
    }
}

/// Runs `glocal fabric add broker`.
pub(super) fn add_broker(id: &NodeId, args: &BrokerArgs, change: &ChangeArgs, json: bool) -> anyhow::Result<ExitCode> {
    let control = change.control()?.with(args.cut_off.consent());
    show_new(&control.installation.as_owner(|| create_for_broker(&control, id, args, 1))?, json)
}

fn create_for_broker(control: &Control, id: &NodeId, args: &BrokerArgs, uses: u32) -> anyhow::Result<CreatedToken> {
    let purpose = Purpose { broker: true, name: id.to_string() };
    Issuer::check_terms(&purpose, uses, args.ttl.as_secs())?;
    let broker =
        NewBroker { enroll_proxy_port: args.enroll_proxy_port, ..args.ports.broker(id.clone(), args.hosts.clone()) };
    let has_joined = glocal_controller::directory::reports::read(&control.directory, id).is_some();
    let before = control.directory.applied()?;
    let changed = control.edit(|draft| {
        let plan = draft.before();
        let is_closed = plan.controller().is_some_and(|controller| controller.listen.is_loopback());
        if let Some(host) = args.hosts.iter().find(|host| is_closed && loopback(host).is_none()) {
            let error = anyhow::anyhow!("the controller listens on loopback, so a broker at {host} could not reach it");
            return Err(error).hint("docs/start/join.md says how to open the fabric to other machines");
        }
        if args.hosts.is_empty() && broker.port.is_none() && plan.node(id).is_none() {
            check_default_port(plan)?;
        }
        let mut tenants = tenant_ids(plan, &args.tenants)?;
        if tenants.is_empty() && plan.node(id).is_none() {
            let [only] = plan.tenants.as_slice() else {
                return Err(usage(
                    "--tenants is missing",
                    "name the tenants of this broker; 'glocal fabric tenants' lists all",
                ));
            };
            tenants.push(only.id.clone());
        }
        draft.add_broker(&broker, &tenants, args.via.as_ref())?;
        if args.metered {
            draft.meter_edges(id)?;
        }
        args.as_site.add(control, draft, id, &tenants)
    })?;
    let no_token = || format!("{id} is in the plan, but no token was made");
    let spread = control.spread(&changed).with_context(no_token)?;
    if spread.needs_attention() {
        spread.lines().iter().for_each(|line| note(line));
    }
    spread.require("then run the same command again, or run it now without --wait").with_context(no_token)?;
    tell_place(&before, &changed.plan, id);
    // A site is made to work through a cut.
    if !args.as_site.is_site {
        tell_splits(&changed.plan, id);
    }
    args.as_site.tell(&changed.plan, id);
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

/// Refuses a second broker without a host and a port. The plan would refuse each of its ports, and name no flag.
fn check_default_port(plan: &Plan) -> anyhow::Result<()> {
    let is_in_the_way = |node: &&NodePlan| {
        let is_on_loopback = node.listen.is_loopback() && node.hosts.iter().all(|host| loopback(host).is_some());
        is_on_loopback && node.ports.get(Listener::Native) == Some(PORT_DEFAULT)
    };
    let Some(other) = plan.nodes.iter().find(is_in_the_way) else { return Ok(()) };
    Err(usage(
        format!("without --host, the new broker would listen on loopback, where {} has the default ports", other.id),
        "for another machine, pass its name or address as --host; for the same one, pass --port and --nats-port",
    ))
}

fn neighbours<'p>(plan: &'p Plan, id: &'p NodeId) -> impl Iterator<Item = &'p NodeId> {
    plan.edges_of(id).flat_map(|edge| [&edge.dial, &edge.accept]).filter(move |end| *end != id)
}

/// Prints the tenants that a new broker serves, and those that its neighbours gain because of it.
fn tell_place(before: &Plan, plan: &Plan, id: &NodeId) {
    note(&format!("{id} serves {}", join(tenants_of(plan, id).iter())));
    for peer in neighbours(plan, id) {
        let had: BTreeSet<_> = sections_of(before, peer).into_iter().collect();
        let gained = some(sections_of(plan, peer).iter().filter(|tenant| !had.contains(*tenant)));
        if !gained.is_empty() {
            complain("warning", &format!("{peer} is on the way, so it also serves {gained}"));
        }
    }
}

/// Prints the tenants that the loss of a new broker's neighbour would partition.
fn tell_splits(plan: &Plan, id: &NodeId) {
    let splits = plan.splits();
    for peer in neighbours(plan, id) {
        let Some(tenants) = splits.get(peer) else { continue };
        let tenants = some(tenants.iter());
        complain(
            "note",
            &format!("the loss of {peer} splits {tenants}; 'glocal fabric add edge' adds a way around it"),
        );
    }
}

/// Prints only the token to standard output, so that scripts can capture it.
fn show_new(created: &CreatedToken, json: bool) -> anyhow::Result<ExitCode> {
    let token: Token = created.token.parse()?;
    let mut document = serde_json::to_value(created)?;
    if let Some(fields) = document.as_object_mut() {
        fields.insert("url".to_owned(), json!(glocal_pki::controller::url(&token.controller, &token.region)));
        fields.insert("pin".to_owned(), json!(token.pin_base64()));
        fields.insert("secret".to_owned(), json!(token.secret.reveal()));
    }
    let info = &created.info;
    for warning in &created.warnings {
        complain("warning", &output::escape(warning.as_bytes()));
    }
    if !json {
        if loopback(token.controller.host()).is_some() {
            complain(
                "note",
                &format!("this token names {}, so it works only on this machine", token.controller.host()),
            );
        }
        let uses = counted(info.uses, "use");
        note(&format!(
            "Token {} for {}: {uses} until {}. On the new machine, run 'glocal join' with:",
            info.id, info.purpose.name, info.expires
        ));
    }
    output::print(json, &document, |out| out.line(&created.token))
}

/// Returns the tokens that an actor may see.
pub(super) fn list(actor: &Actor) -> anyhow::Result<Vec<TokenInfo>> {
    match actor {
        Actor::Administrator(options) => call(options, async |controller| controller.get(api::TOKENS).await),
        Actor::Operator(control) => control.installation.as_owner(|| control.decide(|issuer| Ok(issuer.tokens(None)?))),
    }
}

fn show_list(tokens: &[TokenInfo], json: bool) -> anyhow::Result<ExitCode> {
    let mut out = Out::new();
    if json {
        for info in tokens {
            out.json(&serde_json::to_value(info)?)?;
        }
        return out.finish();
    }
    let row = |info: &TokenInfo| {
        let kind = if info.purpose.broker { "broker" } else { "client" };
        let used = format!("{}/{}", info.enrolled.len(), info.uses);
        let by = info.by.as_deref().unwrap_or("operator");
        [&info.id, kind, &info.purpose.name, &info.state, &used, &info.expires, by].map(str::to_owned).to_vec()
    };
    out.table(&["ID", "KIND", "NAME", "STATE", "USED", "EXPIRES", "BY"], &tokens.iter().map(row).collect::<Vec<_>>())?;
    out.finish()
}

fn delete(id: &str, common: &Common) -> anyhow::Result<ExitCode> {
    let id = id.parse::<Token>().map_or_else(|_| id.to_owned(), |token| token.secret.id());
    if id.is_empty() || !id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Err(usage("this is neither a token nor its id", "'glocal token list' shows the ids"));
    }
    let info = end(&common.actor()?, &id)?;
    if info.purpose.broker && info.enrolled.is_empty() {
        let name = &info.purpose.name;
        complain("note", &format!("the plan still has {name}, and any site of it; see 'glocal fabric remove --help'"));
    }
    output::print(common.json, &serde_json::to_value(&info)?, |out| {
        out.line(&format!("token {id} for {} has ended", info.purpose.name))?;
        match info.enrolled.len() {
            0 => Ok(()),
            count => {
                out.line(&format!("it has issued {}, which only 'glocal revoke' ends", counted(count, "certificate")))
            }
        }
    })
}

/// Ends the token with this id.
pub(super) fn end(actor: &Actor, id: &str) -> anyhow::Result<TokenInfo> {
    match actor {
        Actor::Administrator(options) => {
            call(options, async |controller| controller.delete(&format!("{}/{id}", api::TOKENS)).await)
        }
        Actor::Operator(control) => {
            control.installation.as_owner(|| control.decide(|issuer| Ok(issuer.delete_token(None, id)?)))
        }
    }
}
