//! The store of a site, which is the origin of one copy and has another, through a restart and the operator's commands.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_site_is_restarted_checked_exported_and_imported_in_a_cut_and_its_copies_go_on() {
    let mut sites = Sites::start().await;
    let home = sites.streams(&sites.hub, "home").await;
    let (hq, site) = sites.users();
    let queue = json!({ "name": "jobs", "subjects": ["jobs.>"], "retention": "workqueue" });
    home.at_site("north").unwrap().api("STREAM.CREATE.jobs", queue).await.unwrap();
    site.ok("stream put jobs.new one").await;
    collect(&home, "jobs", "jobs").await.unwrap();
    hq.ok("kv create config").await;
    hq.ok("kv put config mode day").await;
    site.ok("kv create config --site north --mirror config@home").await;
    await_copy(&home, "jobs", "current", 1).await;
    await_copy(&sites.streams(&sites.hub, "north").await, "KV_config", "current", 1).await;

    sites.cut(&sites.north).await;
    hq.ok("kv put config speed 7").await;
    site.ok("stream put jobs.new two").await;
    sites.north.restart(&sites.fabric);
    let (hq, site) = sites.users();
    let north = sites.streams(&sites.north.broker, "north").await;
    site.ok("stream put jobs.new three").await;
    await_copy(&north, "KV_config", "unreachable", 1).await;

    assert!(site.operate(REGION_A, "stream check").await.contains("no damage"));
    site.operate(REGION_A, "stream export tenantA north.streams").await;
    site.ok("stream delete jobs --site north --yes").await;
    site.operate(REGION_A, "stream import tenantA north.streams --replace --yes").await;
    assert!(site.operate(REGION_A, "stream check").await.contains("no damage"));
    assert_eq!(site.ok("kv get config mode --site north").await, "day");
    site.ok("stream put jobs.new four").await;

    sites.mend(&sites.north).await;
    for (store, name, messages) in [(&home, "jobs", 4), (&north, "KV_config", 2)] {
        let copy = await_copy(store, name, "current", messages).await;
        assert_eq!([&copy["missed"], &copy["restarts"]], [0, 0], "{name}");
    }
    assert_eq!(hq.ok("stream get jobs").await, "1 jobs.new one\n2 jobs.new two\n3 jobs.new three\n4 jobs.new four");
    eventually("the queue to be empty", async || (stored(&north, "jobs").await == 0).then_some(())).await;
    assert!(hq.operate(GLOBAL, "stream check").await.contains("no damage"));
}
