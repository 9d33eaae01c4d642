//! Reads and writes the folder in which `glocal enrol` keeps one device's key and certificate. The folder is made under a hidden name, so
//! it is either missing or complete.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use glocal_client::{ConnectOptions, PemSource};
use glocal_core::name::{Label, TenantId};
use glocal_enroll::Chain;
use glocal_fabric::diff::some;
use glocal_files::{PUBLIC, SECRET, SECRET_DIRECTORY, make_directory};

use crate::cli::join::keys::{CERTIFICATE, KEY, ROOT, agent_name, chain_in};
use crate::cli::output::complain;

pub(super) struct Folder {
    path: PathBuf,
    name: Label,
    /// `<tenant>/<region>/<name>`.
    agent: String,
    /// The certificate that it had at the start.
    chain: Option<Chain>,
    /// Reason why a device cannot connect with these files.
    fault: Option<String>,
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
    pub(super) fn open(out: &Path, tenant: &TenantId, region: &Label, name: Label) -> anyhow::Result<Self> {
        let path = out.join(name.as_str());
        let agent = format!("{tenant}/{region}/{name}");
        let is_free = !path.exists() || path.read_dir().is_ok_and(|mut entries| entries.next().is_none());
        let read = (!is_free).then(|| chain_in(&path)).transpose();
        let fault = read.as_ref().err().map(|error| format!("{error:#}"));
        let chain = read.unwrap_or_default();
        if let Some(other) = chain.as_ref().map(agent_name).filter(|other| *other != agent) {
            anyhow::bail!("'{}' has the files of {other}, not of {agent}", path.display());
        }
        let mut folder = Self { path, name, agent, chain, fault };
        if folder.chain.is_some() {
            folder.fault = folder.options().tls().err().map(|error| format!("{:#}", anyhow::Error::new(error)));
        }
        Ok(folder)
    }

    /// Makes this the folder of a new device. Unless `is_dry`, it deletes the old files.
    pub(super) fn forget(&mut self, is_dry: bool) -> anyhow::Result<()> {
        (self.chain, self.fault) = (None, None);
        if is_dry || !self.path.exists() {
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

    /// Returns the options with which the device calls the controller.
    pub(super) fn options(&self) -> ConnectOptions {
        let file = |name| PemSource::File(self.path.join(name));
        ConnectOptions::new(Vec::new(), file(ROOT)).identity(file(CERTIFICATE), file(KEY))
    }

    /// Makes the folder. Fails if another run has made it meanwhile.
    pub(super) fn store(&self, root: &str, key: &str, chain: &Chain) -> anyhow::Result<()> {
        let store = || {
            let parent = self.path.parent().unwrap_or(&self.path);
            let draft = tempfile::Builder::new().prefix(&format!(".{}-", self.name)).tempdir_in(parent)?;
            glocal_files::create(&draft.path().join(KEY), key.as_bytes(), SECRET)?;
            glocal_files::create(&draft.path().join(ROOT), root.as_bytes(), PUBLIC)?;
            glocal_files::create(&draft.path().join(CERTIFICATE), chain.to_pem().as_bytes(), PUBLIC)?;
            glocal_files::rename(draft.path(), &self.path)
        };
        store().with_context(|| format!("cannot make '{}'", self.path.display()))
    }
}
