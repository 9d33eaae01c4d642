//! Sites through the commands and through HTTP.

use glocal_client::{WatchFrom, Watched};
use serde_json::{Value, json};

use super::Sites;
use super::user::User;
use crate::support::{eventually, soon};

/// Waits until a value in the JSON of a command is the expected one.
pub(super) async fn shows(user: User<'_>, line: &str, pointer: &str, expected: Value) {
    let what = format!("{line}: {pointer} to be {expected}");
    eventually(&what, async || (user.json(line).await.pointer(pointer) == Some(&expected)).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_commands_work_through_a_cut_and_say_where_things_are() {
    let sites = Sites::start().await;
    let (hq, site) = sites.users();
    let (out, err) = hq.run("stream create readings --source readings@north", 0).await;
    assert_eq!(out, "created stream readings from readings@north\n");
    assert!(err.contains("readings@north is not being copied (missing)"), "{err}");
    assert!(err.contains("stream readings collects without a limit"), "{err}");
    site.ok("stream create readings --site north --max-age 30d").await;
    shows(hq, "stream info readings", "/sources/0/state", json!("current")).await;
    assert_eq!(hq.ok("stream create readings --source readings@north").await, "stream readings exists");
    hq.ok("kv create config").await;
    hq.ok("kv put config mode day").await;
    site.ok("kv create config --site north --mirror config@home").await;
    assert_eq!(site.ok("kv put config speed 7 --site north").await, "speed is stored in config@home as revision 2");
    shows(site, "kv info config --site north", "/revision", json!(2)).await;

    // No message is stored in another place than the named one.
    hq.ok("stream create orders").await;
    site.fails("stream put orders x --site north", "was not stored").await;
    hq.fails("stream put readings.oven x --site north", "only messages that enter at its own broker").await;
    hq.fails("stream put readings.oven x --in 1h --site north", "only messages that enter at its own broker").await;
    site.fails("stream put readings.oven x --site home", "was not stored").await;
    assert_eq!(hq.json("stream info orders").await["state"]["messages"], 0);
    hq.fails("stream list --site nroth", "has no site 'nroth'").await;
    site.fails("stream info orders --site north", "orders at site north: stream not found").await;
    site.fails("kv create config --site north --mirror other@home", "is a mirror of config@home").await;
    assert!(!hq.fails("stream info nosuch", "not found").await.contains("--site"));

    sites.cut_for_long(&sites.north).await;
    assert_eq!(
        site.ok("stream put readings.oven 210").await,
        "readings.oven is stored in readings at site north as message 1"
    );
    assert_eq!(site.json("stream put readings.door open --site north").await["site"], "north");
    assert_eq!(site.ok("GLOCAL_SITE=north kv get config mode").await, "day");
    site.fails("kv get config mode", "--site north").await;
    site.fails("kv put config mode night --site north", "config@home is out of reach").await;
    site.ok("stream create timers --site north").await;
    assert_eq!(site.json("stream put timers.tea x --in 1h").await["site"], "north");
    hq.fails("stream list --site north", "the site north does not answer").await;
    shows(site, "kv info config --site north", "/mirror/state", json!("unreachable")).await;
    shows(hq, "stream info readings", "/sources/0/state", json!("unreachable")).await;
    for line in ["stream info readings", "stream list"] {
        let table = hq.ok(line).await;
        assert!(table.lines().any(|row| row.contains("readings@north") && row.contains("unreachable")), "{table}");
    }

    sites.mend(&sites.north).await;
    shows(hq, "stream info readings", "/state/messages", json!(2)).await;
    assert_eq!(hq.ok("stream get readings").await, "1 readings.oven 210\n2 readings.door open");
    hq.ok("stream create readings --update --no-sources --subject local").await;
    assert_eq!(hq.json("stream info readings").await.get("sources"), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn workers_use_the_queue_of_a_site_and_one_that_only_collects() {
    let sites = Sites::start().await;
    let (hq, site) = sites.users();
    site.ok("stream create jobs --site north --queue").await;
    site.ok("stream put jobs.local tea").await;
    assert_eq!(hq.ok("stream pull jobs --site north --ack --wait 10s").await, "1 jobs.local tea");
    assert_eq!(site.json("stream info jobs --site north").await["state"]["messages"], 0);

    // A source needs the jobs that `workers` takes, and no later command gives them back.
    let (_, warning) = hq.run("stream create jobs --queue --source jobs@north", 0).await;
    assert!(
        warning.contains("has 'workers'") && warning.contains("delete jobs --consumer NAME --site north"),
        "{warning}"
    );
    site.ok("stream delete jobs --consumer workers --yes --site north").await;
    site.ok("stream create jobs --site north --queue --max-bytes 1MiB --update --yes").await;
    shows(hq, "stream info jobs", "/sources/0/state", json!("current")).await;
    assert_eq!(site.ok("stream create jobs --site north --queue").await, "stream jobs at site north exists");
    site.ok("stream create mails --site north --queue --no-consumer").await;
    hq.ok("stream create mails --queue --source mails@north").await;
    let (_, warning) = hq.run("stream create mails --update --source mails@north=mails.new", 0).await;
    assert!(warning.contains("mails@north has another filter"), "{warning}");

    site.ok("stream create alarms --site north").await;
    let (_, warning) = hq.run("stream create hot --queue --source alarms@*=alarms.hot", 0).await;
    assert!(warning.contains("alarms@south") && !warning.contains("alarms@north"), "{warning}");
    for subject in ["alarms.cold", "alarms.hot"] {
        site.ok(&format!("stream put {subject} oven")).await;
    }
    assert_eq!(hq.ok("stream pull hot --term broken --wait 10s").await, "1 alarms.hot oven");
    assert_eq!(hq.json("stream dead hot").await["reason"], "broken");
    assert_eq!(hq.json("stream redrive hot").await["redriven"], 1);
    assert_eq!(hq.ok("stream pull hot --ack --wait 10s").await, "2 alarms.hot oven");
}

#[tokio::test(flavor = "multi_thread")]
async fn http_reaches_the_streams_and_buckets_of_a_site() {
    needs!("curl");
    let sites = Sites::start().await;
    let (hq, site) = sites.users();
    let collector = json!({ "sources": [{ "name": "jobs", "external": { "api": "$JS.*.API" } }] }).to_string();
    for (request, body) in [
        ("PUT streams/jobs?site=north", ""),
        ("PUT streams/jobs/consumers/workers?site=north", ""),
        ("PUT streams/all", &collector),
        ("PUT streams/orders", ""),
        ("PUT kv/config", ""),
        ("PUT kv/config?site=north", r#"{"mirror":"config@home"}"#),
        ("PUT kv/config/mode?site=north", "day"),
        ("PUT objects/files?site=north", ""),
        ("PUT objects/files/a?site=north", "contents"),
    ] {
        let (status, answer) = hq.http(request, body).await;
        assert_eq!(status, 200, "{request}: {answer}");
    }
    let stored = json!({ "stream": "jobs", "seq": 1, "duplicate": false, "site": "north" });
    assert_eq!(site.http("POST publish/jobs.new?site=north", "tea").await, (200, stored));
    let (_, jobs) = hq.http("POST streams/jobs/consumers/workers/next?site=north&wait_ms=10000", "").await;
    let acks = json!([{ "ack": jobs[0]["ack"] }]).to_string();
    assert_eq!(hq.http("POST acks?site=home", &acks).await.0, 400);
    assert_eq!(hq.http("POST acks", &acks).await, (200, json!(["ok"])));
    assert_eq!(hq.http("GET streams/jobs/messages?site=north", "").await.1[0]["subject"], "jobs.new");
    assert_eq!(hq.http("GET objects/files/a?site=north", "").await, (200, json!("contents")));
    for (user, request, status) in [
        (site, "POST publish/orders?site=north", 412),
        (hq, "POST publish/jobs.new?site=north", 412),
        (hq, "GET streams/jobs", 404),
        (hq, "GET streams?site=nosuch", 404),
        (hq, "GET streams?site=a.b", 400),
        (hq, "POST send/a?site=north", 400),
    ] {
        let answer = user.http(request, "").await;
        assert_eq!(answer.0, status, "{request}: {answer:?}");
    }
    eventually("the copy", async || (hq.http("GET streams/all", "").await.1["state"]["messages"] == 1).then_some(()))
        .await;
    eventually("the mirror", async || (site.http("GET kv/config/mode?site=north", "").await.0 == 200).then_some(()))
        .await;

    sites.cut_for_long(&sites.north).await;
    assert_eq!(site.http("GET kv/config/mode?site=north", "").await, (200, json!("day")));
    assert_eq!(site.http("PUT kv/config/mode?site=north", "night").await.0, 503);
    assert_eq!(hq.http("GET kv/config/mode", "").await, (200, json!("day")));
    assert_eq!(hq.http("GET streams?site=north", "").await.0, 503);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_incomplete_mirror_denies_nothing_that_its_origin_may_have() {
    needs!("curl");
    let mut sites = Sites::start().await;
    let (hq, site) = sites.users();
    for line in
        ["kv create config --history 3", "kv put config mode day", "kv put config mode night", "object create files"]
    {
        hq.ok(line).await;
    }
    assert_eq!(hq.http("PUT objects/files/a", &"x".repeat(5000)).await.0, 200);
    let (_, full) = site.http("PUT objects/files?site=north", r#"{"mirror":"files@home","max_bytes":1000}"#).await;
    assert_eq!([&full["mirror"]["complete"], &full["mirror"]["lacks_origin_settings"]], [false, false], "{full}");
    shows(site, "object info files --site north", "/mirror/state", json!("full")).await;
    site.fails("object info files a --site north", "it lacks 2 messages of files@home (full").await;
    site.ok("kv create whole --site north --mirror config@home").await;
    shows(site, "kv info whole --site north", "/mirror/complete", json!(true)).await;

    sites.cut(&sites.north).await;
    sites.north.restart(&sites.fabric);
    let (_, site) = sites.users();
    let (_, warning) = site.run("kv create config --site north --mirror config@home", 0).await;
    assert!(warning.contains("the origin has not told its settings"), "{warning}");
    for line in ["kv get config mode", "kv get config mode --revision 1", "kv keys config", "kv history config mode"] {
        site.fails(&format!("{line} --site north"), "it has got nothing from config@home yet").await;
    }
    site.fails("object list files --site north", "it lacks 2 messages of files@home (unreachable").await;
    for (path, status) in [
        ("kv/config/mode", 503),
        ("kv/config", 503),
        ("objects/files/a", 503),
        ("objects/files", 503),
        ("kv/whole/other", 404),
    ] {
        assert_eq!(site.http(&format!("GET {path}?site=north"), "").await.0, status, "{path}");
    }
    let table = site.ok("kv info whole --site north").await;
    assert!(table.contains("\tover ") && !table.contains("never"), "{table}");
    let (_, warning) = site.run("kv delete whole --bucket --yes --site north", 0).await;
    let (_, deletion) = warning.trim_end().split_once("run: glocal ").unwrap();
    let mirror = sites.streams(&sites.north.broker, "north").await.key_value("config").await.unwrap();
    let mut watch = mirror.watch(">", WatchFrom::Latest).await.unwrap();

    sites.mend(&sites.north).await;
    assert!(matches!(soon("a value", watch.next()).await.unwrap(), Watched::Entry(_)));
    while soon("the watch to catch up", watch.next()).await.unwrap() != Watched::CaughtUp {}
    assert_eq!(mirror.history("mode").await.unwrap().len(), 2);
    site.fails("kv get config other --site north", "has no value").await;
    site.ok(&format!("{deletion} --yes")).await;
}
