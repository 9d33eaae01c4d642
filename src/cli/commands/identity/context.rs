//! `glocal context`: manages *contexts*, named sets of a broker's address, a certificate and a key that commands
//! connect with.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context as _;
use clap::Subcommand;
use glocal_client::Address;
use serde_json::json;

use crate::shared::connection::connect;
use crate::shared::connection::context_store::{Saved, Store, name, saved_options};
use crate::shared::connection::http_proxy::ProxyArgs;
use crate::shared::connection::keys::Keys;
use crate::shared::terminal::failure::usage;
use crate::shared::terminal::output::{self, Out};
use crate::shared::terminal::runtime::block_on;

const EXAMPLES: &str = "\
Examples:
  glocal context add dev --server localhost:32010 --root certs/root.pem \\
         --cert certs/agent.pem --key certs/agent.key --use
  glocal context list
  glocal context validate dev --connect
  GLOCAL_CONTEXT=dev glocal whoami

Contexts live in $GLOCAL_CONFIG_DIR, or $XDG_CONFIG_HOME/glocal, or ~/.config/glocal.
They contain the paths of certificates and keys, never their contents.";

/// Arguments of `glocal context`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Saves a connection; an existing name needs --force.
    #[command(after_help = EXAMPLES)]
    #[command(visible_alias = "save")]
    Add(Box<AddArgs>),
    /// Selects the current context, the default for all commands.
    #[command(visible_alias = "select")]
    Use {
        /// Name of the context.
        #[arg(value_name = "CONTEXT", value_parser = name)]
        name: String,
    },
    /// Lists the contexts and marks the current one.
    #[command(visible_alias = "ls")]
    List {
        /// Prints one JSON object per context.
        #[arg(long)]
        json: bool,
    },
    /// Shows one context.
    #[command(visible_alias = "info")]
    Show {
        /// Name of the context; the current one by default.
        #[arg(value_name = "CONTEXT", value_parser = name)]
        name: Option<String>,
        /// Prints a JSON object.
        #[arg(long)]
        json: bool,
    },
    /// Deletes a context, but not the files of its certificates and keys.
    #[command(visible_alias = "rm")]
    Remove {
        /// Name of the context.
        #[arg(value_name = "CONTEXT", value_parser = name)]
        name: String,
    },
    /// Checks that a context's files can be read, and that its private key belongs to its certificate.
    Validate {
        /// Name of the context; the current one by default.
        #[arg(value_name = "CONTEXT", value_parser = name)]
        name: Option<String>,
        /// Also connects, and shows the identity that the broker derives from the certificate.
        #[arg(long)]
        connect: bool,
    },
}

#[derive(Debug, clap::Args)]
struct AddArgs {
    /// Name of the context: letters, digits, `-` and `_`.
    #[arg(value_parser = name)]
    name: String,
    /// Broker address: host:port, tls://host:port or quic://host:port; repeat or use commas for more.
    #[arg(short, long, value_delimiter = ',', required = true, value_name = "ADDRESS")]
    server: Vec<Address>,
    /// Root certificate of the fabric (PEM).
    #[arg(long, value_name = "FILE")]
    root: PathBuf,
    /// Certificate chain of the client (PEM).
    #[arg(long, value_name = "FILE", requires = "key")]
    cert: Option<PathBuf>,
    /// Private key of the client (PEM).
    #[arg(long, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
    /// Accepts only the broker with this name, `<region>/<name>`.
    #[arg(long, value_name = "BROKER")]
    node: Option<String>,
    /// Makes this the current context.
    #[arg(long = "use")]
    make_current: bool,
    /// Replaces a context of the same name.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    proxy: ProxyArgs,
}

/// Runs the command.
pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    let store = Store::open()?;
    match args.verb {
        Verb::Add(args) => add(&store, *args),
        Verb::Use { name } => {
            store.load(&name)?;
            store.set_current(&name)?;
            Ok(ExitCode::SUCCESS)
        }
        Verb::List { json } => list(&store, json),
        Verb::Show { name, json } => show(&store, name.as_deref(), json),
        Verb::Remove { name } => {
            store.remove(&name)?;
            Ok(ExitCode::SUCCESS)
        }
        Verb::Validate { name, connect } => validate(&store, name.as_deref(), connect),
    }
}

fn add(store: &Store, args: AddArgs) -> anyhow::Result<ExitCode> {
    store.refuse_newer(&args.name)?;
    if store.exists(&args.name) && !args.force {
        return Err(usage(
            format!("context '{}' exists", args.name),
            "pass --force to replace it, or choose another name",
        ));
    }
    let saved = Saved {
        server: args.server.iter().map(ToString::to_string).collect(),
        root: absolute(&args.root)?,
        cert: args.cert.as_deref().map(absolute).transpose()?,
        key: args.key.as_deref().map(absolute).transpose()?,
        node: args.node,
        ..Saved::default().with_proxy(args.proxy.keys()?)
    };
    store.save(&args.name, &saved)?;
    if args.make_current {
        store.set_current(&args.name)?;
    }
    // Problems with the files are only warnings, because the user may copy the files into place later.
    for fault in faults(&args.name, saved) {
        output::complain("warning", &format!("context '{}' is saved, but cannot connect yet: {fault}", args.name));
    }
    Ok(ExitCode::SUCCESS)
}

/// Describes each missing file of a context. If all exist, describes why they cannot be used.
fn faults(name: &str, saved: Saved) -> Vec<String> {
    let files = [("--root", Some(&saved.root)), ("--cert", saved.cert.as_ref()), ("--key", saved.key.as_ref())];
    let mut faults = Vec::new();
    for (flag, path) in files {
        if let Some(path) = path
            && matches!(path.try_exists(), Ok(false))
        {
            faults.push(format!("the file '{}' of {flag} does not exist", path.display()));
        }
    }
    if faults.is_empty() {
        let checked = saved_options(name, saved).and_then(|options| Ok(options.check()?));
        if let Err(error) = checked {
            faults.push(format!("{error:#}"));
        }
    }
    faults
}

fn list(store: &Store, json: bool) -> anyhow::Result<ExitCode> {
    let current = store.current()?;
    let keys = Keys::open()?;
    let mut out = Out::new();
    let mut rows = Vec::new();
    for name in store.names()? {
        let is_current = current.as_deref() == Some(&name);
        // A damaged file must not hide the valid ones.
        let (servers, error) = match store.load(&name) {
            Ok(saved) => (saved.server, None),
            Err(error) => (Vec::new(), Some(format!("{error:#}"))),
        };
        let lost_fabric = keys.lost_fabric(&name);
        if json {
            let stale = lost_fabric.is_some();
            out.json(&json!({"name": name, "current": is_current, "server": servers, "error": error, "stale": stale}))?;
            continue;
        }
        let mark = if is_current { "*" } else { "" };
        let mut server = error.unwrap_or_else(|| servers.join(","));
        if let Some(dir) = lost_fabric {
            server = format!("{server} (stale: its fabric is no longer in '{}')", dir.display());
        }
        rows.push(vec![name, mark.to_owned(), server]);
    }
    if !json {
        out.table(&["NAME", "CURRENT", "SERVER"], &rows)?;
    }
    out.finish()
}

fn show(store: &Store, name: Option<&str>, json: bool) -> anyhow::Result<ExitCode> {
    let (name, saved) = store.named_or_current(name)?;
    let mut value = serde_json::to_value(&saved).context("cannot write JSON")?;
    if let Some(object) = value.as_object_mut() {
        object.insert("name".to_owned(), name.as_str().into());
    }
    let path = |file: Option<PathBuf>| match file {
        Some(file) => file.display().to_string(),
        None => "-".to_owned(),
    };
    let mut rows = vec![
        ("name", name),
        ("server", saved.server.join(",")),
        ("root", saved.root.display().to_string()),
        ("cert", path(saved.cert)),
        ("key", path(saved.key)),
        ("node", saved.node.unwrap_or_else(|| "-".to_owned())),
    ];
    rows.extend(saved.proxy.map(|url| ("proxy", url)));
    rows.extend(saved.proxy_password_file.map(|file| ("proxy_password_file", path(Some(file)))));
    rows.extend(saved.no_proxy.map(|hosts| ("no_proxy", hosts)));
    let rows: Vec<_> = rows.into_iter().map(|(key, value)| vec![key.to_owned(), value]).collect();
    output::print(json, &value, |out| out.table(&["", ""], &rows))
}

fn validate(store: &Store, name: Option<&str>, and_connect: bool) -> anyhow::Result<ExitCode> {
    let (name, saved) = store.named_or_current(name)?;
    if let Some(key) = &saved.key {
        connect::warn_about_open_key(key);
    }
    let options = saved_options(&name, saved)?;
    options.check().with_context(|| format!("context '{name}'"))?;
    let mut out = Out::new();
    out.line(&format!("context '{name}': all files exist and belong together"))?;
    if and_connect {
        let who = block_on(async {
            let client = connect::connect(options).await?;
            let who = client.whoami();
            client.close().await;
            anyhow::Ok(who)
        })?;
        let node = &who.node;
        out.line(&format!("context '{name}': {node} accepts this client as {} of tenant {}", who.role, who.tenant))?;
    }
    out.finish()
}

fn absolute(path: &Path) -> anyhow::Result<PathBuf> {
    std::path::absolute(path).with_context(|| format!("cannot make '{}' absolute", path.display()))
}
