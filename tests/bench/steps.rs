//! Cost of a message, for a tool that counts instructions. Carries messages through sessions and lanes, in one thread.
//!
//! Usage: `steps CASE…`. A case is a list of words separated by commas: `native` or `nats`, `far` for subscribers at another
//! broker, and `bytes=`, `tenants=`, `subscriptions=`, `pairs=`, `names=`, `messages=` and `changes=` with a number. With
//! `changes=N`, a session of the tenant subscribes and unsubscribes once every N messages; with `all` this is counted as well.
//! The tool must count only functions named `counted`. After each case `finished` is called. See `run/bench/smoke.sh`.
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "printing is what a command does")]

use std::process::ExitCode;

use glocal_sim::load::{BATCH, Protocol, Shape, World};
use glocal_sim::oracle::Violation;

/// Default number of messages in a case.
const MESSAGES_DEFAULT: u64 = 6_400;

struct Case {
    shape: Shape,
    messages: u64,
    /// Number of messages after which a subscription is added and removed; zero for never.
    changes: u64,
    /// True if these changes are counted as well.
    all: bool,
}

fn main() -> ExitCode {
    for text in std::env::args().skip(1) {
        let ran = parse(&text).and_then(|case| run(&case).map_err(|violation| violation.to_string()));
        match ran {
            Ok(messages) => finished(&text, messages),
            Err(error) => {
                eprintln!("steps: {text}: {error}");
                return ExitCode::FAILURE;
            }
        }
    }
    ExitCode::SUCCESS
}

fn parse(text: &str) -> Result<Case, String> {
    let mut case = Case { shape: Shape::default(), messages: MESSAGES_DEFAULT, changes: 0, all: false };
    for word in text.split(',') {
        let (key, value) = word.split_once('=').unwrap_or((word, ""));
        let number = || value.parse::<u64>().map_err(|_| format!("{key} needs a number, not '{value}'"));
        let small = || number().and_then(|n| usize::try_from(n).map_err(|_| format!("{key} is too large")));
        match key {
            "native" => case.shape.protocol = Protocol::Native,
            "nats" => case.shape.protocol = Protocol::Nats,
            "far" => case.shape.far = true,
            "all" => case.all = true,
            "bytes" => case.shape.payload_bytes = small()?,
            "tenants" => case.shape.tenants = small()?.max(1),
            "subscriptions" => case.shape.subscriptions = number()?,
            "pairs" => case.shape.pairs = small()?.max(1),
            "names" => case.shape.names = small()?.max(1),
            "messages" => case.messages = number()?,
            "changes" => case.changes = number()?,
            _ => return Err(format!("unknown word '{word}'")),
        }
    }
    Ok(case)
}

/// Carries the messages of a case. Returns their number.
fn run(case: &Case) -> Result<u64, Violation> {
    let mut world = World::new(case.shape)?;
    let batch = BATCH as u64;
    let mut carried = 0;
    let mut changes = 0;
    while carried < case.messages {
        counted(&mut world, World::carry)?;
        carried += batch;
        while case.changes > 0 && changes < carried / case.changes {
            changes += 1;
            if case.all {
                counted(&mut world, World::change)?;
            } else {
                world.change()?;
            }
        }
    }
    Ok(carried)
}

/// Runs the part that the tool counts.
#[inline(never)]
fn counted(world: &mut World, act: fn(&mut World) -> Result<(), Violation>) -> Result<(), Violation> {
    std::hint::black_box(act(std::hint::black_box(world)))
}

/// Marks the end of a case.
#[inline(never)]
fn finished(case: &str, messages: u64) {
    println!("case {case} {messages}");
}
