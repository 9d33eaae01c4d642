//! Manages the folders that `glocal enrol` has created, with the certificates that the proxy connects with. The proxy
//! reads a folder for each dial, and renews one certificate at a time.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use glocal_client::{Address, ConnectOptions};
use glocal_core::time::UnixTime;
use glocal_enroll::folder::{CERTIFICATE, KEY, device_options, is_marked_as_device, mark_as_device};
use glocal_enroll::{Chain, Controller, EnrollError, Renewal, api, renew_if_due, renew_if_needed};
use glocal_fabric::apply::now;
use glocal_fabric::words::join_first_few;
use glocal_protocol::proxies::ProxyProblem;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::logins::Logins;
use super::report::Report;
use super::warning;
use crate::ProxyError;
use crate::error::explain;
use crate::passwords::folder_of;

/// Timeout for a request to the controller. It is short, because a device or the startup is waiting.
const TIMEOUT: Duration = Duration::from_secs(5);
/// File that caches the broker's address from the controller, so that the proxy can start during an outage.
pub const BROKER: &str = ".broker";
/// Pause between two rounds of renewals.
const ROUND: Duration = Duration::from_secs(3_600);
/// Minimum pause between two rounds, even if a refused certificate requests an early one.
const EARLY_ROUND: Duration = Duration::from_secs(30);

pub(super) struct Devices {
    directory: PathBuf,
    logins: Arc<Logins>,
    report: Arc<Report>,
    /// Requests an early round of renewals, after a certificate was refused.
    pub(super) refused: Notify,
    /// The first failure of the last round of renewals.
    failed_renewal: Mutex<Option<String>>,
}

/// Reason why a login's folder is not used.
pub(super) enum Unusable {
    /// The folder cannot be used until the operator fixes it.
    Lasting(String),
    /// The controller could not confirm the client's permissions. A later attempt may succeed.
    Unchecked(String),
}

impl Devices {
    pub(super) fn open(directory: PathBuf, logins: Arc<Logins>, report: Arc<Report>) -> Result<Self, ProxyError> {
        directory.read_dir().map_err(ProxyError::of_file(&directory))?;
        if directory.join(KEY).exists() {
            return Err(ProxyError::OneDevice(directory));
        }
        let devices = Self { directory, logins, report, refused: Notify::new(), failed_renewal: Mutex::default() };
        if let Some(text) = devices.lacking() {
            devices.warn(&text);
        }
        Ok(devices)
    }

    pub(super) fn troubles(&self) -> Vec<ProxyProblem> {
        let first_expiry = Some(UnixTime(self.report.first_expiry.load(Ordering::Relaxed))).filter(|end| end.0 > 0);
        let ended = first_expiry.filter(|end| *end < now());
        let ended = ended.map(|end| format!("the certificate of a login has ended at {end}; run 'glocal enrol' again"));
        [self.lacking(), self.failed_renewal.lock().clone(), ended].into_iter().flatten().map(warning).collect()
    }

    /// Returns a warning that lists the logins without a folder, if there are any.
    fn lacking(&self) -> Option<String> {
        let all = self.logins.all();
        let names =
            join_first_few(all.iter().map(|login| &login.name).filter(|name| !self.folder(name).join(KEY).exists()));
        let advice = "for a name that no client can have, enrol another, and link its folder with 'ln -s'";
        if names.is_empty() {
            return None;
        }
        Some(format!("these logins are refused until 'glocal enrol' has made their folders: {names}; {advice}"))
    }

    fn warn(&self, text: &str) {
        (self.report.tell)("warning", text);
    }

    fn folder(&self, name: &str) -> PathBuf {
        self.directory.join(folder_of(name))
    }

    fn options(&self, name: &str) -> ConnectOptions {
        device_options(&self.folder(name))
    }

    /// Returns the credentials of a login, and refuses those of an administrator. Brokers check that, too.
    pub(super) async fn credentials(&self, name: &str) -> Result<ConnectOptions, Unusable> {
        let options = self.options(name);
        let folder = self.folder(name);
        if ![CERTIFICATE, KEY].iter().all(|file| folder.join(file).exists()) {
            return Err(Unusable::Lasting(format!(
                "'{}' lacks its certificate or key; run 'glocal enrol'",
                folder.display()
            )));
        }
        let chain = Chain::of(&options).map_err(|error| Unusable::Lasting(explain(&error)))?;
        // A client from a tenant's own CA has no controller that could check it.
        if chain.controller().is_some() && !is_marked_as_device(&folder, &chain) {
            self.check_permissions(name, &chain).await?;
        }
        Ok(options)
    }

    /// Checks that a login is not an administrator, with a request that the controller allows only for administrators.
    async fn check_permissions(&self, name: &str, chain: &Chain) -> Result<(), Unusable> {
        let request = async { Controller::of(&self.options(name))?.get::<serde_json::Value>(api::TOKENS).await };
        let response = tokio::time::timeout(TIMEOUT, request).await;
        let is_device = match response {
            Ok(Ok(_)) => false,
            Ok(Err(EnrollError::Refused(_))) => true,
            Ok(Err(error)) => return Err(Unusable::Unchecked(format!("its rights were never checked: {error}"))),
            Err(_) => {
                return Err(Unusable::Unchecked("its rights were never checked: the controller is silent".to_owned()));
            }
        };
        // The mark caches the result. In a read-only folder it cannot be written, so each dial repeats the check.
        let _ = mark_as_device(&self.folder(name), if is_device { Some(chain) } else { None });
        if is_device {
            return Ok(());
        }
        Err(Unusable::Lasting("its certificate is an administrator's; enrol the device under another name".to_owned()))
    }

    /// Returns the only MQTT port of the devices' region.
    pub(super) async fn find_broker(&self) -> Result<Address, ProxyError> {
        let file = self.directory.join(BROKER);
        let ports = match self.ask_for_brokers().await {
            Ok(ports) => ports,
            Err(cause) => {
                let known = std::fs::read_to_string(&file).ok().and_then(|text| text.trim().parse().ok());
                return known.ok_or(ProxyError::NoBroker(cause));
            }
        };
        let [port] = ports.as_slice() else {
            let found = if ports.is_empty() { "none".to_owned() } else { ports.join(", ") };
            return Err(ProxyError::NoBroker(format!(
                "the devices' region needs one broker with an mqtt_port, and has {found}"
            )));
        };
        if let Err(error) = glocal_files::replace(&file, port.as_bytes(), glocal_files::PUBLIC) {
            self.warn(&format!("{}: {error}; a start without the controller needs --broker", file.display()));
        }
        port.parse().map_err(|error| ProxyError::NoBroker(explain(&error)))
    }

    /// Returns the MQTT ports of the devices' region, or the reason why they are not known.
    async fn ask_for_brokers(&self) -> Result<Vec<String>, String> {
        let mut failure = "no login has a folder".to_owned();
        for login in self.logins.all().iter() {
            let Ok(controller) = Controller::of(&self.options(&login.name)) else { continue };
            match tokio::time::timeout(TIMEOUT, controller.brokers()).await {
                Ok(Ok(brokers)) => return Ok(brokers.mqtt),
                Ok(Err(error @ EnrollError::Refused(_))) => failure = explain(&error),
                Ok(Err(error)) => return Err(explain(&error)),
                Err(_) => return Err("the controller does not answer".to_owned()),
            }
        }
        Err(failure)
    }

    pub(super) async fn keep_renewed(self: Arc<Self>) {
        loop {
            let is_complete = self.renew_all().await;
            tokio::time::sleep(EARLY_ROUND).await;
            // Retry after 5 minutes if the controller was unreachable.
            let pause = if is_complete { ROUND } else { ROUND / 12 };
            let _ = tokio::time::timeout(pause, self.refused.notified()).await;
        }
    }

    /// Renews the certificates that are due. Returns false if the controller did not respond.
    async fn renew_all(&self) -> bool {
        // One check for a rekey covers all folders with the same CAs and roots.
        let mut current = BTreeSet::new();
        let mut ends = Vec::new();
        let mut has_controller = true;
        let mut failure = None;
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
                Ok(Renewal::Renewed(chain)) => drop(self.check_permissions(&login.name, &chain).await),
                Ok(Renewal::NotDue(_)) => current.extend(trust_of(&options)),
                Ok(Renewal::NotRenewable | Renewal::Waiting(_)) => {}
                Err(error) => {
                    has_controller = !error.is_transient();
                    self.report.failed_renewals.fetch_add(1, Ordering::Relaxed);
                    let text = format!("the certificate of {} was not renewed: {error}", login.name);
                    self.warn(&text);
                    failure.get_or_insert(text);
                }
            }
            ends.extend(Chain::of(&options).ok().map(|chain| chain.ends().0));
        }
        self.report.first_expiry.store(ends.into_iter().min().unwrap_or(0), Ordering::Relaxed);
        *self.failed_renewal.lock() = failure;
        has_controller
    }
}

/// Returns the CAs and the roots in a folder.
fn trust_of(options: &ConnectOptions) -> Option<Vec<Vec<u8>>> {
    let authorities = Chain::of(options).ok()?.certificates().into_iter().skip(1);
    Some(authorities.chain(options.root_certificates().ok()?).map(|der| der.to_vec()).collect())
}
