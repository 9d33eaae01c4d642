//! `glocal token`: creates, lists and deletes the tokens with which machines join.

use std::process::ExitCode;

use glocal_core::name::NodeId;
use glocal_enroll::api::{CreatedToken, NewToken, TokenInfo};
use glocal_enroll::{Chain, Token};
use glocal_fabric::apply::now;
use glocal_fabric::plan::node_name;

use crate::shared::control::actor::{Actor, Common};
use crate::shared::control::new_broker::{BrokerArgs, create_for_broker};
use crate::shared::control::tokens::{create_for_agent, delete_token, list, show_new};
use crate::shared::terminal::failure::usage;
use crate::shared::terminal::output::{self, Out, complain, counted};
use crate::shared::terminal::units;

const EXAMPLES: &str = "\
Examples:
  glocal token create --agent acme/plant/press-7              valid once, for an hour
  glocal token create --agent 'acme/plant/press-*' --uses 200 --ttl 7d
  glocal token create --broker plant/b1 --host b1.example --tenants acme
  glocal token create --broker plant/b1 --host b1.example --mqtt-port 8883 --site
                                                              a site, which stores during an outage
  glocal token create --broker ship/b1 --host ship.local --metered
                                                              a broker on a mobile or satellite link
  glocal token create --agent acme/plant/meter-7 --days 730   a device that cannot renew by itself
  glocal token list
  glocal token delete 3f9a1c07be42

Run 'glocal join' on the new machine, and paste the token.
A token is a password: whoever has it first can join.
On the controller's machine, you act as the operator. Elsewhere, or with --context, you act as an
administrator of your tenant.";

/// Arguments of `glocal token`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, subcommand_required = true, arg_required_else_help = true)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Creates a token, and prints it. For a broker, it also adds the broker and its edge to the fabric.
    #[command(after_help = EXAMPLES)]
    #[command(visible_alias = "add")]
    Create(Box<CreateArgs>),
    /// Lists tokens with their states, and the identities that joined with them.
    #[command(
        visible_alias = "ls",
        after_help = "Examples:\n  glocal token list\n  glocal token list --json | jq .enrolled"
    )]
    List(Common),
    /// Invalidates a token. Clients and brokers that joined with it stay, until you run 'glocal revoke'.
    #[command(visible_alias = "rm", after_help = "Examples:\n  glocal token delete 3f9a1c07be42")]
    Delete {
        /// Id from 'glocal token list', or the token itself.
        id: String,
        #[command(flatten)]
        common: Common,
    },
}

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("holder").required(true))]
struct CreateArgs {
    /// Name of the client. A final '*' becomes random letters.
    #[arg(long, visible_alias = "client", value_name = "TENANT/REGION/NAME", group = "holder", conflicts_with_all = ["hosts", "tenants", "via", "metered", "port", "nats_port", "nats_ws_port", "http_port", "mqtt_port", "single_port", "enroll_proxy_port", "is_site", "site_name", "stream_bytes", "cut_off"])]
    agent: Option<String>,
    /// Name of the broker. Its region is added if it is new.
    #[arg(long, value_name = "REGION/NAME", group = "holder", value_parser = node_name)]
    broker: Option<NodeId>,
    #[command(flatten)]
    of_broker: BrokerArgs,
    /// Number of clients that can join with it.
    #[arg(long, value_name = "N", default_value_t = 1)]
    uses: u32,
    /// Validity of the client's certificate and of its renewals, up to the plan's leaf_days_max; leaf_days by default.
    #[arg(long, value_name = "DAYS", conflicts_with = "broker", value_parser = units::token_validity_days)]
    days: Option<u32>,
    #[command(flatten)]
    common: Common,
}

/// Runs the command.
pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    match &args.command {
        Command::Create(args) if args.broker.is_some() => {}
        Command::Create(args) => args.common.change.wait.refuse()?,
        Command::List(common) | Command::Delete { common, .. } => common.change.wait.refuse()?,
    }
    match args.command {
        Command::Create(args) => show_new(&create(&args)?, args.common.json),
        Command::List(common) => show_list(&list(&common.actor()?)?, common.json),
        Command::Delete { id, common } => delete(&id, &common),
    }
}

fn create(args: &CreateArgs) -> anyhow::Result<CreatedToken> {
    if let Some(id) = &args.broker {
        let control = args.common.change.control()?.with(args.of_broker.cut_off.consent());
        return control.installation.as_owner(|| create_for_broker(&control, id, &args.of_broker, args.uses));
    }
    let agent = args.agent.clone().unwrap_or_default();
    let ttl_s = args.of_broker.ttl.as_secs();
    let actor = args.common.actor()?;
    let created =
        create_for_agent(&actor, NewToken { agent, uses: args.uses, ttl_s, days: args.days, chosen_names: false })?;
    if let Actor::Administrator(options) = &actor
        && Chain::of(options).is_ok_and(|chain| chain.ends().0 < now().0.saturating_add_unsigned(ttl_s))
    {
        complain("warning", "the token ends before its --ttl, together with your certificate");
    }
    Ok(created)
}

fn show_list(tokens: &[TokenInfo], json: bool) -> anyhow::Result<ExitCode> {
    let mut out = Out::new();
    if json {
        for info in tokens {
            out.json(&serde_json::to_value(info)?)?;
        }
        return out.finish();
    }
    let row = |info: &TokenInfo| {
        let kind = if info.purpose.broker { "broker" } else { "client" };
        let used = format!("{}/{}", info.enrolled.len(), info.uses);
        let by = info.by.as_deref().unwrap_or("operator");
        [&info.id, kind, &info.purpose.name, &info.state, &used, &info.expires, by].map(str::to_owned).to_vec()
    };
    out.table(&["ID", "KIND", "NAME", "STATE", "USED", "EXPIRES", "BY"], &tokens.iter().map(row).collect::<Vec<_>>())?;
    out.finish()
}

fn delete(id: &str, common: &Common) -> anyhow::Result<ExitCode> {
    let id = match id.parse::<Token>() {
        Ok(token) => token.secret.id(),
        Err(_) => id.to_owned(),
    };
    if id.is_empty() || !id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Err(usage("this is neither a token nor its id", "'glocal token list' shows the ids"));
    }
    let info = delete_token(&common.actor()?, &id)?;
    if info.purpose.broker && info.enrolled.is_empty() {
        let name = &info.purpose.name;
        complain("note", &format!("the plan still has {name}, and any site of it; see 'glocal fabric remove --help'"));
    }
    output::print(common.json, &serde_json::to_value(&info)?, |out| {
        out.line(&format!("token {id} for {} has ended", info.purpose.name))?;
        match info.enrolled.len() {
            0 => Ok(()),
            count => {
                out.line(&format!("it has issued {}, which only 'glocal revoke' ends", counted(count, "certificate")))
            }
        }
    })
}
