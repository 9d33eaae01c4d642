//! Checks whether the size limits of a tenant's streams, buckets and MQTT storage together fit into its quota at the
//! home.

use glocal_client::StreamConfig;
use glocal_core::mqtt::RETAINED_STREAM;
use glocal_settings::human::show_size;
use serde_json::Value;

/// Returns a warning if the limits add up to more than the quota. `usage` is the home's response to `USAGE`.
pub(crate) fn warning<'s>(usage: &Value, streams: impl Iterator<Item = &'s StreamConfig>) -> Option<String> {
    let limit = |key: &str| usage.get("limits")?.get(key)?.as_u64();
    let quota_bytes = limit("bytes")?;
    let limited = streams.filter(|stream| stream.name != RETAINED_STREAM).filter_map(|stream| stream.max_bytes);
    let parts = [
        ("streams and buckets", limited.fold(0, u64::saturating_add)),
        ("the queues of MQTT sessions", limit("queued_bytes").unwrap_or(0)),
        ("retained messages", limit("retained_bytes").unwrap_or(0)),
    ];
    let sum = parts.iter().map(|(_, bytes)| *bytes).fold(0, u64::saturating_add);
    let excess = sum.checked_sub(quota_bytes).filter(|excess| *excess > 0)?;
    let shown =
        parts.iter().filter(|(_, bytes)| *bytes > 0).map(|(part, bytes)| format!("{} for {part}", show_size(*bytes)));
    Some(format!(
        "the limits exceed the quota of {} by {}: {}. A log may refuse messages before it reaches its limit; \
         lower a max_bytes, or ask the operator to raise stream_bytes",
        show_size(quota_bytes),
        show_size(excess),
        Vec::from_iter(shown).join(", ")
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const MIB: u64 = 1 << 20;

    fn warning_for(limits: &Value, mebibytes: &[u64]) -> Option<String> {
        let streams = Vec::from_iter(mebibytes.iter().map(|size| StreamConfig::new("log").max_bytes(size * MIB)));
        warning(&json!({ "limits": limits }), streams.iter())
    }

    #[test]
    fn the_limits_of_mqtt_count_beside_those_of_the_streams() {
        let limits = json!({ "bytes": 1024 * MIB, "queued_bytes": 256 * MIB, "retained_bytes": 256 * MIB });
        assert_eq!(warning_for(&limits, &[500, 12]), None);
        let warning = warning_for(&limits, &[800, 10]).unwrap();
        for part in ["by 298", "810", "queues of MQTT", "retained"] {
            assert!(warning.contains(part), "{warning}");
        }
    }

    #[test]
    fn a_tenant_without_mqtt_counts_only_its_streams() {
        let limits = json!({ "bytes": 1024 * MIB });
        assert_eq!(warning_for(&limits, &[800, 10]), None);
        assert!(warning_for(&limits, &[800, 800]).is_some_and(|warning| !warning.contains("MQTT")));
    }
}
