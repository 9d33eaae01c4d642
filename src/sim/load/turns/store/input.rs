//! Describes the JetStream operations in a measurement of a broker's work on streams. Such an *input* can be parsed,
//! printed, generated at random and mutated.
//!
//! An input is the word `store` and a list of steps, `TIMES VERB [OPTION=NUMBER…]`, separated by `;`:
//! `store 1 stream republish=1 ; 2000 sub ; 1000 pub size=1`. A step applies to the first stream or consumer, or with
//! `each=1` to the one with the number of the repetition. [`Verb`] documents the options `kind` and `count`.

use std::fmt;
use std::str::FromStr;

use crate::oracle::Violation;
use crate::random::Random;

/// Beginning of the text form.
pub const PREFIX: &str = "store ";
/// Maximum number of steps that mutations create.
const STEPS_MAX: usize = 8;
/// Maximum number of repetitions that mutations create.
const TIMES_MAX: usize = 1 << 16;

/// Operation of a step. "Kinds" lists the values of the option `kind`, starting at 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verb {
    /// Creates a stream with `count` more subjects. Kinds: log, work queue, interest, bucket, with small limits.
    Stream,
    /// Creates a stream that replicates other streams. Kinds: a stream with `count` + 1 sources, a mirror.
    Copy,
    /// Creates a stream that stores advisories.
    Archive,
    /// Creates a consumer with `count` filters. Kinds: reads all messages, reads one subject, reads the last message
    /// of each subject, expires soon, delivers each message only once.
    Consumer,
    /// Subscribes. Kinds: to republished messages, to advisories, to wildcards that nearly match the inbox.
    Sub,
    /// Publishes on `count` subjects in turn. Kinds: plain, with an id, a roll-up, a time to live, a condition.
    Pub,
    /// Publishes an atomic batch of `count` messages, with the kinds of `Pub`.
    Batch,
    /// Pulls `count` messages.
    Pull,
    /// Acknowledges a delivery. Kinds: `+ACK`, `+TERM`, `-NAK`.
    Ack,
    /// Reads `count` messages directly. Kinds: from the start, the last of each subject.
    Get,
    /// Requests a stream's info. Kinds: plain, with its subjects, with its deleted messages.
    Info,
    /// Requests a list. Kinds: streams, stream names, consumers, consumer names, statistics.
    List,
    /// Purges a stream. Kinds: all, by subject, all but `count`.
    Purge,
    /// Updates a stream's configuration. The options are the same as for [`Self::Stream`].
    Update,
    /// Deletes a stream, or with kind 1 a consumer.
    Delete,
    /// Lets a minute pass.
    Wait,
    /// Makes the home read all rows again.
    Restart,
}

const VERBS: [(&str, Verb); 17] = [
    ("stream", Verb::Stream),
    ("copy", Verb::Copy),
    ("archive", Verb::Archive),
    ("consumer", Verb::Consumer),
    ("sub", Verb::Sub),
    ("pub", Verb::Pub),
    ("batch", Verb::Batch),
    ("pull", Verb::Pull),
    ("ack", Verb::Ack),
    ("get", Verb::Get),
    ("info", Verb::Info),
    ("list", Verb::List),
    ("purge", Verb::Purge),
    ("update", Verb::Update),
    ("delete", Verb::Delete),
    ("wait", Verb::Wait),
    ("restart", Verb::Restart),
];

/// Options with the values that a search tries. `size` is that of a payload or of metadata, and `headers` a number of
/// lines.
const OPTIONS: [(&str, &[usize]); 6] = [
    ("kind", &[0, 1, 2, 3, 4]),
    ("count", &[0, 1, 7, 127, 1000, 100_000]),
    ("each", &[0, 1]),
    ("size", &[0, 1, 1000, 20_000, 1_000_000]),
    ("headers", &[0, 1, 100, 2000]),
    ("republish", &[0, 1]),
];

/// Operation that is repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Step {
    pub(super) times: usize,
    pub(super) verb: Verb,
    /// Values in the order of [`OPTIONS`].
    options: [usize; OPTIONS.len()],
}

/// Sequence of steps that a measurement runs against a stream store. The module comment describes its text form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Input {
    pub(super) steps: Vec<Step>,
}

impl Step {
    /// Returns the value of an option, or 0.
    pub(super) fn option(&self, name: &str) -> usize {
        for ((known, _), value) in OPTIONS.iter().zip(self.options) {
            if *known == name {
                return value;
            }
        }
        0
    }

    fn name(&self) -> &'static str {
        VERBS.iter().find(|(_, verb)| *verb == self.verb).map_or("", |(name, _)| name)
    }

    /// Returns a step with one of `verbs`, or with any verb if there are none.
    fn random(random: &mut Random, verbs: &[Verb]) -> Self {
        let verb = Self::random_verb(random, verbs);
        let times = if random.chance(40) { 1 } else { 1 << random.below(13) };
        let mut step = Self { times, verb, options: Default::default() };
        for _ in 0..random.below(6) {
            step.change_option(random);
        }
        step
    }

    fn random_verb(random: &mut Random, verbs: &[Verb]) -> Verb {
        if let Some(verb) = random.pick(verbs) {
            return *verb;
        }
        random.pick(&VERBS).map_or(Verb::Pub, |(_, verb)| *verb)
    }

    fn change_option(&mut self, random: &mut Random) {
        let at = random.below(OPTIONS.len());
        if let Some(((_, values), value)) = OPTIONS.get(at).zip(self.options.get_mut(at)) {
            *value = random.pick(values).copied().unwrap_or(0);
        }
    }
}

impl Input {
    /// Returns random streams, their readers, messages, and further operations.
    pub fn random(random: &mut Random) -> Self {
        let phases: [&[Verb]; 5] = [
            &[Verb::Stream],
            &[Verb::Consumer, Verb::Consumer, Verb::Sub, Verb::Copy, Verb::Archive],
            &[Verb::Pub, Verb::Pub, Verb::Batch],
            &[Verb::Pull, Verb::Pub, Verb::Copy, Verb::Consumer],
            &[],
        ];
        Self { steps: phases.iter().map(|verbs| Step::random(random, verbs)).collect() }
    }

    /// Returns a copy with one to three random changes.
    #[must_use]
    pub fn mutated(&self, random: &mut Random) -> Self {
        let mut steps = self.steps.clone();
        for _ in 0..random.between(1, 3) {
            let at = random.below(steps.len());
            let length = steps.len();
            match (random.below(7), steps.get_mut(at)) {
                (0, Some(step)) => step.times = (step.times * 2).min(TIMES_MAX),
                (1, Some(step)) => step.times = step.times.div_ceil(2),
                (2, _) if length < STEPS_MAX => steps.insert(at + 1, Step::random(random, &[])),
                (3, _) if length > 1 => drop(steps.remove(at)),
                (_, Some(step)) => step.change_option(random),
                (_, None) => {}
            }
        }
        Self { steps }
    }

    /// Returns the last verb, which classifies an input.
    pub fn kind(&self) -> String {
        self.steps.last().map_or("", Step::name).to_owned()
    }
}

impl fmt::Display for Input {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, step) in self.steps.iter().enumerate() {
            write!(f, "{}{} {}", if at > 0 { " ; " } else { PREFIX }, step.times, step.name())?;
            for ((option, _), value) in OPTIONS.iter().zip(step.options).filter(|(_, value)| *value > 0) {
                write!(f, " {option}={value}")?;
            }
        }
        Ok(())
    }
}

impl FromStr for Input {
    type Err = Violation;

    fn from_str(text: &str) -> Result<Self, Violation> {
        let Some(list) = text.strip_prefix(PREFIX) else { return Err(malformed(text)) };
        let mut steps = Vec::new();
        for step_text in list.split(';') {
            let Some(step) = parse_step(step_text) else { return Err(malformed(step_text)) };
            steps.push(step);
        }
        Ok(Self { steps })
    }
}

fn malformed(text: &str) -> Violation {
    Violation(format!("an input has '{text}', see src/sim/load/turns/store/input.rs"))
}

fn parse_step(text: &str) -> Option<Step> {
    let mut tokens = text.split_whitespace();
    let times = tokens.next()?.parse().ok()?;
    let name = tokens.next()?;
    let (_, verb) = VERBS.iter().find(|(known, _)| *known == name)?;
    let mut step = Step { times, verb: *verb, options: Default::default() };
    for token in tokens {
        let (name, value) = token.split_once('=')?;
        let at = OPTIONS.iter().position(|(known, _)| *known == name)?;
        *step.options.get_mut(at)? = value.parse().ok()?;
    }
    Some(step)
}
