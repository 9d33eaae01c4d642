//! `glocal fabric`: manages a *fabric*, a set of brokers that belong together. The command either changes a running
//! fabric, or generates certificates, configurations and the bundle from a *plan*, the file that describes a fabric.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context;
use glocal_core::access::bundle::Bundle;
use glocal_core::name::TenantId;
use glocal_fabric::apply::{APPLIED_PLAN, Hit, now};
use glocal_fabric::inspect::date;
use glocal_fabric::plan::{NodePlan, sections_of, tenant_name};
use glocal_fabric::safeguard::Consent;
use glocal_fabric::words::join;
use glocal_fabric::{Above, Action, Applied, Event, NewRevocation, Options, Plan, Renew, apply_at, bundle};
use glocal_protocol::revision::Revision;
use serde_json::{Value, json};

use self::show::{show, texts};
use crate::shared::control::consent::{self, ConsentArgs, CutOffArgs};
use crate::shared::control::{controller, sites};
use crate::shared::terminal::failure::{self, new_path, with_hint};
use crate::shared::terminal::output::{self, Out};
use crate::shared::terminal::{input, units};

mod adopt;
mod away;
mod caution;
mod recover;
mod rekey;
mod running;
mod seal;
mod show;

const EXAMPLES: &str = "\
Examples, on the machine where 'glocal init' has run:
  glocal fabric add tenant beta --regions hq,plant
  glocal fabric add edge plant/b1 lab/b2 --tenants beta
  glocal fabric add site beta plant/b1 --stream-bytes 20GiB
  glocal fabric seal beta --at plant/b1,lab/b2
  glocal fabric remove broker lab/b2

Examples with a plan, and files that you copy; docs/operate/copied-files.md has a plan to start from:
  glocal fabric plan plan.toml
  glocal fabric apply plan.toml --out fabric
  glocal fabric show fabric
  glocal run -c fabric/nodes/hq-broker/node.toml

If you apply a plan again, only missing files are created. Existing files are not overwritten,
except for older bundles and, with --renew, old certificates.";

/// Arguments of `glocal fabric`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, subcommand_required = true, arg_required_else_help = true)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Adds a tenant, a broker, an edge or a site to the running fabric.
    #[command(subcommand)]
    Add(running::Add),
    /// Removes a tenant, a broker, an edge, a site or a whole region from the running fabric.
    #[command(visible_alias = "rm")]
    Remove(running::RemoveArgs),
    /// Names the only brokers that may see a tenant's payloads. All others relay ciphertext.
    Seal(seal::Args),
    /// Shows or sets for how many days a broker may be disconnected, and the trade-off.
    Away(away::Args),
    /// Lists the tenants of the running fabric, with the real names of opaque ids.
    #[command(after_help = "Examples:\n  glocal fabric tenants\n  glocal fabric tenants --json | jq .id")]
    Tenants(running::Common),
    /// Renews the certificates of the region CAs and of the bundle key for five years. The keys stay the same.
    #[command(after_help = "Examples:\n  glocal fabric renew-ca --root-key /media/safe/root.key")]
    RenewCa(running::Common),
    /// Replaces the region CAs and the bundle keys, and with --root the root, while the fabric runs.
    Rekey(rekey::Args),
    /// After a restore, updates the plan with the changes since the backup, as reported by other brokers.
    Recover(recover::Args),
    /// Gives a fabric with copied files a controller, so that machines can join and renew.
    Adopt(adopt::Args),
    /// Shows a plan's brokers with their tenants, the brokers whose failure would partition a tenant, and the files
    /// that 'apply' would create. Writes nothing.
    #[command(after_help = "\
Examples:
  glocal fabric plan fabric.toml                 everything the plan describes
  glocal fabric plan fabric.toml --out certs/x   only the files that are missing there")]
    Plan {
        /// File of the plan.
        file: PathBuf,
        /// Output directory of the apply; an empty one by default.
        #[arg(long, value_name = "DIR", value_parser = new_path)]
        out: Option<PathBuf>,
        #[command(flatten)]
        options: ApplyArgs,
        /// Prints one JSON document.
        #[arg(long)]
        json: bool,
    },
    /// Applies a plan to the running fabric. With --out, writes a directory for each broker and client instead.
    #[command(after_help = "\
Examples:
  glocal fabric apply                    after a change of the controller's plan.toml
  glocal fabric apply --dry-run          only shows the changes
  glocal fabric apply fabric.toml --out certs/demo
  glocal fabric apply fabric.toml --out certs/demo --renew
  glocal fabric apply fabric.toml --out certs/demo --json | jq .bundle

Keep root/root.key offline: it is needed only for new regions, and for the key of a new re-signer
('resigner = \"<region>/<name>\"' in the plan).

Your bundles are r1, r2 and so on. The re-signer renews r2 as r2.1, r2.2 and so on, so a new bundle
is always above the renewals. If tenants have administrators, the re-signer adds their latest
changes to the new bundle.
With --above and its file ('state/bundle.glocal' in its directory), apply adds them itself.")]
    Apply {
        /// File of the plan; the controller's own by default.
        file: Option<PathBuf>,
        /// Output directory; created if missing.
        #[arg(long, value_name = "DIR", value_parser = new_path, requires = "file", conflicts_with_all = ["yes", "force", "root_key", "wait"])]
        out: Option<PathBuf>,
        #[command(flatten)]
        options: ApplyArgs,
        /// Does not ask for confirmation: accepts the plan after a restore, its removals, and its changes that can
        /// delete messages or widen who may read or write.
        #[arg(short, long)]
        yes: bool,
        /// Removes sites even if they may still hold messages that the home lacks.
        #[arg(long)]
        force: bool,
        /// Checks the plan and shows the changes, without applying them.
        #[arg(long, conflicts_with = "wait")]
        dry_run: bool,
        #[command(flatten)]
        common: running::Common,
    },
    /// Renews the bundle's signature: the same contents with the next version and new dates.
    #[command(after_help = "\
Examples:
  glocal fabric sign certs/demo                  valid for as long as before
  glocal fabric sign certs/demo --days 14 --json

It renews bundle/bundle.glocal and the bundle of every broker's directory. Give the new one to one
running broker, which forwards it to all other brokers.")]
    Sign {
        /// Output directory of an apply.
        directory: PathBuf,
        /// Validity in days; the same as before by default.
        #[arg(long, value_parser = units::days)]
        days: Option<u32>,
        /// Makes the bundle's version greater than this. Needed only if the directory was restored from a backup.
        #[arg(long, value_name = "VERSION", default_value_t = 0, value_parser = version)]
        above: u64,
        /// Prints one JSON document.
        #[arg(long)]
        json: bool,
    },
    /// Shows the differences between two bundles; the exit code is 0 if there are none, otherwise 1.
    #[command(after_help = "\
Examples:
  glocal fabric diff old.glocal certs/demo
  glocal fabric diff node/bundle.glocal node/os/state/bundle.glocal --json

Version and dates are not compared. Signatures are not verified: use 'show' for that.")]
    Diff {
        /// Earlier bundle: a file, or a directory as for 'show'.
        before: PathBuf,
        /// Later bundle.
        after: PathBuf,
        /// Prints one JSON document.
        #[arg(long)]
        json: bool,
    },
    /// Shows a signed bundle: brokers, edges, tenants and their issuers.
    #[command(after_help = "\
Examples:
  glocal fabric show certs/demo
  glocal fabric show certs/demo/nodes/region-a-broker-a
  glocal fabric show bundle.glocal --root root.pem --json")]
    Show {
        /// Bundle file, output directory of an apply, or a broker's directory in it.
        path: PathBuf,
        /// Root certificate for the verification; by default the one beside the bundle.
        #[arg(long, value_name = "FILE")]
        root: Option<PathBuf>,
        /// Prints one JSON document.
        #[arg(long)]
        json: bool,
    },
}

/// Arguments that decide about the files of an apply.
#[derive(Debug, clap::Args)]
struct ApplyArgs {
    /// Bundle to supersede, as a version or a file. Needed if the directory was restored from a backup; give the bundle
    /// that the brokers use.
    #[arg(long, value_name = "BUNDLE", default_value = "0", value_parser = above)]
    above: Above,
    /// Renews the plan's certificates that have expired or are past two thirds of their lifetime, except revoked ones.
    /// The keys stay the same.
    #[arg(long)]
    renew: bool,
    /// Works as --renew, and also renews the certificates that 'glocal pki issue' wrote below agents/ and nodes/.
    #[arg(long)]
    renew_all: bool,
    /// Gives these sealed tenants new keys.
    #[arg(long, value_name = "TENANT", value_delimiter = ',', value_parser = tenant_name)]
    rotate: Vec<TenantId>,
    /// Gives these new tenants the stored messages of the removed tenants with their names.
    #[arg(long, value_name = "TENANT", value_delimiter = ',', value_parser = tenant_name)]
    restore: Vec<TenantId>,
    /// Gives these new tenants nothing of the removed tenants with their names. Each store of the removed tenant waits
    /// for 'glocal stream erase'.
    #[arg(long, value_name = "TENANT", value_delimiter = ',', value_parser = tenant_name)]
    fresh: Vec<TenantId>,
    #[command(flatten)]
    consent: ConsentArgs,
    #[command(flatten)]
    cut_off: CutOffArgs,
}

impl From<ApplyArgs> for Options {
    fn from(args: ApplyArgs) -> Self {
        let renew = match (args.renew_all, args.renew) {
            (true, _) => Renew::All,
            (false, true) => Renew::Planned,
            (false, false) => Renew::Nothing,
        };
        let consent = Consent { restore: args.restore, fresh: args.fresh, ..args.consent.consent() };
        let consent = args.cut_off.added_to(consent);
        Self { above: args.above, renew, rotate: args.rotate, running: None, consent }
    }
}

/// Parses a version, or the path of a bundle file.
fn above(text: &str) -> Result<Above, String> {
    // A text such as `1.2` or `r2` can be both. An existing file takes precedence.
    let is_file = text.contains(['.', 'r']) && Path::new(text).is_file();
    match version(text) {
        Ok(version) if !is_file => Ok(Above::Version(version)),
        _ => std::path::absolute(new_path(text)?).map(Above::Bundle).map_err(|error| error.to_string()),
    }
}

/// Parses the version of a bundle: as `glocal status` prints it, or as a number, alone or after its epoch.
fn version(text: &str) -> Result<u64, String> {
    if let Some(Revision(version)) = Revision::parse(text) {
        return Ok(version);
    }
    let (epoch, version) = text.split_once('.').unwrap_or(("1", text));
    let parsed = epoch.parse::<u64>().and_then(|_| version.parse());
    parsed.map_err(|_| "expected a version, such as r3, r3.1 or 2000000".to_owned())
}

/// Runs the command.
pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    match args.command {
        Command::Plan { file, out, options, json } => plan(&file, out.as_deref(), options.into(), json),
        Command::Apply { file: Some(file), out: Some(out), options, common, dry_run: true, .. } => {
            plan(&file, Some(&out), options.into(), common.json)
        }
        Command::Apply { file: Some(file), out: Some(out), options, common, .. } => {
            run_apply(&file, &out, options.into(), common.json)
        }
        Command::Apply { options: ApplyArgs { renew_all: true, .. }, .. } => {
            Err(failure::usage("--renew-all needs --out", "with a controller, give these clients tokens instead"))
        }
        Command::Apply { file, options, yes, force, dry_run, common, .. } => {
            let mode = running::apply::Mode { is_confirmed: yes, is_forced: force, is_dry_run: dry_run };
            running::apply::run(file.as_deref(), options.into(), mode, &common)
        }
        Command::Add(add) => running::add(add),
        Command::Remove(args) => running::remove(&args),
        Command::Seal(args) => seal::run(&args),
        Command::Away(args) => away::run(&args),
        Command::Tenants(common) => running::tenants(&common),
        Command::RenewCa(common) => running::renew_authorities(&common),
        Command::Rekey(args) => rekey::run(&args),
        Command::Recover(args) => recover::run(&args),
        Command::Adopt(args) => adopt::run(&args),
        Command::Sign { directory, days, above, json } => sign(&directory, days, above, json),
        Command::Diff { before, after, json } => diff(&before, &after, json),
        Command::Show { path, root, json } => show(&path, root.as_deref(), json),
    }
}

fn read_plan(file: &Path) -> anyhow::Result<Plan> {
    let name = file.display().to_string();
    let text = input::read_plan_text(file)?;
    let plan = Plan::parse(&text, &name).map_err(|error| all_at_once(&error.to_string(), "nothing was written"))?;
    for warning in warnings_of(&plan) {
        output::complain("warning", &warning);
    }
    for (_, grant) in plan.grants.iter().filter(|(_, grant)| grant.has_expired(now())) {
        output::complain("warning", &format!("{name}: grant '{}' has expired", grant.name));
    }
    Ok(plan)
}

fn warnings_of(plan: &Plan) -> Vec<String> {
    [texts(&plan.warnings), plan.gap_warnings()].concat()
}

/// Prints all lines except the last as errors. Returns the last one as the error.
fn all_at_once(lines: &str, hint: &str) -> anyhow::Error {
    let mut lines: Vec<&str> = lines.lines().collect();
    let last = lines.pop().unwrap_or_default().to_owned();
    for line in lines {
        output::complain("error", line);
    }
    with_hint(anyhow::anyhow!(last), hint)
}

fn refused(error: &glocal_fabric::ApplyError) -> anyhow::Error {
    let hint = match error {
        glocal_fabric::ApplyError::Hazards(hazards) => return consent::refused(hazards),
        glocal_fabric::ApplyError::Conflicts(_) | glocal_fabric::ApplyError::NeedsRootKey(_) => {
            "nothing was written; existing files are never overwritten"
        }
        glocal_fabric::ApplyError::HasController => "run the command without --out, on the controller's machine",
        glocal_fabric::ApplyError::Busy(_) => "wait until it has finished",
        _ => "apply again to continue where it stopped",
    };
    all_at_once(&error.to_string(), hint)
}

fn plan(file: &Path, directory: Option<&Path>, options: Options, json: bool) -> anyhow::Result<ExitCode> {
    let plan = read_plan(file)?;
    let (applied, events) = glocal_fabric::preview(&plan, directory, options).map_err(|error| refused(&error))?;
    print_remarks(&applied);
    if directory.is_none() && controller::ChangeArgs::default().control().is_ok() {
        output::complain(
            "note",
            "this is the plan of a new fabric; 'glocal fabric apply FILE --dry-run' compares it with the running one",
        );
    }
    output::print(json, &document(&plan, &applied, &events), |out| {
        print_plan(out, &plan, &applied)?;
        // Without --out, the preview assumes an empty directory, so its file list is meaningless for a running fabric.
        if directory.is_none() && file.with_file_name(APPLIED_PLAN).exists() {
            return out
                .line("this is a controller's directory; 'glocal fabric apply' puts changes of its plan into force");
        }
        out.lines(events.iter().map(would))?;
        out.lines(applied.revocations.iter().flat_map(|revocation| hit_lines("revoke", revocation)))?;
        out.line("")?;
        out.line(&format!("{} to make, {} to update, {} up to date", applied.made, applied.updated, applied.kept))
    })
}

fn print_remarks(applied: &Applied) {
    for note in &applied.notes {
        output::complain("note", note);
    }
    for warning in &applied.warnings {
        output::complain("warning", warning);
    }
}

/// Returns a line for each certificate that a revocation covers.
fn hit_lines(word: &str, revocation: &NewRevocation) -> Vec<String> {
    let line = |Hit { path, owner, serial }: &Hit| {
        let path = output::escape(path.as_os_str().as_encoded_bytes());
        format!("{word:<7} {path}  {owner}, serial {serial}, by revocation[{}]", revocation.index)
    };
    revocation.hits.iter().map(line).collect()
}

fn print_plan(out: &mut Out, plan: &Plan, applied: &Applied) -> anyhow::Result<()> {
    let splits = plan.single_points_of_failure();
    out.line(&format!("fabric '{}', operator '{}'", plan.fabric, plan.operator))?;
    if plan.away.is_some() {
        out.lines(plan.away_lines().map(|line| format!("  {line}")))?;
    }
    for node in &plan.nodes {
        let ports = join(node.ports.of_broker().map(|(listener, port)| format!("{} {port}", listener.label())));
        out.line(&format!("  broker {}  {} on {} ({ports})", node.id, node.role.as_str(), node.listen))?;
        let resigner = if applied.resigner.as_ref() == Some(&node.id) { "; renews the bundle" } else { "" };
        out.line(&format!("         metrics {}{resigner}", node.ops_listen))?;
        let tenants = join(sections_of(plan, &node.id).iter());
        out.line(&format!("         serves {}", if tenants.is_empty() { "no tenant" } else { &tenants }))?;
        if node.line.min_bits_per_s().is_some() {
            out.line(&format!("         its edges share a line: {}", node.line))?;
        }
        if node.is_drained {
            out.line("         is drained: routes pass through it only if they have no other path")?;
        }
        if let Some(tenants) = splits.get(&node.id) {
            out.line(&format!("         its loss splits {}; an edge around it prevents this", join(tenants.iter())))?;
        }
    }
    for edge in &plan.edges {
        let tenants = join(edge.tenants.iter());
        out.line(&format!("  edge   {}  {} -> {} at {}: {tenants}", edge.name, edge.dial, edge.accept, edge.address))?;
        for (broker, traffic) in edge.traffic_of_ends() {
            out.line(&format!("         {broker} {traffic}"))?;
        }
        if edge.has_own_line {
            out.line("         has its own line")?;
        }
    }
    for tenant in &plan.tenants {
        let superuser = if plan.superusers.contains(&tenant.id) { ", superuser" } else { "" };
        let regions = join(tenant.regions.iter());
        let home = applied.homes.get(&tenant.id).map_or_else(String::new, |home| format!(", streams on {home}"));
        out.line(&format!("  tenant {}  weight {}, in {regions}{superuser}{home}", tenant.id, tenant.weight))?;
        out.lines(tenant.sites.iter().map(|site| format!("         site {} {}", site.name, sites::describe(site))))?;
        if tenant.is_sealed() {
            out.line(&format!("         sealed at {}", join(tenant.sealed_at.iter())))?;
        }
    }
    out.lines(plan.grants.iter().map(|(tenant, grant)| format!("  grant  {}  of {tenant}: {grant}", grant.name)))?;
    out.lines(plan.rules.iter().map(|(tenant, rule)| format!("  rule   {tenant}: {rule}")))?;
    out.line("")
}

fn would(event: &Event) -> String {
    let word = match event.action {
        Action::Made => "make",
        Action::Kept => "keep",
        Action::Updated => "update",
    };
    format!("{word:<7} {}  {}", event.path.display(), event.what)
}

fn run_apply(file: &Path, directory: &Path, options: Options, json: bool) -> anyhow::Result<ExitCode> {
    let plan = read_plan(file)?;
    let mut out = Out::new();
    let mut events = Vec::new();
    let mut printed = Ok(());
    let applied = apply_at(&plan, directory, options, now(), &mut |event| {
        // After a closed pipe, the apply continues without output.
        if !json && event.action != Action::Kept && printed.is_ok() {
            printed = out.line(&event.to_string()).and_then(|()| out.flush());
        }
        events.push(event);
    })
    .map_err(|error| refused(&error))?;
    printed?;
    if !json {
        out.lines(applied.revocations.iter().flat_map(|revocation| hit_lines("revoked", revocation)))?;
        out.flush()?;
    }
    print_remarks(&applied);
    if json {
        out.json(&document(&plan, &applied, &events))?;
    } else if applied.is_unchanged() && applied.notes.is_empty() && applied.warnings.is_empty() {
        out.line(&format!("nothing to do: all {} files are up to date", applied.kept))?;
    } else {
        out.line(&format!("{} made, {} updated, {} kept", applied.made, applied.updated, applied.kept))?;
    }
    if !json {
        let expires = date(applied.bundle_expires);
        out.line(&format!("bundle {} of '{}', expires {expires}", Revision(applied.bundle_version), plan.fabric))?;
        if plan.away.is_some() {
            out.lines(plan.away_lines())?;
        }
    }
    out.finish()
}

fn document(plan: &Plan, applied: &Applied, events: &[Event]) -> Value {
    let files: Vec<Value> = events
        .iter()
.map(|event| json!({"action": event.action.as_str(), "path": event.path.display().to_string(), "what": event.what}))
        .collect();
    let hit = |hit: &Hit| json!({"path": hit.path.display().to_string(), "owner": hit.owner, "serial": hit.serial});
    let revocation = |new: &NewRevocation| json!({"index": new.index, "what": new.what, "hits": new.hits.iter().map(hit).collect::<Vec<_>>()});
    let warnings = [warnings_of(plan), applied.warnings.clone()].concat();
    let splits = plan.single_points_of_failure();
    let node = |node: &NodePlan| {
        json!({
            "name": node.id.to_string(),
            "tenants": texts(&sections_of(plan, &node.id)),
            "splits": texts(splits.get(&node.id).map_or(&[][..], Vec::as_slice)),
        })
    };
    json!({
        "fabric": plan.fabric.as_str(),
        "nodes": plan.nodes.iter().map(node).collect::<Vec<_>>(),
        "made": applied.made,
        "updated": applied.updated,
        "kept": applied.kept,
        "notes": applied.notes,
        "warnings": warnings,
        "revocations": applied.revocations.iter().map(revocation).collect::<Vec<_>>(),
        "bundle": {
            "epoch": applied.bundle_epoch,
            "version": applied.bundle_version,
            "expires": date(applied.bundle_expires),
        },
        "files": files,
    })
}

fn sign(directory: &Path, days: Option<u32>, above: u64, json: bool) -> anyhow::Result<ExitCode> {
    let signed = glocal_fabric::sign::resign(directory, days, above, now())?;
    let expires = date(signed.expires);
    let files: Vec<String> = signed.files.iter().map(|file| file.display().to_string()).collect();
    for warning in &signed.warnings {
        output::complain("warning", warning);
    }
    let value = json!({
        "epoch": signed.epoch, "version": signed.version, "expires": expires, "files": files, "warnings": signed.warnings,
    });
    output::print(json, &value, |out| {
        out.lines(files.iter().map(|file| format!("updated {file}")))?;
        out.line(&format!("bundle {}, expires {expires}", Revision(signed.version)))
    })
}

fn diff(before: &Path, after: &Path, json: bool) -> anyhow::Result<ExitCode> {
    let read = |path: &Path| -> anyhow::Result<Bundle> {
        let file = bundle_file(path);
        bundle::unverified(&bundle::read(&file)?).with_context(|| file.display().to_string())
    };
    let old = read(before)?;
    let new = read(after)?;
    let lines = glocal_fabric::diff::diff(&old, &new);
    let version = |bundle: &Bundle| format!("{}.{}", bundle.head().epoch, bundle.head().version);
    let before = version(&old);
    let after = version(&new);
    output::print(json, &json!({"before": before, "after": after, "differences": lines}), |out| {
        let [before, after] = [old.head(), new.head()].map(|head| Revision(head.version).in_epoch(head.epoch));
        out.line(&format!("bundle {before} -> {after}"))?;
        if lines.is_empty() { out.line("no difference") } else { out.lines(&lines) }
    })?;
    Ok(if lines.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn bundle_file(path: &Path) -> PathBuf {
    if !path.is_dir() {
        return path.to_owned();
    }
    let whole = path.join("bundle/bundle.glocal");
    if whole.exists() { whole } else { path.join("bundle.glocal") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_is_read_as_status_prints_it() {
        for text in ["r3", "2000000", "1.2000000"] {
            assert!(matches!(above(text), Ok(Above::Version(2_000_000))), "{text}");
        }
        for text in ["1.glocal", "./1.2", "old.2"] {
            assert!(matches!(above(text), Ok(Above::Bundle(_))), "{text}");
        }
    }
}
