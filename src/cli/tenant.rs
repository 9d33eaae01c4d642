//! `glocal tenant`: shows and changes a tenant's own rules, by requests that its administrator signs.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use glocal_client::{Client, ConnectOptions, Identity, Publish, RequestError};
use glocal_core::access::bundle::{
    AgentRule, FLEETS, Revocation, Section, TENANT_REQUESTS, TenantAnswer, TenantChange, TenantRequest,
};
use glocal_core::name::{Class, TenantId};
use glocal_core::text::hex;
use glocal_engine::inquiry::Question;
use glocal_engine::inquiry::reach::Reach;
use glocal_enroll::{Chain, Controller, EnrollError, api};
use glocal_fabric::apply::now;
use glocal_fabric::diff;
use glocal_fabric::plan::{parse_part, render_part};
use glocal_wire::bundle::{SignedRequest, decode_answer};
use serde_json::json;

use super::clients::warn_of_confinement;
use super::connect::{ConnectArgs, connect};
use super::control::WaitArgs;
use super::failure::{may_have_arrived, outcome_unknown, with_hint};
use super::input::read_plan_text;
use super::inquire::Inquirer;
use super::output::{self, escape};
use super::reach::{self, Reporter};
use super::rules::{SCHEDULES_STAY, grants_document, rules_document};
use super::runtime::block_on;
use super::units::seconds;
use super::usage;

const EXAMPLES: &str = "\
Examples:
  glocal tenant show > rules.toml           the rules in force, as a file that you can edit
  glocal tenant diff rules.toml             what the file would change
  glocal tenant apply rules.toml            changes them on all brokers

The file has rules for your clients ([[rule]]), grants to other tenants ([[grant]]), revocations
([[revocation]]) and 'owner_only_replies', as in the plan of the fabric. You need the certificate
of a client that the plan lists under 'administrators' of its tenant.";

/// Maximum time for each answer to a revocation.
const REVOKE_TIMEOUT: Duration = Duration::from_secs(30);

/// Arguments of `glocal tenant`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, subcommand_required = true, arg_required_else_help = true)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Shows the tenant's rules in force, as a file for 'apply'.
    #[command(after_help = "Examples:\n  glocal tenant show > rules.toml\n  glocal tenant show --json | jq .rules")]
    Show(Common),
    /// Shows the changes that a file would make; the exit code is 0 if there is no difference, otherwise 1.
    #[command(after_help = "Examples:\n  glocal tenant diff rules.toml")]
    Diff {
        /// File with the new rules.
        file: PathBuf,
        #[command(flatten)]
        common: Common,
    },
    /// Replaces the tenant's rules by those of a file.
    #[command(after_help = "\
Examples:
  glocal tenant apply rules.toml
  glocal tenant apply rules.toml --wait     fails unless every broker of the tenant confirms it
  glocal tenant apply rules.toml --json | jq .version

If another administrator has changed the rules since 'show', the file is refused because of its
line 'base'. Without this line, it replaces every version. Revocations can only be added.")]
    Apply {
        /// File with the new rules.
        file: PathBuf,
        #[command(flatten)]
        wait: WaitArgs,
        #[command(flatten)]
        common: Common,
    },
}

#[derive(Debug, clap::Args)]
struct Common {
    /// Maximum time for each answer, such as 1m; a number alone means seconds.
    #[arg(short, long, value_name = "DURATION", default_value = "15", value_parser = seconds)]
    timeout: Duration,
    /// Prints one JSON document.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Runs the command.
pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    let (common, file, applies, wait) = match args.command {
        Command::Show(common) => (common, None, false, WaitArgs::default()),
        Command::Diff { file, common } => (common, Some(file), false, WaitArgs::default()),
        Command::Apply { file, wait, common } => (common, Some(file), true, wait),
    };
    block_on(async move {
        let options = common.connect.options()?;
        let desk = Desk::open(options.clone(), common.timeout).await?;
        let reporter = if wait.wait.is_some() { Reporter::open(&options, wait).await? } else { None };
        let result = match file {
            Some(file) => desk.change(&file, applies, common.json).await,
            None => desk.show(common.json).await,
        };
        desk.close().await;
        let (code, version) = result?;
        if let Some(reporter) = reporter {
            reach::require(wait, version, reporter.pending(version).await.as_deref())?;
        }
        Ok(code)
    })
}

/// Adds a revocation to the administrator's own tenant. Returns the version of the bundle that has it.
pub(super) fn revoke(
    options: &ConnectOptions,
    tenant: &TenantId,
    revocation: impl FnOnce() -> Revocation,
) -> anyhow::Result<u64> {
    block_on(async {
        let desk = Desk::open(options.clone(), REVOKE_TIMEOUT).await?;
        anyhow::ensure!(desk.tenant == *tenant, "you can revoke only clients of '{}'", desk.tenant);
        let TenantAnswer { digest: base, mut part, .. } = desk.ask(None).await?;
        let revoked_at = now();
        part.revocations.push(revocation());
        let answer = desk.ask(Some(TenantChange { base, part })).await;
        desk.close().await;
        // A revocation covers the whole of its second, and would also hit the token that is made next.
        while now().0 <= revoked_at.0 {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Ok(answer?.version)
    })
}

/// Connection to the *re-signer*, the broker that signs administrators' changes into the fabric's rules.
enum Way {
    /// Requests over any broker of the tenant.
    Session(Client),
    /// Calls to the controller, which the tenant's edges need not reach.
    Port(Controller),
}

struct Desk {
    way: Way,
    tenant: TenantId,
    identity: Identity,
    timeout: Duration,
}

impl Desk {
    async fn open(options: ConnectOptions, timeout: Duration) -> anyhow::Result<Self> {
        let Some(identity) = options.identity.clone() else {
            return Err(usage(
                "requests are signed with a certificate's key",
                "pass --cert and --key, or use a context",
            ));
        };
        if let Ok(controller) = Controller::of(&options) {
            super::renewal::before_use(&options).await;
            let tenant = Chain::of(&options)?.name().tenant.clone();
            // A controller that is out of reach may still be at the end of an edge.
            let probe = controller.get::<serde_json::Value>(api::BROKERS).await;
            if !matches!(probe, Err(EnrollError::Unreachable { .. })) {
                return Ok(Self { way: Way::Port(Controller::of(&options)?), tenant, identity, timeout });
            }
        }
        let client = connect(options).await?;
        let tenant = TenantId::parse(&client.whoami().tenant)?;
        Ok(Self { way: Way::Session(client), tenant, identity, timeout })
    }

    async fn close(self) {
        if let Way::Session(client) = self.way {
            client.close().await;
        }
    }

    /// Returns the exit code, and the version of the bundle.
    async fn show(&self, json: bool) -> anyhow::Result<(ExitCode, u64)> {
        let answer = self.ask(None).await?;
        let part = &answer.part;
        let value = json!({
            "version": answer.version,
            "base": hex(&answer.digest),
            "owner_only_replies": part.owner_only_replies,
            "rules": rules_document(&part.rules),
            "grants": grants_document(&part.grants),
            "revocations": answer.revocations().count() as u64 + answer.left_out(),
        });
        Ok((output::print(json, &value, |out| out.raw(render_part(&answer).as_bytes()))?, answer.version))
    }

    /// Returns the exit code, and the version of the bundle afterwards.
    async fn change(&self, file: &Path, applies: bool, json: bool) -> anyhow::Result<(ExitCode, u64)> {
        let name = file.display().to_string();
        let text = read_plan_text(file)?;
        let (base, part, warnings) = parse_part(&text, &name)?;
        for warning in warnings {
            output::complain("warning", &warning.to_string());
        }
        warn_of_one_access(&part.rules);
        let held = self.ask(None).await?;
        // Only the tenant's own part is compared.
        let before = Section::new(self.tenant.clone(), [0; 32]).with_part(held.part.clone(), 0);
        let mut lines = Vec::new();
        diff::sections(&mut lines, &before, &before.with_part(part.clone(), 0));
        if part.revocations.iter().any(|one| !held.part.revocations.contains(one)) {
            output::complain(
                "warning",
                "brokers cannot tell if a revocation hits a certificate; compare region and client with the output of \
                 'glocal pki show', including their letter case. A revocation cannot be taken back",
            );
            output::complain("note", SCHEDULES_STAY);
        }
        let mut version = held.version;
        if applies && !lines.is_empty() {
            let has_fleet_rules = part.has_fleet_rules();
            if has_fleet_rules && !held.part.has_fleet_rules() {
                self.check_releases().await?;
            }
            let has_new_rules = part.rules != held.part.rules;
            version = self.ask(Some(TenantChange { base: base.unwrap_or(held.digest), part })).await?.version;
            if has_fleet_rules && has_new_rules {
                self.warn_of_enrolled().await;
            }
        }
        output::print(json, &json!({"version": version, "differences": lines}), |out| {
            out.lines(&lines)?;
            match (lines.is_empty(), applies) {
                (true, _) => out.line(&format!("no difference to version {version} of the bundle")),
                (false, true) => out.line(&format!("in force with version {version} of the bundle")),
                (false, false) => Ok(()),
            }
        })?;
        Ok((if applies || lines.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }, version))
    }

    /// Warns of enrolled clients that the rules in force do not confine. Only the controller has their list.
    async fn warn_of_enrolled(&self) {
        let Way::Port(controller) = &self.way else { return };
        let call = controller.get::<Vec<api::ClientInfo>>(api::CLIENTS);
        if let Ok(Ok(clients)) = tokio::time::timeout(self.timeout, call).await {
            warn_of_confinement(clients.iter(), "if these are devices, add a rule for them");
        } else {
            output::complain("note", "the clients were not checked; 'glocal clients --json' marks unconfined ones");
        }
    }

    /// Asks all brokers of the tenant if they know rules for fleets. On its own port, the controller checks that by itself.
    async fn check_releases(&self) -> anyhow::Result<()> {
        let Way::Session(client) = &self.way else { return Ok(()) };
        let mut desk = Inquirer::new(client.clone(), self.timeout).desk(None).await?;
        let Reach { brokers, cuts, .. } = desk.ask(None, Question::Brokers).await?;
        let answers =
            desk.ask_all::<Reach>(brokers.iter().map(|node| (node.clone(), Question::Brokers)).collect()).await;
        let knows =
            |answer: &Result<Reach, String>| answer.as_ref().is_ok_and(|reach| reach.extensions.contains(&FLEETS));
        let old = brokers.iter().zip(&answers).filter(|(_, answer)| !knows(answer)).map(|(node, _)| node);
        let away = cuts.iter().filter(|cut| cut.is_down).flat_map(|cut| &cut.behind);
        let Some(broker) = old.chain(away).next() else { return Ok(()) };
        let error = anyhow::anyhow!("{} has not confirmed that it knows rules for fleets", escape(broker.as_bytes()));
        Err(with_hint(error, "all brokers of the tenant must be upgraded, and in reach for its first such rule"))
    }

    /// Sends a signed request to the re-signer.
    async fn ask(&self, change: Option<TenantChange>) -> anyhow::Result<TenantAnswer> {
        let is_change = change.is_some();
        let mut signed = SignedRequest::new(self.identity.chain()?, &TenantRequest { at: now(), change })?;
        signed.signature = self.identity.sign(&signed.signed_bytes())?;
        let answer = match &self.way {
            Way::Session(client) => {
                let publish = Publish { class: Some(Class::Ctrl), ..Publish::new(TENANT_REQUESTS, signed.encode()?) };
                let reply =
                    client.request_with(publish, self.timeout).await.map_err(|error| advised(error, is_change))?;
                decode_answer(reply.payload())?
            }
            Way::Port(controller) => {
                let call = tokio::time::timeout(self.timeout, controller.post_bytes(api::TENANT, signed.encode()?));
                match call.await {
                    Err(_) | Ok(Err(EnrollError::NoAnswer { .. })) => {
                        return Err(advised(RequestError::Timeout, is_change));
                    }
                    Ok(answer) => decode_answer(&answer?)?,
                }
            }
        };
        answer.map_err(|refusal| anyhow::anyhow!("refused: {}", escape(refusal.as_bytes())))
    }
}

/// Warns if the rules confine a fleet only in reading, or only in writing.
fn warn_of_one_access(rules: &[AgentRule]) {
    let allows = || rules.iter().filter(|rule| !rule.deny);
    if !allows().any(AgentRule::is_for_fleet) {
        return;
    }
    for (write, access) in [(false, "read"), (true, "write")] {
        if !allows().any(|rule| rule.write == write) {
            let text = format!(
                "no allow rule has access = \"{access}\", so each device may {access} all names that no deny rule covers"
            );
            output::complain("warning", &text);
        }
    }
}

fn advised(error: RequestError, is_change: bool) -> anyhow::Error {
    if is_change && may_have_arrived(&error) {
        return outcome_unknown("the change", error, "'glocal tenant diff' with the same file shows if it is in force");
    }
    let error = match error {
        RequestError::NoResponders(_) => anyhow::anyhow!("no broker takes requests about this tenant's rules"),
        RequestError::Timeout => error.into(),
        other => return other.into(),
    };
    let hint = "the plan must list 'administrators' of the tenant and a 'resigner', usually the controller, that serves it; that broker must be up";
    with_hint(error, hint)
}
