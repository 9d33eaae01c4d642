//! Detects that the controller's files were restored from a backup. A bundle that is made from such files could undo
//! revocations, and bring back removed tenants.
//!
//! A restore is detected in two ways. Before the controller has heard from a neighbour, the directory is a *copy*: the
//! file `stamp` no longer matches the inode and ctime of `bundle/salt`. Afterwards the directory is *outdated*: the
//! bundle in force has contents that the directory's last apply lacks.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use glocal_core::access::bundle::{Bundle, Head, Section};
use glocal_core::name::Label;
use glocal_fabric::{FileError, Plan, diff};

use super::{BUNDLE, ChangeError, Directory, DirectoryLock, PLAN, read_bundle, reports};
use crate::edit::Draft;

const STAMP: &str = "stamp";

/// Changes of the fabric that a directory has missed.
#[derive(Clone, Debug)]
pub struct Missed {
    /// The changes, in words.
    pub differences: Vec<String>,
    /// Tenants and brokers that were removed.
    pub(super) removed: Vec<String>,
    /// True if the directory is in the overlap of a rekey that has finished since.
    pub(crate) has_finished_rekey: bool,
    newest: Bundle,
}

/// Result of [`DirectoryLock::recover`], in words.
#[derive(Debug, Default)]
pub struct Recovery {
    /// Changes that the directory has missed. Empty if the plan stays as it is.
    pub changes: Vec<String>,
    /// Guesses and gaps in the new plan.
    pub to_check: Vec<String>,
    /// Brokers that have not reported since the restore, and may have further changes.
    pub unheard: Vec<String>,
}

impl DirectoryLock<'_> {
    /// Writes the [missed](Directory::missed) changes into `plan.toml`, and applies nothing.
    ///
    /// # Errors
    /// [`ChangeError`].
    pub fn recover(&self, further: Option<&Path>) -> Result<Recovery, ChangeError> {
        let directory = self.directory;
        let applied = directory.applied()?;
        if further.is_none() && directory.is_unchecked_copy_for(&applied) {
            return Err(ChangeError::Copied);
        }
        let unheard = directory.unheard(&applied).map(|node| node.id.to_string()).collect();
        let Some(missed) = directory.missed(further)? else { return Ok(Recovery { unheard, ..Recovery::default() }) };

        let text = directory.edited_text()?;
        let mut draft = Draft::new(&text, directory.parse(&text)?)?;
        let signed = read_bundle(&directory.path(BUNDLE))?;
        let recovered = draft.recover(&signed, &missed.newest, &missed.removed);
        directory.add_own_cas(&recovered.own_cas)?;
        directory.write(PLAN, &draft.text())?;

        let mut to_check = recovered.to_check;
        let lacking = missed.newest.head().sections.len() - missed.newest.sections().len();
        if lacking > 0 {
            to_check.push(format!(
                "tenants whose newest rules have not arrived ({lacking} in all): run this command again when their brokers are back"
            ));
        }
        if let Err(error) = directory.parse(&draft.text()) {
            to_check.extend(error.to_string().lines().map(str::to_owned));
        }
        let mut changes = missed.differences;
        if changes.is_empty() {
            changes.push("changes of tenants whose rules have not arrived".to_owned());
        }
        Ok(Recovery { changes, to_check, unheard })
    }
}

impl Directory {
    /// Returns true if the directory has a stamp that does not match its files, as after a restore.
    pub(super) fn is_restored(&self) -> bool {
        self.path(STAMP).exists() && !self.is_stamped()
    }

    /// Returns true if the directory was copied since it was last stamped, and other brokers may have a newer bundle.
    pub(super) fn is_unchecked_copy_for(&self, plan: &Plan) -> bool {
        let has_others = plan.nodes.iter().any(|node| node.join || reports::read(self, &node.id).is_some());
        has_others && !self.is_stamped()
    }

    /// Returns true if the directory was not copied since its last stamp.
    pub(super) fn is_stamped(&self) -> bool {
        self.text(STAMP).ok() == self.stamp()
    }

    /// Records that the directory has been checked. If it was a copy, any broker of the plan may have joined since the
    /// backup, so those without a report are marked as unknown.
    pub(crate) fn renew_stamp(&self, plan: &Plan) -> Result<(), FileError> {
        let Some(stamp) = self.stamp() else { return Ok(()) };
        if self.is_stamped() {
            return Ok(());
        }
        // The marks are written first, because the new stamp hides that the directory was copied.
        reports::mark_unknown(self, plan)?;
        self.write(STAMP, &stamp)
    }

    /// Returns the inode and ctime of `bundle/salt`. No copy tool can preserve these values, and no apply replaces the
    /// file.
    fn stamp(&self) -> Option<String> {
        let metadata = self.path("bundle/salt").metadata().ok()?;
        Some(format!("{} {} {}\n", metadata.ino(), metadata.ctime(), metadata.ctime_nsec()))
    }

    /// Returns the changes in the bundle in force, or in a `further` file, that no apply of this directory has made.
    ///
    /// # Errors
    /// [`FileError`].
    pub fn missed(&self, further: Option<&Path>) -> Result<Option<Missed>, FileError> {
        let file = self.path(BUNDLE);
        if !file.exists() {
            return Ok(None);
        }
        let own = read_bundle(&file)?;
        let mut others = Vec::new();
        for path in self.in_force_file().as_deref().into_iter().chain(further) {
            others.push(read_bundle(path)?);
        }
        let newest = others.into_iter().max_by_key(|bundle| (bundle.head().version, bundle.sections().len()));
        let Some(newest) = newest else { return Ok(None) };
        if newest.head().version < own.head().version || has_same_plan(&own, &newest) {
            return Ok(None);
        }

        // A tenant counts as removed only if the head no longer lists it. Otherwise its section has just not arrived.
        let listed = lineages(newest.head());
        let is_removed = |section: &Section| {
            newest.section(section.tenant.as_str()).is_none() && !listed.contains(&Some(section.id().lineage()))
        };
        let tenants = own.sections().filter(|section| is_removed(section)).map(|section| section.tenant.to_string());
        let brokers = own
            .head()
            .nodes
            .iter()
            .filter(|entry| newest.node(&entry.node).is_none())
            .map(|entry| entry.node.to_string());
        let removed: Vec<_> = tenants.chain(brokers).collect();
        // Without `is_removed`, a section that has not arrived would look like a removed tenant.
        let mut differences = diff::diff_of_plans(&own, &newest, is_removed);
        let unknown = count_unknown_tenants(&own, &newest);
        // The most serious differences are inserted at the front, because an error shows only the first ones.
        if unknown > 0 {
            differences
                .insert(0, format!("+ tenants whose names and rules only other brokers have ({unknown} in all)"));
        }
        for region in self.regions_without_ca(newest.head()) {
            let text = format!(
                "+ region {region}, whose CA is lost, so its brokers and clients must join again after the apply"
            );
            differences.insert(0, text);
        }
        let has_finished_rekey = self.has_finished_rekey(newest.head())?;
        if has_finished_rekey {
            differences.insert(0, "the end of the rekey, which the next apply repeats by itself".to_owned());
        }
        Ok(Some(Missed { differences, removed, has_finished_rekey, newest }))
    }

    /// Returns the regions whose first broker was added after the backup. An apply gives each of them a new CA.
    fn regions_without_ca<'h>(&self, head: &'h Head) -> BTreeSet<&'h Label> {
        let regions = head.nodes.iter().map(|entry| entry.node.region());
        regions.filter(|region| !self.path(format!("regions/{region}/ca.pem")).exists()).collect()
    }
}

impl Missed {
    /// Returns the missed changes that a plan would undo, in words.
    #[must_use]
    pub fn undone_by(&self, plan: &Plan) -> Vec<String> {
        let head = self.newest.head();
        let tenants = self.newest.sections().filter(|section| plan.tenant(section.tenant.as_str()).is_none());
        let brokers = head.nodes.iter().filter(|entry| plan.node(&entry.node).is_none());
        let edges = head.edges.iter().filter(|edge| plan.edges.iter().all(|planned| planned.name != edge.name));
        let mut undone: Vec<_> = tenants.map(|section| format!("tenant {}", section.tenant)).collect();
        undone.extend(brokers.map(|entry| format!("broker {}", entry.node)));
        undone.extend(edges.map(|edge| format!("edge {}", edge.name)));
        undone
    }
}

/// Returns true if two bundles differ only in the parts that every change preserves: revocations, and the rules of
/// administrators.
fn has_same_plan(own: &Bundle, newest: &Bundle) -> bool {
    let planned = |head: &Head| Head {
        version: 0,
        issued: own.head().issued,
        expires: own.head().expires,
        revocations: Vec::new(),
        sections: Vec::new(),
        ..head.clone()
    };
    let is_same_section = |section: &Section| {
        own.section(section.tenant.as_str()).is_some_and(|known| diff::with_kept(known, section) == *section)
    };
    planned(own.head()) == planned(newest.head())
        && lineages(own.head()) == lineages(newest.head())
        && newest.sections().all(|section| is_same_section(section))
}

/// Returns the number of new tenants whose sections have not arrived. The head does not name them.
fn count_unknown_tenants(own: &Bundle, newest: &Bundle) -> usize {
    let arrived: BTreeSet<_> = newest.sections().map(|section| Some(section.id().lineage())).collect();
    let known = &arrived | &lineages(own.head());
    lineages(newest.head()).difference(&known).flatten().count()
}

/// Returns the lineage of each section in a head. It identifies a tenant across versions, without naming it.
fn lineages(head: &Head) -> BTreeSet<Option<[u8; 8]>> {
    head.sections.iter().map(|entry| entry.id.map(|id| id.lineage())).collect()
}
