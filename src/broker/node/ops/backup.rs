//! The broker's part of `glocal backup`, and the store that `glocal restore` fills while no broker runs.

use std::io::Read;
use std::path::{Path, absolute};

use glocal_config::{self, NamedPaths};
use glocal_core::limits::CONFIG_BYTES_MAX;
use glocal_core::name::TenantId;
use glocal_core::text::hex;
use glocal_protocol::backup::{Inventory, StoredTenant};
use glocal_store::{Keys, Local, TenantState};

use crate::context::Context;
use crate::start::stored;

pub use glocal_store::{StoreError, verify_export};

/// Lists the files and the tenants of this broker.
pub(super) async fn inventory(context: &Context) -> Result<Inventory, StoreError> {
    let config = context.config();
    let failed = |error: std::io::Error| StoreError::Command(error.to_string());
    let file = absolute(&config.file).map_err(failed)?;
    let NamedPaths { paths, outside } = configured_paths(&config.file, &context.reloader.overrides)?;
    let paths = paths.into_iter().map(|(key, path)| absolute(path).map(|path| (key, path)));
    let tenants = context.streams.store().tenant_states().await?.into_iter().map(|(tenant, standing)| StoredTenant {
        tenant: tenant.to_string(),
        generation: standing.generation,
        closed: standing.is_closed,
        has_rows: standing.has_rows,
    });
    let trust = context.trust();
    Ok(Inventory {
        node: config.node.to_string(),
        fabric: trust.bundle().head().fabric.to_string(),
        config: file,
        paths: paths.collect::<Result<_, _>>().map_err(failed)?,
        outside,
        bundle: hex(&stored::encode(&context.reloader.holding()).map_err(failed)?),
        database: config.stream_store.as_ref().map(|store| store.url.to_string()),
        tenants: tenants.collect(),
        warnings: context.streams.warnings(&trust, None),
    })
}

/// Returns the paths that the configuration names. It reads the file as the next start would, and refuses an invalid
/// one, because a broker restored from that backup would not start.
fn configured_paths(file: &Path, overrides: &[(String, String)]) -> Result<NamedPaths, StoreError> {
    let faulty =
        |errors: glocal_config::ConfigErrors| StoreError::Command(format!("correct the configuration first: {errors}"));
    let bytes = glocal_files::read(file, CONFIG_BYTES_MAX);
    let bytes = bytes.map_err(|error| StoreError::Command(format!("{} cannot be read: {error}", file.display())))?;
    let text = glocal_settings::decode(&bytes, file).map_err(faulty)?;
    glocal_config::compile(&text, file, overrides, glocal_config::environment()).map_err(faulty)?;
    glocal_config::named(&text, file, overrides, glocal_config::environment()).map_err(faulty)
}

/// Embedded store of a stopped broker. Its threads run as the user who makes the first call. Dropping it closes the
/// files.
#[derive(Debug)]
pub struct OfflineStore(Local);

impl OfflineStore {
    /// Returns the store in `state_dir`, without I/O. The caller must hold the lock of that directory.
    #[must_use]
    pub fn new(state_dir: &Path, key_file: &Path) -> Self {
        Self(Local::new(state_dir, key_file))
    }

    /// Imports the export of a tenant, unless an interrupted restore has done so.
    ///
    /// # Errors
    /// The export is refused, or the store cannot be written.
    pub fn import(&self, stored: &StoredTenant, key: &Keys, input: &mut dyn Read) -> Result<(), StoreError> {
        let (tenant, standing) = parse(stored)?;
        self.0.blocking()?.restore_rows(&tenant, standing, key, input)
    }

    /// Restores the state that a tenant's export lacks, such as that it was closed or erased.
    ///
    /// # Errors
    /// The store cannot be written.
    pub fn complete(&self, stored: &StoredTenant) -> Result<(), StoreError> {
        let (tenant, standing) = parse(stored)?;
        self.0.blocking()?.restore_state(&tenant, standing)
    }
}

fn parse(stored: &StoredTenant) -> Result<(TenantId, TenantState), StoreError> {
    let tenant = TenantId::parse(&stored.tenant).map_err(|error| StoreError::Command(error.to_string()))?;
    Ok((tenant, TenantState { generation: stored.generation, is_closed: stored.closed, has_rows: stored.has_rows }))
}
