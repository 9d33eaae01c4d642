//! Stores *contexts*, the command line's named connection settings, on disk, and turns them into connection options.
//!
//! A context is a TOML file that only its owner can read. It contains paths, never keys. Files are replaced atomically,
//! so a reader never sees a partial one.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use glocal_client::{Address, ConnectOptions, PemSource};
use glocal_core::limits::CONFIG_BYTES_MAX;
use glocal_core::name::Label;
use glocal_enroll::with_proxy;
use glocal_files::SECRET;
use glocal_settings::ConfigErrors;
use serde::{Deserialize, Serialize};

use super::http_proxy::ProxyKeys;
use crate::shared::terminal::failure::{WithHint as _, usage};

/// One saved connection.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Saved {
    /// Addresses of the brokers.
    pub(crate) server: Vec<String>,
    /// Root certificate of the fabric.
    pub(crate) root: PathBuf,
    /// Certificate chain of the client.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cert: Option<PathBuf>,
    /// Private key of the client.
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

/// Parses the name of a context, which is also a file name.
pub(crate) fn name(text: &str) -> Result<String, String> {
    Label::parse(text)
        .map(|label| label.as_str().to_owned())
        .map_err(|_| "a context name has at most 63 letters, digits, '-' and '_'".to_owned())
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
        // This refuses a proxy URL with a password, so that no command can print one.
        saved.proxy().with_context(file)?;
        Ok(saved)
    }

    pub(crate) fn named_or_current(&self, name: Option<&str>) -> anyhow::Result<(String, Saved)> {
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

    /// Fails if a later release wrote the context. A damaged context passes, so that it can be replaced or deleted.
    pub(crate) fn refuse_newer(&self, name: &str) -> anyhow::Result<()> {
        match self.load(name) {
            Err(error) if error.downcast_ref().is_some_and(ConfigErrors::is_newer_format) => Err(error),
            _ => Ok(()),
        }
    }

    pub(crate) fn remove(&self, name: &str) -> anyhow::Result<()> {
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

/// Returns the options with the defaults of the command line.
pub(crate) fn new_options(servers: Vec<Address>, root: PathBuf) -> ConnectOptions {
    /// Timeout for connecting to a broker.
    const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

    let mut options = ConnectOptions::new(servers, PemSource::File(root));
    options.client_name = concat!("glocal-cli/", env!("CARGO_PKG_VERSION")).to_owned();
    options.timeouts.connect = CONNECT_TIMEOUT;
    options
}

/// Returns the options of a saved context.
pub(crate) fn saved_options(name: &str, saved: Saved) -> anyhow::Result<ConnectOptions> {
    let server = |text: &String| text.parse().with_context(|| format!("context '{name}': server '{text}'"));
    let servers = saved.server.iter().map(server).collect::<anyhow::Result<_>>()?;
    let proxy = saved.proxy().with_context(|| format!("context '{name}'"))?;
    let options = ConnectOptions { expected_node: saved.node, ..new_options(servers, saved.root) };
    let options = match (saved.cert, saved.key) {
        (Some(cert), Some(key)) => options.identity(PemSource::File(cert), PemSource::File(key)),
        (None, None) => options,
        _ => anyhow::bail!("context '{name}': cert and key belong together"),
    };
    Ok(with_proxy(options, proxy.as_ref()))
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
