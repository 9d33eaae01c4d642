//! Reads the certificate requests (CSR) of devices that make their own keys, and finds those whose certificates must be renewed.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{bail, ensure};
use glocal_client::dial::Proxy;
use glocal_core::name::Label;
use glocal_enroll::device::is_outdated;
use glocal_enroll::{Chain, with_proxy};
use glocal_fabric::apply::now;

use super::folder::{Folder, read_request};

/// Gives each device that needs a first certificate its request. `source` is a directory, or the file of the only device.
pub(super) fn assign(source: Option<&Path>, folders: &mut [Folder], replaced: &[Label]) -> anyhow::Result<()> {
    if let Some(source) = source {
        ensure!(source.exists(), "--csr: '{}' does not exist", source.display());
        ensure!(
            source.is_dir() || folders.len() == 1,
            "--csr: a list of several devices needs a directory with NAME.csr"
        );
    }
    let mut owners = BTreeMap::new();
    for folder in folders {
        let name = folder.name().clone();
        let old_key = folder.chain().and_then(Chain::key);
        let is_new = old_key.is_none() && folder.fault().is_none() || replaced.contains(&name);
        let Some(file) = source.map(|source| file_of(source, &name)) else {
            ensure!(
                !is_new || folder.request().is_none(),
                "{name} makes its own key, so --replace needs --csr with a new one"
            );
            continue;
        };
        if !is_new && !file.exists() {
            continue;
        }
        let request = read_request(&file)?;
        let file = file.display();
        if let Some(other) = owners.insert(request.key(), name.clone()) {
            bail!("'{file}' has the same key as the request of {other}");
        }
        let is_same = old_key == Some(request.key());
        if is_new {
            ensure!(!is_same, "'{file}' has the key that --replace would revoke; let {name} make a new one");
            folder.set_request(request);
        } else {
            ensure!(is_same || old_key.is_none(), "'{file}' has another key than {name} has now; add --replace {name}");
        }
    }
    Ok(())
}

fn file_of(source: &Path, name: &Label) -> PathBuf {
    if source.is_dir() { source.join(format!("{name}.csr")) } else { source.to_owned() }
}

/// Returns the folders whose certificates are due or outdated by a rekey, and then the others.
pub(super) async fn by_need<'f>(
    folders: &[&'f Folder],
    force: bool,
    proxy: Option<&Proxy>,
) -> (Vec<&'f Folder>, Vec<&'f Folder>) {
    // One call answers for all folders with the same CA and roots.
    let mut answers = BTreeMap::new();
    let (mut due, mut others) = (Vec::new(), Vec::new());
    for folder in folders {
        let Some(chain) = folder.chain() else { continue };
        let mut options = with_proxy(folder.options(), proxy);
        options.identity = None;
        let roots =
            options.root_certificates().unwrap_or_default().iter().map(|root| root.to_vec()).collect::<Vec<_>>();
        let trust = (chain.issuer(), roots);
        if !answers.contains_key(&trust) {
            answers.insert(trust.clone(), is_outdated(chain, &options).await);
        }
        let is_due = force || chain.is_due(now()) || answers.get(&trust) == Some(&true);
        if is_due { due.push(*folder) } else { others.push(*folder) }
    }
    (due, others)
}
