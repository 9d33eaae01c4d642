//! `glocal forward`: parses the options, and gives the crate `glocal-forward` access to the user's contexts and
//! terminal.

mod database;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use glocal_client::{ConnectError, ConnectOptions, Denied, StreamError};
use glocal_core::name::{RawFilter, TenantId};
use glocal_forward::{Forward, Host, Prefix, Problem, Receiver};
use glocal_tenant::names;
use serde_json::Value;

use self::database::DatabaseArgs;
use crate::shared::connection::connect::{advised, may_follow_rekey};
use crate::shared::connection::context_store::{self, Store, saved_options};
use crate::shared::connection::{renewal, spare};
use crate::shared::messages::grants;
use crate::shared::messages::topic::{self, Topics};
use crate::shared::streams::home;
use crate::shared::terminal::failure::{hint_of, is_usage, usage, with_hint};
use crate::shared::terminal::output::{Out, complain};
use crate::shared::terminal::runtime::interrupted;

const EXAMPLES: &str = "\
Examples:
  glocal forward --from own --to partner --stream orders   into the tenant of the context 'partner'
  glocal forward --into beta --stream readings --filter 'readings.beta.>'
                                                           under a request grant of the tenant beta
  glocal forward --to partner --stream orders --prefix orders=acme.orders
                                                           'orders.new' arrives as 'acme.orders.new'
  glocal forward --to partner --stream orders --until-empty   exits when all messages have arrived
  glocal forward --stream readings --to postgresql://glocal@db.example/plant \\
    --database-ca ca.pem --database-password-file password   into the table glocal_messages
  glocal forward --stream readings --to 'postgresql://glocal@/plant?host=/run/postgresql'
                                                           the same, over a Unix socket

The receiver needs a stream that stores the forwarded subjects. A message stays in your stream until
the receiver has stored it. In an outage, the command waits indefinitely, and prints what it waits
for. If the receiver refuses a message while it stores others, that message becomes a dead letter:
'glocal stream dead' lists it, and 'glocal stream redrive' sends it again. 'glocal status' reports
stalls, losses and dead letters.

A database gets each message once, with the time when it was first stored. The command creates the
table and the view glocal_json. It waits while the database is unreachable, full or read-only.

The command renews both certificates, and uses the proxy of each context. Two instances may run at
once. The package has a service: systemctl enable --now glocal-forward@NAME

Exit codes: 0 stopped or done, 1 the consumer, a context or a file cannot be used, 2 wrong usage.
With --until-empty, also 1 after an interruption, or if a message was refused or may be missing.";

/// Minimum interval between two requests to the controller for new keys, while a broker refuses a certificate.
const REKEY_REQUEST_INTERVAL: Duration = Duration::from_secs(15);

/// Arguments of `glocal forward`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
#[command(group(clap::ArgGroup::new("receiver").required(true).multiple(true).args(["to", "into"])))]
pub(crate) struct Args {
    /// Stream to forward.
    #[arg(long, value_name = "NAME", value_parser = names::name)]
    stream: String,
    /// Context that reads the stream; the current one by default.
    #[arg(long, env = "GLOCAL_CONTEXT", value_name = "CONTEXT", value_parser = context_store::name)]
    from: Option<String>,
    /// Context that publishes at the receiver, that of --from by default; or a database, as
    /// postgresql://ROLE@HOST/DATABASE.
    #[arg(long, value_name = "CONTEXT|URL", value_parser = parse_receiver)]
    to: Option<To>,
    /// Tenant that receives the messages under its request grant; that of --to by default.
    #[arg(long, value_name = "TENANT", value_parser = TenantId::parse)]
    into: Option<TenantId>,
    /// Subjects to forward; repeat for more. The default is the whole stream.
    #[arg(long, value_name = "FILTER", value_parser = glocal_forward::filter)]
    filter: Vec<RawFilter>,
    /// Works as --filter, but takes an MQTT topic filter, such as 'readings/north/#'.
    #[arg(long, value_name = "TOPIC", value_parser = topic::filter)]
    topic: Vec<Topics>,
    /// Replaces the subject prefix OLD with NEW, in whole tokens. Either side may be empty.
    #[arg(long, value_name = "OLD=NEW", value_parser = Prefix::parse)]
    prefix: Option<Prefix>,
    /// Site that has the stream, or 'home'.
    #[arg(long, env = "GLOCAL_SITE", value_name = "SITE", value_parser = home::site)]
    site: Option<String>,
    /// Consumer that keeps the position; 'forward-' with the names of --to and --into by default, or 'forward-sql'.
    #[arg(long, value_name = "NAME", value_parser = names::name)]
    consumer: Option<String>,
    /// Changes the consumer if it exists with other filters, or for another purpose. It keeps its position.
    #[arg(long)]
    update: bool,
    /// Exits when no message is left.
    #[arg(long)]
    until_empty: bool,
    /// Prints the events as JSON on standard output: one object per line.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    database: DatabaseArgs,
}

/// Value of `--to`.
#[derive(Clone, Debug)]
enum To {
    Context(String),
    /// URL of a database. It is parsed later, because clap would print an invalid URL together with its password.
    Url(String),
}

/// Implementation of [`Host`] with the user's saved contexts and terminal.
struct Terminal {
    is_json: bool,
    /// Time of each context's last request to the controller for new keys.
    last_rekey_requests: RefCell<BTreeMap<String, Instant>>,
}

/// Runs the command.
pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    // With one thread, the two connections pass messages on without waking each other.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.context("cannot start the runtime")?;
    let terminal = Terminal { is_json: args.json, last_rekey_requests: RefCell::default() };
    let result = runtime.block_on(Box::pin(args.into_forward()?.run(&terminal, interrupted())));
    runtime.shutdown_background();
    Ok(if result.map_err(error_of)? { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn parse_receiver(text: &str) -> Result<To, String> {
    // No context name contains these characters, and every form of connection string contains one of them.
    if text.contains([':', '=']) { Ok(To::Url(text.to_owned())) } else { context_store::name(text).map(To::Context) }
}

impl Args {
    fn into_forward(self) -> anyhow::Result<Forward> {
        let no_context = || usage("no current context is set", "name the context that reads the stream with --from");
        // The name is read once, so that a later 'glocal context use' cannot change whose messages are forwarded.
        let from = match &self.from {
            Some(name) => name.clone(),
            None => Store::open()?.current()?.ok_or_else(no_context)?,
        };
        let receiver = match &self.to {
            Some(To::Url(url)) => self.database_receiver(url)?,
            Some(To::Context(context)) => self.tenant_receiver(&from, Some(context))?,
            None => self.tenant_receiver(&from, None)?,
        };
        Ok(Forward {
            from,
            stream: self.stream,
            site: self.site,
            filters: self.filter,
            topics: self.topic.into_iter().flat_map(|Topics(filters)| filters).collect(),
            receiver,
            consumer: self.consumer,
            may_update: self.update,
            until_empty: self.until_empty,
        })
    }

    fn tenant_receiver(&self, from: &str, context: Option<&str>) -> anyhow::Result<Receiver> {
        if self.database.is_given() {
            return Err(usage("the receiver is no database", "write --to postgresql://ROLE@HOST:PORT/DATABASE"));
        }
        if self.from.is_none() && self.into.is_none() && context == Some(from) {
            return Err(usage(
                format!("the receiver '{from}' is also the current context, which would read the stream"),
                "name the context that reads the stream with --from",
            ));
        }
        Ok(Receiver::Tenant {
            context: context.map(str::to_owned),
            into: self.into.clone(),
            prefix: self.prefix.clone(),
        })
    }

    fn database_receiver(&self, url: &str) -> anyhow::Result<Receiver> {
        if self.into.is_some() || self.prefix.is_some() {
            return Err(usage("--into and --prefix are for a tenant", "a database gets the messages unchanged"));
        }
        self.database.with_url(url).map(Receiver::Database)
    }
}

impl Terminal {
    /// Fetches the fabric's new keys in the background, if there was a rekey. A later attempt to connect uses them.
    fn follow_rekey(&self, context: &str, options: &ConnectOptions) {
        if self
            .last_rekey_requests
            .borrow()
            .get(context)
            .is_some_and(|last_request| last_request.elapsed() < REKEY_REQUEST_INTERVAL)
        {
            return;
        }
        self.last_rekey_requests.borrow_mut().insert(context.to_owned(), Instant::now());
        let options = options.clone();
        tokio::spawn(async move { renewal::after_rekey(&options).await });
    }
}

impl Host for Terminal {
    fn options(&self, context: &str) -> Result<ConnectOptions, Problem> {
        let options = Store::open().and_then(|store| saved_options(context, store.load(context)?));
        options.map(|options| spare::select(options, true)).map_err(|error| problem_of(&error))
    }

    fn keep_renewed(&self, options: ConnectOptions) {
        tokio::spawn(renewal::keep_renewed(options));
    }

    fn after_refusal<'h>(
        &'h self,
        context: &'h str,
        options: &'h ConnectOptions,
        error: ConnectError,
    ) -> Pin<Box<dyn Future<Output = Problem> + 'h>> {
        if may_follow_rekey(&error) {
            self.follow_rekey(context, options);
        }
        Box::pin(async move { problem_of(&advised(options, error).await) })
    }

    fn advice_on_store(&self, error: &StreamError) -> Option<&'static str> {
        home::advice(error)
    }

    fn advice_on_grant(&self, subject: &str, denied: &Denied) -> Option<String> {
        grants::refusal_hint(subject, denied)
    }

    fn tell(&self, kind: &str, line: &str, event: &Value) {
        if self.is_json {
            let mut out = Out::new();
            // Write errors are ignored, because forwarding must continue even if the reader of the events has exited.
            let _ = out.json(event).and_then(|()| out.flush());
            return;
        }
        complain(kind, line);
        if let Some(hint) = event.get("hint").and_then(Value::as_str) {
            complain("hint", hint);
        }
    }
}

fn problem_of(error: &anyhow::Error) -> Problem {
    Problem { cause: format!("{error:#}"), hint: hint_of(error).map(str::to_owned), is_usage: is_usage(error) }
}

fn error_of(problem: Problem) -> anyhow::Error {
    match problem.hint {
        Some(hint) if problem.is_usage => usage(problem.cause, hint),
        Some(hint) => with_hint(anyhow::anyhow!(problem.cause), hint),
        None => anyhow::anyhow!(problem.cause),
    }
}
