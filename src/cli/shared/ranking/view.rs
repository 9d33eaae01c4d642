//! Columns and texts that `glocal sessions` and `glocal top` share. The caller escapes them for the terminal.

use glocal_core::text::shell_word;
use glocal_engine::inquiry::usage::{Lengths, Report, Row, Sort, Stored};
use glocal_settings::human::{show_duration, show_size};
use ratatui::text::Line;

use super::remedy::OwnSession;
use super::survey::Survey;
use crate::shared::connection::inquire::InquiryArgs;
use crate::shared::terminal::output::counted;

/// Number of leading columns that are shown even if the terminal is too narrow.
const NAME_COLUMNS: usize = 2;

/// Spaces between two columns.
const COLUMN_GAP: u16 = 2;

/// Microseconds of CPU time per second that equal one percent of a core.
const CPU_US_PER_PERCENT: f64 = 10_000.0;

/// One of the three lists of a report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum List {
    Tenants,
    Agents,
    Sessions,
}

impl List {
    pub(crate) const ALL: [Self; 3] = [Self::Tenants, Self::Agents, Self::Sessions];

    pub(crate) fn rows(self, report: &Report) -> &[Row] {
        match self {
            Self::Tenants => &report.tenants,
            Self::Agents => &report.agents,
            Self::Sessions => &report.sessions,
        }
    }

    pub(crate) fn header(self) -> Vec<&'static str> {
        let mut header = match self {
            Self::Tenants => vec!["TENANT", "SESSIONS"],
            Self::Agents => vec!["CLIENT", "SESSIONS"],
            Self::Sessions => vec!["SESSION", "CLIENT"],
        };
        header.extend([title(Sort::Messages), "REFUSED/S"]);
        // The first sort order, by messages, already has its column.
        header.extend(Sort::ALL.into_iter().skip(1).map(title));
        if self == Self::Sessions {
            header.extend(["PROTOCOL", "FILTERS"]);
        }
        header
    }

    pub(crate) fn cells(self, row: &Row) -> Vec<String> {
        let figures = &row.figures;
        let rates = figures.per_s;
        let mut cells = match self {
            Self::Tenants => vec![row.tenant.clone(), figures.sessions.to_string()],
            Self::Agents => vec![agent_name(row), figures.sessions.to_string()],
            Self::Sessions => vec![session_name(row).unwrap_or_default(), agent_name(row)],
        };
        cells.extend([
            rates.messages.to_string(),
            rates.refused.to_string(),
            show_size(rates.bytes),
            rates.received.to_string(),
            format!("{:.1}%", rates.cpu_us as f64 / CPU_US_PER_PERCENT),
            show_size(figures.memory_bytes),
            figures.subscriptions.to_string(),
            show_size(figures.backlog_bytes),
            rates.dropped.to_string(),
        ]);
        if let Some(session) = &row.session {
            let more = if figures.subscriptions > session.filters.len() as u64 { " …" } else { "" };
            let client_id = session.client_id.as_ref().map(|id| format!(" {id}")).unwrap_or_default();
            cells.push(session.protocol.clone() + &client_id);
            cells.push(session.filters.join(" ") + more);
        }
        cells
    }
}

pub(crate) const STORED_HEADER: [&str; 7] =
    ["STORED SESSION", "CLIENT", "BROKER", "STATE", "MESSAGES", "BACKLOG", "DROPPED"];

/// Returns the cells of an MQTT session in a store.
pub(crate) fn stored_cells(row: &Stored) -> Vec<String> {
    let (name, agent) = match &row.peer {
        Some(store) => (format!("@{store}"), row.tenant.clone()),
        None => {
            let agent = format!("{}/{}", row.tenant, row.agent.as_deref().unwrap_or("(no name)"));
            (row.client_id.clone().unwrap_or_default(), agent)
        }
    };
    let state = match row.absent_s {
        Some(seconds) => format!("absent for {}", show_duration(seconds.saturating_mul(1_000_000_000))),
        None if row.connected => "connected".to_owned(),
        None => "unreachable".to_owned(),
    };
    let figures = [row.backlog.to_string(), show_size(row.backlog_bytes), row.dropped.to_string()];
    [name, agent, row.node.clone(), state].into_iter().chain(figures).collect()
}

/// Returns the title of the column for a sort order.
pub(crate) const fn title(sort: Sort) -> &'static str {
    match sort {
        Sort::Messages => "MSGS/S",
        Sort::Bytes => "BYTES/S",
        Sort::Received => "RECEIVED/S",
        Sort::Cpu => "CPU",
        Sort::Memory => "MEMORY",
        Sort::Subscriptions => "SUBS",
        Sort::Backlog => "BACKLOG",
        Sort::Drops => "DROPS/S",
    }
}

/// Returns the indices and widths of the columns that fit into `width`. The name columns and the `sorted` column are
/// always included, and the filters get the remaining width.
pub(crate) fn fitting_columns(header: &[&str], rows: &[Vec<String>], sorted: &str, width: u16) -> Vec<(usize, u16)> {
    let needed = |column: usize, title: &str| {
        let cells = rows.iter().filter_map(|row| row.get(column)).map(|cell| Line::from(cell.as_str()).width());
        u16::try_from(cells.fold(title.len(), usize::max)).unwrap_or(u16::MAX)
    };
    let mut order: Vec<_> = header.iter().copied().enumerate().collect();
    order.sort_by_key(|(column, title)| *column >= NAME_COLUMNS && *title != sorted);

    let mut remaining = width;
    let mut columns = Vec::new();
    for (column, title) in order {
        let wanted = if title == "FILTERS" { needed(column, title).min(remaining) } else { needed(column, title) };
        let must_stay = column < NAME_COLUMNS || title == sorted;
        if must_stay || (wanted <= remaining && usize::from(wanted) >= title.len()) {
            columns.push((column, wanted));
            remaining = remaining.saturating_sub(wanted.saturating_add(COLUMN_GAP));
        }
    }
    columns.sort_unstable();
    columns
}

/// Returns `<tenant>/<region>/<name>`.
pub(crate) fn agent_name(row: &Row) -> String {
    format!("{}/{}", row.tenant, row.agent.as_deref().unwrap_or("(no name)"))
}

/// Returns `<region>/<broker>:<number>.<run>`, if the row is that of a session.
pub(crate) fn session_name(row: &Row) -> Option<String> {
    row.session.as_ref().map(|session| session.name.clone())
}

pub(crate) fn summary(survey: &Survey) -> String {
    let sessions = counted(survey.report.counts.sessions, "session");
    match survey.brokers.as_slice() {
        [] if survey.silent.is_empty() => format!("{sessions} at the broker of this machine"),
        [broker] => format!("{sessions} at {broker}"),
        brokers => format!("{sessions} at {}", counted(brokers.len(), "broker")),
    }
}

/// Returns the line that counts the omitted rows, if there are any.
pub(crate) fn omitted(report: &Report) -> Option<String> {
    let Lengths { tenants, agents, sessions, stored, holders, stores } = report.omitted();
    let lists = [
        (tenants, "tenant"),
        (agents, "client"),
        (sessions, "session"),
        (stored, "stored session"),
        (holders, "holder"),
        (stores, "store"),
    ];
    let parts =
        Vec::from_iter(lists.into_iter().filter(|(count, _)| *count > 0).map(|(count, noun)| counted(count, noun)));
    if parts.is_empty() {
        return None;
    }
    Some(format!("not shown: {}; --limit shows more", parts.join(", ")))
}

pub(crate) fn revoke_command(row: &Row, common: &InquiryArgs, own: Option<&OwnSession>) -> Option<String> {
    if own.is_some_and(|own| own.is_agent(row)) {
        return None;
    }
    let agent = row.agent.as_ref()?;
    let flags = match own {
        None => common.controller_flag(),
        Some(own) if own.tenant == row.tenant => Some(common.flags()),
        // Only a tenant's own administrators can revoke its clients, so a superuser needs the operator.
        Some(_) => None,
    };
    let suffix = flags.unwrap_or_else(|| "  # on the controller's machine".to_owned());
    Some(format!("glocal revoke --agent {}{suffix}", shell_word(format!("{}/{agent}", row.tenant))))
}

/// Returns advice on revoking a session's certificate by its serial number, for certificates without a client name.
pub(crate) fn advice_for_nameless(row: &Row) -> Option<[String; 2]> {
    let serial = shell_word(row.session.as_ref()?.serial.as_ref()?);
    let tenant = shell_word(&row.tenant);
    Some([
        format!(
            "its certificate has no name that can be revoked, but the serial {serial}; on the controller's machine,"
        ),
        format!(
            "add a [[revocation]] with it to the plan, or apply its CA's CRL: glocal revoke --tenant {tenant} --crl FILE"
        ),
    ])
}

pub(crate) fn disconnect_command(row: &Row, common: &InquiryArgs) -> Option<String> {
    let (session, tenant) = (shell_word(session_name(row)?), shell_word(&row.tenant));
    Some(format!("glocal disconnect {session} --tenant {tenant}{}", common.flags()))
}
