//! `glocal tenant`: shows and changes a tenant's rules, streams, buckets and consumers, as one tenant file. Changes of
//! the rules are signed by the tenant's administrator. Changes of the rest go to the tenant's home.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use glocal_core::access::bundle::AgentRule;
use glocal_core::text::hex;
use glocal_fabric::plan::render_part;
use glocal_fabric::safeguard::Consent;
use serde_json::json;

use self::change::{Change, Mode};
use crate::shared::connection::connect::{ConnectArgs, connect};
use crate::shared::control::consent::{ConsentArgs, CutOffArgs};
use crate::shared::control::controller::WaitArgs;
use crate::shared::control::desk::AdminSession;
use crate::shared::control::rules::{grants_document, rules_document};
use crate::shared::streams::home::Home;
use crate::shared::terminal::output::{self, Out};
use crate::shared::terminal::runtime::block_on;
use crate::shared::terminal::units::seconds;

mod cautions;
mod change;
mod confinement;
mod paths;
mod quarantine;
mod requests;
mod streams;
mod unwritable;

const EXAMPLES: &str = "\
Examples:
  glocal tenant example > acme.toml         a commented tenant file to start from
  glocal tenant apply acme.toml --dry-run   what the file would change
  glocal tenant apply acme.toml             applies it on all brokers
  glocal tenant show --streams              the current state, as a tenant file

The tenant file declares streams ([[stream]]), buckets ([[bucket]]) and consumers ([[consumer]]).
Their settings are named after the flags of their commands.
It also has rules for your clients ([[rule]]), grants to other tenants ([[grant]]), revocations
([[revocation]]), 'unlisted' and 'owner_only_replies', as in the fabric's plan. To change these, you
must be a client that the plan lists under the tenant's 'administrators'.

In place of a filter, a rule can name a 'stream' with a 'consumer', or a 'bucket'. The rule then
gives all permissions that an application needs to read or write there.";

/// Arguments of `glocal tenant`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, subcommand_required = true, arg_required_else_help = true)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Prints a commented tenant file to start from.
    #[command(after_help = "Examples:\n  glocal tenant example > acme.toml")]
    Example,
    /// Shows the tenant's current rules, as a file for 'apply'.
    #[command(after_help = "\
Examples:
  glocal tenant show > rules.toml
  glocal tenant show --streams > acme.toml
  glocal tenant show --json | jq .rules")]
    Show {
        /// Also shows the home's streams, buckets and consumers.
        #[arg(long)]
        streams: bool,
        #[command(flatten)]
        common: Common,
    },
    /// Shows the changes that a file would make; the exit code is 0 if there is no difference, otherwise 1.
    #[command(after_help = "Examples:\n  glocal tenant diff rules.toml")]
    Diff {
        /// File with the new rules.
        file: PathBuf,
        #[command(flatten)]
        common: Common,
    },
    /// Creates or changes the streams, buckets and consumers of a tenant file, and replaces the tenant's rules with the
    /// file's rules.
    #[command(after_help = "\
Examples:
  glocal tenant apply rules.toml
  glocal tenant apply rules.toml --wait     fails unless every broker and site confirms it
  glocal tenant apply rules.toml --json | jq .version

Streams, buckets, consumers and their settings stay if the file leaves them out. A file with only
streams, buckets and consumers leaves the rules unchanged.
If another administrator has changed the rules since 'show', the file's 'base' is out of date, and
the file is refused. Without 'base', the file replaces any version. Revocations can only be added.")]
    Apply {
        /// File with the new rules.
        file: PathBuf,
        /// Checks the file and shows the changes, without applying them.
        #[arg(long, conflicts_with = "wait")]
        dry_run: bool,
        /// Does not ask before a change that can delete messages, or that widens who may read or write.
        #[arg(short, long)]
        yes: bool,
        #[command(flatten)]
        consent: ConsentArgs,
        #[command(flatten)]
        cut_off: CutOffArgs,
        #[command(flatten)]
        wait: WaitArgs,
        #[command(flatten)]
        common: Common,
    },
}

#[derive(Debug, clap::Args)]
struct Common {
    /// Maximum time to wait for each response, such as 1m; a number alone means seconds.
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
    let consent = match &args.command {
        Command::Apply { consent, cut_off, .. } => cut_off.added_to(consent.consent()),
        _ => Consent::default(),
    };
    let (common, file, mode, wait) = match args.command {
        Command::Example => {
            let mut out = Out::new();
            out.raw(glocal_tenant::EXAMPLE.as_bytes())?;
            return out.finish();
        }
        Command::Show { streams, common } => return block_on(show(&common, streams)),
        Command::Diff { file, common } => (common, file, Mode::Diff, WaitArgs::default()),
        Command::Apply { file, dry_run: true, wait, common, .. } => (common, file, Mode::DryRun, wait),
        Command::Apply { file, yes, wait, common, .. } => (common, file, Mode::Apply { is_confirmed: yes }, wait),
    };
    let options = common.connect.options()?;
    let change = Change { options: &options, timeout: common.timeout, mode, wait, json: common.json, consent };
    block_on(Box::pin(change.run(&file)))
}

async fn show(common: &Common, with_streams: bool) -> anyhow::Result<ExitCode> {
    let options = common.connect.options()?;
    let session = AdminSession::open(options.clone(), common.timeout).await?;
    let response = session.ask(None).await;
    session.close().await;
    let response = response?;
    let part = &response.part;
    let mut text = render_part(&response);
    let mut value = json!({
        "version": response.version,
        "base": hex(&response.digest),
        "owner_only_replies": part.owner_only_replies,
        "unlisted": if AgentRule::are_closed(&part.rules) { "deny" } else { "allow" },
        "confine_sites": part.rules.iter().any(AgentRule::is_confinement_marker),
        "rules": rules_document(&part.rules),
        "grants": grants_document(&part.grants),
        "revocations": response.revocations().count() as u64 + response.left_out(),
    });
    if with_streams {
        let home = Home::new(connect(options.clone()).await?, common.timeout, common.json);
        let held = streams::read(&home, None).await;
        home.client.close().await;
        let held = cautions::explain_lock_out(&options, common.timeout, held).await?;
        let tables = streams::render(&held);
        add_tables(&mut value, &tables)?;
        text.push_str(&tables);
    }
    output::print(common.json, &value, |out| out.raw(text.as_bytes()))
}

/// Adds the streams, buckets and consumers of the TOML text `tables` to a JSON object.
fn add_tables(document: &mut serde_json::Value, tables: &str) -> anyhow::Result<()> {
    let mut parsed: toml::Table = tables.parse()?;
    // In JSON, `deliveries` is a number, or absent.
    let consumers = parsed.get_mut("consumer").and_then(toml::Value::as_array_mut);
    for consumer in consumers.into_iter().flatten().filter_map(toml::Value::as_table_mut) {
        consumer.retain(|key, value| key != "deliveries" || value.is_integer());
    }
    for (key, table) in [("streams", "stream"), ("buckets", "bucket"), ("consumers", "consumer")] {
        let entries = match parsed.get(table) {
            Some(entries) => json!(entries),
            None => json!([]),
        };
        if let Some(members) = document.as_object_mut() {
            members.insert(key.to_owned(), entries);
        }
    }
    Ok(())
}
