//! The folders of `glocal enrol` with which the proxy connects. It reads them at each dial, and renews one certificate at a time.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use glocal_client::{Address, ConnectOptions};
use glocal_enroll::{Chain, Controller, EnrollError, Renewal, api, renew_if_due, renew_if_needed};
use glocal_fabric::words::some;
use tokio::sync::Notify;

use super::logins::Logins;
use super::report::Report;
use crate::enrol::{device_options, is_marked_as_device, mark_as_device};
use crate::failure::with_hint;
use crate::join::keys::{CERTIFICATE, KEY};
use crate::output::complain;
use crate::renewal::EARLY_PATIENCE;

/// File with the broker that the controller has named, for a start in a cut.
const BROKER: &str = ".broker";
/// Pause between two rounds of renewals, and the shortest one after a refused certificate.
const ROUND: Duration = Duration::from_secs(3_600);
const EARLY_ROUND: Duration = Duration::from_secs(30);

pub(super) struct Devices {
    directory: PathBuf,
    logins: Arc<Logins>,
    report: Arc<Report>,
    /// Asks for an early round.
    pub(super) refused: Notify,
}

/// Reason why a login's folder is not used.
pub(super) enum Unusable {
    Lasting(String),
    Unchecked(String),
}

impl Devices {
    pub(super) fn open(directory: PathBuf, logins: Arc<Logins>, report: Arc<Report>) -> anyhow::Result<Self> {
        directory.read_dir().with_context(|| format!("--devices: cannot read '{}'", directory.display()))?;
        if directory.join(KEY).exists() {
            let error = anyhow!("--devices: '{}' is the folder of one device", directory.display());
            return Err(with_hint(error, "name the directory above it, the --out of 'glocal enrol'"));
        }
        let all = logins.all();
        let names = all.iter().map(|login| &login.name);
        let lacking = Vec::from_iter(names.filter(|name| !directory.join(name).join(KEY).exists()));
        if !lacking.is_empty() {
            let names = some(lacking.iter());
            complain(
                "warning",
                &format!("these logins are refused until 'glocal enrol' has made their folders: {names}"),
            );
        }
        Ok(Self { directory, logins, report, refused: Notify::new() })
    }

    fn options(&self, name: &str) -> ConnectOptions {
        device_options(&self.directory.join(name))
    }

    /// Returns the files of a login, unless they are an administrator's. A password must not give its rights.
    pub(super) async fn credentials(&self, name: &str) -> Result<ConnectOptions, Unusable> {
        let options = self.options(name);
        let folder = self.directory.join(name);
        if ![CERTIFICATE, KEY].iter().all(|file| folder.join(file).exists()) {
            return Err(Unusable::Lasting(format!(
                "'{}' lacks its certificate or key; run 'glocal enrol'",
                folder.display()
            )));
        }
        let chain =
            Chain::of(&options).map_err(|error| Unusable::Lasting(format!("{:#}", anyhow::Error::new(error))))?;
        // No controller knows the clients of a tenant's own CA.
        if chain.controller().is_some() && !is_marked_as_device(&folder, &chain) {
            self.check_rights(name, &chain).await?;
        }
        Ok(options)
    }

    /// Makes a request that the controller answers only for administrators.
    async fn check_rights(&self, name: &str, chain: &Chain) -> Result<(), Unusable> {
        let ask = async { Controller::of(&self.options(name))?.get::<serde_json::Value>(api::TOKENS).await };
        let answer = tokio::time::timeout(EARLY_PATIENCE, ask).await;
        let is_device = match answer {
            Ok(Ok(_)) => false,
            Ok(Err(EnrollError::Refused(_))) => true,
            Ok(Err(error)) => return Err(Unusable::Unchecked(format!("its rights were never checked: {error}"))),
            Err(_) => {
                return Err(Unusable::Unchecked("its rights were never checked: the controller is silent".to_owned()));
            }
        };
        // In a read-only folder, each dial asks again.
        let _ = mark_as_device(&self.directory.join(name), is_device.then_some(chain));
        let refusal = || {
            Unusable::Lasting("its certificate is an administrator's; enrol the device under another name".to_owned())
        };
        is_device.then_some(()).ok_or_else(refusal)
    }

    /// Returns the only MQTT port of the devices' region.
    pub(super) async fn find_broker(&self) -> anyhow::Result<Address> {
        let file = self.directory.join(BROKER);
        let hint = "name the broker's MQTT port with --broker HOST:PORT";
        match self.ask_for_brokers().await {
            Ok(ports) => {
                let [port] = ports.as_slice() else {
                    let found = if ports.is_empty() { "none".to_owned() } else { ports.join(", ") };
                    return Err(with_hint(
                        anyhow!("the devices' region needs one broker with an mqtt_port, and has {found}"),
                        hint,
                    ));
                };
                if let Err(error) = glocal_files::replace(&file, port.as_bytes(), glocal_files::PUBLIC) {
                    complain(
                        "warning",
                        &format!("{}: {error}; a start without the controller needs --broker", file.display()),
                    );
                }
                Ok(port.parse()?)
            }
            Err(error) => {
                let known = std::fs::read_to_string(&file).ok().and_then(|text| text.trim().parse().ok());
                known.ok_or_else(|| with_hint(error, hint))
            }
        }
    }

    async fn ask_for_brokers(&self) -> anyhow::Result<Vec<String>> {
        let mut failure = anyhow!("no login has a folder");
        for login in self.logins.all().iter() {
            let Ok(controller) = Controller::of(&self.options(&login.name)) else { continue };
            let answer = tokio::time::timeout(EARLY_PATIENCE, controller.brokers()).await;
            match answer.context("the controller does not answer")? {
                Ok(brokers) => return Ok(brokers.mqtt),
                Err(error) => {
                    ensure!(matches!(error, EnrollError::Refused(_)), error);
                    failure = error.into();
                }
            }
        }
        Err(failure)
    }

    pub(super) async fn keep_renewed(self: Arc<Self>) {
        loop {
            let is_complete = self.renew_all().await;
            tokio::time::sleep(EARLY_ROUND).await;
            let pause = if is_complete { ROUND } else { ROUND / 12 };
            let _ = tokio::time::timeout(pause, self.refused.notified()).await;
        }
    }

    /// Returns false if the controller has not answered.
    async fn renew_all(&self) -> bool {
        // One call tells for all folders with the same CA and roots that there was no rekey.
        let mut current = BTreeSet::new();
        let mut ends = Vec::new();
        let mut has_controller = true;
        for login in self.logins.all().iter() {
            tokio::task::yield_now().await;
            let options = self.options(&login.name);
            let Some(before) = trust_of(&options) else { continue };
            let result = match (has_controller, current.contains(&before)) {
                (false, _) => Ok(Renewal::NotRenewable),
                (true, true) => renew_if_due(&options).await,
                (true, false) => renew_if_needed(&options).await,
            };
            match result {
                // The plan may have made this name an administrator since the last check.
                Ok(Renewal::Renewed(chain)) => drop(self.check_rights(&login.name, &chain).await),
                Ok(Renewal::NotDue(_)) => current.extend(trust_of(&options)),
                Ok(Renewal::NotRenewable | Renewal::Waiting(_)) => {}
                Err(error) => {
                    has_controller = !error.is_transient();
                    self.report.failed_renewals.fetch_add(1, Ordering::Relaxed);
                    complain("warning", &format!("the certificate of {} was not renewed: {error}", login.name));
                }
            }
            ends.extend(Chain::of(&options).ok().map(|chain| chain.ends().0));
        }
        self.report.first_expiry.store(ends.into_iter().min().unwrap_or(0), Ordering::Relaxed);
        has_controller
    }
}

/// Returns the CAs and the roots in a folder.
fn trust_of(options: &ConnectOptions) -> Option<Vec<Vec<u8>>> {
    let authorities = Chain::of(options).ok()?.certificates().into_iter().skip(1);
    Some(authorities.chain(options.root_certificates().ok()?).map(|der| der.to_vec()).collect())
}
