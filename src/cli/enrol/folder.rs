//! Reads and writes the folder in which `glocal enrol` keeps one device's key and certificate. The folder is made under a hidden name, so
//! it is either missing or complete.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use glocal_client::ConnectOptions;
use glocal_core::limits::SECRET_FILE_BYTES_MAX;
use glocal_core::name::{Label, TenantId};
use glocal_enroll::Chain;
use glocal_enroll::device::{KeyKind, Request};
use glocal_enroll::est::RequestError;
use glocal_enroll::folder::{MARK, device_options, mark_of};
use glocal_fabric::words::some;
use glocal_files::{PUBLIC, SECRET, SECRET_DIRECTORY, make_directory};

use super::forms::Forms;
use crate::join::keys::{CERTIFICATE, KEY, ROOT, agent_name, chain_in};
use crate::output::complain;

/// File with the request of a device that makes its own key.
const REQUEST: &str = "agent.csr";

pub(super) struct Folder {
    path: PathBuf,
    name: Label,
    /// `<tenant>/<region>/<name>`.
    agent: String,
    /// The certificate that it had at the start.
    chain: Option<Chain>,
    /// Reason why a device cannot connect with these files.
    fault: Option<String>,
    request: Option<Request>,
    /// Kind of the key that it had at the start.
    key_kind: Option<KeyKind>,
    forms: Forms,
}

/// Brings the files in DER and PKCS #12 that a folder has up to date.
pub(crate) fn update_forms(folder: &Path) -> anyhow::Result<()> {
    Forms::default().and_those_in(folder).write(folder, &device_options(folder))
}

pub(super) fn read_request(file: &Path) -> anyhow::Result<Request> {
    let bytes = glocal_fabric::files::read_existing(file, SECRET_FILE_BYTES_MAX);
    let parse = |bytes: Vec<u8>| match Request::parse(&bytes) {
        Err(RequestError::Malformed) => {
            anyhow::bail!("it is no certificate request (PKCS #10); in PEM, one says CERTIFICATE REQUEST")
        }
        parsed => Ok(parsed?),
    };
    let request = bytes.map_err(anyhow::Error::new).and_then(parse);
    request.with_context(|| format!("cannot use '{}'", file.display()))
}

/// Makes the directory of the folders, and checks that it can be written.
pub(super) fn prepare(out: &Path) -> anyhow::Result<()> {
    let made = make_directory(out, SECRET_DIRECTORY).and_then(|()| tempfile::tempdir_in(out));
    made.map(drop).with_context(|| format!("cannot write '{}'", out.display()))
}

/// Names the folders of a region's devices that the list lacks. A spreadsheet may have changed their names, as from `00701` to `701`.
pub(super) fn warn_of_unlisted(out: &Path, prefix: &str, names: &[Label]) {
    let listed: BTreeSet<_> = names.iter().map(Label::as_str).collect();
    let entries =
        out.read_dir().into_iter().flatten().flatten().filter_map(|entry| entry.file_name().into_string().ok());
    let is_of_device =
        |name: &String| chain_in(&out.join(name)).is_ok_and(|chain| agent_name(&chain) == format!("{prefix}{name}"));
    let left: BTreeSet<_> = entries.filter(|name| !listed.contains(name.as_str())).filter(is_of_device).collect();
    if !left.is_empty() {
        let advice = "they are not renewed; add them to the list, or revoke them and delete their folders";
        complain(
            "warning",
            &format!("these devices have a folder, but are not in the list: {}; {advice}", some(left.iter())),
        );
    }
}

impl Folder {
    /// Reads the folder of a device. Refuses a folder with the certificate of another device.
    pub(super) fn open(
        out: &Path,
        tenant: &TenantId,
        region: &Label,
        name: Label,
        forms: &Forms,
    ) -> anyhow::Result<Self> {
        let path = out.join(name.as_str());
        let agent = format!("{tenant}/{region}/{name}");
        let is_free = !path.exists() || path.read_dir().is_ok_and(|mut entries| entries.next().is_none());
        let read = (!is_free).then(|| chain_in(&path)).transpose();
        let fault = read.as_ref().err().map(|error| format!("{error:#}"));
        let chain = read.unwrap_or_default();
        if let Some(other) = chain.as_ref().map(agent_name).filter(|other| *other != agent) {
            anyhow::bail!("'{}' has the files of {other}, not of {agent}", path.display());
        }
        let key_kind = chain.as_ref().map(KeyKind::of);
        let forms = forms.and_those_in(&path);
        let mut folder = Self { path, name, agent, chain, fault, request: None, key_kind, forms };
        if folder.chain.is_some() {
            folder.fault = folder.read_key().err().map(|error| format!("{error:#}"));
        }
        Ok(folder)
    }

    /// Checks that the key or the request belongs to the certificate.
    fn read_key(&mut self) -> anyhow::Result<()> {
        let file = self.path.join(REQUEST);
        if self.path.join(KEY).exists() || !file.exists() {
            return Ok(self.options().tls().map(drop)?);
        }
        let request = self.request.insert(read_request(&file)?);
        let is_own = self.chain.as_ref().and_then(Chain::key) == Some(request.key());
        anyhow::ensure!(is_own, "'{}' does not belong to the certificate", file.display());
        Ok(())
    }

    /// Takes this for the folder of a new device from now on. It changes no file.
    pub(super) fn treat_as_new(&mut self) {
        self.chain = None;
        self.fault = None;
    }

    /// Deletes the folder with all its files.
    pub(super) fn delete(&self) -> anyhow::Result<()> {
        if !self.path.exists() {
            return Ok(());
        }
        std::fs::remove_dir_all(&self.path).with_context(|| format!("cannot delete '{}'", self.path.display()))
    }

    pub(super) fn fault(&self) -> Option<&str> {
        self.fault.as_deref()
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) const fn name(&self) -> &Label {
        &self.name
    }

    pub(super) fn agent(&self) -> &str {
        &self.agent
    }

    pub(super) const fn chain(&self) -> Option<&Chain> {
        self.chain.as_ref()
    }

    /// Returns the request of a device that makes its own key.
    pub(super) const fn request(&self) -> Option<&Request> {
        self.request.as_ref()
    }

    pub(super) fn set_request(&mut self, request: Request) {
        self.request = Some(request);
    }

    pub(super) const fn key_kind(&self) -> Option<KeyKind> {
        self.key_kind
    }

    pub(super) fn options(&self) -> ConnectOptions {
        device_options(&self.path)
    }

    /// Makes the folder. `key` is `None` for a device with a request. Fails if another run has made the folder meanwhile.
    pub(super) fn store(&self, root: &str, key: Option<&str>, chain: &Chain) -> anyhow::Result<()> {
        let store = || -> anyhow::Result<()> {
            let parent = self.path.parent().unwrap_or(&self.path);
            let draft = tempfile::Builder::new().prefix(&format!(".{}-", self.name)).tempdir_in(parent)?;
            let create = |name, text: &str, mode| glocal_files::create(&draft.path().join(name), text.as_bytes(), mode);
            if let Some(key) = key {
                create(KEY, key, SECRET)?;
                // The controller gives no administrator's name to a list.
                create(MARK, &mark_of(chain), PUBLIC)?;
            } else if let Some(request) = &self.request {
                create(REQUEST, &request.to_pem(), PUBLIC)?;
            }
            create(ROOT, root, PUBLIC)?;
            create(CERTIFICATE, &chain.to_pem(), PUBLIC)?;
            self.forms.write(draft.path(), &device_options(draft.path()))?;
            Ok(glocal_files::rename(draft.path(), &self.path)?)
        };
        store().with_context(|| format!("cannot make '{}'", self.path.display()))
    }

    /// Stores the renewal of a device with a request.
    pub(super) fn store_renewal(&self, root: &str, chain: &Chain) -> anyhow::Result<()> {
        for (name, text) in [(ROOT, root), (CERTIFICATE, &chain.to_pem())] {
            let file = self.path.join(name);
            glocal_enroll::replace_file(&file, text.as_bytes())
                .with_context(|| format!("cannot write '{}'", file.display()))?;
        }
        Ok(())
    }

    /// Brings the files in DER and PKCS #12 up to date.
    pub(super) fn write_forms(&self) -> anyhow::Result<()> {
        self.forms.write(&self.path, &self.options())
    }
}
