//! Tests for the compilation of configurations.

mod cresco;
mod files;
mod kinds;
#[cfg(debug_assertions)]
mod lookups;
mod sources;

use std::path::Path;

use crate::fixtures::tenant;
use glocal_core::limits::{EDGE_BYTES_DEFAULT, EDGE_LANE_BYTES_MAX};

use crate::*;

/// Valid configuration to which tests add lines.
pub(super) const BASE: &str = "regionname = \"region-a\"\nagentname = \"broker\"\nis_region = true\n";

pub(super) fn compile_with(
    text: &str,
    overrides: &[(&str, &str)],
    env: &[(&str, &str)],
) -> Result<Loaded, ConfigErrors> {
    let own =
        |pairs: &[(&str, &str)]| pairs.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect::<Vec<_>>();
    compile(text, Path::new("/etc/glocal/node.toml"), &own(overrides), own(env))
}

/// Compiles [`BASE`] with further lines.
pub(super) fn with(lines: &str) -> Result<Loaded, ConfigErrors> {
    compile_with(&format!("{BASE}{lines}"), &[], &[])
}

pub(super) fn errors(result: Result<Loaded, ConfigErrors>) -> Vec<String> {
    let errors = result.expect_err("it compiled");
    errors.to_string().lines().map(|line| line.replace("/etc/glocal/", "")).collect()
}

#[test]
fn defaults_are_secure() {
    let Loaded { config, notes } = with("").unwrap();
    assert!(config.tenant_namespacing && config.broker_security_enabled && config.security_regional_ca);
    assert_eq!(config.clients, ClientAuth::Required);
    assert_eq!(config.tenant_id.as_str(), "default");
    assert_eq!(config.role, NodeRole::Region);
    assert_eq!(config.node.to_string(), "region-a/broker");
    assert_eq!(config.address(Listener::Native).to_string(), "[::]:32010");
    assert_eq!(config.address(Listener::Quic).to_string(), "[::]:32011");
    assert_eq!(config.address(Listener::Bridge).to_string(), "[::]:32010");
    assert_eq!(config.ops_listen.map(|a| a.to_string()).as_deref(), Some("127.0.0.1:32080"));
    assert_eq!(config.state_dir, Path::new("/etc/glocal/state"));
    assert_eq!(config.node_key, SecretSource::File("/etc/glocal/node.key".into()));
    assert_eq!(config.broker_superuser_tenants, None);
    assert_eq!((config.ports.get(Listener::Nats), config.uplink, config.ready_file), (None, None, None));
    assert!(!config.transition && !config.strict && config.broker_cross_tenant_sinks.is_empty());
    assert!(notes.is_empty() && config.edges.is_empty());
}

#[test]
fn the_document_equals_the_table() {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/reference/configuration.md");
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(&file, markdown()).unwrap();
    }
    let document = std::fs::read_to_string(&file).unwrap_or_default();
    assert!(
        document == markdown(),
        "docs/reference/configuration.md is not up to date: UPDATE_DOCS=1 cargo test -p glocal-config"
    );
}

#[test]
fn an_edge_is_typed() {
    let text = "[[edges]]\nname = \"up\"\npeer = \"global/broker-g\"\naddresses = [\"127.0.0.1:32010\", \"[::1]:7\"]\n\
                tenants = [\"acme-*\", \"beta\"]\nrate = \"100 Mbit/s\"\ntenant_rate = \"8 Mbit/s\"\nmetric = 5\n";
    let config = with(text).unwrap().config;
    let edge = &config.edges[0];
    assert_eq!((edge.name.as_str(), edge.peer.to_string().as_str()), ("up", "global/broker-g"));
    assert_eq!(edge.addresses.iter().map(ToString::to_string).collect::<Vec<_>>(), ["127.0.0.1:32010", "[::1]:7"]);
    assert!(edge.tenants.matches(&tenant("acme-eu")));
    assert!(!edge.tenants.matches(&tenant("gamma")));
    assert_eq!((edge.rate_bits_per_second, edge.metric, edge.mode), (Some(100_000_000), 5, EdgeMode::Shared));
    assert_eq!(edge.tenant_rate_bits_per_second, Some(8_000_000));
    assert_eq!(edge.line, 4);
}

#[test]
fn the_uplink_serves_the_one_edge_without_addresses() {
    let uplink = "global_controller_host = \"g.example\"\nglobal_controller_port = 32010\n";
    let edge = |name: &str| format!("[[edges]]\nname = \"{name}\"\npeer = \"global/g\"\n");
    let config = with(&format!("{uplink}{}", edge("up"))).unwrap().config;
    assert_eq!(config.addresses_of(&config.edges[0])[0].to_string(), "g.example:32010");
    assert!(with(uplink).unwrap().config.uplink.is_some(), "the edge may be in the bundle only");

    let two = errors(with(&format!("{uplink}{}{}", edge("up"), edge("up2"))));
    assert_eq!(
        two,
        ["node.toml:4: global_controller_host: applies to exactly one [[edges]] entry without addresses, \
          but there are 2; set the addresses of each edge"]
    );
    let config = with("global_controller_host = \"g\"\n").unwrap().config;
    assert_eq!(config.uplink.unwrap().to_string(), "g:32010");
    let notes = with("global_controller_host = \"g\"\nglobal_controller_port = 32005\n").unwrap().notes;
    assert!(
        notes[0].is_warning && notes[0].problem.to_string().contains("32005 is Cresco's discovery port"),
        "{notes:?}"
    );
    assert_eq!(
        errors(compile_with(&format!("regionname = \"g\"\nagentname = \"g\"\nis_global = true\n{uplink}"), &[], &[])),
        [
            "node.toml:4: global_controller_host: has no effect on a global; set the addresses of the edge to the other global instead"
        ]
    );
}

#[test]
fn the_role_is_exactly_one() {
    let names = "regionname = \"a\"\nagentname = \"b\"\n";
    assert_eq!(
        errors(compile_with(names, &[], &[])),
        ["node.toml:1: is_region: one of is_global, is_region and is_agent must be true; none is"]
    );
    assert_eq!(
        errors(compile_with(&format!("{names}is_global = true\nis_region = true\n"), &[], &[])),
        [
            "node.toml:4: is_region: only one of is_global, is_region and is_agent may be true; is_global and is_region are"
        ]
    );
}

#[test]
fn anonymous_clients_need_their_own_tenant() {
    let open = "broker_require_client_auth = false\n";
    assert_eq!(
        errors(with(open)),
        [
            "node.toml:4: broker_require_client_auth: false needs anonymous_tenant, the tenant of clients without a certificate"
        ]
    );
    let loaded = with(&format!("{open}anonymous_tenant = \"guests\"\n")).unwrap();
    assert_eq!(loaded.config.clients, ClientAuth::AnonymousAs(tenant("guests")));
    assert!(loaded.notes[0].is_warning);
    assert!(
        loaded.notes[0].problem.to_string().contains("admitted as tenant \"guests\""),
        "{}",
        loaded.notes[0].problem
    );
    assert_eq!(
        errors(with(&format!("{open}anonymous_tenant = \"ops\"\nbroker_superuser_tenants = [\"ops\"]\n"))),
        [
            "node.toml:5: anonymous_tenant: \"ops\" is in broker_superuser_tenants; anonymous clients cannot be superusers"
        ]
    );
    assert_eq!(errors(with("anonymous_tenant = \"guests\"\n")).len(), 1, "a tenant without its switch is a mistake");
}

#[test]
fn listeners_do_not_share_ports() {
    assert_eq!(
        errors(with("quic_port = 32010\n")),
        ["node.toml:4: quic_port: 32010 is bridge_port, too; both are UDP"]
    );
    assert_eq!(
        errors(with("ops_listen = \"127.0.0.1:32010\"\n")),
        ["node.toml:4: ops_listen: port 32010 is of both ops_listen and broker_port; both are TCP"]
    );
    assert_eq!(
        errors(with("nats_port = 32010\n")),
        ["node.toml:4: nats_port: 32010 is broker_port, too; both are TCP"]
    );
    assert!(with("broker_port = 0\nquic_port = 0\nbridge_port = 0\nops_listen = \"127.0.0.1:0\"\n").is_ok());
    assert_eq!(with("ops_listen = \"off\"\n").unwrap().config.ops_listen, None);
    assert!(
        with("ops_listen = \"0.0.0.0:9\"\n").unwrap().notes[0].is_warning,
        "metrics for everyone is worth a warning"
    );
}

#[test]
fn an_edge_has_limits_of_its_own() {
    let edge = |more: &str| with(&format!("[[edges]]\nname = \"up\"\npeer = \"g/g\"\n{more}"));
    let limits = |more: &str| edge(more).map(|l| (l.config.edges[0].lane_bytes_max, l.config.edges[0].queue_bytes_max));
    assert_eq!(limits("").unwrap(), (EDGE_LANE_BYTES_MAX, EDGE_BYTES_DEFAULT));
    assert_eq!(limits("lane_bytes = 65536\nqueue_bytes = 65536\n").unwrap(), (65_536, 65_536));
    assert_eq!(
        errors(edge("lane_bytes = 131072\nqueue_bytes = 65536\n")),
        ["node.toml:8: edges[0].queue_bytes: must be at least lane_bytes, which is 131072"]
    );
    assert_eq!(
        errors(edge("lane_bytes = 1\n")),
        ["node.toml:7: edges[0].lane_bytes: expected a size from 65536 to 8388608 bytes, found the integer 1"]
    );
}

#[test]
fn tenants_of_a_dedicated_edge_may_have_certificates() {
    let edge = "[[edges]]\nname = \"up\"\npeer = \"g/g\"\ntenants = [\"acme*\"]\n";
    let certificate = |tenant: &str| {
        format!(
            "[[edges.certificates]]\ntenant = \"{tenant}\"\ncertificate = \"{tenant}.pem\"\nkey = \"{tenant}.key\"\n"
        )
    };
    let one = certificate("acme");
    let other = certificate("acme-eu");
    let config = with(&format!("{edge}mode = \"dedicated\"\n{one}{other}")).unwrap().config;
    let edge_config = &config.edges[0];
    assert_eq!(edge_config.mode, EdgeMode::Dedicated);
    let found = edge_config.certificate_of(&tenant("acme-eu")).unwrap();
    assert_eq!(found.certificate, Path::new("/etc/glocal/acme-eu.pem"));
    assert_eq!(found.key, Path::new("/etc/glocal/acme-eu.key"));
    assert_eq!(edge_config.certificate_of(&tenant("acme-us")), None);
    assert_eq!(config.files().len(), 4 + 4, "check says which are missing");
    assert_eq!(
        errors(with(&format!("{edge}{one}"))),
        [
            "node.toml:8: edges[0].certificates: has no effect while mode is \"shared\": one connection carries all tenants"
        ]
    );
    assert_eq!(
        errors(with(&format!("{edge}mode = \"dedicated\"\n{one}{one}{}", certificate("beta")))),
        [
            "node.toml:14: edges[0].certificates[1].tenant: \"acme\" has a certificate already",
            "node.toml:18: edges[0].certificates[2].tenant: \"beta\" is not among the edge's tenants",
        ]
    );
    assert_eq!(
        errors(with(&format!("{edge}mode = \"dedicated\"\n[[edges.certificates]]\ntenant = \"acme\"\nkey = \"k\"\n"))),
        ["node.toml:9: edges[0].certificates[0].certificate: is missing; expected a path"]
    );
}

#[test]
fn tunnels_and_the_proxy_are_read_or_refused_without_the_password() {
    let compiled = |lines: &str| {
        let text = format!("regionname = 'r'\nagentname = 'n'\nis_region = true\n{lines}");
        compile(&text, "node.toml".as_ref(), &[], []).map(|loaded| loaded.config).map_err(|errors| errors.to_string())
    };
    let edge = |addresses: &str| format!("[[edges]]\nname = 'e'\npeer = 'g/n'\naddresses = [{addresses}]\n");
    let mut config = compiled(&edge("'tcp://hq:443'")).unwrap();
    let name = config.edges[0].name.clone();
    config.fetched_addresses.insert(name.clone(), HostPort::parse("a:1").unwrap());
    config.fetched_tunnels.insert(name, HostPort::parse("a:2").unwrap());
    let dialled =
        |edge: &EdgeConfig| format!("{:?}", [config.addresses_of(edge), config.tunnels_of(edge)].map(|all| all.len()));
    assert_eq!(config.edges[0].tunnels[0].to_string(), "hq:443");
    assert_eq!(dialled(&config.edges[0]), "[0, 1]", "an address in the file replaces those of the controller");
    assert_eq!(dialled(&EdgeConfig { tunnels: Vec::new(), ..config.edges[0].clone() }), "[1, 1]");

    let proxy = compiled("proxy = 'http://p:3128'\nno_proxy = '.lan, 10.0.0.0/8'").unwrap().proxy.unwrap();
    assert_eq!(["hq", "b.lan", "10.1.1.1"].map(|host| proxy.serves(host, 443)), [true, false, false]);
    for (lines, words) in [
        (edge("'https://hq:443'").as_str(), "has an unknown scheme"),
        ("proxy = 'http://ann:canary@p:1'", "proxy_password_file"),
        ("proxy = 'socks5://ann:canary@p:1'", "proxy: the URL"),
        ("proxy = 'http://p:1'\nproxy_password_file = 'f'", "needs a user in proxy"),
        ("proxy_password_file = 'f'", "needs proxy, too"),
        ("no_proxy = 'a'", "needs proxy, too"),
        ("single_port = 32010", "is broker_port, too"),
    ] {
        let error = compiled(lines).unwrap_err();
        assert!(error.contains(words) && !error.contains("canary"), "{error}");
    }
}
