//! `glocal tenant diff` and `apply`: check the whole file, then change the streams, and then the rules. A dry run does
//! only the check. An apply that was interrupted can be run again.

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use glocal_client::ConnectOptions;
use glocal_core::access::bundle::{Section, TenantAnswer, TenantChange, TenantRefusal};
use glocal_fabric::plan::{PartFile, parse_tenant_file};
use glocal_fabric::safeguard::Consent;
use glocal_fabric::words::join_first_few;
use glocal_fabric::{diff, risks};
use glocal_protocol::revision::Revision;
use glocal_settings::ConfigErrors;
use glocal_tenant::declared::Declared;
use glocal_tenant::purposes::PurposeScope;
use glocal_tenant::steps::{HomeState, Steps};
use serde_json::json;

use super::requests::{self, SendMode};
use super::{cautions, streams};
use crate::shared::connection::connect::connect;
use crate::shared::control::client_list::warn_of_confinement;
use crate::shared::control::controller::WaitArgs;
use crate::shared::control::desk::AdminSession;
use crate::shared::control::reach::{self, Reporter};
use crate::shared::control::safeguard;
use crate::shared::streams::home::Home;
use crate::shared::streams::{at_sites, copies};
use crate::shared::terminal::failure::with_hint;
use crate::shared::terminal::input::{read_plan_text, require_consent};
use crate::shared::terminal::output::{self, complain, escape};

/// Time in which new rules usually reach a home that is not the controller. Until then, the home cannot report which
/// sites have lost permissions.
const RULES_DELAY: Duration = Duration::from_millis(300);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    Diff,
    DryRun,
    Apply { is_confirmed: bool },
}

pub(super) struct Change<'c> {
    pub(super) options: &'c ConnectOptions,
    pub(super) timeout: Duration,
    pub(super) mode: Mode,
    pub(super) wait: WaitArgs,
    pub(super) json: bool,
    pub(super) consent: Consent,
}

/// The rules of a file, together with the current rules and the differences between them.
struct Rules<'d> {
    desk: &'d AdminSession,
    file: PartFile,
    held: TenantAnswer,
    lines: Vec<String>,
}

impl Change<'_> {
    pub(super) async fn run(&self, file: &Path) -> anyhow::Result<ExitCode> {
        let (mut part, declared) =
            parse_tenant_file(&read_plan_text(file)?, &file.display().to_string(), Declared::read)?;
        for warning in &part.warnings {
            complain("warning", &warning.to_string());
        }
        if !part.is_given && declared.is_empty() {
            let error = anyhow!("{}: the file states nothing", file.display());
            return Err(with_hint(
                error,
                "nothing was changed; to remove all rules, write the line: unlisted = \"allow\"",
            ));
        }
        // A file with only streams leaves the rules unchanged, and needs no administrator.
        let desk =
            if part.is_given { Some(AdminSession::open(self.options.clone(), self.timeout).await?) } else { None };
        let needs_home = !declared.is_empty() || !part.purposes.is_empty();
        let client = if needs_home { Some(connect(self.options.clone()).await?) } else { None };
        let home = client.map(|client| Home::new(client, self.timeout, self.json));
        let result = async {
            let streams = match &home {
                Some(home) => self.compare_streams(home, &declared, &mut part).await?,
                None => Default::default(),
            };
            let rules = match &desk {
                Some(desk) => Some(self.compare_rules(desk, part).await?),
                None => None,
            };
            let stated = rules.as_ref().map(|rules| (rules.desk, rules.file.part.rules.as_slice()));
            super::unwritable::warn(self.options, stated, home.as_ref().map(|_| &streams.1)).await;
            self.change(rules, home.as_ref(), &declared, streams).await
        };
        let result = result.await;
        if let Some(desk) = desk {
            desk.close().await;
        }
        if let Some(home) = home {
            home.client.close().await;
        }
        result
    }

    /// Returns the home's current state, and the steps that lead from it to the declared state. Also expands the file's
    /// rules by purpose, based on the result of these steps.
    async fn compare_streams(
        &self,
        home: &Home,
        declared: &Declared,
        file: &mut PartFile,
    ) -> anyhow::Result<(HomeState, Steps)> {
        let held = streams::read(home, Some(declared)).await;
        let held = cautions::explain_lock_out(self.options, self.timeout, held).await?;
        let mut steps = Steps::between(&held, declared);
        if !steps.mistakes.is_empty() {
            return Err(ConfigErrors::sorted(steps.mistakes).into());
        }
        super::quarantine::recommend(&held, declared, &steps, &file.part);
        let warnings = PurposeScope { home: &held, declared, steps: &steps }.expand(file)?;
        steps.warnings.extend(warnings);
        Ok((held, steps))
    }

    async fn compare_rules<'d>(&self, desk: &'d AdminSession, file: PartFile) -> anyhow::Result<Rules<'d>> {
        let held = desk.ask(None).await?;
        // Only the tenant's own part is compared.
        let before = Section::new(desk.tenant.clone(), [0; 32]).with_part(held.part.clone(), 0);
        let after = before.with_part(file.part.clone(), 0);
        let mut lines = Vec::new();
        diff::sections(&mut lines, &before, &after);
        cautions::warn_of_file(&file.part, &held.part);
        if self.mode != Mode::Diff && !lines.is_empty() {
            let is_outdated = file.base.is_some_and(|base| base != held.digest);
            anyhow::ensure!(!is_outdated, "refused: {}", TenantRefusal::Outdated);
            safeguard::check_request(self.options, &desk.tenant, (&held.part, &file.part), &self.consent).await?;
            cautions::check_own_permissions(self.options, &after)?;
            super::paths::check(desk, self.options, (&before, &after), &self.consent).await?;
            cautions::warn_of_closing(desk, &before, &after).await;
            super::confinement::report(desk, self.options, &before, &after).await;
        }
        Ok(Rules { desk, file, held, lines })
    }

    /// Returns the mode in which to send the steps. Fails if the home or the re-signer would refuse a part of the file.
    async fn check(
        &self,
        rules: Option<&Rules<'_>>,
        home: Option<&Home>,
        held: &HomeState,
        steps: &Steps,
    ) -> anyhow::Result<SendMode> {
        let send_mode = match home {
            Some(home) => requests::check(home, held, steps, self.mode != Mode::Diff).await?,
            None => SendMode::Together,
        };
        // If the rules are the only change, applying them checks them anyway.
        let needs_check = self.mode == Mode::DryRun || (self.mode != Mode::Diff && !steps.steps.is_empty());
        if needs_check
            && let Some(rules) = rules
            && !rules.lines.is_empty()
        {
            rules.desk.check(rules.file.part.clone()).await?;
        }
        steps.warnings.iter().for_each(|warning| complain("warning", &escape(warning.as_bytes())));
        Ok(send_mode)
    }

    async fn change(
        &self,
        rules: Option<Rules<'_>>,
        home: Option<&Home>,
        declared: &Declared,
        (held, steps): (HomeState, Steps),
    ) -> anyhow::Result<ExitCode> {
        let send_mode = self.check(rules.as_ref(), home, &held, &steps).await?;
        let mut lines: Vec<_> =
            steps.steps.iter().flat_map(|step| &step.lines).map(|line| escape(line.as_bytes())).collect();
        lines.extend(rules.iter().flat_map(|rules| rules.lines.clone()));
        let mut risks: Vec<_> = steps.steps.iter().flat_map(|step| step.losses.clone()).collect();
        risks.extend(rules.iter().flat_map(Rules::risks));
        let held_version = rules.as_ref().map(|rules| rules.held.version);
        let Mode::Apply { is_confirmed } = self.mode else {
            for risk in &risks {
                complain("warning", &format!("{risk}; the apply needs --yes"));
            }
            self.print(&lines, held_version, &[], !declared.is_empty())?;
            return Ok(if self.mode == Mode::Diff && !lines.is_empty() {
                ExitCode::FAILURE
            } else {
                ExitCode::SUCCESS
            });
        };
        require_consent(&risks, is_confirmed)?;

        // The reporter connects before the change, because the administrator may revoke itself.
        let queries_brokers = rules.as_ref().is_some_and(|rules| self.wait.wait.is_some() || !rules.lines.is_empty());
        let reporter = if queries_brokers { Reporter::open(self.options, self.wait).await? } else { None };
        if let Some(home) = home {
            requests::apply(home, &steps.steps, &send_mode).await?;
            for stream in &steps.with_new_origins {
                copies::warn_of_origins(home, stream).await;
            }
        }
        let version = match rules {
            Some(rules) => Some(rules.apply(&steps).await?),
            None => None,
        };
        let lacking = match home {
            Some(home) => self.await_sites(home, &steps.marked, version != held_version).await?,
            None => Vec::new(),
        };
        self.print(&lines, version, &lacking, !declared.is_empty())?;
        at_sites::report_lacking(&lacking, self.wait.wait.is_some())?;
        if let Some((reporter, version)) = reporter.zip(version) {
            let pending = reporter.pending(version).await;
            reach::require(self.wait, version, pending.as_deref())?;
            if let Some(pending) = pending.filter(|pending| !pending.is_empty()) {
                let names = join_first_few(pending.iter().map(|name| escape(name.as_bytes())));
                complain(
                    "warning",
                    &format!("these brokers have not confirmed the new rules, and may still use the old ones: {names}"),
                );
            }
        }
        Ok(ExitCode::SUCCESS)
    }

    /// Returns the sites that lack the settings of these streams.
    async fn await_sites(
        &self,
        home: &Home,
        streams: &[String],
        has_new_rules: bool,
    ) -> anyhow::Result<Vec<at_sites::SiteState>> {
        if has_new_rules && !streams.is_empty() {
            tokio::time::sleep(RULES_DELAY).await;
        }
        let lacking = at_sites::await_sites(home, streams, self.wait.wait, true).await;
        match lacking.context("the changes are made, but the state of the sites is not known") {
            // The new rules may have removed this client's permission for the request.
            Err(error) if self.wait.wait.is_none() => {
                complain("warning", &format!("{error:#}"));
                Ok(Vec::new())
            }
            lacking => lacking,
        }
    }

    fn print(
        &self,
        lines: &[String],
        version: Option<u64>,
        lacking: &[at_sites::SiteState],
        has_streams: bool,
    ) -> anyhow::Result<()> {
        let mut document = json!({"version": version, "differences": lines});
        if has_streams && let Some(document) = document.as_object_mut() {
            document.insert("lacking_sites".to_owned(), json!(lacking));
        }
        // The bundle's version covers only the rules, so it is not shown for a file that also has streams.
        let shown_version = if has_streams { None } else { version.map(Revision) };
        let last = match (lines.is_empty(), self.mode, shown_version) {
            (true, _, Some(version)) => Some(format!("no difference to bundle {version}")),
            (true, _, None) => Some("no difference".to_owned()),
            (false, Mode::Apply { .. }, Some(version)) => Some(format!("in force with bundle {version}")),
            (false, Mode::Apply { .. }, None) => Some("in force".to_owned()),
            (false, Mode::DryRun, _) => Some("dry run: nothing was changed".to_owned()),
            (false, Mode::Diff, _) => None,
        };
        output::print(self.json, &document, |out| out.lines(lines.iter().chain(&last))).map(drop)
    }
}

impl Rules<'_> {
    /// Applies the rules, and returns the resulting version of the bundle.
    async fn apply(self, steps: &Steps) -> anyhow::Result<u64> {
        let Self { desk, file: PartFile { base, part, .. }, held, lines } = self;
        if lines.is_empty() {
            return Ok(held.version);
        }
        let checks_fleets = part.has_fleet_rules() && part.rules != held.part.rules;
        let response = desk.ask(Some(TenantChange { base: base.unwrap_or(held.digest), part })).await;
        if response.is_err() && !steps.steps.is_empty() {
            requests::print_completed(steps.steps.iter());
        }
        let version = response?.version;
        if checks_fleets {
            match desk.clients().await {
                Some(clients) => warn_of_confinement(clients.iter(), "if these are devices, add a rule for them"),
                None if desk.is_at_controller() => {
                    complain("note", "the clients were not checked; 'glocal clients --json' marks unconfined ones");
                }
                None => {}
            }
        }
        Ok(version)
    }

    /// Describes how the file widens who may read or write.
    fn risks(&self) -> Vec<String> {
        let before = Section::new(self.desk.tenant.clone(), [0; 32]).with_part(self.held.part.clone(), 0);
        risks::of_sections(&before, &before.with_part(self.file.part.clone(), 0))
    }
}
