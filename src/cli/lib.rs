//! The command line. `commands` has one module for each subcommand, and `shared` has the code that several of them use.
//! Both only parse, prompt and print; the work is in other crates.
//!
//! The exit codes are 0 (success), 1 (refused or failed) and 2 (usage error). A command prints one `error: …` line on
//! standard error for each error, optionally followed by a `hint: …` line. If the reader of standard output closes the
//! pipe, the command exits without an error. Commands never print keys or secrets, except new tokens and the one-time
//! key for a broker's dashboard.
#![allow(rustdoc::invalid_html_tags, reason = "comments of arguments are their help, in which <name> is a placeholder")]

use std::process::ExitCode;

use clap::builder::styling::{AnsiColor, Styles};
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};

use crate::commands::data::{archive, forward, kv, object, reply, request, seal, stream};
use crate::commands::first_hour::{demo, dev, init, join, publish, start, status, stop, subscribe, token};
use crate::commands::identity::{clients, context, enrol, renew, tenant, usage_report, whoami};
use crate::commands::migration::{migrate, proxy};
#[cfg(feature = "bench")]
use crate::commands::on_call::bench;
use crate::commands::on_call::{disconnect, edges, page, routes, sessions, top, trace};
use crate::commands::operators::{backup, check, fabric, pki, reload, revoke, run};
use crate::commands::shell::completions;
use crate::shared::connection::used_context;
use crate::shared::machine::report;
use crate::shared::streams::home;
use crate::shared::terminal::{failure, first_process, output, secret_arguments};

mod commands;
mod effects;
mod help;
pub mod limits;
mod shared;
mod tips;

const STYLES: Styles = Styles::styled()
    .header(AnsiColor::Green.on_default().bold())
    .usage(AnsiColor::Green.on_default().bold())
    .literal(AnsiColor::Cyan.on_default().bold())
    .placeholder(AnsiColor::Cyan.on_default());

const EXAMPLES: &str = "\
Try it:
  glocal demo                              run a small fabric, and watch it refuse attacks
  glocal dev                               run a throwaway fabric for your own NATS or MQTT program
  glocal init                              create a fabric, and run its first broker
  glocal sub 'orders.>'                    in a second terminal
  glocal pub orders.new 'hello'            in a third
  glocal help pub                          the options of a command, with examples

Exit codes: 0 ok, 1 refused or failed, 2 wrong usage.";

/// One fabric, many organisations: federated message brokers with mutual TLS.
#[derive(Debug, Parser)]
#[command(name = "glocal", version, styles = STYLES, after_help = EXAMPLES, max_term_width = 100)]
#[command(subcommand_required = true, arg_required_else_help = true, propagate_version = true)]
pub(crate) struct Cli {
    /// Prints more log lines on standard error; repeat for more.
    #[arg(short, long, global = true, action = clap::ArgAction::Count, display_order = 1000)]
    verbose: u8,

    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Creates a fabric with its first broker, and starts the broker.
    Init(init::Args),
    /// Creates, lists and deletes the tokens with which brokers and clients join.
    Token(token::Args),
    /// Joins this machine to a fabric as a broker or a client, with a token.
    Join(join::Args),
    /// Starts this machine's broker again.
    Start(start::Args),
    /// Stops this machine's broker.
    Stop(stop::Args),
    /// Renews the certificates of your contexts, or of a device's folder.
    Renew(renew::Args),
    /// Enrols a list of devices, each into its own folder, and renews their certificates.
    #[command(alias = "enroll")]
    Enrol(enrol::Args),
    /// Lists the enrolled clients, and when their certificates expire.
    Clients(clients::Args),
    /// Shows what each tenant has sent, received and stored in a month or a range of days.
    Usage(usage_report::Args),
    /// Revokes the certificates of a client or a broker.
    Revoke(revoke::Args),
    /// Saves the keys, the configuration and the streams of a running broker.
    Backup(backup::save::Args),
    /// Verifies a backup, and restores its broker on an empty machine.
    Restore(backup::restore::Args),
    /// Runs a broker from its configuration.
    Run(run::Args),
    /// Checks a broker's configuration without opening ports.
    Check(check::Args),
    /// Changes tenants, brokers and edges, by command or from a plan.
    Fabric(fabric::Args),
    /// Issues, shows and verifies single certificates.
    Pki(pki::Args),
    /// Publishes messages.
    #[command(visible_alias = "publish")]
    Pub(publish::Args),
    /// Subscribes and prints messages.
    #[command(visible_alias = "subscribe")]
    Sub(subscribe::Args),
    /// Sends a request and prints the replies.
    #[command(visible_alias = "req")]
    Request(request::Args),
    /// Replies to requests.
    Reply(reply::Args),
    /// Signs a file, and encrypts it for its recipients.
    Seal(seal::SealArgs),
    /// Decrypts a sealed file, and verifies its sender.
    Open(seal::OpenArgs),
    /// Stores messages and runs work queues.
    #[command(visible_alias = "str")]
    Stream(stream::Args),
    /// Stores, reads and watches values in key-value buckets.
    Kv(kv::Args),
    /// Stores and reads files of any size.
    #[command(visible_alias = "obj")]
    Object(object::Args),
    /// Sends the messages of a stream to another organisation, or into PostgreSQL.
    Forward(forward::Args),
    /// Exports your tenant's streams and buckets to files that other tools can read.
    #[command(after_help = archive::EXPORT_EXAMPLES)]
    Export(home::Remote<archive::Args>),
    /// Imports the files of 'glocal export' into your tenant.
    #[command(after_help = archive::IMPORT_EXAMPLES)]
    Import(home::Remote<archive::Args>),
    /// Moves the streams, buckets and consumers of a NATS account into your tenant.
    #[command(after_help = migrate::EXAMPLES)]
    Migrate(home::Remote<migrate::Args>),
    /// Opens MQTT or NATS ports for devices and applications that cannot use a certificate.
    Proxy(Box<proxy::Args>),
    /// Shows and changes the rules of your tenant, if you are its administrator.
    Tenant(tenant::Args),
    /// Shows the identity that the broker derives from this certificate.
    Whoami(whoami::Args),
    /// Saves connection settings under a name.
    #[command(visible_alias = "ctx")]
    Context(context::Args),
    /// Starts a fabric on this machine and demonstrates it.
    Demo(demo::Args),
    /// Runs a throwaway fabric for development and tests, with ports that need no login.
    Dev(dev::Args),
    /// Shows the status of a running broker.
    #[command(after_help = status::EXAMPLES)]
    Status(status::StatusArgs),
    /// Shows the edges of a running broker: state, cost, tenants and queues.
    #[command(after_help = edges::EXAMPLES)]
    Edges(report::Args),
    /// Shows the routes of a running broker to all other brokers.
    #[command(after_help = routes::EXAMPLES)]
    Routes(report::Args),
    /// Lists the busiest tenants, clients and sessions.
    Sessions(sessions::Args),
    /// Shows the busiest tenants, clients and sessions live.
    Top(top::Args),
    /// Closes one session, or deletes a client's stored MQTT sessions.
    Disconnect(disconnect::Args),
    /// Shows the path that a message would take and where it stops, without sending it.
    Trace(trace::Args),
    /// Prints the address of a broker's dashboard, with a one-time key.
    #[command(visible_alias = "dashboard")]
    Page(page::Args),
    /// Reloads the configuration and the bundle of a running broker.
    Reload(reload::Args),
    /// Generates load and measures the performance of a fabric.
    #[cfg(feature = "bench")]
    Bench(bench::Args),
    /// Prints a completion script for a shell.
    Completions(completions::Args),
    /// Writes the manual pages.
    Man(completions::ManArgs),
}

/// Returns the definition of the command line.
fn command(version: &'static str) -> clap::Command {
    help::grouped(Cli::command().version(version))
}

/// Parses the command line and runs the subcommand.
#[must_use]
pub fn main(version: &'static str) -> ExitCode {
    let parse = |matches| {
        secret_arguments::hide(&matches);
        output::set_on_closed_pipe(effects::on_closed_pipe(&matches));
        Cli::from_arg_matches(&matches)
    };
    let cli = match command(version).try_get_matches_from(secret_arguments::command_line()).and_then(parse) {
        Ok(cli) => cli,
        Err(error) => {
            let error = tips::add(error, &command(version), &Vec::from_iter(std::env::args_os().skip(1)));
            // clap returns help and version as errors, but they are successes.
            let code = if error.use_stderr() { 2 } else { 0 };
            let priority = glocal_node::ops::telemetry::journal::prefix(tracing::Level::ERROR);
            if error.use_stderr() && !priority.is_empty() {
                let text = error.render().to_string();
                text.lines()
                    .filter(|line| !line.is_empty())
                    .for_each(|line| output::note(&format!("{priority}{line}")));
            } else {
                // A closed standard output is not an error.
                let _ = error.print();
            }
            return ExitCode::from(code);
        }
    };
    // A broker configures its own log, and handles its own signals.
    if !matches!(cli.command, Command::Run(_)) {
        log_to_stderr(cli.verbose);
        first_process::exit_on_signals();
    }
    match dispatch(cli.command) {
        Ok(code) => code,
        Err(error) => {
            let code = failure::report(&error);
            used_context::explain(&error);
            code
        }
    }
}

fn dispatch(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Init(args) => init::run(args),
        Command::Token(args) => token::run(args),
        Command::Join(args) => join::run(args),
        Command::Start(args) => start::run(&args),
        Command::Stop(args) => stop::run(&args),
        Command::Renew(args) => renew::run(args),
        Command::Enrol(args) => enrol::run(&args),
        Command::Clients(args) => clients::run(&args),
        Command::Revoke(args) => revoke::run(args),
        Command::Backup(args) => backup::save::run(&args),
        Command::Restore(args) => backup::restore::run(&args),
        Command::Run(args) => run::run(args),
        Command::Check(args) => check::run(args),
        Command::Fabric(args) => fabric::run(args),
        Command::Pki(args) => pki::run(args),
        Command::Pub(args) => publish::run(args),
        Command::Sub(args) => subscribe::run(args),
        Command::Request(args) => request::run(args),
        Command::Reply(args) => reply::run(args),
        Command::Seal(args) => seal::seal(&args),
        Command::Open(args) => seal::open(&args),
        Command::Stream(args) => stream::run(args),
        Command::Kv(args) => kv::run(args),
        Command::Object(args) => object::run(args),
        Command::Forward(args) => forward::run(args),
        Command::Export(args) => {
            args.reconnecting(|_| true).run(async |home, args| Box::pin(archive::export(home, args)).await)
        }
        Command::Import(args) => {
            args.reconnecting(|_| true).run(async |home, args| Box::pin(archive::import(home, args)).await)
        }
        Command::Migrate(args) => migrate::run(args),
        Command::Usage(args) => usage_report::run(&args),
        Command::Proxy(args) => proxy::run(*args),
        Command::Tenant(args) => tenant::run(args),
        Command::Whoami(args) => whoami::run(&args),
        Command::Context(args) => context::run(args),
        Command::Demo(args) => demo::run(args),
        Command::Dev(args) => dev::run(&args),
        Command::Status(args) => status::run_status(args),
        Command::Edges(args) => edges::run(args),
        Command::Routes(args) => routes::run(args),
        Command::Sessions(args) => sessions::run(args),
        Command::Top(args) => top::run(args),
        Command::Disconnect(args) => disconnect::run(args),
        Command::Trace(args) => trace::run(args),
        Command::Page(args) => page::run(args),
        Command::Reload(args) => reload::run(args),
        #[cfg(feature = "bench")]
        Command::Bench(args) => bench::run(args),
        Command::Completions(args) => completions::run(&args),
        Command::Man(args) => completions::man(&args),
    }
}

/// Logs to standard error: warnings, more with `-v`. `GLOCAL_LOG` overrides this with the filter syntax of `tracing`.
fn log_to_stderr(verbose: u8) {
    let level = match verbose {
        0 => "warn",
        1 => "info",
        2 => "debug",
        _ => "trace",
    };
    let filter = std::env::var("GLOCAL_LOG")
        .ok()
        .and_then(|text| tracing_subscriber::EnvFilter::try_new(text).ok())
        .unwrap_or_else(|| tracing_subscriber::EnvFilter::new(level));
    // This fails only if a log is already configured, which is sufficient.
    let _ = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(|| glocal_node::ops::telemetry::journal::Stderr)
        .with_ansi(std::io::IsTerminal::is_terminal(&std::io::stderr()))
        .with_target(false)
        .try_init();
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Cli, clap::Error> {
        Cli::try_parse_from(line.split_whitespace())
    }

    #[test]
    fn the_definition_is_sound() {
        Cli::command().debug_assert();
    }

    #[test]
    fn own_commands_have_examples_in_their_help() {
        let mut command = Cli::command();
        for name in [
            "init",
            "token",
            "join",
            "start",
            "stop",
            "renew",
            "enrol",
            "clients",
            "revoke",
            "backup",
            "restore",
            "pub",
            "sub",
            "request",
            "reply",
            "seal",
            "open",
            "forward",
            "migrate",
            "proxy",
            "tenant",
            "whoami",
            "context",
            "page",
            "reload",
            "sessions",
            "top",
            "disconnect",
            "trace",
            "bench",
            "completions",
            "man",
        ] {
            let help = command.find_subcommand_mut(name).unwrap().render_long_help().to_string();
            assert!(help.contains("Examples:"), "{name}: {help}");
        }
        let groups = command
            .get_subcommands_mut()
            .filter(|group| ["bench", "stream", "kv", "object"].contains(&group.get_name()));
        for mode in groups.flat_map(|group| group.get_subcommands_mut()).filter(|mode| mode.get_name() != "help") {
            let help = mode.render_long_help().to_string();
            assert!(help.contains("Examples:"), "{help}");
        }
    }

    #[test]
    fn messaging_commands_parse() {
        for line in [
            "glocal pub a.b hello",
            "glocal publish a.b hello --class bulk --header K=V --header X=Y --ack",
            "glocal pub a.b --lines --raw --rate 100/s --ttl 500ms --connect-timeout 5s",
            "glocal pub a.b msg-{{n}} --count 10",
            "glocal pub a.b --file payload.bin --reply r.s",
            "glocal sub a.> b.* --count 3 --json --timeout 2.5 --ready-file /tmp/r",
            "glocal sub a.> --queue workers --raw -vv",
            "glocal request a.b hi --timeout 1 --replies 2",
            "glocal reply a.b pong --queue q --count 1",
            "glocal reply a.b --echo",
            "glocal reply a.b --command cat",
            "glocal pub a.b hello --to lab/anna --to bob.pem",
            "glocal sub a.b --open --from anna.pem --signed-by ca.pem",
            "glocal stream get s --from 7 --open --signed-by anna.pem",
            "glocal seal a.b --to lab/anna",
            "glocal open a.b --from anna.pem --json",
            "glocal whoami --json --server tls://h:1,quic://h:2 --root r --cert c --key k",
            "glocal context add dev --server h:1 --root r --cert c --key k --use",
            "glocal context validate --connect",
            "glocal forward --from own --to partner --stream orders --prefix orders=acme.orders",
            "glocal forward --stream readings --to postgresql://glocal@db/plant --database-ca ca.pem",
            "glocal forward --into beta --stream readings --filter readings.beta.> --site plant --until-empty",
            "glocal tenant show --json --timeout 3",
            "glocal tenant apply rules.toml --server h:1",
            "glocal bench pub --rate 100/s --duration 2 --size 64KiB",
            "glocal bench sub a.> --count 3 --json",
            "glocal bench pair --to b --size 16 --size 1KiB --broker-pid x=1",
            "glocal bench request --subject a.b --in-flight 4 --protocol nats",
            "glocal bench flood-and-victim --context a --to b --flood c:d --flood e --flood-class bulk",
            "glocal bench connect -n 5 --concurrency 2 --protocol nats",
            "glocal bench idle --sessions 5 --pid 1",
            "glocal completions bash",
            "glocal man /tmp/x",
        ] {
            parse(line).unwrap_or_else(|error| panic!("{line}: {error}"));
        }
    }

    #[test]
    fn wrong_usage_is_refused() {
        for line in [
            "glocal",
            "glocal nosuch",
            "glocal pub",
            "glocal pub a b --file f",
            "glocal pub a --lines --count 2",
            "glocal pub a b --raw",
            "glocal pub a b --class urgent",
            "glocal pub a b --header novalue",
            "glocal pub a b --rate 0",
            "glocal sub",
            "glocal sub a --json --raw",
            "glocal sub a --timeout -1",
            "glocal reply a",
            "glocal reply a x --echo",
            "glocal sub a --from anna.pem",
            "glocal stream get s --signed-by anna.pem",
            "glocal stream get s --open --from anna.pem",
            "glocal seal a",
            "glocal whoami --cert c",
            "glocal stream info a.b",
            "glocal stream put a b --in 1s --every 1s",
            "glocal stream put a b --at tomorrow",
            "glocal stream put a b --schedule c",
            "glocal stream pull a --ack --nak",
            "glocal stream pull a --ack --delay 1s",
            "glocal stream purge a --before 0",
            "glocal stream purge a --subject=",
            "glocal forward --stream a",
            "glocal forward --to b --stream a --filter $JS.>",
            "glocal forward --to b --stream a --prefix a=_INBOX",
            "glocal kv create a.b",
            "glocal kv create a --history 65",
            "glocal kv put a k v --create --revision 1",
            "glocal kv delete a",
            "glocal kv delete a k --bucket",
            "glocal kv watch a --new --from 1",
            "glocal object create a --history 2",
            "glocal object delete a",
            "glocal bench",
            "glocal bench pub --size 15",
            "glocal bench flood-and-victim --flood a:../b",
            "glocal bench request --rate 1 --in-flight 2",
            "glocal bench connect --protocol amqp",
            "glocal bench connect --concurrency 1025",
            "glocal bench idle --sessions 50001",
            "glocal bench pub --count 100000001",
            "glocal context add ../x --server h:1 --root r",
        ] {
            let error = parse(line).expect_err(line);
            assert!(error.exit_code() == 2, "{line}");
        }
    }
}
