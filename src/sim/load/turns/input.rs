//! Describes what simulated clients send in a measurement of a broker's work. Such an *input* can be parsed, printed,
//! generated at random and mutated.
//!
//! An input is a list of steps, `SESSION TIMES OPERATION [+ OPERATION…]`, separated by `;`. A session is the protocol,
//! the number of its broker and its own number: `nats0.1`. All operations of a step are repeated together. An operation
//! is a verb, a name and options: `pub load.% reply=r size=100`. In names, `%` is the number of the repetition, `?` is
//! one of two tokens (chosen by the next bit of that number; `*` and `a` in filters), and `#` is a long piece of a
//! token.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use bytes::{BufMut as _, BytesMut};
use glocal_core::name::Class;
use glocal_wire::control::{Control, Ping, Pong, Subscribe, Unsubscribe};
use glocal_wire::data::{DataHead, DataKind};
use glocal_wire::nats::CLASS_HEADER;

use crate::load::Protocol;
use crate::oracle::Violation;
use crate::random::Random;

/// Maximum size of one step in bytes. Later repetitions are left out.
const STEP_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Value of `#`.
const LONG_PIECE: &str = "0123456789abcdef0123456789abcdef";
/// Bits that the option `flip` inverts in one byte.
const FLIPPED_BITS: u8 = 0x15;
/// Maximum number of steps that mutations create.
const STEPS_MAX: usize = 6;
/// Maximum number of repetitions that mutations create.
const TIMES_MAX: usize = 1 << 16;

/// One session of the tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SessionName {
    pub(super) is_native: bool,
    pub(super) broker: usize,
    pub(super) number: usize,
}

impl SessionName {
    pub(super) const fn protocol(self) -> Protocol {
        if self.is_native { Protocol::Native } else { Protocol::Nats }
    }
}

/// Action of a session. `Deaf` makes the client stop reading, `Idle` waits a minute, and `Close` closes the session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verb {
    Hello,
    Sub,
    Unsub,
    Pub,
    Ping,
    Pong,
    Deaf,
    Idle,
    Close,
}

const VERBS: [(&str, Verb); 9] = [
    ("hello", Verb::Hello),
    ("sub", Verb::Sub),
    ("unsub", Verb::Unsub),
    ("pub", Verb::Pub),
    ("ping", Verb::Ping),
    ("pong", Verb::Pong),
    ("deaf", Verb::Deaf),
    ("idle", Verb::Idle),
    ("close", Verb::Close),
];

impl Verb {
    fn name(self) -> &'static str {
        VERBS.iter().find(|(_, verb)| *verb == self).map_or("", |(name, _)| name)
    }
}

/// Options with the values that a search tries. `flip` changes one byte, so that the operation is malformed.
const OPTIONS: [(&str, &[&str]); 10] = [
    ("sid", &["%", "1", "7", "%#"]),
    ("queue", &["q", "q%", "q%#"]),
    ("max", &["1", "2", "1000"]),
    ("local", &["1"]),
    ("reply", &["r", "_INBOX.%", "_INBOX.a.%", "a.b", "T.x.live.y", "a.#.#.#.#"]),
    ("size", &["1", "100", "1023", "1024", "20000", "1000000"]),
    ("headers", &["1", "100", "4000", "16000"]),
    ("class", &["live", "ctrl", "tele", "bulk"]),
    ("number", &["1"]),
    ("flip", &["0", "1", "2", "3", "5", "9", "14", "30"]),
];

/// Subject patterns that a search tries, including forbidden and malformed ones.
const NAMES: [&str; 24] = [
    "a",
    "a.b",
    "%",
    "a.%",
    "%.a",
    "a.%#",
    ">",
    "*",
    "*.*",
    "a.>",
    "*.%",
    "?.?.?.?.?.?.?.?",
    "?.?.?.?.?.?.?.?.?.?.?.?.z",
    "?.?.?.?.?.?.?.?.?.?.?.?.?.?.?.?.%",
    "a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.a.%",
    "*.*.*.*.*.*.*.*.*.*.*.*.*.*.*.*.%",
    "#.#.#.#.#.#.#.%",
    "_INBOX.a.%",
    "T.tenant000000.ctrl.%",
    "T.tenant000000.live.a",
    "T.other.live.a",
    "$SYS.REQ.USER.INFO",
    "$ADV.>",
    "a..b",
];

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Op {
    pub(super) verb: Verb,
    name: String,
    /// Values in the order of [`OPTIONS`]; empty if not set.
    options: [String; OPTIONS.len()],
}

/// Operations that a session repeats.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Step {
    pub(super) who: SessionName,
    times: usize,
    pub(super) ops: Vec<Op>,
}

/// Input of clients, in the format that the module comment describes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Input {
    pub(super) steps: Vec<Step>,
}

impl Step {
    pub(super) fn bytes(&self) -> BytesMut {
        let mut out = BytesMut::new();
        for at in 0..self.times {
            for op in &self.ops {
                op.write(self.who.is_native, at, &mut out);
            }
            if out.len() > STEP_BYTES_MAX {
                break;
            }
        }
        out
    }
}

impl Op {
    fn option(&self, name: &str) -> &str {
        let mut options = OPTIONS.iter().zip(&self.options);
        options.find(|((known, _), _)| *known == name).map_or("", |(_, value)| value)
    }

    fn number<T: FromStr>(&self, name: &str) -> Option<T> {
        self.option(name).parse().ok()
    }

    /// Expands the placeholders in `pattern` for repetition number `at`.
    fn expand(&self, pattern: &str, at: usize) -> String {
        let mut bits = at;
        let wild = if self.verb == Verb::Sub { "*" } else { "b" };
        let mut text = String::new();
        for letter in pattern.chars() {
            match letter {
                '%' => text.push_str(&at.to_string()),
                '#' => text.push_str(LONG_PIECE),
                '?' => {
                    text.push_str(if bits.is_multiple_of(2) { "a" } else { wild });
                    bits /= 2;
                }
                other => text.push(other),
            }
        }
        text
    }

    fn write(&self, is_native: bool, at: usize, out: &mut BytesMut) {
        let start = out.len();
        if is_native {
            self.write_native(at, out);
        } else {
            self.write_nats(at, out);
        }
        if let Some(byte) = self.number::<usize>("flip").and_then(|flip| out.get_mut(start + flip)) {
            *byte ^= FLIPPED_BITS;
        }
    }

    fn sid(&self, at: usize) -> String {
        let sid = self.option("sid");
        self.expand(if sid.is_empty() { "%" } else { sid }, at)
    }

    fn write_native(&self, at: usize, out: &mut BytesMut) {
        let name = self.expand(&self.name, at);
        let queue = self.option("queue");
        let sid = self.sid(at).parse().unwrap_or(u32::MAX);
        let control: Control = match self.verb {
            Verb::Sub => {
                let queue = if queue.is_empty() { None } else { Some(self.expand(queue, at)) };
                Subscribe { sid, filter: name, queue, local_only: !self.option("local").is_empty() }.into()
            }
            Verb::Unsub => Unsubscribe { sid, max: self.number("max") }.into(),
            Verb::Ping => Ping { token: 1 }.into(),
            Verb::Pong => Pong { token: 1 }.into(),
            Verb::Pub => {
                let class = Class::from_name(self.option("class"));
                let head = DataHead { seq: self.number("number"), ..DataHead::new(DataKind::Publish, class) };
                let reply = self.expand(self.option("reply"), at);
                let headers = vec![b'h'; self.number("headers").unwrap_or(0)];
                let payload = self.payload();
                // Operations that cannot be encoded are left out.
                let _ = head.encode_into(out, &[], name.as_bytes(), reply.as_bytes(), &headers, &payload);
                return;
            }
            Verb::Hello => return out.extend_from_slice(&Protocol::Native.hello().unwrap_or_default()),
            Verb::Deaf | Verb::Idle | Verb::Close => return,
        };
        let _ = control.encode_into(out);
    }

    fn write_nats(&self, at: usize, out: &mut BytesMut) {
        let name = self.expand(&self.name, at);
        let payload = self.payload();
        let line = match self.verb {
            Verb::Sub => format!("SUB {name} {} {}", self.expand(self.option("queue"), at), self.sid(at)),
            Verb::Unsub => format!("UNSUB {} {}", self.sid(at), self.option("max")),
            Verb::Ping => "PING".to_owned(),
            Verb::Pong => "PONG".to_owned(),
            Verb::Hello => {
                // A hello has no options of its own, so `class` and `local` serve as switches.
                let is_loud = !self.option("class").is_empty();
                let echo = self.option("local").is_empty();
                format!(
                    "CONNECT {{\"verbose\":{is_loud},\"pedantic\":{is_loud},\"echo\":{echo},\"headers\":true,\
                     \"no_responders\":true}}"
                )
            }
            Verb::Pub => {
                let class = self.option("class");
                let reply = self.expand(self.option("reply"), at);
                let count: usize = self.number("headers").unwrap_or(0);
                if count == 0 && class.is_empty() {
                    format!("PUB {name} {reply} {}", payload.len())
                } else {
                    let mut headers = "NATS/1.0\r\n".to_owned();
                    headers.push_str(&"hh: v\r\n".repeat(count / 8));
                    if !class.is_empty() {
                        headers += &format!("{}: {class}\r\n", String::from_utf8_lossy(CLASS_HEADER));
                    }
                    headers += "\r\n";
                    let total = headers.len() + payload.len();
                    format!("HPUB {name} {reply} {} {total}\r\n{headers}", headers.len())
                }
            }
            Verb::Deaf | Verb::Idle | Verb::Close => return,
        };
        out.put_slice(line.as_bytes());
        if self.verb == Verb::Pub {
            if !line.ends_with("\r\n\r\n") {
                out.put_slice(b"\r\n");
            }
            out.put_slice(&payload);
        }
        out.put_slice(b"\r\n");
    }

    fn payload(&self) -> Vec<u8> {
        vec![b'x'; self.number("size").unwrap_or(0)]
    }

    fn random(random: &mut Random, verb: Option<Verb>) -> Self {
        let verb = verb.or_else(|| random.pick(&VERBS).map(|(_, verb)| *verb)).unwrap_or(Verb::Pub);
        let mut op = Self { verb, name: String::new(), options: Default::default() };
        op.name = (*random.pick(&NAMES).unwrap_or(&"a")).to_owned();
        for _ in 0..random.below(4) {
            op.change_option(random);
        }
        op
    }

    fn change_option(&mut self, random: &mut Random) {
        let options: &[&str] = match self.verb {
            Verb::Sub => &["sid", "queue", "local", "flip"],
            Verb::Unsub => &["sid", "max", "flip"],
            Verb::Pub => &["reply", "size", "headers", "class", "number", "flip"],
            Verb::Hello => &["class", "local", "flip"],
            _ => &["flip"],
        };
        let Some(at) = random.pick(options).and_then(|name| OPTIONS.iter().position(|(known, _)| known == name)) else {
            return;
        };
        if let Some(((_, values), value)) = OPTIONS.get(at).zip(self.options.get_mut(at)) {
            // An unset option gets a value. An option that is set is replaced or cleared, with equal probability.
            *value = match random.pick(values) {
                Some(new) if value.is_empty() || random.chance(50) => (*new).to_owned(),
                _ => String::new(),
            };
        }
    }
}

impl Step {
    fn random(random: &mut Random, verbs: &[Verb]) -> Self {
        let who = SessionName { is_native: random.chance(40), broker: random.below(2), number: random.below(3) };
        let exponent_limit = if random.chance(10) { 17 } else { 13 };
        let times = 1 << random.below(exponent_limit);
        let verb = random.pick(verbs).copied();
        let mut ops = vec![Op::random(random, verb)];
        if random.chance(25) {
            ops.push(Op::random(random, None));
        }
        Self { who, times, ops }
    }
}

impl Input {
    /// Returns some random subscriptions, followed by random operations.
    pub fn random(random: &mut Random) -> Self {
        let mut steps: Vec<_> = (0..random.between(1, 2)).map(|_| Step::random(random, &[Verb::Sub])).collect();
        steps.extend((0..random.between(1, 2)).map(|_| Step::random(random, &[Verb::Pub, Verb::Pub, Verb::Unsub])));
        if random.chance(30) {
            steps.push(Step::random(random, &[]));
        }
        Self { steps }
    }

    /// Returns a copy with one to three random changes.
    #[must_use]
    pub fn mutated(&self, random: &mut Random) -> Self {
        let mut new = self.clone();
        for _ in 0..random.between(1, 3) {
            let at = random.below(new.steps.len());
            let kind = random.below(9);
            let other = new.steps.get(random.below(new.steps.len())).cloned();
            // The kinds 7 and 8 change the list of steps, and the others change one step.
            match kind {
                7 if new.steps.len() < STEPS_MAX => new.steps.push(Step::random(random, &[])),
                7 | 8 if new.steps.len() > 1 => drop(new.steps.remove(at)),
                _ => {}
            }
            let Some(step) = new.steps.get_mut(at) else { continue };
            let op = random.below(step.ops.len());
            match (kind, step.ops.get_mut(op)) {
                (0, _) => step.times = (step.times * 2).min(TIMES_MAX),
                (1, _) => step.times = step.times.div_ceil(2),
                (2, _) => step.who = Step::random(random, &[]).who,
                (3, Some(op)) => op.name = Op::random(random, None).name,
                // Subscribers and publishers with the same name cost most.
                (4, Some(op)) => {
                    op.name = other.and_then(|other| Some(other.ops.first()?.name.clone())).unwrap_or_default();
                }
                (5 | 6, Some(op)) => op.change_option(random),
                _ => {}
            }
        }
        new
    }
}

impl Input {
    /// Returns the sorted verbs, which classify an input.
    pub fn kind(&self) -> String {
        let verbs: BTreeSet<_> = self.steps.iter().flat_map(|step| &step.ops).map(|op| op.verb.name()).collect();
        verbs.into_iter().collect::<Vec<_>>().join(" ")
    }
}

impl fmt::Display for Input {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, Step { who, times, ops }) in self.steps.iter().enumerate() {
            let protocol = if who.is_native { "native" } else { "nats" };
            write!(f, "{}{protocol}{}.{} {times}", if at > 0 { " ; " } else { "" }, who.broker, who.number)?;
            for (at, op) in ops.iter().enumerate() {
                write!(f, "{} {} {}", if at > 0 { " +" } else { "" }, op.verb.name(), op.name)?;
                for ((option, _), value) in OPTIONS.iter().zip(&op.options).filter(|(_, value)| !value.is_empty()) {
                    write!(f, " {option}={value}")?;
                }
            }
        }
        Ok(())
    }
}

impl FromStr for Input {
    type Err = Violation;

    fn from_str(text: &str) -> Result<Self, Violation> {
        let bad = |what: &str| Violation(format!("an input has '{what}', see src/sim/load/turns/input.rs"));
        let step = |text: &str| {
            let mut tokens = text.split_whitespace();
            let (who, times) = tokens.next().zip(tokens.next()).ok_or_else(|| bad(text))?;
            let is_native = who.starts_with("native");
            let at = who.strip_prefix(if is_native { "native" } else { "nats" }).and_then(|at| at.split_once('.'));
            let at = at.and_then(|(broker, number)| Some((broker.parse().ok()?, number.parse().ok()?)));
            let (broker, number) = at.filter(|(broker, _)| *broker < 2).ok_or_else(|| bad(who))?;
            let times = times.parse().map_err(|_| bad(times))?;
            let tokens: Vec<_> = tokens.collect();
            let ops =
                tokens.split(|token| *token == "+").map(parse_op).collect::<Option<_>>().ok_or_else(|| bad(text))?;
            Ok(Step { who: SessionName { is_native, broker, number }, times, ops })
        };
        Ok(Self { steps: text.split(';').map(step).collect::<Result<_, _>>()? })
    }
}

fn parse_op(tokens: &[&str]) -> Option<Op> {
    let (verb, tokens) = tokens.split_first()?;
    let (_, verb) = VERBS.iter().find(|(name, _)| name == verb)?;
    let mut op = Op { verb: *verb, name: String::new(), options: Default::default() };
    for token in tokens {
        match token.split_once('=') {
            Some((name, value)) => {
                let at = OPTIONS.iter().position(|(known, _)| *known == name)?;
                value.clone_into(op.options.get_mut(at)?);
            }
            None => (*token).clone_into(&mut op.name),
        }
    }
    Some(op)
}
