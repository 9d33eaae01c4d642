//! Chooses the role in which a command acts: the operator on the controller's machine, or a tenant's administrator.

use glocal_enroll::{Controller, EnrollError};

use super::controller::{ChangeArgs, Control};
use crate::shared::connection::connect::ConnectArgs;
use crate::shared::connection::renewal;
use crate::shared::connection::retry::when_ready;
use crate::shared::machine::installation::DirArgs;
use crate::shared::terminal::failure::WithHint as _;
use crate::shared::terminal::runtime::block_on;

const NO_CONTROLLER: &str = "\
use the context of an administrator that has joined with a token, or run this on the controller's machine, perhaps with --dir. \
An administrator from a tenant's own CA calls https://<controller>:<enroll_port>/glocal/v1/tokens with 'curl --cert'; see docs/operate/organisations.md";

/// Flags of commands for both the operator and administrators.
#[derive(Debug, clap::Args)]
pub(crate) struct Common {
    /// Prints JSON.
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    pub(crate) change: ChangeArgs,
    #[command(flatten)]
    pub(crate) connect: ConnectArgs,
}

/// The role in which a command acts.
pub(crate) enum Actor {
    Operator(Box<Control>),
    Administrator(Box<glocal_client::ConnectOptions>),
}

impl Common {
    /// Returns the actor: the operator on the controller's machine, unless the flags select a client.
    pub(crate) fn actor(&self) -> anyhow::Result<Actor> {
        Actor::choose(&self.change, &self.connect)
    }
}

/// Flags of commands for the operator and administrators that do not change the bundle.
#[derive(Debug, clap::Args)]
pub(crate) struct ActorArgs {
    #[command(flatten)]
    installation: DirArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

impl ActorArgs {
    /// Returns this machine's broker, which need not be a controller.
    pub(crate) fn installation(&self) -> anyhow::Result<crate::shared::machine::installation::Installation> {
        self.installation.installation()
    }

    /// Returns the actor, as [`Common::actor`] does.
    pub(crate) fn actor(&self) -> anyhow::Result<Actor> {
        Actor::choose(&ChangeArgs::at(self.installation.clone()), &self.connect)
    }
}

impl Actor {
    fn choose(change: &ChangeArgs, connect: &ConnectArgs) -> anyhow::Result<Self> {
        if connect.names_agent() {
            return Ok(Self::Administrator(Box::new(connect.options()?)));
        }
        match change.control() {
            Ok(control) => Ok(Self::Operator(Box::new(control))),
            // If there is no context either, report the missing controller, which is the more likely mistake.
            Err(error) => connect.options().map(|options| Self::Administrator(Box::new(options))).map_err(|_| error),
        }
    }
}

/// Makes one call to the controller as an administrator.
pub(crate) fn call<T>(
    options: &glocal_client::ConnectOptions,
    call: impl AsyncFn(&Controller) -> Result<T, EnrollError>,
) -> anyhow::Result<T> {
    block_on(async {
        renewal::before_use(options).await;
        renewal::after_rekey(options).await;
        let controller = match Controller::of(options) {
            Err(EnrollError::NotRenewable(_)) => {
                return Err(anyhow::anyhow!("this context's certificate names no controller")).hint(NO_CONTROLLER);
            }
            other => other?,
        };
        when_ready(|| call(&controller)).await
    })
}
