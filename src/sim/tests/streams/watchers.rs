//! Ordered consumers under random faults. Their clients act as those of NATS do: after a gap or silence, they make a
//! new one.

use glocal_core::home::LISTEN_SUBJECT;

use super::*;

const TENANT: TenantKey = TenantKey(0);
const HEARTBEAT_MS: u64 = 200;

/// Client of an ordered consumer.
#[derive(Default)]
struct Watcher {
    /// Token of the listener. Each consumer has a new one, which is also its deliver subject.
    token: u64,
    /// Number of the last delivery of the present consumer.
    delivery: u64,
    /// Payloads so far. The sequence of each is its index plus one.
    seen: Vec<Bytes>,
    silent_at: Time,
    consumers: u64,
}

impl Watcher {
    fn begin(&mut self, world: &mut World) {
        let mut listen = world.operation(LISTEN_SUBJECT, "", "");
        self.token = world.numbers;
        let subject = format!("_INBOX.{}", self.token);
        listen.reply = Some(Address { inbox: subject.as_str().into(), origin: BrokerIndex(0), token: self.token });
        let config = json!({
            "deliver_subject": subject, "idle_heartbeat": HEARTBEAT_MS * 1_000_000, "inactive_threshold": 1_000_000_000,
            "deliver_policy": "by_start_sequence", "opt_start_seq": self.seen.len() + 1, "mem_storage": true,
        });
        world.send(TENANT, "$JS.API.CONSUMER.CREATE.L", "", &json!({ "config": config }).to_string());
        world.home.offer(TENANT, listen);
        self.delivery = 0;
        self.consumers += 1;
        self.silent_at = world.time.plus_millis(3 * HEARTBEAT_MS);
    }

    fn take(&mut self, answer: &Answer, now: Time) {
        self.silent_at = now.plus_millis(3 * HEARTBEAT_MS);
        if answer.reply.is_empty() {
            let expected = format!("NATS/1.0 100 Idle Heartbeat\r\nNats-Last-Consumer: {}\r\n", self.delivery);
            assert!(answer.headers.starts_with(expected.as_bytes()), "{answer:?} follows delivery {}", self.delivery);
            return;
        }
        let [seq, delivery] = [5, 6].map(|at| answer.reply.split('.').nth(at).unwrap().parse::<u64>().unwrap());
        self.delivery += 1;
        self.seen.push(answer.payload.clone());
        assert_eq!((seq, delivery), (self.seen.len() as u64, self.delivery), "a gap or a repetition");
    }

    /// Reads what has arrived, and begins again after silence.
    fn follow(&mut self, world: &mut World, received: &[Received]) {
        for received in received {
            if received.token == self.token {
                self.take(&received.answer, world.time);
            }
        }
        if world.time >= self.silent_at {
            if self.token != 0 {
                let to = Address {
                    inbox: format!("_INBOX.{}", self.token).into(),
                    origin: BrokerIndex(0),
                    token: self.token,
                };
                world.home.undelivered(TENANT, &to, "");
            }
            self.begin(world);
        }
    }
}

/// Returns the number of consumers that the watchers have made.
fn run(seed: u64) -> u64 {
    let mut world = World::new(seed, 1, &json!({}));
    world.ask(TENANT, "STREAM.CREATE.L", &json!({ "name": "L" }));
    let mut watchers: [Watcher; 2] = Default::default();
    for round in 0..700 {
        // The last rounds let the watchers catch up.
        let is_calm = round >= 500;
        world.faults = if is_calm { 0 } else { 3 };
        match world.random.below(200) {
            _ if is_calm => {}
            0 => world.crash(),
            1 => world.home.reopen(TENANT),
            2..100 => drop(world.send(TENANT, "L", "", &round.to_string())),
            _ => {}
        }
        world.pass(50);
        let received = std::mem::take(&mut world.received);
        watchers.iter_mut().for_each(|watcher| watcher.follow(&mut world, &received));
    }

    // A watcher that had got a message before its commit would have another payload than the stream.
    let stored = world.ask(TENANT, "STREAM.INFO.L", &json!({}))["state"]["messages"].take();
    assert_eq!(stored, watchers[0].seen.len());
    let mut late = Watcher::default();
    late.begin(&mut world);
    world.pass(100);
    let received = std::mem::take(&mut world.received);
    late.follow(&mut world, &received);
    assert!(watchers.iter().all(|watcher| watcher.seen == late.seen));
    watchers.iter().map(|watcher| watcher.consumers).sum()
}

#[test]
fn watchers_see_each_stored_message_once_and_in_order() {
    const SEEDS: u64 = 10;
    let consumers: u64 =
        (0..SEEDS).map(|seed| std::panic::catch_unwind(|| run(seed)).unwrap_or_else(|_| panic!("seed {seed}"))).sum();
    assert!(consumers > 4 * SEEDS, "faults end consumers");
}
