//! Lists the settings of Cresco, Glocal's predecessor, that have no meaning in Glocal. They cause notes instead of
//! errors, so Cresco's files can be used unchanged.

/// Patterns for Cresco's settings, grouped by the reason for ignoring them. Patterns are in lower case, and a final `*`
/// matches any characters.
const IGNORED: &[(&str, &[&str])] = &[
    (
        "brokers find each other by the edges in the plan",
        &[
            "discovery_*",
            "netdiscovery*",
            "peer_discovery_*",
            "regional_*",
            "gc_connect_retry",
            "global_connect_attempts",
        ],
    ),
    (
        "there is no ActiveMQ broker",
        &[
            "activemq_*",
            "activeproducerworker_*",
            "agentconsumer_*",
            "agentproducer_*",
            "broker_bridge_*",
            "broker_control_bridge_split",
            "broker_memory_limit",
            "broker_message_ttl",
            "broker_quarantine_*",
            "broker_store_limit",
            "broker_temp_limit",
            "broker_tls_ready_*",
            "controlplane_*",
            "dataplane_*",
            "dp-journal_dir",
            "failover_reconnect_delay",
            "journal_dir",
            "max_reconnect_attempts",
            "prefetch_rate_multiplier",
            "queue_all_consumers_exclusive",
            "queue_prefetch_limit",
            "topic_*",
            "use_exponential_backoff",
        ],
    ),
    (
        "certificates and keys are PEM files, see node_certificate and node_key",
        &[
            "broker_security_secret",
            "crypto_*",
            "keystore*",
            "messagekeysize",
            "msg_signing_*",
            "public_key_*",
            "truststore*",
        ],
    ),
    ("brokers do not report descriptions of their hosts", &["environment", "location", "platform"]),
    (
        "there is no Java or OSGi runtime",
        &["agentconfig", "derby.*", "ds.*", "felix.*", "obr.*", "org.osgi.*", "versionconfig"],
    ),
    (
        "there are no plugins",
        &["enable_*", "localpluginrepo", "plugin*", "repo_*", "stunnel_*", "sysinfo_*", "wsapi_*"],
    ),
    (
        "it belongs to a part of Cresco that does not exist here",
        &[
            "agent_data_directory",
            "agent_ping_*",
            "capability_*",
            "comm_watchdog_*",
            "console_*",
            "controller_*",
            "coordinator_*",
            "cresco_*",
            "db_*",
            "failure_*",
            "forward_global_kpi",
            "global_optional",
            "health_*",
            "inode_id",
            "ipv6",
            "is_standalone",
            "isipv6",
            "java.*",
            "link_quality_*",
            "metrics_*",
            "net_*",
            "period_multiplier",
            "perftimer",
            "port",
            "region_ping_*",
            "resource_*",
            "retrywait",
            "root_log_level",
            "security_peer_federation",
            "security_profile",
            "state_update_*",
            "tmp_data",
            "watchdog_*",
        ],
    ),
];

/// Returns the reason why a setting of Cresco is ignored. Returns `None` for any other setting.
pub(super) fn ignore_reason(name: &str) -> Option<&'static str> {
    let name = name.to_ascii_lowercase();
    let is_match = |pattern: &&str| match pattern.strip_suffix('*') {
        Some(prefix) => name.starts_with(prefix),
        None => name == *pattern,
    };
    IGNORED.iter().find(|(_, patterns)| patterns.iter().any(is_match)).map(|(reason, _)| *reason)
}
