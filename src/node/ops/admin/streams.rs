//! Requests of operators about stored streams: `stream <JSON of a Request>`.
//!
//! Exports pass through the socket, so the broker never opens a path that a request names. The bytes of an import follow its request
//! line. An export comes before its response line, in pieces that each begin with a line `{"bytes":n}`. A check sends lines
//! `{"progress":n}` with its number of rows.

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::time::Duration;

use glocal_core::limits::EXPORT_STALL_MS_MAX;
use glocal_core::name::TenantId;
pub use glocal_store::Keys;
use glocal_store::{EncryptedStore, Import, Inspection, StoreError};
use glocal_stream::check::Finding;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

use crate::context::Context;
use crate::os::state::STORE_FILE;

/// Request of an operator.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Request {
    /// Work to do.
    pub action: Action,
    /// Tenant, or `None` to rotate the master key, or to check or confirm all tenants.
    pub tenant: Option<String>,
    /// Content of the key file for an export or import, or `None` for the master key.
    pub key: Option<String>,
}

/// Work of a [`Request`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// Replace a key, and answer when the old one is not needed any more.
    Rotate,
    /// Delete all streams.
    Erase,
    /// Send an export.
    Export,
    /// Stop serving the tenant, and then send an export.
    Close,
    /// Receive an export for a tenant without rows.
    Import,
    /// Receive an export that replaces the tenant's rows.
    Replace,
    /// Verify the stored rows.
    Check,
    /// Let another broker of the cell take over.
    Handover,
    /// Go on without the streams of a lost store.
    Confirm,
    /// Delete the rows whose head is missing.
    DeleteOrphans,
}

/// Carries out a request, however long it takes, and answers it.
pub(super) async fn answer(context: &Context, request: &str, stream: BufReader<UnixStream>) -> io::Result<()> {
    let socket = Socket { stream: Arc::new(Mutex::new(stream)), stop: context.stop.clone() };
    let Some(result) = context.stop.run_until_cancelled(run(context, request, socket.clone())).await else {
        return Ok(());
    };
    let line = format!("{}\n", result.unwrap_or_else(|error| json!({ "error": error.report() })));
    socket.within_limit(socket.stream.lock().await.write_all(line.as_bytes())).await
}

async fn run(context: &Context, request: &str, mut socket: Socket) -> Result<Value, StoreError> {
    // The tenant need not be in the bundle: the rows of a removed tenant can still be exported and erased.
    super::permit(context, None).map_err(refused)?;
    let Request { action, tenant, key } = serde_json::from_str(request).map_err(refused)?;
    let store = context.streams.store();
    if action == Action::Handover {
        tracing::info!("an operator has asked for a handover");
        return Ok(json!({ "active": store.run(EncryptedStore::hand_over).await? }));
    }
    if action == Action::Rotate && tenant.is_none() {
        let tenants = store.run(EncryptedStore::rotate_master).await?;
        tracing::info!(tenants, "an operator has rotated the master key of streams");
        return Ok(json!({ "tenants": tenants }));
    }
    if action == Action::Check && tenant.is_none() {
        let inspection = store.run(move |store| store.check(None, &mut |rows| socket.report(rows))).await?;
        return Ok(describe(context, &inspection));
    }
    if action == Action::DeleteOrphans {
        let tenants = store.run(EncryptedStore::delete_orphans).await?;
        tracing::info!(tenants, "an operator has given up the rows whose head is missing");
        return Ok(json!({ "tenants": tenants }));
    }
    if action == Action::Confirm {
        return confirm(context, tenant.as_deref());
    }
    let tenant = TenantId::parse(&tenant.unwrap_or_default()).map_err(refused)?;
    let key = key.map(|text| Keys::parse(&text).ok_or_else(|| refused("the key is malformed"))).transpose()?;
    let trust = context.trust();
    let terms = trust.bundle().section(tenant.as_str()).and_then(|section| section.streams.as_ref());
    let generation = terms
        .filter(|terms| terms.home.is_served_by(trust.node(), context.streams.has_database()))
        .map(|terms| terms.generation);
    tracing::info!(%tenant, ?action, "an operator's command for streams begins");
    let subject = Subject { context, tenant };
    match action {
        Action::Rotate => {
            subject.run(EncryptedStore::rotate).await?;
            while subject.run(EncryptedStore::is_rotating).await? {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
        Action::Handover | Action::Confirm | Action::DeleteOrphans => {
            return Err(refused("this request concerns all tenants"));
        }
        Action::Erase => subject.depose(move |store, tenant| store.erase(tenant, generation)).await?,
        Action::Export | Action::Close => {
            if action == Action::Close {
                subject.depose(move |store, tenant| store.close(tenant, generation)).await?;
            }
            let export =
                move |store: &EncryptedStore, tenant: &TenantId| store.export(tenant, key.as_ref(), &mut socket);
            let inspection = subject.run(export).await?;
            let findings = findings(&inspection);
            return Ok(
                json!({ "tenant": subject.tenant.as_str(), "damaged": inspection.damaged, "findings": findings }),
            );
        }
        Action::Check => {
            let check = move |store: &EncryptedStore, tenant: &TenantId| {
                store.check(Some(tenant), &mut |rows| socket.report(rows))
            };
            return Ok(describe(context, &subject.run(check).await?));
        }
        Action::Import | Action::Replace => {
            let elsewhere = format!("this broker is not the home of '{}'; name it in the plan first", subject.tenant);
            let generation = generation.ok_or_else(|| refused(elsewhere))?;
            let replaces = action == Action::Replace;
            let import = move |store: &EncryptedStore, tenant: &TenantId| {
                store.import(tenant, Import { generation, replaces, key: key.as_ref() }, &mut socket)
            };
            subject.depose(import).await?;
        }
    }
    if action != Action::Rotate
        && let Err(error) = context.streams.missing.settle(Some(&subject.tenant))
    {
        tracing::warn!("the list of missing streams cannot be written: {error}");
    }
    Ok(json!({ "tenant": subject.tenant.as_str() }))
}

fn confirm(context: &Context, tenant: Option<&str>) -> Result<Value, StoreError> {
    let tenant = tenant.map(TenantId::parse).transpose().map_err(refused)?;
    let settled = context.streams.missing.settle(tenant.as_ref());
    let settled =
        settled.map_err(|error| refused(format!("the list of missing streams cannot be written: {error}")))?;
    tracing::info!(tenants = settled.len(), "an operator has confirmed the loss of streams");
    Ok(json!({ "confirmed": Vec::from_iter(settled.iter().map(TenantId::as_str)) }))
}

fn describe(context: &Context, inspection: &Inspection) -> Value {
    let Inspection { tenants, rows, damaged, .. } = inspection;
    let config = context.config();
    let has_store = *tenants > 0 || config.stream_store.is_some() || config.state_dir.join(STORE_FILE).exists();
    let findings = findings(inspection);
    json!({ "tenants": tenants, "rows": rows, "damaged": damaged, "findings": findings, "has_store": has_store })
}

fn findings(inspection: &Inspection) -> Vec<Value> {
    let describe = |(tenant, one): &(String, Finding)| {
        let Finding { kind, stream, sequence, missing } = one;
        json!({ "tenant": tenant, "kind": kind, "stream": stream, "sequence": sequence, "missing": missing })
    };
    inspection.findings.iter().map(describe).collect()
}

/// Tenant of a request.
struct Subject<'a> {
    context: &'a Context,
    tenant: TenantId,
}

impl Subject<'_> {
    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&EncryptedStore, &TenantId) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let tenant = self.tenant.clone();
        self.context.streams.store().run(move |store| work(store, &tenant)).await
    }

    /// Runs work that ends the tenant's term, and makes the home forget the rows in its memory.
    async fn depose(
        &self,
        work: impl FnOnce(&EncryptedStore, &TenantId) -> Result<(), StoreError> + Send + 'static,
    ) -> Result<(), StoreError> {
        let result = self.run(work).await;
        if !matches!(
            result,
            Err(StoreError::Command(_)
                | StoreError::ExportInterrupted(_)
                | StoreError::Key { .. }
                | StoreError::Standby(_))
        ) && let Some(tenant) = self.context.shared.tenant(self.tenant.as_str())
        {
            self.context.streams.reopen(tenant.key()).await;
        }
        result
    }
}

/// Operator's connection for a blocking thread.
#[derive(Clone)]
struct Socket {
    stream: Arc<Mutex<BufReader<UnixStream>>>,
    stop: CancellationToken,
}

impl Socket {
    /// Sends the progress of a check. It fails if the operator has gone.
    fn report(&self, rows: u64) -> Result<(), StoreError> {
        self.send(format!("{}\n", json!({ "progress": rows })).as_bytes()).map_err(refused)
    }

    fn send(&self, bytes: &[u8]) -> io::Result<()> {
        tokio::runtime::Handle::current().block_on(self.within_limit(self.stream.blocking_lock().write_all(bytes)))
    }

    async fn within_limit<T>(&self, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        let limited = async { tokio::time::timeout(Duration::from_millis(EXPORT_STALL_MS_MAX), work).await? };
        self.stop.run_until_cancelled(limited).await.ok_or_else(|| io::Error::other("the broker stops"))?
    }
}

impl Read for Socket {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        tokio::runtime::Handle::current().block_on(self.within_limit(self.stream.blocking_lock().read(bytes)))
    }
}

impl Write for Socket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let piece = [format!("{}\n", json!({ "bytes": bytes.len() })).as_bytes(), bytes].concat();
        self.send(&piece)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn refused(reason: impl ToString) -> StoreError {
    StoreError::Command(reason.to_string())
}
