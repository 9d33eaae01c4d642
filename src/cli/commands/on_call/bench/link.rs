//! Connection flags of `glocal bench`.

use glocal_client::ConnectOptions;
use glocal_load::mesh::Endpoint;

use crate::shared::connection::connect::ConnectArgs;
use crate::shared::connection::context_store::{Store, saved_options};

/// Protocol of the connections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Protocol {
    /// The native protocol, at `broker_port` or `quic_port`.
    #[default]
    Native,
    /// The NATS text protocol over mutual TLS, at `nats_port` or at a nats-server.
    Nats,
}

/// Flags about connections.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct LinkArgs {
    /// The protocol; for nats, the addresses are those of NATS ports.
    #[arg(long, value_enum, default_value_t, help_heading = "Connection")]
    pub(crate) protocol: Protocol,
    #[command(flatten)]
    connect: ConnectArgs,
}

impl LinkArgs {
    /// Returns the broker and the identity of the connection flags, the environment or the current context.
    pub(crate) fn endpoint(&self) -> anyhow::Result<Endpoint> {
        Ok(self.endpoint_with("the connection flags".to_owned(), self.connect.options()?))
    }

    /// Returns the broker and the identity of a saved context.
    pub(crate) fn saved(&self, name: &str) -> anyhow::Result<Endpoint> {
        let saved = Store::open()?.load(name)?;
        Ok(self.endpoint_with(format!("context '{name}'"), saved_options(name, saved)?))
    }

    /// Returns the broker and the identity of a saved context if one is named, else those of the flags.
    pub(crate) fn saved_or_default(&self, name: Option<&str>) -> anyhow::Result<Endpoint> {
        match name {
            Some(name) => self.saved(name),
            None => self.endpoint(),
        }
    }

    fn endpoint_with(&self, name: String, options: ConnectOptions) -> Endpoint {
        Endpoint { name, options, is_nats: self.protocol == Protocol::Nats }
    }
}
