//! The *controller* is the broker that enrols other brokers and clients with tokens, renews their certificates, and
//! gives each broker its *bundle* of signed rules. This crate contains both the controller's server and the code with
//! which brokers contact it.
//!
//! The controller is also the *re-signer*, which signs the bundle again before it expires. It holds the fabric
//! directory, with the CAs and the plan. Message delivery depends on the controller only if it is one of the brokers on
//! the message's path.
//!
//! This crate is internal to Glocal. Each module uses only the modules above it in this table:
//!
//! | module | contents |
//! | --- | --- |
//! | `names` | names of the holders of certificates and tokens |
//! | `edit` | edits to a plan that preserve its comments |
//! | `directory` | the controller's files, and applying a change to them |
//! | `issuer` | decisions about tokens, enrolments and renewals, and lookups and lists of clients |
//! | `server` | HTTP on `enroll_port` |
//! | `keys` | warnings about the root and about an unfinished rekey |
//! | `maintenance` | the controller's own certificate and bundle, and its warnings |
//! | `monitoring` | the controller's list of brokers, and its log of local commands |
//! | `follower` | a broker's requests to its controller |

pub mod directory;
pub mod edit;
pub mod follower;
pub mod issuer;
mod keys;
pub mod limits;
mod maintenance;
mod monitoring;
pub mod names;
mod server;
#[cfg(test)]
mod tests;

use std::cell::RefCell;
use std::sync::Arc;

use glocal_config::Config;
use glocal_node::context::Context;

pub use directory::{Directory, settings_of};

/// Reason why a broker cannot start its part of enrolment.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The controller's directory cannot be used.
    #[error("fabric_dir: {0}")]
    Directory(#[from] directory::ChangeError),
    /// The directory belongs to another broker.
    #[error("fabric_dir: its plan does not have this broker as its controller")]
    NotController,
    /// The port or the thread is not available.
    #[error("enroll_port: cannot listen on {address}{}", glocal_net::sockets::advice(source))]
    Listen {
        /// Address of the port.
        address: std::net::SocketAddr,
        /// Error of the system.
        source: std::io::Error,
    },
    /// The broker has expired files, and the controller gives it no new ones.
    #[error(
        "the files of this broker have expired, or are not valid yet; join again with a new token, unless this can be repaired"
    )]
    Expired(#[from] glocal_enroll::EnrollError),
}

/// Replaces a certificate or a bundle that expired while the broker was off, or a certificate that was issued while a
/// clock was ahead. Waits for the controller as long as needed, and stores the reason for waiting in `wait`. Returns
/// true if a file has changed, or if the broker had to wait.
///
/// # Errors
/// [`StartError`].
pub async fn catch_up(config: &Config, wait: &RefCell<follower::Wait>) -> Result<bool, StartError> {
    match Directory::of(config) {
        Some(directory) => maintenance::catch_up(&directory, config),
        None => {
            let has_changed = follower::catch_up(config, wait).await?;
            follower::ask_for_earlier_run(config, wait).await;
            Ok(has_changed)
        }
    }
}

/// Starts the controller's server, or in any other broker the client that calls the controller. The tasks stop with the
/// node.
///
/// # Errors
/// [`StartError`].
pub fn start(context: &Context) -> Result<(), StartError> {
    let config = context.config();
    let Some((directory, settings)) = Directory::of(&config).zip(config.controller.as_ref()) else {
        follower::start(context);
        return Ok(());
    };
    let plan = directory.applied()?;
    if plan.controller().is_none_or(|controller| controller.id != config.node) {
        return Err(StartError::NotController);
    }
    directory.record_restore(&plan).map_err(directory::ChangeError::from)?;
    for region in &plan.regions {
        match directory.authority(region) {
            Ok(_) => tracing::info!(%region, "Region CA established"),
            Err(error) => tracing::warn!(%region, "nobody can join or renew in this region: {error}"),
        }
    }
    context.controller.enrolment.records.get_or_init(|| Box::new(directory.clone()));
    let controller = Arc::new(server::Controller::new(context.clone(), directory, plan));
    context.controller.enrolment.set_settling(true);
    let address = settings.listen;
    server::start(Arc::clone(&controller), address).map_err(|source| StartError::Listen { address, source })?;
    context.tasks.spawn(monitoring::watch_brokers(Arc::clone(&controller)));
    context.tasks.spawn(monitoring::watch_move(Arc::clone(&controller)));
    context.tasks.spawn(monitoring::log_changes(Arc::clone(&controller)));
    context.tasks.spawn(maintenance::run(controller));
    Ok(())
}
