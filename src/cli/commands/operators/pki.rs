//! `glocal pki`: issues, shows and verifies single certificates.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context as _;
use glocal_core::name::{Label, NodeId, TenantId};
use glocal_fabric::explain::{Explanation, explain};
use glocal_fabric::inspect::{Certificate, date, inspect};
use glocal_fabric::key_files::{self, read_certificates};
use glocal_fabric::pki::{LeafKind, LeafRequest};
use glocal_fabric::{bundle, issue, plan};
use serde_json::{Value, json};

use crate::shared::machine::nearby::{Nearby, ROOT};
use crate::shared::terminal::failure::{new_path, usage};
use crate::shared::terminal::output::{self, Out};
use crate::shared::terminal::units;

const EXAMPLES: &str = "\
Examples:
  glocal pki issue --region-ca certs/demo/regions/region-a --tenant tenantA --agent carol \\
         --out certs/demo/agents/tenantA
  glocal pki show certs/demo/agents/tenantA/carol@region-a.pem
  glocal pki verify --explain certs/demo/agents/tenantA/carol@region-a.pem";

/// Default locations of the signed bundle, relative to a certificate.
const BUNDLE: Nearby =
    Nearby { name: "bundle.glocal", in_fabric: "bundle/bundle.glocal", what: "bundle", flag: "--bundle" };

/// Arguments of `glocal pki`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, subcommand_required = true, arg_required_else_help = true)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Issues one certificate with a new key.
    Issue(IssueArgs),
    /// Shows the contents of certificates.
    #[command(after_help = "\
Examples:
  glocal pki show root.pem
  glocal pki show alice@region-a.pem --json")]
    Show {
        /// File with certificates in PEM form, or one in DER form.
        file: PathBuf,
        /// Prints one JSON document per certificate, one per line.
        #[arg(long)]
        json: bool,
    },
    /// Checks if a broker would admit a certificate, and shows its identity; the exit code is 1 if not.
    Verify(VerifyArgs),
}

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  glocal pki issue --region-ca certs/demo/regions/region-a --tenant tenantA --agent carol \\
         --out carol
  glocal pki issue --ca ca.pem --ca-key ca.key --tenant fabric-ops --agent broker-c --node \\
         --host broker-c.example --host 192.0.2.7 --out broker-c
  glocal pki issue --region-ca certs/demo/regions/region-a --tenant tenantA --agent broker-a \\
         --dedicated --out certs/demo/nodes/region-a-broker-a/tenantA
  glocal pki issue --region-ca certs/demo/regions/region-a --tenant tenantA --agent carol \\
         --bundle state/bundle.glocal --out carol

The command looks for the root and the signed bundle near the CA, and writes no certificate that
brokers would refuse.
If the bundle revokes this identity, the certificate's validity starts after the revoked period, so
that brokers accept it at once.")]
struct IssueArgs {
    /// Directory of the region's CA, with ca.pem and ca.key.
    #[arg(long, value_name = "DIR", conflicts_with_all = ["ca", "ca_key"], required_unless_present = "ca")]
    region_ca: Option<PathBuf>,
    /// Certificate of the region's CA.
    #[arg(long, value_name = "FILE", requires = "ca_key")]
    ca: Option<PathBuf>,
    /// Private key of the region's CA.
    #[arg(long, value_name = "FILE", requires = "ca")]
    ca_key: Option<PathBuf>,
    /// Tenant, the certificate's O.
    #[arg(long, value_parser = tenant)]
    tenant: TenantId,
    /// Region, the certificate's OU; the CA's region by default.
    #[arg(long, value_parser = label)]
    region: Option<Label>,
    /// Name of the client or broker, the certificate's CN.
    #[arg(long, visible_alias = "client", value_name = "NAME", value_parser = label)]
    agent: Label,
    /// Issues a broker's certificate, named <region>/<name>.
    #[arg(long, visible_alias = "broker", requires = "host")]
    node: bool,
    /// Issues a broker's certificate for its connections of one tenant on dedicated edges. It has the name
    /// <region>/<name>, but the tenant as O, and no hosts.
    #[arg(long, conflicts_with = "node")]
    dedicated: bool,
    /// Host name or IP address at which clients and peers dial the broker; repeat for more.
    #[arg(long, requires = "node", conflicts_with = "dedicated", value_parser = host)]
    host: Vec<String>,
    /// Validity in days.
    #[arg(long, default_value_t = plan::LEAF_DAYS_DEFAULT, value_parser = units::days)]
    days: u32,
    /// Directory for <name>@<region>.pem and .key.
    #[arg(long, value_name = "DIR", value_parser = new_path)]
    out: PathBuf,
    /// Signed bundle; by default the one near the CA. A broker's bundle also contains the revocations by tenants'
    /// administrators.
    #[arg(long, value_name = "FILE")]
    bundle: Option<PathBuf>,
    /// Issues the certificate even if the bundle does not allow it yet.
    #[arg(long)]
    no_check: bool,
    /// Prints one JSON document.
    #[arg(long)]
    json: bool,
}

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  glocal pki verify certs/demo/agents/tenantA/alice@region-a.pem
  glocal pki verify --explain --root root.pem --bundle bundle.glocal alice.pem

In a directory of 'glocal fabric apply', the command finds the root and the bundle by itself.")]
struct VerifyArgs {
    /// File with the certificates as presented to a broker, leaf first.
    file: PathBuf,
    /// Root certificate.
    #[arg(long, value_name = "FILE")]
    root: Option<PathBuf>,
    /// Signed bundle.
    #[arg(long, value_name = "FILE")]
    bundle: Option<PathBuf>,
    /// Shows every step of the decision.
    #[arg(long)]
    explain: bool,
    /// Prints one JSON document.
    #[arg(long)]
    json: bool,
}

fn label(text: &str) -> Result<Label, String> {
    plan::label_name(text).map_err(|error| error.to_string())
}

fn tenant(text: &str) -> Result<TenantId, String> {
    plan::tenant_name(text).map_err(|error| error.to_string())
}

fn host(text: &str) -> Result<String, String> {
    let name = rustls_pki_types::ServerName::try_from(text);
    name.map(|_| plan::without_final_dot(text).to_owned())
        .map_err(|_| "is neither a host name nor an IP address".to_owned())
}

/// Runs the command.
pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    match args.command {
        Command::Issue(args) => run_issue(args),
        Command::Show { file, json } => show(&file, json),
        Command::Verify(args) => verify(&args),
    }
}

fn run_issue(args: IssueArgs) -> anyhow::Result<ExitCode> {
    let (certificate, key) = match (args.region_ca, args.ca, args.ca_key) {
        (Some(directory), _, _) => (directory.join("ca.pem"), directory.join("ca.key")),
        (None, Some(certificate), Some(key)) => (certificate, key),
        _ => return Err(usage("no CA is given", "give --region-ca DIR, or --ca FILE with --ca-key FILE")),
    };
    let (_, own_region) = key_files::open_ca(&certificate, &key)?;
    let region = args.region.or(own_region).ok_or_else(|| {
        usage(format!("{}: does not name a region", certificate.display()), "give the region with --region")
    })?;
    // `--dedicated` also requests a broker certificate. clap rejects `--host` together with that flag.
    let is_node = args.node || args.dedicated;
    let kind = if is_node { LeafKind::node(args.host) } else { LeafKind::Agent };
    let request = LeafRequest { tenant: args.tenant, region, agent: args.agent, kind, days: args.days };
    let root = ROOT.near(&certificate);
    let bundle = args.bundle.or_else(|| {
        let nearby = BUNDLE.near(&certificate)?;
        // With `--no-check`, an unreadable bundle is ignored instead of failing the command.
        if args.no_check && bundle::read(&nearby).is_err() {
            return None;
        }
        Some(nearby)
    });
    // The bundle is passed even with `--no-check`, because a revocation in it sets the start of the certificate's
    // validity.
    let checked_root = if args.no_check { None } else { root.as_deref() };
    let trust = issue::Trust { bundle: bundle.as_deref(), root: checked_root };
    let issued = issue::issue(&certificate, &key, &request, &args.out, trust)?;
    if (root.is_none() || bundle.is_none()) && !args.no_check {
        output::complain("note", "no root and bundle are near the CA; check the certificate with 'glocal pki verify'");
    }
    let shown = inspect(&issued.der)?;
    let certificate = issued.certificate.display().to_string();
    let key = issued.key.display().to_string();
    let value = json!({
        "certificate": certificate,
        "key": key,
        "uid": shown.fingerprint.uid(),
        "serial": shown.serial,
        "not_after": date(shown.not_after),
    });
    output::print(args.json, &value, |out| {
        let what = match &request.kind {
            LeafKind::Agent => format!("client {}/{}", request.region, request.agent),
            LeafKind::Node { .. } => format!("broker {}", NodeId::new(request.region.clone(), request.agent.clone())),
        };
        out.line(&format!("issued {what} of tenant '{}', valid to {}", request.tenant, date(shown.not_after)))?;
        out.line(&format!("  certificate  {certificate}\n  key          {key}"))
    })
}

fn show(file: &Path, json: bool) -> anyhow::Result<ExitCode> {
    let list = read_certificates(file)?;
    let mut out = Out::new();
    for (index, der) in list.iter().enumerate() {
        let certificate = inspect(der).with_context(|| format!("{}: certificate {}", file.display(), index + 1))?;
        if json {
            out.json(&certificate_document(&certificate))?;
            continue;
        }
        if index > 0 {
            out.line("")?;
        }
        out.lines(certificate_rows(&certificate).iter().map(|(name, value)| format!("{name:<12} {value}")))?;
    }
    out.finish()
}

fn certificate_rows(certificate: &Certificate) -> Vec<(&'static str, String)> {
    let mut rows = Vec::new();
    for attribute in &certificate.subject {
        rows.push(("subject", format!("{} = {}  ({})", attribute.name, attribute.value, attribute.string_type)));
    }
    for name in &certificate.names {
        rows.push(("name", name.clone()));
    }
    for attribute in &certificate.issuer {
        rows.push(("issuer", format!("{} = {}", attribute.name, attribute.value)));
    }
    rows.push(("kind", kind(certificate).to_owned()));
    rows.push(("valid from", date(certificate.not_before)));
    let now = glocal_fabric::apply::now();
    let expired = if certificate.not_after < now { "  (expired)" } else { "" };
    rows.push(("valid to", format!("{}{expired}", date(certificate.not_after))));
    rows.push(("usages", certificate.usages.join(", ")));
    rows.push(("key", format!("{}, id {}", certificate.key_algorithm, certificate.key_id)));
    if let Some(authority) = &certificate.authority_key {
        rows.push(("issuer key", format!("{authority}  (subject key identifier)")));
    }
    rows.push(("serial", certificate.serial.clone()));
    rows.push(("fingerprint", certificate.fingerprint.to_string()));
    rows.push(("uid", certificate.fingerprint.uid()));
    rows
}

fn kind(certificate: &Certificate) -> &'static str {
    match certificate.ca {
        // The inner number is the CA's path length constraint.
        Some(Some(0)) => "CA that issues leaf certificates only",
        Some(_) => "CA",
        None if certificate.names.iter().any(|n| n.starts_with("URI:glocal://node/")) => "node",
        None if certificate.names.iter().any(|n| n.starts_with("URI:glocal://bundle-key/")) => "bundle key",
        None => "agent",
    }
}

fn certificate_document(certificate: &Certificate) -> Value {
    json!({
        "subject": certificate.subject,
        "issuer": certificate.issuer,
        "names": certificate.names,
        "kind": kind(certificate),
        "not_before": date(certificate.not_before),
        "not_after": date(certificate.not_after),
        "usages": certificate.usages,
        "key_algorithm": certificate.key_algorithm,
        "key_id": certificate.key_id.to_string(),
        "authority_key": certificate.authority_key,
        "serial": certificate.serial,
        "fingerprint": certificate.fingerprint.to_string(),
        "uid": certificate.fingerprint.uid(),
    })
}

fn verify(args: &VerifyArgs) -> anyhow::Result<ExitCode> {
    let presented = read_certificates(&args.file)?;
    let root = ROOT.given_or_near(args.root.as_deref(), &args.file)?;
    let bundle_path = BUNDLE.given_or_near(args.bundle.as_deref(), &args.file)?;
    let roots = key_files::read_roots(&root)?;
    let envelope = bundle::read(&bundle_path)?;
    let explanation = explain(&presented, &roots, &envelope, glocal_fabric::apply::now());
    let mut out = Out::new();
    if args.json {
        out.json(&explanation_document(&explanation))?;
    } else if args.explain {
        out.line(&format!("root    {}\nbundle  {}\n", root.display(), bundle_path.display()))?;
        for step in &explanation.steps {
            let mark = if step.passed { "✓" } else { "✗" };
            let code = step.deny.map(|deny| format!("{deny}: ")).unwrap_or_default();
            out.line(&format!("{mark} {:<10} {code}{}", step.name, step.text))?;
        }
    } else {
        out.line(&verdict(&explanation))?;
        out.line(&format!("by root {} and bundle {}", root.display(), bundle_path.display()))?;
    }
    out.flush()?;
    // A refusal is a valid result of the check, so it sets the exit code but prints no error.
    Ok(if explanation.is_admitted() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn verdict(explanation: &Explanation) -> String {
    match (&explanation.principal, explanation.steps.last()) {
        (Some(principal), _) => format!("admitted as {}: {principal}", principal.role()),
        (None, Some(step)) => {
            // A step without a deny reason has found a fault of the bundle, not of the certificate.
            let code = step.deny.map_or("bundle", |deny| deny.code());
            format!("refused: {code}: {}", step.text)
        }
        (None, None) => "refused".to_owned(),
    }
}

fn explanation_document(explanation: &Explanation) -> Value {
    let steps: Vec<Value> = explanation
        .steps
        .iter()
        .map(|s| json!({"step": s.name, "passed": s.passed, "text": s.text, "deny": s.deny.map(|d| d.code())}))
        .collect();
    let principal = explanation.principal.as_ref().map(|p| {
        json!({
            "tenant": p.tenant().as_str(),
            "role": p.role().to_string(),
            "region": p.region().map(Label::as_str),
            "agent": p.agent().map(Label::as_str),
            "node": p.node().map(ToString::to_string),
            "uid": p.uid(),
        })
    });
    json!({"admitted": explanation.is_admitted(), "principal": principal, "steps": steps})
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use glocal_fabric::{Plan, apply};

    use super::*;

    #[derive(clap::Parser)]
    struct Line {
        #[command(flatten)]
        args: Args,
    }

    fn parse(line: &[&str]) -> Result<Args, clap::Error> {
        Line::try_parse_from(std::iter::once("pki").chain(line.iter().copied())).map(|line| line.args)
    }

    #[test]
    fn an_issue_needs_one_ca_and_a_node_its_hosts() {
        let common = ["issue", "--tenant", "acme", "--agent", "a", "--out", "o"];
        let with = |more: &[&str]| parse(&[&common[..], more].concat());
        assert!(with(&["--region-ca", "d"]).is_ok());
        assert!(with(&["--ca", "c", "--ca-key", "k"]).is_ok());
        assert!(with(&["--region-ca", "d", "--node", "--host", "h.example", "--host", "::1"]).is_ok());
        assert!(with(&["--region-ca", "d", "--dedicated"]).is_ok());
        for bad in [
            &[][..],
            &["--ca", "c"],
            &["--region-ca", "d", "--ca", "c", "--ca-key", "k"],
            &["--region-ca", "d", "--node"],
            &["--region-ca", "d", "--dedicated", "--node", "--host", "h"],
            &["--region-ca", "d", "--dedicated", "--host", "h"],
            &["--region-ca", "d", "--host", "h"],
            &["--region-ca", "d", "--node", "--host", "a b"],
            &["--region-ca", "d", "--days", "0"],
            &["--region-ca", "d", "--region", "a b"],
        ] {
            assert!(with(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn certificates_unknown_to_the_bundle_are_refused_with_exit_code_1() {
        let directory = tempfile::tempdir().unwrap();
        let out = directory.path().join("out");
        let text = "fabric = \"f\"\noperator = \"ops\"\nregion = [{ name = \"r\" }]\n\
                    [[tenant]]\nid = \"acme\"\nregions = [\"r\"]\n\
                    [[node]]\nname = \"r/b\"\nrole = \"region\"\nhosts = [\"localhost\"]\n";
        apply(&Plan::parse(text, "p").unwrap(), &out, &mut |_| ()).unwrap();
        let ca = out.join("regions/r");
        let agents = out.join("agents/acme");
        // Certificates of clients, and of a broker for its connections of one tenant.
        for (tenant, code) in [("acme", ExitCode::SUCCESS), ("other", ExitCode::FAILURE)] {
            let agent = format!("of-{tenant}");
            for (name, place, kind) in
                [(agent.as_str(), agents.clone(), None), ("b", out.join("nodes/r-b").join(tenant), Some("--dedicated"))]
            {
                let line = ["issue", "--tenant", tenant, "--agent", name, "--json", "--region-ca"];
                let paths = [ca.to_str().unwrap(), "--out", place.to_str().unwrap()];
                let issue = |more: &[&str]| run(parse(&[&line[..], &paths, kind.as_slice(), more].concat()).unwrap());
                if tenant == "other" {
                    let error = issue(&[]).unwrap_err().to_string();
                    assert!(error.contains("bundle.glocal: brokers would refuse the certificate"), "{error}");
                    // This would fail if the refusal had left a file.
                    issue(&["--no-check"]).unwrap();
                } else {
                    issue(&[]).unwrap();
                }
                // The command finds root and bundle in directories above the file.
                let file = place.join(format!("{name}@r.pem"));
                let answer = run(parse(&["verify", "--explain", file.to_str().unwrap()]).unwrap()).unwrap();
                assert_eq!(format!("{answer:?}"), format!("{code:?}"), "{name} for {tenant}");
            }
        }
        let lonely = directory.path().join("lonely.pem");
        std::fs::copy(agents.join("of-acme@r.pem"), &lonely).unwrap();
        let error = run(parse(&["verify", lonely.to_str().unwrap()]).unwrap()).unwrap_err().to_string();
        assert!(error.starts_with("no root certificate is found near "), "{error}");
    }
}
