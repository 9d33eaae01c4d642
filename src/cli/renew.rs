//! `glocal renew`: renews the client certificates of saved connections (*contexts*).

use std::process::ExitCode;
use std::time::Duration;

use glocal_enroll::{Chain, Controller, Renewal, keep_renewed, renew, renew_if_needed};
use glocal_fabric::inspect::date;
use serde_json::json;

use super::context_store::{self, Store, saved_options};
use super::join::keys::Keys;
use super::output::{Out, complain, note};
use super::renewal::EARLY_PATIENCE;
use super::retry::when_ready;
use super::runtime::{block_on, interrupted};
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

/// Interval at which `--watch` looks for new contexts.
const NEW_CONTEXTS: Duration = Duration::from_secs(3_600);

/// Arguments of `glocal renew`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// Contexts to renew; all by default.
    #[arg(value_name = "CONTEXT", value_parser = context_store::name)]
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
            let is_demanded = args.force && !args.names.is_empty();
            has_failed |= result.is_err() || (is_demanded && matches!(result, Ok(Renewal::NotRenewable)));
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
            Renewal::NotDue(_) | Renewal::Waiting(_) if force => renew(&options).await.map(Renewal::Renewed),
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
