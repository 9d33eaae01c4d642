//! `glocal tenant apply` with real brokers, two hops from the home: its dry run is the apply without the change.
//!
//! tier: complete

mod files;
mod pairs;

use std::process::Stdio;

use glocal_client::Streams;
use serde_json::Value;
use tokio::process::Command;

use crate::support::fabric::Fabric;
use crate::support::node::{Mesh, REGION_A, REGION_B};
use crate::support::{TIMEOUT, eventually, soon};

/// Tenant with room for eight streams and six consumers. `alice` is its administrator, and `andy` may change only the
/// stream `own`.
struct Tenant {
    mesh: Mesh,
    fabric: Fabric,
    streams: Streams,
}

/// Result of a command.
#[derive(Debug)]
struct Ran {
    is_ok: bool,
    out: String,
    errors: String,
}

impl Ran {
    fn differences(&self) -> Value {
        serde_json::from_str::<Value>(&self.out).unwrap_or_else(|_| panic!("{self:?}"))["differences"].take()
    }
}

impl Tenant {
    async fn start() -> Self {
        let fabric = Fabric::new();
        let keys =
            format!("home = \"{REGION_B}\"\nstreams_max = 8\nconsumers_max = 6\nadministrators = [\"region-a/alice\"]");
        let allowed = ["$JS.API.USAGE", "$JS.API.STREAM.LIST", "$JS.API.STREAM.*.own"];
        let rule = |filter| {
            format!(
                "\n[[rule]]\ntenant = 'tenantA'\nagent = 'andy'\neffect = 'allow'\naccess = 'write'\nfilter = '{filter}'\n"
            )
        };
        fabric.edit_plan(|plan| {
            let plan = plan
                .replace("\noperator = \"operator\"", &format!("\noperator = \"operator\"\nresigner = \"{REGION_A}\""));
            plan.replace("id = \"tenantA\"", &format!("id = \"tenantA\"\n{keys}")) + &allowed.map(rule).concat()
        });
        let mesh = Mesh::start(&fabric).await;
        let streams = fabric.client(mesh.a.at(), "alice").await.streams(TIMEOUT);
        mesh.b.knows_way_to(&mesh.a, "tenantA").await;
        eventually("the home to answer", async || streams.list_streams().await.ok()).await;
        Self { mesh, fabric, streams }
    }

    /// Runs `glocal tenant COMMAND FILE FLAGS…` for a file with this text.
    async fn run(&self, agent: &str, line: &str, text: &str) -> Ran {
        let file = self.fabric.path().join("acme.toml");
        std::fs::write(&file, text).unwrap();
        let (cert, key) = self.fabric.agent_files(agent);
        let mut command = Command::new(env!("CARGO_BIN_EXE_glocal"));
        command.arg("tenant").args(line.split(' ')).arg(file).arg("--json").env_clear().kill_on_drop(true);
        command.env("GLOCAL_SERVER", self.mesh.a.at().native_tcp.to_string());
        command.env("GLOCAL_ROOT", cert.with_file_name("root.pem")).env("GLOCAL_CERT", cert).env("GLOCAL_KEY", key);
        let output = soon(line, command.stdin(Stdio::null()).output()).await.unwrap();
        let [out, errors] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
        Ran { is_ok: output.status.success(), out, errors }
    }

    /// Returns the settings of all streams and consumers.
    async fn settings(&self) -> Vec<Value> {
        let mut settings = Vec::new();
        for stream in self.streams.list_streams().await.unwrap() {
            settings.push(stream.json()["config"].clone());
            let consumers = self.streams.list_consumers(&stream.config.name).await.unwrap();
            settings.extend(consumers.iter().map(|consumer| consumer.json()["config"].clone()));
        }
        settings
    }

    /// Checks that the dry run and the apply both refuse a file for this reason, and change nothing.
    async fn refuses(&self, agent: &str, text: &str, reason: &str) {
        let before = self.settings().await;
        for line in ["apply --dry-run", "apply --yes"] {
            let ran = self.run(agent, line, text).await;
            assert!(!ran.is_ok && ran.errors.contains(reason), "{line} of\n{text}\n{ran:?}");
        }
        assert_eq!(self.settings().await, before, "{text}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_with_one_refused_part_changes_nothing() {
    let tenant = Tenant::start().await;
    let good = "[[stream]]\nname = 'own'\n";
    let rules = "unlisted = 'allow'\n";
    eventually("the re-signer to answer", async || {
        tenant.run("alice", "apply --dry-run", rules).await.is_ok.then_some(())
    })
    .await;
    let workers = |name| format!("[[consumer]]\nstream = 'own'\nname = '{name}'\n");
    for (rest, reason) in [
        ("[[stream]]\nname = 'inbox'".to_owned(), "acme.toml:3"),
        (format!("queue = true\n{}{}", workers('a'), workers('b')), "subjects of its own"),
        ("[[stream]]\nname = 'b'\nmirror = 'own@nowhere'".to_owned(), "nowhere"),
        (('a'..='g').map(workers).collect(), "consumer own/g"),
        (('a'..='h').map(|name| format!("[[bucket]]\nname = '{name}'\n")).collect(), "bucket h"),
        ("[[revocation]]\nregion = 'region-b'\nbefore = 2999-01-01".to_owned(), "revoked until now"),
        ("[[rule]]\neffect = 'deny'\naccess = 'write'\nfilter = 'inbox.>'".to_owned(), "no further request"),
    ] {
        tenant.refuses("alice", &format!("{good}{rest}"), reason).await;
    }
    for text in ["", "\u{feff}", "# only a comment\r\n", " \n\t\n", "stream = []"] {
        tenant.refuses("alice", text, "states nothing").await;
    }

    // A client needs the rights of the single requests, and no others. To compare, it needs only to read.
    let two = format!("{good}[[stream]]\nname = 'other'");
    tenant.refuses("andy", &two, "$JS.API.STREAM.CREATE.other").await;
    assert_eq!(tenant.run("andy", "diff", &two).await.differences().as_array().unwrap().len(), 2);
    let ran = tenant.run("andy", "apply", good).await;
    assert!(ran.is_ok && ran.errors.is_empty(), "{ran:?}");
}
