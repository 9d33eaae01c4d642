//! Guarantees of streams under random faults. The checker knows only the requests and answers of clients.

use glocal_core::mesh::routes::BrokerIndex;

use super::*;

const MAX_DELIVER: u64 = 3;

/// Job as its clients know it. Its payload is its index.
#[derive(Debug, Default)]
struct Job {
    tenant: u32,
    subject: usize,
    has_id: bool,
    /// Number of publishes that were not refused.
    attempts: u32,
    seq: Option<u64>,
    /// Count and number of the latest delivery.
    latest: (u64, u64),
    /// True if a worker has sent an acknowledgement that may count.
    may_be_done: bool,
    is_acknowledged: bool,
    /// Sequence among the dead letters.
    letter: Option<u64>,
}

enum Request {
    Publish(usize),
    Acknowledge { job: usize, number: u64, word: &'static str },
}

#[derive(Default)]
struct Clients {
    jobs: Vec<Job>,
    requests: BTreeMap<u64, Request>,
    /// Deliveries that workers hold: job, number and reply subject.
    held: Vec<(usize, u64, String)>,
    by_sequence: BTreeMap<(u32, u64), usize>,
    /// Last delivered sequence of each tenant and subject.
    order: BTreeMap<(u32, usize), u64>,
    is_by_subject: bool,
}

impl Clients {
    fn act(&mut self, world: &mut World) {
        let tenant = u32::from(world.random.byte()) % world.tenants;
        match world.random.below(200) {
            0 => world.crash(),
            1 => world.start_ns -= 3_600_000_000_000,
            // All jumps together are shorter than the duplicate window.
            2 => world.start_ns += 2_000_000_000,
            3 => world.home.reopen(TenantKey(tenant)),
            4..8 => world.home.set_congested(TenantKey(tenant), BrokerIndex(0), world.random.chance(30)),
            8..80 => {
                self.jobs.push(Job {
                    tenant,
                    subject: world.random.below(6),
                    has_id: world.random.chance(50),
                    ..Job::default()
                });
                self.publish(world, self.jobs.len() - 1);
            }
            80..90 => {
                let age = if world.random.chance(70) { 0 } else { world.random.below(self.jobs.len()) };
                let index = self.jobs.len().saturating_sub(1 + age);
                if self.jobs.get(index).is_some_and(|job| job.has_id) {
                    self.publish(world, index);
                }
            }
            90..120 => {
                let pull = json!({ "batch": world.random.between(1, 8), "expires": 500_000_000 });
                world.send(TenantKey(tenant), "$JS.API.CONSUMER.MSG.NEXT.Q.w", "", &pull.to_string());
            }
            _ if self.held.is_empty() => {}
            _ => {
                let words = ["+ACK", "+ACK", "+ACK", "+WPI", "-NAK", r#"-NAK {"delay":200000000}"#];
                let index = world.random.below(self.held.len());
                let word = *world.random.pick(&words).unwrap();
                let held =
                    if world.random.chance(80) { self.held.swap_remove(index) } else { self.held[index].clone() };
                self.acknowledge(world, &held, word);
            }
        }
    }

    fn publish(&mut self, world: &mut World, index: usize) {
        let job = &mut self.jobs[index];
        job.attempts += 1;
        let header = if job.has_id { format!("Nats-Msg-Id: {index}") } else { String::new() };
        let payload = format!("{index}{}", " ".repeat(if index.is_multiple_of(50) { 9000 } else { 0 }));
        let token = world.send(TenantKey(job.tenant), &format!("q.{}", job.subject), &header, &payload);
        self.requests.insert(token, Request::Publish(index));
    }

    fn acknowledge(&mut self, world: &mut World, &(job, number, ref reply): &(usize, u64, String), word: &'static str) {
        let known = &mut self.jobs[job];
        known.may_be_done |= word == "+ACK" && (number == known.latest.1 || !self.is_by_subject);
        self.requests
            .insert(world.send(TenantKey(known.tenant), reply, "", word), Request::Acknowledge { job, number, word });
    }

    fn check(&mut self, world: &mut World) {
        for received in std::mem::take(&mut world.received) {
            match self.requests.remove(&received.token) {
                Some(Request::Publish(job)) => match received.json()["seq"].as_u64().unwrap() {
                    0 => self.jobs[job].attempts -= 1,
                    seq => self.note_sequence(job, seq),
                },
                Some(Request::Acknowledge { job, number, word }) => {
                    let job = &mut self.jobs[job];
                    // Order by subject is a fence. Without it, an earlier delivery is answered if its message is done.
                    let is_latest = number == job.latest.1;
                    assert!(is_latest || !self.is_by_subject, "an old delivery was valid");
                    job.is_acknowledged |= word == "+ACK" || !is_latest;
                }
                None if received.answer.reply.is_empty() => {}
                None => self.check_delivery(world, &received),
            }
        }
    }

    fn note_sequence(&mut self, index: usize, seq: u64) {
        let job = &mut self.jobs[index];
        assert_eq!(*job.seq.get_or_insert(seq), seq, "job {index} is stored twice");
        assert_eq!(*self.by_sequence.entry((job.tenant, seq)).or_insert(index), index, "a sequence is used twice");
    }

    fn check_delivery(&mut self, world: &mut World, received: &Received) {
        let (index, reply): (usize, _) = (serde_json::from_value(received.json()).unwrap(), &received.answer.reply);
        let [count, seq, number] = [4, 5, 6].map(|at| reply.split('.').nth(at).unwrap().parse::<u64>().unwrap());
        let job = &mut self.jobs[index];
        assert_eq!(job.tenant, received.tenant.0, "a message has left its tenant");
        // An unfenced acknowledgement is also answered for a job that has become a dead letter.
        let may_be_answered = reply.starts_with("$JS.ACK.D.") && !self.is_by_subject;
        assert!(!job.is_acknowledged || may_be_answered, "an answered acknowledgement is lost: {job:?}");
        if reply.starts_with("$JS.ACK.D.") {
            assert_eq!(*job.letter.get_or_insert(seq), seq, "job {index} has two dead letters");
            world.send(received.tenant, reply, "", "");
            return;
        }
        assert!(job.latest.0 < count && count <= MAX_DELIVER && job.latest.1 < number, "{reply} after {job:?}");
        job.latest = (count, number);
        job.may_be_done &= !self.is_by_subject;
        if self.is_by_subject || count == 1 {
            let last = self.order.insert((job.tenant, if self.is_by_subject { job.subject } else { 0 }), seq);
            assert!(last <= Some(seq), "{seq} is delivered after {last:?}");
        }
        self.note_sequence(index, seq);
        self.held.push((index, number, reply.clone()));
    }

    /// Ends all faults, works until the queues are empty, and accounts for every job.
    fn finish(&mut self, world: &mut World) {
        world.faults = 0;
        world.pass(5000);
        for tenant in (0..world.tenants).map(TenantKey) {
            world.home.set_congested(tenant, BrokerIndex(0), false);
            for name in ["Q", "D"] {
                world.send(tenant, &format!("$JS.API.CONSUMER.MSG.NEXT.{name}.w"), "", "1000000");
            }
        }
        for _ in 0..200 {
            world.pass(50);
            self.check(world);
            std::mem::take(&mut self.held).iter().for_each(|held| self.acknowledge(world, held, "+ACK"));
        }
        let stored = || self.jobs.iter().filter(|job| job.seq.or(job.letter).is_some());
        for job in stored() {
            assert!(job.attempts > 0, "a refused publish was stored: {job:?}");
            assert!(job.may_be_done || job.letter.is_some(), "a stored message is lost: {job:?}");
        }
        for tenant in 0..world.tenants {
            let usage = world.ask(TenantKey(tenant), "USAGE", &json!({}));
            let all = stored().filter(|job| job.tenant == tenant).count();
            let dead = stored().filter(|job| job.tenant == tenant && job.letter.is_some()).count();
            let reported = ["messages", "bytes", "published", "acknowledged", "dead"].map(|key| usage[key].clone());
            assert_eq!(reported, [0, 0, all, all, dead]);
        }
    }
}

fn run(seed: u64) -> Vec<Job> {
    let mut clients = Clients { is_by_subject: seed % 2 == 1, ..Clients::default() };
    let consumer = json!({
        "ack_wait": 300_000_000, "max_deliver": MAX_DELIVER, "max_ack_pending": 20, "max_ack_pending_per_subject": seed % 2,
        "metadata": { "glocal.dead_letter": "d.all" },
    });
    let mut world = World::new(seed, 3, &consumer);
    (0..3).for_each(|tenant| world.create_queue(TenantKey(tenant), "D", json!({})));
    world.faults = world.random.between(1, 9);
    for _ in 0..1000 {
        clients.act(&mut world);
        let millis = world.random.below(60).saturating_sub(20);
        world.pass(millis as u64);
        clients.check(&mut world);
    }
    clients.finish(&mut world);
    clients.jobs
}

/// `GLOCAL_STREAM_SEEDS=<first>..<end>` chooses other seeds.
// tier: complete
#[test]
fn streams_keep_their_guarantees_for_many_seeds() {
    let seeds = seeds_or("0..20");
    let mut acknowledged = 0;
    let mut dead = 0;
    let mut refused = 0;
    for seed in seeds.clone() {
        let replay = format!("GLOCAL_STREAM_SEEDS={seed}..{} cargo test -p glocal-sim streams_keep", seed + 1);
        for job in std::panic::catch_unwind(|| run(seed)).unwrap_or_else(|_| panic!("replay: {replay}")) {
            acknowledged += u64::from(job.is_acknowledged);
            dead += u64::from(job.letter.is_some());
            refused += u64::from(job.attempts == 0);
        }
    }
    println!("seeds {seeds:?}: {acknowledged} jobs acknowledged, {dead} dead letters, {refused} refused");
    assert!(acknowledged > 0 && dead > 0 && refused > 0);
}
