//! Writes a device's key and certificates in additional *forms*: DER and PKCS #12. The forms are derived from the PEM
//! files, so a later run repairs outdated ones. A form whose files exist in a folder is kept up to date.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use glocal_enroll::Chain;
use glocal_enroll::folder::{KEY, device_options};
use glocal_fabric::files::read_password;
use glocal_files::{PUBLIC, SECRET};
use p12_keystore::{
    Certificate, EncryptionAlgorithm, KeyStore, KeyStoreEntry, MacAlgorithm, Pkcs12ImportPolicy, PrivateKey,
    PrivateKeyChain,
};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivatePkcs8KeyDer};

use crate::error::{DeviceError, Result};
use crate::password::new_password;

/// File with the password of the key stores.
const PASSWORD_FILE: &str = "pkcs12.password";
/// Number of key derivation iterations, which equals OpenSSL's default. More iterations take seconds on small devices.
const ITERATIONS: u32 = 2_048;

/// A file format that is written in addition to PEM.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Form {
    /// agent.der, agent.key.der, ca.der and root.der.
    Der,
    /// agent.p12 and root.p12, with AES.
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
pub struct Forms {
    all: BTreeSet<Form>,
    password: Option<String>,
}

impl Forms {
    /// Creates the set of forms that the command's flags request.
    ///
    /// # Errors
    /// The password cannot be read, is not portable, or has no use.
    pub fn new(forms: &[Form], password_file: Option<&Path>) -> Result<Self> {
        let password = password_file.map(read_password).transpose().map_err(DeviceError::other)?;
        let is_portable = password.as_ref().is_none_or(|password| password.is_ascii());
        if !is_portable {
            return Err(DeviceError::PasswordNotAscii);
        }
        let forms = Self { all: forms.iter().copied().collect(), password };
        if forms.password.is_some() && !forms.include_key_store() {
            return Err(DeviceError::PasswordUnused);
        }
        Ok(forms)
    }

    /// Returns these forms, plus the forms whose files exist in a folder.
    pub(crate) fn with_existing(&self, folder: &Path) -> Self {
        let is_there = |form: &Form| folder.join("agent").with_extension(form.extension()).exists();
        let found = [Form::Der, Form::Pkcs12, Form::Pkcs12Legacy].into_iter().filter(is_there);
        let password = self.password.clone().or_else(|| read_password(&folder.join(PASSWORD_FILE)).ok());
        Self { all: self.all.iter().copied().chain(found).collect(), password }
    }

    /// Returns these forms, plus the forms in a folder that can be updated. A key store without `pkcs12.password` is
    /// left alone: the user created it, and a new password would lock the application out.
    #[must_use]
    pub fn with_maintained(&self, folder: &Path) -> Self {
        let mut forms = self.with_existing(folder);
        if !folder.join(PASSWORD_FILE).exists() || forms.password.is_none() {
            forms.all.retain(|form| *form == Form::Der || self.all.contains(form));
        }
        forms
    }

    /// Returns the key stores of a folder that [`Self::with_maintained`] leaves alone.
    #[must_use]
    pub fn unmaintained_in(folder: &Path) -> Vec<PathBuf> {
        let found = Self::default().with_existing(folder);
        let maintained = Self::default().with_maintained(folder);
        let others = found.all.difference(&maintained.all);
        others.map(|form| folder.join("agent").with_extension(form.extension())).collect()
    }

    /// Returns true if there are only the PEM files.
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Returns the existing files of these forms in a folder.
    pub fn files_in(&self, folder: &Path) -> Vec<PathBuf> {
        let mut files = Vec::new();
        for form in &self.all {
            for stem in ["agent", "agent.key", "ca", "root", "next-root"] {
                files.push(folder.join(format!("{stem}.{}", form.extension())));
            }
        }
        if self.include_key_store() {
            files.push(folder.join(PASSWORD_FILE));
        }
        files.retain(|file| file.exists());
        files
    }

    /// Returns true if any of the forms is a key store, which contains the private key.
    pub fn include_key_store(&self) -> bool {
        self.all.iter().any(|form| *form != Form::Der)
    }

    /// Writes the files that are missing or outdated, from the PEM files in the folder.
    ///
    /// # Errors
    /// The PEM files cannot be read, or a form cannot be written.
    pub fn write_in(&self, folder: &Path) -> Result<()> {
        if self.all.is_empty() {
            return Ok(());
        }
        let options = device_options(folder);
        let chain = Chain::of(&options)?.certificates();
        let roots = options.root_certificates().map_err(DeviceError::other)?;
        let key_file = Some(folder.join(KEY)).filter(|file| file.exists());
        let key = key_file.map(PrivatePkcs8KeyDer::from_pem_file).transpose();
        let key = key.map_err(|error| DeviceError::KeyNotPkcs8(error.into()))?;
        if self.all.contains(&Form::Der) {
            write_der(folder, &chain, &roots, key.as_ref())?;
        }
        if !self.include_key_store() {
            return Ok(());
        }

        let key = key.ok_or(DeviceError::KeyInDevice)?;
        let password = match &self.password {
            Some(password) => password.clone(),
            None => new_password()?,
        };
        write_if_changed(&folder.join(PASSWORD_FILE), format!("{password}\n").as_bytes(), SECRET)?;
        let stores = [("agent", key_store(&chain, &key)?), ("root", trust_store(&roots)?)];
        for form in self.all.iter().filter(|form| **form != Form::Der) {
            for (name, store) in &stores {
                write_store(&folder.join(name).with_extension(form.extension()), store, *form, &password)?;
            }
        }
        Ok(())
    }
}

/// Writes the DER files, each with one certificate. During a rekey with two roots, brokers still serve under the older
/// root, so that root is `root.der`.
fn write_der(
    folder: &Path,
    chain: &[CertificateDer<'_>],
    roots: &[CertificateDer<'_>],
    key: Option<&PrivatePkcs8KeyDer<'_>>,
) -> Result<()> {
    if let Some(key) = key {
        write_if_changed(&folder.join("agent.key.der"), key.secret_pkcs8_der(), SECRET)?;
    }
    let files = [
        ("agent.der", chain.first()),
        ("ca.der", chain.get(1)),
        ("root.der", roots.first()),
        ("next-root.der", roots.get(1)),
    ];
    for (name, certificate) in files {
        let file = folder.join(name);
        match certificate {
            Some(certificate) => write_if_changed(&file, certificate, PUBLIC)?,
            None if file.exists() => glocal_files::remove(&file)?,
            None => {}
        }
    }
    Ok(())
}

/// Writes a file unless it already has these contents. `mode` applies only to a new file.
fn write_if_changed(file: &Path, bytes: &[u8], mode: u32) -> Result<()> {
    if std::fs::read(file).is_ok_and(|old| old == bytes) {
        return Ok(());
    }
    // An existing file keeps its owner and mode, because the application may run as another user.
    let written = if file.is_file() {
        glocal_enroll::replace_file(file, bytes)
    } else {
        glocal_files::replace(file, bytes, mode)
    };
    written.map_err(|error| DeviceError::Write(file.to_owned(), error))
}

fn key_store(chain: &[CertificateDer<'_>], key: &PrivatePkcs8KeyDer<'_>) -> Result<KeyStore> {
    let certificates = chain.iter().map(certificate).collect::<Result<Vec<_>>>()?;
    let key = PrivateKey::from_der(key.secret_pkcs8_der()).map_err(DeviceError::other)?;
    let entry = PrivateKeyChain::new(b"agent".to_vec(), key, certificates);
    let mut store = KeyStore::new();
    store.add_entry("agent", KeyStoreEntry::PrivateKeyChain(entry));
    Ok(store)
}

fn trust_store(roots: &[CertificateDer<'_>]) -> Result<KeyStore> {
    let mut store = KeyStore::new();
    for (index, root) in roots.iter().enumerate() {
        store.add_entry(&format!("root-{index}"), KeyStoreEntry::Certificate(certificate(root)?));
    }
    Ok(store)
}

fn certificate(der: &CertificateDer<'_>) -> Result<Certificate> {
    Certificate::from_der(der).map_err(DeviceError::other)
}

/// Writes a key store unless it is up to date. Each encoding has new salts, so the old file is compared by its
/// certificates.
fn write_store(file: &Path, store: &KeyStore, form: Form, password: &str) -> Result<()> {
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
    let bytes = writer.mac_algorithm(mac).mac_iterations(ITERATIONS).write().map_err(DeviceError::other)?;
    write_if_changed(file, &bytes, SECRET)
}

fn certificates_in(store: &KeyStore) -> BTreeSet<&[u8]> {
    let all = store.entries().flat_map(|(_, entry)| match entry {
        KeyStoreEntry::PrivateKeyChain(chain) => chain.certs(),
        KeyStoreEntry::Certificate(certificate) => std::slice::from_ref(certificate),
        KeyStoreEntry::Secret(_) => &[],
    });
    all.map(Certificate::as_der).collect()
}
