//! Shared code of the commands that change a running fabric. These commands run on the machine of the *controller*, the
//! broker that manages the fabric. They sign the change there, and wait for the brokers to fetch it.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use glocal_controller::Directory;
use glocal_controller::directory::{Change, ChangeError, Changed, DirectoryLock};
use glocal_controller::edit::Draft;
use glocal_controller::issuer::Issuer;
use glocal_core::limits::PEM_BYTES_MAX;
use glocal_core::name::TenantId;
use glocal_fabric::apply::now;
use glocal_fabric::safeguard::Consent;
use glocal_fabric::words::{join, join_first_few};
use glocal_fabric::{Action, ApplyError, Plan, pki, risks};
use glocal_protocol::Request;
use glocal_protocol::bundle::ReloadReport;
use glocal_protocol::revision::Revision;
use glocal_protocol::status::Status;
use serde_json::Value;

use super::consent;
use crate::shared::machine::installation::{DirArgs, Installation};
use crate::shared::machine::socket;
use crate::shared::terminal::failure::{usage, with_hint};
use crate::shared::terminal::input::require_consent;
use crate::shared::terminal::output::complain;
use crate::shared::terminal::units;

mod release;
mod spread;

pub(crate) use spread::Rollout;

/// Time after which a command explains that it is waiting for the controller. Shorter waits need no note.
const SETTLING_NOTE_DELAY: Duration = Duration::from_secs(2);

/// Longest wait for the brokers, without `--wait`.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between checks of whether the controller or the brokers have a change.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Flags of all commands that change a running fabric.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct ChangeArgs {
    #[command(flatten)]
    pub(crate) installation: DirArgs,
    /// Private key of the root, if you have taken it offline. Only a new region, 'fabric renew-ca' and 'fabric rekey'
    /// need it.
    #[arg(long, value_name = "FILE")]
    root_key: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) wait: WaitArgs,
}

/// The flag of all commands that change the bundle.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub(crate) struct WaitArgs {
    /// Waits until every broker has the change, and fails after this time; 1m without a value.
    #[arg(long, value_name = "DURATION", num_args = 0..=1, default_missing_value = "1m", value_parser = units::seconds)]
    pub(crate) wait: Option<Duration>,
}

impl WaitArgs {
    /// Refuses the flag for a command that sends no change to the brokers.
    pub(crate) fn refuse(self) -> anyhow::Result<()> {
        if self.wait.is_none() {
            return Ok(());
        }
        Err(usage("--wait has no effect, because this command sends no change to the brokers", "leave it out"))
    }

    /// Fails if `--wait` is given and some brokers lack the change.
    pub(crate) fn require(self, version: u64, lacking: &[String], hint: &str) -> anyhow::Result<()> {
        if self.wait.is_none() || lacking.is_empty() {
            return Ok(());
        }
        let error =
            anyhow::anyhow!("bundle {} is signed, but {} did not confirm it", Revision(version), lacking.join(", "));
        Err(with_hint(error, hint))
    }
}

/// The controller of this machine.
pub(crate) struct Control {
    pub(crate) installation: Installation,
    pub(crate) directory: Directory,
    root_key: Option<Vec<u8>>,
    wait: WaitArgs,
    consent: Consent,
}

impl ChangeArgs {
    /// Returns the defaults for a directory.
    pub(crate) fn at(installation: DirArgs) -> Self {
        Self { installation, ..Self::default() }
    }

    /// Returns the controller, or a usage error if this machine has none.
    pub(crate) fn control(&self) -> anyhow::Result<Control> {
        let control = self.control_of_rekey()?;
        control.check_root_key(self.root_key.as_deref())?;
        Ok(control)
    }

    /// Like [`Self::control`], but does not check the root's key, because a repeated rekey command still passes the old
    /// root's key.
    pub(crate) fn control_of_rekey(&self) -> anyhow::Result<Control> {
        let control = self.control_at(self.installation.installation()?)?;
        if control.directory.exists() {
            return Ok(control);
        }
        Err(usage(
            format!("there is no controller in '{}'", control.installation.dir.display()),
            "only the operator can do this, on the controller's machine: with sudo for the service, otherwise perhaps with --dir",
        ))
    }

    /// Returns the controller in a directory, which need not exist yet.
    pub(crate) fn control_at(&self, installation: Installation) -> anyhow::Result<Control> {
        let read = |path: &PathBuf| {
            let key = glocal_fabric::files::read_existing(path, PEM_BYTES_MAX);
            key.with_context(|| format!("--root-key: cannot read '{}'", path.display()))
        };
        let root_key = self.root_key.as_ref().map(read).transpose()?;
        Ok(Control {
            directory: installation.directory(),
            installation,
            root_key,
            wait: self.wait,
            consent: Consent::default(),
        })
    }
}

impl Control {
    /// Sets the hazards that the user has accepted for subsequent changes.
    pub(crate) fn with(self, consent: Consent) -> Self {
        Self { consent, ..self }
    }

    /// Returns the value of `--wait`.
    pub(crate) const fn wait(&self) -> Option<Duration> {
        self.wait.wait
    }

    /// Returns a change that alters nothing yet.
    pub(crate) fn change(&self) -> Change {
        let (root_key, consent) = (self.root_key.clone(), self.consent.clone());
        Change { root_key, consent, ..Change::default() }
    }

    fn check_root_key(&self, file: Option<&Path>) -> anyhow::Result<()> {
        let (Some(file), Some(pem)) = (file, &self.root_key) else { return Ok(()) };
        let key = pki::key_from_pem(pem).with_context(|| format!("--root-key: '{}'", file.display()))?;
        let roots = glocal_fabric::key_files::read_certificates(&self.directory.path("root/root.pem"))?;
        let fits = roots.iter().any(|root| pki::key_matches(&key, root));
        anyhow::ensure!(fits, "--root-key: '{}' is not the key of this fabric's root", file.display());
        Ok(())
    }

    /// Locks the controller's directory against other changes. If the controller has just started, first waits until it
    /// has the newest bundle.
    pub(crate) fn turn(&self) -> anyhow::Result<DirectoryLock<'_>> {
        let is_settling = || {
            socket::ask(&self.installation.socket(), &Request::Status(None)).is_ok_and(|status: Status| status.settling)
        };
        let began = Instant::now();
        let mut has_printed_note = false;
        while is_settling() {
            if !has_printed_note && began.elapsed() > SETTLING_NOTE_DELAY {
                complain("note", "the controller has just started, and waits up to a minute for a neighbour's bundle");
                has_printed_note = true;
            }
            std::thread::sleep(POLL_INTERVAL * 4);
        }
        Ok(self.directory.lock_for_change()?)
    }

    /// Edits the plan, and applies it.
    pub(crate) fn edit(&self, edit: impl FnOnce(&mut Draft) -> anyhow::Result<()>) -> anyhow::Result<Changed> {
        let turn = self.turn()?;
        let mut draft = turn.draft().map_err(advised)?;
        edit(&mut draft)?;
        let text = draft.text();
        self.check_release(&text)?;
        turn.apply(Change { plan: Some(text), ..self.change() }).map_err(advised)
    }

    /// Fails unless the user accepts the [risks] of an edit of the plan. Changes nothing.
    pub(crate) fn confirm_edit(&self, edit: impl FnOnce(&mut Draft) -> anyhow::Result<()>) -> anyhow::Result<()> {
        let turn = self.turn()?;
        let mut draft = turn.draft().map_err(advised)?;
        edit(&mut draft)?;
        let preview = turn.preview(Change { plan: Some(draft.text()), ..self.change() }).map_err(advised)?;
        let risks = risks::of_bundles(&self.directory.bundle()?, &preview.bundle);
        // The lock is released before the prompt, because holding it would block the controller's renewals.
        drop(turn);
        require_consent(&risks, false)
    }

    /// Calls `decision` with an issuer of tokens and certificates that uses the current plan and bundle.
    pub(crate) fn decide<T>(&self, decision: impl FnOnce(Issuer<'_>) -> anyhow::Result<T>) -> anyhow::Result<T> {
        let plan = self.directory.applied()?;
        let bundle = self.directory.bundle()?;
        decision(Issuer { directory: &self.directory, plan: &plan, bundle: &bundle, now: now() })
    }

    /// Calls [`Self::spread`], and prints the result. `done` holds the lines that describe the change, and `details`
    /// holds additional JSON fields.
    pub(crate) fn conclude(
        &self,
        changed: &Changed,
        done: &[String],
        details: Value,
        json: bool,
    ) -> anyhow::Result<ExitCode> {
        self.spread(changed)?.print(changed, done, details, json)
    }

    /// Makes the controller load the changed bundle, if the controller is running.
    pub(crate) fn await_controller_with(&self, changed: &Changed) -> anyhow::Result<()> {
        if self.installation.is_running() { self.await_controller(changed.applied.bundle_version) } else { Ok(()) }
    }

    fn await_controller(&self, version: u64) -> anyhow::Result<()> {
        let deadline = Instant::now() + TIMEOUT * 3;
        loop {
            // Retry after an error, because a busy controller may miss the socket's timeout and still load the bundle.
            let report = socket::ask::<ReloadReport>(&self.installation.socket(), &Request::Reload).ok();
            let in_force = report.as_ref().map(|report| report.bundle.1);
            if in_force >= Some(version) {
                return Ok(());
            }
            if in_force.is_some() || Instant::now() > deadline {
                let refused = join(report.iter().flat_map(|report| &report.refused));
                let revision = Revision(version);
                let error =
                    anyhow::anyhow!("bundle {revision} is signed, but the controller has not taken it: {refused}");
                return Err(with_hint(error, "'glocal status' shows its state; it takes the bundle as soon as it can"));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    fn tell_remarks(&self, changed: &Changed) {
        for note in &changed.applied.notes {
            complain("note", note);
        }
        let of_plan = changed.plan.warnings.iter().map(ToString::to_string);
        for warning in of_plan.chain(changed.applied.warnings.iter().cloned()) {
            complain("warning", &warning);
        }
        for event in
            changed.events.iter().filter(|event| event.action == Action::Updated && event.path.ends_with("node.toml"))
        {
            let file = self.directory.path(&event.path);
            complain(
                "note",
                &format!(
                    "{} has changed; copy it to its broker, unless that runs from this file or has no [[edges]]",
                    file.display()
                ),
            );
        }
    }
}

/// Adds a hint to the error of a change.
pub(crate) fn advised(error: ChangeError) -> anyhow::Error {
    match error {
        ChangeError::Apply(ApplyError::NeedsRootKey(_)) => {
            with_hint(error.into(), "nothing was changed; pass the root's key with --root-key FILE")
        }
        ChangeError::Apply(ApplyError::Hazards(hazards)) => consent::refused(&hazards),
        ChangeError::Plan(_) => {
            with_hint(error.into(), "nothing was changed; line numbers refer to the plan with this change applied")
        }
        ChangeError::Apply(ApplyError::Conflicts(_)) => with_hint(error.into(), "nothing was changed"),
        ChangeError::File(_) | ChangeError::Apply(_) => {
            with_hint(error.into(), "remove the cause, and run the same command again")
        }
        other => other.into(),
    }
}

/// Returns the id of a tenant that is given by its id or its real name.
pub(crate) fn tenant_id(plan: &Plan, name: &str) -> anyhow::Result<TenantId> {
    if let Some(tenant) = plan.tenant(name) {
        return Ok(tenant.id.clone());
    }
    let known = plan.tenants.iter().map(|tenant| tenant.name.as_deref().unwrap_or(tenant.id.as_str()));
    let error = anyhow::anyhow!("there is no tenant '{name}'; the tenants are: {}", join_first_few(known));
    Err(with_hint(error, "'glocal fabric tenants' lists all"))
}

/// Resolves each name with [`tenant_id`], and removes duplicates.
pub(crate) fn tenant_ids(plan: &Plan, names: &[String]) -> anyhow::Result<Vec<TenantId>> {
    let mut seen = BTreeSet::new();
    let mut ids = names.iter().map(|name| tenant_id(plan, name.trim())).collect::<anyhow::Result<Vec<_>>>()?;
    ids.retain(|id| seen.insert(id.clone()));
    Ok(ids)
}

/// Replaces the real name of a tenant in `<tenant>/<region>/<name>` by its id.
pub(crate) fn with_tenant_id(plan: &Plan, agent: &str) -> anyhow::Result<String> {
    let [name, region, tenant] = agent.rsplitn(3, '/').collect::<Vec<_>>()[..] else {
        return Err(usage(format!("'{agent}' is not <tenant>/<region>/<name>"), "write it as acme/hq/press-7"));
    };
    Ok(format!("{}/{region}/{name}", tenant_id(plan, tenant)?))
}

#[cfg(test)]
mod tests {
    use glocal_fabric::files::FileError;

    use super::*;

    #[test]
    fn the_hint_for_the_root_key_follows_the_kind_of_error() {
        let hint = |error: ApplyError| {
            format!("{:?}", advised(error.into()).downcast_ref::<crate::shared::terminal::failure::Failure>())
        };
        let conflicts = |text: &str| vec![FileError { path: "ca.pem".into(), text: text.to_owned() }];
        assert!(hint(ApplyError::NeedsRootKey(conflicts("in other words"))).contains("--root-key"));
        assert!(!hint(ApplyError::Conflicts(conflicts("the private key of the root"))).contains("--root-key"));
    }
}
