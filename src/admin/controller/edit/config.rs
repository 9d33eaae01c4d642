//! Edits a broker's configuration file so that the broker becomes the *controller*, which enrols machines and signs the
//! fabric's rules.

use std::path::Path;

use glocal_core::listener::Listener;
use glocal_fabric::plan::NodePlan;
use toml_edit::{DocumentMut, value};

use super::EditError;

/// Returns the configuration with `enroll_port` set. Its bundle and certificate paths point into the fabric's
/// directory, where every change updates the files.
///
/// # Errors
/// [`EditError`] if the text is not TOML.
pub fn controller_config(
    text: &str,
    fabric: &Path,
    node: &NodePlan,
    enroll_port: u16,
    keeps_edges: bool,
) -> Result<String, EditError> {
    let not_toml =
        |_| EditError("a controller needs a configuration in TOML, as 'glocal fabric apply' writes it".to_owned());
    let mut document: DocumentMut = text.parse().map_err(not_toml)?;
    let path = |path: &Path| value(path.display().to_string());
    let node_directory = fabric.join("nodes").join(node.directory());
    document.insert("bundle", path(&node_directory.join("bundle.glocal")));
    document.insert("node_certificate", path(&node_directory.join("node.pem")));
    document.insert("bundle_signing_certificate", path(&node_directory.join("bundle-signing.pem")));
    if !document.contains_key("bundle_signing_key") && !document.contains_key("bundle_signing_key_file") {
        document.insert("bundle_signing_key_file", path(&node_directory.join("bundle-signing.key")));
    }
    document.insert("fabric_dir", path(fabric));
    document.insert(Listener::Enroll.key(), value(i64::from(enroll_port)));
    // Without an `edges` list, the broker accepts every new edge from the bundle.
    if !keeps_edges {
        document.remove("edges");
    }
    Ok(document.to_string())
}
