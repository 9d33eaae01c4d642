//! Allowed dependencies between crates, and words that are forbidden in crates without I/O.

use std::collections::BTreeSet;
use std::process::Command;

use toml::{Table, Value};

use super::{report, root, scan, text};

/// Folder of each crate, with the crates of this workspace on which it may depend. Tests may depend on any crate that
/// does not depend on theirs.
const LAYERS: &[(&str, &str)] = &[
    ("src/logic/core/", ""),
    ("src/logic/wire/", "core"),
    ("src/logic/pki/", "core wire"),
    ("src/logic/settings/", "core"),
    ("src/logic/engine/", "core wire"),
    ("src/logic/stream/", "core"),
    ("src/logic/host/", "core engine stream"),
    ("src/io/files/", ""),
    ("src/io/os/", "core"),
    ("src/io/net/", "core os"),
    ("src/client/", "core wire pki"),
    ("src/enroll/", "core pki files client"),
    ("src/broker/store/", "core stream os"),
    ("src/broker/http/", "core stream client"),
    ("src/broker/config/", "core pki settings files os client store"),
    ("src/broker/protocol/", "core engine files os"),
    ("src/broker/node/", "core wire pki settings engine stream host files os net client store http config protocol"),
    ("src/admin/fabric/", "core wire pki settings files protocol"),
    ("src/admin/controller/", "core wire pki files os net client enroll http config protocol node fabric"),
    ("src/admin/tenant/", "core wire settings stream client fabric"),
    ("src/admin/devices/", "core files client enroll fabric"),
    ("src/tools/migrate/", "core wire stream client"),
    ("src/tools/archive/", "core pki files client migrate"),
    ("src/tools/forward/", "core wire pki client store"),
    ("src/tools/proxy/", "core wire pki files os net client enroll protocol fabric"),
    ("src/tools/backup/", "core pki settings files os enroll config protocol node fabric controller proxy"),
    ("src/tools/load/", "core wire client"),
    ("src/tools/dev/", "core files os net client config protocol node fabric proxy"),
    ("src/tools/demo/", "core wire pki files client protocol node fabric"),
    (
        "src/cli/",
        "core wire pki settings engine files os net client enroll config protocol node fabric controller tenant devices migrate archive forward proxy backup load demo dev",
    ),
    ("src/sim/", "core wire engine stream host"),
    ("", "cli"),
];

/// The groups of crates. A crate depends only on its own group and on earlier ones.
const GROUPS: &[&[&str]] =
    &[&["logic"], &["io"], &["client", "enroll"], &["broker"], &["admin"], &["tools"], &["cli", "sim"]];

/// External crates that only some crates of the workspace may use.
const RESERVED: &[(&str, &str, &str)] = &[
    (
        "tokio",
        "os net client enroll store http node controller migrate forward proxy load demo dev cli",
        "core, wire, engine, stream and sim know no runtime",
    ),
    ("quinn", "net client node demo", "sockets belong to net, node and client"),
    (
        "rustls",
        "pki net client enroll store node migrate proxy demo cli",
        "TLS belongs to node and clients; pki uses only HPKE, and store passes on the node's settings",
    ),
    ("rustls-webpki", "pki", "certificates are verified in one crate"),
    ("redb", "store", "databases belong to one crate"),
    ("rand", "", "seeds are arguments"),
    ("rcgen", "fabric enroll", "only the fabric tool makes certificates; a machine that joins makes its key"),
    ("bincode", "wire", "one codec, in one place, under a limit"),
    (
        "anyhow",
        "load demo cli",
        "libraries have one error enum per operation; a load or a demo ends at the first error",
    ),
    ("clap", "cli", "the command line belongs to one crate"),
];

/// Crates without I/O, and the words that they must not contain outside tests.
const WITHOUT_IO: &[&str] = &[
    "src/logic/core/",
    "src/logic/wire/",
    "src/logic/pki/",
    "src/logic/settings/",
    "src/logic/engine/",
    "src/logic/stream/",
    "src/logic/host/",
    "src/sim/",
];
const IO_WORDS: &[&str] =
    &["tokio", "quinn", "rustls", "Instant", "SystemTime", "rand", "getrandom", "RandomState", "println", "eprintln"];
const IO_MODULES: &[&str] = &["fs", "net", "env", "thread", "process"];

/// Exceptions, as a file or `file: word`, with the reason.
const IO_ALLOWED: &[(&str, &str)] = &[
    ("src/logic/core/build.rs", "runs when the crate is compiled"),
    ("src/logic/pki/wrap.rs: rustls", "has HPKE, which aws-lc-rs lacks"),
    ("src/logic/pki/wrap.rs: rand", "secret keys must not come from a seed"),
    ("src/sim/build.rs", "runs when the crate is compiled"),
    ("src/sim/measure.rs", "the command's clock and gauge of memory: what the world is given as arguments"),
    ("src/sim/main.rs", "the command: reads arguments, prints verdicts, and times how fast seeds are tried"),
];

fn manifest(directory: &str) -> Table {
    let file = format!("{directory}Cargo.toml");
    text(&file).unwrap().parse().unwrap_or_else(|error| panic!("{file}: {error}"))
}

fn dependencies(manifest: &Table, section: &str) -> Vec<String> {
    manifest.get(section).and_then(Value::as_table).into_iter().flat_map(|t| t.keys().cloned()).collect()
}

#[test]
fn every_crate_has_a_layer() {
    let declared: BTreeSet<String> = LAYERS.iter().map(|(directory, ..)| format!("{directory}Cargo.toml")).collect();
    let found: BTreeSet<String> = super::files()
        .into_iter()
        .filter(|f| f == "Cargo.toml" || (f.starts_with("src/") && f.ends_with("/Cargo.toml")))
        .collect();
    assert_eq!(found, declared, "a new crate needs a row in LAYERS");
}

/// Returns the name of the crate in a folder, without `glocal-`.
fn name_of(directory: &str) -> &str {
    directory.trim_end_matches('/').rsplit('/').next().unwrap()
}

fn lists(names: &str, name: &str) -> bool {
    names.split(' ').any(|listed| listed == name)
}

#[test]
fn a_crate_uses_no_later_group() {
    let group_of = |name: &str| {
        let (directory, _) = LAYERS.iter().find(|(directory, _)| name_of(directory) == name).unwrap();
        let folder = directory.split('/').nth(1).unwrap();
        GROUPS.iter().position(|group| group.contains(&folder)).unwrap_or_else(|| panic!("{directory} is in no group"))
    };
    for (directory, allowed) in LAYERS.iter().filter(|(directory, _)| !directory.is_empty()) {
        let name = name_of(directory);
        let later: Vec<_> = allowed.split_whitespace().filter(|used| group_of(used) > group_of(name)).collect();
        assert!(later.is_empty(), "{name} uses {later:?}");
    }
}

#[test]
fn dependencies_point_one_way() {
    let mut breaches = Vec::new();
    for (directory, allowed) in LAYERS {
        let manifest = manifest(directory);
        for section in ["dependencies", "build-dependencies"] {
            for dependency in dependencies(&manifest, section) {
                if dependency.strip_prefix("glocal-").is_some_and(|name| !lists(allowed, name)) {
                    breaches.push(format!("{directory}Cargo.toml: may not depend on {dependency}"));
                }
                let reserved = RESERVED.iter().find(|(crate_name, ..)| *crate_name == dependency);
                if let Some((_, users, why)) = reserved
                    && !users.split_whitespace().any(|user| user == name_of(directory))
                {
                    breaches.push(format!("{directory}Cargo.toml: may not depend on {dependency}: {why}"));
                }
            }
        }
    }
    report("dependencies point one way", &breaches);
}

#[test]
fn core_wire_pki_engine_and_sim_do_no_io() {
    let mut breaches = Vec::new();
    for source in scan::sources() {
        let allowed = |word: &str| {
            IO_ALLOWED.iter().any(|(entry, _)| *entry == source.file || *entry == format!("{}: {word}", source.file))
        };
        if !WITHOUT_IO.iter().any(|d| source.file.starts_with(d)) {
            continue;
        }
        let mut breach = |word: &str, at: usize| {
            if !allowed(word) {
                breaches.push(format!("{}:{}: {word}", source.file, source.line(at)));
            }
        };
        for word in IO_WORDS {
            scan::places(&source.production, word).into_iter().for_each(|at| breach(word, at));
        }
        for at in scan::places(&source.production, "std") {
            for module in modules_of_std(&source.production[at + 3..]) {
                breach(&format!("std::{module}"), at);
            }
        }
    }
    report("core, wire, pki, engine and sim know no sockets, files, clocks, threads or randomness", &breaches);
}

/// Returns the forbidden modules in the path or group after `std`.
fn modules_of_std(rest: &str) -> Vec<&'static str> {
    let Some(path) = rest.strip_prefix("::") else { return Vec::new() };
    // A group ends at the semicolon of its statement, and a path at the first character that is not part of a word.
    let named = match path.strip_prefix('{') {
        Some(group) => group.split(';').next().unwrap_or_default(),
        None => path.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or_default(),
    };
    IO_MODULES.iter().filter(|m| !scan::places(named, m).is_empty()).copied().collect()
}

#[test]
fn the_scanner_finds_forbidden_modules() {
    assert_eq!(modules_of_std("::fs::read"), ["fs"]);
    assert_eq!(modules_of_std("::{collections::BTreeMap, net::{IpAddr}};"), ["net"]);
    assert!(modules_of_std("::sync::Arc").is_empty());
    let imports = |text: &str| scan::places(text, "bridge").into_iter().any(|at| names_module(text, at, "bridge"));
    assert!(imports("use crate::{a, bridge};") && imports("fn f() { crate::bridge() }") && imports("bridge::open()"));
    assert!(!imports("fn f() { let bridge = 1; }"));
}

#[test]
fn sessions_and_bridges_never_import_each_other() {
    let sources = scan::sources();
    let modules = |prefix: &str| -> BTreeSet<String> {
        sources
            .iter()
            .filter_map(|s| s.file.strip_prefix("src/broker/node/"))
            .filter(|f| f.starts_with(prefix))
            .filter_map(|f| f.split(['/', '.']).next().map(str::to_owned))
            .collect()
    };
    let mut breaches = Vec::new();
    for (mine, theirs) in [("session", "bridge"), ("bridge", "session")] {
        let foreign = modules(theirs);
        for source in sources.iter().filter(|s| s.file.starts_with(&format!("src/broker/node/{mine}"))) {
            for module in &foreign {
                for at in scan::places(&source.production, module) {
                    if names_module(&source.production, at, module) {
                        breaches.push(format!("{}:{}: {module}", source.file, source.line(at)));
                    }
                }
            }
        }
    }
    report("sessions and bridges meet in core and engine only", &breaches);
}

/// Returns true if the word at `at` is a module: part of a path, or in a `use`.
fn names_module(text: &str, at: usize, module: &str) -> bool {
    let statement = &text[text[..at].rfind([';', '}']).map_or(0, |p| p + 1)..at];
    text[at + module.len()..].starts_with("::")
        || ["crate::", "super::", "self::"].iter().any(|p| text[..at].ends_with(p))
        || statement.trim_start().starts_with("use ")
}

#[test]
fn every_crate_has_the_lints_of_the_workspace() {
    for (directory, ..) in LAYERS {
        let lints = manifest(directory).get("lints").and_then(|l| l.get("workspace")).and_then(Value::as_bool);
        assert_eq!(lints, Some(true), "{directory}Cargo.toml: [lints] workspace = true");
    }
    let unsafe_code = manifest("")["workspace"]["lints"]["rust"]["unsafe_code"].as_str().map(str::to_owned);
    assert_eq!(unsafe_code.as_deref(), Some("forbid"));
}

/// Returns the names and versions of the crates that Cargo builds for this selection. The lock file lists more.
fn built_crates(selection: &[&str]) -> BTreeSet<(String, String)> {
    let output = Command::new(env!("CARGO"))
        .args(["tree", "--offline", "--prefix", "none", "--format", "{p}"])
        .args(selection)
        .current_dir(root())
        .output()
        .unwrap();
    assert!(output.status.success(), "cargo tree: {}", String::from_utf8_lossy(&output.stderr));
    let tree = String::from_utf8(output.stdout).unwrap();
    tree.lines()
        .filter_map(|line| line.split_once(' '))
        .map(|(name, rest)| (name.to_owned(), rest.split(' ').next().unwrap_or_default().to_owned()))
        .collect()
}

#[test]
fn one_tls_library_and_one_bincode() {
    let crates = built_crates(&["--workspace"]);
    let versions = |name: &str| crates.iter().filter(|(n, _)| n == name).map(|(_, v)| v.as_str()).collect::<Vec<_>>();
    for foreign in ["openssl", "openssl-sys", "native-tls", "boring", "rustls-native-certs"] {
        assert!(versions(foreign).is_empty(), "{foreign} is in the build; rustls is the one TLS library");
    }
    assert_eq!(versions("aws-lc-rs").len(), 1);
    assert_eq!(versions("rustls").len(), 1);
    assert_eq!(versions("bincode"), ["v2.0.1"]);
}

/// With a second provider, rustls would panic in each application that relies on its default provider.
#[test]
fn the_libraries_for_applications_have_one_crypto_provider() {
    let crates = built_crates(&["--package", "glocal-client", "--package", "glocal-enroll", "--edges", "normal"]);
    let has = |name: &str| crates.iter().any(|(n, _)| n == name);
    assert!(has("aws-lc-rs"));
    assert!(!has("ring"), "only the broker may link ring");
}

/// Brokers, clients and tools agree on a certificate only if the same code verifies it. rustls has verifiers of its
/// own.
#[test]
fn certificates_are_verified_in_one_crate() {
    let (mut breaches, mut crates) = (Vec::new(), BTreeSet::new());
    // The attacker in the demo is not a client of the mesh, and a nats-server has no certificate of the fabric.
    let is_outside = |file: &str| file.starts_with("src/tools/demo/") || file.starts_with("src/tools/migrate/server/");
    for source in scan::sources().iter().filter(|source| !is_outside(&source.file)) {
        for word in ["with_root_certificates", "WebPkiClientVerifier", "WebPkiServerVerifier"] {
            let places = scan::places(&source.production, word);
            breaches.extend(places.iter().map(|at| format!("{}:{}: {word}", source.file, source.line(*at))));
        }
        if !scan::places(&source.production, "verify_for_usage").is_empty() {
            crates.insert(source.file.split('/').take(3).collect::<Vec<_>>().join("/"));
        }
    }
    report("certificates are verified in src/logic/pki", &breaches);
    assert_eq!(crates, BTreeSet::from(["src/logic/pki".to_owned()]));
}

/// Case RB-63: all code that could use early data or tickets must disable them explicitly.
#[test]
fn early_data_and_tickets_are_off_wherever_tls_is_set_up() {
    let mut breaches = Vec::new();
    let (mut servers, mut clients) = (Vec::new(), Vec::new());
    for source in scan::sources() {
        let code = &source.production;
        for word in ["into_0rtt", "accept_0rtt", "with_single_cert", "session_ticketer", "set_early_data"] {
            breaches.extend(
                scan::places(code, word).iter().map(|at| format!("{}:{}: {word}", source.file, source.line(*at))),
            );
        }
        let mut needs = |what: &str, wanted: &[&str], found: &mut Vec<String>| {
            if code.contains(what) {
                found.push(source.file.clone());
                let missing = wanted.iter().filter(|line| !code.contains(**line));
                breaches.extend(missing.map(|line| format!("{}: {what} without {line}", source.file)));
            }
        };
        let server = ["max_early_data_size = 0", "send_tls13_tickets = 0", "NoServerSessionStorage"];
        needs("ServerConfig::builder", &server, &mut servers);
        // The attacker in the demo is not a client of the mesh.
        if !source.file.starts_with("src/tools/demo/") {
            needs("ClientConfig::builder", &["Resumption::disabled()", "enable_early_data = false"], &mut clients);
        }
    }
    report("early data and tickets are off", &breaches);
    assert_eq!(servers, ["src/broker/node/trust/tls.rs", "src/tools/proxy/server_config.rs"]);
    assert_eq!(
        clients,
        ["src/broker/node/trust/tls.rs", "src/client/tls.rs", "src/enroll/pin.rs", "src/tools/migrate/server/tls.rs"]
    );
}

/// Case RB-61: by default, quinn does not limit the received bytes of a connection.
#[test]
fn every_quic_connection_has_windows_of_its_own() {
    let (mut breaches, mut found) = (Vec::new(), Vec::new());
    // The attacker in the demo is not a client of the mesh.
    for source in scan::sources().iter().filter(|source| !source.file.starts_with("src/tools/demo/")) {
        let code = &source.production;
        let makes = ["TransportConfig::default()", "quinn::ClientConfig::new", "quinn::ServerConfig::with_crypto"];
        if !makes.iter().any(|word| code.contains(word)) {
            continue;
        }
        found.push(source.file.clone());
        for line in [".transport_config(", ".receive_window(", ".stream_receive_window(", ".max_idle_timeout("] {
            breaches.extend((!code.contains(line)).then(|| format!("{}: no {line}…)", source.file)));
        }
    }
    report("windows of QUIC connections are set", &breaches);
    assert_eq!(found, ["src/broker/node/trust/tls.rs", "src/client/transport.rs"]);
}

/// Case RB-66: no frame, bundle or configuration of a peer can make a broker run, load or fetch anything, because
/// brokers have no code for this.
#[test]
fn brokers_run_and_load_nothing_by_name() {
    let tools = ["src/cli/", "src/tools/demo/", "src/tools/load/", "src/build.rs"];
    let mut breaches = Vec::new();
    for source in scan::sources().iter().filter(|source| !tools.iter().any(|tool| source.file.starts_with(tool))) {
        for word in ["Command::new", "process::Command", "libloading", "dlopen", "reqwest", "typetag", "dyn Any"] {
            // quinn returns a connection's congestion controller only in this form.
            let is_known = word == "dyn Any" && source.file == "src/io/net/congestion.rs";
            let is_there = source.production.contains(word) && !is_known;
            breaches.extend(is_there.then(|| format!("{}: {word}", source.file)));
        }
    }
    report("brokers run no programs and choose no types by name", &breaches);
}
