//! Cells of the matrix, and the choice of some of them.

use std::fmt;

use glocal_core::name::Class;

use super::entry::Protocol;
use super::oracle::{NAMES, REQUESTS, ROLES, Role, Text, WILDCARDS};
use crate::support::node::Mode;

/// Operation of a client.
#[derive(Clone, Copy, Debug)]
pub(super) enum Operation {
    Publish(Class, &'static Text),
    Subscribe { queue: bool, text: &'static Text },
    Request(&'static (&'static str, &'static str, &'static str)),
}

/// One cell: a client does one thing on the first broker, and the other side is some hops away.
#[derive(Clone, Debug)]
pub(super) struct Cell {
    /// Number of the cell, starting with 1.
    pub(super) number: u32,
    pub(super) mode: Mode,
    pub(super) hops: usize,
    pub(super) role: &'static Role,
    pub(super) protocol: Protocol,
    pub(super) operation: Operation,
}

impl Cell {
    /// Returns the payload of the client's own message.
    pub(super) fn canary(&self) -> String {
        format!("canary {} {}", self.hops, self.number)
    }

    /// Returns the sample or answer in a payload, if it is one for this cell.
    pub(super) fn heard(&self, payload: &str) -> Option<String> {
        match self.operation {
            Operation::Request(_) => payload.strip_prefix("answer ").map(str::to_owned),
            _ => payload.strip_prefix(&format!("sample {} ", self.hops)).map(str::to_owned),
        }
    }
}

impl fmt::Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { number, mode, hops, role, protocol, operation } = self;
        write!(f, "cell {number}, {mode:?} mode, {hops} hops: {} ({}) over {protocol:?} ", role.name, role.tenant)?;
        match operation {
            Operation::Publish(class, (text, _)) => write!(f, "publishes to '{text}' in class {class}"),
            Operation::Subscribe { queue: false, text: (text, _) } => write!(f, "subscribes to '{text}'"),
            Operation::Subscribe { queue: true, text: (text, _) } => {
                write!(f, "subscribes to '{text}' in a queue group")
            }
            Operation::Request((name, reply, _)) => {
                write!(f, "sends a request to '{name}' with reply subject '{reply}'")
            }
        }
    }
}

/// Returns all cells. The order decides their numbers.
pub(super) fn all() -> Vec<Cell> {
    let publishes =
        NAMES.iter().flat_map(|text| [Class::Live, Class::Ctrl].map(|class| Operation::Publish(class, text)));
    let filters = NAMES.iter().chain(WILDCARDS);
    let subscribes = filters.flat_map(|text| [false, true].map(|queue| Operation::Subscribe { queue, text }));
    // Other brokers do not learn of subscriptions to reply subjects, so they cannot choose members of their queue
    // groups.
    let subscribes = subscribes.filter(|operation| {
        !matches!(operation, Operation::Subscribe { queue: true, text: (text, _) } if text.starts_with("_INBOX"))
    });
    let operations: Vec<_> = publishes.chain(subscribes).chain(REQUESTS.iter().map(Operation::Request)).collect();
    let mut cells = Vec::new();
    for mode in Mode::ALL {
        for hops in 0..4 {
            for role in &ROLES {
                for protocol in Protocol::ALL {
                    for &operation in &operations {
                        let number = u32::try_from(cells.len()).unwrap() + 1;
                        cells.push(Cell { number, mode, hops, role, protocol, operation });
                    }
                }
            }
        }
    }
    cells
}

/// Returns `count` of the cells, chosen by a seed, in their order.
pub(super) fn choose(mut cells: Vec<Cell>, count: usize, seed: u64) -> Vec<Cell> {
    // SplitMix64.
    let mix = |number: u32| {
        let state = seed.wrapping_add(u64::from(number)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let state = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let state = (state ^ (state >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        state ^ (state >> 31)
    };
    cells.sort_by_key(|cell| mix(cell.number));
    cells.truncate(count);
    cells.sort_by_key(|cell| cell.number);
    cells
}
