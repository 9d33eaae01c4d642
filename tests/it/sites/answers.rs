//! Reports and lists are whole, or say what they lack.

use futures_util::future::try_join_all;

use super::commands::shows;
use super::*;

/// Returns the row of a table that begins with this cell.
fn row<'t>(table: &'t str, first: &str) -> &'t str {
    table.lines().find(|row| row.split('\t').next() == Some(first)).unwrap_or_else(|| panic!("{first}: {table}"))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_site_that_is_full_or_cut_off_is_never_current() {
    needs!("curl");
    let sites = Sites::start().await;
    let (hq, site) = sites.users();
    for line in ["stream create readings --max-bytes 1MiB", "kv create config", "object create files"] {
        hq.run(&format!("{line} --at-sites --wait"), 0).await;
    }
    hq.ok("kv put config mode day").await;
    shows(hq, "kv info config", "/sites/0/data", json!({ "state": "current", "lag": 0, "cause": null })).await;
    shows(hq, "stream info readings", "/sites/0/data/state", json!("current")).await;

    // The site's log has room for a small message, and refuses the usual ones. Its copy is complete all the same.
    let north = sites.streams(&sites.north.broker, "north").await;
    let limit = |stream: &str, bytes: i64| {
        let (north, request) = (north.clone(), format!("STREAM.UPDATE.{stream}"));
        async move { north.merge(&request, json!({ "max_bytes": bytes })).await.unwrap() }
    };
    limit("readings", 1000).await;
    let reading = |bytes| format!("stream put readings.oven {}", "x".repeat(bytes));
    // Below half of the limit, the site keeps a message that the home has.
    site.ok(&reading(300)).await;
    site.fails(&reading(750), "maximum bytes").await;
    shows(hq, "stream info readings", "/sources/0/state", json!("current")).await;
    let table = hq.ok("stream info readings").await;
    assert!(["north", "readings@north"].iter().all(|first| row(&table, first).contains("\trefusing\t")), "{table}");
    limit("readings", 10_000).await;
    shows(hq, "stream info readings", "/sites/0/data/state", json!("current")).await;

    limit("OBJ_files", 1000).await;
    assert_eq!(hq.http("PUT objects/files/a", &"x".repeat(5000)).await.0, 200);
    shows(hq, "object info files", "/sites/0/data/state", json!("full")).await;
    shows(hq, "object info files", "/sites/0/data/lag", json!(2)).await;

    sites.cut(&sites.north).await;
    hq.ok("kv put config mode night").await;
    hq.ok("kv put config gone soon").await;
    hq.ok("stream purge KV_config --yes --subject $KV.config.gone").await;
    for line in ["kv info config", "object info files", "stream info readings"] {
        shows(hq, line, "/sites/0/data/state", json!("unreachable")).await;
        assert_eq!(hq.json(line).await["sites"][0]["state"], "current", "the released field means the settings");
        assert!(row(&hq.ok(line).await, "north").starts_with("north\tunreachable\tunknown"), "{line}");
    }
    let (keys, warning) = site.run("kv keys config --site north", 0).await;
    assert!(keys == "mode\n" && warning.contains("as of the last contact"), "{keys}{warning}");
    let (_, error) = hq.run("export cut --stream readings", 1).await;
    assert!(error.contains("readings@north (unreachable)"), "{error}");

    sites.mend(&sites.north).await;
    shows(hq, "kv info config", "/sites/0/data", json!({ "state": "current", "lag": 0, "cause": null })).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_site_that_a_client_may_not_ask_is_unknown() {
    let rule =
        "[[rule]]\ntenant = 'tenantA'\neffect = 'deny'\naccess = 'write'\nfilter = '$JS.north.API.STREAM.INFO.*'\n";
    let sites = Sites::start().await;
    let (hq, _) = sites.users();
    hq.run("kv create config --at-sites --wait", 0).await;
    shows(hq, "kv info config", "/sites/0/data/state", json!("current")).await;
    sites.fabric.edit_plan(|plan| plan + rule);
    shows(hq, "kv info config", "/sites/0/data/state", json!("unknown")).await;
    let table = hq.ok("kv info config").await;
    assert!(row(&table, "north").starts_with("north\tunknown\tunknown\tit does not tell"), "{table}");
}

#[tokio::test(flavor = "multi_thread")]
async fn long_lists_are_whole_or_count_what_they_lack() {
    needs!("curl");
    let sites = Sites::start().await;
    let (hq, _) = sites.users();
    let home = sites.streams(&sites.hub, "home").await;
    let lines = async |line: &str| hq.ok(line).await.lines().count();

    futures_util::future::join_all((0..300).map(async |number| create(&home, &format!("s{number}")).await)).await;
    assert_eq!((lines("stream list --json").await, lines("stream metrics --json").await), (300, 300));

    hq.ok("kv create many").await;
    let keys = home.key_value("many").await.unwrap();
    for hundred in 0..101 {
        let put = |number| home.publish(Publish::new(format!("$KV.many.k{hundred}-{number}"), "v"));
        try_join_all((0..100).map(put)).await.unwrap();
    }
    assert_eq!((keys.keys(">").await.unwrap().len(), lines("kv keys many").await), (10_100, 10_100));

    hq.ok("stream create jobs --queue").await;
    for _ in 0..5 {
        hq.ok("stream put jobs.a x").await;
        hq.ok("stream pull jobs --term broken --wait 10s").await;
    }
    eventually("five dead letters", async || (lines("stream dead jobs --json").await == 5).then_some(())).await;
    let (letters, note) = hq.run("stream dead jobs --count 2 --json", 0).await;
    assert!(letters.lines().last().unwrap().contains(r#""omitted":3"#) && note.contains("up to 3"), "{letters}{note}");

    hq.ok("object create files").await;
    assert_eq!(hq.http("PUT objects/files/a", "x").await.0, 200);
    home.publish(Publish::new("$O.files.M.Yg==", "no description")).await.unwrap();
    let (objects, error) = hq.run("object list files --json", 1).await;
    assert!(objects.lines().count() == 1 && error.contains("lacks 1 damaged object"), "{objects}{error}");
}
