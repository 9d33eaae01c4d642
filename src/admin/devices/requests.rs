//! Reads the certificate requests (CSR) of devices that generate their own keys, and finds the devices whose
//! certificates must be renewed.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use glocal_client::dial::Proxy;
use glocal_core::name::Label;
use glocal_enroll::device::is_outdated;
use glocal_enroll::{Chain, with_proxy};
use glocal_fabric::apply::now;

use crate::error::{DeviceError, Result};
use crate::folder::{Folder, read_request};

/// Assigns a certificate request to each device that needs a first certificate. `source` is a directory of requests, or
/// the request file of the only device.
///
/// # Errors
/// A request is missing or malformed, or its key is shared, revoked or unexpectedly changed.
pub fn assign_requests(source: Option<&Path>, folders: &mut [Folder], replaced: &[Label]) -> Result<()> {
    if let Some(source) = source {
        if !source.exists() {
            return Err(DeviceError::NoRequests(source.to_owned()));
        }
        if !source.is_dir() && folders.len() != 1 {
            return Err(DeviceError::OneRequestForMany);
        }
    }
    let mut owners = BTreeMap::new();
    for folder in folders {
        let name = folder.name().clone();
        let old_key = folder.chain().and_then(Chain::key);
        let needs_certificate = (old_key.is_none() && folder.fault().is_none()) || replaced.contains(&name);
        let Some(file) = source.map(|source| file_of(source, &name)) else {
            if needs_certificate && folder.request().is_some() {
                return Err(DeviceError::ReplacementWithoutRequest(name));
            }
            continue;
        };
        // A device that keeps its certificate needs no request. If it has one, the key must not have changed.
        if !needs_certificate && !file.exists() {
            continue;
        }
        let request = read_request(&file)?;
        if let Some(other) = owners.insert(request.key(), name.clone()) {
            return Err(DeviceError::SharedKey { file, other });
        }
        let is_same_key = old_key == Some(request.key());
        if needs_certificate && is_same_key {
            return Err(DeviceError::RevokedKey { file, name });
        }
        if needs_certificate {
            folder.set_request(request);
        } else if !is_same_key && old_key.is_some() {
            return Err(DeviceError::ChangedKey { file, name });
        }
    }
    Ok(())
}

fn file_of(source: &Path, name: &Label) -> PathBuf {
    if source.is_dir() { source.join(format!("{name}.csr")) } else { source.to_owned() }
}

/// Returns the folders whose certificates are due or outdated by a rekey, and the other folders that have a
/// certificate.
pub(crate) async fn partition_by_renewal<'f>(
    folders: &[&'f Folder],
    force: bool,
    proxy: Option<&Proxy>,
) -> (Vec<&'f Folder>, Vec<&'f Folder>) {
    // All folders with the same CA and roots share the result of one call to the controller.
    let mut outdated_by_trust = BTreeMap::new();
    let (mut due, mut others) = (Vec::new(), Vec::new());
    for folder in folders {
        let Some(chain) = folder.chain() else { continue };
        let mut options = with_proxy(folder.options(), proxy);
        // The key stays in the device, so the controller is called without a client certificate.
        options.identity = None;
        let roots =
            options.root_certificates().unwrap_or_default().iter().map(|root| root.to_vec()).collect::<Vec<_>>();
        let trust = (chain.issuer(), roots);
        if !outdated_by_trust.contains_key(&trust) {
            outdated_by_trust.insert(trust.clone(), is_outdated(chain, &options).await);
        }
        let is_due = force || chain.is_due(now()) || outdated_by_trust.get(&trust) == Some(&true);
        if is_due { due.push(*folder) } else { others.push(*folder) }
    }
    (due, others)
}
