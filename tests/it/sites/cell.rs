//! A cell as the home: copies in both directions follow its active broker.

use std::path::PathBuf;
use std::process::{Command, Output};

use super::user::User;
use super::*;
use crate::support::node::program;

/// A PostgreSQL server, which ends with this value.
struct Database(PathBuf);

impl Database {
    fn shell(&self, script: &str) -> Output {
        let mut command = Command::new("bash");
        command.arg("-c").arg(format!("set -eo pipefail; source run/lib.sh; source run/lib/postgres.sh\n{script}"));
        command.current_dir(crate::tidy::root()).env("DB", &self.0).output().unwrap()
    }

    /// Starts the server, and returns the keys of a broker in the plan.
    fn start(&self) -> String {
        let output = self.shell(r#"postgres_create "$DB" && postgres_keys "$DB""#);
        assert!(output.status.success(), "{output:?}");
        let key_file = self.0.with_file_name("stream.key");
        format!("{}stream_key_file = '{}'\n", String::from_utf8(output.stdout).unwrap(), key_file.display())
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        self.shell(r#"postgres_stop "$DB" immediate"#);
    }
}

fn is_active(broker: &Process) -> bool {
    broker.status().is_some_and(|status| status["cell"]["role"] == "active")
}

#[tokio::test(flavor = "multi_thread")]
async fn on_postgres_a_mirror_and_a_source_go_on_after_a_handover_of_the_home() {
    needs!("openssl", "postgres");
    let fabric = Fabric::new();
    let database = Database(fabric.path().join("database"));
    let keys = database.start();
    fabric.edit_plan(|plan| {
        let stores =
            format!("home = ['{GLOBAL}', '{REGION_B}']\nsite = [{{ name = 'north', broker = '{REGION_A}' }}]\n");
        let after = |plan: String, line: &str, more: &str| plan.replace(line, &format!("{line}{more}"));
        let plan = after(plan, "id = \"tenantA\"\n", &stores);
        [GLOBAL, REGION_B].iter().fold(plan, |plan, node| after(plan, &format!("name = \"{node}\"\n"), &keys))
    });
    let init =
        Command::new(program()).args(["stream", "init", "--config"]).arg(fabric.config(GLOBAL)).output().unwrap();
    assert!(init.status.success(), "{init:?}");
    let hub = Process::start(&fabric, GLOBAL);
    eventually("the hub to be active", async || is_active(&hub).then_some(())).await;
    let [site, standby] = [REGION_A, REGION_B].map(|node| {
        fabric.point(node, hub.at.bridge);
        Process::start(&fabric, node)
    });
    let alice = fabric.client(&site.at, "alice").await;
    let [home, north] = ["home", "north"].map(|store| alice.streams(TIMEOUT).at_site(store).unwrap());
    let await_home = async || eventually("the home", async || home.api("INFO", json!({})).await.ok()).await;
    await_home().await;
    let user = User { fabric: &fabric, broker: &site };
    for line in ["kv create config", "kv put config old x", "kv put config mode day"] {
        user.ok(line).await;
    }
    user.ok("kv create config --site north --mirror config@home").await;
    create(&north, "readings").await;
    put(&alice, "readings.a", "one").await.unwrap();
    collect(&home, "readings", "readings").await.unwrap();
    await_copy(&north, "KV_config", "current", 2).await;
    await_copy(&home, "readings", "current", 1).await;

    user.operate(GLOBAL, "stream handover").await;
    eventually("the standby to be active", async || is_active(&standby).then_some(())).await;
    await_home().await;
    home.api("STREAM.PURGE.KV_config", json!({ "filter": "$KV.config.old" })).await.unwrap();
    put(&alice, "readings.a", "two").await.unwrap();
    let mirror = await_copy(&north, "KV_config", "current", 1).await;
    user.ok("kv put config speed 7 --site north").await;
    await_copy(&north, "KV_config", "current", 2).await;
    assert_eq!(user.ok("kv keys config --site north").await, "mode\nspeed");
    for copy in [mirror, await_copy(&home, "readings", "current", 2).await] {
        assert_eq!([&copy["missed"], &copy["restarts"]], [0, 0], "{copy}");
    }
}
