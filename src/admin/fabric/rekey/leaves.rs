//! Finds the certificates of brokers and clients in a fabric's directory, and replaces their keys in a *rekey*, the
//! replacement of the fabric's CAs.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use glocal_core::access::bundle::Bundle;
use glocal_core::access::identity::{LeafName, leaf_name};
use glocal_core::time::UnixTime;
use rustls_pki_types::CertificateDer;

use super::history::retired_cas;
use super::journal::Journal;
use crate::files::FileError;
use crate::inspect::inspect;
use crate::key_files::{find_certificates, open_ca, read_certificates, start_of_validity};
use crate::pki::{self, DAY_SECONDS, LeafKind, LeafRequest, PkiError};

/// Returns the PEM files of brokers and agents, below the directory.
pub(super) fn pem_files(directory: &Path) -> BTreeSet<PathBuf> {
    find_certificates(directory, &["agents", "nodes"])
}

/// Returns the first certificate of a file if it is a leaf with a tenant.
pub(super) fn leaf_in(file: &Path) -> Option<(CertificateDer<'static>, LeafName)> {
    let leaf = read_certificates(file).ok()?.into_iter().next()?;
    let name = leaf_name(&leaf).ok()?;
    Some((leaf, name))
}

/// Generates a new key and certificate for each leaf of a retired CA whose key file is in the directory. Revoked leaves
/// are left unchanged. Returns the paths of the replaced keys.
pub(super) fn replace_keys(
    directory: &Path,
    bundle: &Bundle,
    now: UnixTime,
    journal: &mut Journal,
) -> Result<Vec<PathBuf>, FileError> {
    let mut replaced = Vec::new();
    for path in pem_files(directory) {
        let key_path = path.with_extension("key");
        let file = directory.join(&path);
        let Some((old, name)) = leaf_in(&file) else { continue };
        if !directory.join(&key_path).exists() {
            continue;
        }
        let Some(request) = request_like(&old, &name).map_err(FileError::at(&file))? else { continue };
        let retired = retired_cas(directory, &request.region)?;
        let Some(issuer) = retired.iter().find(|ca| pki::is_signed_by(&old, ca)) else { continue };
        let ca_file = directory.join(format!("regions/{}/ca.pem", request.region));
        if !ca_file.exists() || bundle.revokes(&name, pki::key_id(issuer).map_err(FileError::at(&ca_file))?) {
            continue;
        }

        let (ca, _) = open_ca(&ca_file, &ca_file.with_extension("key"))?;
        let key = pki::new_key().map_err(FileError::at(&file))?;
        let start = start_of_validity(Some(bundle), &request, now);
        let controller = glocal_pki::controller::from_certificate(&old);
        let leaf = pki::issue_from(&ca, &request, &key, start, now, controller.as_ref());
        journal.write_key(&key_path, &key);
        journal.write_certificates(path, &ca.chain_of(leaf.map_err(FileError::at(&file))?));
        replaced.push(key_path);
    }
    Ok(replaced)
}

/// Returns the request for a leaf with the names and the lifetime of another one.
fn request_like(leaf: &CertificateDer<'_>, name: &LeafName) -> Result<Option<LeafRequest>, PkiError> {
    let (Some(region), Some(agent)) = (name.region.clone(), name.agent.clone()) else { return Ok(None) };
    let names = inspect(leaf)?.names;
    let hosts = names.iter().filter_map(|name| name.strip_prefix("DNS:").or(name.strip_prefix("IP:")));
    let neighbours = glocal_pki::neighbours::from_certificate(leaf);
    let hosts = hosts.map(str::to_owned).filter(|host| !neighbours.contains(host)).collect();
    let kind = match name.node {
        Some(_) => LeafKind::Node { hosts, neighbours },
        None => LeafKind::Agent,
    };
    let days = u32::try_from((name.not_after.0 - name.not_before.0) / DAY_SECONDS).unwrap_or(1).max(1);
    Ok(Some(LeafRequest { tenant: name.tenant.clone(), region, agent, kind, days }))
}
