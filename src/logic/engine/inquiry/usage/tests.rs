use glocal_core::limits::USAGE_READING_MS;

use super::*;
use crate::limits::{USAGE_ENDED_MAX, USAGE_STALE_MS};
use crate::session::machine::Machine;
use crate::testing::{Client, NOW, Node, subscribe};

/// Opens a session while somebody watches all tenants.
fn join(node: &mut Node, tenant: &str, agent: &str) -> Client {
    let _ = node.shared.session_registry.sample(None, NOW);
    let client = node.client(tenant, agent);
    node.shared.session_registry.register(node.tenant(tenant).key(), client.session.handle().unwrap(), NOW);
    client
}

fn send(node: &mut Node, client: &mut Client, name: &str, count: usize) {
    for _ in 0..count {
        client.publish(node, name, b"four");
    }
}

fn report(node: &Node, tenant: Option<&str>, query: Query, millis: u64) -> Report {
    let now = NOW.plus_millis(millis);
    let samples = node.shared.session_registry.sample(tenant.map(|id| node.tenant(id).key()), now);
    assert_eq!(samples.complete_at, None);
    Report::of(&node.shared, &samples.ready, query, now)
}

fn rates(rows: &[Row]) -> Vec<(&str, u64)> {
    rows.iter().map(|row| (row.agent.as_deref().unwrap_or(&row.tenant), row.figures.per_s.messages)).collect()
}

#[test]
fn the_current_rate_decides_and_not_the_total() {
    let mut node = Node::new(1);
    let mut earlier = join(&mut node, "tenantA", "earlier");
    let mut flooder = join(&mut node, "tenantA", "flooder");
    send(&mut node, &mut earlier, "a", 50);

    let first = node.shared.session_registry.sample(None, NOW.plus_millis(USAGE_STALE_MS));
    assert!(first.ready.is_empty(), "one reading has no rates");
    assert_eq!(first.complete_at, Some(NOW.plus_millis(USAGE_STALE_MS + USAGE_READING_MS)));
    send(&mut node, &mut flooder, "a", 20);

    let report = report(&node, None, Query::default(), USAGE_STALE_MS + 2_000);
    assert_eq!(rates(&report.sessions), [("region-a/flooder", 10), ("region-a/earlier", 0)]);
    assert_eq!((report.tenants[0].figures.total.messages, report.tenants[0].figures.per_s.bytes), (70, 40));
}

#[test]
fn askers_share_a_sample() {
    let mut node = Node::new(1);
    let _alice = join(&mut node, "tenantA", "alice");
    let sample = |millis| node.shared.session_registry.sample(None, NOW.plus_millis(millis)).ready.remove(0);
    let first = sample(USAGE_READING_MS);
    assert!(Arc::ptr_eq(&first, &sample(2 * USAGE_READING_MS - 1)));
    assert!(!Arc::ptr_eq(&first, &sample(2 * USAGE_READING_MS)));
}

#[test]
fn lists_are_cut_and_a_tenants_report_has_no_other() {
    let mut node = Node::new(1);
    for (count, tenant, agent) in [(1, "tenantA", "a"), (4, "tenantA", "b"), (3, "tenantB", "c"), (2, "tenantB", "c")] {
        let mut client = join(&mut node, tenant, agent);
        send(&mut node, &mut client, "a", count);
    }
    let all = report(&node, None, Query { limit: 2, ..Query::default() }, 1_000);
    assert_eq!(all.counts, Lengths { tenants: 2, agents: 3, sessions: 4, ..Lengths::default() });
    assert_eq!(rates(&all.agents), [("region-a/c", 5), ("region-a/b", 4)]);
    assert_eq!(rates(&all.sessions), [("region-a/b", 4), ("region-a/c", 3)]);

    let one = report(&node, Some("tenantA"), Query::default(), 1_000);
    assert_eq!(one.counts, Lengths { tenants: 1, agents: 2, sessions: 2, ..Lengths::default() });
    assert!(!serde_json::to_string(&one).unwrap().contains("tenantB"));

    let joined = Report::join(vec![one, all], Query::default());
    assert_eq!(rates(&joined.tenants), [("tenantA", 10), ("tenantB", 5)]);
}

#[test]
fn refusals_subscriptions_and_backlog_are_counted() {
    let mut node = Node::new(1);
    let mut reader = join(&mut node, "private", "reader");
    let mut writer = join(&mut node, "private", "writer");
    reader.say(&mut node, subscribe(1, "a"));
    send(&mut node, &mut writer, "forbidden.x", 7);
    send(&mut node, &mut writer, "a", 2);
    reader.read();
    send(&mut node, &mut writer, "a", 1);

    let first = |sort| report(&node, None, Query { sort, limit: 1 }, 1_000).sessions.remove(0).figures;
    assert_eq!((first(Sort::Messages).per_s.refused, first(Sort::Messages).per_s.messages), (7, 3));
    let reader = first(Sort::Backlog);
    assert_eq!((reader.subscriptions, reader.total.received), (1, 2));
    assert!(reader.backlog_bytes > 0 && reader.memory_bytes > reader.backlog_bytes);
}

#[test]
fn short_sessions_count_for_their_agent_and_an_idle_tenant_has_no_entry() {
    let mut node = Node::new(1);
    let key = node.tenant("tenantA").key();
    for _ in 0..=USAGE_ENDED_MAX {
        let mut client = join(&mut node, "tenantA", "brief");
        send(&mut node, &mut client, "a", 1);
        node.shared.session_registry.unregister(key, client.session.id(), NOW);
    }
    let first = report(&node, None, Query::default(), 1_000);
    assert_eq!((rates(&first.agents), first.sessions.len()), (vec![("region-a/brief", USAGE_ENDED_MAX as u64)], 0));
    assert_eq!(report(&node, None, Query::default(), 2_000), Report::default());
    assert_eq!(node.shared.session_registry.tenants(None), []);

    let unwatched = NOW.plus_millis(2_000 + USAGE_STALE_MS);
    let client = node.client("tenantA", "brief");
    node.shared.session_registry.register(key, client.session.handle().unwrap(), unwatched);
    node.shared.session_registry.unregister(key, client.session.id(), unwatched);
    assert_eq!(node.shared.session_registry.tenants(None), [], "nothing is kept while nobody asks");
}

#[test]
fn the_largest_holders_of_all_brokers_come_first() {
    let holder = |percent, queued_bytes| Holder { percent, queued_bytes, ..Holder::default() };
    let with = |holders| Report { holders, ..Report::default() };
    let reports = vec![with(vec![holder(3, 900), holder(0, 1)]), with(vec![holder(40, 5), holder(0, 2)])];
    let joined = Report::join(reports, Query { limit: 3, ..Query::default() });
    assert_eq!(joined.holders, [holder(40, 5), holder(3, 900), holder(0, 2)]);
}
