//! The matrix on the mesh of the guide "Globals, regions and relays": from one global broker, over the other one and
//! the slow edge, to a site behind the relay.
//!
//! The matrix needs its tenants on every edge of that path, so they are added beside the guide's tenants.
//! `run/tests/tiers_test.sh` checks the guide's own tenants, with their allowed sets and their confinement.

use toml::{Table, Value};

use super::oracle::{SHARED, TENANTS};
use super::stage::{NODES, Stage};
use super::{CELLS, cells, setting, try_cells};
use crate::support::fabric::NO_PORT;

/// The guide's brokers that play [`NODES`]. Each one dials the one before it.
const PATH: [&str; 4] = ["east/global", "west/global", "north/relay", "plant/site"];
const PORTS: [&str; 6] = ["broker_port", "quic_port", "bridge_port", "nats_port", "nats_ws_port", "mqtt_port"];

#[tokio::test(flavor = "multi_thread")]
async fn no_message_leaks_on_the_mesh_of_the_guide() {
    let seed = setting("MATRIX_SEED", 1);
    let cells = cells::choose(cells::all(), setting("MATRIX_CELLS", CELLS), seed as u64);
    let stage = Stage::start_on(&topology(), "").await;
    assert_eq!(try_cells(cells, stage).await, 0, "cells failed, seed {seed}");
}

/// Returns the guide's plan with free ports, and with the matrix's tenants on the edges of [`PATH`].
fn topology() -> String {
    let mut plan: Table = renamed_plan().parse().unwrap();
    plan.insert("superusers".to_owned(), vec!["root"].into());
    for node in tables(&mut plan, "node") {
        node.extend(PORTS.map(|key| (key.to_owned(), Value::Integer(0))));
        node.insert("ops_listen".to_owned(), "127.0.0.1:0".into());
    }
    for edge in tables(&mut plan, "edge") {
        edge.insert("address".to_owned(), NO_PORT.into());
        if NODES.contains(&edge["dial"].as_str().unwrap()) {
            let added = TENANTS.into_iter().chain([SHARED]).map(Value::from);
            edge["tenants"].as_array_mut().unwrap().extend(added);
        }
    }
    plan.to_string()
}

/// Returns the guide's plan with the broker names that the oracle expects, and without the matrix's tenant names.
fn renamed_plan() -> String {
    let mut text = crate::tidy::text("mesh-configs/tiers/fabric.toml").unwrap();
    let mut rename = |old: &str, new: &str| text = text.replace(&format!("\"{old}\""), &format!("\"{new}\""));
    for (old, new) in PATH.into_iter().zip(NODES) {
        rename(old, new);
        rename(old.split_once('/').unwrap().0, new.split_once('/').unwrap().0);
    }
    for tenant in TENANTS {
        rename(tenant, &format!("guide-{tenant}"));
    }
    text
}

fn tables<'p>(plan: &'p mut Table, key: &str) -> impl Iterator<Item = &'p mut Table> {
    plan[key].as_array_mut().unwrap().iter_mut().map(|table| table.as_table_mut().unwrap())
}
