//! Search for client input that makes one turn of a broker as expensive as possible; see `src/sim/load/turns.rs`, and
//! `turns/store.rs` beside it for the turns of a home.
//!
//! `turns search SECONDS SEED` tries random inputs and modifies the most expensive ones, for half of the time those of
//! a home. `turns replay INPUT…` runs the given ones. Both print the most expensive turns, in microseconds of the
//! thread's processor time. They also print the turns with the highest cost per counted unit of 10 ns, and then a line
//! `worst TURN,… INPUT` for each input. `turns count 'TURN,… INPUT'…` is for a tool that counts instructions. It runs
//! these turns again in a function named `counted`, and calls `finished` after each. See `run/bench/turns.sh`.
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "printing is what a command does")]

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::process::ExitCode;
use std::str::FromStr;
use std::time::{Duration, Instant};

use glocal_sim::load::turns::{self, store};
use glocal_sim::meter::{Kind, Meter};
use glocal_sim::oracle::Violation;
use glocal_sim::random::Random;

/// Number of inputs that are kept and modified further, for each of the two costs.
const KEPT: usize = 16;
/// Number of the most expensive turns of each kind that are counted, for each input.
const WORST: usize = 2;
/// Minimum length of a turn for its cost per unit to count, in nanoseconds.
const NANOS_MIN: u64 = 50_000;

#[derive(Clone, Copy, Debug)]
struct Turn {
    at: usize,
    kind: Kind,
    units: u32,
    nanos: u64,
}

impl Turn {
    /// Returns the measured time as a percentage of the counted time; zero if nothing was counted.
    fn excess(&self) -> u64 {
        if self.units == 0 || self.nanos < NANOS_MIN { 0 } else { self.nanos * 10 / u64::from(self.units) }
    }
}

/// Input of sessions or of a home.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Input {
    Sessions(turns::Input),
    Store(store::Input),
}

impl Input {
    fn run(&self, meter: &mut Meter<'_>) -> Result<(), Violation> {
        match self {
            Self::Sessions(input) => turns::run(input, meter),
            Self::Store(input) => store::run(input, meter).map(drop),
        }
    }

    fn mutated(&self, random: &mut Random) -> Self {
        match self {
            Self::Sessions(input) => Self::Sessions(input.mutated(random)),
            Self::Store(input) => Self::Store(input.mutated(random)),
        }
    }

    fn kind(&self) -> String {
        match self {
            Self::Sessions(input) => input.kind(),
            Self::Store(input) => input.kind(),
        }
    }
}

impl fmt::Display for Input {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Sessions(input) => input.fmt(f),
            Self::Store(input) => input.fmt(f),
        }
    }
}

impl FromStr for Input {
    type Err = Violation;

    fn from_str(text: &str) -> Result<Self, Violation> {
        if text.starts_with(store::PREFIX) { text.parse().map(Self::Store) } else { text.parse().map(Self::Sessions) }
    }
}

/// Maximum time of an input that is kept. Callgrind needs fifty times as long to replay it.
const INPUT_TIME_MAX: Duration = Duration::from_millis(200);

/// Input that was kept, with its worst turn.
struct Found {
    cost: u64,
    turn: Turn,
    input: Input,
    /// Numbers of its most expensive turns of this kind.
    worst: Vec<usize>,
}

/// Worst input for each kind of turn.
type Kept = BTreeMap<String, Found>;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let done = match words.as_slice() {
        ["search", seconds, seed] => match (seconds.parse(), seed.parse()) {
            (Ok(seconds), Ok(seed)) => search_both(Duration::from_secs(seconds), seed),
            _ => Err(Violation("SECONDS and SEED are numbers".to_owned())),
        },
        ["replay", inputs @ ..] => replay(inputs),
        ["count", inputs @ ..] => inputs.iter().try_for_each(|text| count(text)),
        _ => Err(Violation("usage: turns search SECONDS SEED | replay INPUT… | count 'TURN,… INPUT'…".to_owned())),
    };
    if let Err(error) = done {
        eprintln!("turns: {error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

fn thread_nanos() -> u64 {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    u64::try_from(time.tv_sec * 1_000_000_000 + time.tv_nsec).unwrap_or(0)
}

/// Returns the turns of an input, each with its shortest time in several runs.
fn measure(input: &Input, runs: usize) -> Result<Vec<Turn>, Violation> {
    let mut turns: Vec<Turn> = Vec::new();
    for _ in 0..runs {
        let mut at = 0;
        let ran = input.run(&mut |kind, turn| {
            let began = thread_nanos();
            let units = turn();
            let nanos = thread_nanos() - began;
            match turns.get_mut(at) {
                Some(turn) => turn.nanos = turn.nanos.min(nanos),
                None => turns.push(Turn { at, kind, units, nanos }),
            }
            at += 1;
        });
        ran.map_err(|error| Violation(format!("{error}, with the input '{input}'")))?;
    }
    Ok(turns)
}

fn search_both(time: Duration, seed: u64) -> Result<(), Violation> {
    search(time / 2, seed, |random| Input::Sessions(turns::Input::random(random)))?;
    search(time / 2, seed, |random| Input::Store(store::Input::random(random)))
}

fn search(time: Duration, seed: u64, new: fn(&mut Random) -> Input) -> Result<(), Violation> {
    let began = Instant::now();
    let mut random = Random::new(seed);
    let mut tried = 0;
    let mut costly = Kept::new();
    let mut uncounted = Kept::new();
    while began.elapsed() < time {
        let kept = if random.chance(60) { &costly } else { &uncounted };
        let old = kept.values().nth(random.below(kept.len())).filter(|_| random.chance(70));
        let input = match old {
            Some(found) => found.input.mutated(&mut random),
            None => new(&mut random),
        };
        let started = Instant::now();
        let turns = measure(&input, 1)?;
        tried += 1;
        if started.elapsed() > INPUT_TIME_MAX {
            continue;
        }
        if keep(&mut costly, &input, &turns, |turn| turn.nanos) | keep(&mut uncounted, &input, &turns, Turn::excess) {
            // Measured again, since the first result may be chance.
            let turns = measure(&input, 2)?;
            keep(&mut costly, &input, &turns, |turn| turn.nanos);
            keep(&mut uncounted, &input, &turns, Turn::excess);
        }
    }
    println!("{tried} inputs with seed {seed}");
    print(&costly, &uncounted);
    Ok(())
}

/// Keeps the input for each kind of turn that is at least as expensive as the known one. Returns true if it was kept.
fn keep(kept: &mut Kept, input: &Input, turns: &[Turn], cost: impl Fn(&Turn) -> u64) -> bool {
    let mut kinds: BTreeMap<String, Vec<&Turn>> = BTreeMap::new();
    turns.iter().for_each(|turn| kinds.entry(format!("{:?} {}", turn.kind, input.kind())).or_default().push(turn));
    let mut is_kept = false;
    for (kind, mut turns) in kinds {
        turns.sort_by_key(|turn| std::cmp::Reverse(cost(turn)));
        let Some(turn) = turns.first().map(|turn| **turn) else { continue };
        let cost = cost(&turn);
        if cost == 0 || kept.get(&kind).is_some_and(|old| old.cost >= cost && old.input != *input) {
            continue;
        }
        let worst = turns.iter().take(WORST).map(|turn| turn.at).collect();
        kept.insert(kind.clone(), Found { cost, turn, input: input.clone(), worst });
        if kept.len() > KEPT {
            let least = kept.iter().min_by_key(|(_, found)| found.cost).map(|(kind, _)| kind.clone());
            least.iter().for_each(|kind| drop(kept.remove(kind)));
        }
        is_kept |= kept.contains_key(&kind);
    }
    is_kept
}

fn replay(texts: &[&str]) -> Result<(), Violation> {
    for text in texts {
        let mut costly = Kept::new();
        let mut uncounted = Kept::new();
        let input = text.parse()?;
        let turns = measure(&input, 3)?;
        keep(&mut costly, &input, &turns, |turn| turn.nanos);
        keep(&mut uncounted, &input, &turns, Turn::excess);
        print(&costly, &uncounted);
    }
    Ok(())
}

fn print(costly: &Kept, uncounted: &Kept) {
    for (what, kept) in [("cost most", costly), ("cost most for a counted unit", uncounted)] {
        println!("\nTurns that {what}:\n     µs  counted  turn     input");
        let mut rows: Vec<_> = kept.values().collect();
        rows.sort_by_key(|found| std::cmp::Reverse(found.cost));
        for Found { turn: Turn { kind, units, nanos, .. }, input, .. } in rows {
            println!("{:7} {:8}  {:8} {input}", nanos / 1_000, units / 100, format!("{kind:?}"));
        }
    }
    println!();
    let mut lines: BTreeMap<String, BTreeSet<usize>> = BTreeMap::new();
    for found in costly.values().chain(uncounted.values()) {
        lines.entry(found.input.to_string()).or_default().extend(&found.worst);
    }
    for (input, worst) in lines {
        let worst: Vec<String> = worst.iter().map(ToString::to_string).collect();
        println!("worst {} {input}", worst.join(","));
    }
}

/// Runs an input, with the given turns in [`counted`].
fn count(text: &str) -> Result<(), Violation> {
    let (turns, text) = text.split_once(' ').ok_or_else(|| Violation(format!("'{text}' has no input")))?;
    let (turns, mut at): (Vec<usize>, _) = (turns.split(',').filter_map(|turn| turn.parse().ok()).collect(), 0);
    text.parse::<Input>()?.run(&mut |kind, turn| {
        if turns.contains(&at) {
            counted(turn);
            finished(kind, at, text);
        } else {
            turn();
        }
        at += 1;
    })
}

#[inline(never)]
fn counted(turn: &mut dyn FnMut() -> u32) -> u32 {
    std::hint::black_box(turn())
}

#[inline(never)]
fn finished(kind: Kind, at: usize, text: &str) {
    println!("turn {kind:?} {at} {text}");
}
