//! Shows the *holders*: the client identities and peer stores that use the most space in the stores of MQTT sessions.
//! The module also suggests the commands that delete their sessions.

use glocal_core::text::shell_word;
use glocal_engine::inquiry::usage::{Holder, NOTABLE_PERCENT, Report, Sort, StoreUsage, Stored, is_client};
use glocal_settings::human::show_size;

use super::remedy::notable_threshold;
use super::survey::Survey;
use crate::shared::connection::inquire::InquiryArgs;

/// Returns the headers and the rows of the holders, and of their stores.
pub(crate) fn tables(report: &Report) -> [(Vec<&'static str>, Vec<Vec<String>>); 2] {
    let holders = vec![
        "HOLDER",
        "BROKER",
        "OF A LIMIT",
        "SESSIONS",
        "SUBS",
        "MEMORY",
        "QUEUED",
        "RETAINED",
        "DROPPED",
        "REFUSED",
    ];
    let stores = vec!["STORE OF", "BROKER", "MEMORY", "QUEUED", "RETAINED"];
    [
        (holders, report.holders.iter().map(holder_cells).collect()),
        (stores, report.stores.iter().map(store_cells).collect()),
    ]
}

fn holder_cells(row: &Holder) -> Vec<String> {
    let mut cells = vec![format!("{}/{}", row.tenant, row.name), row.node.clone(), format!("{}%", row.percent)];
    cells.extend([row.sessions, row.filters].map(|count| count.to_string()));
    cells.extend([row.memory_bytes, row.queued_bytes, row.retained_bytes].map(show_size));
    cells.extend([row.dropped, row.refused].map(|count| count.to_string()));
    cells
}

fn store_cells(row: &StoreUsage) -> Vec<String> {
    let limits = row.limits().map(|(used, max)| format!("{} of {}", show_size(used), show_size(max)));
    [row.tenant.clone(), row.node.clone()].into_iter().chain(limits).collect()
}

/// Suggests commands that delete the top stored session and the top holder's sessions, if these are large. No command
/// is suggested against the user's own identity.
pub(crate) fn advice(survey: &Survey, common: &InquiryArgs) -> Vec<String> {
    let command = |tenant: &str, agent: &str, node: &str, which: &str| {
        let is_own = survey.own.as_ref().is_some_and(|own| own.is_named(tenant, agent));
        let (client, node) = (shell_word(format!("{tenant}/{agent}")), shell_word(node));
        if is_own {
            return None;
        }
        Some(format!("glocal disconnect --stored {client} {which} --at {node}{}", common.flags()))
    };
    let of_session = |row: &Stored| {
        // The equals sign prevents an id that begins with a hyphen from being parsed as a flag.
        let which = format!("--client-id={}", shell_word(row.client_id.as_ref()?));
        command(&row.tenant, row.agent.as_ref().or(row.uid.as_ref())?, &row.node, &which)
    };
    let mut lines = Vec::new();
    if survey.sort == Sort::Backlog
        && let Some(row) = survey.report.stored.first()
        && row.backlog_bytes >= notable_threshold(Sort::Backlog)
        && let Some(command) = of_session(row)
    {
        lines.push(format!("to end the first stored session:  {command}"));
    }
    if let Some(row) = survey.report.holders.first()
        && has_large_sessions(row)
        && let Some(command) = command(&row.tenant, &row.name, &row.node, "--all")
    {
        lines.push(format!("to end all of the first holder:   {command}"));
    }
    lines
}

/// Returns true if a client uses a notable share of a limit, mainly for its sessions. Deleting the sessions would not
/// free its retained messages.
fn has_large_sessions(row: &Holder) -> bool {
    is_client(&row.name)
        && u64::from(row.percent) >= NOTABLE_PERCENT
        && row.memory_bytes.max(row.queued_bytes) > row.retained_bytes
}
