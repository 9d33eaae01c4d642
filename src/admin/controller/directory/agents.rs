//! Stores the newest certificates of each client (*agent*), in `recipients/<tenant>/<region>/<name>.pem`. Senders of
//! end-to-end encrypted messages request these certificates.
//!
//! A file has one leaf certificate for each key. Revocations do not change the file, because every lookup checks the
//! certificates against the bundle.
//!
//! The first line, `<joined or renewed> <time> <start> <end> <serial number>`, describes the first leaf, which is the
//! most recently issued one. Listing all agents therefore needs no certificate decoding. PEM parsers skip the line, and
//! older files lack it.

use std::collections::BTreeSet;
use std::fs::{DirEntry, File};
use std::io::Read as _;
use std::path::{Path, PathBuf};

use glocal_core::access::identity::{KeyId, LeafName};
use glocal_core::limits::{AGENT_KEYS_MAX, PEM_BYTES_MAX};
use glocal_core::name::{Label, NodeId, TenantId};
use glocal_core::text::{hex, parse_hex};
use glocal_core::time::UnixTime;
use glocal_enroll::Chain;
use glocal_fabric::{FileError, Plan, files, pki};

use super::{Directory, lock, tokens, write};

const RECIPIENTS: &str = "recipients";
/// Time by which a new leaf must outlast the stored one to replace it, in seconds. An agent that renews in a loop must
/// not keep the disk busy.
pub(crate) const LIFETIME_GAIN_SECONDS_MIN: i64 = 60;
/// Size of the buffer for the first line of a file, in bytes.
const FIRST_LINE_BYTES: usize = 256;
const JOINED: &str = "joined";
const RENEWED: &str = "renewed";

/// Summary of an agent's most recently issued certificate.
#[derive(Clone, Debug)]
pub(crate) struct Latest {
    /// True for a renewal, and false for an enrolment with a token.
    pub(crate) is_renewal: bool,
    /// Time at which it was issued.
    pub(crate) at: UnixTime,
    pub(crate) not_before: UnixTime,
    pub(crate) not_after: UnixTime,
    pub(crate) serial: Vec<u8>,
}

impl Latest {
    fn of(leaf: &LeafName, is_renewal: bool, at: UnixTime) -> Self {
        Self { is_renewal, at, not_before: leaf.not_before, not_after: leaf.not_after, serial: leaf.serial.clone() }
    }

    fn line(&self) -> String {
        let event = if self.is_renewal { RENEWED } else { JOINED };
        format!("{event} {} {} {} {}\n", self.at.0, self.not_before.0, self.not_after.0, hex(&self.serial))
    }

    /// Reads the first line of a file. Returns `None` if that fails in any way.
    fn read(path: &Path) -> Option<Self> {
        let mut start = [0; FIRST_LINE_BYTES];
        let length = File::open(path).ok()?.read(&mut start).ok()?;
        let (line, _) = std::str::from_utf8(start.get(..length)?).ok()?.split_once('\n')?;
        let mut words = line.split(' ');
        let event = words.next().filter(|event| [JOINED, RENEWED].contains(event))?;
        let mut time = || words.next()?.parse().ok().map(UnixTime);
        let [at, not_before, not_after] = [time()?, time()?, time()?];
        Some(Self { is_renewal: event == RENEWED, at, not_before, not_after, serial: parse_hex(words.next()?)? })
    }
}

/// Returns the summary of an agent's most recently issued certificate.
pub(crate) fn latest(directory: &Directory, tenant: &TenantId, agent: &NodeId) -> Result<Option<Latest>, FileError> {
    let path = path(directory, tenant, agent);
    if let Some(latest) = Latest::read(&path) {
        return Ok(Some(latest));
    }
    // An older file lacks the first line, so the summary is derived from its leaf.
    let Some(leaf) = read(&path)?.into_iter().next() else { return Ok(None) };
    let name = leaf.name();
    let first = leaf.key().and_then(|key| tokens::first_leaf(directory, key));
    let is_renewal = first.is_some_and(|first| first.serial != name.serial);
    Ok(Some(Latest::of(name, is_renewal, UnixTime(name.not_before.0 + pki::BACKDATE_SECONDS))))
}

/// Returns the leaves of all of an agent's keys except the latest. Most agents have only one key, so their files are
/// not decoded.
pub(crate) fn earlier_leaves(directory: &Directory, tenant: &TenantId, agent: &NodeId) -> Vec<Chain> {
    let path = path(directory, tenant, agent);
    let has_several = std::fs::read_to_string(&path).is_ok_and(|text| text.matches("-----BEGIN").count() > 1);
    let mut leaves = if has_several { read(&path).unwrap_or_default() } else { Vec::new() };
    let mut keys = std::collections::BTreeSet::from([leaves.first().and_then(Chain::key)]);
    leaves.retain(|leaf| keys.insert(leaf.key()));
    leaves
}

/// Returns an agent's leaves without their CAs: the leaves that the controller has issued, and the leaf that was
/// generated from the plan.
pub(crate) fn leaves(directory: &Directory, tenant: &TenantId, agent: &NodeId) -> Result<Vec<Chain>, FileError> {
    Ok([read(&path(directory, tenant, agent))?, read(&planned_path(directory, tenant, agent))?].concat())
}

/// Returns the key that was generated for an agent from the plan.
pub(crate) fn planned_key(directory: &Directory, tenant: &TenantId, agent: &NodeId) -> Option<KeyId> {
    read(&planned_path(directory, tenant, agent)).ok()?.first()?.key()
}

/// Stores a certificate. If the agent has too many keys, drops the key whose certificate expires first.
pub(crate) fn store_certificate(
    directory: &Directory,
    tenant: &TenantId,
    agent: &NodeId,
    new: &Chain,
    is_renewal: bool,
    now: UnixTime,
) -> Result<(), FileError> {
    let _turn = lock(&directory.path(RECIPIENTS), ".lock")?;
    let path = path(directory, tenant, agent);
    // A damaged file is replaced, so a renewal repairs it.
    let mut leaves = read(&path).unwrap_or_default();
    // A later expiry is not enough to keep the stored leaf. If the clock was ahead when it was issued, the leaf is not
    // valid yet. If its CA is retired, the leaf may soon be refused.
    let is_as_good = |old: &Chain| {
        new.certificates().get(1).is_none_or(|ca| pki::is_signed_by(old.leaf(), ca))
            && new.controller() == old.controller()
            && new.name().not_after.0 - old.name().not_after.0 < LIFETIME_GAIN_SECONDS_MIN
            && old.name().not_before.0 - new.name().not_before.0 < LIFETIME_GAIN_SECONDS_MIN
    };
    // The list of agents must show the first renewal, and any renewal that shortens the lifetime.
    let is_listed =
        |latest: Latest| latest.is_renewal && latest.not_after.0 - new.name().not_after.0 < LIFETIME_GAIN_SECONDS_MIN;
    let must_update_list = is_renewal && !Latest::read(&path).is_some_and(is_listed);
    if !must_update_list && leaves.iter().any(|old| old.key() == new.key() && is_as_good(old)) {
        return Ok(());
    }
    // Keep a leaf that was issued while the clock was ahead, because a later revocation must cover it.
    leaves.retain(|old| old.key() != new.key() || old.name().not_before > now);
    leaves.sort_by_key(|old| std::cmp::Reverse(old.name().not_after));
    leaves.truncate(AGENT_KEYS_MAX - 1);
    let mut text = Latest::of(new.name(), is_renewal, now).line();
    text.extend(std::iter::once(new).chain(&leaves).map(Chain::leaf_to_pem));
    write(&path, text.as_bytes())
}

/// Returns the agents with a certificate in use that is too short for the plan's `away_days`, as
/// `<tenant>/<region>/<name>`.
///
/// # Errors
/// [`FileError`] if the bundle or the file of an agent cannot be read.
pub fn short_lived(directory: &Directory, plan: &Plan, now: UnixTime) -> Result<Vec<String>, FileError> {
    let Some(away) = plan.away else { return Ok(Vec::new()) };
    let bundle = directory.bundle()?;
    let mut found = Vec::new();
    for tenant in &plan.tenants {
        for agent in tenant.regions.iter().flat_map(|region| with_stored_certificate(directory, &tenant.id, region)) {
            let revoked_before = bundle.revoked_before(&tenant.id, agent.region(), agent.agent(), false);
            let is_short = |leaf: &Chain| {
                let LeafName { not_before, not_after, .. } = *leaf.name();
                not_after > now
                    && Some(not_before) >= revoked_before
                    && away.can_expire_during_partition(not_before, not_after)
            };
            if read(&path(directory, &tenant.id, &agent))?.iter().any(is_short) {
                found.push(format!("{}/{agent}", tenant.id));
            }
        }
    }
    found.sort_unstable();
    Ok(found)
}

/// Returns the agents of a region that have a file.
pub(crate) fn with_stored_certificate(directory: &Directory, tenant: &TenantId, region: &Label) -> Vec<NodeId> {
    let entries = std::fs::read_dir(directory.path(format!("{RECIPIENTS}/{tenant}/{region}")));
    let agent = |entry: DirEntry| Label::parse(entry.file_name().to_str()?.strip_suffix(".pem")?).ok();
    entries.into_iter().flatten().flatten().filter_map(agent).map(|name| NodeId::new(region.clone(), name)).collect()
}

/// Returns the agents of these regions that have [`leaves`]. It lists the tenant's planned agents once, however many
/// regions there are.
pub(super) fn with_any_certificate(
    directory: &Directory,
    tenant: &TenantId,
    regions: &BTreeSet<&Label>,
) -> BTreeSet<NodeId> {
    if regions.is_empty() {
        return BTreeSet::new();
    }
    let place_of = |entry: DirEntry| {
        let file = entry.file_name();
        let (name, region) = file.to_str()?.strip_suffix(".pem")?.split_once('@')?;
        Some(NodeId::new(Label::parse(region).ok()?, Label::parse(name).ok()?))
    };
    let entries = std::fs::read_dir(directory.path(format!("agents/{tenant}")));
    let planned = entries.into_iter().flatten().flatten().filter_map(place_of);
    let mut known: BTreeSet<_> = planned.filter(|place| regions.contains(place.region())).collect();
    known.extend(regions.iter().flat_map(|region| with_stored_certificate(directory, tenant, region)));
    known
}

fn path(directory: &Directory, tenant: &TenantId, agent: &NodeId) -> PathBuf {
    directory.path(format!("{RECIPIENTS}/{tenant}/{agent}.pem"))
}

fn planned_path(directory: &Directory, tenant: &TenantId, agent: &NodeId) -> PathBuf {
    directory.path(format!("agents/{tenant}/{}@{}.pem", agent.agent(), agent.region()))
}

fn read(path: &Path) -> Result<Vec<Chain>, FileError> {
    let Some(text) = files::read(path, PEM_BYTES_MAX).map_err(FileError::at(path))? else { return Ok(Vec::new()) };
    let certificates = pki::certificates(&text).map_err(FileError::at(path))?;
    Ok(certificates.into_iter().filter_map(|der| Chain::new(vec![der])).collect())
}
