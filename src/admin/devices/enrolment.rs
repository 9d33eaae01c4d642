//! Enrols and renews the devices of many folders, several at a time.
//!
//! A failure of one device is reported, and the work continues. The work stops at a failure that would also affect all
//! remaining devices.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use glocal_client::dial::Proxy;
use glocal_enroll::api::ClientInfo;
use glocal_enroll::device::KeyKind;
use glocal_enroll::retry::when_ready;
use glocal_enroll::{Applicant, Chain, Renewal, Token, renew, renew_if_needed, with_proxy};

use crate::error::DeviceError;
use crate::folder::Folder;
use crate::requests;

/// Number of concurrent calls to the controller. Concurrency hides the round-trip time of a slow link.
const CONCURRENT_CALLS: usize = 8;

/// Success for one device, with its certificate.
#[derive(Debug)]
pub enum Outcome {
    /// The device has received its first certificate.
    Enrolled(Chain),
    /// The device's certificate was renewed.
    Renewed(Chain),
    /// The device keeps its current certificate.
    NotDue(Chain),
}

/// Receiver of the results.
pub trait Report {
    /// Reason why the work has stopped.
    type Error;

    /// Records the result for one device.
    ///
    /// # Errors
    /// The result cannot be shown.
    fn add(&mut self, folder: &Folder, result: Result<Outcome, DeviceError>) -> Result<(), Self::Error>;

    /// Shows why a call to the controller is retried.
    fn waits(reason: &str);

    /// Converts the failure that stops the work.
    fn stops(error: DeviceError) -> Self::Error;
}

/// Reports the folders with which no device can connect, and returns the others. `clients` are those that the
/// controller knows.
///
/// # Errors
/// The error of [`Report::add`].
pub fn filter_usable<'f, R: Report>(
    folders: &'f [Folder],
    clients: &[ClientInfo],
    report: &mut R,
) -> Result<Vec<&'f Folder>, R::Error> {
    let revoked: BTreeSet<_> =
        clients.iter().filter(|client| client.state == "revoked").map(|client| client.name.as_str()).collect();
    let mut usable = Vec::new();
    for folder in folders {
        let is_revoked = folder.chain().is_some() && revoked.contains(folder.agent());
        match folder.fault() {
            Some(fault) => report.add(folder, Err(DeviceError::Unusable(fault.to_owned())))?,
            None if is_revoked => {
                report.add(folder, Err(DeviceError::Unusable("its certificate is revoked".to_owned())))?;
            }
            None => usable.push(folder),
        }
    }
    Ok(usable)
}

/// Renews the devices whose keys are in their folders. Returns the devices that keep their own keys and need a renewal,
/// which the caller passes to [`enrol_all`].
///
/// # Errors
/// The failure that has stopped the work.
pub async fn renew_all<'f, R: Report>(
    folders: &[&'f Folder],
    force: bool,
    proxy: Option<&Proxy>,
    report: &mut R,
) -> Result<Vec<&'f Folder>, R::Error> {
    let (with_key, keyless): (Vec<&Folder>, Vec<_>) = folders.iter().partition(|folder| folder.request().is_none());
    let (due, not_due) = requests::partition_by_renewal(&keyless, force, proxy).await;
    for_each_folder(&with_key, async |folder| renew_one(folder, force, proxy, R::waits).await, report).await?;
    let keep = async |folder: &Folder| folder.chain().cloned().map(Outcome::NotDue).ok_or(DeviceError::NoCertificate);
    for_each_folder(&not_due, keep, report).await?;
    Ok(due)
}

/// Enrols new devices, and renews the devices that have a certificate request. The token must allow chosen names.
///
/// # Errors
/// The failure that has stopped the work.
pub async fn enrol_all<R: Report>(
    folders: &[&Folder],
    token: &Token,
    key_kind: Option<KeyKind>,
    proxy: Option<&Proxy>,
    report: &mut R,
) -> Result<(), R::Error> {
    let applicant = when_ready(|| Applicant::through(token.clone(), proxy), R::waits).await;
    let applicant = applicant.map_err(|error| R::stops(error.into()))?;
    for_each_folder(folders, async |folder| certify(&applicant, folder, key_kind, R::waits).await, report).await
}

/// Renews a device whose key is in its folder, if its certificate is due or `force` is true.
async fn renew_one(
    folder: &Folder,
    force: bool,
    proxy: Option<&Proxy>,
    on_retry: fn(&str),
) -> Result<Outcome, DeviceError> {
    let options = with_proxy(folder.options(), proxy);
    let attempt = || async {
        match renew_if_needed(&options).await? {
            Renewal::NotDue(chain) if !force => Ok(Outcome::NotDue(chain)),
            Renewal::Renewed(chain) => Ok(Outcome::Renewed(chain)),
            // Renew anyway, because the clocks of the device and its broker may differ from this machine's clock.
            Renewal::NotDue(_) | Renewal::Waiting(_) | Renewal::NotRenewable => {
                renew(&options).await.map(Outcome::Renewed)
            }
        }
    };
    Ok(when_ready(attempt, on_retry).await?)
}

/// Gets a certificate for a device through a token, and stores it in the device's folder.
async fn certify(
    applicant: &Applicant,
    folder: &Folder,
    key_kind: Option<KeyKind>,
    on_retry: fn(&str),
) -> Result<Outcome, DeviceError> {
    let (name, root) = (folder.name(), applicant.root_pem());
    match (folder.request(), folder.chain()) {
        (Some(request), Some(old)) => {
            let chain = when_ready(|| applicant.renew_request(name, request, old), on_retry).await?;
            folder.store_renewal(&root, &chain)?;
            Ok(Outcome::Renewed(chain))
        }
        (Some(request), None) => {
            let chain = when_ready(|| applicant.enrol_request(name, request), on_retry).await?;
            folder.store(&root, None, &chain)?;
            Ok(Outcome::Enrolled(chain))
        }
        (None, _) => {
            let key = key_kind.or(folder.key_kind()).unwrap_or_default().generate()?;
            let chain = when_ready(|| applicant.enrol_as(name, &key), on_retry).await?;
            folder.store(&root, Some(&key), &chain)?;
            Ok(Outcome::Enrolled(chain))
        }
    }
}

/// Runs `work` for all folders, several at a time, and reports the results. After a failure that affects all devices,
/// the other results of its group are still reported.
async fn for_each_folder<R: Report>(
    folders: &[&Folder],
    work: impl AsyncFn(&Folder) -> Result<Outcome, DeviceError>,
    report: &mut R,
) -> Result<(), R::Error> {
    for group in folders.chunks(CONCURRENT_CALLS) {
        let results = join_all(group.iter().map(|folder| work(folder))).await;
        let mut fatal_error = None;
        for (folder, result) in group.iter().zip(results) {
            match result {
                Err(error) if !error.affects_only_one_device() => fatal_error = Some(error),
                // A new folder already has its forms. Those of an existing folder may be missing or outdated.
                Ok(outcome @ (Outcome::Renewed(_) | Outcome::NotDue(_))) => {
                    report.add(folder, folder.write_forms().map(|()| outcome))?;
                }
                result => report.add(folder, result)?,
            }
        }
        if let Some(error) = fatal_error {
            return Err(R::stops(error));
        }
    }
    Ok(())
}
