//! Finds problems for the operators' web page in certificates, in the signed rules (*bundle*) and in the broker's files.

use glocal_core::access::bundle::BundleState;
use glocal_core::text::shell_word;

use super::{Attention, Inputs, Level, Problem, counted};
use crate::controller::enrolment;
use crate::reload::awaited;
use crate::trust::unix_now;

/// Remaining validity below which an expiry is critical, in seconds.
const URGENT_S: i64 = 24 * 60 * 60;
const PLAN_MACHINE: &str = "on the machine with the plan";

pub(super) fn find(inputs: &Inputs<'_>, attention: &mut Attention) {
    find_expiries(inputs, attention);
    find_ending_clients(inputs, attention);
    let context = inputs.context;
    let status = inputs.command("status");
    attention.add_first(context.reloader.refusals.open(), |refused| {
        let title = format!("A bundle from {} was refused ({})", refused.from, refused.reason);
        Problem::new(Level::Warning, title, refused.detail, &status)
    });
    attention.add_first(context.reloader.pending.texts(), |text| {
        Problem::new(Level::Warning, "A file is not in force", text, inputs.command("reload"))
    });
    attention.add_first(context.controller.enrolment.warnings_by_work(), |(work, text)| {
        let title = match work {
            enrolment::REKEY_PHASE => "A rekey is under way",
            enrolment::ROOT_KEY => "The root's key is on this machine",
            _ => "Enrolment or renewal has a problem",
        };
        Problem::new(Level::Warning, title, text, &status)
    });
    attention.add_largest(awaited(context).into_iter().map(|section| (!section.in_force, section)), |section| {
        let level = if section.in_force { Level::Warning } else { Level::Critical };
        let title = format!("The new rules of {} have not arrived", section.tenant);
        Problem::new(level, title, format!("This broker awaits {section}."), inputs.command("edges"))
    });
}

fn find_ending_clients(inputs: &Inputs<'_>, attention: &mut Attention) {
    attention.add_first(inputs.context.ending_certificates(None), |ending| {
        let is_urgent = ending.first.first().is_some_and(|first| first.expires.saturating_sub(unix_now().0) < URGENT_S);
        let level = if is_urgent { Level::Critical } else { Level::Warning };
        let title = format!("Certificates end soon: {} of {}", counted(ending.clients as u64, "client"), ending.tenant);
        let command = format!("glocal clients --tenant {}", shell_word(&ending.tenant));
        Problem::new(level, title, ending.text(), command).place("at the controller")
    });
}

fn find_expiries(inputs: &Inputs<'_>, attention: &mut Attention) {
    let trust = inputs.context.trust();
    let now = unix_now();
    let level = |ends: i64| if ends.saturating_sub(now.0) < URGENT_S { Level::Critical } else { Level::Warning };
    if let Some(remark) = trust.identity_remark(now) {
        let ends = trust.identity_ends();
        let (level, title) = match trust.identity_ahead(now) {
            Some(_) => (Level::Critical, "This broker's certificate is not valid yet"),
            None if now > ends => (Level::Critical, "This broker's certificate has expired"),
            None => (level(ends.0), "This broker's certificate ends soon"),
        };
        let has_controller =
            trust.identity().chain().first().and_then(|leaf| glocal_pki::controller::of(leaf)).is_some();
        let problem = |command: &str| Problem::new(level, title, &remark, command);
        attention.add(if has_controller {
            problem("glocal status").place("at the controller")
        } else {
            problem("glocal fabric apply PLAN --out DIR --renew").place(PLAN_MACHINE)
        });
    }

    let expires = trust.bundle().head().expires;
    let (title, cause) = match trust.bundle().state(now) {
        BundleState::Fresh => return,
        BundleState::Ageing => ("The bundle ends soon", "After that, brokers refuse new sessions."),
        BundleState::Grace => ("The bundle has expired", "New sessions are refused, and all end a day later."),
        BundleState::Dead => ("The bundle has expired", "All sessions are refused."),
    };
    let cause = format!("Its end is {expires}. {cause} Start the controller, or sign it and copy it to a broker.");
    attention.add(Problem::new(level(expires.0), title, cause, "glocal fabric sign DIR").place(PLAN_MACHINE));
}
