//! A home and two sites, with the messages between their keepers.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};

use glocal_core::name::SiteName;
use glocal_core::site::{COPY_INBOX_PREFIX, COPY_PREFIX};

use super::*;

pub(super) const HOME: usize = 0;
pub(super) const PLANT: usize = 1;
pub(super) const MILL: usize = 2;
const NAMES: [&str; 3] = ["home", "plant", "mill"];

/// Agent with all rights, except for the names that begin with `denied`.
pub(super) struct Agent {
    pub(super) name: &'static str,
    pub(super) denied: &'static str,
}

impl Permissions for Agent {
    fn is_own(&self) -> bool {
        true
    }

    fn may_read(&self, filter: &RawFilter) -> bool {
        !filter.as_str().starts_with(self.denied)
    }

    fn may_write(&self, name: RawName<'_>) -> bool {
        !name.as_str().starts_with(self.denied)
    }

    fn author(&self) -> Author<'_> {
        Author::Agent(self.name)
    }
}

/// Sender of the requests of copies. It knows Bob, and Alice until she is revoked.
#[derive(Default)]
pub(super) struct Peer {
    pub(super) has_revoked_alice: AtomicBool,
    /// True if no agent has the names that begin with `x.`.
    pub(super) denies_x: AtomicBool,
    pub(super) denies_purges: AtomicBool,
    pub(super) is_site: AtomicBool,
    /// Store that has sent the present request.
    from: std::sync::atomic::AtomicUsize,
}

impl Permissions for Peer {
    fn is_own(&self) -> bool {
        true
    }

    fn is_store(&self) -> bool {
        true
    }

    fn is_home(&self) -> bool {
        !self.is_site.load(Ordering::Relaxed)
    }

    fn site(&self) -> Option<SiteName> {
        site(self.from.load(Ordering::Relaxed))
    }

    fn of_agent(&self, creator: &str) -> Option<Arc<dyn Permissions>> {
        let is_known = creator == "bob"
            || creator.contains('/')
            || (creator == "alice" && !self.has_revoked_alice.load(Ordering::Relaxed));
        let denied = if self.denies_x.load(Ordering::Relaxed) { "x." } else { " " };
        let denied = if self.denies_purges.load(Ordering::Relaxed) { "$JS.API.STREAM.PURGE." } else { denied };
        let name = if creator == "bob" { "bob" } else { "alice" };
        is_known.then(|| Arc::new(Agent { name, denied }) as Arc<dyn Permissions>)
    }

    fn may_read(&self, _: &RawFilter) -> bool {
        true
    }

    fn may_write(&self, _: RawName<'_>) -> bool {
        true
    }
}

/// Slow link, by default with 48 kbit/s.
pub(super) struct ThinLink {
    bytes_per_tick: usize,
    /// Messages with their receivers.
    queue: VecDeque<(usize, Answer)>,
    /// Number of bytes of the first message that have crossed.
    crossed_bytes: usize,
}

impl Default for ThinLink {
    fn default() -> Self {
        Self::with_kbit_per_s(48)
    }
}

impl ThinLink {
    pub(super) const fn with_kbit_per_s(rate: usize) -> Self {
        Self { bytes_per_tick: rate * 10 / 8, queue: VecDeque::new(), crossed_bytes: 0 }
    }

    /// Lets 10 ms pass. Returns the message that arrives.
    fn tick(&mut self) -> Option<(usize, Answer)> {
        let (_, first) = self.queue.front()?;
        self.crossed_bytes += self.bytes_per_tick;
        if self.crossed_bytes < first.payload.len() {
            return None;
        }
        self.crossed_bytes = 0;
        self.queue.pop_front()
    }
}

pub(super) struct Stores {
    pub(super) homes: [Home; 3],
    pub(super) peer: Arc<Peer>,
    /// Sender of the requests between stores, instead of `peer`.
    pub(super) sender: Option<Arc<dyn Permissions>>,
    /// Sites in the bundle.
    sites: Vec<usize>,
    /// Rights of the sites. Only the home knows them, because a thief would ignore them.
    pub(super) confinement: Option<Arc<glocal_core::access::bundle::Confinement>>,
    pub(super) brokers: BTreeMap<String, SiteBroker>,
    /// Store whose messages to and from others are lost.
    pub(super) cut: Option<usize>,
    /// Every so many messages between stores, one is lost. 0 loses none.
    pub(super) loses_every: u64,
    /// Returns true for further messages that are lost, by their sender.
    pub(super) loses: fn(usize, &Answer) -> bool,
    /// Number of messages between stores so far.
    pub(super) carried: u64,
    /// Size of their payloads in bytes.
    pub(super) carried_bytes: usize,
    /// Link that the messages of the plant must pass.
    pub(super) thin: Option<ThinLink>,
    /// Latest request of a copy.
    pub(super) request: Option<Answer>,
    /// Messages for clients and subscribers that no call has returned.
    pub(super) others: Vec<Answer>,
}

pub(super) fn site(index: usize) -> Option<SiteName> {
    SiteName::parse_store(NAMES[index]).unwrap()
}

/// Returns the entry for a stream of a store.
pub(super) fn origin(name: &str, store: &str) -> Value {
    json!({ "name": name, "external": { "api": format!("$JS.{store}.API") } })
}

impl Stores {
    pub(super) fn new(is_cold: bool) -> Self {
        let homes = [(); 3].map(|()| Home {
            is_cold,
            permissions: Arc::new(Agent { name: "alice", denied: " " }),
            ..Home::new()
        });
        let peer = Arc::default();
        let mut stores = Self {
            homes,
            peer,
            sender: None,
            sites: vec![],
            confinement: None,
            brokers: BTreeMap::new(),
            cut: None,
            loses_every: 0,
            loses: |_, _| false,
            carried: 0,
            carried_bytes: 0,
            thin: None,
            request: None,
            others: vec![],
        };
        stores.set_sites(&[PLANT, MILL]);
        stores
    }

    pub(super) fn set_sites(&mut self, sites: &[usize]) {
        self.sites = sites.to_vec();
        for (index, home) in self.homes.iter_mut().enumerate() {
            home.keeper.set_sites(Sites {
                own: site(index),
                all: sites.iter().filter_map(|one| site(*one)).collect(),
                confinement: self.confinement.clone().filter(|_| index == HOME),
                brokers: self.brokers.clone(),
                ..Sites::default()
            });
        }
    }

    /// Starts a store again, with its own rows or with those of a backup.
    pub(super) fn restart(&mut self, at: usize, backup: Option<&BTreeMap<Key, Bytes>>) {
        self.homes[at].restart();
        if let Some(rows) = backup {
            self.homes[at].rows = rows.clone();
        }
        self.set_sites(&self.sites.clone());
        for home in &mut self.homes {
            home.keeper.set_reachable(site(at).as_ref(), true);
        }
        self.pass(10);
    }

    /// Passes on the messages of a store, and all that follow from them.
    pub(super) fn carry(&mut self, from: usize, answers: Vec<Answer>) {
        let mut queue: VecDeque<_> = answers.into_iter().map(|answer| (from, answer)).collect();
        while let Some((from, answer)) = queue.pop_front() {
            let to = match &answer.target {
                Target::Store { site: to, .. } => (0..3).find(|index| site(*index) == *to).unwrap(),
                Target::Requester { to, .. } if to.inbox.starts_with(COPY_INBOX_PREFIX) => to.token.try_into().unwrap(),
                _ => {
                    self.others.push(answer);
                    continue;
                }
            };
            if matches!(answer.target, Target::Store { .. }) {
                self.request = Some(answer.clone());
            }
            self.carried += 1;
            self.carried_bytes += answer.payload.len();
            if let Some(thin) = self.thin.as_mut().filter(|_| from == PLANT) {
                thin.queue.push_back((to, answer));
                continue;
            }
            let is_cut = from != to && self.cut.is_some_and(|cut| cut == from || cut == to);
            if !is_cut && !(self.loses)(from, &answer) && !self.carried.is_multiple_of(self.loses_every) {
                queue.extend(self.arrive(from, to, answer).into_iter().map(|answer| (to, answer)));
            }
        }
    }

    fn arrive(&mut self, from: usize, to: usize, answer: Answer) -> Vec<Answer> {
        self.peer.from.store(from, Ordering::Relaxed);
        let home = &mut self.homes[to];
        match answer.target {
            Target::Store { stream, .. } => {
                let inbox = format!("{COPY_INBOX_PREFIX}{}", answer.reply).into();
                home.run(Some(&Operation {
                    subject: format!("{COPY_PREFIX}{stream}").into(),
                    headers: Bytes::new(),
                    payload: answer.payload,
                    reply: Some(Address { inbox, origin: BrokerIndex(5), token: from as u64 }),
                    permissions: self.sender.clone().unwrap_or_else(|| Arc::clone(&self.peer) as Arc<dyn Permissions>),
                    mqtt: None,
                }))
            }
            Target::Requester { to, .. } => {
                let key = to.inbox.strip_prefix(COPY_INBOX_PREFIX).unwrap();
                home.keeper.copied(site(from).as_ref(), key, &answer.headers, answer.payload);
                home.run(None)
            }
            Target::Subject(_)
            | Target::Republished(_)
            | Target::Publisher(..)
            | Target::Broker(_)
            | Target::Log(_) => unreachable!(),
        }
    }

    /// Lets time pass for all stores.
    pub(super) fn pass(&mut self, millis: u64) {
        for _ in 0..millis.div_ceil(10) {
            let answers = self.homes.each_mut().map(|home| home.pass(10));
            for (index, answers) in answers.into_iter().enumerate() {
                self.carry(index, answers);
            }
            if let Some((to, answer)) = self.thin.as_mut().and_then(ThinLink::tick) {
                let answers = self.arrive(PLANT, to, answer);
                self.carry(to, answers);
            }
        }
    }

    /// Sends an operation, and returns its JSON answer.
    pub(super) fn send(&mut self, at: usize, subject: &str, header: &str, payload: &str) -> Value {
        let headers = if header.is_empty() { String::new() } else { format!("NATS/1.0\r\n{header}\r\n\r\n") };
        let mut answers = self.homes[at].send(subject, headers, payload);
        let is_own = |answer: &Answer| {
            !answer.is_delivery && matches!(&answer.target, Target::Requester { to, .. } if &*to.inbox == "_INBOX.test")
        };
        let own = answers.iter().position(is_own).map(|index| answers.remove(index));
        self.carry(at, answers);
        self.pass(10);
        own.and_then(|answer| serde_json::from_slice(&answer.payload).ok()).unwrap_or_default()
    }

    pub(super) fn ask(&mut self, at: usize, request: &str, body: &Value) -> Value {
        self.send(at, &format!("$JS.API.{request}"), "", &body.to_string())
    }

    /// Creates or updates a stream. Returns the error, or null.
    pub(super) fn configure(&mut self, at: usize, action: &str, name: &str, mut config: Value) -> Value {
        config["name"] = name.into();
        self.ask(at, &format!("STREAM.{action}.{name}"), &config)["error"].take()
    }

    #[track_caller]
    pub(super) fn create(&mut self, at: usize, name: &str, config: Value) {
        assert_eq!(self.configure(at, "CREATE", name, config), Value::Null);
    }

    #[track_caller]
    pub(super) fn update(&mut self, at: usize, name: &str, config: Value) {
        assert_eq!(self.configure(at, "UPDATE", name, config), Value::Null);
    }

    /// Publishes each word as a message.
    #[track_caller]
    pub(super) fn publish(&mut self, at: usize, subject: &str, words: &str) {
        for word in words.split(' ') {
            let answer = self.send(at, subject, "", word);
            assert!(answer["seq"].as_u64() > Some(0), "{answer}");
        }
    }

    pub(super) fn info(&mut self, at: usize, stream: &str) -> Value {
        self.ask(at, &format!("STREAM.INFO.{stream}"), &json!({}))
    }

    /// Returns a figure of the only source or of the mirror.
    pub(super) fn shown(&mut self, at: usize, stream: &str, key: &str) -> Value {
        let info = self.info(at, stream);
        info.get("mirror").unwrap_or(&info["sources"][0])[key].clone()
    }

    /// Returns the stored messages of a stream with their sequences.
    pub(super) fn stored(&self, at: usize, stream: &str) -> Vec<(u64, crate::rows::Stored)> {
        let home = &self.homes[at];
        let id = home.keeper.catalog.stream_id(stream).unwrap();
        let first = home.keeper.state(id).unwrap().first;
        let rows = home.rows.range(id.key(Kind::Message, first, 0)..id.key(Kind::Message, u64::MAX, 0));
        rows.map(|(key, value)| (key.a, crate::rows::Stored::decode(value).unwrap())).collect()
    }

    /// Returns the payloads of a stream, with spaces between them.
    pub(super) fn words(&self, at: usize, stream: &str) -> String {
        let words = self.stored(at, stream).into_iter().map(|(_, one)| String::from_utf8(one.payload.into()).unwrap());
        words.collect::<Vec<_>>().join(" ")
    }
}
