//! `glocal fabric`: makes certificates, the signed bundle and configurations from a readable plan.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context;
use glocal_core::bundle::{AgentRule, Bundle, BundleState, EdgeTerms, Grant, Section};
use glocal_core::name::{Class, Label};
use glocal_core::rate::RateLimits;
use glocal_fabric::apply::now;
use glocal_fabric::diff::{join, short};
use glocal_fabric::inspect::date;
use glocal_fabric::{Above, Action, Applied, Event, Plan, apply_at, bundle, issue};
use serde_json::{Value, json};

use super::WithHint;
use super::failure::{new_path, with_hint};
use super::output::{self, Out};

const EXAMPLES: &str = "\
Examples:
  glocal fabric plan mesh-configs/single.fabric.toml
  glocal fabric apply mesh-configs/single.fabric.toml --out certs/single
  glocal fabric show certs/single
  glocal run -c certs/single/nodes/region-a-broker/node.toml

If you apply a plan again, only missing files are made. Existing files are not overwritten, except for older bundles.";

/// Arguments of `glocal fabric`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, subcommand_required = true, arg_required_else_help = true)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Shows the files that a plan would make; writes nothing.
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
        /// Replaces this bundle, by version or file. Needed if a re-signer has signed; give the bundle in use.
        #[arg(long, value_name = "BUNDLE", default_value = "0", value_parser = above)]
        above: Above,
        /// Prints one JSON document.
        #[arg(long)]
        json: bool,
    },
    /// Makes certificates, the signed bundle and a directory for each broker and agent.
    #[command(after_help = "\
Examples:
  glocal fabric apply fabric.toml --out certs/demo
  glocal fabric apply fabric.toml --out certs/demo --json | jq .bundle

Keep root/root.key offline: it is needed only for new regions, and for the key of a new re-signer
('resigner = \"<region>/<agent>\"' in the plan). If a re-signer has renewed the bundle since, pass the version in force
with --above. 'glocal status' at a broker shows it. If tenants have administrators, pass the re-signer's bundle
file instead ('state/bundle.glocal' in its directory). It has their changes, and apply keeps them.")]
    Apply {
        /// File of the plan.
        file: PathBuf,
        /// Output directory; created if missing.
        #[arg(long, value_name = "DIR", value_parser = new_path)]
        out: PathBuf,
        /// Replaces this bundle, by version or file. Needed if a re-signer has signed; give the bundle in use.
        #[arg(long, value_name = "BUNDLE", default_value = "0", value_parser = above)]
        above: Above,
        /// Prints one JSON document instead of progress lines.
        #[arg(long)]
        json: bool,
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
        #[arg(long, value_parser = super::units::days)]
        days: Option<u32>,
        /// Makes the bundle's version greater than this. Needed if a re-signer has signed; give the version in use.
        #[arg(long, value_name = "VERSION", default_value_t = 0)]
        above: u64,
        /// Prints one JSON document.
        #[arg(long)]
        json: bool,
    },
    /// Shows the differences between two bundles; the exit code is 0 if there are none, otherwise 1.
    #[command(after_help = "\
Examples:
  glocal fabric diff old.glocal certs/demo
  glocal fabric diff node/bundle.glocal node/state/bundle.glocal --json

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

/// Parses a version, or the path of a bundle file.
fn above(text: &str) -> Result<Above, String> {
    match text.parse() {
        Ok(version) => Ok(Above::Version(version)),
        Err(_) => std::path::absolute(new_path(text)?).map(Above::Bundle).map_err(|error| error.to_string()),
    }
}

/// Runs the command.
pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    match args.command {
        Command::Plan { file, out, above, json } => plan(&file, out.as_deref(), above, json),
        Command::Apply { file, out, above, json } => run_apply(&file, &out, above, json),
        Command::Sign { directory, days, above, json } => sign(&directory, days, above, json),
        Command::Diff { before, after, json } => diff(&before, &after, json),
        Command::Show { path, root, json } => show(&path, root.as_deref(), json),
    }
}

fn read_plan(file: &Path) -> anyhow::Result<Plan> {
    let name = file.display().to_string();
    let text = super::input::read_plan_text(file)?;
    let plan = Plan::parse(&text, &name).map_err(|error| all_at_once(&error.to_string(), "nothing was written"))?;
    for (_, grant) in plan.grants.iter().filter(|(_, grant)| grant.has_expired(now())) {
        output::complain("warning", &format!("{name}: grant '{}' has expired", grant.name));
    }
    Ok(plan)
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
        glocal_fabric::ApplyError::Conflicts(_) => "nothing was written; existing files are never overwritten",
        glocal_fabric::ApplyError::Busy(_) => "wait until it has finished",
        _ => "apply again to continue where it stopped",
    };
    all_at_once(&error.to_string(), hint)
}

fn plan(file: &Path, directory: Option<&Path>, above: Above, json: bool) -> anyhow::Result<ExitCode> {
    let plan = read_plan(file)?;
    let (applied, events) = glocal_fabric::preview(&plan, directory, above).map_err(|error| refused(&error))?;
    applied.notes.iter().for_each(|note| output::complain("note", note));
    output::print(json, &document(&plan, &applied, &events), |out| {
        print_plan(out, &plan)?;
        out.lines(events.iter().map(would))?;
        out.line("")?;
        out.line(&format!("{} to make, {} to update, {} up to date", applied.made, applied.updated, applied.kept))
    })
}

fn print_plan(out: &mut Out, plan: &Plan) -> anyhow::Result<()> {
    out.line(&format!("fabric '{}', operator '{}'", plan.fabric, plan.operator))?;
    for node in &plan.nodes {
        let mut ports = format!("tcp {}, quic {}, bridge {}", node.broker_port, node.quic_port, node.bridge_port);
        for (name, port) in [("nats", node.nats_port), ("nats ws", node.nats_ws_port)] {
            ports += &port.map_or_else(String::new, |port| format!(", {name} {port}"));
        }
        out.line(&format!("  node   {}  {} on {} ({ports})", node.id, node.role.as_str(), node.listen))?;
        let resigner = if plan.resigner.as_ref() == Some(&node.id) { "; re-signer of the bundle" } else { "" };
        out.line(&format!("         metrics {}{resigner}", node.ops_listen))?;
    }
    for edge in &plan.edges {
        let tenants = join(edge.tenants.iter());
        out.line(&format!("  edge   {}  {} -> {} at {}: {tenants}", edge.name, edge.dial, edge.accept, edge.address))?;
    }
    for tenant in &plan.tenants {
        let superuser = if plan.superusers.contains(&tenant.id) { ", superuser" } else { "" };
        let regions = join(tenant.regions.iter());
        let home = tenant.streams.as_ref().map_or_else(String::new, |terms| format!(", streams on {}", terms.home));
        out.line(&format!("  tenant {}  weight {}, in {regions}{superuser}{home}", tenant.id, tenant.weight))?;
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

fn run_apply(file: &Path, directory: &Path, above: Above, json: bool) -> anyhow::Result<ExitCode> {
    let plan = read_plan(file)?;
    let mut out = Out::new();
    let mut events = Vec::new();
    let mut printed = Ok(());
    let applied = apply_at(&plan, directory, above, now(), &mut |event| {
        // After a closed pipe, the apply continues without output.
        if !json && event.action != Action::Kept && printed.is_ok() {
            printed = out.line(&event.to_string()).and_then(|()| out.flush());
        }
        events.push(event);
    })
    .map_err(|error| refused(&error))?;
    printed?;
    applied.notes.iter().for_each(|note| output::complain("note", note));
    if json {
        out.json(&document(&plan, &applied, &events))?;
    } else if applied.is_unchanged() && applied.notes.is_empty() {
        out.line(&format!("nothing to do: all {} files are up to date", applied.kept))?;
    } else {
        out.line(&format!("{} made, {} updated, {} kept", applied.made, applied.updated, applied.kept))?;
    }
    if !json {
        let expires = date(applied.bundle_expires);
        out.line(&format!("bundle version {} of '{}', expires {expires}", applied.bundle_version, plan.fabric))?;
    }
    out.finish()
}

fn document(plan: &Plan, applied: &Applied, events: &[Event]) -> Value {
    let files: Vec<Value> = events
        .iter()
        .map(|e| json!({"action": e.action.as_str(), "path": e.path.display().to_string(), "what": e.what}))
        .collect();
    json!({
        "fabric": plan.fabric.as_str(),
        "made": applied.made,
        "updated": applied.updated,
        "kept": applied.kept,
        "notes": applied.notes,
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
    let value = json!({"epoch": signed.epoch, "version": signed.version, "expires": expires, "files": files});
    output::print(json, &value, |out| {
        out.lines(files.iter().map(|file| format!("updated {file}")))?;
        out.line(&format!("bundle version {}, expires {expires}", signed.version))
    })
}

fn diff(before: &Path, after: &Path, json: bool) -> anyhow::Result<ExitCode> {
    let read = |path: &Path| -> anyhow::Result<Bundle> {
        let file = bundle_file(path);
        bundle::unverified(&bundle::read(&file)?).with_context(|| file.display().to_string())
    };
    let (old, new) = (read(before)?, read(after)?);
    let lines = glocal_fabric::diff::diff(&old, &new);
    let version = |bundle: &Bundle| format!("{}.{}", bundle.head().epoch, bundle.head().version);
    let (before, after) = (version(&old), version(&new));
    output::print(json, &json!({"before": before, "after": after, "differences": lines}), |out| {
        out.line(&format!("bundle {before} -> {after}"))?;
        if lines.is_empty() { out.line("no difference") } else { out.lines(&lines) }
    })?;
    Ok(if lines.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn show(path: &Path, root: Option<&Path>, json: bool) -> anyhow::Result<ExitCode> {
    let file = bundle_file(path);
    let envelope = bundle::read(&file)?;
    let root = root.map(Path::to_path_buf).or_else(|| super::pki::beside(&file, "root.pem", "root/root.pem"));
    let now = now();
    let (contents, signature) = match &root {
        Some(root) => {
            let roots = issue::read_roots(root)?;
            let contents = bundle::verify(&envelope, &roots, now)
                .with_context(|| file.display().to_string())
                .hint(format!("it was verified against {}", root.display()))?;
            (contents, format!("verified against {}", root.display()))
        }
        None => {
            let contents = bundle::unverified(&envelope).with_context(|| file.display().to_string())?;
            (contents, "not verified: there is no root certificate beside it; pass one with --root".to_owned())
        }
    };
    let state = state_text(contents.state(now));
    let value = bundle_document(&contents, root.is_some(), state);
    output::print(json, &value, |out| print_bundle(out, &contents, &signature, state))
}

fn bundle_file(path: &Path) -> PathBuf {
    if !path.is_dir() {
        return path.to_owned();
    }
    let whole = path.join("bundle/bundle.glocal");
    if whole.exists() { whole } else { path.join("bundle.glocal") }
}

const fn state_text(state: BundleState) -> &'static str {
    match state {
        BundleState::Fresh => "fresh",
        BundleState::Ageing => "half of its validity has passed: renew it with 'glocal fabric sign'",
        BundleState::Grace => "expired: no new sessions",
        BundleState::Dead => "expired for more than a day: no sessions",
    }
}

fn print_bundle(out: &mut Out, bundle: &Bundle, signature: &str, state: &str) -> anyhow::Result<()> {
    let head = bundle.head();
    let held = bundle.sections().len();
    let rows = [
        ("fabric", head.fabric.to_string()),
        ("bundle", format!("epoch {}, version {}", head.epoch, head.version)),
        ("issued", date(head.issued)),
        ("expires", format!("{} ({state})", date(head.expires))),
        ("signature", signature.to_owned()),
        ("max payload", format!("{} bytes", head.max_payload_bytes)),
        ("superusers", join(head.superusers.iter())),
        ("roots", join(head.roots.iter())),
        ("re-signer", head.resigner.as_ref().map_or_else(|| "none".to_owned(), ToString::to_string)),
        ("sections", format!("{held} of {} are in this file", head.sections.len())),
    ];
    out.lines(rows.map(|(name, value)| format!("{name:<12} {value}")))?;
    out.line("\nnodes")?;
    out.lines(head.nodes.iter().map(|node| {
        let issuers = join(node.issuers.iter().map(short));
        format!("  {}  of {}, issued by {issuers}{}", node.node, node.tenant, node.clients)
    }))?;
    out.line("\nedges")?;
    out.lines(head.edges.iter().map(|edge| {
        let tenants = join(carried(bundle, &edge.name));
        format!("  {}  {} <-> {}: {tenants}", edge.name, edge.a, edge.b)
    }))?;
    out.line("\ntenants")?;
    out.lines(bundle.sections().flat_map(|s| tenant_lines(s, bundle.is_superuser(s.tenant.as_str()))))
}

fn tenant_lines(section: &Section, is_superuser: bool) -> Vec<String> {
    let superuser = if is_superuser { ", superuser" } else { "" };
    let replies = if section.owner_only_replies { ", owner-only replies" } else { "" };
    let sessions = match section.sessions_max {
        0 => String::new(),
        most => format!(", at most {most} sessions per node"),
    };
    let edges = join(section.edges.iter());
    let mut lines = vec![
        format!("  {}  weight {}{superuser}{replies}{sessions}", section.tenant, section.weight),
        format!("    edges   {}", if edges.is_empty() { "none" } else { &edges }),
    ];
    if section.limits != RateLimits::NONE {
        lines.push(format!("    limits  {} per node", section.limits));
    }
    if section.terms != EdgeTerms::DEFAULT {
        lines.push(format!("    terms   {} on every edge", section.terms));
    }
    if let Some(bytes) = section.memory_bytes {
        lines.push(format!("    memory  at most {bytes} bytes per node"));
    }
    lines.extend(section.streams.iter().map(|terms| format!("    streams {terms}")));
    for issuer in &section.issuers {
        lines.push(format!("    issuer  {} in {}", short(&issuer.key), join(issuer.regions.iter())));
    }
    if !section.administrators.agents.is_empty() {
        lines.push(format!("    changed by {}", join(section.administrators.agents.iter())));
    }
    lines.extend(section.grants.iter().map(|grant| format!("    grant   {}: {grant}", grant.name)));
    lines.extend(section.rules.iter().map(|rule| format!("    rule    {rule}")));
    if !section.revocations.is_empty() {
        lines.push(format!("    revoked {} entries", section.revocations.len()));
    }
    lines
}

/// Returns the tenants that the edge may carry, as far as this file has their sections.
fn carried<'a>(bundle: &'a Bundle, edge: &'a Label) -> impl Iterator<Item = &'a glocal_core::name::TenantId> {
    bundle.sections().filter(move |s| s.edges.contains(edge)).map(|s| &s.tenant)
}

fn texts<T: std::fmt::Display>(items: &[T]) -> Vec<String> {
    items.iter().map(ToString::to_string).collect()
}

fn bundle_document(bundle: &Bundle, verified: bool, state: &str) -> Value {
    let head = bundle.head();
    let nodes: Vec<Value> = head
        .nodes
        .iter()
        .map(|n| {
            let (nats, nats_ws) = (n.clients.nats.as_ref(), n.clients.nats_ws.as_ref());
            json!({
                "node": n.node.to_string(), "tenant": n.tenant.as_str(), "issuers": texts(&n.issuers),
                "nats": nats.map(ToString::to_string), "nats_ws": nats_ws.map(ToString::to_string),
            })
        })
        .collect();
    let edges: Vec<Value> = head
        .edges
        .iter()
        .map(|e| {
            let tenants: Vec<&str> = carried(bundle, &e.name).map(|t| t.as_str()).collect();
            json!({"name": e.name.as_str(), "a": e.a.to_string(), "b": e.b.to_string(), "tenants": tenants})
        })
        .collect();
    let tenants: Vec<Value> = bundle.sections().map(|section| section_document(section)).collect();
    json!({
        "fabric": head.fabric.as_str(),
        "epoch": head.epoch,
        "version": head.version,
        "issued": date(head.issued),
        "expires": date(head.expires),
        "state": state,
        "verified": verified,
        "max_payload_bytes": head.max_payload_bytes,
        "superusers": texts(&head.superusers),
        "roots": texts(&head.roots),
        "resigner": head.resigner.as_ref().map(ToString::to_string),
        "sections_listed": head.sections.len(),
        "nodes": nodes,
        "edges": edges,
        "tenants": tenants,
    })
}

/// Returns an object with a value for each class.
fn by_class<T: Into<Value>>(values: [T; 4]) -> Value {
    Class::ALL.iter().zip(values).map(|(class, value)| (class.as_str().to_owned(), value.into())).collect()
}

/// Returns the grants as JSON.
pub(super) fn grants_document(grants: &[Grant]) -> Vec<Value> {
    let grant = |g: &Grant| {
        json!({
            "name": g.name.as_str(), "to": g.tenant.as_str(), "access": g.access(), "filter": g.filter.as_str(),
            "expires": g.expires.map(date),
        })
    };
    grants.iter().map(grant).collect()
}

/// Returns the rules as JSON.
pub(super) fn rules_document(rules: &[AgentRule]) -> Vec<Value> {
    let rule = |r: &AgentRule| {
        json!({
            "agent": r.agent.as_ref().map(Label::as_str), "region": r.region.as_ref().map(Label::as_str),
            "effect": r.effect(), "access": r.access(), "filter": r.filter.as_str(),
        })
    };
    rules.iter().map(rule).collect()
}

fn section_document(section: &Section) -> Value {
    let issuers: Vec<Value> =
        section.issuers.iter().map(|i| json!({"key": i.key.to_string(), "regions": texts(&i.regions)})).collect();
    let limits = &section.limits;
    json!({
        "tenant": section.tenant.as_str(),
        "weight": section.weight,
        "edges": texts(&section.edges),
        "issuers": issuers,
        "grants": grants_document(&section.grants),
        "rules": rules_document(&section.rules),
        "administrators": texts(&section.administrators.agents),
        "owner_only_replies": section.owner_only_replies,
        "sessions_max": section.sessions_max,
        "limits": {
            "messages_per_s": limits.messages_per_s,
            "bytes_per_s": limits.bytes_per_s,
            "burst_ms": limits.burst_ms,
            "live_percent": limits.live_percent,
            "ctrl_percent": limits.ctrl_percent,
            "session_messages_per_s": limits.session_messages_per_s,
            "session_bytes_per_s": limits.session_bytes_per_s,
        },
        "class_weights": by_class(section.terms.class_weights),
        "memory_bytes": section.memory_bytes,
        "streams": section.streams.as_ref().map(|terms| json!({
            "home": terms.home.to_string(), "generation": terms.generation, "stream_bytes": terms.stream_bytes,
            "streams_max": terms.streams_max, "consumers_max": terms.consumers_max,
        })),
        "edge_bytes_per_s": section.terms.bytes_per_s,
        "edge_class_bytes_per_s": by_class(section.terms.class_bytes_per_s),
        "revocations": section.revocations.len(),
    })
}
