//! Integration tests of all crates together, in one binary.
//!
//! `tidy` checks the rules for the source code. `docs` runs the commands in the documents.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "helpers of tests are tests"
)]

#[macro_use]
#[path = "support/prerequisites.rs"]
mod prerequisites;

mod bench_cli;
mod docs;
#[path = "../../src/logic/core/fixtures.rs"]
#[expect(dead_code, reason = "these tests need names only")]
mod fixtures;
mod fuzz_corpus;
mod isolation_matrix;
mod joining;
mod mesh_addresses;
mod mesh_attacks;
mod mesh_bad_input;
mod mesh_buckets;
mod mesh_busy_poll;
mod mesh_cases;
mod mesh_certificates;
mod mesh_cresco;
mod mesh_cut;
mod mesh_cut_off;
mod mesh_dedicated;
mod mesh_dedicated_hostile;
mod mesh_delivery;
mod mesh_demo;
mod mesh_edges;
mod mesh_entries;
mod mesh_floods;
mod mesh_full;
#[cfg(glocal_guards)]
mod mesh_guards;
mod mesh_half_dead;
mod mesh_host;
mod mesh_hostile_broker;
mod mesh_hostile_bundle;
mod mesh_hostile_interest;
mod mesh_incarnations;
mod mesh_input;
mod mesh_log;
mod mesh_long_paths;
mod mesh_memory;
mod mesh_metered;
mod mesh_own_ca;
mod mesh_quic;
mod mesh_rates;
mod mesh_refused_files;
mod mesh_reload;
mod mesh_renewal;
mod mesh_reserved;
mod mesh_resign;
mod mesh_revocation;
mod mesh_roots;
mod mesh_service;
mod mesh_single_port;
mod mesh_slow;
mod mesh_snapshot;
mod mesh_stolen_key;
mod mesh_strangers;
mod mesh_stream_commands;
mod mesh_streams;
mod mesh_tenant;
mod mesh_terms;
mod mesh_timing;
mod mesh_tunnels;
mod mesh_versions;
mod mesh_withheld;
mod samples;
mod sites;
mod stream_store;
mod support;
mod tenant_file;
mod tidy;
