//! `glocal migrate`: moves the streams and consumers of a NATS account into the caller's tenant.

mod report;
mod server;

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::anyhow;
use glocal_client::{ErrorKind, StreamError};
use glocal_migrate::{MigrateError, Migration, Selection};

use self::report::Progress;
use self::server::ServerArgs;
use crate::shared::streams::home::{Home, Remote};
use crate::shared::terminal::failure::with_hint;
use crate::shared::terminal::output::{complain, counted, note};
use crate::shared::terminal::runtime::interrupted;

pub(crate) const EXAMPLES: &str = "\
Examples:
  glocal migrate nats://old.example --dry-run      refused and changed settings, and the quota
  glocal migrate nats://old.example --follow       copies while clients work, until Ctrl-C
  glocal migrate nats://old.example                with clients stopped: verifies, opens the streams
  glocal migrate tls://old.example --nats-creds app.creds --skip LOGS

Use the context of one of the tenant's administrators. The command deletes and acknowledges nothing
on the NATS server. Streams stay closed to clients until a run without --follow has finished. Run
the same command again after an interruption.";

/// Pause between two passes of `--follow`, and before a retry.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Time without progress after which a run without `--follow` gives up.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Arguments of `glocal migrate`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Lists the settings and the state that would be refused or changed, and the quota that is needed.
    #[arg(long, conflicts_with = "follow")]
    dry_run: bool,
    /// Keeps copying new messages until Ctrl-C, and leaves the streams closed to clients.
    #[arg(long)]
    follow: bool,
    /// Moves only this stream; may be repeated. A bucket is KV_<name>, an object store OBJ_<name>.
    #[arg(long, value_name = "NAME")]
    stream: Vec<String>,
    /// Leaves this stream out; may be repeated.
    #[arg(long, value_name = "NAME", conflicts_with = "stream")]
    skip: Vec<String>,
    #[command(flatten)]
    server: ServerArgs,
}

/// Runs the command.
pub(crate) fn run(args: Remote<Args>) -> anyhow::Result<ExitCode> {
    args.reconnecting(|args| !args.dry_run).run(async |home, args| Box::pin(migrate(home, args)).await)
}

async fn migrate(home: &Home, args: Args) -> anyhow::Result<ExitCode> {
    let mut server = args.server.server(home.timeout)?;
    server.extends_timeout = home.streams.is_patient();
    // Name the target, because each 'glocal join' changes the current context, so it may not be the expected tenant.
    if !home.json {
        note(&format!("target: the tenant {}", home.client.whoami().tenant));
    }
    let selection = Selection { only: args.stream, skipped: args.skip };
    let progress = Progress::new();
    let shown = progress.clone();
    let mut migration =
        Migration::new(server, &home.client, home.streams.clone(), selection, move |event| shown.show(event));
    let mut plan = migration.plan().await.map_err(|error| add_hint(home, error))?;
    if args.dry_run {
        let surveyed = migration.survey(&mut plan).await;
        progress.clear();
        surveyed.map_err(|error| add_hint(home, error))?;
        report::print_plan(&plan, home.json)?;
        return report::ensure_possible(&plan).map(|()| ExitCode::SUCCESS);
    }
    report::print_notes(&plan);
    report::ensure_possible(&plan)?;

    let work = async {
        if args.follow {
            follow(&mut migration, &progress).await.map(|()| Vec::new())
        } else {
            retry_during_outages(&mut migration, Some(TIMEOUT), Migration::finish).await
        }
    };
    let moved = tokio::select! {
        moved = work => Some(moved),
        () = interrupted() => None,
    };
    progress.clear();
    let copied = migration.copied();
    match moved {
        Some(moved) => {
            let moved = moved.map_err(|error| add_hint(home, error))?;
            // An error of this request is ignored, because the streams have already moved.
            let closed = migration.closed().await.unwrap_or_default();
            report::print_final_result(&moved, &closed, home.json)
        }
        None if args.follow => report::print_follow_result(copied, home.json),
        None => Err(with_hint(anyhow!("interrupted"), "run the same command again; it continues where it stopped")),
    }
}

/// Copies new messages in a loop. Returns only with an error.
async fn follow(migration: &mut Migration, progress: &Progress) -> Result<(), MigrateError> {
    retry_during_outages(migration, None, Migration::catch_up).await?;
    progress.clear();
    note(&format!(
        "caught up after {}. To switch: stop the clients, end this command, and run it without --follow",
        counted(migration.copied(), "message")
    ));
    loop {
        tokio::time::sleep(RETRY_INTERVAL).await;
        retry_during_outages(migration, None, Migration::catch_up).await?;
    }
}

/// Retries a call during outages of either server. Gives up if the call has made no progress for `patience`.
async fn retry_during_outages<T>(
    migration: &mut Migration,
    patience: Option<Duration>,
    mut call: impl AsyncFnMut(&mut Migration) -> Result<T, MigrateError>,
) -> Result<T, MigrateError> {
    let mut failing_since: Option<Instant> = None;
    loop {
        let copied = migration.copied();
        let error = match call(migration).await {
            Err(error) if error.is_outage() => error,
            Ok(result) if failing_since.is_some() => {
                complain("note", "both sides answer again");
                return Ok(result);
            }
            result => return result,
        };
        let is_new = failing_since.is_none() || migration.copied() > copied;
        let since = match failing_since {
            Some(since) if !is_new => since,
            _ => Instant::now(),
        };
        failing_since = Some(since);
        if patience.is_some_and(|patience| since.elapsed() > patience) {
            return Err(error);
        }
        if is_new {
            complain("warning", &format!("{:#}; trying again", anyhow::Error::new(error)));
        }
        migration.reset();
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Adds a hint for the user to an error.
fn add_hint(home: &Home, error: MigrateError) -> anyhow::Error {
    let hint = match error {
        MigrateError::Store { about, source } => return refused(home, &about, *source),
        MigrateError::Connection(_) | MigrateError::Interrupted(_) | MigrateError::PullEnded(_) => {
            "check its address and its log. A new run continues where this one stopped"
        }
        MigrateError::NoGreeting => "check its address; a server with 'handshake_first' needs --nats-tls-first",
        MigrateError::TooLong { .. } => {
            "check that the address is that of a nats-server, and delete the streams, consumers or schedules that it no longer needs"
        }
        MigrateError::TooLargeForLink { .. } => report::LINK_LIMIT_HINT,
        MigrateError::LinkLost(_) => "check the logs of both servers, and run this against the one that has the stream",
        MigrateError::Tls(_) => {
            "pass the server's CA or its self-signed certificate as --nats-ca, and a client certificate that it \
             accepts as --nats-cert and --nats-key"
        }
        MigrateError::NoTls => "use nats:// without the TLS flags, or turn on TLS at the server",
        MigrateError::Login(_) => "check --nats-user and --nats-password-file, --nats-token-file, or --nats-creds",
        MigrateError::Refused(_) => {
            "the user must be allowed to publish to '$JS.API.>', and to subscribe to '_INBOX.>'"
        }
        MigrateError::NoJetStream => "check the account of this user, and --nats-domain",
        MigrateError::UnknownStream(_) => "--dry-run without --stream and --skip lists the streams",
        MigrateError::Message { .. } => {
            "delete this message on the NATS server, or --skip the stream; then run this again. Only max_payload can be raised"
        }
        MigrateError::InUse(_) => {
            "stop the clients of the NATS server and run this again, or use --follow until you can"
        }
        MigrateError::Differs { .. } => "delete the copy with 'glocal stream delete', and run this again",
        MigrateError::Api { .. } | MigrateError::Malformed(_) => return error.into(),
    };
    with_hint(error.into(), hint)
}

fn refused(home: &Home, about: &str, error: StreamError) -> anyhow::Error {
    let hint = match error.kind() {
        Some(ErrorKind::NotPermitted) => {
            "use the context of a client among the tenant's 'administrators', who may read and write all subjects of the streams"
        }
        Some(ErrorKind::BadRequest) => "delete the message that the error names, or --skip the stream",
        Some(ErrorKind::ResourceLimits) => {
            "ask the operator to raise the tenant's stream_bytes, and run this again; the streams stay closed until then"
        }
        _ => return home.advised(about, error),
    };
    with_hint(anyhow!("{about}: {error}"), hint)
}
