//! Asks the *controller*, the broker that manages the fabric, which of a tenant's brokers have received a change. The
//! commands of tenants' administrators wait with it.

use std::time::{Duration, Instant};

use glocal_client::ConnectOptions;
use glocal_core::name::NodeId;
use glocal_enroll::api::{self, Reach};
use glocal_enroll::{Controller, EnrollError};

use super::controller::{TIMEOUT, WaitArgs};
use crate::shared::terminal::failure::with_hint;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The way to a controller that reports which brokers have a change.
pub(crate) struct Reporter {
    controller: Controller,
    wait: WaitArgs,
    /// Regions of the tenant.
    pub(crate) regions: Vec<String>,
    /// Revoked brokers of the tenant.
    pub(crate) revoked: Vec<String>,
}

impl Reporter {
    /// Returns `None` if the fabric has no such controller, or if it does not answer. With `--wait`, that is an error.
    pub(crate) async fn open(options: &ConnectOptions, wait: WaitArgs) -> anyhow::Result<Option<Self>> {
        let opened = async {
            let controller = Controller::of(options)?;
            let Reach { regions, revoked, .. } = ask(&controller, 0).await?;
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

    /// Waits for the tenant's brokers, and returns those that have not confirmed a version. Returns `None` if the
    /// controller does not say, as after an administrator has revoked itself.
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

/// Returns the tenant's administrators that are not revoked. Returns none if no controller names them.
pub(crate) async fn administrators(options: &ConnectOptions) -> Vec<NodeId> {
    let Ok(controller) = Controller::of(options) else { return Vec::new() };
    let names = ask(&controller, 0).await.map(|reach| reach.administrators).unwrap_or_default();
    names.iter().filter_map(|name| NodeId::parse(name).ok()).collect()
}

async fn ask(controller: &Controller, version: u64) -> Result<Reach, EnrollError> {
    controller.get(&format!("{}?version={version}", api::REACH)).await
}

/// Fails if `--wait` is given, and brokers are `pending` or the controller has not said which.
pub(crate) fn require(wait: WaitArgs, version: u64, pending: Option<&[String]>) -> anyhow::Result<()> {
    let unknown = ["the controller".to_owned()];
    wait.require(version, pending.unwrap_or(&unknown), "the change stays in force; ask the operator about the brokers")
}
