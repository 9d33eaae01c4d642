//! Cost of a message, for a tool that counts instructions. Carries messages through sessions and lanes, in one thread.
//!
//! Usage: `steps CASE…`. A case is a list of words separated by commas: `native` or `nats`, `far` for subscribers at
//! another broker, and `bytes=`, `tenants=`, `subscriptions=`, `pairs=`, `names=`, `messages=` and `changes=` with a
//! number. With `changes=N`, a session of the tenant subscribes and unsubscribes once every N messages; with `all` this
//! is counted as well. With `literal` or `fleet`, allow rules confine the clients: by their names, or by a prefix and
//! `{agent}`. With `sealed` the tenants are sealed from edge to edge. With `origin` only the publisher's broker is
//! counted. The tool must count only functions named `counted`. After each case `finished` is called. See
//! `run/bench/smoke.sh`.
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "printing is what a command does")]

use std::process::ExitCode;
use std::sync::Arc;

use glocal_core::time::Time;
use glocal_engine::shared::Shared;
use glocal_sim::load::{BATCH, Protocol, Rules, Shape, World};
use glocal_sim::oracle::Violation;

#[path = "../../src/logic/pki/test_leaves.rs"]
mod test_leaves;

/// Default number of messages in a case.
const MESSAGES_DEFAULT: u64 = 6_400;

struct Case {
    shape: Shape,
    messages: u64,
    /// Number of messages after which a subscription is added and removed; zero for never.
    changes: u64,
    /// True if these changes are counted as well.
    all: bool,
    is_sealed: bool,
    /// True if only the publisher's broker is counted.
    is_origin_only: bool,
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
    let mut case = Case {
        shape: Shape::default(),
        messages: MESSAGES_DEFAULT,
        changes: 0,
        all: false,
        is_sealed: false,
        is_origin_only: false,
    };
    for word in text.split(',') {
        let (key, value) = word.split_once('=').unwrap_or((word, ""));
        let number = || value.parse::<u64>().map_err(|_| format!("{key} needs a number, not '{value}'"));
        let small = || number().and_then(|n| usize::try_from(n).map_err(|_| format!("{key} is too large")));
        match key {
            "native" => case.shape.protocol = Protocol::Native,
            "nats" => case.shape.protocol = Protocol::Nats,
            "far" => case.shape.far = true,
            "all" => case.all = true,
            "literal" => case.shape.rules = Some(Rules::Literal),
            "fleet" => case.shape.rules = Some(Rules::Fleet),
            "sealed" => case.is_sealed = true,
            "origin" => case.is_origin_only = true,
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
    let mut world = if case.is_sealed { World::prepared(case.shape, seal) } else { World::new(case.shape) }?;
    let batch = BATCH as u64;
    let mut carried = 0;
    let mut changes = 0;
    while carried < case.messages {
        if case.is_origin_only {
            counted(&mut world, World::send)?;
            world.receive()?;
        } else {
            counted(&mut world, World::carry)?;
        }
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

/// Seals all tenants, with all brokers as members.
fn seal(brokers: &[&Shared]) {
    let leaves = test_leaves::Leaves::new(brokers.iter().map(|broker| broker.node.clone()));
    let Some(first) = brokers.first().map(|broker| broker.tenants()) else { return };
    let sealed = first.iter().map(|tenant| {
        let mut section = (**tenant.section()).clone();
        section.set_sealing(&leaves.seal(tenant.id(), |_| true));
        Arc::new(section)
    });
    let sections: Vec<_> = sealed.collect();
    for broker in brokers {
        let tenants = broker.tenants();
        assert!(tenants.renew(sections.iter().cloned()).is_ok());
        tenants.unlock(&broker.node, Time::default(), |tenant, sealing| leaves.unwrap(&broker.node, tenant, sealing));
    }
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
