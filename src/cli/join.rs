//! `glocal join`: makes this machine a broker or an agent of a fabric.

use std::io::Read as _;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use glocal_client::dial::{DialError, Proxy};
use glocal_core::limits::TOKEN_INPUT_BYTES_MAX;
use glocal_enroll::{Applicant, EnrollError, Token};

use super::connect::block_on;
use super::failure::with_hint;
use super::http_proxy::ProxyArgs;
use super::output::complain;
use super::site::SiteArgs;
use super::{context, usage};

mod agent;
mod broker;
mod checks;
pub(super) mod keys;
mod turn;

const EXAMPLES: &str = "\
Examples:
  glocal join glocal1,hq.example:32020,…           the line from 'glocal token create'
  glocal join - < token.txt                        keeps the token out of the list of processes
  glocal join TOKEN --name press --json | jq .cert
  glocal join TOKEN --proxy http://ward@proxy.internal:3128 --proxy-password-file FILE

An agent's token gives a context, and PEM files for NATS libraries. A broker's token starts a broker: the service, if you are root
and have the package, otherwise in the foreground or with --detach. The private key is made here, and never leaves this machine.
It warns if renewals cannot reach the controller, or if a broker can reach a peer neither over UDP nor over TCP.
HTTPS_PROXY and NO_PROXY are the defaults of --proxy and --no-proxy. The proxy is saved, and its password goes into a private file.
You can repeat the command: after a failure it continues, and afterwards it only starts the broker.";

/// Time for which a controller may be out of reach.
const PATIENCE: Duration = Duration::from_secs(60);
/// The same for one that answers, but is not ready. It waits up to a minute after its start.
const NOT_READY_PATIENCE: Duration = Duration::from_secs(90);
const PAUSE: Duration = Duration::from_millis(500);

/// Arguments of `glocal join`.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// The token, a text that contains it, or '-' to read that from standard input.
    #[arg(allow_hyphen_values = true, value_parser = first_word)]
    token: String,
    /// Further words of the text. They cannot begin with a hyphen, because they would then include all later flags.
    #[arg(hide = true)]
    words: Vec<String>,
    /// Name of an agent's context; the agent's name by default.
    #[arg(long, value_name = "CONTEXT", value_parser = context::name)]
    name: Option<String>,
    #[command(flatten)]
    site: SiteArgs,
    /// Only writes the files of a broker.
    #[arg(long)]
    no_start: bool,
    /// Leaves a broker in the background, until 'glocal stop'. Its log is 'broker.log' in its directory.
    #[arg(long, conflicts_with = "no_start")]
    detach: bool,
    /// Prints one JSON document.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    proxy: ProxyArgs,
}

impl std::fmt::Debug for Args {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Args").field("name", &self.name).finish_non_exhaustive()
    }
}

/// Accepts a pasted item of a list, such as `- TOKEN`, but no misspelt flag.
fn first_word(text: &str) -> Result<String, &'static str> {
    let is_flag = text.starts_with('-') && text != "-" && !text.contains("glocal1");
    if is_flag { Err("this is neither a flag nor a token") } else { Ok(text.to_owned()) }
}

/// Runs the command.
pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    let text = [std::slice::from_ref(&args.token), &args.words].concat().join(" ");
    let token = read_token(&text)?;
    let id = token.secret.id();
    // A machine that has joined needs no controller to start again.
    if let Ok(site) = args.site.site()
        && broker::has_joined(&site, &id)
    {
        return broker::start(&site, &args, false, &[]);
    }
    if let Ok(keys) = keys::Keys::open()
        && let Some(stored) = keys.find(&id, args.name.as_deref())?
    {
        return agent::show_again(&stored, &args);
    }

    let saved = || args.site.site().ok().as_ref().and_then(broker::saved_proxy);
    let proxy = args.proxy.for_join(&token.controller, saved)?;
    let applicant = block_on(patiently(|| Applicant::through(token.clone(), proxy.as_ref())))?;
    let join = if applicant.purpose().broker { broker::join } else { agent::join };
    join(&applicant, &id, &args, proxy.as_ref())
}

/// Returns a warning if the flags of the proxy have no effect, because the command does not change `file`.
fn unsaved_proxy(args: &Args, saved: Option<&Proxy>, file: &str, is_repeated: bool) -> Option<String> {
    if args.proxy.contradicts(saved) {
        return Some(format!("--proxy is not saved, because {file} exists; set the key proxy there"));
    }
    if args.proxy.has_other_exceptions(saved) {
        return Some(format!("--no-proxy is not saved, because {file} exists; set the key no_proxy there"));
    }
    let warning = format!(
        "this password is not saved, because {file} exists; write it to the file that its proxy_password_file names"
    );
    (is_repeated && args.proxy.has_password()).then_some(warning)
}

/// Prints the warnings of the checks. The machine has joined, so they are no errors.
fn warn(warnings: &[String]) {
    for warning in warnings {
        complain("warning", warning);
    }
}

fn read_token(argument: &str) -> anyhow::Result<Token> {
    let mut text = argument.to_owned();
    if argument == "-" {
        let mut bytes = Vec::new();
        std::io::stdin().take(TOKEN_INPUT_BYTES_MAX).read_to_end(&mut bytes)?;
        // A token is ASCII, so the encoding of the text around it need not be known.
        let decoded = glocal_core::text::decode(&bytes);
        text = decoded.map_or_else(|_| String::from_utf8_lossy(&bytes).into_owned(), |decoded| decoded.text);
    }
    text.parse().map_err(|error: glocal_enroll::TokenError| {
        usage(error.to_string(), "'glocal token create' prints a token; 'glocal join - < FILE' reads one from a file")
    })
}

/// Repeats a call while the controller is out of reach, and says so.
async fn patiently<T, F: Future<Output = Result<T, EnrollError>>>(call: impl Fn() -> F) -> anyhow::Result<T> {
    repeat(call, PATIENCE).await
}

/// Repeats a call while the controller answers that it is not ready. One that is out of reach is an error at once.
pub(super) async fn when_ready<T, F: Future<Output = Result<T, EnrollError>>>(
    call: impl Fn() -> F,
) -> anyhow::Result<T> {
    repeat(call, Duration::ZERO).await
}

async fn repeat<T, F: Future<Output = Result<T, EnrollError>>>(
    call: impl Fn() -> F,
    out_of_reach: Duration,
) -> anyhow::Result<T> {
    let began = Instant::now();
    let mut told = String::new();
    loop {
        let error = match call().await {
            Ok(value) => return Ok(value),
            Err(error) => error,
        };
        let patience = if matches!(error, EnrollError::NotReady(_)) { NOT_READY_PATIENCE } else { out_of_reach };
        let is_lasting = !error.is_transient() || error.obstacle().is_some_and(DialError::is_lasting);
        if is_lasting || began.elapsed() > patience {
            return Err(advised(error));
        }
        if told != error.to_string() {
            told = error.to_string();
            complain("note", &format!("{told}; trying for {} s", patience.as_secs()));
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Adds the next step to an error of a call to the controller.
fn advised(error: EnrollError) -> anyhow::Error {
    let hint = match &error {
        _ if error.obstacle().is_some_and(DialError::is_of_proxy) => {
            "a join takes --proxy http://USER@HOST:PORT with --proxy-password-file FILE, or --proxy none; other commands use the \
             proxy in 'glocal context show'"
        }
        EnrollError::Unreachable { address, .. } if glocal_fabric::plan::loopback(address.host()).is_some() => {
            "check that the controller runs; with a loopback address, it must be on this machine"
        }
        EnrollError::Unreachable { .. } => {
            "check that the controller runs, that this is its address, and that a firewall lets TCP pass to this port; behind a \
             proxy, join with --proxy URL"
        }
        EnrollError::NoAnswer { .. } | EnrollError::NotReady(_) => "run the same command again",
        EnrollError::Untrusted { .. } => {
            "another server or fabric may be at this address, or a proxy that ends TLS; a token from before a rekey fails like this, too"
        }
        _ => return error.into(),
    };
    with_hint(error.into(), hint)
}
