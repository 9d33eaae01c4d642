//! Generates each broker's `node.toml` from the fabric's plan, and detects whether an existing file was edited by hand.

use std::fmt::Write;

use glocal_core::format::{self, NewerFormat};
use glocal_core::listener::Listener;
use glocal_core::text::hex;

use crate::plan::{EdgePlan, NodePlan, NodeRole, Plan};
use crate::words::quoted;

/// File name of the re-signer's own bundle key, in its directory.
pub(crate) const SIGNING_KEY: &str = "bundle-signing.key";
pub(crate) const SIGNING_CERTIFICATE: &str = "bundle-signing.pem";
/// Prefix of the line with the hash of the rest of the file. A later apply replaces the file only if the hash matches.
const HASH_LINE_PREFIX: &str = "# As written (remove this line, or change anything, to keep the file as it is): ";

/// Returns the text of `node.toml`. Paths are relative to its directory.
#[must_use]
pub fn render(plan: &Plan, node: &NodePlan) -> String {
    let body = body(plan, node);
    format!("{HASH_LINE_PREFIX}{}\n{body}", hash(&body))
}

/// Returns true if the file is unchanged since an apply wrote it, for any plan.
#[must_use]
pub fn is_as_written(text: &str) -> bool {
    let marked = text.strip_prefix(HASH_LINE_PREFIX).and_then(|rest| rest.split_once('\n'));
    marked.is_some_and(|(mark, body)| mark == hash(body))
}

/// Checks the `format` setting of an existing configuration, so that an apply neither replaces nor compares a file from
/// a later release.
pub(crate) fn check_format(text: &str) -> Result<(), NewerFormat> {
    let table: toml::Table = text.parse().unwrap_or_default();
    let found = table.get("format").and_then(toml::Value::as_integer).and_then(|found| u64::try_from(found).ok());
    format::check(found.unwrap_or(format::FIRST), format::FIRST)
}

/// Returns a note that lists the planned settings that a manually edited file lacks. Returns `None` if there are none,
/// or if the plan has not changed since the file was written.
pub(crate) fn missing_settings_note(edited: &str, planned: &str) -> Option<String> {
    /// Settings that a change of the plan can remove, besides those of listeners.
    const OPTIONAL: [&str; 3] = ["bundle_signing_certificate", "bundle_signing_key_file", "edges"];
    let mark = planned.lines().next()?.strip_prefix(HASH_LINE_PREFIX)?;
    if edited.contains(mark) {
        return None;
    }
    let [edited, planned] = [edited, planned].map(|text| text.parse::<toml::Table>().unwrap_or_default());
    let changed = planned.iter().filter(|(key, value)| edited.get(*key) != Some(value));
    let changed =
        changed.map(|(key, value)| if value.is_array() { format!("[[{key}]]") } else { format!("{key} = {value}") });
    let optional = Listener::of_broker().map(Listener::key).chain(OPTIONAL);
    let removed = optional.filter(|key| edited.contains_key(*key) && !planned.contains_key(*key));
    let list = crate::words::join(changed.chain(removed.map(|key| format!("no {key}"))));
    if list.is_empty() {
        return None;
    }
    Some(format!(
        "was edited by hand, and keeps out these settings of the plan: {list}. Change the file, or move it away \
             and apply again. If the differences are intended, add the comment '# {mark}' to the file"
    ))
}

/// Returns a short digest. It detects accidental edits, and need not resist forgery.
fn hash(body: &str) -> String {
    const HASH_BYTES: usize = 8;
    hex(&glocal_pki::sha256(body.as_bytes())[..HASH_BYTES])
}

/// Returns the text of `node.toml` after the line with the hash.
fn body(plan: &Plan, node: &NodePlan) -> String {
    let mut text = format!(
        "# Configuration of {} in fabric '{}', written by 'glocal fabric apply'.\n\
         # Paths are relative to this file's directory. 'glocal check' reads it without starting anything.\n\n",
        node.id, plan.fabric
    );
    let role = |role| node.role == role;
    let signing = |file: &str| if plan.resigner.as_ref() == Some(&node.id) { quoted(file) } else { String::new() };
    let identity = [
        ("regionname", quoted(node.id.region().as_str())),
        ("agentname", quoted(node.id.agent().as_str())),
        ("is_global", role(NodeRole::Global).to_string()),
        ("is_region", role(NodeRole::Region).to_string()),
        ("is_agent", role(NodeRole::Agent).to_string()),
        ("tenant_id", quoted(plan.operator.as_str())),
        ("", String::new()),
        ("listen_address", quoted(&node.listen.to_string())),
    ];
    let ports = node.ports.of_broker().map(|(listener, port)| (listener.key(), port.to_string()));
    let rest = [
        ("ops_listen", quoted(&node.ops_listen)),
        ("", String::new()),
        ("fabric_root", quoted("root.pem")),
        ("bundle", quoted("bundle.glocal")),
        ("node_certificate", quoted("node.pem")),
        ("node_key_file", quoted("node.key")),
        ("bundle_signing_certificate", signing(SIGNING_CERTIFICATE)),
        ("bundle_signing_key_file", signing(SIGNING_KEY)),
        ("state_dir", quoted("state")),
    ];
    let store = node.store.iter().map(|(key, value)| (*key, quoted(value)));
    // An empty key stands for a blank line, and an empty value omits the setting.
    for (key, value) in identity.into_iter().chain(ports).chain(rest).chain(store) {
        if key.is_empty() {
            text.push('\n');
        } else if !value.is_empty() {
            // Writing to a string never fails.
            let _ = writeln!(text, "{key} = {value}");
        }
    }
    for edge in plan.edges_of(&node.id) {
        push_edge(&mut text, node, edge);
    }
    text
}

/// Appends the table of an edge. It omits the plan's tenants and rates, because a local copy would prevent a later
/// bundle from widening them.
fn push_edge(text: &mut String, node: &NodePlan, edge: &EdgePlan) {
    let dials = edge.dial == node.id;
    let peer = if dials { &edge.accept } else { &edge.dial };
    let comment = if dials { "" } else { "# The peer dials; this side accepts.\n" };
    let addresses = if dials { format!("addresses = [{}]\n", quoted(&edge.address)) } else { String::new() };
    let _ = write!(
        text,
        "\n{comment}[[edges]]\nname = {}\npeer = {}\n{addresses}tenants = [\"*\"]\n",
        quoted(edge.name.as_str()),
        quoted(&peer.to_string()),
    );
}
