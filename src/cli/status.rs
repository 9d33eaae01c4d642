//! `glocal status`: shows the status of a broker on this machine.

use std::io::{BufRead, BufReader, ErrorKind, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use glocal_core::time::UnixTime;
use serde_json::Value;

use super::failure::outcome_unknown;
use super::output::{self, Out, escape};
use super::{WithHint, usage};

mod revoked;

pub(crate) const EXAMPLES: &str = "\
Examples:
  glocal status --state-dir state
  glocal status --socket state/glocal.sock --tenant acme
  glocal status --state-dir state --json | jq '.edges[] | {name, state}'
  glocal status --state-dir state --revoked carol@region-a.pem

Exit codes: 0 the broker answered, 1 it did not, 2 wrong usage. With --revoked, 0 also means that the certificate is
revoked at this broker.";

/// Maximum time for a broker's answer.
const DEADLINE: Duration = Duration::from_secs(5);

/// Maximum number of tenants whose refused streams are listed. A store that does not open refuses all tenants.
const REFUSALS_SHOWN: usize = 5;

/// Next step for a store that does not open.
const STORE_ADVICE: &str = "next step: if streams.redb is from a later release, run that release. Otherwise check its owner and \
    mode. If it is damaged, stop the broker, move it away with streams.log and streams.values, start the broker, and restore \
    backups with 'glocal stream import'";

/// Arguments that name a broker on this machine.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Broker {
    /// State directory of the broker, `state_dir`; by default that of 'glocal init' or 'glocal join'.
    #[arg(long, visible_alias = "dir", value_name = "DIR", conflicts_with = "socket")]
    state_dir: Option<PathBuf>,

    /// Path of the operators' socket.
    #[arg(long, value_name = "PATH")]
    socket: Option<PathBuf>,
}

impl Broker {
    /// Returns true if a flag names the broker.
    pub(crate) const fn is_named(&self) -> bool {
        self.state_dir.is_some() || self.socket.is_some()
    }

    /// Returns the path of the operators' socket.
    pub(crate) fn socket(self) -> anyhow::Result<PathBuf> {
        let default = || super::site::default_directory().filter(|directory| directory.is_dir());
        let socket = self.socket.or_else(|| Some(self.state_dir.or_else(default)?.join(glocal_node::config::SOCKET)));
        socket.ok_or_else(|| usage("no broker given", "use --state-dir, which is also --dir, or --socket"))
    }

    /// Returns the broker's answer to a request on its operators' socket.
    pub(crate) fn answer(self, request: &str, deadline: Duration) -> anyhow::Result<Value> {
        let socket = self.socket()?;
        let exchanged = exchange(&socket, request, deadline);
        // The time-out of a socket is reported as `WouldBlock`.
        if exchanged.as_ref().is_err_and(|error| error.kind() == ErrorKind::WouldBlock) {
            let cause = format!("no answer within {} s", deadline.as_secs());
            let hint = "the broker is busy or frozen, and may still carry out the request; try 'glocal status' later";
            return Err(outcome_unknown(&socket.display().to_string(), cause, hint));
        }
        let answer = exchanged
            .map_err(|error| anyhow::anyhow!("{}: {error}", socket.display()))
            .hint("is the broker running, and is this its state_dir?")?;
        match answer.get("error").and_then(Value::as_str) {
            Some(error) => anyhow::bail!("the broker refuses: {error}"),
            None => Ok(answer),
        }
    }
}

/// Requests the status of a broker on its operators' socket.
pub(crate) fn ask(socket: &Path) -> std::io::Result<Value> {
    exchange(socket, "status", DEADLINE)
}

/// Makes a broker read its files again, and returns its report.
pub(crate) fn reload(socket: &Path) -> std::io::Result<Value> {
    exchange(socket, "reload", DEADLINE)
}

pub(super) fn exchange(socket: &Path, request: &str, deadline: Duration) -> std::io::Result<Value> {
    let mut stream = UnixStream::connect(socket)?;
    stream.set_read_timeout(Some(deadline))?;
    stream.set_write_timeout(Some(deadline))?;
    writeln!(stream, "{request}")?;
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line)?;
    serde_json::from_str(&line).map_err(std::io::Error::other)
}

/// Arguments for a report: the broker, the tenant and the format.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    broker: Broker,

    /// Shows only this tenant.
    #[arg(long)]
    tenant: Option<String>,

    /// Prints the answer as JSON.
    #[arg(long)]
    json: bool,
}

/// Arguments of `glocal status`.
#[derive(Debug, clap::Args)]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    report: Args,

    /// Only checks that the bundle in force revokes this certificate; the exit code is 1 if it does not.
    #[arg(long, value_name = "FILE", conflicts_with = "tenant")]
    revoked: Option<PathBuf>,
}

/// Runs `glocal status`.
pub(crate) fn run_status(args: StatusArgs) -> anyhow::Result<ExitCode> {
    match args.revoked {
        Some(file) => revoked::check(args.report.broker, &file, args.report.json),
        None => run(args.report, "status", show),
    }
}

/// Requests the named report from a broker. Prints it as JSON or with `show`.
pub(crate) fn run(
    args: Args,
    report: &str,
    show: impl FnOnce(&mut Out, &Value) -> anyhow::Result<()>,
) -> anyhow::Result<ExitCode> {
    let Args { broker, tenant, json } = args;
    if tenant.as_deref().is_some_and(|t| t.split_whitespace().count() != 1) {
        return Err(usage("--tenant is not a tenant id", "use a single word, such as acme"));
    }
    let answer = broker.answer(&format!("{report} {}", tenant.unwrap_or_default()), DEADLINE)?;
    output::print(json, &answer, |out| show(out, &answer))
}

pub(crate) fn text(value: &Value, key: &str) -> String {
    match value.get(key) {
        Some(Value::String(text)) => escape(text.as_bytes()),
        Some(Value::Null) | None => String::new(),
        Some(other) => other.to_string(),
    }
}

/// Returns the edge that a route begins with.
pub(crate) fn next_hop(route: &Value) -> String {
    let edge = text(route, "edge");
    if edge.is_empty() { "no route".to_owned() } else { edge }
}

pub(crate) fn list<'v>(value: &'v Value, key: &str) -> &'v [Value] {
    value.get(key).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

/// Returns the cells of a row. Durations in microseconds are shown in milliseconds.
pub(crate) fn cells(value: &Value, keys: &[&str]) -> Vec<String> {
    let cell = |key: &&str| match key.strip_suffix("_us") {
        Some(_) => format!("{:.2}", value.get(*key).and_then(Value::as_f64).unwrap_or(0.0) / 1000.0),
        None => text(value, key),
    };
    keys.iter().map(cell).collect()
}

/// Writes a table below an empty line, if it has any rows.
pub(crate) fn further_table(out: &mut Out, header: &[&str], rows: &[Vec<String>]) -> anyhow::Result<()> {
    if rows.is_empty() {
        return Ok(());
    }
    out.line("")?;
    out.table(header, rows)
}

/// Shows the status.
pub(crate) fn show(out: &mut Out, status: &Value) -> anyhow::Result<()> {
    let get = |key| text(status, key);
    let bundle = status.get("bundle").cloned().unwrap_or_default();
    out.line(&format!("{} ({}) of fabric {}, glocal {}", get("node"), get("role"), get("fabric"), get("version")))?;
    out.line(&format!(
        "up {} s, {} sessions, {} subscriptions, bundle {}.{} {}{}",
        get("uptime_s"),
        get("sessions"),
        get("subscriptions"),
        text(&bundle, "epoch"),
        text(&bundle, "version"),
        text(&bundle, "state"),
        if status.get("lame_duck") == Some(&Value::Bool(true)) { ", LEAVING" } else { "" },
    ))?;
    if let Some(cell) = status.get("cell").filter(|cell| cell.is_object()) {
        out.line(&format!("cell: {}", text(cell, "summary")))?;
        if cell.get("problem").is_some_and(Value::is_string) {
            out.line(&format!("not ready: {}", text(cell, "problem")))?;
        }
    }
    if status.get("disk_full") == Some(&Value::Bool(true)) {
        out.line("the disk of the store is full, so streams refuse new messages")?;
    }
    out.lines(troubles(status))?;
    let awaited: Vec<Vec<String>> = list(&bundle, "awaited").iter().map(awaited_row).collect();
    further_table(out, &["NEW SECTION OF", "CAN COME FROM", "UNTIL THEN"], &awaited)?;
    out.line("")?;
    let edges: Vec<Vec<String>> = list(status, "edges").iter().map(edge_row).collect();
    out.table(&["EDGE", "PEER", "STATE", "SINCE s", "RTT ms", "TENANTS", "QUEUED B", "REFUSED"], &edges)?;
    out.line("")?;
    let tenants: Vec<Vec<String>> = list(status, "tenants").iter().flat_map(tenant_rows).collect();
    out.table(&["TENANT", "CLASS", "FILTERS", "PUBLISHED", "DELIVERED", "OUT", "IN", "DROPPED", "DENIED"], &tenants)?;
    let drops: Vec<Vec<String>> = list(status, "tenants").iter().flat_map(drop_rows).collect();
    further_table(out, &["TENANT", "CLASS", "DISCARDED", "REASON"], &drops)
}

/// Returns a line for each refused file, bundle or store, and for each tenant with changes that are not in force.
fn troubles(status: &Value) -> Vec<String> {
    let texts = |of: &Value, key| -> Vec<String> {
        list(of, key).iter().filter_map(Value::as_str).map(|text| escape(text.as_bytes())).collect()
    };
    let pending = texts(status, "pending");
    let mut lines: Vec<_> = pending.iter().map(|text| format!("refused, and tried again: {text}")).collect();
    if let Some(advice) = status.get("certificate").and_then(Value::as_str) {
        lines.push(escape(advice.as_bytes()));
    }
    lines.extend(texts(status, "duplicates"));
    lines.extend(texts(status, "enrolment"));
    lines.extend(texts(status, "stream_warnings"));
    lines.extend(stream_troubles(&texts(status, "refused_streams")));
    let Some(bundle) = status.get("bundle") else { return lines };
    for refused in list(bundle, "refused") {
        let parts = cells(refused, &["from", "reason", "detail"]);
        let line = parts.join(": ");
        // A refused file that is tried again is in both lists.
        if !pending.contains(&line) {
            lines.push(format!("refused bundle from {}", line.trim_end_matches(": ")));
        }
    }
    for tenant in texts(bundle, "undone") {
        lines.push(format!(
            "not in force: changes by administrators of {tenant}; give this bundle to the re-signer, which adds them again"
        ));
    }
    lines
}

/// Returns the lines about tenants whose streams the home refuses.
fn stream_troubles(refusals: &[String]) -> Vec<String> {
    let mut lines: Vec<_> = refusals.iter().take(REFUSALS_SHOWN).map(|line| format!("not available: {line}")).collect();
    if refusals.len() > REFUSALS_SHOWN {
        lines.push(format!("not available: streams of {} more; --json lists all", refusals.len() - REFUSALS_SHOWN));
    }
    // Errors of the database have its path and no advice. The other reasons name their next step.
    if refusals.iter().any(|line| line.contains("/streams.redb")) {
        lines.push(STORE_ADVICE.to_owned());
    }
    lines
}

fn awaited_row(section: &Value) -> Vec<String> {
    let from: Vec<String> = list(section, "from").iter().filter_map(|f| f.as_str().map(str::to_owned)).collect();
    let until = UnixTime(section.get("until").and_then(Value::as_i64).unwrap_or(0));
    let is_in_force = section.get("in_force") == Some(&Value::Bool(true));
    let state = if is_in_force { "the old one is in force until" } else { "refused since" };
    vec![text(section, "tenant"), glocal_node::reload::sources(&from), format!("{state} {until}")]
}

fn edge_row(edge: &Value) -> Vec<String> {
    let (key, remark) = if list(edge, "cut_off").is_empty() { ("tenants", "") } else { ("cut_off", " (cut off)") };
    let tenants: Vec<&str> = list(edge, key).iter().filter_map(Value::as_str).collect();
    let shown = if tenants.len() > 8 { format!("{} tenants", tenants.len()) } else { tenants.join(",") };
    let shown = shown + remark;
    let detail = text(edge, "detail");
    let state = if detail.is_empty() { text(edge, "state") } else { format!("{}: {detail}", text(edge, "state")) };
    let names = cells(edge, &["name", "peer"]);
    let times = cells(edge, &["since_s", "rtt_us"]);
    [names, vec![state], times, vec![shown], cells(edge, &["queued_bytes", "refused"])].concat()
}

fn tenant_rows(tenant: &Value) -> Vec<Vec<String>> {
    let head = |class: String, of: &dyn Fn(&str) -> String| {
        vec![
            text(tenant, "tenant"),
            class,
            text(tenant, "filters"),
            of("published"),
            of("delivered"),
            of("relayed_out"),
            of("relayed_in"),
            of("dropped"),
            text(tenant, "denied"),
        ]
    };
    let classes = list(tenant, "classes");
    if classes.is_empty() {
        return vec![head("-".to_owned(), &|_| "0".to_owned())];
    }
    classes.iter().map(|class| head(text(class, "class"), &|key| text(class, key))).collect()
}

/// Returns a row for each reason for which copies were discarded. DROPPED leaves out the copies that are not lost.
fn drop_rows(tenant: &Value) -> Vec<Vec<String>> {
    let mut rows = Vec::new();
    for class in list(tenant, "classes") {
        for pair in list(class, "drops") {
            let reason = pair.get(0).and_then(Value::as_str).unwrap_or_default();
            let count = pair.get(1).and_then(Value::as_u64).unwrap_or(0);
            rows.push(vec![text(tenant, "tenant"), text(class, "class"), count.to_string(), reason.to_owned()]);
        }
    }
    rows
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_column_of_drops_is_a_number_and_the_reasons_have_their_own_rows() {
        let class = json!({ "class": "bulk", "dropped": 0, "drops": [["unsaid", 2]] });
        let tenant = json!({ "tenant": "acme", "classes": [class] });
        assert_eq!(tenant_rows(&tenant)[0][7], "0");
        assert_eq!(drop_rows(&tenant), [["acme", "bulk", "2", "unsaid"]]);
    }
}
