//! First phase of applying a *plan*, the description of a fabric: compares the existing files with the plan, and makes
//! the missing ones in memory.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::{Path, PathBuf};

use glocal_core::access::bundle::Bundle;
use glocal_core::limits::{CONFIG_BYTES_MAX, PEM_BYTES_MAX};
use glocal_core::name::Label;
use glocal_core::time::UnixTime;
use glocal_files::{PUBLIC, SECRET};
use glocal_pki::Roots;
use glocal_wire::bundle::Envelope;
use rcgen::KeyPair;
use rustls_pki_types::CertificateDer;

use self::leaves::{Leaves, is_ageing};
use self::signing::EarlierBundles;
use super::{Action, Applied, Item, Options, Write};
use crate::bundle::{self, Issuers};
use crate::error::ApplyError;
use crate::files::{self, FileError};
use crate::inspect::{date, inspect};
use crate::own_ca::OwnCas;
use crate::pki::{self, Ca, LeafKind, LeafRequest, PkiError};
use crate::plan::{NodePlan, Plan};
use crate::rekey::{History, ROOT_KEY};
use crate::{key_files, node_config};

mod away;
mod costs;
mod defaults;
mod extensions;
mod guarded;
mod leaves;
mod lifted;
mod paths;
mod removals;
mod revoked;
mod sealed;
mod signing;

/// Remedy for an old certificate that the root has signed.
const RENEWAL_BY_ROOT: &str = "move it away and apply, which needs root/root.key";

const RENEWAL_OF_ENDED: &str =
    "; run 'glocal fabric renew-ca' with the root key. In a fabric without a controller, move the file away and apply";

pub(super) struct Prepared {
    pub(super) items: Vec<Item>,
    pub(super) applied: Applied,
}

/// Returns the files of the plan, or all conflicts. Without a directory, there are no existing files.
pub(super) fn prepare(
    plan: &Plan,
    out: Option<&Path>,
    options: &Options,
    now: UnixTime,
) -> Result<Prepared, ApplyError> {
    let history = out.map(|out| History::read(out, &plan.regions)).transpose()?.unwrap_or_default();
    let mut work = Work {
        plan,
        history: &history,
        out: out.unwrap_or(Path::new("")),
        found: out.is_some(),
        options,
        now,
        items: Vec::new(),
        conflicts: Vec::new(),
        needs_root_key: false,
        notes: Vec::new(),
        warnings: Vec::new(),
        leaves: Leaves::default(),
        early_keys: BTreeMap::new(),
    };
    let Some(authorities) = work.authorities()? else { return Err(work.refusal()) };
    let Some(known) = work.known(&authorities.root)? else { return Err(work.refusal()) };
    let settled = work.settled_plan(&known)?;
    let mut work = Work { plan: &settled, ..work };
    match work.files(&authorities, &known)? {
        Some(applied) if work.conflicts.is_empty() => Ok(Prepared { items: work.items, applied }),
        _ => Err(work.refusal()),
    }
}

/// State of one preparation: its inputs, and the files, conflicts and messages found so far.
struct Work<'a> {
    plan: &'a Plan,
    history: &'a History,
    out: &'a Path,
    /// True if existing files in `out` are used.
    found: bool,
    options: &'a Options,
    now: UnixTime,
    items: Vec<Item>,
    conflicts: Vec<FileError>,
    /// True if one of the conflicts is the lack of the root's private key.
    needs_root_key: bool,
    notes: Vec<String>,
    warnings: Vec<String>,
    leaves: Leaves,
    /// New private keys by path. The key of a sealed tenant's member is generated before the bundle, and its
    /// certificate is issued after the bundle.
    early_keys: BTreeMap<PathBuf, KeyPair>,
}

/// The root, and the CA of each region.
struct Authorities {
    root: Authority,
    regions: Vec<(Label, Authority)>,
}

/// The bundle of the plan, encoded and decoded.
struct Current {
    envelope: Envelope,
    bundle: Bundle,
}

/// File of the plan, with its description for the operator.
struct Planned {
    path: PathBuf,
    what: String,
}

/// A certificate, with its private key unless that is stored elsewhere.
struct Pair {
    der: CertificateDer<'static>,
    key: Option<KeyPair>,
}

/// A CA. Its private key may be stored elsewhere; then it cannot sign.
struct Authority {
    der: CertificateDer<'static>,
    ca: Option<Ca>,
    name: String,
    key_path: PathBuf,
    is_root: bool,
}

/// Reason why a certificate cannot be made: the private key of its CA is stored elsewhere.
struct MissingKey {
    text: String,
    is_of_root: bool,
}

impl Authority {
    fn roots(&self) -> Result<Roots, PkiError> {
        Roots::new(std::slice::from_ref(&self.der)).map_err(|_| PkiError::NotCa)
    }

    /// Returns the CA with its private key, or an error if the key is missing. `made` is the verb for the error text.
    fn signer(&self, made: &str) -> Result<&Ca, MissingKey> {
        let name = &self.name;
        let path = self.key_path.display();
        self.ca.as_ref().ok_or_else(|| MissingKey {
            text: format!("cannot be {made}: the private key of the {name} is needed ({path})"),
            is_of_root: self.is_root,
        })
    }
}

impl Work<'_> {
    /// Returns the error for the conflicts.
    fn refusal(self) -> ApplyError {
        if self.needs_root_key {
            ApplyError::NeedsRootKey(self.conflicts)
        } else {
            ApplyError::Conflicts(self.conflicts)
        }
    }

    /// Reads or makes all CAs. Returns `None` after a conflict.
    fn authorities(&mut self) -> Result<Option<Authorities>, ApplyError> {
        let plan = self.plan;
        let Some(root) = self.authority(&plan.fabric, None)? else { return Ok(None) };
        let mut regions = Vec::new();
        for region in &plan.regions {
            let file = PathBuf::from(format!("regions/{region}/ca.pem"));
            if self.history.next_root.is_some() && !self.out.join(&file).exists() {
                self.conflict(
                    &file,
                    "cannot be made while the root is replaced; run 'glocal fabric rekey --finish' first",
                );
                continue;
            }
            if let Some(authority) = self.authority(region, Some(&root))? {
                regions.push((region.clone(), authority));
            }
        }
        if !self.conflicts.is_empty() {
            return Ok(None);
        }
        Ok(Some(Authorities { root, regions }))
    }

    /// Reads or makes the bundle, and the files of brokers and agents. Returns `None` after a conflict about the
    /// bundle.
    fn files(&mut self, authorities: &Authorities, known: &EarlierBundles) -> Result<Option<Applied>, ApplyError> {
        let plan = self.plan;
        let Authorities { root, regions } = authorities;
        let keys = self.issuers(authorities)?;
        let Some(envelope) = self.bundle(root, &keys, known)? else { return Ok(None) };
        let bundle = bundle::verify(&envelope, &root.roots()?, self.now);
        let bundle = bundle.map_err(FileError::at(&self.out.join("bundle/bundle.glocal")))?;
        let current = Current { envelope, bundle };
        for node in plan.nodes.iter().filter(|node| !node.join) {
            if let Some((_, authority)) = regions.iter().find(|(region, _)| region == node.id.region()) {
                self.node(node, authority, root, &current)?;
            }
        }
        self.agents(regions, root, &current.bundle)?;
        self.other_leaves(regions, &current.bundle)?;
        let revocations = self.new_revocations(known.last(), &keys);
        self.check_hazards(known, &current.bundle, !revocations.is_empty())?;
        self.report_lifted(known, &current.bundle, &keys);
        self.warn_of_leaves();
        self.warn_of_extensions(known, &current.bundle);
        self.warn_of_own_cas_in_outage(&current.bundle);
        let count = |action| self.items.iter().filter(|item| item.action() == action).count();
        let homes = plan.tenants.iter().filter_map(|tenant| Some((tenant.id.clone(), tenant.streams.clone()?.home)));
        Ok(Some(Applied {
            made: count(Action::Made),
            kept: count(Action::Kept),
            updated: count(Action::Updated),
            bundle_epoch: self.history.epoch(),
            bundle_version: current.bundle.head().version,
            bundle_expires: current.bundle.head().expires,
            notes: std::mem::take(&mut self.notes),
            warnings: std::mem::take(&mut self.warnings),
            revocations,
            resigner: plan.resigner.clone(),
            homes: homes.collect(),
        }))
    }

    /// Returns the keys of the region CAs, and reads the own CAs of tenants.
    fn issuers(&self, Authorities { root, regions }: &Authorities) -> Result<Issuers, ApplyError> {
        let with_key = |der: &CertificateDer<'static>| Ok((pki::key_id(der)?, der.clone()));
        let accepted = |(region, authority): &(Label, Authority)| {
            let cas = self.history.overlapping_ca(region).into_iter().chain([&authority.der]);
            Ok((region.clone(), cas.map(with_key).collect::<Result<_, PkiError>>()?))
        };
        let regions = regions.iter().map(accepted).collect::<Result<BTreeMap<_, Vec<_>>, PkiError>>()?;
        let roots = self.history.roots_of_agents(&root.der);
        let roots = roots.iter().map(|root| pki::key_id(root)).collect::<Result<Vec<_>, _>>()?;
        let mut of_fabric = roots.clone();
        of_fabric.extend(regions.values().flatten().map(|(key, _)| *key));
        let own = OwnCas::read(self.plan, &of_fabric).map_err(ApplyError::Conflicts)?;
        Ok(Issuers { epoch: self.history.epoch(), roots, regions, own })
    }

    /// Warns once two thirds of the lifetime have passed, for a certificate that `--renew` does not cover.
    fn warn_of_age(&mut self, path: &Path, der: &CertificateDer<'_>, remedy: &str) -> Result<(), ApplyError> {
        let certificate = inspect(der)?;
        self.warn_of_expiry_in_outage(&path.display().to_string(), certificate.not_after);
        // A controller warns of these certificates in its status.
        if self.options.running.is_some() {
            return Ok(());
        }
        if is_ageing(certificate.not_before, certificate.not_after, self.now) {
            self.warnings.push(format!("{}: expires at {}; {remedy}", path.display(), date(certificate.not_after)));
        }
        Ok(())
    }

    /// Reads or makes the root, or the CA of a region below it.
    fn authority(&mut self, label: &Label, root: Option<&Authority>) -> Result<Option<Authority>, ApplyError> {
        let (stem, name, subject) = match root {
            None => ("root/root".to_owned(), format!("root of fabric '{label}'"), format!("{label} root")),
            Some(_) => (format!("regions/{label}/ca"), format!("CA of region '{label}'"), format!("{label} CA")),
        };
        let now = self.now;
        let key_path = PathBuf::from(format!("{stem}.key"));
        let pair = self.pair(
            Planned { path: format!("{stem}.pem").into(), what: name.clone() },
            Planned { path: key_path.clone(), what: format!("private key of the {name}") },
            |der| check_authority(der, &subject, root.map_or(der, |root| &root.der), now),
            root.map(|root| root.signer("made")).transpose(),
            pki::new_key,
            |root, key| Ok(vec![pki::make_ca(label, root, key, now)?]),
        )?;
        let Some(Pair { der, key }) = pair else { return Ok(None) };
        let remedy = if root.is_some() {
            RENEWAL_BY_ROOT
        } else {
            "give the fabric a controller, and run 'glocal fabric rekey --root' before then"
        };
        self.warn_of_age(Path::new(&format!("{stem}.pem")), &der, remedy)?;
        let file = self.read(Path::new(&format!("{stem}.pem")), PEM_BYTES_MAX)?;
        let in_file = file.map(|pem| pki::certificates(&pem)).transpose()?.unwrap_or_default();
        let ca = key.map(|key| Ca::new(der.clone(), key)).transpose()?;
        let ca = ca.map(|ca| ca.with_cross_signed(in_file, &self.history.links));
        Ok(Some(Authority { der, ca, name, key_path: self.out.join(key_path), is_root: root.is_none() }))
    }

    /// Keeps or makes a certificate and its private key. The key may be stored elsewhere. Returns `None` after a
    /// conflict.
    fn pair<S>(
        &mut self,
        certificate_file: Planned,
        key_file: Planned,
        check: impl FnOnce(&CertificateDer<'static>) -> Result<(), String>,
        signer: Result<S, MissingKey>,
        new_key: fn() -> Result<KeyPair, PkiError>,
        make: impl FnOnce(S, &KeyPair) -> Result<Vec<CertificateDer<'static>>, PkiError>,
    ) -> Result<Option<Pair>, ApplyError> {
        let Planned { path: pem_path, what } = certificate_file;
        let Planned { path: key_path, what: key_what } = key_file;
        let before = self.conflicts.len();
        let found = self.certificate(&pem_path)?;
        let key = self.key(&key_path);
        if self.conflicts.len() > before {
            return Ok(None);
        }
        if key.is_some() {
            self.keep(key_path.clone(), key_what.clone());
        }
        if let Some(der) = found {
            if let Err(text) = check(&der) {
                return self.refuse(&pem_path, text);
            }
            if key.as_ref().is_some_and(|key| !pki::key_matches(key, &der)) {
                return self.refuse(&key_path, PkiError::Mismatch);
            }
            self.keep(pem_path, what);
            return Ok(Some(Pair { der, key }));
        }

        // A missing key of the CA is a conflict only now that a certificate must be made.
        let signer = match signer {
            Ok(signer) => signer,
            Err(MissingKey { text, is_of_root }) => {
                self.needs_root_key |= is_of_root;
                return self.refuse(&pem_path, text);
            }
        };
        let key = match key {
            Some(key) => key,
            None => {
                let key = match self.early_keys.remove(&key_path) {
                    Some(key) => key,
                    None => new_key()?,
                };
                self.put(key_path, key_what, None, key.serialize_pem().into_bytes(), SECRET);
                key
            }
        };
        let chain = make(signer, &key)?;
        let pem: String = chain.iter().map(|der| pki::to_pem(der)).collect();
        self.put(pem_path, what, None, pem.into_bytes(), PUBLIC);
        Ok(chain.into_iter().next().map(|der| Pair { der, key: Some(key) }))
    }

    fn node(&mut self, node: &NodePlan, ca: &Authority, root: &Authority, current: &Current) -> Result<(), ApplyError> {
        let directory = PathBuf::from("nodes").join(node.directory());
        let request = LeafRequest {
            tenant: self.plan.operator.clone(),
            region: node.id.region().clone(),
            agent: node.id.agent().clone(),
            kind: self.plan.leaf_kind(node),
            days: self.plan.leaf_days,
        };
        let what = format!("broker {}", node.id);
        self.leaf(["node.pem", "node.key"].map(|name| directory.join(name)), &what, &request, ca, &current.bundle)?;
        self.root_certificates(&directory, &self.history.roots_of_brokers(&root.der))?;
        self.narrowed(directory.join("bundle.glocal"), &node.id, &current.envelope, root)?;
        if self.plan.resigner.as_ref() == Some(&node.id) {
            let files = [node_config::SIGNING_CERTIFICATE, node_config::SIGNING_KEY].map(|name| directory.join(name));
            self.bundle_key(root, files, &format!("key of {node} for the renewal of bundles", node = node.id))?;
        }
        // An apply never writes the configuration of the controller, or of a broker that has joined.
        if node.is_controller() {
            return Ok(());
        }
        self.configuration(directory.join("node.toml"), format!("configuration of {what}"), node)
    }

    /// Replaces a configuration unless a user has edited it.
    fn configuration(&mut self, path: PathBuf, what: String, node: &NodePlan) -> Result<(), ApplyError> {
        let text = node_config::render(self.plan, node);
        let existing = self.read(&path, CONFIG_BYTES_MAX)?;
        let Some(bytes) = &existing else {
            self.put(path, what, None, text.into_bytes(), PUBLIC);
            return Ok(());
        };
        // A different encoding or line ending does not count as an edit. A file that is not text does.
        let old = glocal_core::text::decode(bytes).map(|decoded| decoded.text).unwrap_or_default();
        if let Err(newer) = node_config::check_format(&old) {
            self.conflict(&path, files::too_new(newer));
            return Ok(());
        }
        if old == text {
            self.keep(path, what);
        } else if node_config::is_as_written(&old) {
            self.put(path, what, existing, text.into_bytes(), PUBLIC);
        } else {
            if let Some(note) = node_config::missing_settings_note(&old, &text) {
                self.notes.push(format!("{}: {note}", self.out.join(&path).display()));
            }
            self.keep(path, format!("{what}, changed by hand"));
        }
        Ok(())
    }

    fn agents(&mut self, regions: &[(Label, Authority)], root: &Authority, bundle: &Bundle) -> Result<(), ApplyError> {
        let plan = self.plan;
        let mut tenants = std::collections::BTreeSet::new();
        for agent in &plan.agents {
            let Some((_, ca)) = regions.iter().find(|(region, _)| *region == agent.region) else { continue };
            let directory = PathBuf::from("agents").join(agent.tenant.as_str());
            if tenants.insert(agent.tenant.clone()) {
                self.root_certificates(&directory, &self.history.roots_of_agents(&root.der))?;
            }
            let stem = format!("{}@{}", agent.name, agent.region);
            let request = LeafRequest {
                tenant: agent.tenant.clone(),
                region: agent.region.clone(),
                agent: agent.name.clone(),
                kind: LeafKind::Agent,
                days: plan.leaf_days,
            };
            let what = format!("client {stem} of tenant '{}'", agent.tenant);
            self.leaf(
                ["pem", "key"].map(|kind| directory.join(format!("{stem}.{kind}"))),
                &what,
                &request,
                ca,
                bundle,
            )?;
        }
        Ok(())
    }

    /// Keeps or makes a file with these roots.
    fn root_certificates(&mut self, directory: &Path, roots: &[CertificateDer<'_>]) -> Result<(), ApplyError> {
        let path = directory.join("root.pem");
        let pem = pki::all_to_pem(roots).into_bytes();
        let existing = self.read(&path, PEM_BYTES_MAX.max(pem.len()))?;
        // Editors and version control change line ends and encodings, which every reader of the file accepts.
        let is_same = |bytes: &[u8]| pki::certificates(bytes).is_ok_and(|found| found == roots);
        let what = "root certificate".to_owned();
        match existing {
            None => self.put(path, what, None, pem, PUBLIC),
            Some(bytes) if is_same(&bytes) => self.keep(path, what),
            Some(_) => {
                self.conflict(&path, "differs from the plan; move it away, and it will be written again");
            }
        }
        Ok(())
    }

    /// Reads the first certificate of a file.
    fn certificate(&mut self, path: &Path) -> Result<Option<CertificateDer<'static>>, ApplyError> {
        let Some(pem) = self.read(path, PEM_BYTES_MAX)? else { return Ok(None) };
        match pki::certificates(&pem) {
            Ok(chain) => Ok(chain.into_iter().next()),
            Err(error) => self.refuse(path, error),
        }
    }

    fn key(&mut self, path: &Path) -> Option<KeyPair> {
        // While the root is being replaced, the key file belongs to the next root.
        if !self.found || (path == Path::new(ROOT_KEY) && self.history.next_root.is_some()) {
            return None;
        }
        let given = self.options.running.as_ref().and_then(|running| running.root_key.as_ref());
        let read = match given {
            Some(pem) if path == Path::new(ROOT_KEY) => {
                pki::key_from_pem(pem).map(Some).map_err(FileError::at(Path::new("--root-key")))
            }
            _ => key_files::read_private_key(&self.out.join(path)),
        };
        match read {
            Ok(key) => key,
            Err(conflict) => {
                self.conflicts.push(conflict);
                None
            }
        }
    }

    fn read(&self, path: &Path, limit: usize) -> Result<Option<Vec<u8>>, ApplyError> {
        if !self.found {
            return Ok(None);
        }
        let path = self.out.join(path);
        Ok(files::read(&path, limit).map_err(FileError::at(&path))?)
    }

    fn conflict(&mut self, path: &Path, problem: impl Display) {
        self.conflicts.push(FileError::at(&self.out.join(path))(problem));
    }

    /// Adds a conflict. Returns `None`, because the file cannot be used.
    fn refuse<T>(&mut self, path: &Path, problem: impl Display) -> Result<Option<T>, ApplyError> {
        self.conflict(path, problem);
        Ok(None)
    }

    fn keep(&mut self, path: PathBuf, what: String) {
        self.items.push(Item { path, what, write: None });
    }

    /// Schedules a file to be written, unless its `existing` contents already equal `bytes`.
    fn put(&mut self, path: PathBuf, what: String, existing: Option<Vec<u8>>, bytes: Vec<u8>, mode: u32) {
        let is_kept = existing.as_ref() == Some(&bytes);
        let write = if is_kept { None } else { Some(Write { bytes, mode, replace: existing.is_some() }) };
        self.items.push(Item { path, what, write });
    }
}

fn check_authority(
    der: &CertificateDer<'_>,
    subject: &str,
    parent: &CertificateDer<'_>,
    now: UnixTime,
) -> Result<(), String> {
    let certificate = pki::parse(der).map_err(|error| error.to_string())?;
    if !certificate.is_ca() {
        return Err(PkiError::NotCa.to_string());
    }
    let name = pki::common_name(der);
    if name.as_deref() != Some(subject) {
        let found = name.as_deref().unwrap_or("nothing").escape_debug();
        return Err(format!("belongs to '{found}', but the plan needs '{subject}'"));
    }
    if !pki::is_signed_by(der, parent) {
        return Err("is not signed by root/root.pem".to_owned());
    }
    if certificate.validity().not_after.timestamp() < now.0 {
        let remedy = if der == parent { "" } else { RENEWAL_OF_ENDED };
        return Err(format!("has expired{remedy}"));
    }
    Ok(())
}
