//! Handle through which other tasks reach this broker's stream store, and the task that serves it.

mod endings;
pub(crate) mod growth;
pub(crate) mod left_streams;
pub mod missing_streams;
pub(crate) mod recent;
pub(crate) mod shortages;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use glocal_config::limits::STORE_MEMORY_PER_CACHE;
use glocal_config::{Config, StreamStore, memory};
use glocal_core::count::Counter;
use glocal_core::keys::TenantKey;
use glocal_core::name::TenantId;
use glocal_core::quota::memory::SetAside;
use glocal_engine::inquiry::stored::EndCommand;
use glocal_engine::inquiry::usage::Query;
use glocal_engine::shared::Shared;
use glocal_host::{Figures, HomeRefusal, SiteBytes};
use glocal_store::{Database, Local, SettingNames};
use glocal_stream::home::Survey;
use glocal_stream::keeper::SessionsReport;
use glocal_stream::store::{Role, error_chain};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use self::endings::PendingEndRequests;
use self::growth::Growth;
use self::left_streams::{OrphanedStreams, is_store_of};
use self::missing_streams::MissingStreams;
use crate::limits::{ADMIN_REQUESTS_MAX, HOME_START_MS_MAX};
use crate::trust::Trust;
use crate::trust::database::{DatabaseVerifier, client_identity};
use crate::trust::tls::database_client_config;

pub use glocal_store::Keys;

pub use crate::trust::database::Leniency;

/// Handle of the home's task.
#[derive(Debug)]
pub struct Streams {
    store: Arc<Local>,
    pub(crate) missing: MissingStreams,
    pub(crate) orphaned: OrphanedStreams,
    pub(crate) growth: Mutex<Growth>,
    pub(crate) endings: PendingEndRequests,
    store_bytes: usize,
    requests: mpsc::Sender<Request>,
    /// Commits that have succeeded.
    pub(crate) commits: Counter,
    /// Commits that have failed, or whose outcome is unknown.
    pub(crate) failed_commits: Counter,
    /// Times that the store has fallen behind.
    pub(crate) late_checkpoints: Counter,
    /// Usage as of the last completed [`Request::Figures`].
    pub(crate) figures: Mutex<Figures>,
}

/// Request to the home's task.
#[derive(Debug)]
pub(crate) enum Request {
    /// Completes when the subjects of all stored streams have their subscriptions.
    Started(oneshot::Sender<()>),
    /// Completes when the operations that have arrived are stored, and have their responses.
    Settled(oneshot::Sender<()>),
    Reopen(TenantKey, oneshot::Sender<()>),
    /// Completes when [`Streams::figures`] is up to date.
    Figures(oneshot::Sender<()>),
    Refusals(oneshot::Sender<Vec<HomeRefusal>>),
    SiteBytes(oneshot::Sender<Option<SiteBytes>>),
    /// Lists the first MQTT sessions of a tenant.
    Sessions(TenantKey, Query, oneshot::Sender<Option<SessionsReport>>),
    /// Deletes MQTT sessions. The response goes to [`Streams::endings`].
    End(EndCommand),
    /// Completes after the next step of this survey.
    Survey(Survey, oneshot::Sender<Option<Survey>>),
}

impl Streams {
    /// Returns the handle, and the requests for the home's task. It does not open the store.
    pub(crate) fn new(config: &Config) -> (Arc<Self>, mpsc::Receiver<Request>) {
        let store = Arc::new(store(config));
        let (requests, received) = mpsc::channel(ADMIN_REQUESTS_MAX);
        let streams = Self {
            store,
            missing: MissingStreams::load(&config.state_dir),
            orphaned: OrphanedStreams::default(),
            growth: Mutex::default(),
            endings: PendingEndRequests::default(),
            store_bytes: memory::store_bytes(config),
            requests,
            commits: Counter::default(),
            failed_commits: Counter::default(),
            late_checkpoints: Counter::default(),
            figures: Mutex::default(),
        };
        (Arc::new(streams), received)
    }

    /// Returns the store. After a change of a tenant's rows, call [`Self::reopen`].
    pub const fn store(&self) -> &Arc<Local> {
        &self.store
    }

    /// Returns a warning for each indication that stored messages are missing. With `only`, the warnings are limited to
    /// that tenant.
    pub(crate) fn warnings(&self, trust: &Trust, only: Option<&TenantId>) -> Vec<String> {
        let of_tenants =
            self.missing.warning(|tenant| only.is_none_or(|only| only == tenant) && is_store_of(trust, tenant));
        let of_store = if only.is_none() { self.store.warnings() } else { Vec::new() };
        of_tenants.into_iter().chain(of_store).collect()
    }

    /// Returns true if the store is the database of a cell.
    pub(crate) fn has_database(&self) -> bool {
        *self.store.role().borrow() != Role::Embedded
    }

    /// Reserves the memory that the open store needs.
    pub(crate) fn set_aside(&self, shared: &Shared) -> SetAside {
        shared.tenants().memory().set_aside(self.store_bytes)
    }

    /// Makes the home discard its state of a tenant, and read the rows again. Returns when the subjects of the tenant's
    /// streams have their subscriptions, or after [`HOME_START_MS_MAX`].
    pub async fn reopen(&self, tenant: TenantKey) {
        self.request(|done| Request::Reopen(tenant, done)).await;
    }

    /// Waits until the subjects of all stored streams have their subscriptions, at most [`HOME_START_MS_MAX`].
    pub(crate) async fn started(&self) {
        self.request(Request::Started).await;
    }

    /// Waits until the operations that have arrived have their responses, at most [`HOME_START_MS_MAX`].
    pub(crate) async fn settled(&self) {
        self.request(Request::Settled).await;
    }

    /// Returns the total usage of all tenants. Returns the last known usage if the task does not respond in time.
    pub(crate) async fn figures(&self) -> Figures {
        self.request(Request::Figures).await;
        *self.figures.lock()
    }

    /// Returns the reasons why streams are not available.
    pub(crate) async fn refusals(&self) -> Vec<HomeRefusal> {
        self.request(Request::Refusals).await
    }

    /// Returns the usage of this broker's sites, or `None` if the task does not respond in time.
    pub(crate) async fn site_bytes(&self) -> Option<SiteBytes> {
        self.request(Request::SiteBytes).await
    }

    /// Returns the storage and the backlog of the open tenants, or `None` if the task does not respond in time.
    pub(crate) async fn survey(&self) -> Option<Survey> {
        let mut survey = Survey::default();
        while !survey.is_complete() {
            survey = self.request(|done| Request::Survey(survey, done)).await?;
        }
        Some(survey)
    }

    /// Returns the report on a tenant's MQTT sessions, or `None` if its store has not loaded them or does not respond
    /// in time.
    pub(crate) async fn sessions(&self, tenant: TenantKey, query: Query) -> Option<SessionsReport> {
        self.request(|done| Request::Sessions(tenant, query, done)).await
    }

    /// Passes a command to the task. The command is dropped if the task has stopped.
    pub(crate) async fn end_sessions(&self, order: EndCommand) {
        _ = self.requests.send(Request::End(order)).await;
    }

    /// Sends a request to the task. Returns the default value if no response arrives within [`HOME_START_MS_MAX`].
    async fn request<T: Default>(&self, request: impl FnOnce(oneshot::Sender<T>) -> Request) -> T {
        let (done, response) = oneshot::channel();
        let exchange = async {
            self.requests.send(request(done)).await.ok()?;
            response.await.ok()
        };
        match tokio::time::timeout(Duration::from_millis(HOME_START_MS_MAX), exchange).await {
            Ok(Some(response)) => response,
            Ok(None) | Err(_) => T::default(),
        }
    }
}

/// Returns the store of a configuration, without I/O.
pub(crate) fn store(config: &Config) -> Local {
    let memory_bytes = memory::store_bytes(config);
    match database(config) {
        Some(database) => Local::in_cell(database, config.node.to_string(), &key_file(config), memory_bytes),
        None => Local::with_cache(&config.state_dir, &key_file(config), memory_bytes / STORE_MEMORY_PER_CACHE),
    }
}

/// Returns the path of the master key.
#[must_use]
pub fn key_file(config: &Config) -> PathBuf {
    config.stream_key_file.clone().unwrap_or_else(|| config.state_dir.join("stream-key"))
}

/// Returns the database of the broker's cell, if it has one, without I/O.
#[must_use]
pub fn database(config: &Config) -> Option<Database> {
    config.stream_store.clone().map(|store| database_with(store, Leniency::default(), &SettingNames::CELL))
}

/// Returns the connection parameters of a database, without I/O. Errors use the setting names in `wording`.
#[must_use]
pub fn database_with(store: StreamStore, leniency: Leniency, wording: &'static SettingNames) -> Database {
    let (url, password_file) = (store.url.clone(), store.password_file.clone());
    let tls = move || database_tls(&store, leniency, wording).map_err(|(key, text)| format!("{key}: {text}"));
    Database { url, password_file, tls: Arc::new(tls), wording }
}

/// Reads the files for TLS to the database. An error includes the name of the setting that caused it.
pub(crate) fn database_tls(
    store: &StreamStore,
    leniency: Leniency,
    wording: &'static SettingNames,
) -> Result<rustls::ClientConfig, (&'static str, String)> {
    let verifier =
        DatabaseVerifier::load(&store.ca, leniency, wording).map_err(|error| (wording.ca, error_chain(&error)))?;
    let files = store.client_certificate.as_deref().zip(store.client_key_file.as_deref());
    let identity = files.map(|(certificate, key)| client_identity(certificate, key)).transpose().map_err(|error| {
        let key = if error.is_of_key() { wording.key_file } else { wording.certificate };
        (key, error_chain(&error))
    })?;
    database_client_config(verifier, identity).map_err(|error| (wording.url, error_chain(&error)))
}
