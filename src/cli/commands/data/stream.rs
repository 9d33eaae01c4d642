//! `glocal stream`: stored messages and work queues.
//!
//! A tenant's commands are requests of the JetStream API. Any broker routes them to the tenant's *home*, the broker
//! that stores its streams, or to a *site*, an additional store. An operator's commands use the broker's Unix socket.

use std::process::ExitCode;

use crate::shared::streams::home::Remote;

mod cell;
mod check;
pub(crate) mod confirm;
mod consumer;
mod create;
mod damage;
mod dead;
mod delete;
pub(crate) mod filters;
mod get;
pub(crate) mod operate;
mod pipe;
mod pull;
mod put;
pub(crate) mod quarantine;
mod report;
pub(crate) mod schedules;
mod worker;

const EXAMPLES: &str = "\
Examples:
  glocal stream create orders --queue         a work queue on 'orders' and 'orders.>'
  glocal stream put orders.new 'one coffee'   returns when the message is on disk
  glocal stream pull orders --ack             takes one message and acknowledges it
  glocal stream dead orders                   lists the messages that the workers gave up on
  glocal stream redrive orders                puts them back into the queue
  glocal stream list --site plant             the streams of a site

A tenant's streams are stored at its home: one broker, or a cell of brokers. A site has streams of
its own, which keep working during an outage. The commands work from any broker.";

/// Arguments of `glocal stream`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, subcommand_required = true, arg_required_else_help = true)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Box<Command>,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Creates or changes a stream, a work queue, a mirror, a source or a consumer.
    #[command(visible_alias = "add")]
    Create(Remote<create::Args>),
    /// Stores messages, now or at a later time.
    Put(Remote<put::Args>),
    /// Prints stored messages without changing them.
    #[command(visible_alias = "view")]
    Get(Remote<get::Args>),
    /// Takes messages from a consumer, as a worker does.
    Pull(Remote<pull::Args>),
    /// Lists the streams of your tenant.
    #[command(visible_alias = "ls")]
    List(Remote<report::List>),
    /// Shows a stream, its consumers and the state of its replication.
    Info(Remote<report::Info>),
    /// Lists the pending and the recurring schedules.
    Schedules(Remote<schedules::Args>),
    /// Lists the dead letters of a consumer.
    Dead(Remote<dead::Dead>),
    /// Delivers dead letters again.
    Redrive(Remote<dead::Redrive>),
    /// Moves a consumer to another message.
    Seek(Remote<consumer::Seek>),
    /// Pauses or resumes the deliveries of a consumer.
    Pause(Remote<consumer::Pause>),
    /// Deletes many messages of a stream.
    Purge(Remote<delete::Purge>),
    /// Deletes a stream, a consumer or one message.
    #[command(visible_aliases = ["rm", "del"])]
    Delete(Remote<delete::Delete>),
    /// Shows the usage and the quotas of your tenant.
    Usage(Remote<report::Usage>),
    /// Shows the backlog of every stream and consumer of your tenant.
    Metrics(Remote<report::Metrics>),
    /// For operators: verifies the store of a home, and names damaged and missing rows.
    Check(check::Args),
    /// For operators: writes the streams of a tenant to an encrypted file.
    Export(operate::Export),
    /// For operators: restores the streams of a tenant from such a file.
    Import(operate::Import),
    /// For operators: lets a home continue without the streams of a lost store.
    Confirm(confirm::Args),
    /// For operators: replaces the key of a tenant, or the master key.
    Rotate(operate::Rotate),
    /// For operators: deletes the keys and all streams of a tenant.
    Erase(operate::Erase),
    /// For operators: prepares the PostgreSQL database of a cell.
    Init(cell::Init),
    /// For operators: lets another broker of the cell take over.
    Handover(cell::Handover),
}

/// Runs the command.
pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    match *args.command {
        Command::Create(remote) => remote.run(create::run),
        Command::Put(remote) => remote.run(put::run),
        Command::Get(remote) => remote.reconnecting(get::Args::follows).run(get::run),
        Command::Pull(remote) => remote.reconnecting(pull::Args::follows).run(pull::run),
        Command::List(remote) => remote.run(report::list),
        Command::Info(remote) => remote.run(report::info),
        Command::Schedules(remote) => remote.run(schedules::run),
        Command::Dead(remote) => remote.run(dead::list),
        Command::Redrive(remote) => remote.run(dead::redrive),
        Command::Seek(remote) => remote.run(consumer::seek),
        Command::Pause(remote) => remote.run(consumer::pause),
        Command::Purge(remote) => remote.run(delete::purge),
        Command::Delete(remote) => remote.run(delete::delete),
        Command::Usage(remote) => remote.run(report::usage),
        Command::Metrics(remote) => remote.run(report::metrics),
        Command::Check(args) => check::run(args),
        Command::Export(args) => operate::export(args),
        Command::Import(args) => operate::import(args),
        Command::Confirm(args) => confirm::run(args),
        Command::Rotate(args) => operate::rotate(args),
        Command::Erase(args) => operate::erase(args),
        Command::Init(args) => cell::init(args),
        Command::Handover(args) => cell::handover(args),
    }
}
