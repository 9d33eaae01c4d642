//! Writes a client's credentials in the additional formats (*forms*) PKCS #12 and DER, and updates these files after a
//! renewal. The module also defines the flags that select the formats.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::Context as _;
use glocal_client::ConnectOptions;
use glocal_devices::{DeviceError, Form, Forms};
use glocal_enroll::folder::{CERTIFICATE, KEY, ROOT};

use super::spare;
use crate::shared::machine::owner;
use crate::shared::terminal::output::complain;

/// Interval at which a long-running command checks whether its PEM files have changed.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Flags for files beside the PEM files.
#[derive(Debug, clap::Args)]
pub(crate) struct FormArgs {
    /// Also writes a client's files in this format; repeat for more. Renewals keep them current.
    #[arg(long, value_name = "FORM", value_enum, value_delimiter = ',', ignore_case = true)]
    form: Vec<FormName>,
    /// File with the password of PKCS #12 files. By default, each folder gets a random one, in pkcs12.password.
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum FormName {
    /// agent.der, agent.key.der, ca.der and root.der.
    Der,
    /// agent.p12 and root.p12, with AES.
    #[value(alias = "p12")]
    Pkcs12,
    /// agent.pfx and root.pfx, with triple DES and SHA-1, for old systems.
    Pkcs12Legacy,
}

impl FormArgs {
    /// Checks the flags, and reads the password.
    pub(crate) fn read(&self) -> Result<Forms, DeviceError> {
        let form = |name: &FormName| match name {
            FormName::Der => Form::Der,
            FormName::Pkcs12 => Form::Pkcs12,
            FormName::Pkcs12Legacy => Form::Pkcs12Legacy,
        };
        Forms::new(&Vec::from_iter(self.form.iter().map(form)), self.password_file.as_deref())
    }
}

/// Adds the `wanted` formats to a client's folder, and updates the existing ones. Returns the paths of their files.
pub(crate) fn write(folder: &Path, wanted: &Forms) -> anyhow::Result<Vec<PathBuf>> {
    if wanted.with_maintained(folder).is_empty() {
        return Ok(Vec::new());
    }
    let written = owner::as_owner(folder, || {
        let forms = wanted.with_maintained(folder);
        forms.write_in(folder)?;
        Ok(forms.files_in(folder))
    });
    written.with_context(|| format!("the PKCS #12 or DER files in '{}' are not up to date", folder.display()))
}

/// Updates the PKCS #12 and DER files beside a connection's PEM files.
pub(crate) fn update(options: &ConnectOptions) -> anyhow::Result<()> {
    let Some(folder) = folder_of(options) else { return Ok(()) };
    write(folder, &Forms::default()).map(drop)
}

/// Like [`update`], but only warns on failure. For commands that do not need the files themselves.
pub(crate) fn update_or_warn(options: &ConnectOptions) {
    if let Err(error) = update(options) {
        complain("warning", &format!("{error:#}"));
    }
}

/// Warns of each key store beside a connection's PEM files that no renewal updates.
pub(crate) fn warn_of_unmaintained(options: &ConnectOptions) {
    for file in folder_of(options).map(Forms::unmaintained_in).unwrap_or_default() {
        let text = format!("'{}' is not renewed; write its password to pkcs12.password beside it", file.display());
        complain("warning", &text);
    }
}

/// Updates the PKCS #12 and DER files whenever the PEM files change, including after a renewal by another process.
pub(crate) async fn keep_updated(options: &ConnectOptions) {
    let Some(folder) = folder_of(options) else { return };
    let mut seen = None;
    loop {
        let current = Some([CERTIFICATE, ROOT].map(|name| modified(&folder.join(name))));
        if current != seen {
            seen = current;
            update_or_warn(options);
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Returns the folder of a connection's certificate, if it has the layout that `join` and `enrol` write.
fn folder_of(options: &ConnectOptions) -> Option<&Path> {
    let certificate = spare::file_of(options)?;
    if !certificate.ends_with(CERTIFICATE) {
        return None;
    }
    let folder = certificate.parent()?;
    if folder.join(KEY).exists() && folder.join(ROOT).exists() { Some(folder) } else { None }
}

fn modified(file: &Path) -> Option<SystemTime> {
    file.metadata().ok()?.modified().ok()
}
