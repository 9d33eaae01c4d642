//! `glocal join` for a broker: writes its files and its configuration, and starts it.
//!
//! The file with the token's id is written last, and marks the join as complete. Until then, the new key is kept under
//! a temporary name, so that the command can be retried.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context as _;
use glocal_client::dial::Proxy;
use glocal_config::Config;
use glocal_controller::directory::{configured, write, write_addresses};
use glocal_controller::follower::bundle_of;
use glocal_core::name::NodeId;
use glocal_enroll::Applicant;
use glocal_enroll::api::{self, NodeFiles};
use glocal_fabric::apply::now;
use glocal_node::context::home::missing_streams;
use serde_json::json;

use super::{Args, checks, unsaved_proxy_warning, warn};
use crate::shared::connection::http_proxy::{PASSWORD_FILE, ProxyKeys, save_password};
use crate::shared::connection::join_lock::JoinLock;
use crate::shared::connection::keys::key_in;
use crate::shared::connection::retry::patiently;
use crate::shared::machine::installation::{Installation, Paths, quoted, taken_port};
use crate::shared::terminal::failure::{usage, with_hint};
use crate::shared::terminal::output;
use crate::shared::terminal::runtime::block_on;

/// File with the id of the token with which the broker has joined.
const JOINED: &str = "joined";
/// Lock file of a join. It is a separate file, because a running broker locks the directory itself.
const LOCK: &str = ".join";
const ROOT: &str = "root.pem";
/// Interval at which the command checks whether the new certificate has become valid.
const VALIDITY_POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(super) fn has_joined(installation: &Installation, id: &str) -> bool {
    std::fs::read_to_string(installation.dir.join(JOINED)).is_ok_and(|known| known.trim() == id)
}

pub(super) fn join(applicant: &Applicant, id: &str, args: &Args, proxy: Option<&Proxy>) -> anyhow::Result<ExitCode> {
    let installation = args.installation.installation()?;
    let node = NodeId::parse(&applicant.purpose().name).context("the controller names no broker")?;
    let root = applicant.root_pem();
    check_installation(&installation, &node, applicant)?;
    installation.create()?;
    let lock = installation.as_owner(|| Ok(JoinLock::take(std::fs::File::create(installation.dir.join(LOCK))?)?))?;
    // Another join may have run meanwhile.
    if has_joined(&installation, id) {
        drop(lock);
        return start(&installation, args, false, &[]);
    }
    check_installation(&installation, &node, applicant)?;
    // Enrol with a key that survives a retry of the command.
    let is_first = !installation.config().exists();
    let new_key = installation.dir.join(format!("joining-{id}.key"));
    let key = installation.as_owner(|| key_in(&new_key))?;
    let (enrolled, files) = block_on(async {
        let enrolled = patiently(|| applicant.enrol(&key)).await?;
        let files: NodeFiles = patiently(|| enrolled.controller.get(api::NODE)).await?;
        Ok((enrolled, files))
    })?;
    let chain = &enrolled.chain;

    // Write the credentials and the configuration, and last the file that marks the join as complete.
    let paths = Paths {
        root: ROOT.into(),
        bundle: "fetched.glocal".into(),
        certificate: "node.pem".into(),
        key: "node.key".into(),
    };
    installation.as_owner(|| {
        if files.has_run {
            missing_streams::note_earlier_run(&installation.dir)
                .with_context(|| format!("cannot write to {}", quoted(&installation.dir)))?;
        }
        write(&installation.dir.join(&paths.root), root.as_bytes())?;
        write(&installation.dir.join(&paths.bundle), &bundle_of(&files)?)?;
        write(&installation.dir.join(&paths.certificate), chain.to_pem().as_bytes())?;
        write(&installation.dir.join(&paths.key), key.as_bytes())?;
        Ok(write_addresses(&installation.dir, &files.addresses, &files.tunnels)?)
    })?;
    // An existing configuration keeps its proxy, and must not get the password of a different proxy.
    let is_saved = |proxy: &&Proxy| {
        is_first || saved_proxy(&installation).is_some_and(|saved| saved.to_string() == proxy.to_string())
    };
    let proxy_lines = proxy.filter(is_saved).map(|proxy| save_proxy(&installation, proxy)).transpose()?;
    let mut further_lines = proxy_lines.unwrap_or_default();
    if args.remote_status {
        further_lines += "\nremote_status = true\n";
    }
    installation.write_config(&node, &files.settings, &paths, &further_lines)?;
    installation.as_owner(|| {
        write(&installation.dir.join(JOINED), format!("{id}\n").as_bytes())?;
        Ok(std::fs::remove_file(&new_key)?)
    })?;

    drop(lock);

    // The broker has joined. The remaining checks only decide on warnings, and on whether it can start.

    let mut warnings = block_on(async {
        let (renewal_warning, edge_warnings) = tokio::join!(checks::renewal(&enrolled), checks::edges(&files, proxy));
        Ok(renewal_warning.into_iter().chain(edge_warnings).collect::<Vec<_>>())
    })?;
    if !is_first {
        warnings.extend(outdated_config_warning(&installation, &files));
    }
    // After a revocation, the certificate's validity begins at the controller's time, which may be slightly ahead.
    while now() < chain.name().not_before {
        std::thread::sleep(VALIDITY_POLL_INTERVAL);
    }
    if is_first
        && !args.no_start
        && let Err(error) = check_ports(&installation, &node, &files)
    {
        warn(&warnings);
        return Err(error);
    }
    start(&installation, args, true, &warnings)
}

/// Fails if another program uses a port of the new broker.
fn check_ports(installation: &Installation, node: &NodeId, files: &NodeFiles) -> anyhow::Result<()> {
    let Some((listener, number)) = taken_port(files.settings.listen, files.settings.ports) else { return Ok(()) };
    let key = listener.key();
    let config = installation.config();
    let hint = format!(
        "stop that program, or change {key} in {} and in the controller's plan; then run the same command again",
        config.display()
    );
    Err(with_hint(anyhow::anyhow!("{node} has joined, but another program uses its port {number}"), hint))
}

/// Returns a warning if the configuration from an earlier join differs from the plan.
fn outdated_config_warning(installation: &Installation, files: &NodeFiles) -> Option<String> {
    let config = Config::load(&installation.config(), &[], []).ok()?.config;
    let edits = configured::missing_edits(&config, &files.settings)?;
    Some(format!(
        "{} stays as it is; to follow the plan, {edits} there, and restart the broker",
        quoted(&installation.config())
    ))
}

/// Returns the proxy in the configuration of the broker that has joined here before.
pub(super) fn saved_proxy(installation: &Installation) -> Option<Proxy> {
    Config::load(&installation.config(), &[], []).ok()?.config.proxy
}

/// Stores the password of a proxy, and returns the lines for the configuration.
fn save_proxy(installation: &Installation, proxy: &Proxy) -> anyhow::Result<String> {
    let mut lines = format!("\n{}", toml::to_string(&ProxyKeys::of(proxy, None))?);
    if let Some(password) = proxy.reveal_password()? {
        installation.as_owner(|| save_password(&installation.dir, &password))?;
        output::note(&format!("The proxy's password is in {}.", quoted(&installation.dir.join(PASSWORD_FILE))));
        lines += &format!("proxy_password_file = {}\n", installation.setting(PASSWORD_FILE));
    }
    Ok(lines)
}

/// Refuses a directory that belongs to another broker or fabric. This runs before the token is consumed.
fn check_installation(installation: &Installation, node: &NodeId, applicant: &Applicant) -> anyhow::Result<()> {
    let dir = installation.dir.display();
    let refuse = |text: String, hint: &str| Err(usage(text, format!("{hint}; the token is not used")));
    let file = installation.dir.join(ROOT);
    let known_root =
        if file.exists() { Some(glocal_fabric::key_files::read_certificates(&file).unwrap_or_default()) } else { None };
    if installation.directory().exists() || known_root.as_ref().is_some_and(|known| !applicant.is_under(known)) {
        return refuse(format!("'{dir}' belongs to a controller, or to another fabric"), "pass another --dir");
    }
    match installation.configured_node()? {
        Some(known) if known != *node => {
            refuse(format!("'{dir}' belongs to the broker {known}, not to {node}"), "pass another --dir")
        }
        Some(_) if known_root.is_none() => {
            let text = format!("'{}' configures this broker with copied files", installation.config().display());
            refuse(text, "move that file away; stored messages stay")
        }
        _ if installation.runs_outside_service() => refuse(format!("a broker is running in '{dir}'"), "stop it first"),
        _ => Ok(()),
    }
}

pub(super) fn start(
    installation: &Installation,
    args: &Args,
    has_new_files: bool,
    warnings: &[String],
) -> anyhow::Result<ExitCode> {
    let config = installation.config();
    let node = installation.configured_node()?.with_context(|| format!("'{}' is missing", config.display()))?;
    let Config { proxy, remote_status, .. } = Config::load(&config, &[], [])?.config;
    let mut warnings = warnings.to_vec();
    if args.remote_status && !remote_status {
        let file = quoted(&config);
        warnings.push(format!("--remote-status is not saved, because {file} exists; set remote_status = true there"));
    }
    warnings.extend(unsaved_proxy_warning(args, proxy.as_ref(), &quoted(&config), !has_new_files));
    let proxy = proxy.as_ref().map(Proxy::to_string);
    let document = json!({"broker": node.to_string(), "dir": installation.dir, "config": config, "proxy": proxy, "warnings": warnings});
    output::print(args.json, &document, |out| {
        out.line(&format!("Joined as the broker {node}. Its configuration is {}.", config.display()))
    })?;
    warn(&warnings);
    if args.no_start {
        installation.print_start_command();
        return Ok(ExitCode::SUCCESS);
    }
    installation.start(has_new_files, args.detach)
}
