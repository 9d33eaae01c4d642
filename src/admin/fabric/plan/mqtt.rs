//! Parses the table `mqtt` in a fabric's plan, which configures stored MQTT sessions for all tenants or for one. A
//! tenant's setting overrides the top-level setting.

use glocal_core::access::bundle::{MqttTerms, RetainedTerms};
use glocal_settings::Reader;
use glocal_settings::units::SECOND;

/// Settings of stored MQTT sessions. The top-level limits also apply to a tenant that enables stored sessions only for
/// itself.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct MqttSettings {
    is_stored: bool,
    limits: MqttTerms,
}

impl MqttSettings {
    pub(super) fn terms(self) -> Option<MqttTerms> {
        if self.is_stored { Some(self.limits) } else { None }
    }

    pub(super) const fn retained(self) -> RetainedTerms {
        self.limits.retained()
    }
}

/// Reads the `mqtt` table of a tenant, or the top-level table if `inherited` is `None`.
pub(super) fn read_mqtt(parent: &Reader<'_>, inherited: Option<MqttSettings>) -> MqttSettings {
    let default = inherited.unwrap_or_default();
    let Some(table) = parent.table("mqtt") else { return default };
    let percent = |key, default: u8| table.number(key, 1..=100).unwrap_or(default);
    let old = default.limits;
    let limits = MqttTerms {
        session_seconds: table.duration("session_expiry", SECOND, 1..=u32::MAX).unwrap_or(old.session_seconds),
        backlog_messages: table.number("backlog_messages", 1..=u32::MAX).unwrap_or(old.backlog_messages),
        backlog_bytes: table.size("backlog_bytes", 1..=i64::MAX.unsigned_abs()).unwrap_or(old.backlog_bytes),
        queues_percent: percent("queues_percent", old.queues_percent),
        retained_percent: percent("retained_percent", old.retained_percent),
        retained_agent_percent: percent("retained_agent_percent", old.retained_agent_percent),
    };
    if inherited.is_none() && table.value("stored").is_none() {
        // `stored` is required, because replacing that line with a limit would otherwise silently disable stored
        // sessions.
        table
            .at_key("stored")
            .report("missing: write 'stored = true' beside the limits, or 'stored = false' to keep sessions in memory");
    }
    let is_stored = table.flag("stored").unwrap_or(default.is_stored);
    table.finish();
    MqttSettings { is_stored, limits }
}
