//! The logins in force. They follow their file, and a login that leaves it or gets another password loses its connections.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use anyhow::anyhow;
use glocal_core::limits::PROXY_LOGIN_DIALS_MAX;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use super::watch::Watch;
use crate::failure::with_hint;
use crate::output::{complain, counted};
use crate::proxy::passwords::{self, Hash, Passwords};

/// Number of refused lines that are named.
const LINES_SHOWN: usize = 10;

pub(super) struct Login {
    pub(super) name: String,
    hash: Hash,
    /// Cancelled when the login is no longer in force.
    pub(super) ended: CancellationToken,
    pub(super) connections: AtomicUsize,
    pub(super) dials: Semaphore,
}

pub(super) struct Logins {
    file: PathBuf,
    watch: Watch,
    /// In the order of their names.
    all: Mutex<Arc<[Arc<Login>]>>,
    decoys: RandomState,
}

impl Logins {
    pub(super) fn load(file: PathBuf) -> anyhow::Result<Self> {
        let watch = Watch::new(vec![file.clone()]);
        let Some(text) = passwords::read(&file)? else {
            return Err(with_hint(anyhow!("{}: no such file", file.display()), "'glocal proxy add-login' makes it"));
        };
        let logins = Self { file, watch, all: Mutex::default(), decoys: RandomState::new() };
        let found = Passwords::parse(&text);
        if !found.flaws.is_empty() {
            logins.name_flaws("error", &found);
            let hint = "correct or remove them; 'glocal proxy add-login NAME --reset' makes a new password";
            return Err(with_hint(anyhow!("{} cannot be used", counted(found.flaws.len(), "line")), hint));
        }
        logins.replace(found.hashes);
        Ok(logins)
    }

    pub(super) fn all(&self) -> Arc<[Arc<Login>]> {
        Arc::clone(&self.all.lock())
    }

    /// Returns the login if the password is right, and otherwise its name if it exists. An unknown name costs as much as some known one.
    pub(super) fn check(&self, user: &str, password: &[u8]) -> Result<Arc<Login>, Option<String>> {
        let all = self.all();
        let known = all.binary_search_by(|login| login.name.as_str().cmp(user)).ok();
        let decoy = usize::try_from(self.decoys.hash_one(user) >> 32).unwrap_or(0) % all.len().max(1);
        let login = all.get(known.unwrap_or(decoy)).ok_or(None)?;
        let is_right = login.hash.is_of(password);
        if is_right && known.is_some() { Ok(Arc::clone(login)) } else { Err(known.map(|_| login.name.clone())) }
    }

    /// A mistake in one line must not keep a removed login in force, so the other lines count.
    pub(super) async fn follow_file(self: Arc<Self>) {
        let mut watch = self.watch.clone();
        let mut has_failed = false;
        loop {
            watch.changed().await;
            match passwords::read(&self.file) {
                Ok(text) => {
                    has_failed = false;
                    let found = Passwords::parse(&text.unwrap_or_default());
                    self.name_flaws("warning", &found);
                    self.replace(found.hashes);
                    complain(
                        "note",
                        &format!("{}: {} in force", self.file.display(), counted(self.all().len(), "login")),
                    );
                }
                Err(error) => {
                    if !std::mem::replace(&mut has_failed, true) {
                        complain(
                            "warning",
                            &format!("{error:#}; the earlier logins stay in force until it can be read"),
                        );
                    }
                    watch.retry();
                }
            }
        }
    }

    fn name_flaws(&self, kind: &str, found: &Passwords) {
        for (line, flaw) in found.flaws.iter().take(LINES_SHOWN) {
            complain(kind, &format!("{}:{line}: {flaw}", self.file.display()));
        }
    }

    fn replace(&self, hashes: BTreeMap<String, Hash>) {
        let mut old: BTreeMap<_, _> = self.all().iter().map(|login| (login.name.clone(), Arc::clone(login))).collect();
        let mut new = Vec::with_capacity(hashes.len());
        for (name, hash) in hashes {
            if old.get(&name).is_some_and(|login| login.hash == hash) {
                new.extend(old.remove(&name));
                continue;
            }
            let dials = Semaphore::new(PROXY_LOGIN_DIALS_MAX);
            new.push(Arc::new(Login { name, hash, ended: CancellationToken::new(), connections: 0.into(), dials }));
        }
        *self.all.lock() = new.into();
        old.values().for_each(|login| login.ended.cancel());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_name_cannot_use_the_password_of_its_decoy() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, Hash::new("secret").unwrap().line("a")).unwrap();
        let logins = Logins::load(file.path().to_owned()).unwrap();
        let check = |user, password: &str| logins.check(user, password.as_bytes()).map(|login| login.name.clone());
        assert_eq!(check("a", "secret"), Ok("a".to_owned()));
        assert_eq!(check("a", "other"), Err(Some("a".to_owned())));
        assert_eq!(check("b", "secret"), Err(None));
    }
}
