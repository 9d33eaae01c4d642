//! Refuses a plan that the running controller could not parse. After an upgrade, the commands are newer than the
//! controller until it restarts. A controller that cannot parse its plan stops enrolling and renewing.

use glocal_protocol::Request;
use glocal_protocol::status::Status;
use toml::{Table, Value};

use super::{Control, advised};
use crate::shared::machine::socket;
use crate::shared::terminal::failure::with_hint;

/// Major and minor number of a release.
type Release = (u32, u32);

const RELEASE_OF_FLEET_RULES: Release = (0, 7);

/// Settings of the plan that the first controller did not have, by the release that added them.
const NEWER_KEYS: [(Release, &[&str]); 6] = [
    (
        (0, 6),
        &[
            "away_days",
            "node.bridge_address",
            "node.broker_address",
            "node.enroll_address",
            "node.mqtt_address",
            "node.mqtt_port",
            "node.nats_address",
            "node.nats_ws_address",
            "node.single_address",
            "node.single_port",
            "node.stream_store_client_certificate",
            "node.stream_store_client_key_file",
            "node.tenants",
            "tenant.site",
        ],
    ),
    ((0, 7), &["edge.metered", "grant.topic", "leaf_days_max", "mqtt", "rule.topic", "tenant.compress", "tenant.mqtt"]),
    ((0, 8), &["tenant.unlisted"]),
    ((0, 9), &["tenant.confine_sites"]),
    (
        (0, 10),
        &[
            "edge.accept_rate",
            "edge.dial_rate",
            "edge.metric",
            "edge.rate",
            "edge.tenant_rate",
            "grace_period",
            "node.enroll_proxy_port",
            "node.grace_period",
        ],
    ),
    ((0, 11), &["edge.own_line", "node.downlink_rate", "node.drain", "node.uplink_rate"]),
];

impl Control {
    /// Fails if the controller still runs a release that could not parse the plan in `text`.
    pub(crate) fn check_release(&self, text: &str) -> anyhow::Result<()> {
        // A stopped controller needs no check, because it will start with this binary.
        let Ok(Status { version, .. }) = socket::ask(&self.installation.socket(), &Request::Status(None)) else {
            return Ok(());
        };
        if version == env!("CARGO_PKG_VERSION") {
            return Ok(());
        }
        let plan = self.directory.parse(text).map_err(advised)?;
        let has_fleet_rules = plan.rules.iter().any(|(_, rule)| rule.is_for_fleet());
        let Some(unknown) = first_unknown(&version, &text.parse()?, has_fleet_rules) else { return Ok(()) };
        let error = anyhow::anyhow!("the controller still runs {version}, which does not know {unknown}");
        Err(with_hint(error, "nothing was changed; restart the controller with this binary, and try again"))
    }
}

/// Describes the first part of `plan` that the release `version` does not support.
fn first_unknown(version: &str, plan: &Table, has_fleet_rules: bool) -> Option<String> {
    let mut numbers = version.split('.').map(|number| number.parse::<u32>().ok());
    let running = numbers.next().flatten().zip(numbers.next().flatten());
    let mut unknown = NEWER_KEYS.iter().filter(|(since, _)| running < Some(*since)).flat_map(|(_, keys)| *keys);
    if let Some(key) = unknown.find(|key| has_key(plan, key)) {
        return Some(format!("the plan's key '{key}'"));
    }
    if has_fleet_rules && running < Some(RELEASE_OF_FLEET_RULES) {
        return Some("rules for fleets".to_owned());
    }
    None
}

/// Returns true if the plan has the setting at `path`. For example, `edge.metered` means `metered` in any `[[edge]]`
/// table.
fn has_key(plan: &Table, path: &str) -> bool {
    let Some((list, key)) = path.split_once('.') else { return plan.contains_key(path) };
    let mut tables = plan.get(list).and_then(Value::as_array).into_iter().flatten();
    tables.any(|table| table.get(key).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unknown(version: &str, plan: &str) -> Option<String> {
        first_unknown(version, &plan.parse().unwrap(), false)
    }

    #[test]
    fn a_key_needs_the_release_that_has_added_it() {
        let site = "[[tenant]]\nid = 'a'\n[[tenant]]\nid = 'b'\n[[tenant.site]]\nname = 'p'\n";
        let metered = "edge = [{ name = 'e', metered = false }]\n";
        for version in ["0.5.0", "0.5.12", "", "next"] {
            assert_eq!(unknown(version, site).unwrap(), "the plan's key 'tenant.site'", "{version}");
            assert_eq!(unknown(version, "[[edge]]\ntenants = ['a']\n"), None, "{version}");
        }
        assert_eq!(unknown("0.6.0", site), None);
        assert_eq!(unknown("0.6.3", metered).unwrap(), "the plan's key 'edge.metered'");
        assert_eq!(unknown("0.6.0", "mqtt.stored = true").unwrap(), "the plan's key 'mqtt'");
        for version in ["0.7.0", "0.10.0", "1.0.0-rc.1"] {
            assert_eq!(unknown(version, metered), None, "{version}");
        }
    }

    #[test]
    fn rules_for_fleets_need_their_release_without_a_new_key() {
        assert_eq!(first_unknown("0.6.0", &Table::new(), true).unwrap(), "rules for fleets");
        assert_eq!(first_unknown("0.7.0", &Table::new(), true), None);
    }
}
