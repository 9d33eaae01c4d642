//! Tests for Cresco's keys and for its `key=value` files.

use super::super::cresco::ignore_reason;
use super::*;

/// Errors of one or more lines, without the file and line.
fn refused(lines: &str) -> Vec<String> {
    errors(with(lines)).iter().map(|line| line.split_once(": ").unwrap().1.to_owned()).collect()
}

#[test]
fn every_documented_value_is_accepted() {
    for key in ["tenant_namespacing", "transition", "broker_security_enabled", "security_regional_ca", "strict"] {
        for value in ["true", "false"] {
            assert!(with(&format!("{key} = {value}\n")).is_ok(), "{key} = {value}");
        }
    }
    let text = "tenant_namespacing = false\ntransition = true\nbroker_security_enabled = false\n\
                broker_shared_destinations = \"global.event, region.event\"\nbroker_superuser_tenants = \"cresco-system\"\n";
    let Loaded { config, notes } = with(text).unwrap();
    assert!(config.transition && !config.tenant_namespacing && !config.broker_security_enabled);
    let shared: Vec<_> = config.broker_shared_destinations.iter().map(|name| name.name().as_str()).collect();
    assert_eq!(shared, ["global.event", "region.event"]);
    assert_eq!(notes.len(), 1);
    assert_eq!(
        notes[0].problem.to_string(),
        "/etc/glocal/node.toml:6: broker_security_enabled: false: the tenant's own rules and the owners of inboxes are not checked"
    );
}

#[test]
fn sinks_are_lists_or_texts() {
    let sinks = |value: &str| {
        let sinks = with(&format!("broker_cross_tenant_sinks = {value}\n")).unwrap().config.broker_cross_tenant_sinks;
        sinks.iter().map(ToString::to_string).collect::<Vec<_>>()
    };
    let both = ["*->T.billing.*:write", "billing->T.*:read"];
    assert_eq!(sinks("\"*->T.billing.*:write ; billing->T.*:read\""), both);
    assert_eq!(sinks("\" *->T.billing.*,billing -> T.* : read; \""), both);
    assert_eq!(sinks("[\"*->T.billing.*\", \"billing->T.*:read\"]"), both);
    assert_eq!(sinks("\"\""), [""; 0]);
}

#[test]
fn wrong_sinks_are_named_with_the_reason() {
    assert_eq!(
        refused("broker_cross_tenant_sinks = \"a=>b; a->b.>; ->b\"\n"),
        [
            "broker_cross_tenant_sinks: \"->b\" has no tenant before '->'; '*' stands for every tenant",
            "broker_cross_tenant_sinks: \"a->b.>\" has '>' in its destination; write '*', which stands for any characters, also dots",
            "broker_cross_tenant_sinks: \"a=>b\" has no '->': a sink is <tenant>-><destination>[:write|read|any]",
        ]
    );
    let many: Vec<String> = (0..257).map(|number| format!("a->b{number}")).collect();
    assert_eq!(
        refused(&format!("broker_cross_tenant_sinks = \"{}\"\n", many.join(";"))),
        ["broker_cross_tenant_sinks: has more than 256 entries"]
    );
}

#[test]
fn shared_names_belong_to_nobody_else() {
    for (name, reason) in [
        ("T.acme.live.x", "begins with 'T', as the names of a single tenant do"),
        ("inbox.region-a.bob", "begins with 'inbox', and inboxes belong to one client"),
        ("_INBOX", "begins with '_INBOX', and inboxes belong to one client"),
        ("$SYS.x", "begins with '$SYS', which is reserved for brokers"),
        ("advisory", "begins with 'advisory', which is reserved for brokers"),
        ("global.*", "contains a wildcard; a shared name includes all names below it without one"),
        ("global..x", "is not valid: empty token in name"),
    ] {
        assert_eq!(
            refused(&format!("broker_shared_destinations = [\"{name}\"]\n")),
            [format!("broker_shared_destinations[0]: \"{name}\" {reason}")]
        );
    }
    assert!(with("broker_shared_destinations = [\"a.b\", \"a.bc\", \"a-b\", \"inboxes\"]\n").is_ok());
    assert_eq!(
        refused("broker_shared_destinations = \"global.event.3.x,global.event,global.event-2\"\n"),
        ["broker_shared_destinations: \"global.event.3.x\" is below \"global.event\", which includes it; remove it"]
    );
}

#[test]
fn strict_names_allow_no_flat_ones() {
    assert!(with("strict = true\n").unwrap().config.strict);
    assert_eq!(
        refused("strict = true\ntransition = true\ntenant_namespacing = false\n"),
        [
            "strict: refuses the flat names that tenant_namespacing = false accepts; remove one of the two",
            "strict: refuses the flat names that transition = true accepts; remove one of the two",
        ]
    );
}

#[test]
fn anonymous_clients_get_only_rights_that_name_their_tenant() {
    let sinks = |sinks: &str| {
        format!(
            "broker_require_client_auth = false\nanonymous_tenant = \"guests\"\nbroker_cross_tenant_sinks = \"{sinks}\"\n"
        )
    };
    assert!(with(&sinks("guests->T.acme.live.hello;acme*->T.guests.*")).is_ok());
    assert_eq!(
        refused(&sinks("*->T.acme.*")),
        [
            "broker_cross_tenant_sinks: \"*->T.acme.*:write\" includes the anonymous_tenant \"guests\", so clients without a \
             certificate would get this right; write a sink for each tenant that needs it"
        ]
    );
}

#[test]
fn opaque_tenant_ids_are_not_yet_supported() {
    assert_eq!(
        refused("tenant_id_form = \"opaque\"\n"),
        [
            "tenant_id_form: 'glocal fabric add tenant NAME --opaque' hides a tenant's name; \"opaque\" is not yet supported"
        ]
    );
}

/// Compiles a `key=value` file.
fn pairs(text: &str) -> Result<Loaded, ConfigErrors> {
    compile(text, Path::new("/etc/glocal/agent.ini"), &[], [])
}

#[test]
fn key_value_files_have_the_same_keys() {
    let text = "# A region of Cresco\r\n[general]\r\nregionname=region-a\r\nagentname=broker\r\nis_region=true\r\n\
                broker_port = 32020\r\nbroker_security_log_allow=1\r\nstate_dir=var\r\n\
                broker_superuser_tenants=ops,cresco-system\r\nbroker_cross_tenant_sinks=*->T.b.* ; b->T.*:read\r\n";
    let Loaded { config, notes } = pairs(text).unwrap();
    assert!(notes.is_empty());
    assert_eq!(config.node.to_string(), "region-a/broker");
    assert_eq!((config.ports.port_or_zero(Listener::Native), config.broker_security_log_allow), (32020, true));
    assert_eq!(config.state_dir, Path::new("/etc/glocal/var"));
    assert_eq!((config.broker_superuser_tenants.unwrap().len(), config.broker_cross_tenant_sinks.len()), (2, 2));
}

#[test]
fn errors_in_key_value_files_have_lines_and_keys() {
    assert_eq!(
        errors(pairs(
            "regionname=a b\nis_region\nbroker_prot=1\nquic_port=x\nagentname=c\nagentname=d\n[edges]\nname=up\n"
        )),
        [
            "agent.ini:1: is_region: one of is_global, is_region and is_agent must be true; none is",
            "agent.ini:1: regionname: \"a b\" is not valid: a name has 1 to 63 ASCII letters, digits, '_' and '-', and begins with a letter or digit",
            "agent.ini:2: is not of the form key=value",
            "agent.ini:3: broker_prot: unknown key; did you mean broker_port?",
            "agent.ini:4: quic_port: expected an integer from 0 to 65535, found \"x\"",
            "agent.ini:6: agentname: duplicate key, first given on line 5",
            "agent.ini:7: edges: expected tables, [[edges]], found a table",
        ]
    );
}

#[test]
fn toml_errors_stay_toml_errors() {
    let broken = "regionname=region-a\n";
    let named = |name: &str| compile(broken, Path::new(name), &[], []).unwrap_err().to_string();
    assert!(
        named("node.toml").lines().all(|line| line.starts_with("node.toml:1: not TOML: ")),
        "{}",
        named("node.toml")
    );
    assert!(
        named("agent.conf").starts_with(
            "agent.conf: is read as TOML; the name of a file with Cresco's key=value lines must end in .ini or .properties\n\
             agent.conf:1: not TOML: "
        ),
        "{}",
        named("agent.conf")
    );
}

#[test]
fn keys_of_cresco_alone_are_notes() {
    let notes = |loaded: Result<Loaded, ConfigErrors>| {
        let notes = loaded.unwrap_or_else(|errors| panic!("{errors}")).notes;
        assert!(notes.iter().all(|note| !note.is_warning));
        notes.iter().map(|note| note.problem.to_string().replace("/etc/glocal/", "")).collect::<Vec<_>>()
    };
    let base = "regionname=a\nagentname=b\nis_region=true\n";
    assert_eq!(
        notes(pairs(&format!("{base}discovery_secret_agent=hush\nenable_wsapi=true\n[plugins]\nplugin/0=1\n"))),
        [
            "agent.ini:4: discovery_secret_agent: is ignored: brokers find each other by the edges in the plan",
            "agent.ini:5: enable_wsapi: is ignored: there are no plugins",
            "agent.ini:6: plugins: is ignored: there are no plugins",
        ]
    );
    assert_eq!(
        notes(with("activemq_persistent = true\n")),
        ["node.toml:4: activemq_persistent: is ignored: there is no ActiveMQ broker"]
    );
    assert_eq!(
        notes(compile_with(BASE, &[("port", "8080")], &[("CRESCO_isIPv6", "true"), ("CRESCO_tenant_ids", "x")])),
        [
            "environment CRESCO_isIPv6: isipv6: is ignored: it belongs to a part of Cresco that does not exist here",
            "environment CRESCO_tenant_ids: is not a key of this program and is ignored; did you mean tenant_id?",
            "-D port: is ignored: it belongs to a part of Cresco that does not exist here",
        ]
    );
}

#[test]
fn the_descriptions_of_a_host_are_named_and_ignored() {
    let text =
        "[General]\nregionname: a\nagentname=b\nis_region=true\nlocation=Room #4\nplatform=pi\nenvironment=Linux\n";
    let notes = compile(text, Path::new("AGENT.INI"), &[], []).unwrap().notes;
    let ignored: Vec<_> = notes.iter().map(|note| note.problem.path.as_str()).collect();
    assert_eq!(ignored, ["location", "platform", "environment"]);
}

#[test]
fn misspelled_keys_are_errors() {
    for key in KEYS {
        let letters: Vec<char> = key.name.chars().collect();
        for at in 0..letters.len() {
            let mut missing = letters.clone();
            let mut other = letters.clone();
            let mut swapped = letters.clone();
            missing.remove(at);
            other[at] = 'x';
            swapped.swap(at, (at + 1).min(letters.len() - 1));
            for word in [missing, other, swapped].map(String::from_iter) {
                assert_eq!(ignore_reason(&word), None, "{word} could be {}", key.name);
            }
        }
    }
}
