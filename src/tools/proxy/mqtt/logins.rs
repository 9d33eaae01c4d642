//! The current logins, which are reloaded when their file changes. A connection is closed when its login is removed
//! from the file, or its password no longer matches.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use glocal_core::text::Decoded;
use glocal_protocol::proxies::ProxyProblem;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use zeroize::Zeroizing;

use super::warning;
use super::watch::WatchedFiles;
use crate::error::explain;
use crate::limits::PROXY_LOGIN_DIALS_MAX;
use crate::passwords::{self, Hash, Passwords, Refused};
use crate::{Notify, ProxyError};

/// Maximum number of refused lines that are logged individually.
const LINES_SHOWN: usize = 10;

/// Serialises the password checks of open connections, so that rehashing all logins takes at most one core.
static CHECKING: Semaphore = Semaphore::const_new(1);

pub(super) struct Login {
    pub(super) name: String,
    /// Hash of the password; `None` once the login has been removed from the file.
    hash: watch::Sender<Option<Hash>>,
    pub(super) connections: AtomicUsize,
    pub(super) dials: Semaphore,
}

/// A verified password. It is kept, because a new hash may be that of the same password with another salt.
pub(super) struct Proof {
    pub(super) login: Arc<Login>,
    hash: watch::Receiver<Option<Hash>>,
    password: Zeroizing<Vec<u8>>,
}

pub(super) struct Logins {
    file: PathBuf,
    pub(super) watch: WatchedFiles,
    /// All logins, sorted by name.
    all: Mutex<Arc<[Arc<Login>]>>,
    flaws: Mutex<Flaws>,
    /// Hasher that picks a decoy login for an unknown name.
    decoys: RandomState,
    tell: Notify,
}

#[derive(Default)]
struct Flaws {
    /// `None` unless the file is missing, or cannot be read.
    of_file: Option<ProxyProblem>,
    lines: usize,
    first_line: Option<String>,
}

impl Proof {
    /// Waits until the login is removed, or the password no longer matches.
    pub(super) async fn ended(&mut self) {
        while self.hash.changed().await.is_ok() {
            let Some(hash) = self.hash.borrow_and_update().clone() else { return };
            let password = self.password.clone();
            let _turn = Box::pin(CHECKING.acquire()).await;
            if !tokio::task::spawn_blocking(move || hash.is_of(&password)).await.unwrap_or(false) {
                return;
            }
        }
    }
}

impl Logins {
    pub(super) fn load(file: PathBuf, tell: Notify) -> Result<Self, ProxyError> {
        let watch = WatchedFiles::new(vec![file.clone()]);
        let Some(text) = passwords::read(&file)? else { return Err(ProxyError::NoLogins(file)) };
        let logins =
            Self { file, watch, all: Mutex::default(), flaws: Mutex::default(), decoys: RandomState::new(), tell };
        logins.take(&text);
        Ok(logins)
    }

    pub(super) fn all(&self) -> Arc<[Arc<Login>]> {
        Arc::clone(&self.all.lock())
    }

    pub(super) fn refused_lines(&self) -> usize {
        self.flaws.lock().lines
    }

    pub(super) fn troubles(&self) -> Vec<ProxyProblem> {
        let flaws = self.flaws.lock();
        let others =
            if flaws.lines > 1 { format!("; {} further lines give no login", flaws.lines - 1) } else { String::new() };
        let of_lines = flaws.first_line.as_ref().map(|line| format!("{line}{others}"));
        flaws.of_file.clone().into_iter().chain(of_lines.map(warning)).collect()
    }

    /// Checks a password. The error has the login's name if the login exists. An unknown name is checked against a
    /// decoy login, so that timing does not reveal which names exist.
    pub(super) fn check(&self, user: &str, password: &[u8]) -> Result<Proof, Option<String>> {
        let all = self.all();
        let known = all.binary_search_by(|login| login.name.as_str().cmp(user)).ok();
        let decoy = usize::try_from(self.decoys.hash_one(user) >> 32).unwrap_or(0) % all.len().max(1);
        let login = all.get(known.unwrap_or(decoy)).ok_or(None)?;
        let mut hash = login.hash.subscribe();
        let current = hash.borrow_and_update().clone();
        if current.is_some_and(|current| current.is_of(password)) && known.is_some() {
            return Ok(Proof { login: Arc::clone(login), hash, password: password.to_vec().into() });
        }
        Err(if known.is_some() { Some(login.name.clone()) } else { None })
    }

    pub(super) async fn follow_file(self: Arc<Self>) {
        loop {
            self.watch.changed().await;
            match passwords::read(&self.file) {
                Ok(None) => {
                    self.take(&Decoded::default());
                    let text = format!("{} is gone, so no device can log in", self.file.display());
                    (self.tell)("warning", &text);
                    self.flaws.lock().of_file = Some(ProxyProblem { is_critical: true, text });
                }
                Ok(Some(text)) => {
                    self.take(&text);
                    let count = self.all().len();
                    let noun = if count == 1 { "login" } else { "logins" };
                    (self.tell)("note", &format!("{}: {count} {noun} in force", self.file.display()));
                }
                Err(error) => {
                    let text = format!("{}; the earlier logins stay in force until it can be read", explain(&error));
                    if self.flaws.lock().of_file.replace(warning(text.clone())).is_none() {
                        (self.tell)("warning", &text);
                    }
                    self.watch.force();
                }
            }
        }
    }

    /// Replaces the logins with those in `text`. Invalid lines are skipped, because one mistake must neither lock out
    /// other devices nor keep a removed login valid.
    fn take(&self, text: &Decoded) {
        let Passwords { hashes, refused } = Passwords::parse(text);
        let named = Vec::from_iter(refused.iter().take(LINES_SHOWN).map(|line| self.describe(line)));
        for line in &named {
            (self.tell)("warning", line);
        }
        if refused.len() > named.len() {
            (self.tell)("warning", &format!("{} further lines give no login", refused.len() - named.len()));
        }
        *self.flaws.lock() = Flaws { of_file: None, lines: refused.len(), first_line: named.into_iter().next() };
        self.replace(hashes);
    }

    fn describe(&self, Refused { line, name, flaw }: &Refused) -> String {
        let login = name.as_ref().map(|name| format!("; until then, {name} is refused")).unwrap_or_default();
        format!("{}:{line}: {flaw}{login}", self.file.display())
    }

    fn replace(&self, hashes: BTreeMap<String, Hash>) {
        let mut old: BTreeMap<_, _> = self.all().iter().map(|login| (login.name.clone(), Arc::clone(login))).collect();
        let mut new = Vec::with_capacity(hashes.len());
        for (name, hash) in hashes {
            let login = old.remove(&name).unwrap_or_else(|| {
                let dials = Semaphore::new(PROXY_LOGIN_DIALS_MAX);
                Arc::new(Login { name, hash: watch::Sender::new(None), connections: 0.into(), dials })
            });
            login.hash.send_if_modified(|present| present.replace(hash.clone()) != Some(hash));
            new.push(login);
        }
        *self.all.lock() = new.into();
        // The remaining logins were removed from the file. This closes their connections.
        for login in old.values() {
            login.hash.send_replace(None);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use glocal_core::text::decode_lossy;

    use super::*;
    use crate::passwords::new_line;

    fn with_login(name: &str) -> Logins {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, new_line(name, "secret").unwrap()).unwrap();
        Logins::load(file.path().to_owned(), |_, _| {}).unwrap()
    }

    #[test]
    fn an_unknown_name_cannot_use_the_password_of_its_decoy() {
        let logins = with_login("a");
        let check =
            |user, password: &str| logins.check(user, password.as_bytes()).map(|proof| proof.login.name.clone());
        assert_eq!(check("a", "secret"), Ok("a".to_owned()));
        assert_eq!(check("a", "other"), Err(Some("a".to_owned())));
        assert_eq!(check("b", "secret"), Err(None));
    }

    #[tokio::test]
    async fn a_connection_outlasts_a_new_salt_but_no_new_password_and_no_removal() {
        for last in [new_line("a", "other").unwrap(), String::new()] {
            let logins = with_login("a");
            let mut proof = logins.check("a", b"secret").unwrap();
            logins.take(&decode_lossy(new_line("a", "secret").unwrap().as_bytes()));
            assert!(tokio::time::timeout(Duration::from_millis(100), proof.ended()).await.is_err());
            logins.take(&decode_lossy(last.as_bytes()));
            tokio::time::timeout(Duration::from_secs(60), proof.ended()).await.unwrap();
        }
    }
}
