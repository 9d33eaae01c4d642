//! Further forms of a device's PEM files: DER and PKCS #12. They are derived from the PEM files, so a later run repairs outdated ones.
//! A folder keeps the forms whose files it has.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context as _, ensure};
use glocal_client::ConnectOptions;
use glocal_enroll::Chain;
use glocal_files::{PUBLIC, SECRET};
use p12_keystore::{
    Certificate, EncryptionAlgorithm, KeyStore, KeyStoreEntry, MacAlgorithm, Pkcs12ImportPolicy, PrivateKey,
    PrivateKeyChain,
};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivatePkcs8KeyDer};

use crate::input::{new_password, read_password};
use crate::join::keys::KEY;

const PASSWORD: &str = "pkcs12.password";
/// Iterations of the key derivation, as OpenSSL has them. Small controllers need seconds for more.
const ITERATIONS: u32 = 2_048;

/// Form of files beside PEM.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub(super) enum Form {
    /// agent.der, agent.key.der, ca.der and root.der.
    Der,
    /// agent.p12 and root.p12, with AES.
    #[value(alias = "p12")]
    Pkcs12,
    /// agent.pfx and root.pfx, with triple DES and SHA-1, for old systems.
    Pkcs12Legacy,
}

impl Form {
    const fn extension(self) -> &'static str {
        match self {
            Self::Der => "der",
            Self::Pkcs12 => "p12",
            Self::Pkcs12Legacy => "pfx",
        }
    }
}

/// The forms of one folder.
#[derive(Clone, Default)]
pub(super) struct Forms {
    all: BTreeSet<Form>,
    password: Option<String>,
}

impl Forms {
    /// Takes the forms of the flags.
    pub(super) fn new(forms: &[Form], password_file: Option<&Path>) -> anyhow::Result<Self> {
        let password = password_file.map(read_password).transpose()?;
        let is_portable = password.as_ref().is_none_or(|password| password.is_ascii());
        ensure!(is_portable, "the password has letters beyond ASCII, which programs encode in different ways");
        let forms = Self { all: forms.iter().copied().collect(), password };
        ensure!(forms.password.is_none() || forms.need_key(), "--password-file needs --form pkcs12 or pkcs12-legacy");
        Ok(forms)
    }

    /// Adds those that a folder has.
    pub(super) fn and_those_in(&self, folder: &Path) -> Self {
        let is_there = |form: &Form| folder.join("agent").with_extension(form.extension()).exists();
        let found = [Form::Der, Form::Pkcs12, Form::Pkcs12Legacy].into_iter().filter(is_there);
        let password = self.password.clone().or_else(|| read_password(&folder.join(PASSWORD)).ok());
        Self { all: self.all.iter().copied().chain(found).collect(), password }
    }

    pub(super) fn need_key(&self) -> bool {
        self.all.iter().any(|form| *form != Form::Der)
    }

    /// Writes the files that are missing or outdated. `options` name the PEM files in the folder.
    pub(super) fn write(&self, folder: &Path, options: &ConnectOptions) -> anyhow::Result<()> {
        if self.all.is_empty() {
            return Ok(());
        }
        let chain = Chain::of(options)?.certificates();
        let roots = options.root_certificates()?;
        let key_file = Some(folder.join(KEY)).filter(|file| file.exists());
        let key = key_file.map(PrivatePkcs8KeyDer::from_pem_file).transpose().context("the key is not PKCS #8")?;
        if self.all.contains(&Form::Der) {
            write_der(folder, &chain, &roots, key.as_ref())?;
        }
        if !self.need_key() {
            return Ok(());
        }

        let key = key.context("PKCS #12 needs the key, which stays in this device; leave it out of the list")?;
        let password = self.password.clone().map_or_else(new_password, Ok)?;
        update(&folder.join(PASSWORD), format!("{password}\n").as_bytes(), SECRET)?;
        let stores = [("agent", key_store(&chain, &key)?), ("root", trust_store(&roots)?)];
        for form in self.all.iter().filter(|form| **form != Form::Der) {
            for (name, store) in &stores {
                write_store(&folder.join(name).with_extension(form.extension()), store, *form, &password)?;
            }
        }
        Ok(())
    }
}

/// A file of DER has one certificate. While a rekey has two roots, brokers still serve under the older one.
fn write_der(
    folder: &Path,
    chain: &[CertificateDer<'_>],
    roots: &[CertificateDer<'_>],
    key: Option<&PrivatePkcs8KeyDer<'_>>,
) -> anyhow::Result<()> {
    if let Some(key) = key {
        update(&folder.join("agent.key.der"), key.secret_pkcs8_der(), SECRET)?;
    }
    let files = [("agent.der", chain.first()), ("ca.der", chain.get(1)), ("root.der", roots.first())];
    for (name, certificate) in files.into_iter().chain([("next-root.der", roots.get(1))]) {
        let file = folder.join(name);
        match certificate {
            Some(certificate) => update(&file, certificate, PUBLIC)?,
            None if file.exists() => glocal_files::remove(&file)?,
            None => {}
        }
    }
    Ok(())
}

fn update(file: &Path, bytes: &[u8], mode: u32) -> anyhow::Result<()> {
    if std::fs::read(file).is_ok_and(|old| old == bytes) {
        return Ok(());
    }
    glocal_files::replace(file, bytes, mode).with_context(|| format!("cannot write '{}'", file.display()))
}

fn key_store(chain: &[CertificateDer<'_>], key: &PrivatePkcs8KeyDer<'_>) -> anyhow::Result<KeyStore> {
    let certificates = chain.iter().map(|der| Certificate::from_der(der)).collect::<Result<Vec<_>, _>>()?;
    let entry = PrivateKeyChain::new(b"agent".to_vec(), PrivateKey::from_der(key.secret_pkcs8_der())?, certificates);
    let mut store = KeyStore::new();
    store.add_entry("agent", KeyStoreEntry::PrivateKeyChain(entry));
    Ok(store)
}

fn trust_store(roots: &[CertificateDer<'_>]) -> anyhow::Result<KeyStore> {
    let mut store = KeyStore::new();
    for (index, root) in roots.iter().enumerate() {
        store.add_entry(&format!("root-{index}"), KeyStoreEntry::Certificate(Certificate::from_der(root)?));
    }
    Ok(store)
}

/// Each encoding has new salts, so the old file is compared by its certificates.
fn write_store(file: &Path, store: &KeyStore, form: Form, password: &str) -> anyhow::Result<()> {
    let old = std::fs::read(file).ok();
    let old = old.and_then(|bytes| KeyStore::from_pkcs12(&bytes, password, Pkcs12ImportPolicy::Strict).ok());
    if old.is_some_and(|old| certificates_in(&old) == certificates_in(store)) {
        return Ok(());
    }
    let (cipher, mac) = match form {
        Form::Pkcs12Legacy => (EncryptionAlgorithm::PbeWithShaAnd3KeyTripleDesCbc, MacAlgorithm::HmacSha1),
        Form::Pkcs12 | Form::Der => (EncryptionAlgorithm::PbeWithHmacSha256AndAes256, MacAlgorithm::HmacSha256),
    };
    let writer = store.writer(password).encryption_algorithm(cipher).encryption_iterations(ITERATIONS);
    update(file, &writer.mac_algorithm(mac).mac_iterations(ITERATIONS).write()?, SECRET)
}

fn certificates_in(store: &KeyStore) -> BTreeSet<&[u8]> {
    let all = store.entries().flat_map(|(_, entry)| match entry {
        KeyStoreEntry::PrivateKeyChain(chain) => chain.certs(),
        KeyStoreEntry::Certificate(certificate) => std::slice::from_ref(certificate),
        KeyStoreEntry::Secret(_) => &[],
    });
    all.map(Certificate::as_der).collect()
}
