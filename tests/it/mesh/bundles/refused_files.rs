//! Files that a running broker refuses at first, or that have the same time and size as their predecessors. They take
//! effect without an operator's action.
//!
//! tier: complete

use std::fs::File;
use std::path::Path;
use std::time::SystemTime;

use glocal_client::Publish;
use glocal_config::Config;
use glocal_core::access::identity::leaf_name;
use glocal_core::name::Class;
use glocal_fabric::pki::LeafKind;
use glocal_node::start::check_files;
use rustls_pki_types::CertificateDer;

use crate::fixtures::tenant;
use crate::support::fabric::{Credential, Fabric};
use crate::support::node::{GLOBAL, Local, Process, REGION_A};
use crate::support::{eventually, message};

const EDGE_A: &str = "global-region-a";
/// Lifetime of a test certificate in seconds: one day, and five minutes by which its CA antedates it.
const BEFORE_VALID: i64 = 300 + 86_400;

/// Issues a certificate for region a's broker, by a region's CA, that expires in `seconds`.
fn certificate(fabric: &Fabric, authority: &str, seconds: i64) -> Credential {
    let kind = LeafKind::node(vec!["localhost".to_owned(), "127.0.0.1".to_owned()]);
    fabric.short_lived_by(authority, "region-a", "operator", "broker-a", kind, seconds)
}

fn leaf(node: &Local) -> CertificateDer<'static> {
    node.0.context().trust().identity().chain()[0].clone()
}

async fn presents(node: &Local, credential: &Credential) {
    eventually("the new certificate", async || (leaf(node) == credential.chain[0]).then_some(())).await;
}

/// Replaces the contents of a file, but keeps its length and modification time.
fn replace_unnoticed(file: &Path, change: impl FnOnce(&str) -> String) {
    let before = std::fs::read_to_string(file).unwrap();
    let modified = modified(file);
    let after = change(&before);
    assert!(after != before && after.len() == before.len());
    std::fs::write(file, after).unwrap();
    File::options().write(true).open(file).unwrap().set_modified(modified).unwrap();
}

fn modified(file: &Path) -> SystemTime {
    file.metadata().unwrap().modified().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_that_is_refused_is_taken_as_soon_as_it_is_right() {
    let fabric = Fabric::new();
    let a = Local::start(&fabric, REGION_A).await;
    let pending = || a.0.context().reloader.pending.texts();
    let early = certificate(&fabric, "region-a", BEFORE_VALID + 4);
    early.install(&fabric, REGION_A);
    // The broker may read the file while it is being written.
    let is_told = || pending().first().is_some_and(|text| text.contains("not valid before"));
    eventually("a refusal", async || is_told().then_some(())).await;
    presents(&a, &early).await;
    eventually("nothing to be refused", async || pending().is_empty().then_some(())).await;

    // A key that does not match, and then the correct key in a file with the same name, time and size.
    let next = certificate(&fabric, "region-a", 3_600);
    let key = fabric.node_dir(REGION_A).join("node.key");
    std::fs::write(fabric.node_dir(REGION_A).join("node.pem"), &next.pem).unwrap();
    let told = eventually("another refusal", async || pending().first().cloned()).await;
    assert!(told.contains("key does not match certificate"), "{told}");
    replace_unnoticed(&key, |_| next.key_pem.clone());
    presents(&a, &next).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn changed_files_are_recognised_by_their_contents() {
    let fabric = Fabric::new();
    let a = Local::start(&fabric, REGION_A).await;
    replace_unnoticed(&fabric.config(REGION_A), |text| text.replace("tenants = [\"*\"]", "tenants = [   ]"));
    let tenant = tenant("tenantA");
    let is_closed = || !a.0.context().config().edges[0].tenants.matches(&tenant);
    eventually("the edge to be closed", async || is_closed().then_some(())).await;
}

/// The broker cannot store the bundle, but still disconnects the revoked agent.
#[tokio::test(flavor = "multi_thread")]
async fn a_revocation_acts_even_when_it_cannot_be_stored() {
    let fabric = Fabric::new();
    let a = Local::start(&fabric, REGION_A).await;
    let _alice = fabric.client(a.at(), "alice").await;
    let stored = fabric.node_dir(REGION_A).join("state/bundle.glocal");
    std::fs::create_dir_all(stored.join("in the way")).unwrap();
    let serial = leaf_name(&fabric.agent("alice").chain[0]).unwrap().serial;
    let serial = glocal_core::text::hex(&serial);
    fabric.edit_plan(|plan| {
        plan + &format!("\n[[revocation]]\ntenant = \"tenantA\"\nregion = \"region-a\"\nserial = \"{serial}\"\n")
    });
    eventually("the session to end", async || (a.0.context().counters.sessions.value() == 0).then_some(())).await;
    let pending = || a.0.context().reloader.pending.texts();
    assert!(pending()[0].contains("bundle r2 will be lost at a restart"), "{:?}", pending());
    assert_eq!(a.metric("glocal_files_pending", &[]).await, 1);
    std::fs::remove_dir_all(&stored).unwrap();
    eventually("the bundle to be stored", async || stored.is_file().then_some(())).await;
    eventually("nothing to be pending", async || pending().is_empty().then_some(())).await;
}

/// The old bundle does not admit the new certificate, and the new bundle does not admit the old one.
#[tokio::test(flavor = "multi_thread")]
async fn a_bundle_and_a_certificate_take_effect_together_in_either_order() {
    let fabric = Fabric::new();
    let a = Local::start(&fabric, REGION_A).await;
    let context = a.0.context();
    let head = context.trust().bundle().head().clone();
    let issuers = |region: &str| {
        let of_region = head.nodes.iter().find(|entry| entry.node.region().as_str() == region);
        of_region.unwrap().issuers.clone()
    };
    for (authority, certificate_first) in [("region-b", true), ("region-a", false)] {
        let new = certificate(&fabric, authority, 3_600);
        let before = context.shared.bundle();
        let sign = || {
            fabric.sign_heads(|head| {
                head.version += 1;
                let own = head.nodes.iter_mut().find(|entry| entry.node.to_string() == REGION_A);
                own.unwrap().issuers = issuers(authority);
            });
        };
        let install = || new.install(&fabric, REGION_A);
        let (first, second): (&dyn Fn(), &dyn Fn()) =
            if certificate_first { (&install, &sign) } else { (&sign, &install) };
        first();
        eventually("a refusal", async || (!context.reloader.pending.texts().is_empty()).then_some(())).await;
        assert!(context.shared.bundle() == before && leaf(&a) != new.chain[0]);
        second();
        presents(&a, &new).await;
        eventually("the bundle", async || (context.shared.bundle() > before).then_some(())).await;
        eventually("nothing to be refused", async || context.reloader.pending.texts().is_empty().then_some(())).await;
    }
}

/// `glocal check` and a starting broker report the same correct reason.
#[test]
fn a_file_that_is_not_understood_is_named_by_the_check_and_at_the_start() {
    let fabric = Fabric::new();
    let directory = fabric.node_dir(REGION_A);
    let own = fabric.node_credential(REGION_A);
    let (leaf, authority) = own.pem.split_at(own.pem.rfind("-----BEGIN").unwrap());
    let key = own.key_pem.as_str();
    let joined = format!("{}{authority}", leaf.trim_end());
    let sealed = "-----BEGIN ENCRYPTED PRIVATE KEY-----\nMIIB\n-----END ENCRYPTED PRIVATE KEY-----\n";
    let cases = [
        (own.pem.clone(), key.to_owned(), None),
        (own.pem.replace('\n', "\r\n"), key.replace('\n', "\r\n"), None),
        (format!("{authority}{leaf}"), key.to_owned(), None),
        (format!("Subject: é\n{leaf}\nIssuer:\n{authority}"), format!("{}{key}", own.pem), None),
        (format!("\u{feff}{leaf}\u{feff}{authority}"), format!("\u{feff}{key}"), None),
        (joined, key.to_owned(), Some("node_certificate: node.pem: joins two blocks in line")),
        (own.pem.clone(), sealed.to_owned(), Some("node_key: node.key: has an encrypted private key in line 1")),
        (authority.to_owned(), key.to_owned(), Some("node_certificate: node.pem: contains only CA certificates")),
        (key.to_owned(), key.to_owned(), Some("node_certificate: node.pem: holds no certificate in PEM form")),
        (own.pem.clone(), own.pem.clone(), Some("node_key: node.key: holds no private key in PEM form")),
        (
            own.pem.clone(),
            fabric.node_credential(GLOBAL).key_pem,
            Some("node_key: node.key: key does not match certificate"),
        ),
    ];
    let without_directory = |text: String| text.replace(&format!("{}/", directory.display()), "");
    for (pem, key, expected) in cases {
        std::fs::write(directory.join("node.pem"), pem).unwrap();
        std::fs::write(directory.join("node.key"), key).unwrap();
        let config = Config::load(&fabric.config(REGION_A), &[], []).unwrap().config;
        let checked: Vec<_> = check_files(&config).errors.iter().map(ToString::to_string).collect();
        let checked = without_directory(checked.join("; "));
        let started = glocal_node::prepare(config).err().map(|error| without_directory(error.in_full()));
        match expected {
            None => assert_eq!((checked.as_str(), started), ("", None)),
            Some(expected) => {
                let started = started.unwrap();
                assert!(started.starts_with(expected), "{started}\n{expected}");
                assert_eq!(checked, format!("node.toml: {started}"));
            }
        }
    }
}

/// One broker has a new `max_payload`, and its neighbour the old one.
#[tokio::test(flavor = "multi_thread")]
async fn neighbours_with_different_payload_limits_use_the_lesser_one() {
    let fabric = Fabric::new();
    let global = Local::start(&fabric, GLOBAL).await;
    fabric.edit_plan(|plan| plan.replace("max_payload = \"1 MiB\"", "max_payload = \"2 MiB\""));
    fabric.point(REGION_A, global.at().bridge);
    let a = Local::start(&fabric, REGION_A).await;
    a.up(EDGE_A).await;
    let (alice, admin) = (fabric.client(a.at(), "alice").await, fabric.client(global.at(), "alice").await);
    assert_eq!((alice.whoami().max_payload, admin.whoami().max_payload), (2 << 20, 1 << 20));
    let mut news = admin.subscribe("news", None).await.unwrap();
    a.knows_filters("tenantA", 1).await;
    for class in [Class::Live, Class::Ctrl] {
        for (text, bytes) in [("first", 1 << 20), ("too large", (1 << 20) + 1), ("last", 10)] {
            let mut payload = text.as_bytes().to_vec();
            payload.resize(bytes, b' ');
            let publish = Publish { class: Some(class), ..Publish::new("news", payload) };
            alice.publish_with(publish).await.unwrap();
        }
        for text in ["first", "last"] {
            assert!(message(&mut news).await.payload().starts_with(text.as_bytes()), "{class}: {text}");
        }
        let labels = ["tenant=\"tenantA\"", &format!("class=\"{class}\""), "reason=\"too-large\""];
        assert_eq!(a.metric("glocal_dropped_total", &labels).await, 1);
    }
    assert_eq!(a.edge(EDGE_A).ups.value(), 1);
}

#[test]
fn a_node_key_that_is_open_to_everybody_gets_a_warning() {
    use std::os::unix::fs::PermissionsExt as _;
    let fabric = Fabric::new();
    for (mode, is_open) in [(0o640, false), (0o644, true), (0o666, true)] {
        let key = fabric.node_dir(GLOBAL).join("node.key");
        std::fs::set_permissions(key, std::fs::Permissions::from_mode(mode)).unwrap();
        let warning = format!("node.key is open to everybody (mode {mode:04o})");
        let mut check = std::process::Command::new(env!("CARGO_BIN_EXE_glocal"));
        let checked = check.arg("check").arg(fabric.config(GLOBAL)).output().unwrap();
        assert!(checked.status.success());
        assert_eq!(String::from_utf8(checked.stdout).unwrap().contains(&warning), is_open);
        let node = Process::start(&fabric, GLOBAL);
        if is_open {
            crate::support::eventually_blocking("the warning", || node.log().contains(&warning).then_some(()));
        }
    }
}
