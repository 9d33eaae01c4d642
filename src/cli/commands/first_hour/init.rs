//! `glocal init`: creates a new fabric with one broker, and starts it. That broker is the *controller*, through which
//! other machines join.

use std::io::ErrorKind;
use std::net::{IpAddr, TcpListener, UdpSocket};
use std::path::Path;
use std::process::ExitCode;

use anyhow::Context as _;
use glocal_controller::directory::{Change, FABRIC};
use glocal_controller::edit::{Draft, NewTenant, first_plan};
use glocal_controller::settings_of;
use glocal_core::listener::Listener;
use glocal_core::name::{HostPort, Label, NodeId, TenantId};
use glocal_core::text::hex;
use glocal_enroll::Token;
use glocal_enroll::api::{Extras, Purpose};
use glocal_fabric::Plan;
use glocal_fabric::pki::{self, PublicKey};
use glocal_fabric::plan::{Away, ENROLL_PORT_DEFAULT, NodePlan, label_name, loopback, node_name, tenant_name};
use glocal_fabric::words::join;
use glocal_node::context::home::missing_streams;
use serde_json::json;

use crate::shared::connection::context_store::Store;
use crate::shared::connection::keys::{BrokerAccess, Keys, Stored};
use crate::shared::control::controller::{ChangeArgs, Control, advised};
use crate::shared::control::ports::{PortArgs, address, flag_of, host};
use crate::shared::machine::installation::{DirArgs, Installation, Paths, quoted, taken_port};
use crate::shared::machine::state_dir::standard_directory;
use crate::shared::terminal::failure::{usage, with_hint};
use crate::shared::terminal::output::{self, complain};
use crate::shared::terminal::units;

const EXAMPLES: &str = "\
Examples:
  glocal init                                      a fabric on this machine only, to try things
  glocal init --host hq.example --tenant acme      a fabric that other machines can join
  glocal init --dir state --port 4000 --nats-port 4222 --enroll-port 4020
  glocal init --host hq.example --mqtt-port 8883   for devices that speak MQTT
  glocal init --host hq.example --single-port 443  for networks that may dial only port 443
  glocal init --host hq.example --away-days 60     for outages of up to two months
  glocal init --host hq.example --enroll-address hq.example:443
                                                   port 443 is forwarded to this machine's 32020

The command creates the keys, a broker with streams and a NATS port, and a context for the client
'admin' of the first tenant.
If you are root and the package's service is installed, the command starts that service. Otherwise
the broker runs in the foreground, unless you pass --detach.
If the fabric exists, the command only starts it, so a container can keep its command line.";

/// Name of the first client, which is an administrator of its tenant.
const ADMINISTRATOR: &str = "admin";
const TENANT_DEFAULT: &str = "main";

/// Grace period of a new fabric, in seconds. It covers the restart of a broker.
const GRACE_PERIOD_DEFAULT_S: u32 = 60;
/// Lifetime of the token with which the first administrator is enrolled, in seconds. It is used at once.
const ADMINISTRATOR_TOKEN_LIFETIME_S: u64 = 60;

/// Arguments of `glocal init`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// Name or address that other machines dial; repeat for several. Without it, the broker listens on loopback.
    #[arg(long = "host", value_name = "HOST", value_delimiter = ',', value_parser = host)]
    hosts: Vec<String>,
    /// First tenants; 'main' by default.
    #[arg(long = "tenant", value_name = "TENANT", value_delimiter = ',', value_parser = tenant_name)]
    tenants: Vec<TenantId>,
    /// Name of the broker.
    #[arg(long, value_name = "REGION/NAME", default_value = "hq/broker", value_parser = node_name)]
    name: NodeId,
    /// Name of the fabric.
    #[arg(long, value_name = "NAME", default_value = "glocal", value_parser = label_name)]
    fabric: Label,
    #[command(flatten)]
    ports: PortArgs,
    /// TCP port on which machines join and renew.
    #[arg(long, value_name = "PORT", default_value_t = ENROLL_PORT_DEFAULT, value_parser = clap::value_parser!(u16).range(1..))]
    enroll_port: u16,
    /// Address that other machines dial instead of --enroll-port, if a router or a container forwards it.
    #[arg(long, value_name = "HOST:PORT", value_parser = address)]
    enroll_address: Option<HostPort>,
    /// Address that other machines dial instead of --single-port, if an ingress or a container forwards it.
    #[arg(long, value_name = "HOST:PORT", value_parser = address, requires = "single_port")]
    single_address: Option<HostPort>,
    /// Days for which a broker may be disconnected, up to 240; 14 by default. Revocations do not reach it during that
    /// time.
    #[arg(long, value_name = "DAYS", value_parser = units::away)]
    away_days: Option<Away>,
    /// Time for which a broker may be unreachable before 'glocal status --check' fails; 1m by default.
    #[arg(long, value_name = "DURATION", value_parser = units::grace_period)]
    grace_period: Option<u32>,
    #[command(flatten)]
    installation: DirArgs,
    /// Only writes the files.
    #[arg(long)]
    no_start: bool,
    /// Leaves the broker in the background, until 'glocal stop'. Its log is 'broker.log' in its directory.
    #[arg(long, conflicts_with = "no_start")]
    detach: bool,
    /// Prints one JSON document instead of the next steps.
    #[arg(long)]
    json: bool,
}

impl Args {
    /// Returns the listeners that have a public address.
    fn public(&self) -> Vec<(Listener, &HostPort)> {
        let given = [(Listener::Single, &self.single_address), (Listener::Enroll, &self.enroll_address)];
        given.into_iter().filter_map(|(listener, address)| Some((listener, address.as_ref()?))).collect()
    }
}

/// Runs the command.
pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    let installation = args.installation.installation()?;
    let control = ChangeArgs::default().control_at(installation.clone())?;
    // Fails early if there is no place for the context.
    let keys = Keys::open()?;
    let is_new = !control.directory.exists();
    let plan = if is_new { create(&args, &control)? } else { resume(&args, &control)? };
    let node = plan.controller().context("the plan has no controller")?;
    write_config(&installation, node)?;
    let context = first_context(&control, &keys, &plan, node)?;

    let document = json!({
        "fabric": plan.fabric.as_str(),
        "broker": node.id.to_string(),
        "dir": installation.dir,
        "config": installation.config(),
        "controller": plan.controller_address().map(|address| address.to_string()),
        "context": context.as_ref().map(|stored| &stored.name),
    });
    output::print(args.json, &document, |out| out.line(&next_steps(&control, &plan, node, context.as_ref())))?;
    if args.no_start {
        installation.print_start_command();
        return Ok(ExitCode::SUCCESS);
    }
    installation.start(is_new, args.detach)
}

fn create(args: &Args, control: &Control) -> anyhow::Result<Plan> {
    let installation = &control.installation;
    if let Some(node) = installation.configured_node()? {
        let text = format!("'{}' already configures the broker {node}", installation.config().display());
        return Err(usage(
            text,
            "pass another --dir; or, for the broker of a fabric with copied files, run 'glocal fabric adopt'",
        ));
    }
    let region = args.name.region();
    let mut ids = args.tenants.clone();
    if ids.is_empty() {
        ids.push(tenant_name(TENANT_DEFAULT)?);
    }
    let tenant = |id| NewTenant {
        id,
        name: None,
        regions: vec![region.clone()],
        brokers: Vec::new(),
        administrators: Vec::new(),
        home: None,
        ca: None,
    };
    let mut tenants: Vec<_> = ids.into_iter().map(tenant).collect();
    if let Some(first) = tenants.first_mut() {
        first.administrators.push(NodeId::new(region.clone(), label_name(ADMINISTRATOR)?));
    }
    warn_of_foreign_addresses(&args.hosts);
    let mut hosts = args.hosts.clone();
    if hosts.is_empty() {
        hosts.extend(args.public().first().map(|(_, address)| address.host().to_owned()));
    }
    let broker = args.ports.broker(args.name.clone(), hosts);
    let first = first_plan(&args.fabric, &broker, args.enroll_port, &tenants);
    let mut draft = Draft::new(&first, control.directory.parse(&first).map_err(advised)?)?;
    for (listener, address) in args.public() {
        draft.set_controller_address(listener, address);
    }
    draft.set_away(args.away_days);
    draft.set_grace_period(args.grace_period.unwrap_or(GRACE_PERIOD_DEFAULT_S));
    let text = draft.text();

    let plan = control.directory.parse(&text).map_err(advised)?;
    if !args.no_start {
        let node = plan.controller().context("the plan has no controller")?;
        check_ports(node)?;
        check_privilege(node)?;
    }
    installation.create()?;
    installation.as_owner(|| {
        let turn = control.directory.lock_for_change()?;
        anyhow::ensure!(!control.directory.exists(), "another 'glocal init' has made a fabric here meanwhile");
        missing_streams::note_new_fabric(&installation.dir)
            .with_context(|| format!("'{}' cannot be written", installation.dir.display()))?;
        Ok(turn.apply(Change { plan: Some(text), ..control.change() }).map_err(advised)?.plan)
    })
}

/// Warns of an IP address that this machine does not have, which may be a typing error. This is only a warning, because
/// a router may forward the address. Names are not looked up, because they need to resolve only on other machines.
fn warn_of_foreign_addresses(hosts: &[String]) {
    for address in hosts.iter().filter_map(|host| host.parse::<IpAddr>().ok()) {
        if UdpSocket::bind((address, 0)).is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable) {
            let advice = "unless a router forwards it, correct 'hosts' as docs/start/join.md says";
            complain("warning", &format!("{address} is no address of this machine; {advice}"));
        }
    }
}

/// Refuses ports that are in use, before they are in a plan and in certificates.
fn check_ports(node: &NodePlan) -> anyhow::Result<()> {
    let Some((listener, port)) = taken_port(node.listen, node.ports) else { return Ok(()) };
    let error = anyhow::anyhow!("another program uses port {port}, which would be this broker's {}", listener.key());
    let mut hint = format!("nothing was written; stop that program, or pass another {}", flag_of(listener));
    // With GLOCAL_DIR set for the new fabric, a plain 'glocal stop' would miss an earlier broker.
    let earlier = DirArgs { dir: standard_directory() }.installation().ok().filter(Installation::is_running);
    if let Some(Installation { dir, .. }) = earlier {
        hint += &format!(". If it is your earlier broker, run 'glocal stop --dir {}'", quoted(&dir));
    }
    Err(with_hint(error, hint))
}

/// Refuses a single port that this user may not open. Most systems reserve the ports below 1024 for root.
fn check_privilege(node: &NodePlan) -> anyhow::Result<()> {
    let Some(port) = node.ports.get(Listener::Single) else { return Ok(()) };
    if !TcpListener::bind((node.listen, port)).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied) {
        return Ok(());
    }
    let hint = format!(
        "nothing was written; use the package's service, or forward the port: --single-port 8443 --single-address HOST:{port}"
    );
    Err(with_hint(anyhow::anyhow!("this user may not open port {port}, which needs CAP_NET_BIND_SERVICE"), hint))
}

/// Completes an interrupted `glocal init`, and warns of flags that have no effect because the fabric already exists.
fn resume(args: &Args, control: &Control) -> anyhow::Result<Plan> {
    let plan = control.installation.as_owner(|| {
        let turn = control.directory.lock_for_change()?;
        if control.directory.is_unfinished() {
            turn.apply(control.change()).map_err(advised)?;
        }
        Ok(control.directory.applied()?)
    })?;
    let node = plan.controller().context("the plan has no controller")?;
    let is_moved = |listener, given: &Option<HostPort>| given.is_some() && *given != node.client_address(listener);
    let differences = [
        ("--host", args.hosts.iter().any(|host| !node.hosts.contains(host))),
        ("--tenant", args.tenants.iter().any(|tenant| plan.tenant(tenant.as_str()).is_none())),
        ("--away-days", args.away_days.is_some() && args.away_days != plan.away),
        ("--grace-period", args.grace_period.is_some_and(|seconds| seconds != plan.grace_period_s)),
        ("--enroll-address", is_moved(Listener::Enroll, &args.enroll_address)),
        ("--single-address", is_moved(Listener::Single, &args.single_address)),
    ];
    let differing = differences.into_iter().filter(|(_, differs)| *differs).map(|(flag, _)| flag);
    for flag in differing.chain(args.ports.differing(node)) {
        let dir = control.installation.dir.display();
        let page = if flag == "--host" { "docs/start/join.md" } else { "docs/operate/fabric.md" };
        complain(
            "warning",
            &format!("{flag} has no effect, because '{dir}' already has a fabric; {page} says how to change it"),
        );
    }
    Ok(plan)
}

fn write_config(installation: &Installation, node: &NodePlan) -> anyhow::Result<()> {
    let file = |name| Path::new(FABRIC).join("nodes").join(node.directory()).join(name);
    let paths = Paths {
        root: file("root.pem"),
        bundle: file("bundle.glocal"),
        certificate: file("node.pem"),
        key: file("node.key"),
    };
    let more = format!(
        "\n# This broker is the controller.\n\
         enroll_port = {}\nfabric_dir = {}\nbundle_signing_certificate = {}\nbundle_signing_key_file = {}\n",
        node.ports.get(Listener::Enroll).unwrap_or(ENROLL_PORT_DEFAULT),
        installation.setting(FABRIC),
        installation.setting(file("bundle-signing.pem")),
        installation.setting(file("bundle-signing.key")),
    );
    installation.write_config(&node.id, &settings_of(node, "operator"), &paths, &more)
}

/// Enrols the first administrator, unless this user already has that context. Returns `None` if the plan no longer has
/// that client.
fn first_context(control: &Control, keys: &Keys, plan: &Plan, node: &NodePlan) -> anyhow::Result<Option<Stored>> {
    let root =
        control.installation.as_owner(|| Ok(std::fs::read_to_string(control.directory.path("root/root.pem"))?))?;
    // The first root identifies the fabric, even after a rekey.
    let all_roots = control.installation.as_owner(|| Ok(control.directory.all_roots()?))?;
    let first_root =
        if all_roots.len() > 1 { pki::all_to_pem(all_roots.get(..1).unwrap_or_default()) } else { root.clone() };
    let origin = format!("init-{}", hex(glocal_pki::sha256(first_root.as_bytes()).get(..6).unwrap_or_default()));
    let _turn = keys.turn()?;
    if let Some(stored) = keys.find(&origin, None)? {
        return Ok(Some(stored));
    }
    let place = NodeId::new(node.id.region().clone(), label_name(ADMINISTRATOR)?);
    let Some(tenant) = plan.tenants.first().filter(|tenant| tenant.administrators.contains(&place)) else {
        return Ok(None);
    };
    // This enrolment is local and makes a new token, so the key of an interrupted attempt need not be kept.
    keys.discard(&origin);
    let key = PublicKey::of(&pki::key_from_pem(&keys.key(&origin)?)?)?;
    let purpose = Purpose { broker: false, name: format!("{}/{place}", tenant.id) };
    let chain = control.installation.as_owner(|| {
        control.decide(|issuer| {
            issuer.mark_exposed(key.id())?;
            let created = issuer.create_token(purpose, 1, ADMINISTRATOR_TOKEN_LIFETIME_S, Extras::default(), None)?;
            let token: Token = created.token.parse()?;
            Ok(issuer.enrol(&token.secret, place.region(), &key, "'glocal init'")?.1)
        })
    })?;
    // Loopback works before the machine's name is in DNS.
    let host = node
        .hosts
        .iter()
        .find(|host| loopback(host).is_some())
        .or(node.hosts.first())
        .context("the broker has no host")?;
    let address = |port| HostPort::new(host, port).map(|address| address.to_string());
    let brokers = glocal_enroll::api::Brokers {
        servers: vec![address(node.ports.port_or_zero(Listener::Native))?],
        nats: node.ports.get(Listener::Nats).map(address).transpose()?.into_iter().collect(),
        mqtt: node.ports.get(Listener::Mqtt).map(address).transpose()?.into_iter().collect(),
    };
    let access = BrokerAccess { brokers, proxy: None, fabric_dir: Some(control.installation.dir.clone()) };
    keys.store(&origin, None, &root, &chain, &access).map(Some)
}

fn next_steps(control: &Control, plan: &Plan, node: &NodePlan, context: Option<&Stored>) -> String {
    let dir = control.installation.flag();
    let region = node.id.region();
    let tenant = plan.tenants.first().map_or("TENANT", |tenant| tenant.id.as_str());
    let mut text = format!(
        "The broker {} is at {}, and its files are in {}.\nPorts: {} for clients, {} for NATS clients, {}{} to join.\n",
        node.id,
        join(node.hosts.iter()),
        control.installation.dir.display(),
        node.ports.port_or_zero(Listener::Native),
        node.ports.get(Listener::Nats).map_or_else(|| "none".to_owned(), |port| port.to_string()),
        further_ports(node),
        node.ports.port_or_zero(Listener::Enroll),
    );
    if let Some(address) = node.client_address(Listener::Single) {
        text += &format!("Brokers and native clients in other networks need only TCP to {address}.\n");
    }
    if plan.away.is_some() {
        text += &format!("Long cuts: {}.\n", plan.away_lines().join(";\n"));
    }
    if let Some(stored) = context {
        text += &introduction(stored);
        text += "  glocal sub 'orders.>'\n  glocal pub orders.new hello\n  glocal stream create orders\n";
    }
    text += &format!(
        "\nTo add a client or a broker, make a token here, and paste it into 'glocal join' there:\n  \
         glocal token create{dir} --agent {tenant}/{region}/worker\n  \
         glocal token create{dir} --broker plant/b1 --host b1.example --tenants {tenant}\n"
    );
    if node.listen.is_loopback() {
        text += "Only this machine can connect. docs/start/join.md says how to let others connect.\n";
    }
    let root_key = control.directory.path("root/root.key");
    if root_key.exists() {
        text += &format!(
            "\nIn production, move {} to a safe place.\nYou need it again only to add a region or to replace all keys, with --root-key FILE.\n",
            quoted(&root_key)
        );
    }
    text
}

/// Says as which client further commands run. A repeated `init` does not change the current context, because it also
/// serves to start the broker.
fn introduction(administrator: &Stored) -> String {
    let name = &administrator.name;
    let tenant = &administrator.chain.name().tenant;
    let (other, switch) = match std::env::var("GLOCAL_CONTEXT") {
        Ok(chosen) => (Some(chosen), format!("export GLOCAL_CONTEXT={name}")),
        Err(_) => {
            (Store::open().and_then(|store| store.current()).ok().flatten(), format!("glocal context use {name}"))
        }
    };
    let now = match other {
        Some(other) if other == *name => {
            return format!("\nYou are '{name}', an administrator of tenant '{tenant}'. Try:\n");
        }
        Some(other) => format!("Commands use the context '{other}'"),
        None => "No context is current".to_owned(),
    };
    format!("\n{now}. '{name}' is an administrator of tenant '{tenant}'. Try:\n  {switch}\n")
}

/// Lists the optional client ports that a broker has, each followed by a comma.
fn further_ports(node: &NodePlan) -> String {
    let kinds = [(Listener::NatsWs, "NATS over WebSocket"), (Listener::Http, "HTTP"), (Listener::Mqtt, "MQTT")];
    let named = |(listener, kind)| Some(format!("{} for {kind}, ", node.ports.get(listener)?));
    kinds.into_iter().filter_map(named).collect()
}
