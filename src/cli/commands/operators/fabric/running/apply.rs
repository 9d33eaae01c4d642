//! `glocal fabric apply` at a controller: puts a plan into force, or only shows its changes.

use std::path::Path;
use std::process::ExitCode;

use glocal_controller::directory::plan_apply::{PlanApply, PlanApplyError};
use glocal_controller::directory::{Change, Preview};
use glocal_controller::edit::with_own_cas;
use glocal_fabric::{Options, risks};
use serde_json::json;

use super::drain::Drain;
use super::{Common, confirm};
use crate::commands::operators::fabric::caution::{warn_of_backlogs, warn_of_dependants, warn_of_single_port};
use crate::shared::control::controller::{Control, advised};
use crate::shared::terminal::failure::{usage, with_hint};
use crate::shared::terminal::input::{self, is_interactive, require_consent};
use crate::shared::terminal::output::{self, complain, note};

/// The flags that decide whether an apply proceeds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Mode {
    pub(crate) is_confirmed: bool,
    pub(crate) is_forced: bool,
    pub(crate) is_dry_run: bool,
}

/// Applies a plan to the running fabric; by default the controller's own file.
pub(crate) fn run(
    file: Option<&Path>,
    options: Options,
    Mode { is_confirmed, is_forced, is_dry_run }: Mode,
    common: &Common,
) -> anyhow::Result<ExitCode> {
    let Options { above, rotate, consent, .. } = options;
    let control = common.change.control().map_err(|error| match file {
        Some(_) => {
            usage(format!("{error}"), "pass --out DIR to write files that you copy; 'glocal init' makes a controller")
        }
        None => error,
    })?;
    let control = control.with(consent);
    let read = |file| anyhow::Ok(with_own_cas(&input::read_plan_text(file)?, file)?);
    let (given, own_cas) = file.map(read).transpose()?.unzip();
    control.installation.as_owner(|| {
        let directory = &control.directory;
        // Storing the CA files is harmless: they are named by their contents, and take effect only if a plan refers to
        // them.
        directory.add_own_cas(&own_cas.unwrap_or_default())?;
        let text = given.map_or_else(|| directory.edited_text(), Ok)?;
        let new = directory.parse(&text).map_err(advised)?;
        if !is_dry_run {
            control.check_release(&text)?;
        }
        // Take the lock once, to wait for a controller that has just started and may still receive changes that the
        // directory has missed.
        drop(control.turn()?);
        let change = Change { above: Some(above), rotate, ..control.change() };
        let apply = PlanApply::begin(directory, text, new.clone(), change).map_err(add_hint)?;
        warn_and_confirm(&control, &apply, is_confirmed || is_dry_run)?;
        let mut preview = None;
        if is_dry_run || !apply.is_repair() {
            preview = Some(apply.check(&control.turn()?).map_err(add_hint)?);
        }

        let old = apply.previous_plan().map_err(add_hint)?;
        let drain = Drain::between(&control, &old, &new, is_forced)?;
        drain.check()?;
        // A repair has no preview, and its operator has already confirmed the whole plan.
        let mut risks = Vec::new();
        if let (Some(preview), Ok(before)) = (&preview, directory.bundle()) {
            risks = risks::of_bundles(&before, &preview.bundle);
        }
        if is_dry_run && let Some(mut preview) = preview {
            let differences = apply.dry_run(&control.turn()?, &mut preview).map_err(add_hint)?;
            preview.applied.warnings.extend(risks.iter().map(|risk| format!("{risk}; the apply needs --yes")));
            return print_dry_run(&preview, &differences, common.json);
        }
        require_consent(&risks, is_confirmed)?;
        drain.run("nothing was changed")?;

        let (changed, differences) = apply.commit(&control.turn()?).map_err(add_hint)?;
        let code = control.conclude(&changed, &differences, json!({"differences": differences}), common.json)?;
        drain.confirm(&changed).map(|()| code)
    })
}

/// Warns of side effects, and asks for confirmation unless the user has already confirmed.
fn warn_and_confirm(control: &Control, apply: &PlanApply<'_>, is_confirmed: bool) -> anyhow::Result<()> {
    let PlanApply { plan: new, removals, missed, .. } = apply;
    for difference in missed.iter().flat_map(|missed| &missed.differences) {
        note(&format!("since this directory's last apply: {difference}"));
    }
    let old = control.directory.applied()?;
    warn_of_backlogs(control, &old, new);
    warn_of_dependants(control, &old, new)?;
    // A script may change the configuration after the plan, so the port needs confirmation only on a terminal.
    let asks_about_port = warn_of_single_port(control, &old, new) && is_interactive();
    if is_confirmed || (removals.is_empty() && missed.is_none() && !asks_about_port) {
        return Ok(());
    }

    let mut losses = removals.clone();
    if let Some(missed) = missed {
        note(
            "the apply keeps those of these changes that the plan has, as after 'glocal fabric recover', and undoes the others",
        );
        losses.extend(missed.undone_by(new));
    }
    confirm(&losses)
}

/// Adds a hint for the user to an error of the apply.
fn add_hint(error: PlanApplyError) -> anyhow::Error {
    match error {
        PlanApplyError::Refused(error) => advised(error),
        PlanApplyError::Overruled(_) => with_hint(
            error.into(),
            "nothing was changed; take them out of the plan, and add them with 'glocal tenant apply'",
        ),
        PlanApplyError::Unreadable(_) | PlanApplyError::ConcurrentChange => error.into(),
    }
}

fn print_dry_run(preview: &Preview, differences: &[String], json: bool) -> anyhow::Result<ExitCode> {
    let warnings = &preview.applied.warnings;
    for text in &preview.applied.notes {
        complain("note", text);
    }
    for text in warnings {
        complain("warning", text);
    }
    output::print(json, &json!({"differences": differences, "warnings": warnings}), |out| {
        out.lines(differences)?;
        out.line(if differences.is_empty() { "no difference" } else { "dry run: nothing was changed" })
    })
}
