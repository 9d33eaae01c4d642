//! Shows the names that hold most in the stores of MQTT sessions, and proposes the commands that end their sessions.

use glocal_core::text::shell_word;
use glocal_engine::inquiry::usage::{Holder, NOTABLE_PERCENT, Report, Sort, StoreUsage, Stored, is_client};
use glocal_settings::human::show_size;

use super::remedy::notable;
use super::survey::Survey;
use crate::shared::connection::inquire::Common;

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

/// Returns the commands against the first stored session and the first holder, if these hold much and are not the
/// asker.
pub(crate) fn advice(survey: &Survey, common: &Common) -> Vec<String> {
    let command = |tenant: &str, agent: &str, node: &str, which: &str| {
        let is_own = survey.own.as_ref().is_some_and(|own| own.is_named(tenant, agent));
        let (client, node) = (shell_word(format!("{tenant}/{agent}")), shell_word(node));
        (!is_own).then(|| format!("glocal disconnect --stored {client} {which} --at {node}{}", common.flags()))
    };
    let of_session = |row: &Stored| {
        // With the equals sign, an id that begins with a hyphen is no flag.
        let which = format!("--client-id={}", shell_word(row.client_id.as_ref()?));
        command(&row.tenant, row.agent.as_ref().or(row.uid.as_ref())?, &row.node, &which)
    };
    let is_long = |row: &&Stored| survey.sort == Sort::Backlog && row.backlog_bytes >= notable(Sort::Backlog);
    let session = survey.report.stored.first().filter(is_long).and_then(of_session);
    let holder = survey.report.holders.first().filter(|row| has_large_sessions(row));
    let holder = holder.and_then(|row| command(&row.tenant, &row.name, &row.node, "--all"));

    let session = session.map(|command| format!("to end the first stored session:  {command}"));
    let holder = holder.map(|command| format!("to end all of the first holder:   {command}"));
    session.into_iter().chain(holder).collect()
}

/// Returns true if a client holds much, and mainly with its sessions. Their end leaves its retained messages.
fn has_large_sessions(row: &Holder) -> bool {
    is_client(&row.name)
        && u64::from(row.percent) >= NOTABLE_PERCENT
        && row.memory_bytes.max(row.queued_bytes) > row.retained_bytes
}
