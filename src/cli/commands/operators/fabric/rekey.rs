//! `glocal fabric rekey`: rotates the CA keys and signing keys of a running fabric, and optionally its root.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context as _;
use glocal_config::Config;
use glocal_controller::directory::{Change, ChangeError, Changed, DirectoryLock};
use glocal_core::limits::PEM_BYTES_MAX;
use glocal_fabric::ApplyError;
use glocal_fabric::apply::now;
use glocal_fabric::inspect::inspect;
use glocal_fabric::key_files::read_certificates;
use glocal_fabric::pki::{self, Ca};
use glocal_fabric::rekey::{NewRoot, Phase, ROOT_KEY, Rekey};
use serde_json::json;

use self::report::Report;
use super::running::{Common, open_root};
use crate::shared::control::consent::{self, ConsentArgs};
use crate::shared::control::controller::{Control, advised};
use crate::shared::terminal::failure::{WithHint as _, usage, with_hint};
use crate::shared::terminal::input::{agrees, is_interactive, require_consent};
use crate::shared::terminal::output::{self, complain};

mod contexts;
mod report;

const EXAMPLES: &str = "\
Examples:
  glocal fabric rekey --root-key /media/safe/root.key          new CAs and bundle keys
  glocal fabric rekey --root --root-key /media/safe/root.key --new-root-key /media/safe/root-2.key
  glocal fabric rekey --status                                 who still has an old certificate
  glocal fabric rekey --finish                                 retires the old CAs
  glocal fabric rekey --finish --force --stolen                after a break-in

Until --finish, both old and new certificates work. Brokers switch within seconds, and clients with
'glocal renew' or within an hour.
Only --root makes clients distrust a stolen CA. If the command is interrupted, run it again.
After a break-in at the controller, follow the steps in docs/operate/keys.md.";

/// Arguments of `glocal fabric rekey`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
#[expect(clippy::struct_excessive_bools, reason = "these are the flags of a command")]
pub(super) struct Args {
    /// Also replaces the root.
    #[arg(long, conflicts_with_all = ["status", "finish"])]
    root: bool,
    /// File for the new root's private key, in place of 'fabric/root/root.key'. A key that is already in it is used.
    #[arg(long, value_name = "FILE", requires = "root")]
    new_root_key: Option<PathBuf>,
    /// Lists the brokers and clients that have not switched to the new CAs yet.
    #[arg(long, conflicts_with_all = ["finish", "wait"])]
    status: bool,
    /// Retires the old CAs and the old root. Fails if that would lock out a broker or a client.
    #[arg(long)]
    finish: bool,
    /// Finishes anyway. Machines that joined with a token catch up when they next reach the controller.
    #[arg(long, requires = "finish")]
    force: bool,
    /// Treats the old CAs as stolen: also deletes their clients' stored MQTT sessions, with the queued messages and
    /// wills.
    #[arg(long, requires = "finish")]
    stolen: bool,
    /// Does not ask for confirmation. A script needs this flag, or --force, for --stolen.
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    consent: ConsentArgs,
    #[command(flatten)]
    common: Common,
}

pub(super) fn run(args: &Args) -> anyhow::Result<ExitCode> {
    let control = args.common.change.control_of_rekey()?.with(args.consent.consent());
    // Taking the lock waits for other changes, and completes the files of an interrupted change.
    let last = control.installation.as_owner(|| {
        control.directory.lock_for_change().and_then(|_turn| control.directory.rekey()).map_err(Into::into)
    })?;
    let json = args.common.json;
    match last {
        None if args.status => {
            output::print(json, &json!({"state": "none"}), |out| out.line("the fabric has its first keys"))
        }
        None if args.finish => Err(usage("no rekey has begun", "'glocal fabric rekey' begins one")),
        Some(last) if args.status => Report::of(&control, last)?.print(json),
        Some(last) if args.finish => finish(&control, &last, args),
        Some(last) if last.is_in_progress() && args.root && !last.replaces_root => {
            Err(usage("a rekey without --root has not finished", "run 'glocal fabric rekey --finish' first"))
        }
        Some(last) if last.is_in_progress() => {
            check_same_root(&control, args.new_root_key.as_deref())?;
            complain("note", "a rekey has already begun; continuing it");
            enter_overlap(&control, json)
        }
        _ => begin(&control, args),
    }
}

fn begin(control: &Control, args: &Args) -> anyhow::Result<ExitCode> {
    check_configuration(control)?;
    let root = control.installation.as_owner(|| open_root(control)).hint("pass the root's key with --root-key FILE")?;
    let has_expired = inspect(root.der())?.not_after < now();
    if has_expired && !args.root {
        return Err(usage("the root has expired", "add --root"));
    }
    confirm(args)?;
    let new_root =
        if args.root { Some(load_or_create_root_key(control, &root, args.new_root_key.as_deref())?) } else { None };
    control.installation.as_owner(|| {
        let turn = control.turn()?;
        anyhow::ensure!(
            !control.directory.rekey()?.is_some_and(|last| last.is_in_progress()),
            "another rekey has begun meanwhile"
        );
        check_hazards(control, &turn)?;
        let is_copy = control.directory.is_unchecked_copy();
        turn.begin_rekey(&root, new_root).map_err(advised_for_rekey)?;
        if is_copy {
            complain("warning", "this controller was restored: repeat the revocations and rules from after its backup");
        }
        Ok(())
    })?;
    enter_overlap(control, args.common.json)
}

/// Warns that a rekey cannot be undone, and asks for confirmation on a terminal.
fn confirm(args: &Args) -> anyhow::Result<()> {
    let devices = if args.root { " Each client also needs the new root.pem." } else { "" };
    let text = format!(
        "a rekey cannot be undone. It deletes the old keys of the CAs, ends all open tokens, and makes earlier backups useless. \
         Clients keep working until --finish, and need a renewal before that.{devices}"
    );
    complain("note", &text);
    anyhow::ensure!(args.yes || !is_interactive() || agrees("Begin the rekey?")?, "nothing was changed");
    Ok(())
}

/// Begins the *overlap*, in which old and new certificates work: signs a bundle that lists both the old and the new
/// CAs, and then replaces the keys on this machine. Steps that are already complete are skipped.
fn enter_overlap(control: &Control, json: bool) -> anyhow::Result<ExitCode> {
    let changed = control.installation.as_owner(|| replace_own_keys(control))?;
    roll_out_and_report(control, &changed, json)
}

/// Refuses a rekey whose bundle would be hazardous. A rekey can sign from a restored directory, whose plan may lack
/// restrictions that were added to a tenant since the backup.
fn check_hazards(control: &Control, turn: &DirectoryLock<'_>) -> anyhow::Result<()> {
    match turn.preview(Change { is_rekey: true, ..control.change() }) {
        Err(ChangeError::Apply(ApplyError::Hazards(hazards))) => Err(consent::refused(&hazards)),
        // The rekey may repair other failures, such as a root that has expired.
        _ => Ok(()),
    }
}

fn replace_own_keys(control: &Control) -> anyhow::Result<Changed> {
    // With an expired root there is no overlap: no bundle can be signed under it, and no old certificate works any
    // more.
    let has_expired = has_expired_root(control)?;
    if last_rekey(control)?.phase == Phase::Begun && !has_expired {
        let changed = control.turn()?.sign_rekey().map_err(advised)?;
        control.await_controller_with(&changed)?;
        // Neighbours need this bundle before they see the controller's new certificate.
        control.await_brokers(&changed)?;
    }
    let turn = control.turn()?;
    turn.replace_keys().map_err(advised)?;
    if has_expired {
        turn.finish_rekey().map_err(advised)?;
    }
    turn.sign_rekey().map_err(advised)
}

fn finish(control: &Control, last: &Rekey, args: &Args) -> anyhow::Result<ExitCode> {
    if args.stolen {
        let risk = "this deletes the stored MQTT sessions of all old certificates, with their queued messages";
        require_consent(&[risk.to_owned()], args.yes || args.force)?;
    }
    if last.is_in_progress() {
        // The rekey itself may have been interrupted.
        let changed = control.installation.as_owner(|| replace_own_keys(control))?;
        control.installation.as_owner(|| control.await_controller_with(&changed))?;
    }
    if last.is_in_progress() && !args.force {
        contexts::replace(control)?;
        Report::of(control, last_rekey_as_owner(control)?)?.ensure_no_stragglers()?;
    }
    let changed = control.installation.as_owner(|| {
        let turn = control.turn()?;
        turn.finish_rekey().map_err(advised)?;
        let signed = if args.stolen { turn.sign_after_theft() } else { turn.sign_rekey() };
        signed.map_err(advised)
    })?;
    roll_out_and_report(control, &changed, args.common.json)
}

fn roll_out_and_report(control: &Control, changed: &Changed, json: bool) -> anyhow::Result<ExitCode> {
    let contexts = contexts::replace(control)?;
    let spread = control.installation.as_owner(|| control.spread(changed))?;
    let report = Report::after_change(control, last_rekey_as_owner(control)?, contexts)?;
    spread.print(changed, &report.lines(), report.document(), json)
}

fn last_rekey_as_owner(control: &Control) -> anyhow::Result<Rekey> {
    control.installation.as_owner(|| last_rekey(control))
}

fn last_rekey(control: &Control) -> anyhow::Result<Rekey> {
    control.directory.rekey()?.context("the file of the rekey has gone")
}

fn has_expired_root(control: &Control) -> anyhow::Result<bool> {
    let roots = read_certificates(&control.directory.path("root/root.pem"))?;
    Ok(inspect(roots.first().context("root/root.pem has no certificate")?)?.not_after < now())
}

/// Returns the key of the new root. With a `file`, the key is stored there before anything depends on it, so that a
/// retry of the command uses the same key.
fn load_or_create_root_key(control: &Control, old: &Ca, file: Option<&Path>) -> anyhow::Result<NewRoot> {
    let Some(file) = file else { return Ok(NewRoot { key: pki::new_key()?, is_kept_elsewhere: false }) };
    let failed = || format!("--new-root-key: '{}'", file.display());
    let folder = |path: &Path| std::path::absolute(path).ok()?.parent()?.canonicalize().ok();
    if folder(file).is_some() && folder(file) == folder(&control.directory.path(ROOT_KEY)) {
        return Err(usage(format!("{} is in the controller's directory", failed()), "omit the flag"));
    }
    if !file.exists() {
        glocal_files::create(file, pki::new_key()?.serialize_pem().as_bytes(), glocal_files::SECRET)
            .with_context(failed)?;
    }
    let pem = glocal_fabric::files::read_existing(file, PEM_BYTES_MAX).with_context(failed)?;
    let key = pki::key_from_pem(&pem).with_context(failed)?;
    let earlier = control.installation.as_owner(|| Ok(control.directory.all_roots()?))?;
    if earlier.iter().chain([old.der()]).any(|root| pki::key_matches(&key, root)) {
        return Err(usage(format!("{} has the key of an old root", failed()), "name a file that does not exist yet"));
    }
    anyhow::ensure!(pki::is_p256(&key), "{}: the key of a root must be of P-256", failed());
    Ok(NewRoot { key, is_kept_elsewhere: true })
}

/// Refuses to continue a rekey if `key_file` does not have the key of its new root. The user would otherwise keep the
/// wrong file.
fn check_same_root(control: &Control, key_file: Option<&Path>) -> anyhow::Result<()> {
    let Some(file) = key_file else { return Ok(()) };
    let newest =
        control.installation.as_owner(|| Ok(read_certificates(&control.directory.path("root/root.pem"))?.pop()))?;
    let pem = glocal_fabric::files::read_existing(file, PEM_BYTES_MAX).ok();
    let key = pem.and_then(|pem| pki::key_from_pem(&pem).ok());
    if key.zip(newest).is_some_and(|(key, root)| pki::key_matches(&key, &root)) {
        return Ok(());
    }
    Err(usage(
        format!("a rekey has already begun, and '{}' does not have the key of its new root", file.display()),
        "keep the key that the first command has made, and continue with 'glocal fabric rekey'",
    ))
}

/// Refuses a controller that is configured with copies of its key files, because it would not load the new keys.
fn check_configuration(control: &Control) -> anyhow::Result<()> {
    let Ok(loaded) = Config::load(&control.installation.config(), &[], []) else { return Ok(()) };
    let config = loaded.config;
    let plan = control.installation.as_owner(|| Ok(control.directory.applied()?))?;
    let node_directory =
        control.directory.path("nodes").join(plan.controller().context("the plan has no controller")?.directory());
    let signing_key = config.bundle_signing.as_ref().and_then(|signing| signing.key.path());
    let configured = [
        ("fabric_root", Some(config.fabric_root.as_path()), "root.pem"),
        ("node_key_file", config.node_key.path(), "node.key"),
        ("bundle_signing_key_file", signing_key, "bundle-signing.key"),
    ];
    let is_original = |path: Option<&Path>, name: &str| {
        path.is_some_and(|path| {
            !path.exists() || path.canonicalize().ok() == node_directory.join(name).canonicalize().ok()
        })
    };
    let wrong = configured.into_iter().filter(|(_, path, name)| !is_original(*path, name));
    let lines: Vec<_> =
        wrong.map(|(key, _, name)| format!("{key} = \"{}\"", node_directory.join(name).display())).collect();
    if lines.is_empty() {
        return Ok(());
    }
    let hint =
        format!("set {} in {}, and restart the controller", lines.join(", "), control.installation.config().display());
    Err(with_hint(anyhow::anyhow!("the controller reads copies of its keys, which a rekey cannot replace"), hint))
}

fn advised_for_rekey(error: ChangeError) -> anyhow::Error {
    match error {
        ChangeError::Outdated(_) => with_hint(
            error.into(),
            "if a thief may have made these changes, restore the backup again, and run the rekey before you start the controller",
        ),
        other => advised(other),
    }
}
