//! `glocal context`: saved connections with names.
//!
//! A context is a TOML file that only its owner can read. It contains paths, never keys. Files are replaced atomically,
//! so a reader never sees a partial one.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context as _;
use clap::Subcommand;
use glocal_client::Address;
use glocal_core::limits::CONFIG_BYTES_MAX;
use glocal_core::name::Label;
use glocal_files::SECRET;
use glocal_settings::ConfigErrors;
use serde::{Deserialize, Serialize};

use super::connect;
use super::http_proxy::{ProxyArgs, ProxyKeys};
use super::output::{self, Out};
use super::{WithHint as _, usage};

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
    Add(Box<AddArgs>),
    /// Selects the current context, the default for all commands.
    Use {
        /// Name of the context.
        #[arg(value_parser = name)]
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
    Show {
        /// Name of the context; the current one by default.
        #[arg(value_parser = name)]
        name: Option<String>,
        /// Prints a JSON object.
        #[arg(long)]
        json: bool,
    },
    /// Deletes a context, but not the files of its certificates and keys.
    #[command(visible_alias = "rm")]
    Remove {
        /// Name of the context.
        #[arg(value_parser = name)]
        name: String,
    },
    /// Checks that a context's files exist and match.
    Validate {
        /// Name of the context; the current one by default.
        #[arg(value_parser = name)]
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
    /// Brokers' addresses: host:port, tls://host:port or quic://host:port; several with commas or by repetition.
    #[arg(short, long, value_delimiter = ',', required = true, value_name = "ADDRESS")]
    server: Vec<Address>,
    /// Root certificate of the fabric (PEM).
    #[arg(long, value_name = "FILE")]
    root: PathBuf,
    /// Certificate chain of the agent (PEM).
    #[arg(long, value_name = "FILE", requires = "key")]
    cert: Option<PathBuf>,
    /// Private key of the agent (PEM).
    #[arg(long, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
    /// Name of the only acceptable broker, `<region>/<agent>`.
    #[arg(long, value_name = "NODE")]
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

/// One saved connection.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Saved {
    /// Addresses of the brokers.
    pub(crate) server: Vec<String>,
    /// Root certificate of the fabric.
    pub(crate) root: PathBuf,
    /// Certificate chain of the agent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cert: Option<PathBuf>,
    /// Private key of the agent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) key: Option<PathBuf>,
    /// Name of the only acceptable broker.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) node: Option<String>,
    /// URL of an HTTP proxy, without a password.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) proxy: Option<String>,
    /// File with the proxy's password.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) proxy_password_file: Option<PathBuf>,
    /// Hosts that are dialled without the proxy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) no_proxy: Option<String>,
}

impl Saved {
    pub(crate) fn with_proxy(self, keys: ProxyKeys) -> Self {
        let ProxyKeys { proxy, proxy_password_file, no_proxy } = keys;
        Self { proxy, proxy_password_file, no_proxy, ..self }
    }

    pub(crate) fn proxy(&self) -> anyhow::Result<Option<glocal_client::dial::Proxy>> {
        let Self { proxy, proxy_password_file, no_proxy, .. } = self.clone();
        ProxyKeys { proxy, proxy_password_file, no_proxy }.proxy()
    }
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
    // The files may be copied later, so their faults are no errors.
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
        let checked = connect::saved_options(name, saved).and_then(|options| Ok(options.check()?));
        if let Err(error) = checked {
            faults.push(format!("{error:#}"));
        }
    }
    faults
}

fn list(store: &Store, json: bool) -> anyhow::Result<ExitCode> {
    let current = store.current()?;
    let mut out = Out::new();
    let mut rows = Vec::new();
    for name in store.names()? {
        let is_current = current.as_deref() == Some(&name);
        // A damaged file must not hide the valid ones.
        let (servers, error) = match store.load(&name) {
            Ok(saved) => (saved.server, None),
            Err(error) => (Vec::new(), Some(format!("{error:#}"))),
        };
        if json {
            out.json(&serde_json::json!({"name": name, "current": is_current, "server": servers, "error": error}))?;
            continue;
        }
        let mark = if is_current { "*" } else { "" };
        rows.push(vec![name, mark.to_owned(), error.unwrap_or_else(|| servers.join(","))]);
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
    let path = |p: Option<PathBuf>| p.map_or("-".to_owned(), |p| p.display().to_string());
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
    let options = connect::saved_options(&name, saved)?;
    options.check().with_context(|| format!("context '{name}'"))?;
    let mut out = Out::new();
    out.line(&format!("context '{name}': all files exist and belong together"))?;
    if and_connect {
        let who = connect::block_on(async {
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

/// Parses the name of a context, which is also a file name.
pub(crate) fn name(text: &str) -> Result<String, String> {
    Label::parse(text)
        .map(|label| label.as_str().to_owned())
        .map_err(|_| "a context name has at most 63 letters, digits, '-' and '_'".to_owned())
}

fn absolute(path: &Path) -> anyhow::Result<PathBuf> {
    std::path::absolute(path).with_context(|| format!("cannot make '{}' absolute", path.display()))
}

/// Folder with the saved contexts.
pub(crate) struct Store {
    pub(crate) dir: PathBuf,
}

impl Store {
    /// Returns the store for the current environment. Does not create the folder.
    pub(crate) fn open() -> anyhow::Result<Self> {
        let var = |name: &str| std::env::var_os(name).filter(|v| !v.is_empty()).map(PathBuf::from);
        let dir = var("GLOCAL_CONFIG_DIR")
            .or_else(|| var("XDG_CONFIG_HOME").map(|d| d.join("glocal")))
            .or_else(|| var("HOME").map(|d| d.join(".config").join("glocal")))
            .context("no directory for contexts: HOME is not set")
            .hint("set GLOCAL_CONFIG_DIR")?;
        Ok(Self { dir })
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.join("contexts").join(format!("{name}.toml"))
    }

    pub(crate) fn exists(&self, name: &str) -> bool {
        self.path(name).exists()
    }

    fn current_path(&self) -> PathBuf {
        self.dir.join("current-context")
    }

    /// Returns the name of the current context.
    pub(crate) fn current(&self) -> anyhow::Result<Option<String>> {
        Ok(read(&self.current_path())?.and_then(|text| name(text.trim()).ok()))
    }

    /// Reads one context.
    pub(crate) fn load(&self, name: &str) -> anyhow::Result<Saved> {
        let path = self.path(name);
        let text = read(&path)?
            .with_context(|| format!("there is no context '{name}'"))
            .hint("see 'glocal context list', or make it with 'glocal context add'")?;
        let problems = glocal_settings::parse(&text, &path)?.problems;
        if !problems.is_empty() {
            return Err(ConfigErrors::sorted(problems).into());
        }
        let mut table: toml::Table = text.parse()?;
        // The version is checked above.
        table.remove("format");
        let one_line = |error: &toml::de::Error| error.to_string().lines().collect::<Vec<_>>().join(" ");
        let file = || format!("context file '{}'", path.display());
        let saved: Saved = table.try_into().map_err(|error| anyhow::anyhow!("{}: {}", file(), one_line(&error)))?;
        // This keeps a password in the URL from every command that shows the context.
        saved.proxy().with_context(file)?;
        Ok(saved)
    }

    fn named_or_current(&self, name: Option<&str>) -> anyhow::Result<(String, Saved)> {
        let name = match name {
            Some(name) => name.to_owned(),
            None => self.current()?.ok_or_else(|| {
                usage("no current context is set", "give a name, or set one with 'glocal context use'")
            })?,
        };
        let saved = self.load(&name)?;
        Ok((name, saved))
    }

    /// Writes one context. Only its owner can read the file.
    pub(crate) fn save(&self, name: &str, saved: &Saved) -> anyhow::Result<()> {
        let text = toml::to_string(saved).context("cannot write TOML")?;
        write_private(&self.path(name), &format!("# A connection saved by 'glocal context add'.\n{text}"))
    }

    pub(crate) fn set_current(&self, name: &str) -> anyhow::Result<()> {
        write_private(&self.current_path(), &format!("{name}\n"))
    }

    /// Refuses to touch a context that a later release wrote. A damaged one may be replaced or deleted.
    fn refuse_newer(&self, name: &str) -> anyhow::Result<()> {
        match self.load(name) {
            Err(error) if error.downcast_ref().is_some_and(ConfigErrors::is_newer_format) => Err(error),
            _ => Ok(()),
        }
    }

    fn remove(&self, name: &str) -> anyhow::Result<()> {
        self.refuse_newer(name)?;
        let path = self.path(name);
        match glocal_files::remove(&path) {
            Ok(()) => {}
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                return Err(anyhow::anyhow!("there is no context '{name}'")).hint("see 'glocal context list'");
            }
            Err(error) => return Err(error).with_context(|| format!("cannot delete '{}'", path.display())),
        }
        if self.current()?.as_deref() == Some(name) {
            let path = self.current_path();
            glocal_files::remove(&path).with_context(|| format!("cannot delete '{}'", path.display()))?;
        }
        Ok(())
    }

    /// Returns the names of all contexts, sorted.
    pub(crate) fn names(&self) -> anyhow::Result<Vec<String>> {
        let dir = self.dir.join("contexts");
        let entries = match std::fs::read_dir(&dir) {
            Ok(entries) => entries,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
            Err(error) => return Err(error).with_context(|| format!("cannot list '{}'", dir.display())),
        };
        let mut names: Vec<String> = entries
            .filter_map(Result::ok)
            .filter_map(|entry| entry.file_name().to_str()?.strip_suffix(".toml").and_then(|n| name(n).ok()))
            .collect();
        names.sort();
        Ok(names)
    }
}

/// Reads a small file. Returns `None` if it does not exist.
fn read(path: &Path) -> anyhow::Result<Option<String>> {
    let bytes = glocal_fabric::files::read(path, CONFIG_BYTES_MAX);
    let bytes = bytes.with_context(|| format!("cannot read '{}'", path.display()))?;
    Ok(bytes.map(|bytes| glocal_settings::decode(&bytes, path)).transpose()?)
}

fn write_private(path: &Path, text: &str) -> anyhow::Result<()> {
    let dir = path.parent().context("a context needs a directory")?;
    glocal_files::make_secret_directories(dir).with_context(|| format!("cannot make '{}'", dir.display()))?;
    glocal_files::replace(path, text.as_bytes(), SECRET).with_context(|| format!("cannot write '{}'", path.display()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn saved() -> Saved {
        Saved {
            server: vec!["tls://127.0.0.1:1".to_owned()],
            root: "/r.pem".into(),
            cert: Some("/c.pem".into()),
            key: Some("/k.pem".into()),
            ..Saved::default()
        }
    }

    fn store() -> (tempfile::TempDir, Store) {
        let dir = tempfile::tempdir().unwrap();
        let store = Store { dir: dir.path().join("glocal") };
        (dir, store)
    }

    #[test]
    fn a_context_is_saved_privately_and_read_back() {
        let (_dir, store) = store();
        store.save("dev", &saved()).unwrap();
        assert_eq!(store.load("dev").unwrap(), saved());
        assert_eq!(std::fs::metadata(store.path("dev")).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(std::fs::metadata(&store.dir).unwrap().permissions().mode() & 0o777, 0o700);
    }

    #[test]
    fn the_current_context_follows_use_and_remove() {
        let (_dir, store) = store();
        assert_eq!(store.names().unwrap(), Vec::<String>::new());
        assert_eq!(store.current().unwrap(), None);
        for name in ["b", "a"] {
            store.save(name, &saved()).unwrap();
        }
        store.set_current("b").unwrap();
        assert_eq!(store.names().unwrap(), ["a", "b"]);
        assert_eq!(store.named_or_current(None).unwrap().0, "b");
        store.remove("b").unwrap();
        assert_eq!(store.current().unwrap(), None);
        assert!(store.load("b").is_err() && store.remove("b").is_err());
    }

    #[test]
    fn a_damaged_file_is_named_in_the_error() {
        let (_dir, store) = store();
        store.save("dev", &saved()).unwrap();
        std::fs::write(store.path("dev"), "server = []\nroot = 'r'\nsecret = 'x'\n").unwrap();
        let error = format!("{:#}", store.load("dev").unwrap_err());
        assert!(error.contains("dev.toml") && error.contains("secret"), "{error}");
    }

    #[test]
    fn a_password_that_was_typed_into_a_context_is_in_no_error() {
        let (_dir, store) = store();
        store.save("dev", &saved()).unwrap();
        for value in ["'http://a:hunter2@p:1'", "http://a:hunter2@p:1", "['a:hunter2@p:1']", "'socks5://a:hunter2@p'"] {
            std::fs::write(store.path("dev"), format!("server = []\nroot = 'r'\nproxy = {value}\n")).unwrap();
            let error = format!("{:#}", store.load("dev").unwrap_err());
            assert!(error.contains("dev.toml") && !error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn names_cannot_leave_the_folder() {
        for bad in ["", "..", "a/b", "../a", "a.b", "-a"] {
            assert!(name(bad).is_err(), "{bad}");
        }
    }
}
