//! Reloads the configured bundle file, and decides whether the file counts as refused.

use glocal_os::clock::unix_now;

use crate::context::Context;
use crate::context::reloader::{Refused, Reloader};
use crate::start::older_file::{read_superseded, refusal_of_older, unreadable};
use crate::trust::{BundleFile, read_bundle_file};

/// Result of reading the file. An older file can be refused, and still supply a section that the head in force lists.
#[derive(Debug, Default)]
pub(super) struct Outcome {
    pub(super) has_changed: bool,
    /// Reason for a refusal, already counted and logged.
    pub(super) refused: Option<Refused>,
}

impl Reloader {
    /// Reads the bundle file, and applies it.
    pub(super) async fn read_bundle_file(&self, context: &Context) -> Outcome {
        let config = context.config();
        let trust = context.trust();
        let path = config.bundle.display().to_string();
        let now = unix_now();
        let mut outcome = Outcome::default();
        let refusal = match read_bundle_file(&config.bundle, trust.configured_roots(), config.bundle_min_version, now) {
            Ok(file) => {
                let complete = file.is_for(&config.node);
                match self.offer(context, file.signed.clone(), file.pieces.clone(), complete, &path).await {
                    Ok(has_changed) => outcome.has_changed = has_changed,
                    Err(refused) => outcome.refused = Some(refused),
                }
                // `offer` has already recorded its own refusal.
                if outcome.refused.is_none() { self.accept_unless_outdated(&file) } else { None }
            }
            Err(error) => {
                // A file that the current bundle supersedes is treated as outdated, not as unreadable.
                let superseded =
                    read_superseded(&config, trust.configured_roots(), &error.source, &self.holding(), now);
                match superseded {
                    Some(file) => self.accept_unless_outdated(&file),
                    None => Some(unreadable(&error)),
                }
            }
        };
        if let Some(refused) = refusal {
            self.refusals.record(&refused, &path, context.clock.now());
            outcome.refused = Some(refused);
        }
        self.refusals.set_file(&path, outcome.refused.is_some());
        outcome
    }

    /// Compares a valid file with the current bundle. Returns a refusal if the file is outdated, and otherwise records
    /// it as accepted.
    fn accept_unless_outdated(&self, file: &BundleFile) -> Option<Refused> {
        let digest = Some(file.signed.digest);
        let mut accepted = self.accepted_file.lock();
        let refused = refusal_of_older(&self.holding(), file, *accepted == digest);
        if refused.is_none() {
            *accepted = digest;
        }
        refused
    }
}
