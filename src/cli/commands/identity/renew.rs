//! `glocal renew`: renews the client certificates of saved connections (*contexts*), and of the folders of devices.

use std::fmt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use glocal_client::ConnectOptions;
use glocal_core::name::HostPort;
use glocal_devices::{renewal_options, update_forms};
use glocal_enroll::{Chain, Controller, Renewal, renew, renew_at, renew_or_check};
use glocal_fabric::inspect::date;
use serde_json::json;

use crate::shared::connection::context_store::{self, Store, saved_options};
use crate::shared::connection::keys::{CERTIFICATE, KEY, Keys, ROOT};
use crate::shared::connection::renewal::{RENEWAL_TIMEOUT, keep_renewed};
use crate::shared::connection::retry::when_ready;
use crate::shared::connection::{forms, spare};
use crate::shared::control::ports;
use crate::shared::terminal::failure::{self, usage};
use crate::shared::terminal::output::{Out, complain, escape, note};
use crate::shared::terminal::runtime::{block_on, interrupted};

const EXAMPLES: &str = "\
Examples:
  glocal renew                  renews the certificates of all your contexts that are due
  glocal renew --watch          keeps running, and renews each in time
  glocal renew press --force    renews one now
  glocal renew --folder press-7 renews the folder of a device
  glocal renew --controller hub.example:32020
                                renews now, after the hub has moved and lost its old address

Without a name or --folder, the command also renews the current directory, if that is a folder from
'glocal enrol'.
A certificate is due after two thirds of its lifetime, and can be renewed until 90 days after its
end. Key and names stay. Files from --form, such as agent.p12, are updated, too.
After 'glocal fabric rekey', it is renewed early, and root.pem follows the fabric's root.
It is also renewed early if the hub has a new address.
A context from 'glocal join' also gets the current brokers of its region.
Brokers and other commands renew by themselves. The package has a timer:
  systemctl enable --now glocal-renew@USER.timer

Exit codes: 0 no renewal has failed, 1 one has, 2 wrong usage.";

/// Interval at which `--watch` checks for new contexts.
const RESCAN_INTERVAL: Duration = Duration::from_secs(3_600);

/// Arguments of `glocal renew`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// Contexts to renew; all by default.
    #[arg(value_name = "CONTEXT", value_parser = context_store::name)]
    names: Vec<String>,
    /// Folder of a device to renew, with root.pem, agent.pem and agent.key; repeat for more.
    #[arg(long, value_name = "DIR")]
    folder: Vec<PathBuf>,
    /// Keeps running, and renews each certificate when it is due.
    #[arg(long)]
    watch: bool,
    /// Also renews certificates that are not due.
    #[arg(long)]
    force: bool,
    /// Renews now at this address of the controller, for a client that has missed a move of the hub.
    #[arg(long, value_name = "HOST:PORT", value_parser = ports::address)]
    controller: Option<HostPort>,
    /// Prints one JSON object per context or folder.
    #[arg(long)]
    json: bool,
}

/// Owner of a certificate.
enum Holder {
    Context(String),
    /// The folder of a device, as `glocal enrol` makes it.
    Folder(PathBuf),
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Context(name) => f.write_str(name),
            Self::Folder(path) => f.write_str(&escape(path.as_os_str().as_encoded_bytes())),
        }
    }
}

/// Runs the command.
pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    let holders = args.holders()?;
    if holders.is_empty() && !args.watch {
        let hint = "'glocal join' makes one; for a device of 'glocal enrol', run this in its folder, or give --folder";
        return Err(usage("there is no context", hint));
    }
    block_on(async {
        let mut out = Out::new();
        let mut has_failed = false;
        for holder in holders {
            let result = match &holder {
                Holder::Context(name) => renew_context(name, &args).await,
                Holder::Folder(path) => renew_folder(path, &args).await,
            };
            let is_demanded = args.force && args.names_holders();
            has_failed |= result.is_err() || (is_demanded && matches!(result, Ok(Renewal::NotRenewable)));
            print_result(&mut out, &holder, &result, args.json)?;
        }
        if args.watch {
            note("watching; Ctrl-C ends this");
            tokio::select! {
                () = interrupted() => return Ok(ExitCode::SUCCESS),
                error = watch(&args) => return error,
            }
        }
        Ok(if has_failed { ExitCode::FAILURE } else { ExitCode::SUCCESS })
    })
}

impl Args {
    fn names_holders(&self) -> bool {
        !self.names.is_empty() || !self.folder.is_empty()
    }

    fn holders(&self) -> anyhow::Result<Vec<Holder>> {
        let (names, folders) = if self.names_holders() {
            (self.names.clone(), self.folder.clone())
        } else {
            let store = Store::open()?;
            let names = store.names()?;
            let here = folder_here(&store, &names);
            (names, Vec::from_iter(here))
        };
        Ok(names.into_iter().map(Holder::Context).chain(folders.into_iter().map(Holder::Folder)).collect())
    }
}

/// Returns the current directory if it holds the files of a device, and these files belong to none of the named
/// contexts.
fn folder_here(store: &Store, names: &[String]) -> Option<PathBuf> {
    let here = std::env::current_dir().ok()?;
    let certificate = here.join(CERTIFICATE).canonicalize().ok()?;
    let certificate_of = |name: &String| store.load(name).ok()?.cert?.canonicalize().ok();
    let is_of_context = names.iter().filter_map(certificate_of).any(|other| other == certificate);
    let is_complete = [ROOT, KEY].iter().all(|name| here.join(name).exists());
    if is_complete && !is_of_context { Some(here) } else { None }
}

/// Keeps each certificate renewed. Dropping `tasks` cancels them, so each round starts with the current contexts.
async fn watch(args: &Args) -> anyhow::Result<ExitCode> {
    loop {
        let mut tasks = tokio::task::JoinSet::new();
        for holder in args.holders()? {
            let options = match &holder {
                Holder::Context(name) => options_of(name).ok().map(|options| spare::select(options, true)),
                Holder::Folder(path) => renewal_options(path).ok(),
            };
            if let Some(options) = options {
                tasks.spawn(keep_renewed(options));
            }
        }
        tokio::time::sleep(RESCAN_INTERVAL).await;
    }
}

fn options_of(name: &str) -> anyhow::Result<ConnectOptions> {
    saved_options(name, Store::open()?.load(name)?)
}

async fn renew_folder(path: &Path, args: &Args) -> anyhow::Result<Renewal> {
    let options = renewal_options(path)?;
    // Load the key now. Otherwise a lost key would be noticed only when the renewal is due.
    options.tls()?;
    let renewal = renew_when_ready(&options, args).await?;
    update_forms(path)?;
    Ok(renewal)
}

async fn renew_when_ready(options: &ConnectOptions, args: &Args) -> anyhow::Result<Renewal> {
    // Without this warning, a daily job that cannot renew would look healthy until the certificate is due.
    let warn = |obstacle| {
        if !args.force {
            let advice = "if the hub has moved, pass its new address as --controller";
            complain("warning", &format!("a renewal would fail now: {obstacle}; {advice}"));
        }
    };
    let attempt = || async {
        if let Some(address) = &args.controller
            && Controller::of(options).is_ok()
        {
            return renew_at(address.clone(), options).await.map(Renewal::Renewed);
        }
        match renew_or_check(options, warn).await? {
            Renewal::NotDue(_) | Renewal::Waiting(_) if args.force => renew(options).await.map(Renewal::Renewed),
            other => Ok(other),
        }
    };
    when_ready(attempt).await
}

async fn renew_context(name: &str, args: &Args) -> anyhow::Result<Renewal> {
    let saved = options_of(name)?;
    let options = spare::select(saved.clone(), args.force || args.controller.is_some());
    if let Some(original) = spare::file_of(&saved)
        && let Some(copy) = spare::file_of(&options)
        && original != copy
    {
        let (original, copy) = (original.display(), copy.display());
        complain(
            "warning",
            &format!(
                "{name}: '{original}' was read-only, so commands renew and use '{copy}'; other programs must read that file"
            ),
        );
    }
    let renewal = renew_when_ready(&options, args).await?;
    forms::update(&options)?;
    forms::warn_of_unmaintained(&options);
    // The certificate is valid at this point, so an unreachable controller is not a failure.
    if let Ok(controller) = Controller::of(&options)
        && let Ok(Ok(brokers)) = tokio::time::timeout(RENEWAL_TIMEOUT, controller.brokers()).await
        && Keys::open()?.update_brokers(name, brokers)?
    {
        complain("note", &format!("{name}: its region has other brokers now; 'glocal context show {name}' lists them"));
    }
    Ok(renewal)
}

fn print_result(out: &mut Out, name: &Holder, result: &anyhow::Result<Renewal>, json: bool) -> anyhow::Result<()> {
    let (state, chain) = match result {
        Ok(Renewal::Renewed(chain)) => ("renewed", Some(chain)),
        Ok(Renewal::NotDue(chain)) => ("not due", Some(chain)),
        Ok(Renewal::Waiting(chain)) => ("waiting", Some(chain)),
        Ok(Renewal::NotRenewable) => ("not renewable", None),
        Err(_) => ("failed", None),
    };
    if let Ok(Renewal::Waiting(next)) = result {
        let text = format!(
            "{name}: the new certificate begins at {}, so this machine's clock is behind the controller's; the old one stays \
             until a command or renewal after that time, or until --force",
            next.name().not_before
        );
        complain("warning", &text);
    }
    let error = result.as_ref().err().map(|error| format!("{error:#}"));
    if json {
        let [expires, due] = [Chain::ends, Chain::due].map(|time| chain.map(|chain| date(time(chain))));
        let (key, holder) = match name {
            Holder::Context(name) => ("context", name.clone()),
            Holder::Folder(path) => ("folder", path.display().to_string()),
        };
        out.json(&json!({key: holder, "result": state, "expires": expires, "due": due, "error": error}))?;
    } else if let Some(error) = error {
        complain("error", &format!("{name}: {error}"));
        if let Some(hint) = result.as_ref().err().and_then(failure::hint_of) {
            complain("hint", hint);
        }
    } else if let Some(chain) = chain {
        out.line(&format!(
            "{name}: {state}; valid until {}, next renewal from {}",
            date(chain.ends()),
            date(chain.due())
        ))?;
    } else {
        out.line(&format!("{name}: {state}, because its certificate names no controller"))?;
    }
    out.flush()
}
