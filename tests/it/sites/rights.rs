//! A copy acts for the agent that has created it, and only while this agent has the rights.

use super::*;
use crate::support::message;

/// Streams at the site, each with a rule that takes one right of its copy away from andy.
const RULES: [(&str, &str, &str); 5] = [
    ("read", "read", "read.secret"),
    ("write", "write", "write.secret"),
    ("create", "write", "$JS.API.CONSUMER.CREATE.create.>"),
    ("ack", "write", "$JS.ACK.ack.>"),
    ("site", "write", "$JS.north.API.CONSUMER.CREATE.site.>"),
];

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_ends_with_each_right_of_its_creator_and_skips_nothing_when_it_returns() {
    let sites = Sites::start().await;
    let alice = sites.client(&sites.north.broker).await;
    let andy = sites.fabric.client(&sites.hub.at, "andy").await.streams(TIMEOUT);
    let [home, north, south] = ["home", "north", "south"].map(|store| alice.streams(TIMEOUT).at_site(store).unwrap());
    for (name, ..) in RULES {
        create(&north, name).await;
        put(&alice, &format!("{name}.a"), "before").await.unwrap();
        collect(&andy, name, name).await.unwrap();
        collect(&home, &format!("{name}-of-alice"), name).await.unwrap();
        await_copy(&home, name, "current", 1).await;
    }
    let mirror = json!({ "name": "read", "mirror": { "name": "read", "domain": "north" } });
    andy.at_site("south").unwrap().api("STREAM.CREATE.read", mirror).await.unwrap();
    await_copy(&south, "read", "current", 1).await;

    let rules = RULES.map(|(_, access, filter)| {
        format!(
            "[[rule]]\ntenant = 'tenantA'\nagent = 'andy'\neffect = 'deny'\naccess = '{access}'\nfilter = '{filter}'\n"
        )
    });
    sites.fabric.edit_plan(|plan| plan + &rules.concat());
    for broker in [&sites.hub, &sites.north.broker] {
        let probe = sites.fabric.client(&broker.at, "andy").await;
        eventually("the rules", async || probe.subscribe("read.secret", None).await.err()).await;
    }
    for (name, ..) in RULES {
        put(&alice, &format!("{name}.a"), "after").await.unwrap();
        await_copy(&home, &format!("{name}-of-alice"), "current", 2).await;
        let cause = await_copy(&home, name, "refused", 1).await["error"]["description"].to_string();
        assert!(cause.contains("region-a/andy"), "{name}: {cause}");
        let refusal = collect(&andy, "again", name).await.unwrap_err();
        assert!(refusal.to_string().contains("needs the right to"), "{name}: {refusal}");
    }
    await_copy(&south, "read", "refused", 1).await;

    // An update makes alice the creator.
    home.api("STREAM.UPDATE.read", info(&home, "read").await["config"].clone()).await.unwrap();
    await_copy(&home, "read", "current", 2).await;
    assert_eq!(stored(&south, "read").await, 1);

    sites.fabric.edit_plan(|plan| plan.replace(&rules.concat(), ""));
    for (store, name) in RULES.map(|(name, ..)| (&home, name)).into_iter().chain([(&south, "read")]) {
        let copy = await_copy(store, name, "current", 2).await;
        assert_eq!([&copy["missed"], &copy["restarts"]], [0, 0], "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_site_takes_the_subjects_of_the_home_only_for_an_agent_that_may_update_their_stream() {
    const RULE: &str = "[[rule]]\ntenant = 'tenantA'\nagent = 'andy'\neffect = 'deny'\naccess = 'write'\n\
                        filter = '$JS.API.STREAM.UPDATE.orders'\n";
    let sites = Sites::with_plan(RULE).await;
    let home = sites.streams(&sites.hub, "home").await;
    create(&home, "orders").await;
    create(&home, "notes").await;
    let alice = sites.client(&sites.north.broker).await;
    eventually("the subjects", async || put(&alice, "orders.new", "1").await.ok()).await;
    let andy = sites.fabric.client(&sites.north.broker.at, "andy").await.streams(TIMEOUT).at_site("north").unwrap();
    let claim = async |name: &str, subject: &str| {
        andy.api(&format!("STREAM.CREATE.{name}"), json!({ "name": name, "subjects": [subject] })).await
    };

    let refusal = claim("mine", "orders.>").await.unwrap_err().to_string();
    assert!(refusal.contains("permission denied"), "{refusal}");
    // On a busy machine, the home's answer can come too late.
    eventually("the consent", async || claim("near", "notes.near").await.ok()).await;
    assert_eq!(put(&alice, "orders.new", "2").await.unwrap(), None);

    sites.cut(&sites.north).await;
    let refusal = claim("mine", "orders.>").await.unwrap_err().to_string();
    assert!(refusal.contains("try again when the home answers"), "{refusal}");
    claim("mine", "mine.>").await.unwrap();
    claim("near", "notes.near").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_does_not_take_the_author_of_a_pushed_message_for_its_caller() {
    let sites = Sites::start().await;
    let alice = sites.client(&sites.hub).await;
    let home = alice.streams(TIMEOUT);
    home.api("STREAM.CREATE.news", json!({ "name": "news", "metadata": { "glocal.sender": "true" } })).await.unwrap();
    put(&alice, "news", "x").await.unwrap();
    for (name, subject, sender) in [("door", "door.open", "tenantA"), ("own", "_INBOX.own", "tenantA/region-a/alice")] {
        let mut service = alice.subscribe(&format!("$SENDER.{subject}"), None).await.unwrap();
        let config = json!({ "name": name, "deliver_subject": subject, "ack_policy": "none" });
        home.api(&format!("CONSUMER.CREATE.news.{name}"), json!({ "config": config })).await.unwrap();
        assert_eq!(message(&mut service).await.headers().value("Glocal-Sender"), Some(sender));
    }
}
