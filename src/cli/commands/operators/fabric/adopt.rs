//! `glocal fabric adopt`: gives a fabric whose files were copied by hand a *controller*, the broker that enrols
//! machines and renews certificates.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context as _;
use glocal_config::Config;
use glocal_controller::Directory;
use glocal_controller::directory::{Change, FABRIC};
use glocal_controller::edit::{Draft, controller_config, with_own_cas};
use glocal_fabric::plan::ENROLL_PORT_DEFAULT;
use glocal_fabric::{Action, Plan, node_config};
use serde_json::json;

use super::running::Common;
use crate::shared::control::controller::advised;
use crate::shared::machine::installation::{DirArgs, quoted};
use crate::shared::terminal::failure::usage;
use crate::shared::terminal::input;
use crate::shared::terminal::output::{self, complain};

/// Arguments of `glocal fabric adopt`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  glocal fabric adopt plan.toml --from certs/demo --config certs/demo/nodes/global-hub/node.toml
  sudo glocal fabric adopt plan.toml --from /var/lib/glocal/fabric \\
    --config /etc/glocal/node.toml --dir /var/lib/glocal

Run it on the machine of the re-signer, and restart that broker afterwards. Keys, streams and
connections stay.
Each certificate of the plan is issued again with the controller's address. Copy the certificates to
their machines one last time; after that, they are renewed automatically.")]
pub(super) struct Args {
    /// File of the plan. The controller keeps a copy, and uses only that copy from then on.
    plan: PathBuf,
    /// Output directory of the last apply. The broker must be able to write there.
    #[arg(long, value_name = "DIR")]
    from: PathBuf,
    /// Configuration of the broker that becomes the controller.
    #[arg(short, long, value_name = "FILE")]
    config: PathBuf,
    /// TCP port on which machines join and renew.
    #[arg(long, value_name = "PORT", default_value_t = ENROLL_PORT_DEFAULT, value_parser = clap::value_parser!(u16).range(1..))]
    enroll_port: u16,
    #[command(flatten)]
    common: Common,
}

/// Runs the command. All checks come before the first change of the plan or of the configuration.
pub(super) fn run(args: &Args) -> anyhow::Result<ExitCode> {
    args.common.change.wait.refuse()?;
    let config = Config::load(&args.config, &[], [])?.config;
    let fabric = args.from.canonicalize().with_context(|| format!("--from: '{}'", args.from.display()))?;
    let text = input::read_plan_text(&args.plan)?;
    let plan = Plan::parse(&text, &args.plan.display().to_string())?;
    let node = plan.node(&config.node).with_context(|| format!("the plan has no broker {}", config.node))?.clone();

    // The service overrides `state_dir`, so --dir is used if it holds a broker's files. Otherwise only the
    // configuration identifies this broker's directory.
    let has_broker = |dir: &PathBuf| dir.join(glocal_config::SOCKET).exists() || dir.join("bundle.glocal").exists();
    let state = args.common.change.installation.dir.clone().filter(has_broker);
    let installation = DirArgs { dir: Some(state.unwrap_or_else(|| config.state_dir.clone())) }.installation()?;
    installation.create()?;
    check_directories(&installation.dir, &fabric)?;
    let directory = Directory::new(fabric.clone(), installation.dir.clone());
    let bundle = directory.bundle().context("--from is not the directory of an apply")?;
    if let Some(resigner) = bundle.head().resigner.as_ref().filter(|resigner| **resigner != config.node) {
        let text = format!("'{}' configures {}, but the re-signer is {resigner}", args.config.display(), config.node);
        return Err(usage(text, "pass the re-signer's configuration; nothing was changed"));
    }
    // Prepare the new plan and the new configuration, and check that the broker would accept the latter.
    let (text, own_cas) = with_own_cas(&text, &args.plan)?;
    let mut draft = Draft::new(&text, plan)?;
    draft.make_controller(&config.node, args.enroll_port, &bundle);

    let old_config = input::read_plan_text(&args.config)?;
    let is_as_written = node_config::is_as_written(&old_config);
    let new_config = controller_config(&old_config, &fabric, &node, args.enroll_port, !is_as_written)?;
    glocal_config::compile(&new_config, &args.config, &[], [])?;

    // Apply the plan, and only then replace the configuration. If the second step fails, the command can be repeated.
    let control = args.common.change.control_at(installation.clone())?;
    let changed = installation.as_owner(|| {
        directory.add_own_cas(&own_cas)?;
        let changed = directory
            .lock_for_change()?
            .apply(Change { plan: Some(draft.text()), ..control.change() })
            .map_err(advised)?;
        let link = installation.dir.join(FABRIC);
        if !link.exists() {
            std::os::unix::fs::symlink(&fabric, &link).with_context(|| format!("cannot make '{}'", link.display()))?;
        }
        Ok(changed)
    })?;
    let replaced = glocal_enroll::replace_file(&args.config, new_config.as_bytes());
    replaced.with_context(|| format!("cannot write '{}'; run the command again", args.config.display()))?;

    for warning in changed.applied.notes.iter().chain(&changed.applied.warnings) {
        complain("warning", warning);
    }
    if !is_as_written && !config.uses_edges_of_bundle {
        complain(
            "warning",
            &format!("{} keeps its [[edges]]; add each new edge there, or remove the list", args.config.display()),
        );
    }
    let is_certificate = |path: &Path| path.extension().is_some_and(|extension| extension == "pem");
    let renewed = changed.events.iter().filter(|event| event.action == Action::Updated && is_certificate(&event.path));
    let renewed: Vec<_> = renewed.map(|event| fabric.join(&event.path)).collect();
    let document = json!({"controller": config.node.to_string(), "dir": installation.dir, "version": changed.applied.bundle_version, "certificates": renewed});
    output::print(args.common.json, &document, |out| {
        out.lines(renewed.iter().map(|file| format!("updated {}", file.display())))?;
        out.line(&format!(
            "\n{} is the controller after its restart. The plan is now {}.\n\
             Copy each updated certificate to its holder, unless that reads it from here.\n\
             Further commands, such as 'glocal token create', need --dir {}",
            config.node,
            directory.plan_path().display(),
            quoted(&installation.dir),
        ))
    })
}

/// Refuses a fabric's directory that the broker could not use.
fn check_directories(state: &Path, fabric: &Path) -> anyhow::Result<()> {
    let link = state.join(FABRIC);
    if link.canonicalize().is_ok_and(|target| target != fabric) {
        return Err(usage(format!("'{}' is already another fabric", link.display()), "check --from and --config"));
    }
    if fabric.metadata()?.uid() != state.metadata()?.uid() {
        let text = format!("'{}' belongs to another user than the broker's state_dir", fabric.display());
        return Err(usage(text, format!("move it to {}, and give it to the broker's user", link.display())));
    }
    Ok(())
}
