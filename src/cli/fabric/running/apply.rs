//! `glocal fabric apply` at a controller: puts a plan into force, or only shows its changes.

use std::path::Path;
use std::process::ExitCode;

use anyhow::anyhow;
use glocal_controller::Directory;
use glocal_controller::directory::{Change, Preview};
use glocal_controller::edit::{dropped_cas, dropped_grants, removals, with_own_cas};
use glocal_core::access::bundle::Bundle;
use glocal_fabric::{Above, Options, Plan};
use serde_json::json;

use super::drain::Drain;
use super::{Common, confirm};
use crate::control::{Control, advised};
use crate::fabric::caution::{warn_of_backlogs, warn_of_dependants, warn_of_single_port};
use crate::failure::with_hint;
use crate::input::{self, is_interactive};
use crate::output::{self, complain, note};
use crate::usage;

/// The flags that decide whether an apply goes on.
#[derive(Clone, Copy, Debug)]
pub(in crate::fabric) struct Mode {
    pub(in crate::fabric) is_confirmed: bool,
    pub(in crate::fabric) is_forced: bool,
    pub(in crate::fabric) is_dry: bool,
}

/// Applies a plan to the running fabric; by default the controller's own file.
pub(in crate::fabric) fn run(
    file: Option<&Path>,
    options: Options,
    Mode { is_confirmed, is_forced, is_dry }: Mode,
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
        // These files are named by their contents, and count only if a plan names them.
        directory.add_own_cas(&own_cas.unwrap_or_default())?;
        let text = given.map_or_else(|| directory.edited_text(), Ok)?;
        let new = directory.parse(&text).map_err(advised)?;
        control.check_release(&text)?;
        // A controller that has just started may be about to learn of changes that the directory has missed.
        drop(control.turn()?);
        let lost = list_lost(directory, &new)?;
        let is_repair = caution(&control, &new, &above, &lost, is_confirmed || is_dry)?;
        let change = || Change {
            plan: Some(text.clone()),
            above: Some(above.clone()),
            rotate: rotate.clone(),
            is_repair,
            ..control.change()
        };
        // A repair may first have to finish a rekey, which a preview cannot do.
        let preview =
            if is_dry || !is_repair { Some(control.turn()?.preview(change()).map_err(advised)?) } else { None };
        preview.iter().filter(|_| !is_repair).try_for_each(refuse_overruled)?;
        // A repair repeats the removals since the backup, whose sites have been drained then.
        let old = if is_repair { new.clone() } else { directory.applied()? };
        let drain = Drain::between(&control, &old, &new, is_forced)?;
        drain.check()?;
        if !is_dry {
            drain.run("nothing was changed")?;
        }

        let turn = control.turn()?;
        anyhow::ensure!(list_lost(directory, &new)? == lost, "another command has changed the fabric meanwhile");
        let before = directory.bundle().ok();
        let beside_bundle = directory.changes_beside_bundle(&text);
        let differences = |after: &Bundle| {
            let in_bundle = before.as_ref().map(|before| glocal_fabric::diff::diff(before, after));
            [in_bundle.unwrap_or_default(), beside_bundle.clone()].concat()
        };
        if let Some(preview) = preview.filter(|_| is_dry) {
            return show(&preview, &differences(&preview.bundle), before.as_ref(), &lost, common.json);
        }
        let mut changed = turn.apply(change()).map_err(advised)?;
        let after = directory.bundle()?;
        drop(turn);
        changed.applied.warnings.extend(restart_warning(before.as_ref(), &after));
        let differences = differences(&after);
        let code = control.conclude(&changed, &differences, json!({"differences": differences}), common.json)?;
        drain.confirm(&changed).map(|()| code)
    })
}

/// Returns what the new plan removes, in words.
fn list_lost(directory: &Directory, new: &Plan) -> anyhow::Result<Vec<String>> {
    let mut lost = removals(&directory.applied()?, new);
    // The first apply may have ended before it signed a bundle.
    if let Ok(bundle) = directory.bundle() {
        lost.extend(dropped_cas(&bundle, new));
        lost.extend(dropped_grants(&bundle, new));
    }
    Ok(lost)
}

/// Warns of side effects, and asks unless the user has confirmed them. Returns true if the apply repairs a restored
/// directory.
fn caution(control: &Control, new: &Plan, above: &Above, lost: &[String], is_confirmed: bool) -> anyhow::Result<bool> {
    let further = match above {
        Above::Bundle(file) => Some(file.as_path()),
        Above::Version(_) => None,
    };
    let missed = control.directory.missed(further)?;
    for difference in missed.iter().flat_map(|missed| &missed.differences) {
        note(&format!("since this directory's last apply: {difference}"));
    }
    let old = control.directory.applied()?;
    warn_of_backlogs(control, &old, new);
    warn_of_dependants(control, &old, new)?;
    // A script may change the configuration after the plan, so only a terminal asks about the port.
    let asks_about_port = warn_of_single_port(control, &old, new) && is_interactive();
    if (!lost.is_empty() || missed.is_some() || asks_about_port) && !is_confirmed {
        if missed.is_some() {
            note(
                "the apply keeps those of these changes that the plan has, as after 'glocal fabric recover', and undoes the others",
            );
        }
        let undone = missed.as_ref().map(|missed| missed.undone_by(new)).unwrap_or_default();
        confirm(&[lost.to_vec(), undone].concat())?;
    }
    Ok(missed.is_some())
}

fn refuse_overruled(preview: &Preview) -> anyhow::Result<()> {
    if preview.overruled.is_empty() {
        return Ok(());
    }
    let error = anyhow!(
        "administrators keep the tenant's rules, so these lines would have no effect: {}",
        preview.overruled.join("; ")
    );
    Err(with_hint(error, "nothing was changed; take them out of the plan, and add them with 'glocal tenant apply'"))
}

fn restart_warning(before: Option<&Bundle>, after: &Bundle) -> Option<String> {
    let has_changed = before?.head().max_payload_bytes != after.head().max_payload_bytes;
    has_changed.then(|| {
        "max_payload takes effect at each broker when it restarts; 'glocal status' names those that wait".to_owned()
    })
}

fn show(
    preview: &Preview,
    differences: &[String],
    before: Option<&Bundle>,
    lost: &[String],
    json: bool,
) -> anyhow::Result<ExitCode> {
    let mut warnings = preview.applied.warnings.clone();
    warnings.extend(restart_warning(before, &preview.bundle));
    warnings.extend(lost.iter().map(|what| format!("the apply asks before it removes {what}")));
    preview.applied.notes.iter().for_each(|text| complain("note", text));
    warnings.iter().for_each(|text| complain("warning", text));
    output::print(json, &json!({"differences": differences, "warnings": warnings}), |out| {
        out.lines(differences)?;
        out.line(if differences.is_empty() { "no difference" } else { "dry run: nothing was changed" })
    })
}
