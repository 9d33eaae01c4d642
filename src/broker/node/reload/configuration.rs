//! Reloads the files of a running broker: its configuration, its certificate and its bundle.

use std::sync::Arc;

use glocal_config::{self, Config, EdgeConfig};
use glocal_core::listener::Listener;
use glocal_core::name::Label;
use glocal_os::clock::unix_now;
use glocal_protocol::bundle::ReloadReport;
use glocal_protocol::revision::Revision;

use crate::context::Context;
use crate::context::reloader::Reloader;
use crate::start::{self, StartError};

impl Reloader {
    /// Reads the configuration, the node's certificate and the bundle file again, and applies the changes. The node
    /// itself retries refused updates ([`Reloader::pending`]).
    pub async fn reload(&self, context: &Context) -> ReloadReport {
        self.pending.clear_refusals();
        // Update the known state of the files, so that the next check compares with the contents that are read now.
        self.have_files_changed(context).await;
        self.read_again(context).await
    }

    /// Like [`Reloader::reload`], but does not log known refusals again.
    pub(super) async fn read_again(&self, context: &Context) -> ReloadReport {
        let mut report = ReloadReport::default();
        let before = context.trust();
        self.reload_config(context, &mut report).await;
        if self.reload_roots(context).await {
            report.changed.push("further roots".to_owned());
        }
        let mut signer = self.reload_signer(context, &mut report);
        let mut identity = self.reload_identity(context).await;
        self.reload_bundle(context, &mut report).await;
        // The newer bundle may admit either certificate.
        if signer.is_err() {
            signer = self.reload_signer(context, &mut report);
        }
        if identity.is_err() {
            identity = self.reload_identity(context).await;
        }
        if let Err(error) = signer {
            self.refuse(&mut report, "bundle key", error.in_full());
        }
        if let Err(error) = identity {
            self.refuse(&mut report, "certificate", error.in_full());
        }
        let trust = context.trust();
        if trust.identity().chain() != before.identity().chain() {
            report.changed.push(format!("node_certificate renewed, expires {}", trust.identity_ends()));
        }

        // Outdated files are added afterwards, because another attempt would not help them.
        self.pending.end_attempt(report.refused.clone(), context.clock.now());
        self.pending.set_restart(&report.restart);
        report.refused.append(&mut report.outdated);
        report.bundle = context.shared.bundle();
        let remarks = start::remarks(&context.config());
        report.warnings = remarks.iter().filter(|note| note.is_warning).map(|note| note.problem.to_string()).collect();
        log_report(&report);
        report
    }

    /// Returns the configuration in the file, which may differ from the running one. Returns `None` if it has errors.
    pub(crate) fn config_on_disk(&self, context: &Context) -> Option<Config> {
        let loaded = Config::load(&context.config().file, &self.overrides, glocal_config::environment());
        loaded.ok().map(|loaded| loaded.config)
    }

    /// Adds a refusal to the report, and logs it unless it is already known. `what` names the refused file.
    fn refuse(&self, report: &mut ReloadReport, what: &str, text: String) {
        if !self.pending.is_repeated_refusal(&text) {
            tracing::error!("{what} refused, the present one stays in force: {text}");
        }
        report.refused.push(text);
    }

    /// Applies the configuration file, unless it has errors or a changed setting needs a restart.
    async fn reload_config(&self, context: &Context, report: &mut ReloadReport) {
        let mut update_state = self.update_lock.lock().await;
        let overrides = self.overrides.as_slice();
        let new = match Config::load(&update_state.raw.file, overrides, glocal_config::environment()) {
            Ok(loaded) => Arc::new(loaded.config),
            Err(errors) => {
                for line in errors.to_string().lines() {
                    self.refuse(report, "configuration", line.to_owned());
                }
                return;
            }
        };
        report.restart = needing_restart(&update_state.raw, &new).into_iter().map(str::to_owned).collect();
        let changes = describe_changes(&update_state.raw, &new);
        if !report.restart.is_empty() || changes.is_empty() {
            return;
        }
        let checked = start::check_tenant_leaves(&new, unix_now());
        if let Err(error) = checked.and_then(|()| start::check_shared(&new, update_state.holding.bundle())) {
            return self.refuse(report, "configuration", error.in_full());
        }
        let holding = update_state.holding.clone();
        match update_state.apply(context, holding, Some(new)).await {
            Ok(()) => {
                self.publish(&update_state, context);
                report.changed.extend(changes);
            }
            Err(refused) => {
                // No bundle was refused, so the status lists none.
                self.refusals.count_and_log(&refused, "configuration", context.clock.now());
                report.refused.push(refused.to_string());
            }
        }
    }

    /// Loads a renewed certificate of the bundle key, or the key of a later epoch. The old signer stays if the files
    /// cannot be used.
    fn reload_signer(&self, context: &Context, report: &mut ReloadReport) -> Result<(), StartError> {
        let Some(resigner) = self.resigner() else { return Ok(()) };
        let trust = context.trust();
        let signer = start::signer(&context.config(), trust.configured_roots(), trust.bundle().head())?;
        if signer.is_some_and(|signer| resigner.signer.adopt_if_newer(signer)) {
            report.changed.push("bundle_signing_certificate renewed".to_owned());
        }
        Ok(())
    }

    async fn reload_bundle(&self, context: &Context, report: &mut ReloadReport) {
        let before = context.shared.bundle();
        let outcome = self.read_bundle_file(context).await;
        if outcome.has_changed {
            let after = context.shared.bundle();
            let show = |(epoch, version): (u64, u64)| Revision(version).in_epoch(epoch);
            let line = if after == before {
                format!("sections of bundle {}", show(after))
            } else {
                format!("bundle {} -> {}", show(before), show(after))
            };
            report.changed.push(line);
        }
        if let Some(refused) = outcome.refused {
            let list = if refused.reason.is_retryable() { &mut report.refused } else { &mut report.outdated };
            list.push(refused.report(context.config().bundle.display().to_string()).to_string());
        }
    }
}

/// Logs the changes of a reload, and the settings that need a restart.
fn log_report(report: &ReloadReport) {
    for line in &report.changed {
        tracing::info!("reloaded: {line}");
    }
    if !report.restart.is_empty() {
        let keys = report.restart.join(", ");
        tracing::warn!(%keys, "not reloaded: these keys need a restart, so no change to the configuration was \
             applied");
    }
}

/// Settings that are compared together, and a function that returns true if they differ. Reports name the first
/// setting.
struct SettingGroup(&'static [&'static str], fn(&Config, &Config) -> bool);

/// Settings that cannot change on a running node, in addition to the ports of listeners.
const FIXED: &[SettingGroup] = &[
    SettingGroup(&["regionname", "agentname", "is_global", "is_region", "is_agent"], |old, new| {
        old.node != new.node || old.role != new.role
    }),
    SettingGroup(&["tenant_id", "tenant_id_form"], |old, new| old.tenant_id != new.tenant_id),
    SettingGroup(&["broker_require_client_auth", "anonymous_tenant"], |old, new| old.clients != new.clients),
    SettingGroup(&["security_regional_ca"], |old, new| old.security_regional_ca != new.security_regional_ca),
    SettingGroup(&["listen_address"], |old, new| old.listen_address != new.listen_address),
    SettingGroup(&["ops_listen"], |old, new| old.ops_listen != new.ops_listen),
    SettingGroup(&["state_dir"], |old, new| old.state_dir != new.state_dir),
    SettingGroup(&["fabric_root"], |old, new| old.fabric_root != new.fabric_root),
    SettingGroup(&["bundle_signing_key", "bundle_signing_certificate"], |old, new| {
        old.bundle_signing != new.bundle_signing
    }),
    SettingGroup(&["fabric_dir"], |old, new| {
        old.controller.as_ref().map(|old| &old.fabric_dir) != new.controller.as_ref().map(|new| &new.fabric_dir)
    }),
    SettingGroup(&["log_format"], |old, new| old.log_format != new.log_format),
    SettingGroup(&["log_level"], |old, new| old.log_level != new.log_level),
    SettingGroup(&["stream_ignore_replicas"], |old, new| old.stream_ignore_replicas != new.stream_ignore_replicas),
    SettingGroup(&["stream_key_file"], |old, new| old.stream_key_file != new.stream_key_file),
    SettingGroup(
        &[
            "stream_store",
            "stream_store_ca",
            "stream_store_password_file",
            "stream_store_client_certificate",
            "stream_store_client_key_file",
        ],
        |old, new| old.stream_store != new.stream_store,
    ),
    SettingGroup(&["mqtt_record_bytes"], |old, new| old.mqtt_record_bytes != new.mqtt_record_bytes),
    SettingGroup(&["ready_file"], |old, new| old.ready_file != new.ready_file),
    SettingGroup(&["runtime_threads"], |old, new| old.runtime_threads != new.runtime_threads),
    SettingGroup(&["bridge_threads"], |old, new| old.bridge_threads != new.bridge_threads),
    SettingGroup(&["bridge_grace_ms"], |old, new| old.bridge_grace_ms != new.bridge_grace_ms),
];

/// Settings that can change on a running node, except for `edges`.
const RELOADABLE: &[SettingGroup] = &[
    SettingGroup(&["tenant_namespacing"], |old, new| old.tenant_namespacing != new.tenant_namespacing),
    SettingGroup(&["transition"], |old, new| old.transition != new.transition),
    SettingGroup(&["strict"], |old, new| old.strict != new.strict),
    SettingGroup(&["broker_security_enabled"], |old, new| old.broker_security_enabled != new.broker_security_enabled),
    SettingGroup(&["broker_shared_destinations"], |old, new| {
        old.broker_shared_destinations != new.broker_shared_destinations
    }),
    SettingGroup(&["broker_cross_tenant_sinks"], |old, new| {
        old.broker_cross_tenant_sinks != new.broker_cross_tenant_sinks
    }),
    SettingGroup(&["broker_superuser_tenants"], |old, new| {
        old.broker_superuser_tenants != new.broker_superuser_tenants
    }),
    SettingGroup(&["broker_security_log_allow"], |old, new| {
        old.broker_security_log_allow != new.broker_security_log_allow
    }),
    SettingGroup(&["node_certificate"], |old, new| old.node_certificate != new.node_certificate),
    SettingGroup(&["node_key"], |old, new| old.node_key.path() != new.node_key.path()),
    SettingGroup(&["bundle"], |old, new| old.bundle != new.bundle),
    SettingGroup(&["bundle_min_version"], |old, new| old.bundle_min_version != new.bundle_min_version),
    SettingGroup(&["lame_duck_ms"], |old, new| old.lame_duck_ms != new.lame_duck_ms),
    SettingGroup(&["drain_ms"], |old, new| old.drain_ms != new.drain_ms),
    SettingGroup(&["tenant_messages_per_s"], |old, new| {
        old.rates.tenant_messages_per_s != new.rates.tenant_messages_per_s
    }),
    SettingGroup(&["tenant_bytes_per_s"], |old, new| old.rates.tenant_bytes_per_s != new.rates.tenant_bytes_per_s),
    SettingGroup(&["session_messages_per_s"], |old, new| {
        old.rates.session_messages_per_s != new.rates.session_messages_per_s
    }),
    SettingGroup(&["session_bytes_per_s"], |old, new| old.rates.session_bytes_per_s != new.rates.session_bytes_per_s),
    SettingGroup(&["memory_bytes"], |old, new| old.memory_bytes != new.memory_bytes),
    SettingGroup(&["tenant_memory_bytes"], |old, new| old.tenant_memory_bytes != new.tenant_memory_bytes),
    SettingGroup(&["busy_poll_us"], |old, new| old.busy_poll_us != new.busy_poll_us),
    SettingGroup(&["nats_tls_first_ms"], |old, new| old.nats_tls_first_ms != new.nats_tls_first_ms),
    SettingGroup(&["nats_ws_allowed_origins"], |old, new| old.nats_ws_allowed_origins != new.nats_ws_allowed_origins),
    SettingGroup(&["http_allowed_origins"], |old, new| old.http_allowed_origins != new.http_allowed_origins),
    SettingGroup(&["mqtt_tls12"], |old, new| old.mqtt_tls12 != new.mqtt_tls12),
    SettingGroup(&["mqtt_tls12_without_ems"], |old, new| old.mqtt_tls12_without_ems != new.mqtt_tls12_without_ems),
    SettingGroup(&["global_controller_host", "global_controller_port"], |old, new| old.uplink != new.uplink),
    SettingGroup(&["proxy", "proxy_password_file", "no_proxy"], |old, new| old.proxy != new.proxy),
    SettingGroup(&["enroll_proxy_daily_bytes"], |old, new| {
        old.enroll_proxy_daily_bytes != new.enroll_proxy_daily_bytes
    }),
    SettingGroup(&["hub_address"], |old, new| old.hub_address != new.hub_address),
    SettingGroup(&["remote_status"], |old, new| old.remote_status != new.remote_status),
];

/// Returns the names of all settings that can change on a running node.
pub fn reloadable_keys() -> impl Iterator<Item = &'static str> {
    ["edges"].into_iter().chain(RELOADABLE.iter().flat_map(|compared| compared.0).copied())
}

/// Returns the changed settings that a running node cannot apply.
fn needing_restart(old: &Config, new: &Config) -> Vec<&'static str> {
    let moved = Listener::ALL.into_iter().filter(|listener| old.ports.get(*listener) != new.ports.get(*listener));
    moved.map(Listener::key).chain(changed_settings(FIXED, old, new)).collect()
}

/// Returns the first setting of each changed entry.
fn changed_settings(compared: &[SettingGroup], old: &Config, new: &Config) -> impl Iterator<Item = &'static str> {
    compared
        .iter()
        .filter(|SettingGroup(_, differs)| differs(old, new))
        .filter_map(|SettingGroup(keys, _)| keys.first().copied())
}

/// Describes the changes that can be applied to a running node.
fn describe_changes(old: &Config, new: &Config) -> Vec<String> {
    let mut lines: Vec<_> = changed_settings(RELOADABLE, old, new).map(|key| format!("{key} changed")).collect();
    if old.fetched_addresses != new.fetched_addresses || old.fetched_tunnels != new.fetched_tunnels {
        lines.push("addresses from the controller changed".to_owned());
    }
    if old.uses_edges_of_bundle != new.uses_edges_of_bundle {
        let source = if new.uses_edges_of_bundle { "bundle" } else { "file" };
        lines.push(format!("edges are now those of the {source}"));
        return lines;
    }
    let before = edge_names(&old.edges);
    let after = edge_names(&new.edges);
    for name in after.iter().filter(|name| !before.contains(name)) {
        lines.push(format!("edge '{name}' added"));
    }
    for name in before.iter().filter(|name| !after.contains(name)) {
        lines.push(format!("edge '{name}' removed"));
    }
    for edge in &new.edges {
        // An edge that has only moved within the file is unchanged.
        let same = |before: &EdgeConfig| EdgeConfig { line: edge.line, ..before.clone() } == *edge;
        if old.edges.iter().any(|before| before.name == edge.name && !same(before)) {
            lines.push(format!("edge '{}' changed", edge.name));
        }
    }
    lines
}

/// Returns the names of the edges, for reports.
fn edge_names(edges: &[EdgeConfig]) -> Vec<&Label> {
    edges.iter().map(|edge| &edge.name).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use glocal_config::KEYS;

    #[test]
    fn every_key_is_reloadable_or_needs_a_restart() {
        let fixed = FIXED.iter().flat_map(|compared| compared.0).copied();
        let mut compared: Vec<_> = reloadable_keys().chain(fixed).chain(Listener::ALL.map(Listener::key)).collect();
        let mut keys: Vec<_> = KEYS.iter().map(|key| key.name).collect();
        compared.sort_unstable();
        keys.sort_unstable();
        assert_eq!(compared, keys);
    }

    #[test]
    fn a_reload_names_the_listener_or_the_address_that_has_changed() {
        let compiled = |line: &str| {
            let text = format!("regionname = 'r'\nagentname = 'n'\nis_region = true\n{line}");
            glocal_config::compile(&text, "node.toml".as_ref(), &[], []).unwrap().config
        };
        let old = compiled("");
        for key in Listener::of_broker().map(Listener::key) {
            assert_eq!(needing_restart(&old, &compiled(&format!("{key} = 0"))), [key]);
        }
        assert_eq!(needing_restart(&old, &compiled("listen_address = '::1'")), ["listen_address"]);
    }
}
