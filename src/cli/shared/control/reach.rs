//! Queries the *controller*, the broker that manages the fabric, for the brokers of a tenant that have received a
//! change. Administrators' commands use this module to wait for their changes.

use std::time::{Duration, Instant};

use glocal_client::ConnectOptions;
use glocal_core::name::NodeId;
use glocal_enroll::api::{self, Reach};
use glocal_enroll::{Controller, EnrollError};

use super::controller::{TIMEOUT, WaitArgs};
use crate::shared::terminal::failure::with_hint;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Bundle version for a query that does not ask which brokers have a change.
const ANY_VERSION: u64 = 0;

/// Connection to a controller that reports which brokers have a change.
pub(crate) struct Reporter {
    controller: Controller,
    wait: WaitArgs,
    /// Regions of the tenant.
    pub(crate) regions: Vec<String>,
    /// Revoked brokers of the tenant.
    pub(crate) revoked: Vec<String>,
}

impl Reporter {
    /// Connects to the controller. Returns `None` if the fabric has no controller that reports on its brokers, or if
    /// the controller does not respond. With `--wait`, both cases are errors.
    pub(crate) async fn open(options: &ConnectOptions, wait: WaitArgs) -> anyhow::Result<Option<Self>> {
        let opened = async {
            let controller = Controller::of(options)?;
            let Reach { regions, revoked, .. } = ask(&controller, ANY_VERSION).await?;
            Ok::<_, EnrollError>(Self { controller, wait, regions, revoked })
        };
        match opened.await {
            Ok(reporter) => Ok(Some(reporter)),
            Err(_) if wait.wait.is_none() => Ok(None),
            Err(error) => {
                let error = anyhow::anyhow!("--wait needs a controller that reports on its brokers: {error}");
                Err(with_hint(error, "nothing was changed; omit the flag, or ask the operator"))
            }
        }
    }

    /// Waits for the tenant's brokers, and returns those that have not confirmed `version`. Returns `None` if the query
    /// fails, for example after an administrator has revoked itself.
    pub(crate) async fn pending(&self, version: u64) -> Option<Vec<String>> {
        let deadline = Instant::now() + self.wait.wait.unwrap_or(TIMEOUT);
        loop {
            let is_last = Instant::now() >= deadline;
            match ask(&self.controller, version).await {
                Ok(reach) if reach.pending.is_empty() || is_last => return Some(reach.pending),
                Err(error) if !error.is_transient() || is_last => return None,
                _ => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }
}

/// Returns the tenant's administrators that are not revoked. The list is empty if no controller responds.
pub(crate) async fn administrators(options: &ConnectOptions) -> Vec<NodeId> {
    let Ok(controller) = Controller::of(options) else { return Vec::new() };
    let names = ask(&controller, ANY_VERSION).await.map(|reach| reach.administrators).unwrap_or_default();
    names.iter().filter_map(|name| NodeId::parse(name).ok()).collect()
}

async fn ask(controller: &Controller, version: u64) -> Result<Reach, EnrollError> {
    controller.get(&format!("{}?version={version}", api::REACH)).await
}

/// Fails if `--wait` is given, and `pending` lists brokers or is unknown.
pub(crate) fn require(wait: WaitArgs, version: u64, pending: Option<&[String]>) -> anyhow::Result<()> {
    let unknown = ["the controller".to_owned()];
    wait.require(version, pending.unwrap_or(&unknown), "the change stays in force; ask the operator about the brokers")
}
