//! Tests of native sessions: all frames in all states, and decisions of the policy.

use glocal_core::access::identity::Role;
use glocal_core::count::Drop as DropReason;
use glocal_core::deny::Deny;
use glocal_wire::control::{Ping, Pong, Subscribed, Unsubscribe};

use super::*;
use crate::testing::{Client, Got, NOW, Node, denied, encode, hello, in_group, messages, parse, publish, subscribe};

mod delivery;
mod prepared;
mod rates;
mod slow;
mod states;
mod turns;

/// Returns a broker with clients of tenantA.
fn clients<const N: usize>(agents: [&str; N]) -> (Node, [Client; N]) {
    let mut node = Node::new(1);
    let clients = agents.map(|agent| node.client("tenantA", agent));
    (node, clients)
}
