//! Tenants with their own CAs, which `openssl` makes, at real brokers.
//!
//! tier: complete

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use glocal_client::{Client, Event, Publish, Scheme};
use glocal_core::access::bundle::Revocation;
use glocal_core::name::Class;
use glocal_core::text::hex;
use glocal_fabric::{bundle, crl};

use crate::isolation_matrix::entry::{Entry, Protocol};
use crate::support::fabric::{Credential, Fabric};
use crate::support::node::{GLOBAL, Local, Mesh, NATS_TLS_FIRST, Process, REGION_A};
use crate::support::{eventually, eventually_blocking, message, soon};

const P256: &str = "ec -pkeyopt ec_paramgen_curve:P-256";
const P384: &str = "ec -pkeyopt ec_paramgen_curve:P-384";
const TIMEOUT: Duration = Duration::from_secs(5);
const CLIENT: &str = "extendedKeyUsage=clientAuth";
const CARLA: &str = "/O=tenantA/OU=region-a/CN=carla";

/// Directory of an organisation. Each certificate `<name>.pem` has its key in `<name>.key`.
struct Organisation(tempfile::TempDir);

impl Organisation {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn path(&self, file: &str) -> PathBuf {
        self.0.path().join(file)
    }

    fn read(&self, file: &str) -> String {
        std::fs::read_to_string(self.path(file)).unwrap()
    }

    fn write(&self, file: &str, text: &str) {
        std::fs::write(self.path(file), text).unwrap();
    }

    fn openssl(&self, line: &str) {
        let output = Command::new("openssl").args(line.split(' ')).current_dir(self.0.path()).output();
        let output = output.expect("these tests need the program openssl");
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    }

    fn make_ca(&self, name: &str, key: &str) {
        self.openssl(&format!("req -x509 -newkey {key} -nodes -keyout {name}.key -out {name}.pem -subj /CN={name}"));
    }

    fn issue(&self, ca: &str, name: &str, key: &str, subject: &str, extensions: &str) -> Credential {
        self.write("extensions", extensions);
        self.openssl(&format!("req -newkey {key} -nodes -keyout {name}.key -out request -subj {subject}"));
        self.openssl(&format!(
            "x509 -req -in request -CA {ca}.pem -CAkey {ca}.key -CAcreateserial -extfile extensions -out {name}.pem"
        ));
        self.credential(name)
    }

    fn credential(&self, name: &str) -> Credential {
        Credential::read(&self.path(&format!("{name}.pem")), &self.path(&format!("{name}.key")))
    }

    /// Gives tenantA the CAs of these files beside the region CAs, and applies the plan.
    fn register(&self, fabric: &Fabric, files: &[&str]) {
        let paths: Vec<_> = files.iter().map(|file| self.path(file).display().to_string()).collect();
        let list = [vec!["regions".to_owned()], paths].concat();
        fabric.edit_plan(|plan| {
            let others: Vec<_> = plan.lines().filter(|line| !line.starts_with("ca = ")).collect();
            others.join("\n").replace("id = \"tenantA\"", &format!("id = \"tenantA\"\nca = {list:?}"))
        });
    }

    /// Runs `glocal` in the directory. Returns its output, or as an error if it fails.
    fn glocal(&self, line: &str) -> Result<String, String> {
        let mut command = Command::new(env!("CARGO_BIN_EXE_glocal"));
        command.args(line.split(' ')).current_dir(self.0.path()).env_clear().env("GLOCAL_CONFIG_DIR", self.0.path());
        let output = command.output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        if output.status.success() { Ok(text) } else { Err(text) }
    }

    fn explain(&self, fabric: &Fabric, name: &str) -> Result<String, String> {
        let root = fabric.path().join("root/root.pem");
        let bundle = fabric.path().join("bundle/bundle.glocal");
        self.glocal(&format!("pki verify {name}.pem --explain --root {} --bundle {}", root.display(), bundle.display()))
    }

    /// Saves a certificate as the current context. Returns the output of the command.
    fn add_context(&self, fabric: &Fabric, broker: &Process, name: &str) -> String {
        let root = fabric.path().join("root/root.pem");
        let server = broker.at.native_tcp;
        let files = format!("--root {} --cert {name}.pem --key {name}.key", root.display());
        self.glocal(&format!("context add {name} --server {server} {files} --use")).unwrap()
    }
}

/// Stores a message in the stream `jobs`, once however many attempts it takes. Returns its sequence number.
async fn store(client: &Client, id: &str) -> u64 {
    let mut publish = Publish::new("jobs", "");
    publish.headers.add("Nats-Msg-Id", id).unwrap();
    eventually("the home", async || client.streams(TIMEOUT).publish(publish.clone()).await.ok()).await.seq
}

fn revocations_in(fabric: &Fabric, file: &Path) -> Vec<Revocation> {
    let envelope = bundle::read(&fabric.path().join("bundle/bundle.glocal")).unwrap();
    let bundle = bundle::unverified(&envelope).unwrap();
    crl::revocations(bundle.section("tenantA").unwrap(), &std::fs::read(file).unwrap()).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn agents_of_all_kinds_of_cas_use_all_client_ports() {
    needs!("openssl");
    let acme = Organisation::new();
    let mut agents = Vec::new();
    for (name, key) in [("rsa", "rsa:2048"), ("p256", P256), ("p384", P384), ("ed25519", "ed25519")] {
        acme.make_ca(name, key);
        agents.push(acme.issue(name, "agent", key, CARLA, CLIENT));
    }
    acme.make_ca("offline", P384);
    acme.issue("offline", "issuing", "rsa:2048", "/CN=issuing", "basicConstraints=critical,CA:TRUE,pathlen:0");
    agents.push(acme.issue("issuing", "agent", P256, "/C=DE/O=tenantA/CN=carla", "basicConstraints=CA:FALSE"));
    acme.write("agent.pem", &["agent.pem", "issuing.pem", "offline.pem"].map(|file| acme.read(file)).concat());
    agents.push(acme.credential("agent"));
    let several = ["rsa.pem", "p256.pem", "p384.pem"].map(|file| acme.read(file)).concat();
    acme.write("several.pem", &several.replace('\n', "\r\n"));
    acme.openssl("x509 -in ed25519.pem -outform DER -out ed25519.der");

    let fabric = Fabric::new();
    acme.register(&fabric, &["several.pem", "ed25519.der", "issuing.pem"]);
    let a = Local::start_with(&fabric, REGION_A, &[&NATS_TLS_FIRST[..], &[("nats_ws_port", "0")]].concat()).await;
    let alice = fabric.client(a.at(), "alice").await;
    let mut orders = alice.subscribe("orders", None).await.unwrap();
    for (number, agent) in agents.iter().enumerate() {
        for protocol in Protocol::ALL {
            let payload = format!("{number} over {protocol:?}");
            let mut session = Entry::open(&fabric, a.at(), protocol, Some(agent)).await;
            session.publish(Class::Ctrl, "orders", "", &payload).await;
            assert_eq!(message(&mut orders).await.payload(), payload.as_bytes());
        }
    }

    let of_root = acme.issue("offline", "of-root", P256, CARLA, CLIENT);
    let other_tenant = acme.issue("p256", "other", P256, "/O=tenantB/OU=region-a/CN=bob", CLIENT);
    let superuser = acme.issue("p256", "chief", P256, "/O=cresco-system/OU=region-a/CN=chief", CLIENT);
    for refused in [of_root, other_tenant, superuser] {
        assert!(fabric.try_client(a.at(), Scheme::Tls, Some(&refused)).await.is_err());
    }
    a.counts("glocal_handshakes_refused_total", &["cert-untrusted"], 3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_mesh_gets_a_ca_and_loses_it_with_its_sessions() {
    needs!("openssl");
    let acme = Organisation::new();
    acme.make_ca("old", P256);
    acme.make_ca("new", P256);
    let of_old = acme.issue("old", "agent", P256, CARLA, CLIENT);
    let of_new = acme.issue("new", "agent", P256, "/O=tenantA/OU=region-b/CN=dora", CLIENT);
    let operator = Fabric::new();
    operator.edit_plan(|plan| plan.replace("id = \"tenantA\"", &format!("id = \"tenantA\"\nhome = \"{REGION_A}\"")));
    let fabric = operator.fork();
    let Mesh { global: _global, a, b } = Mesh::start(&fabric).await;
    let alice = fabric.client(a.at(), "alice").await;
    let stream = serde_json::json!({ "name": "jobs", "subjects": ["jobs"] });
    eventually("the stream", async || alice.streams(TIMEOUT).api("STREAM.CREATE.jobs", stream.clone()).await.ok())
        .await;
    assert_eq!(store(&alice, "before").await, 1);
    alice.close().await;
    // Only one broker gets a file, so the others get the head before the section.
    let register = |files: &[&str]| {
        acme.register(&operator, files);
        let next = fabric.node_dir(GLOBAL).join("next.glocal");
        std::fs::copy(operator.node_dir(GLOBAL).join("bundle.glocal"), &next).unwrap();
        std::fs::rename(next, fabric.node_dir(GLOBAL).join("bundle.glocal")).unwrap();
    };
    let connect = async |at: &Local, agent| fabric.try_client(at.at(), Scheme::Tls, Some(agent)).await.ok();

    register(&["old.pem", "new.pem"]);
    let carla = eventually("the CA in region A", async || connect(&a, &of_old).await).await;
    let dora = eventually("the CA in region B", async || connect(&b, &of_new).await).await;
    let mut orders = dora.subscribe("orders", None).await.unwrap();
    a.knows_filters("tenantA", 1).await;
    carla.publish("orders", "first").await.unwrap();
    assert_eq!(message(&mut orders).await.payload(), b"first");

    assert_eq!(store(&dora, "after").await, 2, "the stream has outlasted the new id of the section");

    let mut events = carla.events();
    register(&["new.pem"]);
    while !matches!(soon("the end of the session", events.recv()).await.unwrap(), Event::Disconnected { .. }) {}
    assert!(connect(&a, &of_old).await.is_none());
    fabric.client(a.at(), "alice").await.publish("orders", "second").await.unwrap();
    assert_eq!(message(&mut orders).await.payload(), b"second");
}

#[test]
fn an_administrator_of_an_own_ca_uses_the_commands_until_it_is_revoked() {
    needs!("openssl");
    let acme = Organisation::new();
    acme.make_ca("ca", "rsa:2048");
    acme.issue("ca", "carla", "rsa:2048", CARLA, CLIENT);
    let fabric = Fabric::new();
    fabric.edit_plan(|plan| {
        let plan = plan.replace("id = \"tenantA\"", "id = \"tenantA\"\nadministrators = [\"region-a/carla\"]");
        format!("resigner = \"{REGION_A}\"\n{plan}")
    });
    acme.register(&fabric, &["ca.pem"]);
    let broker = Process::start(&fabric, REGION_A);
    assert_eq!(acme.add_context(&fabric, &broker, "carla"), "");
    assert!(acme.glocal("context validate --connect").unwrap().contains("as TENANT of tenant tenantA"));
    assert!(acme.explain(&fabric, "carla").unwrap().contains("leads to an own CA of its tenant"));
    assert!(acme.glocal(&format!("fabric show {}", fabric.path().display())).unwrap().contains("CN=ca, expires"));
    eventually_blocking("the answer to a signed request", || acme.glocal("tenant show").ok());

    acme.write("index", "");
    acme.write("ca.cnf", "[ca]\ndefault_ca = own\n[own]\ndatabase = index\ndefault_md = sha256\n");
    acme.openssl("ca -config ca.cnf -cert ca.pem -keyfile ca.key -revoke carla.pem");
    acme.openssl("ca -config ca.cnf -cert ca.pem -keyfile ca.key -gencrl -crldays 1 -out ca.crl");
    let [Revocation::Serial { serial, .. }] = &revocations_in(&fabric, &acme.path("ca.crl"))[..] else {
        panic!("one serial number")
    };
    let serial = hex(serial);
    fabric.edit_plan(|plan| {
        format!("{plan}\n[[revocation]]\ntenant = 'tenantA'\nregion = 'region-a'\nserial = '{serial}'")
    });
    acme.write("chain.pem", &(acme.read("carla.pem") + &acme.read("ca.pem")));
    let state = fabric.node_dir(REGION_A).join("state");
    let check = format!("status --revoked chain.pem --state-dir {}", state.display());
    eventually_blocking("the revocation", || acme.glocal(&check).ok());
    assert!(acme.glocal("whoami").unwrap_err().contains("it is revoked"));
}

#[tokio::test(flavor = "multi_thread")]
async fn sessions_gives_the_serial_of_a_certificate_without_a_name() {
    needs!("openssl");
    let acme = Organisation::new();
    acme.make_ca("ca", "rsa:2048");
    let host = acme.issue("ca", "host", "rsa:2048", "/O=tenantA/OU=region-a/CN=dev.example.com", CLIENT);
    let fabric = Fabric::new();
    acme.register(&fabric, &["ca.pem"]);
    let broker = Process::start(&fabric, REGION_A);
    let client = fabric.try_client(&broker.at, Scheme::Tls, Some(&host)).await.unwrap();
    let mut subscriptions = Vec::new();
    for number in 0..100 {
        subscriptions.push(client.subscribe(&format!("topic.{number}"), None).await.unwrap());
    }

    let state = fabric.node_dir(REGION_A).join("state");
    let printed = acme.glocal(&format!("sessions --sort subscriptions --state-dir {}", state.display())).unwrap();
    // openssl notes the last serial number that it has used.
    let serial = acme.read("ca.srl").trim().to_lowercase();
    assert!(printed.contains(&format!("but the serial {serial};")), "{printed}");
    assert!(printed.contains("glocal revoke --tenant tenantA --crl FILE"), "{printed}");
}

#[test]
fn the_usual_mistakes_with_openssl_are_explained() {
    needs!("openssl");
    let acme = Organisation::new();
    acme.make_ca("ca", P256);
    acme.make_ca("unlisted", P256);
    let fabric = Fabric::new();
    acme.register(&fabric, &["ca.pem"]);
    let broker = "subjectAltName=URI:glocal://node/region-a/carla";
    let cases = [
        ("ca", "/O=Acme-Inc/CN=carla", CLIENT, "needs exactly one O=tenantA"),
        ("ca", "/CN=carla", CLIENT, "needs exactly one O=tenantA"),
        ("ca", "/O=tenantA/OU=region-a/OU=Machines/CN=carla", CLIENT, "more than one OU or CN (ambiguous-name)"),
        ("ca", "/O=tenantA/OU=Sales/CN=carla", CLIENT, "subject 'O=tenantA, OU=<region-a or region-b>, CN=carla'"),
        ("ca", CARLA, "basicConstraints=CA:TRUE", "needs one with basicConstraints=CA:FALSE"),
        ("ca", CARLA, broker, "cannot issue brokers"),
        ("unlisted", CARLA, CLIENT, "another CA has issued it"),
    ];
    for (ca, subject, extensions, expected) in cases {
        acme.issue(ca, "agent", P256, subject, extensions);
        let text = acme.explain(&fabric, "agent").unwrap_err();
        assert!(text.contains(expected), "{text}");
    }

    // Without extensions, OpenSSL writes version 1 before its release 3.2.
    acme.openssl("x509 -req -in request -CA ca.pem -CAkey ca.key -CAcreateserial -out agent.pem");
    if let Err(text) = acme.explain(&fabric, "agent") {
        assert!(text.contains("X.509 version 1"), "{text}");
        let warning = acme.add_context(&fabric, &Process::start(&fabric, REGION_A), "agent");
        assert!(warning.contains("X.509 version 1"), "{warning}");
    }
}

#[test]
fn commands_name_the_next_step_for_a_leaf_of_an_own_ca() {
    needs!("openssl");
    let acme = Organisation::new();
    acme.make_ca("ca", P256);
    let fabric = Fabric::new();
    acme.register(&fabric, &["ca.pem"]);
    let broker = Process::start(&fabric, REGION_A);
    let flags = format!("--server {} --root {}", broker.at.native_tcp, fabric.path().join("root/root.pem").display());
    for (subject, command, expected) in [
        ("/O=tenantA/OU=region-a/CN=Computers/CN=carla", "whoami", "more than one OU or CN (ambiguous-name)"),
        (CARLA, "token list", "/glocal/v1/tokens with 'curl --cert'"),
    ] {
        acme.issue("ca", "agent", P256, subject, CLIENT);
        let text = acme.glocal(&format!("{command} {flags} --cert agent.pem --key agent.key")).unwrap_err();
        assert!(text.contains(expected), "{text}");
    }
}
