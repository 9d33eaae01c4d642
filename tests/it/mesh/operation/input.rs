//! Files, flags and lines in the forms that people write, and users' text in the output of commands.
//!
//! tier: complete

use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};

use glocal_core::text::shell_word;
use serde_json::Value;

use crate::support::fabric::Fabric;
use crate::support::message;
use crate::support::node::{GLOBAL, Local, REGION_A, REGION_B};
use crate::support::proxy::UdpProxy;

/// One broker whose certificate is not for `127.0.0.1`.
const PLAN: &str = "fabric = 'f'\noperator = 'o'\n# Müller\n[[region]]\nname = 'region-a'\n\
                    [[node]]\nname = 'region-a/broker-a'\nrole = 'region'\nhosts = ['broker.example', 'localhost']\n\
                    listen = '127.0.0.1'\nbroker_port = 0\nquic_port = 0\nbridge_port = 0\n\
                    [[tenant]]\nid = 'tenantA'\nregions = ['region-a']\n\
                    [[agent]]\nname = 'alice'\nregion = 'region-a'\ntenant = 'tenantA'\n";

#[derive(Debug, PartialEq)]
struct Ran {
    code: Option<i32>,
    out: String,
    err: String,
}

/// Runs `glocal` in a directory, which also holds its contexts. Spaces separate the arguments.
fn glocal(directory: &Path, line: &str, input: &[u8]) -> Ran {
    let mut command = Command::new(env!("CARGO_BIN_EXE_glocal"));
    command.args(line.split(' ')).current_dir(directory).env_clear().env("GLOCAL_CONFIG_DIR", directory);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(input).unwrap();
    let output = child.wait_with_output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    Ran { code: output.status.code(), out: text(output.stdout), err: text(output.stderr) }
}

fn ok(directory: &Path, line: &str, input: &[u8]) -> String {
    let ran = glocal(directory, line, input);
    assert_eq!(ran.code, Some(0), "{line}: {}", ran.err);
    ran.out
}

/// Saves the context of alice as the current one.
fn use_alice(fabric: &Fabric, server: &str) {
    let agent = "agents/tenantA/alice@region-a";
    let files = format!("--root agents/tenantA/root.pem --cert {agent}.pem --key {agent}.key");
    let ran = glocal(fabric.path(), &format!("context add alice --server {server} {files} --use"), b"");
    assert_eq!((ran.code, ran.err.as_str()), (Some(0), ""));
}

/// Returns a text as Notepad saves it under "Unicode".
fn notepad(text: &str) -> Vec<u8> {
    format!("\u{feff}{}", text.replace('\n', "\r\n")).encode_utf16().flat_map(u16::to_le_bytes).collect()
}

#[test]
fn plans_and_configurations_give_the_same_result_in_every_encoding() {
    let fabric = Fabric::planned(PLAN.to_owned());
    let directory = fabric.node_dir(REGION_A);
    let pairs = "# Müller\nregionname=region-a\nagentname=broker-a\nis_region=true\n";
    let config = std::fs::read_to_string(fabric.config(REGION_A)).unwrap() + "# Müller\n";
    for (command, name, text) in
        [("fabric plan", "PLAN.TOML", PLAN), ("check", "NODE.TOML", &config), ("check", "Agent.Properties", pairs)]
    {
        let run = |bytes: &[u8]| {
            std::fs::write(directory.join(name), bytes).unwrap();
            ok(&directory, &format!("{command} {name}"), b"")
        };
        let plain = run(text.as_bytes());
        let latin1: Vec<u8> = text.chars().map(|c| u8::try_from(c).unwrap()).collect();
        assert_eq!(run(&latin1), plain, "{name}");
        assert_eq!(run(&notepad(text)), plain, "{name}");
    }
}

#[test]
fn a_newer_format_is_refused_by_name_and_nothing_changes() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let newer = "unknown = true\nformat = 2\n";
    std::fs::create_dir(directory.join("contexts")).unwrap();
    for (name, command) in [
        ("plan.toml", "fabric apply plan.toml --out mesh"),
        ("node.toml", "check node.toml"),
        ("node.toml", "run -c node.toml"),
        ("agent.ini", "check agent.ini"),
        ("contexts/dev.toml", "whoami --context dev"),
        ("contexts/dev.toml", "context add dev --server localhost:1 --root r"),
        ("contexts/dev.toml", "context add dev --server localhost:1 --root r --force"),
        ("contexts/dev.toml", "context remove dev"),
    ] {
        std::fs::write(directory.join(name), newer).unwrap();
        let ran = glocal(directory, command, b"");
        let printed = ran.out + &ran.err;
        let refusal = format!("{name} has format version 2; this release reads up to version 1");
        assert!(printed.contains(&refusal) && printed.contains("upgrade glocal"), "{command}: {printed}");
        assert!(ran.code == Some(1) && !printed.contains("unknown"), "{command}: {printed}");
        assert_eq!(std::fs::read_to_string(directory.join(name)).unwrap(), newer);
    }
    assert!(!directory.join("mesh").exists());
}

#[test]
fn a_context_with_missing_files_is_saved_with_a_warning_for_each() {
    let directory = tempfile::tempdir().unwrap();
    let ran = glocal(directory.path(), "context add dev --server localhost:1 --root r --cert c --key k", b"");
    assert_eq!(ran.code, Some(0));
    assert_eq!(ran.err.lines().count(), 3, "{}", ran.err);
    for (line, flag) in ran.err.lines().zip(["--root", "--cert", "--key"]) {
        assert!(line.starts_with("warning: ") && line.ends_with(&format!("of {flag} does not exist")), "{line}");
    }
    let shown = ok(directory.path(), "context show dev --json", b"");
    let file = directory.path().join("contexts/dev.toml");
    let saved = std::fs::read_to_string(&file).unwrap();
    assert!(!saved.contains("format"), "{saved}");
    std::fs::write(&file, notepad(&format!("format = 1\n{saved}"))).unwrap();
    assert_eq!(ok(directory.path(), "context show dev --json", b""), shown);
}

#[test]
fn a_shell_reads_a_quoted_word_as_the_same_bytes() {
    let all: Vec<u8> = (1..=u8::MAX).collect();
    for bytes in [&all[..], b"o'brien", b"x;id", b"$(id)`id` \\ *\n", b"", "~\u{202e}%s\u{9b}".as_bytes()] {
        let output = Command::new("sh").arg("-c").arg(format!("printf '[%s]' {}", shell_word(bytes))).output().unwrap();
        assert_eq!(output.stdout, [b"[", bytes, b"]"].concat());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_that_is_dialled_by_another_name_has_its_hosts_listed() {
    let fabric = Fabric::planned(PLAN.to_owned());
    let broker = Local::start(&fabric, REGION_A).await;
    use_alice(&fabric, &broker.at().native_tcp.to_string());
    for line in ["whoami".to_owned(), format!("whoami --server quic://{}", broker.at().native_quic)] {
        let ran = glocal(fabric.path(), &line, b"");
        assert!(ran.err.contains("hint: the broker's certificate is for broker.example, localhost; "), "{}", ran.err);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lines_are_the_same_from_every_editor_and_users_text_stays_text() {
    let fabric = Fabric::planned(PLAN.replace("'localhost'", "'127.0.0.1'"));
    let broker = Local::start(&fabric, REGION_A).await;
    use_alice(&fabric, &broker.at().native_tcp.to_string());
    let directory = fabric.path();
    for file in ["root.pem", "alice@region-a.pem", "alice@region-a.key"] {
        let file = directory.join("agents/tenantA").join(file);
        std::fs::write(&file, notepad(&std::fs::read_to_string(&file).unwrap())).unwrap();
    }
    let missing = glocal(directory, "stream put x;id hello --timeout 1m", b"").err;
    assert!(missing.ends_with("glocal stream create 'x;id'\n"), "{missing}");

    ok(directory, "stream create x;id --max-bytes 1.5MB --max-age 2days", b"");
    let windows = b"\xef\xbb\xbfa\r\n\r\nb\r\n";
    ok(directory, "stream put x;id --lines", windows);
    ok(directory, "stream put x;id --lines --raw", windows);
    assert_eq!(ok(directory, "stream get x;id --raw", b""), "a\nb\n\u{feff}a\r\n\r\nb\r\n");
    let published: Value = serde_json::from_str(&ok(directory, "pub y --lines --json", &notepad("a\n\nb\n"))).unwrap();
    assert_eq!(published["published"], 2);

    let hostile = "\u{9b}2J\u{202e}";
    ok(directory, "stream put x;id", hostile.as_bytes());
    assert_eq!(ok(directory, "stream get x;id --last", b""), "6 x;id \\u{9b}2J\\u{202e}\n");
    assert!(ok(directory, "stream get x;id --last --json", b"").contains(r#""payload":"\u009b2J\u202e""#));
    assert_eq!(ok(directory, "stream get x;id --last --raw", b""), hostile);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_publish_without_an_answer_has_an_unknown_outcome() {
    let fabric = Fabric::new();
    let global = Local::start(&fabric, GLOBAL).await;
    let link = UdpProxy::start(global.at().bridge).await;
    fabric.point(REGION_A, global.at().bridge);
    fabric.point(REGION_B, link.at);
    let near = Local::start(&fabric, REGION_A).await;
    let far = Local::start(&fabric, REGION_B).await;
    let anna = fabric.client(far.at(), "anna").await;
    let mut orders = anna.subscribe("orders", None).await.unwrap();
    near.knows_filters("tenantA", 1).await;
    use_alice(&fabric, &near.at().native_tcp.to_string());

    // Only the message is large. So the route lasts until it is published, however slowly the command starts.
    let late = "late".repeat(1_000);
    link.rule(|datagram| datagram.bytes.len() < 1_000);
    let ran = glocal(fabric.path(), &format!("pub orders {late} --class ctrl --ack"), b"");
    link.rule(|_| true);
    assert!(ran.code == Some(1) && ran.err.contains("the outcome is unknown"), "{ran:?}");
    assert_eq!(message(&mut orders).await.payload(), late.as_bytes());
}

#[test]
fn a_key_in_the_place_of_its_path_is_never_printed() {
    use base64::Engine as _;
    let fabric = Fabric::new();
    let config = fabric.config("global/broker-g");
    let pem = std::fs::read_to_string(config.with_file_name("node.key")).unwrap();
    let body: String = pem.lines().filter(|line| !line.starts_with('-')).collect();
    let encoded = base64::engine::general_purpose::STANDARD.encode(&pem);
    let check = ["check", config.to_str().unwrap()];
    let whoami = ["whoami", "--server", "127.0.0.1:1", "--root", "root.pem", "--cert", "agent.pem"];
    for key in [&pem, &body, &encoded] {
        for (variable, arguments) in [
            ("GLOCAL_NODE_KEY", &check[..]),
            ("GLOCAL_NODE_KEY_FILE", &check),
            ("GLOCAL_KEY", &whoami),
            ("GLOCAL_KEY", &["whoami", "--help"]),
        ] {
            let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_glocal"));
            let output = command.env_clear().env(variable, key).args(arguments).output().unwrap();
            let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
            assert!(!printed.contains(&body[..60]) && !printed.contains(&encoded[..60]), "{variable}: {printed}");
        }
    }
}
