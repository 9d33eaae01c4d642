//! Chooses the client (*agent*) with whose permissions a stream's `subject_transform` and `republish` run. Both
//! mappings use the permissions of the client that has configured them, and stop working when that client loses the
//! permissions. `gate` checks this for each message.

use glocal_core::jetstream::{ApiError, ErrorKind};
use glocal_core::name::RawFilter;

use crate::config::{Mappings, StreamConfig};
use crate::keeper::{Author, Permissions};
use crate::rows::StreamRow;

/// Returns the agent with whose permissions the mappings of a configuration will run. `old` is the stream before an
/// update.
///
/// Unchanged mappings keep their agent while it has the permissions. Otherwise, an update by a short-lived agent would
/// disable the mappings when that agent expires.
pub(in crate::keeper) fn mapping_agent(
    config: &StreamConfig,
    filters: &[RawFilter],
    old: Option<&StreamRow>,
    permissions: &dyn Permissions,
) -> Result<Option<Box<str>>, ApiError> {
    let mappings = config.mappings()?;
    if mappings.iter().next().is_none() {
        return Ok(None);
    }
    let is_unchanged = |old: &&StreamRow| old.config.mappings().is_ok_and(|old| old == mappings);
    let former = old.filter(is_unchanged).and_then(|old| old.mapped_by.clone());
    let former_permissions = former.as_deref().and_then(|name| permissions.of_agent(name));
    if former_permissions.is_some_and(|permissions| check_agent(&mappings, filters, &*permissions).is_ok()) {
        return Ok(former);
    }
    match (check_agent(&mappings, filters, permissions), permissions.author()) {
        (Ok(()), Author::Agent(name)) => Ok(Some(name.into())),
        (Err(error), _) if former.is_none() => Err(error),
        // The sender cannot take over, so the former agent stays, and the mappings resume if it regains its
        // permissions.
        _ => Ok(former),
    }
}

/// Checks that an agent may read the sources of all mappings, and write their targets.
fn check_agent(mappings: &Mappings, filters: &[RawFilter], permissions: &dyn Permissions) -> Result<(), ApiError> {
    let refusal = |lack: String| {
        let reason = format!("permission denied: 'subject_transform' or 'republish' needs the right to {lack}");
        Err(ApiError::new(ErrorKind::NotPermitted, reason))
    };
    for transform in mappings.iter() {
        if let Some(filter) =
            filters.iter().find(|filter| filter.overlaps(&transform.from) && !permissions.may_read(filter))
        {
            return refusal(format!("read '{filter}'"));
        }
        if !permissions.writes_all(&transform.to) {
            return refusal(format!("write '{}'", transform.to));
        }
    }
    Ok(())
}
