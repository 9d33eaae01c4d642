//! `glocal forward`: moves the messages of a stream to another tenant, in any fabric. It is a client with two connections, each
//! with its saved settings (*context*).
//!
//! The [`source`] pulls from a durable consumer, the [`route`] decides what crosses, and the [`target`] publishes it. Source and target
//! work at the same time, with a bounded [`queue`] between them. A message is acknowledged only after the receiver's confirmation. The
//! command stores nothing itself: the consumer has its position, and the receiver's stream recognises a repeated message by its id.

use std::pin::pin;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context as _;
use glocal_core::name::{RawFilter, TenantId};

use self::consumer::Wanted;
use self::end::End;
use self::log::Log;
use self::queue::Queue;
use self::route::{Prefix, Route};
use self::source::Source;
use self::target::Target;
use super::context_store::{self, Store};
use super::runtime::interrupted;
use super::topic::{self, Topics};
use super::{stream, usage};

mod consumer;
mod end;
mod life;
mod log;
mod losses;
mod queue;
mod refusal;
mod repeats;
mod route;
mod source;
mod target;

const EXAMPLES: &str = "\
Examples:
  glocal forward --from own --to partner --stream orders     into the tenant of the context 'partner'
  glocal forward --into beta --stream readings --filter 'readings.beta.>'
                                                             under a request grant of the tenant beta
  glocal forward --to partner --stream orders --prefix orders=acme.orders
                                                             'orders.new' arrives as 'acme.orders.new'
  glocal forward --to partner --stream orders --until-empty  ends when all messages have arrived

The receiver needs a stream for the names. A message stays in your stream until the receiver has
stored it. In a cut, or after a refusal, the command waits without a limit, and says for what. A
message that is too large for the receiver becomes a dead letter: see 'glocal stream dead'.

The command renews both certificates, and uses the proxy of each context. Two copies may run at
once. The package has a service: systemctl enable --now glocal-forward@NAME

Exit codes: 0 stopped or done, 1 the consumer or a context cannot be used, 2 wrong usage. With
--until-empty also 1 if it was interrupted, has made a dead letter, or may have missed a message.";

/// Longest wait for open confirmations after a signal, and then for the broker to take the acknowledgements.
const FAREWELL: Duration = Duration::from_secs(2);

/// Arguments of `glocal forward`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
#[command(group(clap::ArgGroup::new("receiver").required(true).multiple(true).args(["to", "into"])))]
pub(crate) struct Args {
    /// Stream to forward.
    #[arg(long, value_name = "NAME", value_parser = stream::name)]
    stream: String,
    /// Context that reads the stream; the current one by default.
    #[arg(long, env = "GLOCAL_CONTEXT", value_name = "CONTEXT", value_parser = context_store::name)]
    from: Option<String>,
    /// Context that publishes at the receiver; that of --from by default.
    #[arg(long, value_name = "CONTEXT", value_parser = context_store::name)]
    to: Option<String>,
    /// Tenant that receives the messages under its request grant; that of --to by default.
    #[arg(long, value_name = "TENANT", value_parser = TenantId::parse)]
    into: Option<TenantId>,
    /// Subjects to forward; repeat for more. The default is all of the stream.
    #[arg(long, value_name = "FILTER", value_parser = route::filter)]
    filter: Vec<RawFilter>,
    /// Works as --filter, in the form of MQTT, such as 'readings/north/#'.
    #[arg(long, value_name = "TOPIC", value_parser = topic::filter)]
    topic: Vec<Topics>,
    /// Replaces the first tokens of the names that begin with OLD. Either side may be empty.
    #[arg(long, value_name = "OLD=NEW", value_parser = Prefix::parse)]
    prefix: Option<Prefix>,
    /// Site that has the stream, or 'home'.
    #[arg(long, env = "GLOCAL_SITE", value_name = "SITE", value_parser = stream::site)]
    site: Option<String>,
    /// Consumer that keeps the position; 'forward-' with the names of --to and --into by default.
    #[arg(long, value_name = "NAME", value_parser = stream::name)]
    consumer: Option<String>,
    /// Changes the consumer if it exists with other filters, or for another purpose. It keeps its position.
    #[arg(long)]
    update: bool,
    /// Ends when no message is left.
    #[arg(long)]
    until_empty: bool,
    /// Prints the events as JSON on standard output: one object per line.
    #[arg(long)]
    json: bool,
}

/// Runs the command.
pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    // With one thread, the two connections pass messages on without waking each other.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.context("cannot start the runtime")?;
    let result = runtime.block_on(Box::pin(forward(args)));
    runtime.shutdown_background();
    result
}

async fn forward(mut args: Args) -> anyhow::Result<ExitCode> {
    let log = Log::new(args.json);
    let (from, to) = ends(&args, &log)?;
    let mistaken = log.warn_of_topics(&args.filter);
    args.filter.extend(std::mem::take(&mut args.topic).into_iter().flat_map(|Topics(filters)| filters));
    let wanted = Wanted { mistaken, ..wanted(&args, &to) };
    let route = Route { stream: args.stream, filters: args.filter, prefix: args.prefix };
    let queue = Queue::default();
    let mut source = Source::new(&from, &to, &route, wanted, &queue, &log);
    let mut target = Target::new(&to, &queue, &log);

    let mut is_unfinished = false;
    let mut sending = pin!(target.run());
    let result = tokio::select! {
        result = source.run(args.until_empty) => result,
        () = interrupted() => {
            is_unfinished = true;
            Ok(())
        }
        never = &mut sending => match never {},
        never = log.show_progress() => match never {},
    };
    tokio::select! {
        _ = tokio::time::timeout(FAREWELL, queue.emptied()) => {}
        never = &mut sending => match never {},
    }
    tokio::join!(from.leave(FAREWELL), to.leave(FAREWELL));
    result?;
    log.stopped(queue.len());
    let has_failed = args.until_empty && (is_unfinished || log.has_losses());
    Ok(if has_failed { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

/// Returns both ends, and begins to renew their certificates.
fn ends<'l>(args: &Args, log: &'l Log) -> anyhow::Result<(End<'l>, End<'l>)> {
    let no_context = || usage("no current context is set", "name the context that reads the stream with --from");
    // The name is read once, so that a later 'glocal context use' does not change what crosses.
    let own = match &args.from {
        Some(name) => name.clone(),
        None => Store::open()?.current()?.ok_or_else(no_context)?,
    };
    let other = args.to.as_ref().unwrap_or(&own);
    if args.from.is_none() && args.into.is_none() && *other == own {
        return Err(usage(
            format!("the receiver '{own}' is also the current context, which would read the stream"),
            "name the context that reads the stream with --from",
        ));
    }
    let from = End::source(&own, log)?;
    let to = End::receiver(other, args.into.clone(), log)?;
    if args.prefix.is_none() && from.place().is_same(&to.place()) {
        return Err(usage(
            format!("the receiver is the stream's own tenant, {}", from.place().tenant),
            "check --from, --to and --into; within a tenant, 'glocal stream create --source' copies a stream",
        ));
    }
    from.keep_renewed()?;
    if *other != own {
        to.keep_renewed()?;
    }
    Ok((from, to))
}

fn wanted(args: &Args, to: &End<'_>) -> Wanted {
    let parts = [Some("forward"), args.to.as_deref(), args.into.as_ref().map(TenantId::as_str)];
    let default_name = parts.into_iter().flatten().collect::<Vec<_>>().join("-");
    let renaming = args.prefix.as_ref().map(|prefix| format!(" with the prefix {prefix}")).unwrap_or_default();
    Wanted {
        stream: args.stream.clone(),
        site: args.site.clone(),
        name: args.consumer.clone().unwrap_or(default_name),
        is_named: args.consumer.is_some(),
        prefix: args.prefix.clone(),
        used_in: None,
        mistaken: None,
        filters: args.filter.iter().map(|filter| filter.as_str().to_owned()).collect(),
        purpose: format!("forwards to tenant {}{renaming}", to.place().tenant),
        may_update: args.update,
    }
}
