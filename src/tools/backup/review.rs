//! Examines a restored directory for problems that prevent the broker's start, and for risks to report to the operator.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use glocal_config::Config;
use glocal_controller::Directory;
use glocal_controller::directory::reports;
use glocal_fabric::apply::now;
use glocal_fabric::plan::tenants_of;
use glocal_node::start::check_files;

use crate::error::Result;
use crate::layout::Layout;
use crate::{as_owner, controller_in, root_key};

/// Findings about a restored broker.
#[derive(Debug)]
pub struct Review {
    /// Reasons why the broker may not start as it is.
    pub problems: Vec<String>,
    /// Restored files with the private key of a root.
    pub root_keys: Vec<PathBuf>,
    /// Tenants that only this controller serves. No other broker has their revocations from after the backup.
    pub unshared_tenants: Vec<String>,
}

impl Review {
    /// Examines the broker in `dir`. `flag` names this directory in the commands that a problem suggests.
    ///
    /// # Errors
    /// This process cannot act as the owner of the directory.
    pub fn of(dir: &Path, layout: &Layout<'_>, flag: &str) -> Result<Self> {
        let directory = controller_in(dir);
        as_owner(dir, || {
            let roots = directory.all_roots().unwrap_or_default();
            let with_key = layout.files.iter().filter(|(path, file)| root_key::is_in_file(path, &file.bytes, &roots));
            Ok(Self {
                problems: problems(&directory, &layout.config_file, flag),
                root_keys: with_key.map(|(path, _)| path.clone()).collect(),
                unshared_tenants: unshared_tenants(&directory),
            })
        })
    }
}

/// Returns the reasons why the restored broker may not start: errors in its configuration, and an expired bundle.
fn problems(directory: &Directory, config_file: &Path, flag: &str) -> Vec<String> {
    let config = match Config::load(config_file, &[], []) {
        Ok(loaded) => loaded.config,
        Err(errors) => return errors.problems().iter().map(ToString::to_string).collect(),
    };
    let mut problems: Vec<_> = check_files(&config).errors.iter().map(ToString::to_string).collect();
    let has_expired = directory.bundle().is_ok_and(|bundle| now() >= bundle.head().expires);
    if has_expired {
        problems.push(format!(
            "the backup's bundle has expired; if the fabric has other brokers, first run 'glocal fabric apply{flag} --above \
             FILE' with the bundle.glocal of one"
        ));
    } else if !problems.is_empty() && config.controller.is_none() {
        problems.push("a broker with a controller replaces an expired certificate or bundle at its start".to_owned());
    }
    problems
}

/// Returns the tenants of the plan that no running broker other than the controller serves.
fn unshared_tenants(directory: &Directory) -> Vec<String> {
    let Ok(plan) = directory.applied() else { return Vec::new() };
    let others = plan.nodes.iter().filter(|node| !node.is_controller());
    // A broker that joins with a token counts only after it has reported to the controller.
    let running = others.filter(|node| !node.join || reports::read(directory, &node.id).is_some());
    let shared: BTreeSet<_> = running.flat_map(|node| tenants_of(&plan, &node.id)).collect();
    plan.tenants.iter().filter(|tenant| !shared.contains(&tenant.id)).map(|tenant| tenant.id.to_string()).collect()
}
