//! Reports the progress of `glocal fabric rekey`, as text and as JSON: which brokers and clients still depend on the
//! old keys.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use glocal_controller::issuer::{MissingStep, Straggler};
use glocal_core::name::TenantId;
use glocal_core::time::UnixTime;
use glocal_fabric::inspect::date;
use glocal_fabric::plan::TenantPlan;
use glocal_fabric::rekey::{Phase, ROOT_KEY, Rekey};
use glocal_fabric::words::{join, join_first_few};
use serde_json::{Value, json};

use super::contexts::Contexts;
use crate::shared::control::controller::Control;
use crate::shared::terminal::failure::with_hint;
use crate::shared::terminal::output::{self, counted};

/// Timeout for the brokers that are about to renew.
const BROKERS_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(super) struct Report {
    rekey: Rekey,
    stragglers: Vec<Straggler>,
    contexts: Contexts,
    directory: PathBuf,
    has_root_key: bool,
    /// Tenants whose clients never call the controller.
    with_own_ca: Vec<TenantId>,
}

impl Report {
    pub(super) fn of(control: &Control, rekey: Rekey) -> anyhow::Result<Self> {
        let stragglers = control.installation.as_owner(|| control.decide(|issuer| Ok(issuer.stragglers(&rekey)?)))?;
        let tenants = control.installation.as_owner(|| Ok(control.directory.applied()?.tenants))?;
        let with_own_ca = tenants.into_iter().filter(TenantPlan::has_own_ca).map(|tenant| tenant.id).collect();
        let has_root_key = control.directory.path(ROOT_KEY).exists();
        Ok(Self {
            rekey,
            stragglers,
            contexts: Contexts::default(),
            directory: control.directory.path(""),
            has_root_key,
            with_own_ca,
        })
    }

    /// Same as [`Self::of`], but first waits briefly for connected brokers to switch to the new keys.
    pub(super) fn after_change(control: &Control, rekey: Rekey, contexts: Contexts) -> anyhow::Result<Self> {
        let deadline = Instant::now() + BROKERS_TIMEOUT;
        loop {
            let report = Self::of(control, rekey.clone())?;
            let awaits_broker = report
                .stragglers
                .iter()
                .any(|straggler| !straggler.is_agent && straggler.missing_step <= MissingStep::Root);
            if !awaits_broker
                || !rekey.is_in_progress()
                || !control.installation.is_running()
                || Instant::now() > deadline
            {
                return Ok(Self { contexts, ..report });
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Fails if ending the overlap would lock out any broker or client.
    pub(super) fn ensure_no_stragglers(&self) -> anyhow::Result<()> {
        if self.stragglers.is_empty() {
            return Ok(());
        }
        let error = anyhow::anyhow!("the old CAs stay, because these have not followed the rekey: {}", self.names());
        Err(with_hint(error, "'glocal fabric rekey --status' says what each needs; --force finishes anyway"))
    }

    /// Prints the state, with a row for each broker or client that has not switched to the new keys.
    pub(super) fn print(&self, json: bool) -> anyhow::Result<ExitCode> {
        output::print(json, &self.document(), |out| {
            out.line(&self.headline())?;
            out.lines(self.own_ca_advice())?;
            if self.stragglers.is_empty() {
                return out.line(&self.next_step());
            }
            let row = |straggler: &Straggler| {
                let seen = straggler.last_seen.map_or_else(|| "never".to_owned(), date);
                vec![straggler.name.clone(), kind(straggler).to_owned(), seen, remedy(straggler).to_owned()]
            };
            out.table(&["NAME", "KIND", "LAST SEEN", "NEEDS"], &self.stragglers.iter().map(row).collect::<Vec<_>>())
        })
    }

    /// Returns the lines after a step of the rekey.
    pub(super) fn lines(&self) -> Vec<String> {
        let mut lines = vec![self.headline()];
        if self.rekey.is_in_progress() {
            lines.extend(self.replaced_key_paths().map(|key| format!("replaced {}", key.display())));
            lines.push("tokens from before the rekey have ended".to_owned());
        }
        let Contexts { replaced, needing_tokens: ended } = &self.contexts;
        lines.extend(replaced.iter().map(|name| format!("replaced the key of context '{name}'")));
        if !ended.is_empty() {
            lines.push(format!(
                "these contexts have their keys on this machine, and need new tokens: {}",
                join(ended.iter())
            ));
        }
        if self.rekey.replaces_root {
            lines.push(self.single_root_advice().to_owned());
        }
        if self.rekey.replaces_root && self.has_root_key {
            lines
                .push(format!("move the new root's key, {}, to a safe place", self.directory.join(ROOT_KEY).display()));
        }
        lines.extend(self.own_ca_advice());
        lines.push(self.next_step());
        lines.push("make a backup now: earlier ones lack the new keys".to_owned());
        lines
    }

    pub(super) fn document(&self) -> Value {
        let entry = |straggler: &Straggler| {
            let needs = match straggler.missing_step {
                MissingStep::Renewal => "renewal",
                MissingStep::Root => "root",
                MissingStep::Files => "files",
                MissingStep::Token => "token",
            };
            let last_seen = straggler.last_seen.map(date);
            json!({"name": straggler.name, "kind": kind(straggler), "needs": needs, "last_seen": last_seen})
        };
        json!({
            "state": if self.rekey.is_in_progress() { "overlap" } else { "finished" },
            "epoch": self.rekey.epoch,
            "root": self.rekey.replaces_root,
            "began": date(UnixTime(self.rekey.began)),
            "behind": self.stragglers.iter().map(entry).collect::<Vec<_>>(),
            "tenants_with_own_ca": self.with_own_ca.iter().map(TenantId::as_str).collect::<Vec<_>>(),
            "replaced_keys": self.replaced_key_paths().collect::<Vec<_>>(),
            "replaced_contexts": self.contexts.replaced,
            "ended_contexts": self.contexts.needing_tokens,
        })
    }

    fn single_root_advice(&self) -> &'static str {
        if self.rekey.is_in_progress() {
            "a device with room for only one root keeps the old one until --finish, and needs the new one right after it"
        } else {
            "a device with room for only one root needs the new one now"
        }
    }

    /// Returns a line about the tenants with their own CA, whose clients need the new root but cannot be listed.
    fn own_ca_advice(&self) -> Option<String> {
        if !self.rekey.replaces_root || self.with_own_ca.is_empty() {
            return None;
        }
        let root = self.directory.join("root/root.pem");
        let tenants = join_first_few(self.with_own_ca.iter());
        Some(format!("the clients of {tenants} have their own CA and are not listed; give them {}", root.display()))
    }

    fn replaced_key_paths(&self) -> impl Iterator<Item = PathBuf> {
        self.rekey.replaced.iter().map(|key| self.directory.join(key))
    }

    fn headline(&self) -> String {
        let Rekey { epoch, phase, replaces_root, began, .. } = &self.rekey;
        let keys = if *replaces_root { "root and CAs" } else { "CAs" };
        let state = match phase {
            Phase::Begun => "was interrupted; 'glocal fabric rekey' continues it".to_owned(),
            Phase::Overlap => format!("is in its overlap: the old and the new {keys} are accepted"),
            Phase::Finished => format!("has finished: only the new {keys} are accepted"),
        };
        format!("the rekey of {} (epoch {epoch}) {state}", date(UnixTime(*began)))
    }

    fn next_step(&self) -> String {
        match (self.stragglers.len(), self.rekey.is_in_progress()) {
            (0, true) => {
                "everybody has followed; 'glocal fabric rekey --finish' ends the old CAs. Before that, copy the \
                 folders of 'glocal enrol' to their devices, and restart programs that read their files only once"
                    .to_owned()
            }
            (0, false) => "everybody has followed".to_owned(),
            (count, _) => format!(
                "{} behind: {}; 'glocal fabric rekey --status' says what each needs",
                counted(count, "machine"),
                self.names()
            ),
        }
    }

    fn names(&self) -> String {
        join_first_few(self.stragglers.iter().map(|straggler| &straggler.name))
    }
}

const fn kind(straggler: &Straggler) -> &'static str {
    if straggler.is_agent { "client" } else { "broker" }
}

const fn remedy(straggler: &Straggler) -> &'static str {
    match (straggler.missing_step, straggler.is_agent) {
        (MissingStep::Renewal, true) => {
            "a renewal: 'glocal renew', or within an hour by itself; for a device of a list, 'glocal enrol'"
        }
        (MissingStep::Root, true) => "the new root: 'glocal renew --force' of this release, with a writable root.pem",
        (MissingStep::Renewal | MissingStep::Root, false) => "a call to the controller, with this release",
        (MissingStep::Files, true) => "its new files from fabric/agents, and then 'glocal renew --force'",
        (MissingStep::Files, false) => "its new files from fabric/nodes",
        (MissingStep::Token, _) => "a new token, because its key is not on record",
    }
}
