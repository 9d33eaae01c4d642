//! `glocal status`: shows the status or the log of a broker on this machine. At the controller, it can also query
//! another broker.

use std::path::PathBuf;
use std::process::ExitCode;

use glocal_core::count::{Drop as DropReason, Harm};
use glocal_core::name::Class;
use glocal_core::time::UnixTime;
use glocal_protocol::Log;
use glocal_protocol::brokers::BrokerState;
use glocal_protocol::bundle::AwaitedSection;
use glocal_protocol::remote::Query;
use glocal_protocol::revision::Revision;
use glocal_protocol::status::{ClassCounts, EdgeSummary, Status, TenantStatus};

use crate::shared::machine::report::{Args, ask, millis, print_lines, transport};
use crate::shared::machine::socket::Received;
use crate::shared::terminal::output::{self, Out, counted, print_further_table};

mod brokers;
mod outlook;
mod problems;
mod revoked;

pub(crate) const EXAMPLES: &str = "\
Examples:
  glocal status
  glocal status --check || echo 'the fabric needs you'    at the controller
  glocal status --socket state/glocal.sock --tenant acme
  glocal status --json | jq '.problems[] | {level, reason, brokers, text}'
  glocal status --state-dir state --revoked carol@region-a.pem
  glocal status --broker north/b1                         at the controller: the status of a site
  glocal status --broker north/b1 --log 100               the last lines of its log

Exit codes: 0 the broker answered, 1 it did not or has not started yet, 2 wrong usage.
With --check, 0 also means that no problem is critical, and no broker silent, cut off or awaited
for longer than its grace period. The check does not notice a device that has fallen silent.
With --revoked, 0 also means that the certificate is revoked at this broker.";

/// Number of brokers or edges above which a table omits the healthy ones.
const TABLE_ROWS: usize = 20;
/// Number of tenants above which an edge's row shows their count instead of their names.
const EDGE_TENANTS_SHOWN: usize = 8;

/// Arguments of `glocal status`.
#[derive(Debug, clap::Args)]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    report: Args,

    /// Exits with 1 if a problem is critical. At the controller, this covers all brokers, also silent ones. Not with
    /// --tenant.
    #[arg(long, conflicts_with_all = ["tenant", "revoked"])]
    check: bool,

    /// Lists every problem, and in a large fabric also the healthy brokers and edges.
    #[arg(long, conflicts_with = "revoked")]
    all: bool,

    /// Only checks that the bundle in force revokes this certificate; the exit code is 1 if it does not.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["tenant", "broker"])]
    revoked: Option<PathBuf>,

    /// Only prints so many of the last lines of the broker's log. It keeps 256 KiB of them in memory.
    #[arg(long, value_name = "LINES", conflicts_with_all = ["tenant", "check", "all", "revoked"])]
    log: Option<usize>,
}

/// Runs `glocal status`.
pub(crate) fn run_status(args: StatusArgs) -> anyhow::Result<ExitCode> {
    let StatusArgs { report, check, all, revoked, log } = args;
    let json = report.json;
    if let Some(file) = revoked {
        return revoked::check(report.local, &file, json);
    }
    if let Some(lines) = log {
        let received: Received<Log> = report.send(Query::Log(lines))?;
        return output::print(json, &received.json, |out| print_lines(out, received.report.lines));
    }
    let received: Received<Status> = ask(report, Query::Status)?;
    let list = problems::List::of(&received.report);
    let printed = output::print(json, &received.json, |out| show(out, &received.report, &list, all));
    // A failed check takes precedence over an output error, so that a closed pipe cannot hide it.
    if check {
        list.check()?;
    }
    printed
}

fn show(out: &mut Out, status: &Status, problems: &problems::List, lists_all: bool) -> anyhow::Result<()> {
    // At the controller, the fabric matters more than this one broker.
    if let Some(summary) = problems.summary {
        out.line(&summary.to_string())?;
        print_lines(out, problems.lines(lists_all))?;
        print_lines(out, brokers::away_line(&status.brokers))?;
        out.line("")?;
        print_lines(out, overview(status))?;
    } else {
        print_lines(out, overview(status))?;
        print_lines(out, problems.lines(lists_all))?;
    }
    if status.drain.as_ref().is_some_and(|drain| drain.may_stop) {
        out.line("drained: no route passes through this broker, so it may stop")?;
    }
    let awaited: Vec<_> = status.bundle.awaited.iter().map(awaited_row).collect();
    print_further_table(out, &["NEW RULES OF", "CAN COME FROM", "UNTIL THEN"], &awaited)?;
    out.line("")?;
    let (edges, up) = worst_of(&status.edges, lists_all, |edge| edge.up);
    let edges: Vec<_> = edges.into_iter().map(edge_row).collect();
    out.table(&["EDGE", "PEER", "STATE", "SINCE s", "RTT ms", "TENANTS", "QUEUED B", "REFUSED", "TRANSPORT"], &edges)?;
    out.lines(up.map(|count| format!("up, and not listed: {}; --all lists them", counted(count, "edge"))))?;
    out.line("")?;
    let tenants: Vec<_> = status.tenants.iter().flat_map(tenant_rows).collect();
    out.table(&["TENANT", "CLASS", "FILTERS", "PUBLISHED", "DELIVERED", "OUT", "IN", "DROPPED", "DENIED"], &tenants)?;
    let drops: Vec<_> = status.tenants.iter().flat_map(drop_rows).collect();
    print_further_table(out, &["TENANT", "CLASS", "DISCARDED", "REASON", "REMARK"], &drops)?;
    let (listed, ok) = worst_of(&status.brokers, lists_all, |broker| broker.state == BrokerState::Ok);
    print_further_table(out, brokers::HEADER, &listed.into_iter().map(brokers::row).collect::<Vec<_>>())?;
    out.lines(ok.map(|count| format!("ok, and not listed: {}; --all lists them", counted(count, "broker"))))?;
    if lists_all {
        print_lines(out, status.brokers.iter().flat_map(brokers::lines))?;
    }
    Ok(())
}

/// Returns the items that a table lists, and the number of the healthy ones that a long table leaves out.
fn worst_of<T>(items: &[T], lists_all: bool, is_healthy: fn(&T) -> bool) -> (Vec<&T>, Option<usize>) {
    let is_whole = lists_all || items.len() <= TABLE_ROWS;
    let listed: Vec<_> = items.iter().filter(|item| is_whole || !is_healthy(item)).collect();
    let omitted = items.len() - listed.len();
    (listed, if omitted > 0 { Some(omitted) } else { None })
}

fn overview(status: &Status) -> Vec<String> {
    let Status { node, role, fabric, version, uptime_s, sessions, subscriptions, bundle, .. } = status;
    let parked = status.sessions_parked.map(|count| format!(" and {count} parked")).unwrap_or_default();
    let leaving = if status.lame_duck { ", LEAVING" } else { "" };
    let bundle = format!("{} {}", Revision(bundle.version).in_epoch(bundle.epoch), bundle.state);
    let mut lines = vec![
        format!("{node} ({role}) of fabric {fabric}, glocal {version}"),
        format!(
            "up {uptime_s} s, {sessions} sessions{parked}, {subscriptions} subscriptions, bundle {bundle}{leaving}"
        ),
    ];
    lines.extend(status.cell.iter().map(|cell| format!("cell: {}", cell.summary)));
    if let Some(outlook) = &status.outlook {
        lines.extend(outlook::lines(outlook, glocal_os::clock::unix_now()));
    }
    lines.extend(status.backup.as_ref().map(brokers::backup_line));
    lines
}

fn awaited_row(section: &AwaitedSection) -> Vec<String> {
    let state = if section.in_force { "the old one is in force until" } else { "refused since" };
    let until = UnixTime(section.until);
    vec![section.tenant.clone(), glocal_protocol::bundle::sources(&section.from), format!("{state} {until}")]
}

fn edge_row(edge: &EdgeSummary) -> Vec<String> {
    let bridge = &edge.bridge;
    let (tenants, remark) = if edge.cut_off.is_empty() { (&edge.tenants, "") } else { (&edge.cut_off, " (cut off)") };
    let tenants =
        if tenants.len() > EDGE_TENANTS_SHOWN { format!("{} tenants", tenants.len()) } else { tenants.join(",") };
    let state =
        if bridge.detail.is_empty() { bridge.state.clone() } else { format!("{}: {}", bridge.state, bridge.detail) };
    vec![
        bridge.name.clone(),
        bridge.peer.clone(),
        state,
        bridge.since_s.to_string(),
        millis(bridge.rtt_us),
        tenants + remark,
        edge.queued_bytes.to_string(),
        bridge.refused.to_string(),
        transport(bridge),
    ]
}

fn tenant_rows(tenant: &TenantStatus) -> Vec<Vec<String>> {
    let row = |class: &ClassCounts| {
        let mut row = vec![tenant.tenant.clone(), class.class.clone(), tenant.filters.to_string()];
        let counts = [class.published, class.delivered, class.relayed_out, class.relayed_in, class.dropped];
        row.extend(counts.iter().map(u64::to_string));
        row.push(tenant.denied.to_string());
        row
    };
    if tenant.classes.is_empty() {
        return vec![row(&ClassCounts { class: "-".to_owned(), ..ClassCounts::default() })];
    }
    tenant.classes.iter().map(row).collect()
}

/// Returns a row for each reason for which messages were discarded. Unlike the column DROPPED, the rows include
/// messages that are not lost.
fn drop_rows(tenant: &TenantStatus) -> Vec<Vec<String>> {
    let mut rows = Vec::new();
    for class in &tenant.classes {
        for (reason, count) in &class.drops {
            let remark = remark(&class.class, reason).to_owned();
            rows.push(vec![tenant.tenant.clone(), class.class.clone(), count.to_string(), reason.clone(), remark]);
        }
    }
    rows
}

/// Describes the consequence of a drop. A broker of a later release may report reasons that are unknown here.
fn remark(class: &str, reason: &str) -> &'static str {
    let class = Class::ALL.into_iter().find(|known| known.as_str() == class);
    let reason = DropReason::ALL.iter().find(|known| known.code() == reason);
    let (Some(class), Some(reason)) = (class, reason) else { return "-" };
    if reason.is_harmless() {
        return "retransmitted";
    }
    match reason.harm(class) {
        Harm::Nothing => "not owed",
        Harm::Refusal => "no message is lost",
        Harm::Owed => "acknowledged, and lost",
        Harm::Unpromised => "-",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_column_of_drops_is_a_number_and_the_reasons_have_their_own_rows() {
        let drops = vec![("unsaid".to_owned(), 2), ("congested".to_owned(), 1)];
        let class = ClassCounts { class: "bulk".to_owned(), drops, ..ClassCounts::default() };
        let tenant = TenantStatus { tenant: "acme".to_owned(), classes: vec![class], ..TenantStatus::default() };
        assert_eq!(tenant_rows(&tenant)[0][7], "0");
        let expected = [["acme", "bulk", "2", "unsaid", "retransmitted"], ["acme", "bulk", "1", "congested", "-"]];
        assert_eq!(drop_rows(&tenant), expected);
        assert_eq!([remark("ctrl", "parked"), remark("ctrl", "parked-full")], ["not owed", "acknowledged, and lost"]);
    }
}
