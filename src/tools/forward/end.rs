//! One of the two connections of `glocal forward`, to the source or to the receiver, with its saved settings
//! (*context*).
//!
//! The client does not reconnect by itself, because later messages would then overtake those that were lost with the
//! connection. Each new connection reads the context, its certificate and its roots again.

use std::cell::{Ref, RefCell};
use std::time::Duration;

use glocal_client::{Client, ConnectOptions, PemSource};
use glocal_core::access::identity::leaf_name;
use glocal_core::backoff::Backoff;
use glocal_core::limits::{CLIENT_REDIAL_MS_MIN, MAX_PAYLOAD_BYTES_CEILING};
use glocal_core::name::TenantId;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;

use crate::host::{Host, Problem};
use crate::log::{Log, Notice, Side};
use crate::route::FabricTenant;

/// Size of the buffer of one pull. A pull requests half of it, which must hold the largest message with its headers.
const PULL_BUFFER_BYTES: usize = MAX_PAYLOAD_BYTES_CEILING as usize * 17 / 8;
/// Idle time after which the source's broker is pinged. A healthy broker responds to each pull sooner.
const SOURCE_IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval at which a connection looks for a renewed certificate.
const RENEWAL_CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// Pauses between two attempts.
const BACKOFF: Backoff<Duration> =
    Backoff { first: Duration::from_millis(CLIENT_REDIAL_MS_MIN), longest: Duration::from_secs(2) };
/// Effectively unlimited timeout for the receiver's connection. The target applies its own deadline, which depends on
/// the size of the messages.
pub(crate) const NO_DEADLINE: Duration = Duration::from_secs(24 * 3_600);

/// A context with its connection.
pub(crate) struct End<'l> {
    context: String,
    side: Side,
    /// Tenant under whose grant the context publishes.
    into: Option<TenantId>,
    fabric_tenant: RefCell<FabricTenant>,
    client: RefCell<Option<Client>>,
    notice: Notice<'l>,
    host: &'l dyn Host,
}

/// Pauses between attempts, which grow until one succeeds.
#[derive(Default)]
pub(crate) struct RetryBackoff(Duration);

impl<'l> End<'l> {
    pub(crate) fn source(context: &str, log: &'l Log<'l>) -> Result<Self, Problem> {
        Self::new(context, Side::Source, None, log)
    }

    pub(crate) fn receiver(context: &str, into: Option<TenantId>, log: &'l Log<'l>) -> Result<Self, Problem> {
        Self::new(context, Side::Receiver, into, log)
    }

    fn new(context: &str, side: Side, into: Option<TenantId>, log: &'l Log<'l>) -> Result<Self, Problem> {
        let options = load(log.host, context, side)?;
        let fabric_tenant = read_fabric_tenant(&options, into.as_ref()).map_err(|problem| {
            Problem::new(
                format!("context '{context}': {problem}"),
                format!("'glocal context show {context}' names its files"),
            )
        });
        let fabric_tenant = RefCell::new(fabric_tenant?);
        let notice = log.notice(side, format!("context '{context}' is connected"));
        Ok(Self {
            context: context.to_owned(),
            side,
            into,
            fabric_tenant,
            client: RefCell::new(None),
            notice,
            host: log.host,
        })
    }

    /// Returns the fabric and the tenant whose stream is at this end.
    pub(crate) fn fabric_tenant(&self) -> Ref<'_, FabricTenant> {
        self.fabric_tenant.borrow()
    }

    /// Returns a description of this end for the user.
    pub(crate) fn title(&self) -> String {
        format!("tenant {} (context '{}')", self.fabric_tenant().tenant, self.context)
    }

    /// Renews the certificate for as long as the runtime lasts.
    pub(crate) fn keep_renewed(&self) -> Result<(), Problem> {
        self.host.keep_renewed(load(self.host, &self.context, self.side)?);
        Ok(())
    }

    /// Returns the current connection, if there is one.
    pub(crate) fn connected(&self) -> Option<Client> {
        self.client.borrow().clone().filter(Client::is_connected)
    }

    /// Returns the current connection, or waits for a new one.
    pub(crate) async fn client(&self) -> Client {
        if let Some(client) = self.connected() {
            return client;
        }
        let mut pauses = RetryBackoff::default();
        loop {
            match Box::pin(self.connect()).await {
                Ok(client) => {
                    self.notice.report_resumed();
                    self.client.replace(Some(client.clone()));
                    return client;
                }
                Err(error) => self.notice.report_wait(&format!("context '{}' cannot connect", self.context), &error),
            }
            pauses.pause().await;
        }
    }

    /// Closes the connection once the broker has received all sent data, or after `patience`.
    pub(crate) async fn disconnect(&self, patience: Duration) {
        let Some(client) = self.client.take() else { return };
        // A timeout is harmless: an unacknowledged message is sent again, and the receiver drops the duplicate by its
        // id.
        let _ = tokio::time::timeout(patience, client.drain()).await;
    }

    async fn connect(&self) -> Result<Client, Problem> {
        let options = load(self.host, &self.context, self.side)?;
        let place = read_fabric_tenant(&options, self.into.as_ref())?;
        let expected = self.fabric_tenant().tenant.clone();
        if place.tenant != expected {
            let cause = format!("it belongs to tenant {} now, and no longer to {expected}", place.tenant);
            return Err(Problem::new(cause, "restore the context, or start the command again"));
        }
        self.fabric_tenant.replace(place);
        let certificate = certificate_of(&options);
        match Client::connect(options.clone()).await {
            Ok(client) => {
                tokio::spawn(close_after_renewal(client.clone(), options, certificate));
                Ok(client)
            }
            Err(error) => Err(self.host.after_refusal(&self.context, &options, error).await),
        }
    }
}

impl RetryBackoff {
    pub(crate) async fn pause(&mut self) {
        self.0 = BACKOFF.after(self.0);
        tokio::time::sleep(self.0).await;
    }

    pub(crate) const fn reset(&mut self) {
        self.0 = Duration::ZERO;
    }
}

/// Closes a connection once its certificate is renewed, so that the next connection uses the new certificate. Otherwise
/// the broker would warn about the old certificate for weeks.
async fn close_after_renewal(client: Client, options: ConnectOptions, used: Option<Vec<u8>>) {
    while tokio::time::timeout(RENEWAL_CHECK_INTERVAL, client.closed()).await.is_err() {
        let current = certificate_of(&options);
        if current.is_some() && current != used {
            client.close().await;
        }
    }
}

fn certificate_of(options: &ConnectOptions) -> Option<Vec<u8>> {
    options.identity.as_ref()?.chain().ok()?.into_iter().next()
}

/// Loads the options of a context, and adapts them to one side of a forward.
fn load(host: &dyn Host, context: &str, side: Side) -> Result<ConnectOptions, Problem> {
    let mut options = host.options(context)?;
    options.client_name = concat!("glocal-forward/", env!("CARGO_PKG_VERSION")).to_owned();
    options.reconnect.enabled = false;
    match side {
        Side::Source => {
            options.buffering.bytes_max = PULL_BUFFER_BYTES;
            options.timeouts.silence = SOURCE_IDLE_TIMEOUT;
        }
        Side::Receiver => options.timeouts.publish = NO_DEADLINE,
    }
    Ok(options)
}

/// Reads the fabric and the tenant from the files of a context, so that they are known without a connection.
fn read_fabric_tenant(options: &ConnectOptions, into: Option<&TenantId>) -> Result<FabricTenant, Problem> {
    options.check().map_err(|error| Problem::of(&error))?;
    let identity = options.identity.as_ref().ok_or_else(|| Problem::plain("it has no certificate"))?;
    let chain = identity.chain().map_err(|error| Problem::of(&error))?;
    let leaf = chain.first().and_then(|leaf| leaf_name(leaf).ok());
    let leaf = leaf.ok_or_else(|| Problem::plain("its certificate names no tenant"))?;
    let (pem, retired) = match &options.root {
        PemSource::File(path) => (
            std::fs::read(path).map_err(|error| Problem::plain(format!("cannot read {}: {error}", options.root)))?,
            std::fs::read(glocal_client::retired_roots_file(path)).unwrap_or_default(),
        ),
        PemSource::Text(text) => (text.clone().into_bytes(), Vec::new()),
    };
    let keys =
        |pem| CertificateDer::pem_slice_iter(pem).flatten().filter_map(|root| glocal_pki::key_of(&root)).collect();
    let grantor = into.filter(|into| **into != leaf.tenant);
    Ok(FabricTenant {
        roots: keys(&pem),
        retired: keys(&retired),
        is_granted: grantor.is_some(),
        tenant: grantor.unwrap_or(&leaf.tenant).clone(),
    })
}
