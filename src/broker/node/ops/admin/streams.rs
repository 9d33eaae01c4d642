//! Carries out operators' commands on stored streams, such as export, import, check and key rotation.
//! [`glocal_protocol::streams`] has their types.

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::time::Duration;

use glocal_core::name::{SiteName, TenantId};
use glocal_host::placement::served_store;
use glocal_os::user;
use glocal_protocol::streams::{
    Action, Checked, Command, Confirmed, Done, Exported, Finding, HandedOver, Interim, TenantCount,
};
use glocal_protocol::{Refusal, encode};
use glocal_store::{EncryptedStore, Import, ImportTarget, Inspection, Keys, StoreError};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

use crate::audit;
use crate::context::Context;
use crate::ops::backup;
use crate::state_dir::STORE_FILE;

/// Maximum time that an export or import waits for the operator's command to read or write bytes, in milliseconds.
const EXPORT_STALL_MS_MAX: u64 = 60_000;

/// Interval at which a key rotation is checked for completion.
const ROTATION_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Carries out a command without a timeout, and writes the response.
pub(super) async fn answer(context: &Context, command: Command, stream: BufReader<UnixStream>) -> io::Result<()> {
    let by = user::of_peer(stream.get_ref());
    let socket = Socket { stream: Arc::new(Mutex::new(stream)), stop: context.stop.clone() };
    let Some(result) = context.stop.run_until_cancelled(run(context, command, socket.clone(), &by)).await else {
        return Ok(());
    };
    let line = format!("{}\n", result.unwrap_or_else(|error| encode(&Refusal::from(error.report()))));
    socket.with_timeout(socket.stream.lock().await.write_all(line.as_bytes())).await
}

/// Carries out a command, and returns the JSON of its response. `by` is the requesting user, for the audit log.
async fn run(context: &Context, command: Command, socket: Socket, by: &str) -> Result<String, StoreError> {
    // The tenant need not be in the bundle: the rows of a removed tenant can still be exported and erased.
    super::permit(context, None).map_err(refused)?;

    let store = context.streams.store();
    match command.action {
        Action::Handover => {
            tracing::info!("an operator has asked for a handover");
            Ok(encode(&HandedOver { active: store.run(EncryptedStore::hand_over).await? }))
        }
        Action::Rotate if command.tenant.is_none() => {
            let tenants = store.run(EncryptedStore::rotate_master).await?;
            tracing::info!(tenants, "an operator has rotated the master key of streams");
            Ok(encode(&TenantCount { tenants }))
        }
        Action::Check if command.tenant.is_none() => {
            let inspection = store.run(move |store| store.check(None, &mut |rows| socket.report(rows))).await?;
            Ok(encode(&checked(context, &inspection)))
        }
        Action::DeleteOrphans => {
            let tenants = store.run(EncryptedStore::delete_orphans).await?;
            tracing::info!(tenants, "an operator has given up the rows whose head is missing");
            audit::log_now(by, format!("deleted the rows of {tenants} tenants whose head is missing"));
            Ok(encode(&TenantCount { tenants }))
        }
        Action::Inventory => Ok(encode(&backup::inventory(context).await?)),
        Action::Confirm => Ok(encode(&confirm(context, command.tenant.as_deref()).await?)),
        _ => run_for_tenant(context, command, socket, by).await,
    }
}

/// Carries out a command that concerns a single tenant.
async fn run_for_tenant(
    context: &Context,
    command: Command,
    mut socket: Socket,
    by: &str,
) -> Result<String, StoreError> {
    let Command { action, tenant, key, other_store } = command;
    let tenant = TenantId::parse(&tenant.unwrap_or_default()).map_err(refused)?;
    let key = key.map(|text| Keys::parse(&text).ok_or_else(|| refused("the key is malformed"))).transpose()?;
    let placement = Placement::of(context, &tenant);
    let generation = placement.generation;
    tracing::info!(%tenant, ?action, "an operator's command for streams begins");

    let rows = TenantRows { context, tenant };
    match action {
        Action::Rotate => {
            rows.run(EncryptedStore::rotate).await?;
            while rows.run(EncryptedStore::is_rotating).await? {
                tokio::time::sleep(ROTATION_POLL_INTERVAL).await;
            }
            return Ok(encode(&Done { tenant: rows.tenant.to_string() }));
        }
        Action::Handover | Action::Confirm | Action::DeleteOrphans | Action::Inventory => {
            return Err(refused("this request concerns all tenants"));
        }
        Action::Export => return export(&rows, placement, key, socket).await,
        Action::Close => {
            rows.run_and_reopen(move |store, tenant| store.close(tenant, generation)).await?;
            return export(&rows, placement, key, socket).await;
        }
        Action::Check => {
            let check = move |store: &EncryptedStore, tenant: &TenantId| {
                store.check(Some(tenant), &mut |count| socket.report(count))
            };
            return Ok(encode(&checked(context, &rows.run(check).await?)));
        }
        Action::Erase => {
            rows.run_and_reopen(move |store, tenant| store.erase(tenant, generation)).await?;
            audit::log_now(by, format!("erased all streams of {}", rows.tenant));
        }
        Action::Import | Action::Replace => {
            let elsewhere =
                format!("this broker is not the home of '{}', nor a site; name it in the plan first", rows.tenant);
            let generation = generation.ok_or_else(|| refused(elsewhere))?;
            let replaces = action == Action::Replace;
            let import = move |store: &EncryptedStore, tenant: &TenantId| {
                let place = ImportTarget { store: &placement.store_name, generation, takes_other_store: other_store };
                store.import(tenant, Import { place, replaces, key: key.as_ref() }, &mut socket)
            };
            rows.run_and_reopen(import).await?;
            let verb = if replaces { "replaced all" } else { "imported" };
            audit::log_now(by, format!("{verb} streams of {} from an export", rows.tenant));
        }
    }

    // After an erasure or an import, the tenant's streams no longer count as missing.
    if let Err(error) = settle(context, Some(&rows.tenant)).await {
        tracing::warn!("the list of missing streams cannot be written: {error}");
    }
    Ok(encode(&Done { tenant: rows.tenant.to_string() }))
}

/// Writes a tenant's export to the socket, and returns the JSON of the response.
async fn export(
    rows: &TenantRows<'_>,
    placement: Placement,
    key: Option<Keys>,
    mut socket: Socket,
) -> Result<String, StoreError> {
    let Placement { generation, store_name, has_sites } = placement;
    let write_export = move |store: &EncryptedStore, tenant: &TenantId| {
        // Rows of another generation belong to an earlier store. If the tenant has no sites, that store was the home.
        let store_of = |stored| if generation == Some(stored) || !has_sites { Some(store_name.as_str()) } else { None };
        store.export_of(tenant, store_of, key.as_ref(), &mut socket)
    };
    let inspection = rows.run(write_export).await?;
    let findings = findings(&inspection);
    Ok(encode(&Exported { tenant: rows.tenant.to_string(), damaged: inspection.damaged, findings }))
}

/// Role that the bundle gives this broker for the streams of one tenant.
struct Placement {
    /// Generation of the tenant's store here, or `None` if this broker serves no store of the tenant.
    generation: Option<u32>,
    /// Name of the site here, or else that of the home.
    store_name: String,
    has_sites: bool,
}

impl Placement {
    fn of(context: &Context, tenant: &TenantId) -> Self {
        let trust = context.trust();
        let section = trust.bundle().section(tenant.as_str());
        let served = section.and_then(|section| served_store(section, trust.node(), context.streams.has_database()));
        Self {
            generation: served.map(|store| store.terms.generation),
            store_name: SiteName::store_name(served.and_then(|store| store.site)).to_owned(),
            has_sites: section.is_some_and(|section| !section.sites().is_empty()),
        }
    }
}

async fn confirm(context: &Context, tenant: Option<&str>) -> Result<Confirmed, StoreError> {
    let tenant = tenant.map(TenantId::parse).transpose().map_err(refused)?;
    let settled = settle(context, tenant.as_ref()).await;
    let settled =
        settled.map_err(|error| refused(format!("the list of missing streams cannot be written: {error}")))?;
    tracing::info!(tenants = settled.len(), "an operator has confirmed the loss of streams");
    Ok(Confirmed { confirmed: settled.iter().map(TenantId::to_string).collect() })
}

/// Removes one tenant, or all, from the list of missing streams, and reopens them so that their publishes succeed
/// again. Returns the removed tenants.
async fn settle(context: &Context, only: Option<&TenantId>) -> io::Result<Vec<TenantId>> {
    let settled = context.streams.missing.resolve(only)?;
    for tenant in settled.iter().filter_map(|id| context.shared.tenant(id.as_str())) {
        context.streams.reopen(tenant.key()).await;
    }
    Ok(settled)
}

fn checked(context: &Context, inspection: &Inspection) -> Checked {
    let &Inspection { tenants, rows, damaged, .. } = inspection;
    let config = context.config();
    let has_store = tenants > 0 || config.stream_store.is_some() || config.state_dir.join(STORE_FILE).exists();
    Checked { has_store, tenants, rows, damaged, findings: findings(inspection) }
}

fn findings(inspection: &Inspection) -> Vec<Finding> {
    let findings = inspection.findings.iter().map(|(tenant, found)| Finding {
        tenant: tenant.clone(),
        kind: found.kind.to_owned(),
        stream: found.stream.clone(),
        sequence: found.sequence,
        missing: found.missing,
    });
    findings.collect()
}

/// Access to the stored rows of the tenant that a command names.
struct TenantRows<'a> {
    context: &'a Context,
    tenant: TenantId,
}

impl TenantRows<'_> {
    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&EncryptedStore, &TenantId) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let tenant = self.tenant.clone();
        self.context.streams.store().run(move |store| work(store, &tenant)).await
    }

    /// Runs work that ends the tenant's term, and then makes the home reload the tenant's rows.
    async fn run_and_reopen(
        &self,
        work: impl FnOnce(&EncryptedStore, &TenantId) -> Result<(), StoreError> + Send + 'static,
    ) -> Result<(), StoreError> {
        let result = self.run(work).await;
        // After these errors, the stored rows are unchanged.
        let is_unchanged = matches!(
            result,
            Err(StoreError::Command(_)
                | StoreError::ExportInterrupted(_)
                | StoreError::Key { .. }
                | StoreError::Standby(_))
        );
        if !is_unchanged && let Some(tenant) = self.context.shared.tenant(self.tenant.as_str()) {
            self.context.streams.reopen(tenant.key()).await;
        }
        self.context.streams.orphaned.review(self.context.streams.store(), &self.context.trust).await;
        result
    }
}

/// The operator's connection, with blocking I/O for the store's threads.
#[derive(Clone)]
struct Socket {
    stream: Arc<Mutex<BufReader<UnixStream>>>,
    stop: CancellationToken,
}

impl Socket {
    /// Sends the progress of a check. Fails if the operator has disconnected.
    fn report(&self, rows: u64) -> Result<(), StoreError> {
        self.send(format!("{}\n", encode(&Interim::Progress { progress: rows })).as_bytes()).map_err(refused)
    }

    fn send(&self, bytes: &[u8]) -> io::Result<()> {
        tokio::runtime::Handle::current().block_on(self.with_timeout(self.stream.blocking_lock().write_all(bytes)))
    }

    async fn with_timeout<T>(&self, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        let limited = async { tokio::time::timeout(Duration::from_millis(EXPORT_STALL_MS_MAX), work).await? };
        self.stop.run_until_cancelled(limited).await.ok_or_else(|| io::Error::other("the broker stops"))?
    }
}

impl Read for Socket {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        tokio::runtime::Handle::current().block_on(self.with_timeout(self.stream.blocking_lock().read(bytes)))
    }
}

impl Write for Socket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.send(format!("{}\n", encode(&Interim::Piece { bytes: bytes.len() as u64 })).as_bytes())?;
        self.send(bytes)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn refused(reason: impl ToString) -> StoreError {
    StoreError::Command(reason.to_string())
}
