//! `glocal join`: uses a token to enrol this machine in a fabric, as a broker or as a client.

use std::io::IsTerminal as _;
use std::process::ExitCode;

use glocal_client::dial::Proxy;
use glocal_devices::Forms;
use glocal_enroll::{Applicant, Token};

use crate::shared::connection::forms::FormArgs;
use crate::shared::connection::http_proxy::ProxyArgs;
use crate::shared::connection::retry::patiently;
use crate::shared::connection::{context_store, keys};
use crate::shared::machine::installation::DirArgs;
use crate::shared::terminal::failure::usage;
use crate::shared::terminal::output::{complain, note};
use crate::shared::terminal::runtime::block_on;

mod agent;
mod broker;
mod checks;

/// Largest input with a token, in bytes. The token may be part of an email.
const TOKEN_INPUT_BYTES_MAX: u64 = 64 * 1024;

const EXAMPLES: &str = "\
Examples:
  glocal join                                      asks for the line from 'glocal token create'
  glocal join < token.txt
  glocal join --name press --json | jq .cert
  glocal join --form pkcs12                        also writes key stores for Java
  glocal join --remote-status                      a site whose status and log the hub may read
  glocal join --proxy http://ward@proxy.internal:3128 --proxy-password-file FILE

A client's token gives a context, and PEM files for NATS libraries. A broker's token starts a
broker: the service, if you are root and have the package, otherwise in the foreground or with
--detach. The private key is made here, and never leaves this machine.
It warns if renewals cannot reach the controller, or if a broker can reach a peer neither over UDP
nor over TCP.
HTTPS_PROXY and NO_PROXY are the defaults of --proxy and --no-proxy. The proxy is saved, and its
password goes into a private file.
You can repeat the command: after a failure it continues, and afterwards it only starts the broker.";

/// Arguments of `glocal join`.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// The token, or a text that contains it; '-' reads that from standard input. Prefer the default, because your
    /// shell's history and sudo keep an argument.
    #[arg(allow_hyphen_values = true, default_value = "-", value_parser = first_word)]
    token: String,
    /// Further words of the text. They cannot begin with a hyphen, because they would then include all later flags.
    #[arg(hide = true)]
    words: Vec<String>,
    /// Name of a client's context; the client's name by default.
    #[arg(long, value_name = "CONTEXT", value_parser = context_store::name)]
    name: Option<String>,
    #[command(flatten)]
    forms: FormArgs,
    #[command(flatten)]
    installation: DirArgs,
    /// Lets the hub's operator read this broker's status and log, which name the clients of all its tenants.
    #[arg(long)]
    remote_status: bool,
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
    let forms = args
        .forms
        .read()
        .map_err(|error| usage(error.to_string(), "correct --password-file; the token is not used"))?;
    // A machine that has joined needs no controller to start again.
    if let Ok(installation) = args.installation.installation()
        && broker::has_joined(&installation, &id)
    {
        reject_client_flags(&forms)?;
        return broker::start(&installation, &args, false, &[]);
    }
    if let Ok(keys) = keys::Keys::open()
        && let Some(stored) = keys.find(&id, args.name.as_deref())?
    {
        reject_broker_flags(&args)?;
        return agent::show_again(&stored, &args, &forms);
    }

    let saved = || args.installation.installation().ok().as_ref().and_then(broker::saved_proxy);
    let proxy = args.proxy.for_join(&token.controller, saved)?;
    let applicant = block_on(patiently(|| Applicant::through(token.clone(), proxy.as_ref())))?;
    if applicant.purpose().broker {
        reject_client_flags(&forms)?;
        return broker::join(&applicant, &id, &args, proxy.as_ref());
    }
    reject_broker_flags(&args)?;
    agent::join(&applicant, &id, &args, &forms, proxy.as_ref())
}

fn reject_broker_flags(args: &Args) -> anyhow::Result<()> {
    if !args.remote_status {
        return Ok(());
    }
    Err(usage("--remote-status is for brokers, and this is a client's token", "run the same command without it"))
}

fn reject_client_flags(forms: &Forms) -> anyhow::Result<()> {
    if forms.is_empty() {
        return Ok(());
    }
    Err(usage("--form is for clients, and this is a broker's token", "run the same command without --form"))
}

/// Returns a warning if the proxy flags have no effect, because the command does not change the existing `file`.
fn unsaved_proxy_warning(args: &Args, saved: Option<&Proxy>, file: &str, is_repeated: bool) -> Option<String> {
    if args.proxy.contradicts(saved) {
        return Some(format!("--proxy is not saved, because {file} exists; set the key proxy there"));
    }
    if args.proxy.has_other_exceptions(saved) {
        return Some(format!("--no-proxy is not saved, because {file} exists; set the key no_proxy there"));
    }
    let warning = format!(
        "this password is not saved, because {file} exists; write it to the file that its proxy_password_file names"
    );
    if is_repeated && args.proxy.has_password() { Some(warning) } else { None }
}

/// Prints the warnings of the checks. They are not errors, because the machine has already joined.
fn warn(warnings: &[String]) {
    for warning in warnings {
        complain("warning", warning);
    }
}

fn read_token(argument: &str) -> anyhow::Result<Token> {
    let mut text = argument.to_owned();
    if argument == "-" && std::io::stdin().is_terminal() {
        note("Paste the token that 'glocal token create' has printed, and press Enter:");
        text.clear();
        std::io::stdin().read_line(&mut text)?;
    } else if argument == "-" {
        let bytes = glocal_files::read_start(&mut std::io::stdin(), TOKEN_INPUT_BYTES_MAX)?;
        // A token is ASCII, so the encoding of the text around it need not be known.
        text = glocal_core::text::decode_lossy(&bytes).text;
    }
    text.parse().map_err(|error: glocal_enroll::TokenError| {
        usage(error.to_string(), "'glocal token create' prints a token; 'glocal join < FILE' reads one from a file")
    })
}
