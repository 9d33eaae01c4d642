//! Tests of publishing: prepared copies have the same effects as the general encoder.

use glocal_core::access::identity::{Principal, Role};
use glocal_core::delivery::replies::ReplyRoute;
use glocal_core::limits::REPLY_ROUTE_MS;
use glocal_core::mesh::routes::BrokerIndex;
use proptest::prelude::*;

use super::*;
use crate::deliver::batch::testing::{sent_prepared, without_prepared};
use crate::limits::FANOUT_SESSIONS_MIN;
use crate::testing::{NOW, Node, principal, take};

const NAMES: [&str; 5] = ["a", "b", "b.c", "T.tenantA.live.a", "T.tenantA.ctrl.a"];
const FILTERS: [&str; 5] = ["a", "b", ">", "b.*", "T.tenantA.*.a"];

#[derive(Clone, Debug)]
enum Step {
    Publish {
        name: usize,
        class: Class,
        bytes: usize,
        times: usize,
        ttl: bool,
    },
    Subscribe {
        reader: usize,
        filter: usize,
        group: bool,
    },
    /// All sessions of the fan-out group subscribe with the same number.
    Gather {
        filter: usize,
    },
    /// One session changes its subscriptions.
    Change {
        session: usize,
        filter: usize,
        change: Change,
    },
    Asked,
    Flush,
}

#[derive(Clone, Copy, Debug)]
enum Change {
    Subscribe,
    Unsubscribe,
    Limit(u64),
}

/// Number of sessions of each protocol in the fan-out group.
const GROUP_SESSIONS: usize = FANOUT_SESSIONS_MIN + 1;
/// Number of sessions before those of the fan-out group: a native one, a NATS one, and the publisher.
const READERS: usize = 3;
const PUBLISHER: usize = 2;

/// Opens a session of `principal` and returns it with its identity.
fn open(node: &Node, principal: &Arc<Principal>, dialect: Dialect, echo: bool) -> (Identity, Client) {
    let identity = Identity::new(Arc::clone(&node.shared), Arc::clone(principal), None);
    let client = Client::open(&identity, identity.tenant().unwrap(), dialect, Class::Live, echo, NOW);
    (identity, client)
}

fn alice() -> Arc<Principal> {
    principal("tenantA", "alice", Role::Tenant)
}

fn step() -> impl Strategy<Value = Step> {
    let class = prop_oneof![3 => Just(Class::Live), 1 => Just(Class::Tele), 1 => Just(Class::Ctrl)];
    let bytes = prop_oneof![4 => 0..40_usize, 1 => 4_000..4_200_usize];
    let publish = (0..NAMES.len(), class, bytes, 1..6_usize, prop::bool::weighted(0.1))
        .prop_map(|(name, class, bytes, times, ttl)| Step::Publish { name, class, bytes, times, ttl });
    let subscribe = (0..READERS, 0..FILTERS.len(), prop::bool::weighted(0.2))
        .prop_map(|(reader, filter, group)| Step::Subscribe { reader, filter, group });
    let gather = (0..FILTERS.len()).prop_map(|filter| Step::Gather { filter });
    let session = prop_oneof![1 => 0..READERS, 2 => READERS..READERS + 2 * GROUP_SESSIONS];
    let change = prop_oneof![Just(Change::Subscribe), Just(Change::Unsubscribe), (0..20_u64).prop_map(Change::Limit)];
    let change = (session, 0..FILTERS.len(), change).prop_map(|(session, filter, change)| Step::Change {
        session,
        filter,
        change,
    });
    let others = prop_oneof![Just(Step::Asked), Just(Step::Flush)];
    prop_oneof![12 => publish, 4 => subscribe, 2 => gather, 3 => change, 2 => others]
}

/// Publishes as a session does: into prepared copies, if there are any.
fn publish(client: &mut Client, identity: &Identity, outgoing: &Outgoing<'_>, effects: &mut Effects) -> String {
    client.publishes.announced_last = identity.tenant().map(|tenant| tenant.key());
    effects.batch.work.begin();
    let message = Body { headers: outgoing.headers, payload: outgoing.payload, nats_tail: b"" };
    if outgoing.ttl_ms.is_none() && client.offer_plain(identity, outgoing.class, outgoing.name, message, NOW, effects) {
        return "accepted".to_owned();
    }
    loop {
        effects.batch.work.begin();
        match client.publish(identity, outgoing, false, NOW, effects) {
            Err(Unpublished::Later) => {}
            published => return published.map_or_else(|error| format!("{error:?}"), |_| "accepted".to_owned()),
        }
    }
}

/// Applies the commands of sessions.
fn apply_commands(node: &mut Node, effects: &mut Effects) {
    for command in effects.commands.drain(..) {
        node.driver.apply(command);
    }
    node.driver.commit(NOW);
}

/// Returns the bytes for each session, the results of the publishes, and the counters.
fn carry_out(steps: &[Step]) -> (Vec<Vec<u8>>, Vec<String>, Vec<u64>) {
    let mut node = Node::new(1);
    let client = |n| {
        let is_nats = n != PUBLISHER && n % 2 == 1;
        let dialect = if is_nats { Dialect::Nats { headers: true } } else { Dialect::Native };
        open(&node, &alice(), dialect, n != PUBLISHER).1
    };
    let mut clients: Vec<_> = (0..READERS + 2 * GROUP_SESSIONS).map(client).collect();
    let identity = Identity::new(Arc::clone(&node.shared), alice(), None);
    let handles: Vec<_> = clients.iter().map(|client| Arc::clone(client.handle())).collect();
    let subscribe = |client: &Client, filter: usize, sid: u32, group: bool, effects: &mut Effects| {
        let filter = FILTERS[filter].as_bytes();
        let group = group.then_some("g");
        client.subscribe(&identity, filter, group, sid, sid.to_string().as_bytes(), false, effects).unwrap();
    };
    let mut effects = Effects::default();
    let mut told = Vec::new();
    let mut got = vec![Vec::new(); handles.len()];
    let read = |got: &mut Vec<Vec<u8>>| {
        handles.iter().zip(got).for_each(|(handle, got)| got.extend(take(handle)));
    };
    let mut number = 0_u8;
    let mut last_class = None;
    for step in steps {
        match step {
            Step::Publish { name, class, bytes, times, ttl } => {
                // The order in which classes are sent depends on their queued bytes, not on the time of arrival.
                if last_class.replace((*class, *name > 2)) != Some((*class, *name > 2)) {
                    effects.flush(&node.shared, NOW);
                    read(&mut got);
                }
                for _ in 0..*times {
                    number = number.wrapping_add(1);
                    let payload = vec![number; *bytes];
                    let name = NAMES[*name].as_bytes();
                    let ttl_ms = ttl.then_some(1_000);
                    let outgoing =
                        Outgoing { name, class: Some(*class), payload: &payload, ttl_ms, ..Outgoing::default() };
                    told.push(publish(&mut clients[PUBLISHER], &identity, &outgoing, &mut effects));
                    // A session publishes nothing before its commands have taken effect.
                    if !effects.commands.is_empty() {
                        apply_commands(&mut node, &mut effects);
                    }
                }
            }
            Step::Subscribe { reader, filter, group } => {
                subscribe(&clients[*reader], *filter, u32::try_from(*filter).unwrap(), *group, &mut effects);
            }
            Step::Gather { filter } => {
                let sid = u32::try_from(*filter).unwrap();
                clients[READERS..].iter().for_each(|client| subscribe(client, *filter, sid, false, &mut effects));
            }
            Step::Change { session, filter, change } => {
                let client = &clients[*session];
                let sid = u32::try_from(*filter).unwrap();
                let session = client.handle().id();
                match change {
                    Change::Subscribe => subscribe(client, *filter, sid + 100, false, &mut effects),
                    Change::Unsubscribe => effects.commands.push(Command::Unsubscribe { session, sid, max: None }),
                    Change::Limit(max) => {
                        // Prepared copies may count earlier deliveries later than other copies do, so these are flushed
                        // first.
                        effects.flush(&node.shared, NOW);
                        effects.commands.push(Command::Unsubscribe { session, sid, max: Some(*max) });
                    }
                }
            }
            // A requester at another broker waits for a reply with this name.
            Step::Asked => {
                let route = ReplyRoute::direct(BrokerIndex(0), 7);
                assert!(node.tenant("tenantA").replies().remember("a", route, REPLY_ROUTE_MS, NOW));
            }
            Step::Flush => effects.flush(&node.shared, NOW),
        }
        apply_commands(&mut node, &mut effects);
    }
    effects.flush(&node.shared, NOW);
    clients[PUBLISHER].finish_input(&mut effects);
    read(&mut got);
    (got, told, node.counted("tenantA"))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(ProptestConfig::default().cases / 4))]

    #[test]
    fn prepared_copies_equal_ordinary_ones(steps in prop::collection::vec(step(), 1..60)) {
        prop_assert_eq!(carry_out(&steps), without_prepared(|| carry_out(&steps)));
    }
}

#[test]
fn messages_of_one_name_are_written_into_prepared_copies() {
    for reader in [0, 1] {
        let publish = |bytes, times| Step::Publish { name: 0, class: Class::Live, bytes, times, ttl: false };
        let subscribe = Step::Subscribe { reader, filter: 0, group: false };
        let before = sent_prepared();
        let (_, _, counted) = carry_out(&[subscribe, publish(16, 100), publish(17, 100)]);
        let repeated = sent_prepared() - before;
        assert_eq!(repeated, 199, "all but the first one");
        assert_eq!(counted[..3], [200, 3_300, 200]);
    }
}

#[test]
fn a_message_for_a_fanout_group_is_written_once_and_a_maximum_takes_its_session_out_of_it() {
    let publish = |times| Step::Publish { name: 1, class: Class::Live, bytes: 8, times, ttl: false };
    let limits = Step::Change { session: READERS + 3, filter: 1, change: Change::Limit(3) };
    let steps = [Step::Gather { filter: 1 }, publish(1), limits, publish(4)];
    let before = sent_prepared();
    let shared = carry_out(&steps);
    assert_eq!(sent_prepared() - before, 2, "all but the first one after each decision");
    assert_eq!(shared, without_prepared(|| carry_out(&steps)));
}

#[test]
fn a_maximum_holds_for_messages_that_were_written_for_a_fanout_group_before_it() {
    let mut node = Node::new(1);
    let group: Vec<_> = (0..GROUP_SESSIONS).map(|_| open(&node, &alice(), Dialect::Native, true).1).collect();
    let (identity, mut publisher) = open(&node, &alice(), Dialect::Native, false);
    let mut effects = Effects::default();
    for client in &group {
        client.subscribe(&identity, b"b", None, 7, b"", false, &mut effects).unwrap();
    }
    apply_commands(&mut node, &mut effects);
    for _ in 0..3 {
        let outgoing = Outgoing { name: b"b", payload: b"payload", ..Outgoing::default() };
        assert_eq!(publish(&mut publisher, &identity, &outgoing, &mut effects), "accepted");
    }
    let session = group[4].handle().id();
    node.driver.apply(Command::Unsubscribe { session, sid: 7, max: Some(2) });
    node.driver.commit(NOW);
    effects.flush(&node.shared, NOW);
    let got = |client: &Client| take(client.handle()).windows(7).filter(|window| window == b"payload").count();
    let counts: Vec<_> = group.iter().map(got).collect();
    assert_eq!(counts, [3, 3, 3, 3, 2, 3, 3, 3, 3]);
    assert_eq!(effects.batch.finished, [(session, 7)]);
    assert_eq!(node.tenant("tenantA").counters().class(Class::Live).delivered.value(), 26);
}

#[test]
fn messages_of_two_publishers_in_one_batch_keep_their_order() {
    let mut node = Node::new(1);
    let open = || open(&node, &alice(), Dialect::Native, true);
    let group: Vec<_> = (0..GROUP_SESSIONS).map(|_| open().1).collect();
    let (identity, mut one) = open();
    let (_, mut other) = open();
    let mut effects = Effects::default();
    for client in &group {
        client.subscribe(&identity, b"b", None, 7, b"", false, &mut effects).unwrap();
    }
    group[0].subscribe(&identity, b"a", None, 8, b"", false, &mut effects).unwrap();
    apply_commands(&mut node, &mut effects);
    // Two publishers share one batch. Each continues with its own name.
    let mut publish = |client: &mut Client, name: &'static str, payload: &'static str| {
        let outgoing = Outgoing { name: name.as_bytes(), payload: payload.as_bytes(), ..Outgoing::default() };
        assert_eq!(publish(client, &identity, &outgoing, &mut effects), "accepted");
    };
    for payload in ["<1>", "<2>", "<3>"] {
        publish(&mut one, "a", payload);
    }
    publish(&mut other, "b", "<4>");
    publish(&mut one, "a", "<5>");
    effects.flush(&node.shared, NOW);
    let got = take(group[0].handle());
    let order: Vec<u8> = got.windows(3).filter(|w| w[0] == b'<' && w[2] == b'>').map(|w| w[1]).collect();
    assert_eq!(order, b"12345");
}

#[test]
fn observers_are_in_no_fanout_group_and_not_counted() {
    let mut node = Node::new(1);
    let open = |principal| open(&node, principal, Dialect::Native, true);
    let alice = alice();
    let root = principal("cresco-system", "r", Role::Superuser);
    let readers: Vec<_> = (0..GROUP_SESSIONS).flat_map(|_| [open(&alice), open(&root)]).collect();
    let (identity, mut publisher) = open(&alice);
    let mut effects = Effects::default();
    for (identity, client) in &readers {
        client.subscribe(identity, b"T.tenantA.live.b", None, 7, b"", false, &mut effects).unwrap();
    }
    apply_commands(&mut node, &mut effects);
    let before = sent_prepared();
    let outgoing = Outgoing { name: b"b", payload: b"<p>", ..Outgoing::default() };
    let published = publisher.publish(&identity, &outgoing, false, NOW, &mut effects).unwrap();
    assert_eq!(published.targets as usize, GROUP_SESSIONS);
    assert_eq!(publish(&mut publisher, &identity, &outgoing, &mut effects), "accepted");
    assert_eq!(sent_prepared() - before, 1);
    effects.flush(&node.shared, NOW);
    let got = |client: &Client| take(client.handle()).windows(3).filter(|window| window == b"<p>").count();
    assert!(readers.iter().all(|(_, client)| got(client) == 2));
}
