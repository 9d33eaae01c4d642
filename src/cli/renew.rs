//! `glocal renew`, and the renewal that every command does before it connects.

use std::process::ExitCode;
use std::time::Duration;

use glocal_client::{ConnectOptions, PemSource};
use glocal_enroll::{
    Chain, Controller, Renewal, check_writable, keep_renewed, renew, renew_if_due, renew_if_needed, request_renewal,
};
use glocal_fabric::apply::now;
use glocal_fabric::inspect::date;
use serde_json::json;

use super::connect::{block_on, interrupted, saved_options};
use super::context::{self, Store};
use super::join::keys::Keys;
use super::join::when_ready;
use super::output::{Out, complain, note};
use super::{spare, usage};

const EXAMPLES: &str = "\
Examples:
  glocal renew                  renews the certificates of all your contexts that are due
  glocal renew --watch          keeps running, and renews each in time
  glocal renew press --force    renews one now

A certificate is due after two thirds of its lifetime, and can be renewed until 90 days after its end. Key and names stay.
After 'glocal fabric rekey', it is renewed early, and root.pem follows the fabric's root.
A context from 'glocal join' also gets the current brokers of its region.
Brokers and other commands renew by themselves. The package has a timer: systemctl enable --now glocal-renew@USER.timer

Exit codes: 0 no renewal has failed, 1 one has, 2 wrong usage.";

/// Longest delay of a command for a renewal, while its certificate still works. A call takes four round trips, which is 2.4 s by
/// satellite, and a lost packet adds a second or two.
const EARLY_PATIENCE: Duration = Duration::from_secs(5);
/// The same if it has expired. A controller waits up to a minute after its start.
const LATE_PATIENCE: Duration = Duration::from_secs(70);
/// Interval at which `--watch` looks for new contexts.
const NEW_CONTEXTS: Duration = Duration::from_secs(3_600);

/// Arguments of `glocal renew`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// Contexts to renew; all by default.
    #[arg(value_name = "CONTEXT", value_parser = context::name)]
    names: Vec<String>,
    /// Keeps running, and renews each certificate when it is due.
    #[arg(long)]
    watch: bool,
    /// Also renews certificates that are not due.
    #[arg(long)]
    force: bool,
    /// Prints one JSON object per context.
    #[arg(long)]
    json: bool,
}

/// Works as [`before_use`]. If the certificate has expired and no file can be written, the result has a new one in memory.
pub(super) async fn usable(mut options: ConnectOptions) -> ConnectOptions {
    let has_expired = Chain::of(&options).is_ok_and(|chain| now() > chain.ends() && chain.controller().is_some());
    let is_read_only = has_expired && spare::file_of(&options).is_some_and(|file| check_writable(file).is_err());
    if !is_read_only {
        before_use(&options).await;
        return options;
    }
    let renewed = when_ready(|| request_renewal(&options)).await;
    match (renewed, &mut options.identity) {
        (Ok(chain), Some(identity)) => {
            let file = &identity.certificate;
            let text = format!(
                "{file} has expired and is read-only, so its renewal lasts for this command only; set GLOCAL_CONFIG_DIR to a writable directory"
            );
            complain("warning", &text);
            identity.certificate = PemSource::Text(chain.to_pem());
        }
        (Ok(_), None) => {}
        (Err(error), _) => complain("warning", &format!("the certificate has expired, and was not renewed: {error}")),
    }
    options
}

/// Renews a command's certificate if it is due. A failure is only a warning, because the connection shows whether it matters.
pub(super) async fn before_use(options: &ConnectOptions) {
    let Ok(chain) = Chain::of(options) else { return };
    let (patience, verb) =
        if now() > chain.ends() { (LATE_PATIENCE, "expired at") } else { (EARLY_PATIENCE, "is valid until") };
    let failure = match tokio::time::timeout(patience, when_ready(|| renew_if_due(options))).await {
        Ok(Ok(_)) => {
            if has_several_roots(options) {
                after_rekey(options).await;
            }
            return;
        }
        Ok(Err(error)) => error.to_string(),
        Err(_) => "the controller does not answer".to_owned(),
    };
    complain("warning", &format!("the certificate {verb} {}, and was not renewed: {failure}", date(chain.ends())));
}

/// Follows a rekey, if there was one. Returns true if the certificate is new.
pub(super) async fn after_rekey(options: &ConnectOptions) -> bool {
    match tokio::time::timeout(EARLY_PATIENCE, when_ready(|| renew_if_needed(options))).await {
        Ok(Ok(renewal)) => matches!(renewal, Renewal::Renewed(_)),
        Ok(Err(error)) => {
            complain("warning", &format!("the certificate was not renewed: {error}"));
            false
        }
        Err(_) => false,
    }
}

/// Returns true while a client has the old and the new root of a rekey. It must drop the old one soon after the end.
fn has_several_roots(options: &ConnectOptions) -> bool {
    let roots = options.root_certificates().unwrap_or_default();
    let has_cross_signed_ca = Chain::of(options).is_ok_and(|chain| chain.certificates().len() > 2);
    roots.len() > 1 && has_cross_signed_ca
}

/// Runs the command.
pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    let store = Store::open()?;
    let names = || if args.names.is_empty() { store.names() } else { Ok(args.names.clone()) };
    if names()?.is_empty() && !args.watch {
        return Err(usage("there is no context", "'glocal join TOKEN' makes one"));
    }
    block_on(async {
        let mut out = Out::new();
        let mut has_failed = false;
        for name in names()? {
            let result = renew_one(&store, &name, args.force).await;
            has_failed |= result.is_err();
            show(&mut out, &name, &result, args.json)?;
        }
        if args.watch {
            note("watching; Ctrl-C ends this");
            tokio::select! {
                () = interrupted() => return Ok(ExitCode::SUCCESS),
                error = watch(&store, names) => return error,
            }
        }
        Ok(if has_failed { ExitCode::FAILURE } else { ExitCode::SUCCESS })
    })
}

async fn watch(store: &Store, names: impl Fn() -> anyhow::Result<Vec<String>>) -> anyhow::Result<ExitCode> {
    loop {
        let mut tasks = tokio::task::JoinSet::new();
        for name in names()? {
            if let Ok(options) = store.load(&name).and_then(|saved| saved_options(&name, saved)) {
                tasks.spawn(keep_renewed(spare::select(options, true)));
            }
        }
        tokio::time::sleep(NEW_CONTEXTS).await;
    }
}

async fn renew_one(store: &Store, name: &str, force: bool) -> anyhow::Result<Renewal> {
    let saved = saved_options(name, store.load(name)?)?;
    let options = spare::select(saved.clone(), force);
    if let Some((original, copy)) =
        spare::file_of(&saved).zip(spare::file_of(&options)).filter(|(one, other)| one != other)
    {
        let (original, copy) = (original.display(), copy.display());
        complain(
            "warning",
            &format!(
                "{name}: '{original}' was read-only, so commands renew and use '{copy}'; other programs must read that file"
            ),
        );
    }
    let attempt = || async {
        match renew_if_needed(&options).await? {
            Renewal::NotDue(_) if force => renew(&options).await.map(Renewal::Renewed),
            other => Ok(other),
        }
    };
    let renewal = when_ready(attempt).await?;
    // The certificate is valid, so a controller that is down is no failure.
    if let Ok(controller) = Controller::of(&options)
        && let Ok(Ok(brokers)) = tokio::time::timeout(EARLY_PATIENCE, controller.brokers()).await
        && Keys::open()?.update_brokers(name, brokers)?
    {
        complain("note", &format!("{name}: its region has other brokers now; 'glocal context show {name}' lists them"));
    }
    Ok(renewal)
}

fn show(out: &mut Out, name: &str, result: &anyhow::Result<Renewal>, json: bool) -> anyhow::Result<()> {
    let (state, chain) = match result {
        Ok(Renewal::Renewed(chain)) => ("renewed", Some(chain)),
        Ok(Renewal::NotDue(chain)) => ("not due", Some(chain)),
        Ok(Renewal::NotRenewable) => ("not renewable", None),
        Err(_) => ("failed", None),
    };
    let error = result.as_ref().err().map(|error| format!("{error:#}"));
    if json {
        let [expires, due] = [Chain::ends, Chain::due].map(|time| chain.map(|chain| date(time(chain))));
        out.json(&json!({"context": name, "result": state, "expires": expires, "due": due, "error": error}))?;
    } else if let Some(error) = error {
        complain("error", &format!("{name}: {error}"));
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
