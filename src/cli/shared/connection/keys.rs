//! Stores the keys and certificates that `glocal join` gets for clients, in `keys/<context>/` beside the saved
//! connections (*contexts*).
//!
//! A key is first created in a hidden folder that is named after its token. When the folder is complete, it is renamed
//! after its context. An interrupted join therefore finds its key again, and a repeated join finds its result. Only the
//! holder of the [`JoinLock`] creates and stores a key.
//!
//! A client of a fabric that `glocal init` created on this machine records the fabric's directory. Its context is
//! *stale* once the fabric is no longer there. A client of a new fabric at the same address may then take over the
//! name, so that the paths in applications work again. Any other context keeps its name.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use glocal_client::dial::Proxy;
use glocal_controller::Directory;
use glocal_controller::directory::{FABRIC, write};
use glocal_core::limits::NAME_STEM_BYTES_MAX;
use glocal_core::name::Label;
use glocal_devices::{Forms, agent_name, chain_in};
use glocal_enroll::Chain;
use glocal_enroll::api::Brokers;
use glocal_fabric::key_files::read_certificates;
use glocal_files::{SECRET, SECRET_DIRECTORY, make_directory};
use serde::{Deserialize, Serialize};

use super::context_store::{Saved, Store};
use super::http_proxy::{PASSWORD_FILE, ProxyKeys, save_password};
use super::join_lock::JoinLock;
use crate::shared::machine::owner;
use crate::shared::terminal::failure::{WithHint as _, usage};
use crate::shared::terminal::output::note;

pub(crate) use glocal_enroll::folder::{CERTIFICATE, KEY, ROOT};

/// File in a client's folder that holds its [`JoinedWith`] record.
const ORIGIN: &str = "origin.json";
/// Folder for the files of clients that have joined again.
const REPLACED: &str = ".replaced";

/// The folder of joined clients.
pub(crate) struct Keys {
    contexts: Store,
    dir: PathBuf,
}

/// The token from which a client's files came, and the brokers that the controller has named.
#[derive(Serialize, Deserialize)]
struct JoinedWith {
    token: String,
    #[serde(flatten)]
    brokers: Brokers,
    /// URL of the proxy of the join.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    proxy: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    no_proxy: Option<String>,
    /// Directory of the fabric's controller, if that is on this machine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    fabric_dir: Option<PathBuf>,
}

/// The brokers of a new client, and the proxy through which it reaches them.
pub(crate) struct BrokerAccess {
    pub(crate) brokers: Brokers,
    pub(crate) proxy: Option<Proxy>,
    /// Directory of the fabric's controller, if the command knows it.
    pub(crate) fabric_dir: Option<PathBuf>,
}

/// A client that has joined.
pub(crate) struct Stored {
    /// Name of its context.
    pub(crate) name: String,
    pub(crate) root: PathBuf,
    pub(crate) certificate: PathBuf,
    pub(crate) key: PathBuf,
    pub(crate) chain: Chain,
    pub(crate) brokers: Brokers,
    pub(crate) proxy: ProxyKeys,
}

/// Returns the key in `file`. Creates and syncs a new key if the file is missing.
pub(crate) fn key_in(file: &Path) -> anyhow::Result<String> {
    let make = || {
        make_directory(file.parent().unwrap_or(file), SECRET_DIRECTORY)?;
        // An existing file is kept, because it holds the key of an interrupted command.
        match glocal_files::create(file, glocal_enroll::new_key()?.as_bytes(), SECRET) {
            Err(error) if error.kind() != std::io::ErrorKind::AlreadyExists => Err(error.into()),
            _ => anyhow::Ok(std::fs::read_to_string(file)?),
        }
    };
    make().with_context(|| format!("cannot write '{}'", file.display()))
}

impl Keys {
    pub(crate) fn open() -> anyhow::Result<Self> {
        let contexts = Store::open()?;
        Ok(Self { dir: std::path::absolute(contexts.dir.join("keys"))?, contexts })
    }

    /// Returns the client that has joined with `token`. If `wanted` is given, only the context of that name matches,
    /// because a token may have several uses.
    pub(crate) fn find(&self, token: &str, wanted: Option<&str>) -> anyhow::Result<Option<Stored>> {
        for entry in std::fs::read_dir(&self.dir).into_iter().flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            let Some(origin) = origin(&entry.path()) else { continue };
            if origin.token != token || name.starts_with('.') {
                continue;
            }
            if wanted.is_some_and(|wanted| wanted != name) {
                continue;
            }
            let stored = self.stored(name, origin)?;
            // The last step of the join may have been interrupted.
            if !self.contexts.exists(&stored.name) {
                self.as_owner(|| self.save_context(&stored))?;
            }
            return Ok(Some(stored));
        }
        Ok(None)
    }

    /// Waits until no other join uses this folder.
    pub(crate) fn turn(&self) -> anyhow::Result<JoinLock> {
        let take = || {
            make_directory(&self.dir, SECRET_DIRECTORY)?;
            JoinLock::take(std::fs::File::open(&self.dir)?)
        };
        self.as_owner(|| take().with_context(|| format!("cannot write '{}'", self.dir.display())))
            .hint("set GLOCAL_CONFIG_DIR to a directory that you may write, and run the same command again")
    }

    /// Returns the key for a token.
    pub(crate) fn key(&self, token: &str) -> anyhow::Result<String> {
        self.as_owner(|| key_in(&self.unfinished(token).join(KEY)))
    }

    /// Deletes the key of a token for which no certificate will be issued.
    pub(crate) fn discard(&self, token: &str) {
        // A key without a certificate does no harm.
        let _ = std::fs::remove_dir_all(self.unfinished(token));
    }

    /// Refuses a context name if that context, or the folder of that name, is in use for another client. `agent` is
    /// `<tenant>/<region>/<name>`.
    pub(crate) fn check_name(&self, name: &str, root: &str, agent: &str) -> anyhow::Result<()> {
        let Some(other) = self.obstacle(name, root, agent) else { return Ok(()) };
        let text = if other == name {
            format!("context '{name}' belongs to another client, or to another fabric")
        } else {
            format!(
                "context '{other}' uses the files in '{}', which are of another client",
                self.dir.join(name).display()
            )
        };
        Err(usage(
            text,
            format!("choose another --name, or run 'glocal context remove {other}'; the token is not used"),
        ))
    }

    /// Stores the certificate for a token's key, and makes it the current context.
    pub(crate) fn store(
        &self,
        token: &str,
        name: Option<&str>,
        root: &str,
        chain: &Chain,
        access: &BrokerAccess,
    ) -> anyhow::Result<Stored> {
        let password = access.proxy.as_ref().map(Proxy::reveal_password).transpose()?.flatten();
        let ProxyKeys { proxy, no_proxy, .. } =
            access.proxy.as_ref().map(|proxy| ProxyKeys::of(proxy, None)).unwrap_or_default();
        // JSON cannot hold a path that is not UTF-8.
        let fabric_dir = access.fabric_dir.clone().filter(|dir| dir.to_str().is_some());
        let fabric_dir = fabric_dir.or_else(|| self.local_fabric(root));
        let origin =
            JoinedWith { token: token.to_owned(), brokers: access.brokers.clone(), proxy, no_proxy, fabric_dir };
        self.as_owner(|| {
            if let Some(password) = &password {
                save_password(&self.unfinished(token), password)?;
            }
            self.store_as_owner(origin, name, root, chain)
        })
    }

    /// Returns the directory that no longer has the fabric of a stale context. Returns `None` for any other context.
    pub(crate) fn lost_fabric(&self, name: &str) -> Option<PathBuf> {
        let dir = self.dir.join(name);
        if !self.has_files_of(name, &self.contexts.load(name).ok()?.cert?) {
            return None;
        }
        let fabric_dir = origin(&dir)?.fabric_dir?;
        let root = std::fs::read_to_string(dir.join(ROOT)).ok()?;
        if has_fabric(&fabric_dir, &root)? { None } else { Some(fabric_dir) }
    }

    /// Returns the directory of the fabric with this root, if another client has recorded it.
    fn local_fabric(&self, root: &str) -> Option<PathBuf> {
        let folders = std::fs::read_dir(&self.dir).ok()?.flatten();
        let recorded: BTreeSet<_> = folders.filter_map(|folder| origin(&folder.path())?.fabric_dir).collect();
        recorded.into_iter().find(|dir| has_fabric(dir, root) == Some(true))
    }

    /// Updates a context with the controller's current list of brokers, unless the user has edited the context's list.
    /// Returns true if the list has changed.
    pub(crate) fn update_brokers(&self, name: &str, brokers: Brokers) -> anyhow::Result<bool> {
        let dir = self.dir.join(name);
        let saved = self.contexts.load(name)?;
        let Some(known) = origin(&dir) else { return Ok(false) };
        let is_edited = saved.server != urls(&known.brokers.servers);
        if is_edited || known.brokers == brokers || brokers.servers.is_empty() {
            return Ok(false);
        }
        self.as_owner(|| {
            self.contexts.save(name, &Saved { server: urls(&brokers.servers), ..saved })?;
            write(&dir.join(ORIGIN), &serde_json::to_vec(&JoinedWith { brokers, ..known })?)?;
            Ok(true)
        })
    }

    /// Returns true if `certificate` is the file that `glocal join` stored for the context `name`.
    pub(crate) fn has_files_of(&self, name: &str, certificate: &Path) -> bool {
        certificate == self.dir.join(name).join(CERTIFICATE)
    }

    /// Replaces a context's key, certificate and root. The caller must hold the [`JoinLock`].
    pub(crate) fn replace(&self, name: &str, key: &str, chain: &Chain, root: &str) -> anyhow::Result<()> {
        self.as_owner(|| {
            let (old, new) = (self.dir.join(name), self.replacement(name));
            for entry in std::fs::read_dir(&old)? {
                let file = entry?.file_name();
                write(&new.join(&file), &std::fs::read(old.join(&file))?)?;
            }
            write(&new.join(KEY), key.as_bytes())?;
            write(&new.join(CERTIFICATE), chain.to_pem().as_bytes())?;
            write(&new.join(ROOT), root.as_bytes())?;
            Forms::default().with_maintained(&new).write_in(&new)?;
            let kept = self.set_aside(name).with_context(|| format!("cannot replace '{}'", old.display()))?;
            note(&format!("the earlier key is in '{}'; delete it if no sealed message needs it", kept.display()));
            Ok(())
        })?;
        self.complete_replacement(name)
    }

    /// Performs the final rename of [`Self::replace`], unless it has already happened.
    pub(crate) fn complete_replacement(&self, name: &str) -> anyhow::Result<()> {
        let (dir, new) = (self.dir.join(name), self.replacement(name));
        if dir.exists() || !new.exists() {
            return Ok(());
        }
        self.as_owner(|| glocal_files::rename(&new, &dir).with_context(|| format!("cannot make '{}'", dir.display())))
    }

    fn replacement(&self, name: &str) -> PathBuf {
        self.dir.join(format!(".rekey-{name}"))
    }

    /// Runs `work` as the owner of the keys' folder. With sudo, the folder may be in another user's home directory.
    fn as_owner<T: Send>(&self, work: impl FnOnce() -> anyhow::Result<T> + Send) -> anyhow::Result<T> {
        owner::as_owner(self.dir.ancestors().find(|dir| dir.exists()).unwrap_or(&self.dir), work)
    }

    fn store_as_owner(
        &self,
        origin: JoinedWith,
        name: Option<&str>,
        root: &str,
        chain: &Chain,
    ) -> anyhow::Result<Stored> {
        let unfinished = self.unfinished(&origin.token);
        write(&unfinished.join(ROOT), root.as_bytes())?;
        write(&unfinished.join(CERTIFICATE), chain.to_pem().as_bytes())?;
        write(&unfinished.join(ORIGIN), &serde_json::to_vec(&origin)?)?;

        let name = name.map_or_else(|| self.choose_name(root, chain, &origin.brokers), str::to_owned);
        let dir = self.dir.join(&name);
        // The folder exists if the same client joins again, for example after a revocation, or if its context was
        // removed. Reuse the folder's name, so that the paths in applications stay valid.
        if dir.exists() {
            Forms::default().with_maintained(&dir).write_in(&unfinished)?;
            let kept = self.set_aside(&name).with_context(|| format!("cannot replace '{}'", dir.display()))?;
            note(&format!("the earlier key is in '{}'; delete it if no sealed message needs it", kept.display()));
        }
        glocal_files::rename(&unfinished, &dir).with_context(|| format!("cannot make '{}'", dir.display()))?;
        let stored = self.stored(name, origin)?;
        self.save_context(&stored)?;
        Ok(stored)
    }

    /// Moves the files of a context aside, and returns their new folder. They are kept because only the old key can
    /// decrypt the messages that were sealed for it.
    fn set_aside(&self, name: &str) -> std::io::Result<PathBuf> {
        let replaced = self.dir.join(REPLACED);
        make_directory(&replaced, SECRET_DIRECTORY)?;
        let kept = tempfile::Builder::new().prefix(&format!("{name}-")).tempdir_in(replaced)?.keep();
        glocal_files::rename(&self.dir.join(name), &kept)?;
        Ok(kept)
    }

    /// Returns the client's own name for its context, with a number if that name is in use.
    fn choose_name(&self, root: &str, chain: &Chain, brokers: &Brokers) -> String {
        let wanted = chain.name().agent.as_ref().map_or("agent", Label::as_str);
        let stem: String = wanted.chars().take(NAME_STEM_BYTES_MAX).collect();
        let mut name = wanted.to_owned();
        let mut number = 1;
        while !self.is_free_for(&name, root, &agent_name(chain)) {
            if self.is_superseded(&name, brokers) {
                note(&format!("the context '{name}' is replaced, because its fabric is gone"));
                break;
            }
            number += 1;
            name = format!("{stem}-{number}");
        }
        if name != wanted {
            note(&format!(
                "'{wanted}' belongs to another client or fabric, so the new context is '{name}', with its files in '{}'",
                self.dir.join(&name).display()
            ));
        }
        name
    }

    /// Returns true if a context is stale, and one of the new `brokers` has its address. The first condition alone also
    /// holds for a fabric that was only moved.
    fn is_superseded(&self, name: &str, brokers: &Brokers) -> bool {
        let Ok(saved) = self.contexts.load(name) else { return false };
        let has_same_address = urls(&brokers.servers).iter().any(|url| saved.server.contains(url));
        has_same_address && self.lost_fabric(name).is_some()
    }

    /// Returns true if a join may choose this name automatically. Applications may still use the files of a removed
    /// context, so existing files must belong to the same client identity.
    fn is_free_for(&self, name: &str, root: &str, agent: &str) -> bool {
        let dir = self.dir.join(name);
        (!dir.exists() || is_of_agent(&dir, agent)) && self.obstacle(name, root, agent).is_none()
    }

    /// Returns the name of a context that would switch to another client or fabric if `agent` were stored as `name`.
    fn obstacle(&self, name: &str, root: &str, agent: &str) -> Option<String> {
        let dir = self.dir.join(name);
        let has_these_files =
            |context: &str| self.contexts.load(context).is_ok_and(|saved| saved.key == Some(dir.join(KEY)));
        if self.contexts.exists(name) && !has_these_files(name) {
            return Some(name.to_owned());
        }
        // During a rekey, either file may contain an additional root, so one shared root is enough.
        let mut known = read_certificates(&dir.join(ROOT)).unwrap_or_default().into_iter();
        let is_same_fabric = known.any(|known| root.contains(&glocal_fabric::pki::to_pem(&known)));
        if !dir.exists() || (is_same_fabric && is_of_agent(&dir, agent)) {
            return None;
        }
        let mut contexts = std::iter::once(name.to_owned()).chain(self.contexts.names().unwrap_or_default());
        contexts.find(|context| has_these_files(context))
    }

    fn stored(&self, name: String, origin: JoinedWith) -> anyhow::Result<Stored> {
        let dir = self.dir.join(&name);
        let JoinedWith { brokers, proxy, no_proxy, .. } = origin;
        let password_file = dir.join(PASSWORD_FILE);
        let proxy_password_file = if proxy.is_some() && password_file.exists() { Some(password_file) } else { None };
        Ok(Stored {
            name,
            root: dir.join(ROOT),
            certificate: dir.join(CERTIFICATE),
            key: dir.join(KEY),
            chain: chain_in(&dir)?,
            brokers,
            proxy: ProxyKeys { proxy, proxy_password_file, no_proxy },
        })
    }

    fn save_context(&self, stored: &Stored) -> anyhow::Result<()> {
        let saved = Saved {
            server: urls(&stored.brokers.servers),
            root: stored.root.clone(),
            cert: Some(stored.certificate.clone()),
            key: Some(stored.key.clone()),
            ..Saved::default().with_proxy(stored.proxy.clone())
        };
        self.contexts.save(&stored.name, &saved)?;
        self.contexts.set_current(&stored.name)
    }

    fn unfinished(&self, token: &str) -> PathBuf {
        self.dir.join(format!(".{token}"))
    }
}

/// Returns addresses with the scheme of TLS over TCP.
pub(crate) fn urls(addresses: &[String]) -> Vec<String> {
    addresses.iter().map(|address| format!("tls://{address}")).collect()
}

fn origin(dir: &Path) -> Option<JoinedWith> {
    serde_json::from_slice(&std::fs::read(dir.join(ORIGIN)).ok()?).ok()
}

/// Returns true if the controller in `dir` has or had one of the roots in `root_pem`. Returns `None` if that is
/// unknown, for example because this user may not read the directory.
fn has_fabric(dir: &Path, root_pem: &str) -> Option<bool> {
    let fabric = dir.join(FABRIC);
    if !fabric.try_exists().ok()? {
        return Some(false);
    }
    let roots = Directory::new(fabric, dir.to_owned()).all_roots().ok()?;
    Some(roots.iter().any(|root| root_pem.contains(&glocal_fabric::pki::to_pem(root))))
}

fn is_of_agent(dir: &Path, agent: &str) -> bool {
    chain_in(dir).is_ok_and(|known| agent_name(&known) == agent)
}
