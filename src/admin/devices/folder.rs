//! Reads and writes the folder in which `glocal enrol` keeps one device's key and certificate. The folder is created
//! under a hidden name and then renamed, so it is either missing or complete.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use glocal_client::ConnectOptions;
use glocal_core::limits::SECRET_FILE_BYTES_MAX;
use glocal_core::name::{Label, TenantId};
use glocal_enroll::Chain;
use glocal_enroll::device::{KeyKind, Request};
use glocal_enroll::est::RequestError;
use glocal_enroll::folder::{CERTIFICATE, KEY, MARK, ROOT, device_options, mark_of};
use glocal_fabric::files::read_existing;
use glocal_fabric::key_files::read_certificates;
use glocal_files::{PUBLIC, SECRET, SECRET_DIRECTORY, make_directory};

use crate::error::{DeviceError, Result};
use crate::forms::Forms;

/// File with the certificate request of a device that generates its own key.
const REQUEST: &str = "agent.csr";

/// The folder of one device of a list. It need not exist yet.
pub struct Folder {
    path: PathBuf,
    name: Label,
    /// `<tenant>/<region>/<name>`.
    agent: String,
    /// The certificate that was in the folder when it was opened.
    chain: Option<Chain>,
    /// Reason why a device cannot connect with these files.
    fault: Option<String>,
    request: Option<Request>,
    /// Kind of the key that was in the folder when it was opened.
    key_kind: Option<KeyKind>,
    forms: Forms,
}

/// Updates a folder's existing DER and PKCS #12 files from its PEM files.
///
/// # Errors
/// The PEM files cannot be read, or a form cannot be written.
pub fn update_forms(folder: &Path) -> Result<()> {
    Forms::default().with_existing(folder).write_in(folder)
}

pub(crate) fn read_request(file: &Path) -> Result<Request> {
    let read = || match Request::parse(&read_existing(file, SECRET_FILE_BYTES_MAX)?) {
        Err(RequestError::Malformed) => Err(DeviceError::NoRequest),
        parsed => parsed.map_err(DeviceError::other),
    };
    read().map_err(|error| DeviceError::Request(file.to_owned(), error.into()))
}

/// Makes the directory of the folders, and checks that it can be written.
///
/// # Errors
/// [`DeviceError::Write`].
pub fn prepare_directory(out: &Path) -> Result<()> {
    let made = make_directory(out, SECRET_DIRECTORY).and_then(|()| tempfile::tempdir_in(out));
    made.map(drop).map_err(|error| DeviceError::Write(out.to_owned(), error))
}

/// Returns the folders of a region's devices that the list lacks. A spreadsheet may have changed their names, as from
/// `00701` to `701`.
#[must_use]
pub fn unlisted_folders(out: &Path, prefix: &str, names: &[Label]) -> BTreeSet<String> {
    let listed: BTreeSet<_> = names.iter().map(Label::as_str).collect();
    // Unreadable entries are skipped, because the result is only a hint.
    let Ok(entries) = out.read_dir() else { return BTreeSet::new() };
    entries
        .flatten()
        .filter_map(|entry| entry.file_name().into_string().ok())
        .filter(|name| !listed.contains(name.as_str()))
        .filter(|name| chain_in(&out.join(name)).is_ok_and(|chain| agent_name(&chain) == format!("{prefix}{name}")))
        .collect()
}

/// Returns the certificate in the folder of a client.
///
/// # Errors
/// The file cannot be read, or has no such certificate.
pub fn chain_in(folder: &Path) -> Result<Chain> {
    let file = folder.join(CERTIFICATE);
    let certificates = read_certificates(&file).map_err(DeviceError::other)?;
    Chain::new(certificates).ok_or(DeviceError::NoClientCertificate(file))
}

/// Returns `<tenant>/<region>/<name>`.
#[must_use]
pub fn agent_name(chain: &Chain) -> String {
    let name = chain.name();
    let [region, agent] = [&name.region, &name.agent].map(|part| part.as_ref().map_or("-", Label::as_str));
    format!("{}/{region}/{agent}", name.tenant)
}

impl Folder {
    /// Reads the folder of a device. Refuses a folder with the certificate of another device.
    ///
    /// # Errors
    /// [`DeviceError::OtherDevice`].
    pub fn open(out: &Path, tenant: &TenantId, region: &Label, name: Label, forms: &Forms) -> Result<Self> {
        let path = out.join(name.as_str());
        let agent = format!("{tenant}/{region}/{name}");
        let is_new = !path.exists() || path.read_dir().is_ok_and(|mut entries| entries.next().is_none());
        let certificate = if is_new { Ok(None) } else { chain_in(&path).map(Some) };
        let fault = certificate.as_ref().err().map(DeviceError::with_causes);
        let chain = certificate.unwrap_or_default();
        if let Some(other) = chain.as_ref().map(agent_name).filter(|other| *other != agent) {
            return Err(DeviceError::OtherDevice { path, found: other, wanted: agent });
        }
        let key_kind = chain.as_ref().map(KeyKind::of);
        let forms = forms.with_existing(&path);
        let mut folder = Self { path, name, agent, chain, fault, request: None, key_kind, forms };
        if folder.chain.is_some() {
            folder.fault = folder.verify_key().err().map(|error| error.with_causes());
        }
        Ok(folder)
    }

    /// Checks that the key belongs to the certificate. If the folder has a request instead of a key, loads and checks
    /// the request.
    fn verify_key(&mut self) -> Result<()> {
        let file = self.path.join(REQUEST);
        if self.path.join(KEY).exists() || !file.exists() {
            return self.options().tls().map(drop).map_err(DeviceError::other);
        }
        let request = self.request.insert(read_request(&file)?);
        let is_same_key = self.chain.as_ref().and_then(Chain::key) == Some(request.key());
        if !is_same_key {
            return Err(DeviceError::ForeignRequest(file));
        }
        Ok(())
    }

    /// Treats the folder as that of a new device from now on. Changes no file.
    pub fn treat_as_new(&mut self) {
        self.chain = None;
        self.fault = None;
    }

    /// Deletes the folder with all its files.
    ///
    /// # Errors
    /// [`DeviceError::Delete`].
    pub fn delete(&self) -> Result<()> {
        if !self.path.exists() {
            return Ok(());
        }
        std::fs::remove_dir_all(&self.path).map_err(|error| DeviceError::Delete(self.path.clone(), error))
    }

    pub(crate) fn fault(&self) -> Option<&str> {
        self.fault.as_deref()
    }

    /// Returns the folder's path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the device's name in the list.
    pub const fn name(&self) -> &Label {
        &self.name
    }

    /// Returns `<tenant>/<region>/<name>`.
    pub fn agent(&self) -> &str {
        &self.agent
    }

    /// Returns the certificate that was in the folder when it was opened.
    pub const fn chain(&self) -> Option<&Chain> {
        self.chain.as_ref()
    }

    /// Returns the request of a device that makes its own key.
    pub(crate) const fn request(&self) -> Option<&Request> {
        self.request.as_ref()
    }

    pub(crate) fn set_request(&mut self, request: Request) {
        self.request = Some(request);
    }

    /// Returns the kind of the key that was in the folder when it was opened.
    pub const fn key_kind(&self) -> Option<KeyKind> {
        self.key_kind
    }

    /// Returns the options with which the device connects.
    pub fn options(&self) -> ConnectOptions {
        device_options(&self.path)
    }

    /// Makes the folder. `key` is `None` for a device with a request. Fails if another run has made the folder
    /// meanwhile.
    pub(crate) fn store(&self, root: &str, key: Option<&str>, chain: &Chain) -> Result<()> {
        let store = || -> Result<()> {
            let parent = self.path.parent().unwrap_or(&self.path);
            let draft = tempfile::Builder::new().prefix(&format!(".{}-", self.name)).tempdir_in(parent)?;
            let create = |name, text: &str, mode| glocal_files::create(&draft.path().join(name), text.as_bytes(), mode);
            if let Some(key) = key {
                create(KEY, key, SECRET)?;
                // The mark says that the key is not an administrator's. The controller never issues such a name to a
                // listed device.
                create(MARK, &mark_of(chain), PUBLIC)?;
            } else if let Some(request) = &self.request {
                create(REQUEST, &request.to_pem(), PUBLIC)?;
            }
            create(ROOT, root, PUBLIC)?;
            create(CERTIFICATE, &chain.to_pem(), PUBLIC)?;
            self.forms.write_in(draft.path())?;
            Ok(glocal_files::rename(draft.path(), &self.path)?)
        };
        store().map_err(|error| DeviceError::Make(self.path.clone(), error.into()))
    }

    /// Stores the renewal of a device with a request.
    pub(crate) fn store_renewal(&self, root: &str, chain: &Chain) -> Result<()> {
        for (name, text) in [(ROOT, root), (CERTIFICATE, &chain.to_pem())] {
            let file = self.path.join(name);
            glocal_enroll::replace_file(&file, text.as_bytes()).map_err(|error| DeviceError::Write(file, error))?;
        }
        Ok(())
    }

    /// Updates the DER and PKCS #12 files.
    pub(crate) fn write_forms(&self) -> Result<()> {
        self.forms.write_in(&self.path)
    }
}
