//! `glocal enrol`: creates a folder with a key and a certificate for each device of a list. A later run renews the
//! certificates.
//!
//! The whole list and all folders are checked before the first request to the controller. [`glocal_devices`] does the
//! work, with tokens whose secrets never leave this process.

mod report;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use glocal_client::Address;
use glocal_client::dial::Proxy;
use glocal_core::access::bundle::Occasion;
use glocal_core::name::{Label, NodeId, TenantId};
use glocal_devices::{
    DeviceError, Folder, assign_requests, enrol_all, filter_usable, prepare_directory, renew_all, save_proxy,
    unlisted_folders,
};
use glocal_enroll::Token;
use glocal_enroll::api::{ClientInfo, NewToken};
use glocal_enroll::device::KeyKind;
use glocal_enroll::folder::CERTIFICATE;
use glocal_fabric::plan::{label_name, tenant_name};
use glocal_fabric::safeguard::Consent;
use glocal_fabric::words::join_first_few;

use self::report::Report;
use crate::shared::connection::forms::FormArgs;
use crate::shared::connection::http_proxy::disables_proxy;
use crate::shared::control::actor::{Actor, ActorArgs};
use crate::shared::control::controller::{WaitArgs, tenant_id};
use crate::shared::control::{client_list, reach, revocation, tokens};
use crate::shared::terminal::failure::{self, WithHint as _, usage};
use crate::shared::terminal::input::read_names;
use crate::shared::terminal::output::complain;
use crate::shared::terminal::runtime::block_on;
use crate::shared::terminal::units;

const EXAMPLES: &str = "\
Examples:
  glocal enrol acme/plant meters.csv --out devices --days 730
  glocal enrol acme/plant meters.csv --out devices --dry-run        only shows what it would do
  glocal enrol acme/plant inventory.csv --column 'Serial no' --out devices
  glocal enrol acme/plant meters.csv --out devices --force          renews all now
  glocal enrol acme/plant meters.csv --out devices --replace meter-7   a replaced device
  glocal enrol acme/plant plcs.csv --out devices --csr requests     devices that make their own keys
  glocal enrol acme/plant plcs.csv --out devices --key-type rsa --form pkcs12
  glocal enrol acme/plant gateways.csv --out devices --device-proxy http://plant.example:32021
                                                                    they renew through their site

Each device gets the folder OUT/NAME with root.pem, agent.pem and agent.key. Run the command again
to enrol new names, and to renew the certificates that have passed two thirds of their life. A
renewal changes agent.pem, and after a rekey also root.pem; copy them to the device. Each device
keeps its kind of key and its forms.
On the controller's machine, you act as the operator. Elsewhere, or with --context, you act as an
administrator of your tenant.

Exit codes: 0 each device has its certificate, 1 some have not, 2 wrong usage or a faulty list.";

/// Maximum number of devices per token. The limit exists because the controller counts a token's earlier uses at each
/// use.
const DEVICES_PER_TOKEN: usize = 500;
/// Validity of each token, in seconds.
const TOKEN_SECONDS: u64 = 3_600;

/// Arguments of `glocal enrol`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// Tenant and region of the devices.
    #[arg(value_name = "TENANT/REGION")]
    place: String,
    /// Text file with one name in each line, or a CSV file.
    #[arg(value_name = "FILE")]
    list: PathBuf,
    /// Directory for the folders.
    #[arg(long, value_name = "DIR", value_parser = failure::new_path)]
    out: PathBuf,
    /// Heading or number of the column with the names. By default, a heading such as 'name' or 'device', or else the
    /// first column.
    #[arg(long)]
    column: Option<String>,
    /// Validity of new devices' certificates and of their renewals, up to the plan's leaf_days_max; leaf_days by
    /// default.
    #[arg(long, value_name = "DAYS", value_parser = units::token_validity_days)]
    days: Option<u32>,
    /// Certificate requests of devices that make their own keys: a directory with NAME.csr for each, or the file of the
    /// only one.
    #[arg(long, value_name = "PATH", conflicts_with = "key_type")]
    csr: Option<PathBuf>,
    /// Kind of new keys; ec by default. 'ec' is ECDSA with P-256, and 'rsa' has 2048 bits.
    #[arg(long, value_name = "KIND", value_enum, ignore_case = true)]
    key_type: Option<KeyType>,
    #[command(flatten)]
    forms: FormArgs,
    /// Proxy through which 'glocal renew' on a device reaches the controller, such as its site's --enroll-proxy-port;
    /// or 'none'.
    #[arg(long, value_name = "URL", value_parser = device_proxy)]
    device_proxy: Option<DeviceProxy>,
    /// Also renews certificates that are not due.
    #[arg(long)]
    force: bool,
    /// Revokes this name of the list, and gives it a new key; repeat for more. After a theft, run 'glocal revoke' first.
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = label_name)]
    replace: Vec<Label>,
    /// Checks the list and the folders, and changes nothing.
    #[arg(long)]
    dry_run: bool,
    /// Prints one JSON object per device.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    actor: ActorArgs,
}

/// Value of `--device-proxy`. `None` removes the proxy from the folders.
#[derive(Clone, Debug)]
struct DeviceProxy(Option<Proxy>);

fn device_proxy(url: &str) -> Result<DeviceProxy, String> {
    if disables_proxy(url) {
        return Ok(DeviceProxy(None));
    }
    if url.contains('@') {
        return Err("a device's folder keeps no user or password of a proxy".to_owned());
    }
    Proxy::parse(url).map(|proxy| DeviceProxy(Some(proxy))).map_err(|error| error.to_string())
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum KeyType {
    Ec,
    #[value(alias = "rsa-2048")]
    Rsa,
    #[value(name = "rsa-3072")]
    Rsa3072,
    #[value(name = "rsa-4096")]
    Rsa4096,
}

impl Args {
    fn key_kind(&self) -> Option<KeyKind> {
        Some(match self.key_type? {
            KeyType::Ec => KeyKind::Ec,
            KeyType::Rsa => KeyKind::Rsa2048,
            KeyType::Rsa3072 => KeyKind::Rsa3072,
            KeyType::Rsa4096 => KeyKind::Rsa4096,
        })
    }
}

/// Runs the command.
pub(crate) fn run(args: &Args) -> anyhow::Result<ExitCode> {
    // Only devices without a key in their folders need the permissions of the operator or an administrator (the
    // *actor*).
    let actor = args.actor.actor();
    let (tenant, region) = parse_tenant_and_region(&args.place, actor.as_ref().ok())?;
    let mut folders = open_folders(args, &tenant, &region)?;
    revoke_replaced(args, &tenant, &region, &mut folders)?;
    let mut report = Report::new(folders.len(), args.json);
    // The holder of a folder can renew its certificate without the permission to list the clients.
    let clients = actor.as_ref().ok().and_then(|actor| client_list::list(actor, Some(tenant.as_str())).ok());
    let folders = filter_usable(&folders, &clients.unwrap_or_default(), &mut report)?;
    let (known, new): (Vec<&Folder>, Vec<_>) = folders.iter().partition(|folder| folder.chain().is_some());
    note_ignored_flags(args, &known);
    if args.dry_run {
        return report.preview(&folders, args.force);
    }

    let proxy = actor.as_ref().ok().and_then(proxy_of);
    let roots = || known.iter().map(|folder| folder.options().root_certificates().ok());
    let roots_before: Vec<_> = roots().collect();
    // Errors are kept for later, because the proxy, the warnings and the totals also matter after a partial run.
    let mut work = || {
        let keyless = block_on(renew_all(&known, args.force, proxy.as_ref(), &mut report))?;
        if new.is_empty() && keyless.is_empty() {
            return Ok(());
        }
        let actor = args.actor.actor()?;
        prepare_directory(&args.out)?;
        warn_of_names_in_use(&actor, &tenant, &new)?;
        for batch in [keyless, new.clone()].concat().chunks(DEVICES_PER_TOKEN) {
            let agent = format!("{tenant}/{region}/*");
            let uses = u32::try_from(batch.len())?;
            let request = NewToken { agent, uses, ttl_s: TOKEN_SECONDS, days: args.days, chosen_names: true };
            enrol_batch(&actor, request, batch, args.key_kind(), &mut report)?;
        }
        Ok(())
    };
    let result = work().and(save_device_proxy(args, &folders));
    if !roots().eq(roots_before) {
        complain("warning", "the fabric's root has changed: copy root.pem to each device, too");
    }
    if let Some(clients) = actor.ok().and_then(|actor| client_list::list(&actor, Some(tenant.as_str())).ok()) {
        warn_of_rules(&folders, &clients);
    }
    report.finish(result)
}

/// Saves `--device-proxy` in each folder that exists, also after a failure for other devices.
fn save_device_proxy(args: &Args, folders: &[&Folder]) -> anyhow::Result<()> {
    let Some(DeviceProxy(proxy)) = &args.device_proxy else { return Ok(()) };
    let mut existing = folders.iter().map(|folder| folder.path()).filter(|path| path.join(CERTIFICATE).exists());
    Ok(existing.try_for_each(|path| save_proxy(path, proxy.as_ref()))?)
}

/// Reads and checks the list, the folders and the requests.
fn open_folders(args: &Args, tenant: &TenantId, region: &Label) -> anyhow::Result<Vec<Folder>> {
    let wrong = |error: DeviceError| {
        usage(
            format!("{:#}", anyhow::Error::new(error)),
            "nobody was enrolled; correct this, and run the command again",
        )
    };
    let forms = args.forms.read().map_err(wrong)?;
    if args.csr.is_some() && forms.include_key_store() {
        return Err(usage("PKCS #12 needs the key, which stays in a device with --csr", "use --form der, or no form"));
    }
    let prefix = format!("{tenant}/{region}/");
    let names = read_names(&args.list, args.column.as_deref(), Some(&prefix))?;
    if let Some(unknown) = args.replace.iter().find(|name| !names.contains(name)) {
        return Err(usage(format!("--replace: '{unknown}' is not in the list"), "nothing was changed; check the name"));
    }
    warn_of_unlisted(&args.out, &prefix, &names);
    let folders = names.into_iter().map(|name| Folder::open(&args.out, tenant, region, name, &forms));
    let mut folders = folders
        .collect::<Result<Vec<_>, _>>()
        .hint("nobody was enrolled; move the folder away, or choose another --out")?;
    assign_requests(args.csr.as_deref(), &mut folders, &args.replace).map_err(wrong)?;
    Ok(folders)
}

fn warn_of_unlisted(out: &Path, prefix: &str, names: &[Label]) {
    let left = join_first_few(unlisted_folders(out, prefix, names).iter());
    if !left.is_empty() {
        let advice = "they are not renewed; add them to the list, or revoke them and delete their folders";
        complain("warning", &format!("these devices have a folder, but are not in the list: {left}; {advice}"));
    }
}

/// Prints a note for each flag that does not apply to the devices that already have a certificate.
fn note_ignored_flags(args: &Args, known: &[&Folder]) {
    if args.days.is_some() && !known.is_empty() {
        let advice = "for another life, give a device a new key with --replace";
        complain("note", &format!("--days applies only to new devices, and {} keep theirs; {advice}", known.len()));
    }
    let others = known.iter().filter(|folder| args.key_type.is_some() && folder.key_kind() != args.key_kind()).count();
    if others > 0 {
        complain(
            "note",
            &format!(
                "--key-type applies only to new devices, not to the {others} with another kind; --replace makes a new key"
            ),
        );
    }
}

/// Revokes the names of `--replace`, and deletes their folders. They then count as new devices.
fn revoke_replaced(args: &Args, tenant: &TenantId, region: &Label, folders: &mut [Folder]) -> anyhow::Result<()> {
    let places = Vec::from_iter(args.replace.iter().map(|name| NodeId::new(region.clone(), name.clone())));
    if let Ok(actor) = args.actor.actor()
        && !places.is_empty()
    {
        refuse_administrators(&actor, tenant, &places)?;
    }
    if !places.is_empty() && !args.dry_run {
        prepare_directory(&args.out)?;
        let actor = args.actor.actor()?;
        let revoked =
            revocation::revoke(&actor, tenant, &places, Occasion::Routine, &Consent::default(), WaitArgs::default())?;
        if let Some(open) = revoked.unconfirmed_brokers.filter(|open| !open.is_empty()) {
            complain(
                "warning",
                &format!("the old keys still connect at {}, until the change arrives there", open.join(", ")),
            );
        }
    }
    for folder in folders.iter_mut().filter(|folder| args.replace.contains(folder.name())) {
        complain("note", &format!("{} {}", if args.dry_run { "would revoke" } else { "revoked" }, folder.agent()));
        folder.treat_as_new();
        if !args.dry_run {
            folder.delete()?;
        }
    }
    Ok(())
}

/// Refuses to replace an administrator. This command's token cannot enrol one, so the administrator would be revoked
/// without getting a new key.
fn refuse_administrators(actor: &Actor, tenant: &TenantId, places: &[NodeId]) -> anyhow::Result<()> {
    let administrators = match actor {
        Actor::Operator(control) => {
            let bundle = control.installation.as_owner(|| Ok(control.directory.bundle()?))?;
            bundle.section(tenant.as_str()).map(|section| section.administrators.agents.clone()).unwrap_or_default()
        }
        Actor::Administrator(options) => block_on(async { Ok(reach::administrators(options).await) })?,
    };
    let Some(place) = places.iter().find(|place| administrators.contains(place)) else { return Ok(()) };
    Err(usage(
        format!("--replace: {tenant}/{place} is an administrator"),
        "nothing was changed; use 'glocal revoke --agent', and then a token of the operator",
    ))
}

fn parse_tenant_and_region(text: &str, actor: Option<&Actor>) -> anyhow::Result<(TenantId, Label)> {
    let wrong = |mistake: String| usage(mistake, "write tenant and region as acme/plant");
    let (tenant, region) = text.rsplit_once('/').ok_or_else(|| wrong(format!("'{text}' is not <tenant>/<region>")))?;
    let region = label_name(region).map_err(|error| wrong(error.to_string()))?;
    let tenant = match actor {
        Some(Actor::Operator(control)) => tenant_id(&control.directory.applied()?, tenant)?,
        _ => tenant_name(tenant).map_err(|error| wrong(error.to_string()))?,
    };
    Ok((tenant, region))
}

fn proxy_of(actor: &Actor) -> Option<Proxy> {
    let Actor::Administrator(options) = actor else { return None };
    options.addresses.iter().find_map(Address::proxy).cloned()
}

/// Warns of the devices that the tenant's rules do not confine to their own subjects.
fn warn_of_rules(folders: &[&Folder], clients: &[ClientInfo]) {
    let names: BTreeSet<_> = folders.iter().map(|folder| folder.agent()).collect();
    let listed = clients.iter().filter(|client| names.contains(client.name.as_str()));
    client_list::warn_of_confinement(listed, "before you hand out their folders, add a rule or revoke them");
}

/// Warns of names that are in use elsewhere. Two devices with one name can read each other's messages.
fn warn_of_names_in_use(actor: &Actor, tenant: &TenantId, new: &[&Folder]) -> anyhow::Result<()> {
    let wanted: BTreeSet<_> = new.iter().map(|folder| folder.agent()).collect();
    let mut known = client_list::list(actor, Some(tenant.as_str()))?;
    known.retain(|client| wanted.contains(client.name.as_str()) && client.state != "revoked");
    if !known.is_empty() {
        let names = join_first_few(known.iter().map(|client| &client.name));
        complain(
            "warning",
            &format!("these have joined before, and their old keys stay valid until you revoke the names: {names}"),
        );
    }
    Ok(())
}

/// Enrols new devices, and renews the devices that have supplied a certificate request.
fn enrol_batch(
    actor: &Actor,
    request: NewToken,
    batch: &[&Folder],
    key_kind: Option<KeyKind>,
    report: &mut Report,
) -> anyhow::Result<()> {
    let created = tokens::create_for_agent(actor, request)?;
    let secret: Token = created.token.parse()?;
    let proxy = proxy_of(actor);
    let result = block_on(enrol_all(batch, &secret, key_kind, proxy.as_ref(), report));
    if result.is_err() || report.has_failures() || batch.iter().any(|folder| folder.chain().is_some()) {
        // Errors are ignored. A token that stays valid does no harm, because nobody has its secret.
        let _ = tokens::delete_token(actor, &created.info.id);
    }
    result
}
