//! Three stores of one tenant, and a network that loses, delays and repeats the messages of their copies.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use glocal_core::name::SiteName;
use glocal_core::site::COPY_PREFIX;

use super::*;

pub(super) const PLANT: usize = 0;
pub(super) const HOME: usize = 1;
pub(super) const MILL: usize = 2;
const NAMES: [&str; 3] = ["plant", "home", "mill"];
pub(super) const TENANT: TenantKey = TenantKey(0);
/// Token of the requests of copies. No client has it.
const COPY_TOKEN: u64 = u64::MAX;
/// Quota with a payload that makes batches travel in parts.
const SMALL: Quota = Quota { payload_bytes: 20_000, ..QUOTA };

/// Request of a copy, or an answer to it.
#[derive(Clone)]
struct Packet {
    from: usize,
    to: usize,
    answer: Answer,
}

pub(super) struct Stores {
    pub(super) worlds: [World; 3],
    random: Random,
    millis: u64,
    /// Packets by their arrival and number.
    packets: BTreeMap<(u64, u64), Packet>,
    sent: u64,
    /// Number of packed batches of copies so far, and of their parts.
    pub(super) packed: [u64; 2],
    /// Share of the packets that are lost, and of those that are late or repeated, in percent.
    faults: usize,
    is_cut: [bool; 3],
}

fn site(store: usize) -> Option<SiteName> {
    SiteName::parse_store(NAMES[store]).unwrap()
}

impl Stores {
    pub(super) fn new(seed: u64) -> Self {
        let mut random = Random::new(seed);
        let worlds = [PLANT, HOME, MILL].map(|store| {
            let mut world = World::new(random.bits(), 1, &json!({}));
            world.sites = Sites {
                own: site(store),
                all: [MILL, PLANT].into_iter().filter_map(site).collect(),
                ..Sites::default()
            };
            world.quota = SMALL;
            world.crash();
            world
        });
        Self {
            worlds,
            random,
            millis: 0,
            packets: BTreeMap::new(),
            sent: 0,
            packed: [0; 2],
            faults: 0,
            is_cut: [false; 3],
        }
    }

    pub(super) fn set_faults(&mut self, percent: usize) {
        self.faults = percent;
        self.worlds.iter_mut().for_each(|world| world.faults = percent);
    }

    /// Ends all faults. No copy is told, so each must recover by itself.
    pub(super) fn heal(&mut self) {
        self.set_faults(0);
        self.is_cut = [false; 3];
        if self.worlds[HOME].quota.bytes != SMALL.bytes {
            self.toggle_full(HOME);
        }
    }

    /// Cuts a store off, or joins it again. The brokers notice only some of the cuts.
    pub(super) fn toggle_cut(&mut self, store: usize) {
        self.is_cut[store] = !self.is_cut[store] && self.random.chance(60);
        if self.is_cut[store] || self.random.chance(30) {
            return;
        }
        for other in (0..3).filter(|other| *other != store) {
            for (at, of) in [(store, other), (other, store)] {
                self.worlds[at].home.lose_origin(TENANT, broker(of));
                self.worlds[at].home.set_reachable(TENANT, site(of).as_ref(), true);
            }
        }
    }

    /// Gives a store a quota that is soon reached, or its large one.
    pub(super) fn toggle_full(&mut self, store: usize) {
        let world = &mut self.worlds[store];
        let used = world.home.totals().bytes;
        world.quota.bytes = if world.quota.bytes == SMALL.bytes { used + 3000 } else { SMALL.bytes };
        world.change_terms(TENANT, |_| ());
    }

    /// Switches the compression of one store, as if a new bundle had reached only that one.
    pub(super) fn toggle_compression(&mut self, store: usize) {
        let world = &mut self.worlds[store];
        world.quota.compresses = !world.quota.compresses;
        world.change_terms(TENANT, |_| ());
    }

    /// Stops a store, and starts it with other rows. Its earlier messages may still arrive.
    pub(super) fn restore(&mut self, store: usize, rows: BTreeMap<(TenantKey, Key), Bytes>) {
        let world = &mut self.worlds[store];
        world.events.clear();
        world.rows = rows;
        world.crash();
    }

    pub(super) fn send(&mut self, store: usize, subject: &str, header: &str, payload: &str) -> u64 {
        self.worlds[store].send(TENANT, subject, header, payload)
    }

    pub(super) fn ask(&mut self, store: usize, request: &str, body: &Value) -> Value {
        let token = self.send(store, &format!("$JS.API.{request}"), "", &body.to_string());
        self.pass(100);
        self.worlds[store].take(token).unwrap_or_else(|| panic!("no answer to {request}")).json()
    }

    pub(super) fn create(&mut self, store: usize, config: &Value) {
        let answer = self.ask(store, &format!("STREAM.CREATE.{}", config["name"].as_str().unwrap()), config);
        assert_eq!(answer["did_create"], true, "{answer}");
    }

    /// Returns the sequence of each message of a stream, and the number in its payload.
    pub(super) fn messages(&mut self, store: usize, stream: &str) -> Vec<(u64, u64)> {
        let state = self.ask(store, &format!("STREAM.INFO.{stream}"), &json!({}))["state"].take();
        let [first, last] = ["first_seq", "last_seq"].map(|key| state[key].as_u64().unwrap());
        let subject = format!("$JS.API.STREAM.MSG.GET.{stream}");
        let gets: Vec<_> = (first.max(1)..=last)
            .map(|seq| (seq, self.send(store, &subject, "", &format!(r#"{{"seq":{seq}}}"#))))
            .collect();
        self.pass(1000);
        let found = gets.into_iter().filter_map(|(seq, token)| {
            let answer = self.worlds[store].take(token).unwrap().json();
            let payload = STANDARD.decode(answer["message"]["data"].as_str()?).unwrap();
            let text = std::str::from_utf8(&payload).unwrap();
            let (number, rest) = text.split_once(' ').unwrap();
            let number = number.parse().unwrap();
            assert!(rest == padding(number, rest.len()), "the payload of {seq} has changed");
            Some((seq, number))
        });
        let messages: Vec<_> = found.collect();
        assert_eq!(state["messages"], messages.len());
        messages
    }

    pub(super) fn pass(&mut self, millis: u64) {
        let end = self.millis + millis;
        while self.millis < end {
            // Idle stores take long steps, so that minutes pass quickly.
            let is_idle = self.packets.is_empty() && self.worlds.iter().all(|world| world.events.is_empty());
            let step = if is_idle { 50 } else { 5 }.min(end - self.millis);
            self.millis += step;
            for store in 0..3 {
                self.worlds[store].pass(step);
                self.collect(store);
            }
            while let Some(first) = self.packets.first_entry().filter(|first| first.key().0 <= self.millis) {
                let packet = first.remove();
                self.deliver(packet);
            }
        }
    }

    /// Takes the requests and batches that a store has sent.
    fn collect(&mut self, from: usize) {
        let world = &mut self.worlds[from];
        let batches = world.received.extract_if(.., |received| received.token == COPY_TOKEN);
        let answers: Vec<_> = world
            .requests
            .drain(..)
            .map(|(_, request)| request)
            .chain(batches.map(|received| received.answer))
            .collect();
        for answer in answers {
            let to = match &answer.target {
                Target::Store { site: wanted, .. } => (0..3).find(|store| site(*store) == *wanted).unwrap(),
                Target::Requester { to, .. } => (0..3).find(|store| broker(*store) == to.origin).unwrap(),
                Target::Subject(_)
                | Target::Republished(_)
                | Target::Publisher(..)
                | Target::Broker(_)
                | Target::Log(_) => continue,
            };
            assert!(answer.payload.len() <= SMALL.payload_bytes as usize);
            if let [2, size, ..] = *answer.payload {
                self.packed[usize::from(size != 0)] += 1;
            }
            if self.is_cut[from] || self.is_cut[to] || self.random.chance(self.faults) {
                continue;
            }
            for _ in 0..=usize::from(self.random.chance(self.faults)) {
                let delay = if self.random.chance(self.faults) { self.random.below(8000) as u64 } else { 10 };
                self.sent += 1;
                self.packets.insert((self.millis + delay, self.sent), Packet { from, to, answer: answer.clone() });
            }
        }
    }

    fn deliver(&mut self, Packet { from, to, answer }: Packet) {
        let home = &mut self.worlds[to].home;
        let Answer { target, reply, headers, payload, .. } = answer;
        match target {
            Target::Store { stream, .. } => {
                let subject = format!("{COPY_PREFIX}{stream}").into();
                let reply = Some(Address { inbox: reply.into(), origin: broker(from), token: COPY_TOKEN });
                home.offer(
                    TENANT,
                    Operation { subject, headers, payload, reply, permissions: Arc::new(Owner), mqtt: None },
                );
            }
            Target::Requester { to, .. } => {
                home.on_replication_response(TENANT, site(from).as_ref(), &to.inbox, &headers, payload);
            }
            Target::Subject(_)
            | Target::Republished(_)
            | Target::Publisher(..)
            | Target::Broker(_)
            | Target::Log(_) => {}
        }
    }
}

impl World {
    /// Passes on the requests of this store's copies to the store of their origins, and takes its batches.
    pub(super) fn exchange_with(&mut self, origin: &mut Self) {
        for (tenant, Answer { target, reply, headers, payload, .. }) in std::mem::take(&mut self.requests) {
            let Target::Store { stream, .. } = target else { continue };
            let subject = format!("{COPY_PREFIX}{stream}").into();
            let reply = Some(Address { inbox: reply.into(), origin: BrokerIndex(0), token: COPY_TOKEN });
            origin.home.offer(
                tenant,
                Operation { subject, headers, payload, reply, permissions: Arc::new(Owner), mqtt: None },
            );
        }
        for Received { tenant, answer, .. } in origin.received.extract_if(.., |received| received.token == COPY_TOKEN) {
            let Target::Requester { to, .. } = answer.target else { continue };
            self.home.on_replication_response(
                tenant,
                origin.sites.own.as_ref(),
                &to.inbox,
                &answer.headers,
                answer.payload,
            );
        }
    }
}

/// Returns the text after the number in a payload. That of an even number shrinks to almost nothing, and that of an odd
/// one to half.
pub(super) fn padding(number: u64, bytes: usize) -> String {
    let mut random = Random::new(number);
    let letters: &[u8] = if number.is_multiple_of(2) { b"x" } else { b"0123456789abcdef" };
    (0..bytes).map(|_| char::from(*random.pick(letters).unwrap())).collect()
}

/// Returns the broker of a store. The clients have broker 0.
fn broker(store: usize) -> BrokerIndex {
    BrokerIndex((store + 1).try_into().unwrap())
}
