//! One of the two connections of `glocal forward`, to the source or to the receiver, with its saved settings (*context*).
//!
//! The client does not reconnect by itself, because later messages would then overtake those that were lost with the connection. Each new
//! connection reads the context, its certificate and its roots again.

use std::cell::{Cell, Ref, RefCell};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use glocal_client::{Client, ConnectOptions, PemSource};
use glocal_core::access::identity::leaf_name;
use glocal_core::limits::{CLIENT_REDIAL_MS_MIN, MAX_PAYLOAD_BYTES_CEILING};
use glocal_core::name::TenantId;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;

use super::log::{Log, Notice, Side};
use super::route::FabricTenant;
use crate::connect::{may_follow_rekey, with_advice};
use crate::context_store::{Store, saved_options};
use crate::{WithHint as _, spare};

/// Size of the buffer of one pull. A pull asks for half of it, which must hold the largest message with its headers.
const PULL_BUFFER_BYTES: usize = MAX_PAYLOAD_BYTES_CEILING as usize * 17 / 8;
/// Silence after which the source's broker gets a ping. It answers each pull sooner.
const SOURCE_SILENCE: Duration = Duration::from_secs(5);
/// Longest pause between two attempts.
const LONG_PAUSE: Duration = Duration::from_secs(2);
/// Shortest time between two questions to the controller while a broker refuses the certificate.
const REKEY_PAUSE: Duration = Duration::from_secs(15);
/// Wait for room in the receiver's connection. The target has its own deadline, which knows the size of the messages.
pub(super) const NO_DEADLINE: Duration = Duration::from_secs(24 * 3_600);

/// A context with its connection.
pub(super) struct End<'l> {
    context: String,
    side: Side,
    /// Tenant under whose grant the context publishes.
    into: Option<TenantId>,
    place: RefCell<FabricTenant>,
    client: RefCell<Option<Client>>,
    notice: Notice<'l>,
    /// Last time at which the controller was asked for new keys.
    asked: Cell<Option<Instant>>,
}

/// Pauses between attempts, which grow until one succeeds.
#[derive(Default)]
pub(super) struct Backoff(Duration);

impl<'l> End<'l> {
    pub(super) fn source(context: &str, log: &'l Log) -> anyhow::Result<Self> {
        Self::new(context, Side::Source, None, log)
    }

    pub(super) fn receiver(context: &str, into: Option<TenantId>, log: &'l Log) -> anyhow::Result<Self> {
        Self::new(context, Side::Receiver, into, log)
    }

    fn new(context: &str, side: Side, into: Option<TenantId>, log: &'l Log) -> anyhow::Result<Self> {
        let options = load(context, side)?;
        let place = place_of(&options, into.as_ref()).with_context(|| format!("context '{context}'"));
        let place = RefCell::new(place.hint(format!("'glocal context show {context}' names its files"))?);
        let notice = log.notice(side, format!("context '{context}' is connected"));
        Ok(Self {
            context: context.to_owned(),
            side,
            into,
            place,
            client: RefCell::new(None),
            notice,
            asked: Cell::new(None),
        })
    }

    /// Returns the fabric and the tenant whose stream is at this end.
    pub(super) fn place(&self) -> Ref<'_, FabricTenant> {
        self.place.borrow()
    }

    /// Returns the end in words for the user.
    pub(super) fn title(&self) -> String {
        format!("tenant {} (context '{}')", self.place().tenant, self.context)
    }

    /// Renews the certificate for as long as the runtime lasts.
    pub(super) fn keep_renewed(&self) -> anyhow::Result<()> {
        tokio::spawn(glocal_enroll::keep_renewed(load(&self.context, self.side)?));
        Ok(())
    }

    /// Returns the present connection, or waits for a new one.
    pub(super) async fn client(&self) -> Client {
        let present = self.client.borrow().clone();
        if let Some(client) = present.filter(Client::is_connected) {
            return client;
        }
        let mut backoff = Backoff::default();
        loop {
            match Box::pin(self.connect()).await {
                Ok(client) => {
                    self.notice.ends();
                    self.client.replace(Some(client.clone()));
                    return client;
                }
                Err(error) => self.notice.waits(&format!("context '{}' cannot connect", self.context), &error),
            }
            backoff.pause().await;
        }
    }

    /// Closes the connection when the broker has taken all that was sent.
    pub(super) async fn leave(&self, patience: Duration) {
        let Some(client) = self.client.take() else { return };
        // A message whose acknowledgement is lost is sent again, and the receiver knows its id.
        let _ = tokio::time::timeout(patience, client.drain()).await;
    }

    async fn connect(&self) -> anyhow::Result<Client> {
        let options = load(&self.context, self.side)?;
        let place = place_of(&options, self.into.as_ref())?;
        let expected = self.place().tenant.clone();
        if place.tenant != expected {
            let error = anyhow::anyhow!("it belongs to tenant {} now, and no longer to {expected}", place.tenant);
            return Err(error).hint("restore the context, or start the command again");
        }
        self.place.replace(place);
        let connected = Client::connect(options.clone()).await;
        if connected.as_ref().is_err_and(may_follow_rekey) {
            self.follow_rekey(&options);
        }
        with_advice(&options, connected).await
    }

    /// Fetches the new keys of the fabric, if it has any. A later attempt to connect reads them.
    fn follow_rekey(&self, options: &ConnectOptions) {
        if self.asked.get().is_some_and(|asked| asked.elapsed() < REKEY_PAUSE) {
            return;
        }
        self.asked.set(Some(Instant::now()));
        let options = options.clone();
        tokio::spawn(async move { crate::renewal::after_rekey(&options).await });
    }
}

impl Backoff {
    pub(super) async fn pause(&mut self) {
        self.0 = (2 * self.0).clamp(Duration::from_millis(CLIENT_REDIAL_MS_MIN), LONG_PAUSE);
        tokio::time::sleep(self.0).await;
    }

    pub(super) const fn reset(&mut self) {
        self.0 = Duration::ZERO;
    }
}

fn load(context: &str, side: Side) -> anyhow::Result<ConnectOptions> {
    let saved = Store::open()?.load(context)?;
    let mut options = spare::select(saved_options(context, saved)?, true);
    options.client_name = concat!("glocal-forward/", env!("CARGO_PKG_VERSION")).to_owned();
    options.reconnect.enabled = false;
    match side {
        Side::Source => {
            options.buffering.bytes_max = PULL_BUFFER_BYTES;
            options.timeouts.silence = SOURCE_SILENCE;
        }
        Side::Receiver => options.timeouts.publish = NO_DEADLINE,
    }
    Ok(options)
}

/// Reads the fabric and the tenant from the files of a context, so that they are known without a connection.
fn place_of(options: &ConnectOptions, into: Option<&TenantId>) -> anyhow::Result<FabricTenant> {
    options.check()?;
    let chain = options.identity.as_ref().context("it has no certificate")?.chain()?;
    let leaf = chain.first().and_then(|leaf| leaf_name(leaf).ok()).context("its certificate names no tenant")?;
    let pem = match &options.root {
        PemSource::File(path) => std::fs::read(path).with_context(|| format!("cannot read {}", options.root))?,
        PemSource::Text(text) => text.clone().into_bytes(),
    };
    let retired = match &options.root {
        PemSource::File(path) => std::fs::read(glocal_client::retired_roots_file(path)).unwrap_or_default(),
        PemSource::Text(_) => Vec::new(),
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
